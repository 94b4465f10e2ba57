//! The tuning constants of flow control (`flow`), and its bounds.

use std::time::Duration;

/// A partly received request of this size is an upload, which waits in its socket while a serve core is nearly full of
/// incomplete writes. The parts that were read before may add up to the maximum.
pub const UPLOAD_BYTES_MIN: usize = 32 << 10;
pub const DEFERRED_UPLOADS_BYTES_MAX: usize = 16 << 20;

/// A serve core handles its connections' input for this long before it sends responses and polls again.
pub const ITERATION_INPUT_TIME: Duration = Duration::from_micros(500);
/// On a busy serve core, long tasks get this part (1/N) of the time that everything else takes.
pub const LONG_TASK_PART: u32 = 4;
/// Within a flow, a long task counts as having arrived later by this many times its CPU time, so short ones pass it.
pub const LONG_TASK_DEMOTION: u32 = 16;

/// A shorter wait is not reported, and a shorter pause of background work is deferred.
pub const WAIT_MIN: Duration = Duration::from_millis(1);
