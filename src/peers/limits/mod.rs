//! The bounds of communication between members.

pub mod snapshots;
pub mod transport;

use ringd_log_core::limits::snapshots::SNAPSHOT_STEP_RECORDS;

/// The connections that the startup listener serves at once on each socket, with a thread each. It closes further ones.
pub(crate) const STARTUP_CONNECTIONS_MAX: usize = 32;
/// The index of the only queue in the mailboxes between raft and the peer transport.
pub const PEER_LANE: usize = 0;
/// Pages of the page file that are read ahead while a snapshot is sent to a follower.
pub(crate) const SNAPSHOT_READS_AHEAD: usize = 16;
/// Page cache misses within one step of sending a snapshot after which it stops reading ahead.
pub(crate) const SNAPSHOT_READ_AHEAD_MISSES_MAX: usize = 2 * SNAPSHOT_STEP_RECORDS / SNAPSHOT_READS_AHEAD;
