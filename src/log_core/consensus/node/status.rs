//! A copy of raft's state, for `/debug/vars`.

use super::Node;
use raft::{ProgressState, StateRole};

/// The fields of etcd's `raft.Status` that the member's status does not otherwise include.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RaftStatus {
    /// This member's ID.
    pub id: u64,
    /// The member that this member voted for in the current term; 0 for none.
    pub vote: u64,
    /// This member's raft role.
    pub role: StateRole,
    /// The target of the leadership transfer in progress; 0 for none.
    pub transferee: u64,
    /// On a leader: the replication progress of each member.
    pub progress: Vec<MemberProgress>,
}

/// A leader's view of one member's log.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberProgress {
    /// The member's ID.
    pub id: u64,
    /// The last index that the member is known to have.
    pub matched: u64,
    /// The next index to send.
    pub next: u64,
    /// The replication mode: probe, replicate or snapshot.
    pub state: ProgressState,
}

impl Node {
    /// Returns a copy of raft's current state.
    pub(crate) fn status(&self) -> RaftStatus {
        let raft = &self.raw.raft;
        let progress = raft.prs().iter().filter(|_| self.is_leader());
        let progress = progress.map(|(id, progress)| MemberProgress {
            id: *id,
            matched: progress.matched,
            next: progress.next_idx,
            state: progress.state,
        });
        RaftStatus {
            id: raft.id,
            vote: raft.vote,
            role: raft.state,
            transferee: self.transferee().unwrap_or(0),
            progress: progress.collect(),
        }
    }
}
