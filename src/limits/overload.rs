//! Hard bounds for a member that is stalled or full.

use std::time::Duration;

/// Writes that wait this long while apply makes no progress fail `/readyz`.
pub const APPLY_STALL: Duration = Duration::from_secs(60);
/// The largest put that an empty store accepts despite NOSPACE. A compaction keeps the tombstones of its own revision,
/// so they can be freed only after one more write.
pub const UNBLOCKING_PUT_BYTES_MAX: usize = 1024;
