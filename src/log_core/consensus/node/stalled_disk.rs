//! Keeps a member whose WAL write is stalled serving its clients (safety rule 35).
//!
//! A committed entry is durable on a quorum, so such a member may apply it before its own WAL has it. No checkpoint can
//! get ahead of the WAL, since it waits for a write that is queued behind the stalled one.
//!
//! A follower can't acknowledge entries meanwhile, and the leader would soon stop sending any. So it sends receipts: a
//! `MsgHeartbeatResp` whose `index` is that of the acknowledgement it holds back. A receipt only opens the leader's
//! send window, and never counts toward a quorum.

use super::Node;
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};
use ringd_injected_bugs::is_injected;

/// Whether the message is a receipt.
pub(super) fn is_receipt(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgHeartbeatResponse && message.index != 0
}

/// Whether a follower's response promises nothing. It answers a leader whose term is durable on a quorum already.
pub(super) fn promises_nothing(message: &Message) -> bool {
    match message.get_msg_type() {
        MessageType::MsgHeartbeatResponse => true,
        MessageType::MsgAppendResponse => message.reject,
        _ => false,
    }
}

impl Node {
    /// Sets whether to work ahead of the WAL. Call it whenever `next_batch` has returned `None`.
    pub(crate) fn set_disk_stalled(&mut self, is_stalled: bool) {
        self.is_disk_stalled = is_stalled && self.uses_failover;
        if !self.is_disk_stalled {
            return;
        }
        if let Some((to, term, index)) = self.held_acknowledgement.take() {
            self.outgoing.push(Message {
                msg_type: MessageType::MsgHeartbeatResponse as i32,
                from: self.id(),
                to,
                term,
                index,
                commit: self.commit_index(),
                ..Message::default()
            });
        }
        while self.last_committed < self.commit_index()
            && let Some(entry) = self.raw.store().entry(self.last_committed + 1)
        {
            self.last_committed = entry.index;
            self.committed.push_back(entry.clone());
        }
    }

    /// Whether this member works ahead of its WAL.
    pub(crate) fn is_disk_stalled(&self) -> bool {
        self.is_disk_stalled
    }

    /// The number and the payload bytes of the entries that are not durable on this member.
    pub(crate) fn unpersisted_entries(&self) -> (u64, usize) {
        let persisted = self.persisted_index();
        (self.last_index() - persisted, self.raw.store().bytes_after(persisted))
    }

    /// Remembers the highest acknowledgement among `messages`, which wait for the WAL.
    pub(super) fn note_held(&mut self, messages: &[Message]) {
        let is_acknowledgement = |message: &&Message| {
            message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject && message.index != 0
        };
        let new = (messages.iter().filter(is_acknowledgement)).map(|held| (held.to, held.term, held.index));
        let all = new.chain(self.held_acknowledgement);
        self.held_acknowledgement = all.max_by_key(|(_, term, index)| (*term, *index));
    }

    /// On a leader: sends a follower the entries after those that it has received.
    pub(super) fn on_receipt(&mut self, mut receipt: Message) {
        if is_injected!(CountsReceipts) {
            receipt.set_msg_type(MessageType::MsgAppendResponse);
            return self.step(receipt);
        }
        let last = self.last_index();
        let commit = self.commit_index();
        let is_current = self.is_leader() && receipt.term == self.term() && receipt.index <= last;
        let raft = &mut self.raw.raft;
        let Some(progress) = raft.mut_prs().get_mut(receipt.from).filter(|_| is_current) else {
            return;
        };
        // Only a receipt that opens the window causes an append, or each append would cause another one.
        let was_paused = progress.is_paused();
        match progress.state {
            ProgressState::Replicate => progress.ins.free_to(receipt.index),
            // Without an acknowledgement in this term, the follower gets one message at a time.
            ProgressState::Probe if receipt.index >= progress.next_idx => {
                progress.next_idx = receipt.index + 1;
                progress.resume();
            }
            ProgressState::Probe | ProgressState::Snapshot => {}
        }
        let has_opened = was_paused && !progress.is_paused();
        if has_opened && (progress.next_idx <= last || receipt.commit < commit) {
            raft.send_append(receipt.from);
        }
    }
}
