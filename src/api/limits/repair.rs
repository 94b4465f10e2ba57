//! The bounds of self-repair.

/// Corrupt files are kept only if the disk has as many free bytes as they take, and at least this many.
pub(crate) const KEPT_FILES_FREE_BYTES_MIN: u64 = 1 << 30;
/// The most corrupt files that are kept in a directory: a WAL with the default `--max-wals`.
pub(crate) const KEPT_FILES_MAX: usize = 5;
/// The most requests for the versions of a key that a member serves at a time. Each peer sends one at a time.
pub(crate) const KEY_VERSION_REQUESTS_MAX: usize = 8;
