//! Bounds of what is under way when clients ask for more than a member can do.

use std::time::Duration;

/// Writes that wait this long while apply makes no progress fail `/readyz`.
pub const APPLY_STALL: Duration = Duration::from_secs(60);
/// The quota cost of a put that is accepted without space, because a compaction needs its revision.
pub const UNBLOCKING_PUT_BYTES_MAX: usize = 1024;

// Writes: `api::core::backpressure`.

/// Writes of all serve cores that may be under way, above which connections with more than a few of them are not read
/// for a moment. What is left of `PROPOSALS_PENDING_MAX` is for all others. Everybody waits for those before them: with
/// 8192, keep-alives beside too many puts took two and three times as long, and no more puts were done.
pub const WRITES_IN_FLIGHT_MAX: usize = 3072;
/// Of these a core has at least this many.
pub const WRITES_PER_CORE_MIN: usize = 1024;
/// So many of one connection are taken in any case.
pub const WRITES_PER_CONNECTION_MIN: u32 = 8;
/// Writes that a connection is expected to bring when it is read again.
pub const WRITES_PER_TURN: usize = 64;
/// The log is slow when no write of an interval was answered within `WRITE_LATENCY_TARGET`. Then there may be as many as it does
/// in less than that, but at least `WRITES_IN_FLIGHT_MIN`; others are refused. Clients wait for five seconds, as a rule.
pub const WRITE_LATENCY_TARGET: Duration = Duration::from_secs(1);
pub const WRITE_LATENCY_INTERVAL: Duration = Duration::from_secs(2);
pub const WRITES_IN_FLIGHT_MIN: usize = 64;

/// A write of at least this size is large. Small writes pass large ones that are queued.
pub const LARGE_WRITE_BYTES: usize = 2 << 10;
/// Large writes of one serve core in flight at the log core: two WAL batches, so that the disk is never idle.
pub const LARGE_WRITES_IN_FLIGHT_BYTES: usize = 2 * super::WAL_BATCH_BYTES_MAX;
/// The longest that overloaded watches delay a write, and a small one at first.
pub const WATCH_BACKPRESSURE_MAX: Duration = Duration::from_millis(400);
pub const WATCH_BACKPRESSURE_SMALL: Duration = Duration::from_millis(25);
/// How often a core with delayed writes checks whether the backpressure has ended.
pub const WATCH_BACKPRESSURE_POLL: Duration = Duration::from_millis(1);

const _: () = assert!(WATCH_BACKPRESSURE_MAX.as_millis() < WRITE_LATENCY_TARGET.as_millis() / 2);
const _: () = assert!(WRITES_IN_FLIGHT_MAX < super::PROPOSALS_PENDING_MAX);

// Long reads: `reactor::serve::background`.

/// How many tasks aside go on in turn before another begins; one begins all the same when none has for this time.
pub const BACKGROUND_STARTED_MAX: usize = 32;
pub const BACKGROUND_START_INTERVAL: Duration = Duration::from_millis(5);
/// While more than so many wait to begin, the newest does, but for one in so many.
pub const BACKGROUND_LIFO_THRESHOLD: usize = 128;
pub const BACKGROUND_FIFO_PERIOD: u32 = 8;
