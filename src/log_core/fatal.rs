//! Why a member ends without being asked to.

use crate::consensus::start::ReplicaError;
use crate::mvcc::revision::Revision;
use crate::pages::{ReadFailure, StoreFailure};

/// Why the member can't go on. The process ends; nothing acknowledged is lost by that.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    /// The log or raft.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// The page store.
    #[error(transparent)]
    Pages(#[from] StoreFailure),
    /// A record that decides about an entry can't be had.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// A snapshot of another member took the place of this one's state: the log core is to be started again, and to
    /// go on with what this one leaves ([`Handoff`](super::core::Inheritance)).
    #[error("the state of another member was installed; the member goes on with it")]
    Installed,
    /// Nobody knows whether it did: the member can't go on with either.
    #[error("the state of another member may have been installed or not: {0}; start the member again")]
    HalfInstalled(String),
    /// The log is not what it was.
    #[error(transparent)]
    LogLost(#[from] LogLost),
    /// The member was removed from its cluster.
    #[error("this member was removed from the cluster; its data directory can be deleted")]
    Removed,
    /// The cluster has a version that is not this member's yet.
    #[error("{0}; start a newer version on this data directory")]
    TooOld(String),
    /// An entry of the log that can't be applied.
    #[error("entry {index} of the log can't be applied: {reason}")]
    Entry {
        /// Its index.
        index: u64,
        /// What is wrong with it.
        reason: String,
    },
}

/// Why records can't be fetched.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A page is damaged.
    #[error("a record of the page file that a request or a compaction depends on is damaged: {0}")]
    Corrupt(crate::pages::Corrupt),
    /// A page can't be read.
    #[error("a record that a request or a compaction depends on can't be read: {source}, at byte offset {offset}")]
    Disk {
        /// Where.
        offset: u64,
        /// The system's answer.
        source: crate::io::disk::DiskError,
    },
    /// The index names a record that the page store does not have.
    #[error("the record {0:?} that a request depends on is missing from the page store")]
    Missing(Revision),
    /// The log core's own root was expired.
    #[error("the page store's newest state was expired while it was read")]
    Expired,
}

impl From<ReadFailure> for LoadError {
    fn from(failure: ReadFailure) -> LoadError {
        match failure {
            ReadFailure::Corrupt(corrupt) => LoadError::Corrupt(corrupt),
            ReadFailure::Expired { .. } => LoadError::Expired,
            ReadFailure::Missing(address) => unreachable!("page {address:?} is loaded by the caller"),
        }
    }
}

/// Entries are gone that this member had acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this member's log has lost entries that it had acknowledged: the log ends at {last}, and the leader {leader:x} \
     knows that entry {index} was in it; remove the member (`etcdctl member remove`), add it again (`etcdctl member \
     add`) and start it with an empty directory"
)]
pub struct LogLost {
    pub(super) leader: u64,
    pub(super) index: u64,
    pub(super) last: u64,
}
