//! Errors that stop the log core.

use crate::consensus::start::ReplicaError;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_storage::pages::{FatalStoreError, ReadFailure};
use ringd_storage::remedy::REMEDY;

/// Why the log core stops. The process exits, except where a variant restarts it. No acknowledged write is lost.
#[derive(Debug, thiserror::Error)]
pub enum FatalError {
    /// The WAL or raft failed.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// The page store failed.
    #[error(transparent)]
    Pages(#[from] FatalStoreError),
    /// A stored key-value that an entry depends on can't be loaded.
    #[error(transparent)]
    Load(#[from] PageFileLoadError),
    /// A snapshot has replaced this member's state. The caller must start a new log core and pass it this one's
    /// [`PostSnapshotState`](super::core::PostSnapshotState).
    #[error("installed a raft snapshot; reloading the raft state and the store from it")]
    Installed,
    /// A repair continues in a new process, once the caller has passed this to `boot::repair::prepare_restart`.
    #[error("restarting to repair this member")]
    Restart(RepairRestart),
    /// A snapshot installation failed midway: it is unknown whether the old or the new state is on disk, so neither can
    /// be used.
    #[error("failed to complete snapshot installation: {0}; restart the member")]
    HalfInstalled(String),
    /// The WAL has lost acknowledged entries.
    #[error(transparent)]
    LogLost(#[from] RaftLogLossError),
    /// The member was removed from its cluster.
    #[error("this member was removed from the cluster; keep its data directory until the cluster is healthy")]
    Removed,
    /// The cluster version is newer than this release supports.
    #[error("{0}; start a newer version on this data directory")]
    TooOld(String),
    /// A log entry can't be applied.
    #[error("failed to apply raft entry {index}: {reason}")]
    Entry {
        /// The entry's index.
        index: u64,
        /// A description of the problem.
        reason: String,
    },
}

/// Why a running member restarts. `term` is the last one in which it has acknowledged anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairRestart {
    /// The end of its log is lost.
    LostEntries { term: u64 },
    /// It catches up like a new member. No client's stream may outlive the state, which has the users and roles.
    DiscardsEverything { term: u64 },
}

/// Why key-values can't be loaded from the page file.
#[derive(Debug, thiserror::Error)]
pub enum PageFileLoadError {
    /// A page is corrupt.
    #[error("failed to load a key-value from the page file: {0}; {remedy}", remedy = REMEDY)]
    Corrupt(ringd_storage::pages::Corrupt),
    /// A page can't be read.
    #[error("failed to read the page file at byte offset {offset}: {source}")]
    Disk {
        /// The page's byte offset.
        offset: u64,
        /// The I/O error.
        source: ringd_disk::disk::DiskError,
    },
    /// The key index refers to a revision that the page store does not have.
    #[error("the key-value at {0:?} is in the key index but missing from the page file")]
    Missing(Revision),
    /// A delta entry does not expand to the value that its checksum describes.
    #[error(
        "a key-value differs from that of the member that proposed entry {index}, which is a delta against it, and no \
         peer has one that fits"
    )]
    OtherBase { index: u64 },
    /// The checkpoint that was being read was released for page reuse during the read.
    #[error("failed to read the page file: the pages of its newest commit were released for reuse during the read")]
    Expired,
}

impl From<ReadFailure> for PageFileLoadError {
    fn from(failure: ReadFailure) -> PageFileLoadError {
        match failure {
            ReadFailure::Corrupt(corrupt) => PageFileLoadError::Corrupt(corrupt),
            ReadFailure::Expired { .. } => PageFileLoadError::Expired,
            ReadFailure::Missing(address) => unreachable!("page {address:?} is loaded by the caller"),
        }
    }
}

/// This member's raft log lacks entries that it has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this member's log has lost entries that it had acknowledged: the last index is {last}, but leader \
     {leader:x} reports entry {index} as acknowledged; remove the member (`etcdctl member remove`), add it again \
     (`etcdctl member add`) and start it with an empty directory"
)]
pub struct RaftLogLossError {
    pub(super) leader: u64,
    pub(super) term: u64,
    pub(super) index: u64,
    pub(super) last: u64,
}
