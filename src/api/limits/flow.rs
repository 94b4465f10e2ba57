//! The tuning constants of flow control (`flow`), and its bounds.

use ringd_flow::limits::PROPOSALS_PENDING_MAX;

/// Incomplete writes of the whole member at which backpressure begins. The rest of `PROPOSALS_PENDING_MAX` is left for
/// other flows. With 8192, put throughput was the same.
pub const WRITES_IN_FLIGHT_MAX: usize = 3072;

/// The most loop iterations for which proposals from stale input are held while more input keeps arriving.
pub(crate) const STALE_INPUT_ITERATIONS_MAX: u32 = 256;
const _: () = assert!(WRITES_IN_FLIGHT_MAX < PROPOSALS_PENDING_MAX / 2);
