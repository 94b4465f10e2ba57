//! The bounds and the shared constants of flow control. The write window's target latency is set in `window`.

use std::time::Duration;

/// The most proposals of a member that may wait to be applied.
pub const PROPOSALS_PENDING_MAX: usize = 20_000;

/// The most bytes of a serve core's proposals that wait for the log core. The reads that wait for a ReadIndex round
/// have a separate limit of the same size.
pub const API_WAITING_BYTES: usize = 64 << 20;

/// Every write costs this many bytes more, which take about as much CPU time as handling a call.
pub const CALL_COST_BYTES: u64 = 1024;
/// A write is costly if it costs this much more than its entry and its call.
pub(crate) const COSTLY_WRITE_BYTES: usize = 64 << 10;

/// The smallest size of the write window, which is also its size under a new leader.
pub(crate) const WINDOW_BYTES_MIN: u64 = 128 << 10;
/// The largest size of the write window.
pub const WINDOW_BYTES_MAX: u64 = 16 << 20;
/// The most that is in flight while the log completes no write: the WAL batch that is being written, and the next one.
pub const WINDOW_SILENCE_BYTES_MAX: u64 = 64 << 20;
/// Once the queued writes take this much memory, further writes of flows that already have a queued write are refused.
pub(crate) const WRITE_QUEUE_BYTES_MAX: u64 = 2 * API_WAITING_BYTES as u64;

/// Above the moderate level, the next write passes the throttle once it has waited this long.
pub(crate) const THROTTLE_DELAY_MAX: Duration = Duration::from_millis(400);
/// The log is slow if for this long no write has completed within this time. Clients typically time out after 5 s.
pub(crate) const SLOW_LOG_LATENCY: Duration = Duration::from_secs(2);
/// A proposal that adds no data bypasses the log core's queue only while its flow's incomplete proposals cost at most
/// this much.
pub const URGENT_FLOW_BYTES: u64 = 32 << 10;

/// The interval over which a member's rate of writes is measured.
pub const LOAD_INTERVAL: Duration = Duration::from_millis(100);
/// The longest pause that one step of a background job adds.
pub(crate) const BACKGROUND_PAUSE_MAX: Duration = Duration::from_secs(1);

const _: () = assert!(THROTTLE_DELAY_MAX.as_millis() < SLOW_LOG_LATENCY.as_millis() / 2);

/// The most that one client connection can have sent before it is told to wait.
pub const CONNECTION_BYTES_MAX: usize = 4 << 20;
