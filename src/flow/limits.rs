//! The tuning constants of flow control, and its bounds.

use ringd_base::limits::WAL_SLOW_BATCH_BYTES_MAX;
use std::time::Duration;

/// Proposals that may wait to be applied.
pub const PROPOSALS_PENDING_MAX: usize = 20_000;

/// Bytes of the proposals among the requests that wait for the log core (`API_WAITING`).
pub const API_WAITING_BYTES: usize = 64 << 20;

/// A serve core may have this part (1/N) of the member's limits on incomplete writes, whatever the others have. A light
/// flow is then not paused for a heavy one on another core.
pub const CORE_WRITES_PART: usize = 4;
/// A serve core reports its incomplete writes to the others in these steps, so that few write to no shared memory.
pub const REPORTED_WRITES_STEP: usize = 32;
pub const REPORTED_BYTES_STEP: usize = 32 << 10;

/// A write costs its size plus this many bytes, which take about as much CPU time as handling a call.
pub const CALL_COST_BYTES: u64 = 1024;

/// The bounds of the write window.
pub const WINDOW_BYTES_MIN: u64 = 128 << 10;
pub const WINDOW_BYTES_MAX: u64 = 16 << 20;
/// How long writes may queue in the log. A shorter time makes batches smaller, and so costs throughput.
pub const WINDOW_QUEUE_DELAY: Duration = Duration::from_millis(10);
/// While raft rounds are paced, writes may queue for this many of their spacings, if that is longer. A follower's
/// write waits for up to three and a half: to be forwarded, to be appended, and for its commit to ride on an append.
pub const WINDOW_PACED_ROUNDS: u32 = 4;
/// The queueing on a cluster's only member while a light flow writes, and for how long after its last write.
pub const WINDOW_LIGHT_QUEUE_DELAY: Duration = Duration::from_millis(2);
pub const WINDOW_LIGHT_FLOW_TIME: Duration = Duration::from_secs(1);
/// The base latency is raised once the smallest window has missed the target for this long.
pub const WINDOW_REBASE_TIME: Duration = Duration::from_secs(1);
/// A write in flight counts against the window for this long, unless the log is known to be slower.
pub const WINDOW_HOLD_TIME: Duration = Duration::from_millis(300);
/// Once the log has completed nothing for this long, it waits for a sync, which takes as long for many writes as for
/// one. The window then opens at this rate, until it holds the WAL batch in flight and the next one.
pub const WINDOW_SILENCE: Duration = Duration::from_millis(50);
pub const WINDOW_SILENCE_BYTES_PER_SECOND: f64 = (16 << 20) as f64;
pub const WINDOW_SILENCE_BYTES_MAX: u64 = 2 * WAL_SLOW_BATCH_BYTES_MAX as u64;
/// That rate rises by as much again in this time, so that a hiccup admits little, and a slow sync all that waits.
pub const WINDOW_SILENCE_RATE_TIME: Duration = Duration::from_millis(100);
/// How often writes that wait for a full window are looked at.
pub const WINDOW_POLL: Duration = Duration::from_millis(20);
/// A queued write needs this long to complete, besides the log's latency.
pub const WRITE_FINISH_TIME: Duration = Duration::from_millis(50);
/// How often a full window shrinks to a quarter, to measure the base latency again.
pub const WINDOW_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The cost of the writes that wait for the window, above which flows that have some there are refused more.
pub const WRITE_QUEUE_BYTES_MAX: u64 = 2 * API_WAITING_BYTES as u64;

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
/// The log is slow if for this long no write has completed within this time. Clients typically time out after 5 s.
pub const SLOW_LOG_LATENCY: Duration = Duration::from_secs(2);
/// The cost of a flow's incomplete proposals up to which those that are not writes of keys bypass the queue.
pub const URGENT_FLOW_BYTES: u64 = 32 << 10;

/// From this rate of writes on, a member is fully busy: about 1 500 pods or 10 000 heartbeats a second.
pub const BUSY_BYTES_PER_SECOND: f64 = (16 << 20) as f64;
/// The interval over which that rate is measured.
pub const LOAD_INTERVAL: Duration = Duration::from_millis(100);
/// On a fully busy member, background work pauses this many times as long as it has run, up to a maximum per step.
pub const BACKGROUND_PAUSE_FACTOR: u32 = 3;
pub const BACKGROUND_PAUSE_MAX: Duration = Duration::from_secs(1);
/// A rate limit allows a burst of its rate times this.
pub const RATE_LIMIT_BURST: Duration = Duration::from_secs(1);

const _: () = assert!(THROTTLE_DELAY_MAX.as_millis() < SLOW_LOG_LATENCY.as_millis() / 2);
