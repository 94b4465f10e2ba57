//! Saves wakeups, which take most of a member's CPU time at everyday write rates.
//!
//! * A follower does not respond to an append that only raises the commit index. A write through a follower then takes
//!   seven messages.
//! * A follower's tick shares the wakeup of the next heartbeat.

use super::Node;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

impl Node {
    /// Steps an append. One that only raises the commit index gets no response, which would repeat the previous one.
    /// If the previous one was lost, the leader asks again after its next heartbeat, with the same commit index.
    pub(super) fn step_append(&mut self, append: Message) {
        let is_empty = append.entries.is_empty();
        let commit = self.commit_index();
        let queued = self.raw.raft.msgs.len();
        self.step_raft(append);
        let [response] = &self.raw.raft.msgs[queued..] else {
            return;
        };
        if response.get_msg_type() != MessageType::MsgAppendResponse || response.reject || response.index == 0 {
            return;
        }
        let acknowledged = (response.term, response.index);
        let is_repeated = std::mem::replace(&mut self.acknowledged, acknowledged) == acknowledged;
        if is_repeated && is_empty && self.commit_index() > commit {
            self.raw.raft.msgs.pop();
        }
    }

    /// Whether this follower has heard from its leader since its last tick, so that the next tick starts no election.
    pub(crate) fn has_just_heard_leader(&self) -> bool {
        self.role() == StateRole::Follower && self.leader() != 0 && self.raw.raft.election_elapsed == 0
    }
}
