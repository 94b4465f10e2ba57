//! The bounds of self-repair.

/// The most requests for the versions of a key that a member serves at a time. Each peer sends one at a time.
pub(crate) const KEY_VERSION_REQUESTS_MAX: usize = 8;
