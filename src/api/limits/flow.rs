//! The tuning constants of flow control (`flow`), and its bounds.

/// The most loop iterations for which proposals from stale input are held while more input keeps arriving.
pub(crate) const STALE_INPUT_ITERATIONS_MAX: u32 = 256;
