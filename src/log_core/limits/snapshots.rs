//! The bounds of reading a snapshot from the disk, and of writing one.

use std::time::Duration;

/// Records visited in one step of sending a snapshot: under 1 ms of work.
pub const SNAPSHOT_STEP_RECORDS: usize = 256;
/// Size of the page cache used while a snapshot is sent to a follower, and at most for a backup.
pub const SNAPSHOT_CACHE_BYTES: usize = 8 << 20;
/// Write size for a received snapshot.
pub const SNAPSHOT_WRITE_BYTES: usize = 1 << 20;
/// Maximum pause between two steps of truncating a received snapshot file to remove it.
pub(crate) const SNAPSHOT_REMOVE_PAUSE_MAX: Duration = Duration::from_millis(300);
