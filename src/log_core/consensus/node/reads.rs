//! ReadIndex requests, whose sender counts toward their quorum (safety rules 57 and 58).
//!
//! A leader of term *T* may respond once a quorum is known to have had no later term after the read began. A member
//! sends or forwards a request only to the leader of its own term, and terms never fall. So the request proves as much
//! about the member that made it as a heartbeat response would. It proves nothing for any other read, which may have
//! begun after it was sent.
//!
//! If the requester and the leader are no quorum, raft sends heartbeats. Their context is a number that the leader
//! chooses. The peer's context would not do: etcd repeats a request with the same context, and a late response to the
//! first would then confirm all that raft has queued before the second. In raft's queue, a peer's request has the
//! leader's number as its first entry and, until it gets its response, the peer's context as its second.

use super::{Node, quorum};
use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use ringd_injected_bugs::is_injected;

impl Node {
    /// Starts a ReadIndex request. `context` must never have been used by any member: a late response to the first use
    /// would confirm the second. The request is silently dropped without a leader, before a new leader has committed an
    /// entry, and while this member may have lost votes; retry with another context (safety rule 15).
    pub(crate) fn read_index(&mut self, context: Bytes) {
        if (self.lost_term().is_none() || is_injected!(ReadsWithLostLog)) && !self.leads_another_sole_voter() {
            self.raw.read_index(context.to_vec());
        }
    }

    /// Whether this leader has been removed and has left one voter, which can elect itself at any time. raft-rs takes
    /// the leader for that voter, and would confirm reads without asking anyone.
    fn leads_another_sole_voter(&self) -> bool {
        self.is_leader() && self.conf_state().voters.len() == 1 && !self.is_sole_voter()
    }

    /// Whether an entry of the current term is known to be committed, and with it all that earlier leaders committed.
    pub(crate) fn has_committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    /// On a leader: handles a peer's `MsgReadIndex`.
    pub(super) fn step_read_request(&mut self, mut request: Message) {
        if !self.has_committed_in_term() && !is_injected!(ReadsBeforeFirstCommit) {
            return;
        }
        if is_injected!(VouchesForOtherReads) {
            self.step(Message {
                msg_type: MessageType::MsgHeartbeatResponse as i32,
                from: request.from,
                context: (self.raw.raft.read_only.last_pending_request_ctx().unwrap_or_default()).into(),
                ..Message::default()
            });
        }
        if self.is_read_quorum(|id| id == request.from || id == self.id()) {
            return self.respond_to_read(request.from, self.commit_index(), request.entries);
        }
        if self.leads_another_sole_voter() {
            return;
        }
        self.queued_peer_reads += 1;
        let data = match request.entries.first() {
            Some(entry) if is_injected!(ReusesReadContext) => entry.data.clone(),
            _ => Bytes::copy_from_slice(&self.queued_peer_reads.to_be_bytes()),
        };
        request.entries.insert(
            0,
            Entry {
                data,
                ..Entry::default()
            },
        );
        self.step_raft(request);
    }

    /// Handles the response to a read's heartbeat, which may complete a quorum with the requester. The request stays in
    /// raft's queue, because only a quorum of such responses also confirms the requests before it.
    pub(super) fn step_read_acknowledgement(&mut self, response: Message) {
        let context = response.context.clone();
        self.step_heartbeat_response(response);
        let queued = self.raw.raft.read_only.pending_read_index.get(&context[..]);
        let is_confirmed = queued.is_some_and(|read| {
            read.req.entries.len() > 1 && self.is_read_quorum(|id| id == read.req.from || read.acks.contains(&id))
        });
        if is_confirmed && let Some(read) = self.raw.raft.read_only.pending_read_index.get_mut(&context[..]) {
            let to = read.req.from;
            let index = read.index;
            let entries = read.req.entries.split_off(1);
            self.respond_to_read(to, index, entries);
        }
    }

    /// Whether the members that `confirm` are a quorum. While the voters may be changing, only raft decides that.
    fn is_read_quorum(&self, confirm: impl Fn(u64) -> bool) -> bool {
        let members = self.conf_state();
        let count = |ids: &[u64]| ids.iter().filter(|id| confirm(**id)).count();
        let mut confirmed = count(&members.voters);
        if is_injected!(CountsNonVoters) {
            confirmed += count(&members.learners) + usize::from(!self.is_member());
        }
        let is_settled = !self.has_pending_conf_change() || is_injected!(ReadsDuringConfChange);
        is_settled && confirmed >= quorum(members.voters.len())
    }

    fn respond_to_read(&mut self, to: u64, index: u64, entries: Vec<Entry>) {
        self.send(Message {
            msg_type: MessageType::MsgReadIndexResp as i32,
            from: self.id(),
            to,
            term: self.term(),
            index,
            entries,
            ..Message::default()
        });
    }
}

/// Removes the leader's number from a response that raft has made. Returns false if the request is answered already.
pub(super) fn restore_context(message: &mut Message) -> bool {
    if message.get_msg_type() != MessageType::MsgReadIndexResp {
        return true;
    }
    message.entries.remove(0);
    !message.entries.is_empty()
}
