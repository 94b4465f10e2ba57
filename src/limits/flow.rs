//! The tuning constants of flow control (`flow`), and its bounds.

use std::time::Duration;

/// A write costs its size plus this many bytes, which take about as much CPU time as handling a call.
pub const CALL_COST_BYTES: u64 = 1024;

/// The bounds of the write window.
pub const WINDOW_BYTES_MIN: u64 = 128 << 10;
pub const WINDOW_BYTES_MAX: u64 = 16 << 20;
/// Writes may queue in the log for this many times its base latency, within these bounds. That latency is mostly the
/// fixed cost of a batch, which then takes a small part of the time.
pub const WINDOW_DELAY_FACTOR: u32 = 20;
pub const WINDOW_DELAY_MIN: Duration = Duration::from_millis(4);
pub const WINDOW_DELAY_MAX: Duration = Duration::from_millis(16);
/// The base latency is raised once the smallest window has missed the target for this long.
pub const WINDOW_REBASE_TIME: Duration = Duration::from_secs(1);
/// The cost of the writes that wait for the window, above which flows that have some there are refused more.
pub const WRITE_QUEUE_BYTES_MAX: u64 = 2 * super::API_WAITING_BYTES as u64;

/// The rate of writes at level 0 of the write throttle. Each level halves it.
pub const THROTTLE_BYTES_PER_SECOND: f64 = (1 << 30) as f64;
/// The highest levels: 16 MiB/s for checkpoints and unsynced watches, and 128 KiB/s for synced watches.
pub const THROTTLE_LEVEL_MODERATE: f64 = 6.0;
pub const THROTTLE_LEVEL_SYNCED: f64 = 13.0;
/// The time in which watch lag raises the throttle by one level, and its absence lowers it.
pub const THROTTLE_LEVEL_TIME: Duration = Duration::from_millis(10);
/// Above the moderate level, the next write passes the throttle once it has waited this long.
pub const THROTTLE_DELAY_MAX: Duration = Duration::from_millis(400);
/// How often throttled writes are released.
pub const THROTTLE_POLL: Duration = Duration::from_millis(1);

/// Incomplete writes of the whole member at which backpressure begins, and the least share of a serve core. The rest of
/// `PROPOSALS_PENDING_MAX` is left for other flows. With 8192, put throughput was the same.
pub const WRITES_IN_FLIGHT_MAX: usize = 3072;
pub const WRITES_PER_CORE_MIN: usize = 1024;
/// The log is slow if for this long no write has completed within this time. Clients typically time out after 5 s.
pub const SLOW_LOG_LATENCY: Duration = Duration::from_secs(2);

/// A serve core handles its connections' input for this long before it sends responses and polls again.
pub const TURN_INPUT_TIME: Duration = Duration::from_micros(500);
/// On a busy serve core, long tasks get this part (1/N) of the time that everything else takes.
pub const LONG_TASK_PART: u32 = 4;
/// Within a flow, a long task counts as having arrived later by this many times its CPU time, so short ones pass it.
pub const LONG_TASK_DEMOTION: u32 = 16;

/// From this rate of writes on, a member is fully busy: about 1 500 pods or 10 000 heartbeats a second.
pub const BUSY_BYTES_PER_SECOND: f64 = (16 << 20) as f64;
/// The interval over which that rate is measured.
pub const LOAD_INTERVAL: Duration = Duration::from_millis(100);
/// On a fully busy member, background work pauses this many times as long as it has run, up to a maximum per step.
pub const BACKGROUND_PAUSE_FACTOR: u32 = 3;
pub const BACKGROUND_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The log core has no clock within a loop iteration, so it counts a slice of a compaction as this long.
pub const COMPACTION_SLICE_TIME: Duration = Duration::from_millis(1);
/// From this load on, free pages stay in the page file, because new records will soon fill them.
pub const KEEP_FREE_PAGES_LOAD_PERCENT: u32 = 12;

/// A shorter wait is not reported, and a shorter pause of a background task is put off.
pub const WAIT_MIN: Duration = Duration::from_millis(1);
/// A rate limit allows a burst of its rate times this.
pub const RATE_LIMIT_BURST: Duration = Duration::from_secs(1);
/// The entries of `--flow-weights` and of `--flow-rate-limits`, and the highest weight.
pub const FLOW_RULES_MAX: usize = 256;
pub const FLOW_WEIGHT_MAX: u32 = 100;

const _: () = assert!(THROTTLE_DELAY_MAX.as_millis() < SLOW_LOG_LATENCY.as_millis() / 2);
const _: () = assert!(WRITES_IN_FLIGHT_MAX < super::PROPOSALS_PENDING_MAX / 2);
const _: () = assert!(2 * WINDOW_BYTES_MAX <= super::PROPOSALS_PENDING_BYTES_MAX as u64);
