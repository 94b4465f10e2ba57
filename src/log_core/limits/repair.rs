//! The bounds of self-repair. Most times are in election timeouts.

use std::time::Duration;

/// The pause after a failed fetch of a snapshot doubles up to this many election timeouts.
pub(crate) const RETRY_ELECTIONS_MAX: u32 = 4;
/// How long a silent member may hear no leader before it concludes that the others need it for their quorum.
pub(crate) const LEADERLESS_ELECTIONS: u32 = 4;
/// How often a member that has lost entries logs that it has no leader.
pub(crate) const LOST_ENTRIES_REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// Unless a difference is known, a leader sends a larger store without comparing hashes, which would come too late.
pub(crate) const HASHED_SNAPSHOT_BYTES_MAX: u64 = 256 << 20;
/// The most repairs in one startup: one each for the WAL's retained entries, the WAL and the page file.
pub const STARTUP_REPAIRS_MAX: usize = 3;
