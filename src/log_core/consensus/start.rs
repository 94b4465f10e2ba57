//! A replica's startup inputs, options and errors.

use super::position::EntryIndexAndTerm;
use bytes::Bytes;
use raft::eraftpb::ConfState;
use ringd_disk::disk::{Disk, DiskError};
use ringd_storage::remedy::WAL_REMEDY;
use ringd_storage::wal;
use rustix::io::Errno;
use std::time::Duration;

/// The IDs that identify a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The member's id.
    pub member_id: u64,
}

/// A member that a new cluster is bootstrapped with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InitialMember {
    /// The member's ID.
    pub id: u64,
    /// The member in etcd's JSON, used as the context of its `ConfChange`.
    pub context: Bytes,
}

/// The state machine's applied state when a replica starts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AppliedState {
    /// The last entry that the state machine has applied.
    pub position: EntryIndexAndTerm,
    /// The membership as of `position`; empty if nothing was applied yet.
    pub conf_state: ConfState,
    /// The member that the state belongs to, if recorded.
    pub owner: Option<Identity>,
}

impl AppliedState {
    /// The WAL record of a checkpoint with this state.
    pub fn snapshot_record(&self) -> wal::Snapshot {
        snapshot_record(self.position, &self.conf_state)
    }

    /// Fails if the WAL can't have produced this applied state.
    pub fn check_wal(&self, log: &wal::RecoveredWal) -> Result<(), ReplicaError> {
        let wal::Metadata { node_id, cluster_id } = log.metadata;
        let found = Identity {
            cluster_id,
            member_id: node_id,
        };
        if let Some(owner) = self.owner.filter(|owner| *owner != found) {
            return Err(ReplicaError::MemberMismatch { found, owner });
        }
        let EntryIndexAndTerm { index, term } = self.position;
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

/// The WAL's record of a checkpoint.
pub(crate) fn snapshot_record(position: EntryIndexAndTerm, conf_state: &ConfState) -> wal::Snapshot {
    wal::Snapshot {
        index: position.index,
        term: position.term,
        conf_state: Some(wal::ConfState {
            voters: conf_state.voters.clone(),
            learners: conf_state.learners.clone(),
            ..Default::default()
        }),
    }
}

/// Why a replica can't start or continue.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The WAL failed.
    #[error(transparent)]
    Wal(#[from] wal::Error),
    /// The WAL was expected to exist, so no identity was given, but it is missing.
    #[error("WAL {} disappeared during startup; restart the member", directory.display())]
    WalMissing {
        /// The WAL directory.
        directory: std::path::PathBuf,
    },
    /// raft-rs returned an error.
    #[error("raft: {0}")]
    Raft(#[from] raft::Error),
    /// `--force-new-cluster` was used on a member that is not a voter.
    #[error(
        "--force-new-cluster: member {member_id:x} is not a voter; use the flag on a voting member, or restore a \
         snapshot into a new cluster"
    )]
    NoVoter {
        /// This member's ID.
        member_id: u64,
    },
    /// The WAL belongs to another member.
    #[error(
        "the WAL belongs to member {:x} of cluster {:x}, but the page file to member {:x} of cluster {:x}; set \
         --wal-dir to this database's WAL",
        found.member_id, found.cluster_id, owner.member_id, owner.cluster_id
    )]
    MemberMismatch {
        /// The member and cluster that the WAL belongs to.
        found: Identity,
        /// The member and cluster that the page file belongs to.
        owner: Identity,
    },
    /// The WAL's entries contradict the page store's applied index and term.
    #[error(
        "the WAL does not match the page file: it has entry {found} of term {found_term}, but the page \
         file holds entry {applied} of term {applied_term}; check that --wal-dir is this member's"
    )]
    WalMismatch {
        /// The index of the contradicting WAL entry.
        found: u64,
        /// The term of the contradicting WAL entry.
        found_term: u64,
        /// The page store's applied index.
        applied: u64,
        /// The term of the page store's last applied entry.
        applied_term: u64,
    },
    /// A snapshot has replaced the WAL's entries, and the page store lacks it.
    #[error(
        "the page file is older than the WAL: it holds entry {applied}, but the WAL continues a snapshot of entry \
         {after}; {}",
        WAL_REMEDY
    )]
    PageFileTooOld {
        /// The index that the WAL's entries follow.
        after: u64,
        /// The page store's applied index.
        applied: u64,
    },
    /// The WAL ends before the page store's applied index.
    #[error(
        "the end of the WAL is missing: it ends at entry {last}, but the page file holds entry {applied}; {}",
        WAL_REMEDY
    )]
    WalTooShort {
        /// The WAL's last index.
        last: u64,
        /// The page store's applied index.
        applied: u64,
    },
}

/// Options for raft and the WAL.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// The identity of a new member; `None` if the WAL exists and records it.
    pub identity: Option<Identity>,
    /// Ticks without a leader before an election.
    pub election_ticks: usize,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: usize,
    /// Whether elections begin with a pre-vote.
    pub pre_vote: bool,
    /// Applied entries to keep for lagging followers.
    pub catchup_entries: u64,
    /// Whether to remove all other members (`--force-new-cluster`).
    pub force_new_cluster: bool,
    /// Options for the WAL writer.
    pub wal: wal::Options,
    /// The I/O request ID for reading the WAL for lagging followers.
    pub read_token: u64,
}

/// Blocks until the WAL is durable up to the sync ticket `ticket`. Fails if that needs a segment for which the disk has
/// no space: nothing frees any during startup.
pub(super) fn make_durable<D: Disk>(
    disk: &mut D,
    wal: &mut wal::Writer,
    ticket: wal::AppendDurabilityTicket,
) -> Result<(), ReplicaError> {
    let mut completions = Vec::new();
    while wal.durable() < ticket {
        wal.submit(disk, Duration::ZERO);
        if wal.is_blocked() && wal.in_flight() == 0 {
            return Err(ReplicaError::Wal(wal::Error::Disk(DiskError {
                operation: "allocate",
                path: wal.directory().to_path_buf(),
                source: Errno::NOSPC.into(),
            })));
        }
        disk.wait(&mut completions);
        for completion in completions.drain(..) {
            wal.completed(completion.token, completion.result)?;
        }
    }
    Ok(())
}
