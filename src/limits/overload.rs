//! Hard bounds for a member that is stalled, full or asked to list everything.

use std::time::Duration;

/// Writes that wait this long while apply makes no progress fail `/readyz`.
pub const APPLY_STALL: Duration = Duration::from_secs(60);
/// The largest put that an empty store accepts despite NOSPACE. A compaction keeps the tombstones of its own revision,
/// so they can be freed only after one more write.
pub const UNBLOCKING_PUT_BYTES_MAX: usize = 1024;

/// A range of more than this many keys is huge. Kubernetes lists in pages of at most 10 000.
pub const HUGE_RANGE_KEYS: u64 = 100_000;
/// A connection is refused further huge ranges while this many have been in flight for this long: its client lists
/// everything faster than it can be served.
pub const HUGE_RANGES_OVERDUE_MAX: usize = 4;
pub const HUGE_RANGE_OVERDUE: Duration = Duration::from_secs(20);
