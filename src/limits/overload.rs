//! Hard bounds for a member that is stalled or full.

use std::time::Duration;

/// Writes that wait this long while apply makes no progress fail `/readyz`.
pub const APPLY_STALL: Duration = Duration::from_secs(60);
/// The largest put that an empty store accepts despite NOSPACE. A compaction keeps the tombstones of its own revision,
/// so they can be freed only after one more write.
pub const UNBLOCKING_PUT_BYTES_MAX: usize = 1024;
/// The tombstones that a compaction keeps count as 1/N of the index's memory share less than they take, and never as
/// more than the rest of it. The index can exceed its share by that much until the next compaction.
pub const KEPT_TOMBSTONES_INDEX_MARGIN: usize = 4;
// Otherwise they could keep NOSPACE from being disarmed.
const _: () = assert!((KEPT_TOMBSTONES_INDEX_MARGIN as u64) < super::CHECKPOINT_QUOTA_MARGIN);
