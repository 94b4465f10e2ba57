//! Limits for backpressure and load shedding under overload.

use std::time::Duration;

/// Writes that wait this long while apply makes no progress fail `/readyz`.
pub const APPLY_STALL: Duration = Duration::from_secs(60);
/// The largest put that an empty store accepts despite NOSPACE. A compaction keeps the tombstones of its own revision,
/// so they can be freed only after one more write.
pub const UNBLOCKING_PUT_BYTES_MAX: usize = 1024;

// Limits of write backpressure (`api::core::backpressure`).

/// In-flight writes of the whole member above which reading pauses on connections that have more than a few. The rest
/// of `PROPOSALS_PENDING_MAX` is left for the other connections. Writes queue in order, so a higher limit only adds
/// latency: with 8192, keep-alives under put overload took two to three times as long and put throughput was unchanged.
pub const WRITES_IN_FLIGHT_MAX: usize = 3072;
/// Minimum share of [`WRITES_IN_FLIGHT_MAX`] that each serving thread gets.
pub const WRITES_PER_CORE_MIN: usize = 1024;
/// In-flight writes that a connection is always allowed.
pub const WRITES_PER_CONNECTION_MIN: u32 = 8;
/// Write requests that a paused connection is expected to send at once when backpressure ends.
pub const WRITES_PER_TURN: usize = 64;
/// The raft log counts as slow when no write in a [`WRITE_LATENCY_INTERVAL`] completed within this time. In-flight
/// writes are then limited to what it can complete in this time, but at least `WRITES_IN_FLIGHT_MIN`, and the rest are
/// rejected. Clients typically time out after five seconds.
pub const WRITE_LATENCY_TARGET: Duration = Duration::from_secs(1);
pub const WRITE_LATENCY_INTERVAL: Duration = Duration::from_secs(2);
pub const WRITES_IN_FLIGHT_MIN: usize = 64;

/// A write of at least this size counts as large. Small writes may overtake queued large ones.
pub const LARGE_WRITE_BYTES: usize = 2 << 10;
/// Bytes of large writes in flight per serving thread: one WAL batch each that is queued, being written and being
/// applied, so that neither the disk nor the CPU is idle.
pub const LARGE_WRITES_IN_FLIGHT_BYTES: usize = 3 * super::WAL_BATCH_BYTES_MAX;
/// The same with a small memory budget.
pub const LARGE_WRITES_IN_FLIGHT_BYTES_MIN: usize = 2 * super::WAL_BATCH_BYTES_MAX;
/// The longest that backpressure from watches or checkpoints delays a write, and the initial delay of a small write.
pub const THROTTLE_DELAY_MAX: Duration = Duration::from_millis(400);
pub const THROTTLE_DELAY_SMALL: Duration = Duration::from_millis(25);
/// How often a thread that is delaying client writes checks whether the backpressure has ended.
pub const THROTTLE_POLL: Duration = Duration::from_millis(1);

/// Large writes over which the arrival rate is measured before they are coalesced.
pub const WRITE_COALESCE_SAMPLE: u32 = 128;
/// The range of large writes per `--write-coalesce-interval` in which they are coalesced. Fewer save nothing, and more
/// are batched by group commit anyway.
pub const WRITE_COALESCE_BATCH_MIN: f64 = 1.5;
pub const WRITE_COALESCE_BATCH_MAX: f64 = 16.0;
/// Coalesced writes are released before they exceed this many bytes, which are worth a WAL write of their own.
pub const WRITE_COALESCE_BYTES_MAX: usize = super::WAL_BATCH_BYTES_MAX / 2;
/// Coalescing is suspended if writes arrive at less than this fraction of their rate without it.
pub const WRITE_COALESCE_RATE_MIN: f64 = 0.9;
/// How long coalescing, or its suspension, lasts before the arrival rate is measured again.
pub const WRITE_COALESCE_PERIOD: Duration = Duration::from_secs(3);
/// While writes keep arriving at the measured rate, coalescing lasts for up to this many periods.
pub const WRITE_COALESCE_PERIODS_MAX: u32 = 5;

const _: () = assert!(THROTTLE_DELAY_MAX.as_millis() < WRITE_LATENCY_TARGET.as_millis() / 2);
const _: () = assert!(WRITES_IN_FLIGHT_MAX < super::PROPOSALS_PENDING_MAX);

// Limits of long reads, which run as background tasks (`reactor::serve::background`).

/// Background tasks that run round-robin before new ones wait, and the interval after which one starts regardless.
pub const BACKGROUND_STARTED_MAX: usize = 32;
pub const BACKGROUND_START_INTERVAL: Duration = Duration::from_millis(5);
/// When more than this many background tasks wait, the newest starts first, except that every Nth start takes the
/// oldest.
pub const BACKGROUND_LIFO_THRESHOLD: usize = 128;
pub const BACKGROUND_FIFO_PERIOD: u32 = 8;

/// A range of more than this many keys is huge. Kubernetes lists in pages of at most 10 000.
pub const HUGE_RANGE_KEYS: u64 = 100_000;
/// A connection is refused further huge ranges while this many have been in flight for this long: its client lists
/// everything faster than it can be served.
pub const HUGE_RANGES_OVERDUE_MAX: usize = 4;
pub const HUGE_RANGE_OVERDUE: Duration = Duration::from_secs(20);
