//! What a replica starts from, and why it can't.

use super::position::Position;
use crate::io::corruption::WAL_REMEDY;
use crate::io::disk::Disk;
use crate::wal;
use bytes::Bytes;
use raft::eraftpb::ConfState;
use std::time::Duration;

/// Who a member is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The member's id.
    pub member_id: u64,
}

/// A member that a cluster begins with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// Its id.
    pub id: u64,
    /// The member as etcd's JSON, which its membership change carries.
    pub context: Bytes,
}

/// What the state machine holds when a replica starts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Applied {
    /// The last entry contained.
    pub position: Position,
    /// Membership at that entry; empty for a state in which nothing was applied yet.
    pub conf_state: ConfState,
    /// Whose state it is, where that is known.
    pub owner: Option<Identity>,
}

impl Applied {
    /// Refuses a log that can't have led to this state.
    pub fn check_wal(&self, log: &wal::Recovered) -> Result<(), ReplicaError> {
        let wal::Metadata { node_id, cluster_id } = log.metadata;
        let found = Identity {
            cluster_id,
            member_id: node_id,
        };
        if let Some(owner) = self.owner.filter(|owner| *owner != found) {
            return Err(ReplicaError::MemberMismatch { found, owner });
        }
        let Position { index, term } = self.position;
        match log.contradiction(index, term) {
            Some((found, found_term)) => Err(ReplicaError::WalMismatch {
                found,
                found_term,
                applied: index,
                applied_term: term,
            }),
            None => Ok(()),
        }
    }
}

/// Why a replica can't start or go on.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The write-ahead log failed.
    #[error(transparent)]
    Wal(#[from] wal::Error),
    /// Nobody said who a new member is.
    #[error("{} is gone since this start began; start again", directory.display())]
    WalMissing {
        /// The log's directory.
        directory: std::path::PathBuf,
    },
    /// raft-rs refused the state.
    #[error("raft: {0}")]
    Raft(#[from] raft::Error),
    /// A member without a vote can't be a cluster.
    #[error(
        "--force-new-cluster: this member, {member_id:x}, has no vote in its cluster; force another one, or restore a \
         snapshot into a new cluster"
    )]
    NoVoter {
        /// This member.
        member_id: u64,
    },
    /// The log is another member's.
    #[error(
        "the write-ahead log is that of member {:x} of cluster {:x}, and the page file that of member {:x} of cluster \
         {:x}: name the log that belongs to the page file with --wal-dir",
        found.member_id, found.cluster_id, owner.member_id, owner.cluster_id
    )]
    MemberMismatch {
        /// Whose log it is.
        found: Identity,
        /// Whose page file.
        owner: Identity,
    },
    /// The log did not lead to what the page store holds.
    #[error(
        "the write-ahead log is not the one that led to the page file: it has entry {found} in term {found_term}, \
         and the page file holds entry {applied} of term {applied_term}; is --wal-dir that of another member?"
    )]
    WalMismatch {
        /// An entry of the log.
        found: u64,
        /// Its term.
        found_term: u64,
        /// The page store's applied index.
        applied: u64,
        /// The term of that entry.
        applied_term: u64,
    },
    /// The page store is ahead of the log by entries nobody has.
    #[error(
        "the write-ahead log ends at entry {last}, before entry {applied} that the page store holds: the end of it was \
         lost; {}",
        WAL_REMEDY
    )]
    WalTooShort {
        /// The log's last entry.
        last: u64,
        /// The page store's applied index.
        applied: u64,
    },
}

/// How a replica keeps time and log.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// Who a new member is; `None` when its log exists, which says so.
    pub identity: Option<Identity>,
    /// Ticks without a leader before an election.
    pub election_ticks: usize,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: usize,
    /// Whether elections begin with a pre-vote.
    pub pre_vote: bool,
    /// Entries kept behind the applied ones.
    pub catchup_entries: u64,
    /// Whether the member is to be the only one from now on, whatever its log says.
    pub force_new_cluster: bool,
    /// How the log is written.
    pub wal: wal::Options,
    /// The token of reads of the log, for members that lag.
    pub read_token: u64,
}

/// Writes until a ticket is durable.
pub(super) fn make_durable<D: Disk>(
    disk: &mut D,
    wal: &mut wal::Writer,
    ticket: wal::Ticket,
) -> Result<(), ReplicaError> {
    let mut completions = Vec::new();
    while wal.durable() < ticket {
        wal.submit(disk, Duration::ZERO);
        disk.wait(&mut completions);
        for completion in completions.drain(..) {
            wal.completed(completion.token, completion.result)?;
        }
    }
    Ok(())
}
