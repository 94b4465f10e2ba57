//! The responses that raft can do without, or that can wait. At everyday rates, a member's CPU time goes to wakeups.
//!
//! * A follower does not respond to an append that only raises the commit index. A write through a follower takes seven
//!   messages.
//! * While a leader has committed and sent all its entries, the slower follower's acknowledgement and the responses to
//!   heartbeats wait in the log core's mailbox until it wakes for another reason, at the latest for its next tick.
//! * A follower's tick, and the serve cores' periodic tasks, share the wakeup of the next heartbeat.

use super::Node;
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

/// A follower's response that only confirms what it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    Heartbeat,
    Append { index: u64 },
}

impl Confirmation {
    /// `None` for any other message, such as a rejection, a receipt or the response to a read round.
    pub fn of(message: &Message) -> Option<Confirmation> {
        match (message.get_msg_type(), message.index) {
            (MessageType::MsgAppendResponse, index @ 1..) if !message.reject => Some(Confirmation::Append { index }),
            (MessageType::MsgHeartbeatResponse, 0) if message.context.is_empty() => Some(Confirmation::Heartbeat),
            _ => None,
        }
    }

    /// Whether a leader with this [settled index](Node::settled_index) can leave it until its next tick.
    pub fn can_wait(self, settled: u64) -> bool {
        self == Confirmation::Heartbeat || self == Confirmation::Append { index: settled }
    }
}

impl Node {
    /// Steps an append. One that only raises the commit index gets no response, which would repeat the previous one.
    /// If that was lost, the leader asks again after its next heartbeat, with the same commit index.
    pub(super) fn step_append(&mut self, append: Message) {
        let (is_empty, commit, queued) = (append.entries.is_empty(), self.commit_index(), self.raw.raft.msgs.len());
        let _ = self.raw.step(append);
        let [response] = &self.raw.raft.msgs[queued..] else {
            return;
        };
        let Some(Confirmation::Append { index }) = Confirmation::of(response) else {
            return;
        };
        let acknowledged = (response.term, index);
        let is_repeated = std::mem::replace(&mut self.acknowledged, acknowledged) == acknowledged;
        if is_repeated && is_empty && self.commit_index() > commit {
            self.raw.raft.msgs.pop();
        }
    }

    /// On a leader that has committed all its entries and has sent them to every member: the last index.
    pub fn settled_index(&self) -> Option<u64> {
        let last = self.last_index();
        if !self.is_leader() || self.commit_index() != last || self.transferee().is_some() {
            return None;
        }
        let mut peers = self.raw.raft.prs().iter().filter(|(id, _)| **id != self.id());
        // A paused follower has not been sent the commit index.
        peers
            .all(|(_, peer)| peer.state == ProgressState::Replicate && peer.next_idx > last && !peer.is_paused())
            .then_some(last)
    }

    /// Whether this follower has heard from its leader since its last tick, so that the next tick starts no election.
    pub fn has_just_heard_leader(&self) -> bool {
        self.role() == StateRole::Follower && self.leader() != 0 && self.raw.raft.election_elapsed == 0
    }
}
