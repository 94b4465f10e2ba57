//! A copy of raft's state, for `/debug/vars`.

use super::Node;
use raft::{ProgressState, StateRole};

/// The fields of etcd's `raft.Status` that the log core does not report otherwise.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RaftStatus {
    /// This member.
    pub id: u64,
    /// Its vote in this term; 0 for none.
    pub vote: u64,
    /// Its role.
    pub role: StateRole,
    /// The target of its leadership transfer; 0 for none.
    pub transferee: u64,
    /// On a leader: the replication to each member.
    pub progress: Vec<Progress>,
}

/// A leader's view of one member's log.
#[derive(Clone, Debug, PartialEq)]
pub struct Progress {
    /// The member.
    pub id: u64,
    /// The last index that it is known to have.
    pub matched: u64,
    /// The next index to send.
    pub next: u64,
    /// How entries are sent.
    pub state: ProgressState,
}

impl Node {
    /// The current state.
    pub fn status(&self) -> RaftStatus {
        let raft = &self.raw.raft;
        let progress = raft.prs().iter().filter(|_| self.is_leader());
        let progress = progress.map(|(id, progress)| Progress {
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
