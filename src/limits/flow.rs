//! The tuning constants of flow control (`flow`), and its bounds.

use std::time::Duration;

/// A write costs its size plus this many bytes, which take about as much CPU time as handling a call.
pub const CALL_COST_BYTES: u64 = 1024;

/// The bounds of the write window.
pub const WINDOW_BYTES_MIN: u64 = 128 << 10;
pub const WINDOW_BYTES_MAX: u64 = 16 << 20;
/// How long writes may queue in the log. A shorter time makes batches smaller, and so costs throughput.
pub const WINDOW_QUEUE_DELAY: Duration = Duration::from_millis(10);
/// The base latency is raised once the smallest window has missed the target for this long.
pub const WINDOW_REBASE_TIME: Duration = Duration::from_secs(1);
/// A write in flight counts against the window for this long, unless the log is known to be slower.
pub const WINDOW_HOLD_TIME: Duration = Duration::from_millis(300);
/// Once the log has completed nothing for this long, it waits for a sync, which takes as long for many writes as for
/// one. The window then opens at this rate, until it holds the WAL batch in flight and the next one.
pub const WINDOW_SILENCE: Duration = Duration::from_millis(50);
pub const WINDOW_SILENCE_BYTES_PER_SECOND: f64 = (16 << 20) as f64;
pub const WINDOW_SILENCE_BYTES_MAX: u64 = 2 * super::WAL_SLOW_BATCH_BYTES_MAX as u64;
/// How often writes that wait for a full window are looked at.
pub const WINDOW_POLL: Duration = Duration::from_millis(20);
/// A queued write needs this long to complete, besides the log's latency.
pub const WRITE_FINISH_TIME: Duration = Duration::from_millis(50);
/// How often a full window shrinks to a quarter, to measure the base latency again.
pub const WINDOW_PROBE_INTERVAL: Duration = Duration::from_secs(5);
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
/// The cost of a flow's incomplete proposals up to which those that are not writes of keys bypass the queue.
pub const URGENT_FLOW_BYTES: u64 = 32 << 10;

/// A partly received request of this size is an upload, which waits in its socket while a serve core is nearly full of
/// incomplete writes. The parts that were read before may add up to the maximum.
pub const UPLOAD_BYTES_MIN: usize = 32 << 10;
pub const DEFERRED_UPLOADS_BYTES_MAX: usize = 16 << 20;
/// Deferred uploads resume one at a time, but wait no longer than this for the previous one to end.
pub const UPLOAD_TURN_TIME: Duration = Duration::from_millis(200);

/// Input that was left unread for this long is stale: cancellations may follow its requests. An idle serve core still
/// runs once per `NET_TICK`.
pub const STALE_INPUT_AGE: Duration = super::NET_TICK.saturating_add(Duration::from_millis(100));
/// For this long after a serve core has stalled, all input counts as stale, also that of connections not yet accepted.
pub const STALE_INPUT_TIME: Duration = Duration::from_secs(1);
/// For this long after a stall, proposals are held in any case: a round trip, and time for the client to write.
pub const STALE_INPUT_REFILL_TIME: Duration = Duration::from_millis(200);
/// Proposals from stale input are held until this many loop iterations in a row have had no input, within a maximum.
pub const STALE_INPUT_QUIET_TURNS: u32 = 3;
pub const STALE_INPUT_TURNS_MAX: u32 = 256;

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

/// A shorter wait is not reported, and a shorter pause of background work is deferred.
pub const WAIT_MIN: Duration = Duration::from_millis(1);
/// A rate limit allows a burst of its rate times this.
pub const RATE_LIMIT_BURST: Duration = Duration::from_secs(1);
/// The entries of `--flow-weights` and of `--flow-rate-limits`, and the highest weight.
pub const FLOW_RULES_MAX: usize = 256;
pub const FLOW_WEIGHT_MAX: u32 = 100;

const _: () = assert!(THROTTLE_DELAY_MAX.as_millis() < SLOW_LOG_LATENCY.as_millis() / 2);
const _: () = assert!(WRITES_IN_FLIGHT_MAX < super::PROPOSALS_PENDING_MAX / 2);
const _: () = assert!(2 * WINDOW_BYTES_MAX <= super::PROPOSALS_PENDING_BYTES_MAX as u64);
