//! Keeps heartbeats from filling a narrow link with entries.
//!
//! When raft-rs waits for a follower's acknowledgement, it takes each heartbeat response for a sign of loss, and sends
//! another full append. If the link carries less than that in a heartbeat interval, its queue grows without end.
//!
//! So a follower that lacks many bytes gets an empty append instead, which follows those in flight on their stream.
//! Its response shows whether they have arrived.

use super::Node;
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, Storage};
use ringd_injected_bugs::is_injected;

/// Up to this size, repeating the entries is cheaper than the round trip that asks for them.
const CHEAP_RESEND_BYTES: usize = 4 << 10;

impl Node {
    /// Steps a heartbeat response.
    pub(super) fn step_heartbeat_response(&mut self, response: Message) {
        let id = response.from;
        let Some((index, log_term)) = self.awaited_position(&response) else {
            return self.step_raft(response);
        };
        // raft must see the response without sending entries. It sends none to a follower in the state `Snapshot`.
        let progress = self.raw.raft.mut_prs().get_mut(id).expect("it has a position");
        let was_paused = progress.paused;
        let state = std::mem::replace(&mut progress.state, ProgressState::Snapshot);
        self.step_raft(response);
        let progress = self.raw.raft.mut_prs().get_mut(id).expect("it is still a member");
        progress.state = state;
        progress.paused = was_paused;
        // Each ReadIndex round causes a heartbeat too, so a follower gets at most one empty append in a tick.
        if !self.asked_in_tick.contains(&id) {
            self.asked_in_tick.push(id);
            let append = Message {
                msg_type: MessageType::MsgAppend as i32,
                from: self.id(),
                to: id,
                term: self.term(),
                index,
                log_term,
                commit: self.commit_index(),
                ..Message::default()
            };
            self.raw.raft.msgs.push(append);
        }
    }

    /// Steps an append response. raft-rs ignores one that acknowledges nothing new, but for a follower that is being
    /// probed it shows where the logs match, and that the entries after that were lost.
    pub(super) fn step_append_response(&mut self, response: Message) {
        let id = response.from;
        let is_lost = self.raw.raft.prs().get(id).is_some_and(|progress| {
            progress.state == ProgressState::Probe && !response.reject && response.index == progress.matched
        }) && (self.awaited_position(&response)).is_some_and(|(index, _)| index == response.index);
        self.step_raft(response);
        if is_lost && let Some(progress) = self.raw.raft.mut_prs().get_mut(id) {
            progress.become_replicate();
            self.raw.raft.send_append(id);
        }
    }

    /// If this leader waits for the sender to acknowledge many bytes: the index and term that its next append follows.
    fn awaited_position(&self, response: &Message) -> Option<(u64, u64)> {
        if !self.is_leader() || response.term != self.term() || is_injected!(ResendsOnHeartbeat) {
            return None;
        }
        let progress = self.raw.raft.prs().get(response.from)?;
        let index = progress.next_idx.checked_sub(1)?;
        let store = self.raw.store();
        let is_waiting = progress.is_paused() && progress.state != ProgressState::Snapshot;
        let is_large = store.is_on_disk_only(index + 1) || store.bytes_after(index) > CHEAP_RESEND_BYTES;
        // Without the term, the follower needs a snapshot, which raft must find out.
        let term = store.term(index).ok()?;
        (is_waiting && is_large && index + 1 >= self.first_index()).then_some((index, term))
    }
}
