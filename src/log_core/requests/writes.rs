//! Passes clients' writes through flow control, and refuses the proposals that the member has no space for.

use super::Requests;
use crate::apply::pause;
use crate::context::LogContext;
use crate::health::Health;
use crate::limits::ESTIMATED_ENTRY_BYTES_MAX;
use crate::mailbox::messages::{Reply, RequestDropReason};
use crate::mailbox::replies::Waiter;
use crate::requests::conditions;
use crate::requests::contact::{ContactLoss, RaftFacts};
use crate::requests::proposals::ClientProposal;
use crate::space::{self, WriteSpaceVerdict};
use crate::storage::Storage;
use raft::eraftpb::{Message, MessageType};
use ringd_flow::limits::PROPOSALS_PENDING_MAX;
use ringd_flow::{Flow, PendingWrite, Signals, Verdict, WatchPressure, WriteCost, WriteScheduler};
use ringd_injected_bugs::is_injected;
use ringd_proto::etcdserverpb::{AlarmType, InternalRaftRequest};
use ringd_state_machine::state::entry::decode_entry;
use ringd_state_machine::state::{State, cost};
use ringd_state_machine::state_table::Operation;
use std::time::Duration;

impl Requests {
    pub(crate) fn writes(&self) -> &WriteScheduler<ClientProposal> {
        &self.writes
    }

    /// Proposes a client's request: at once if it has no `flow` and so is urgent, or else when flow control admits it.
    pub(crate) fn schedule(
        &mut self,
        cx: &mut LogContext,
        health: &Health,
        storage: &mut Storage,
        proposal: ClientProposal,
        flow: Option<Flow>,
        now: Duration,
    ) {
        let flow = match flow {
            _ if !health.may(cx, Operation::Propose) => {
                return cx.replies.fail(proposal.waiter, RequestDropReason::Stopping);
            }
            _ if is_injected!(RefusesConcurrentWrites) && self.proposals.count() > 0 => {
                return self.follow(cx, storage, Verdict::Refuse(proposal), now);
            }
            None if self.proposals.is_full_for_urgent(proposal.payload.len()) => {
                return self.follow(cx, storage, Verdict::Refuse(proposal), now);
            }
            None => return self.propose(cx, storage, proposal, now),
            Some(flow) => flow,
        };
        if space::is_expanded(proposal.payload.len(), proposal.cost) {
            storage.expect_large_writes();
        }
        let arriving_bytes = proposal.payload.len().max(proposal.cost.stored_bytes);
        let has_capacity =
            self.has_proposal_capacity(cx, health, storage) && !self.awaits_segment(cx, storage, arriving_bytes, now);
        let write = PendingWrite {
            id: (proposal.waiter.core, proposal.waiter.token),
            bytes: proposal.payload.len(),
            cost: proposal.cost,
            since: now,
            deadline: self.proposals.client_deadline(&proposal),
            write: proposal,
        };
        let verdict = self.writes.arrive(flow, write, has_capacity);
        verdict
            .into_iter()
            .for_each(|verdict| self.follow(cx, storage, verdict, now));
    }

    /// Ensures that a client's proposal is not passed to raft from now on.
    pub(crate) fn withdraw(&mut self, cx: &mut LogContext, waiter: Waiter) {
        if !is_injected!(IgnoresWithdrawals) && self.proposals.withdraw(waiter) {
            self.sweep_withdrawals(cx);
        }
    }

    /// Removes the withdrawn proposals from the queues.
    pub(super) fn sweep_withdrawals(&mut self, cx: &mut LogContext) {
        let Some(withdrawals) = self.proposals.sweep_withdrawals() else {
            return;
        };
        let queued = self
            .writes
            .take_if(|write| withdrawals.contains(Some(write.write.waiter)));
        cx.replies
            .fail_all(queued.iter().map(|write| write.waiter), RequestDropReason::Deadline);
        self.changes.withdraw(&withdrawals, &mut cx.replies);
    }

    /// Stops resending the pending writes if this member was cut off (safety rule 33). Call it after each raft tick,
    /// and after each peer message with that message's type and sender.
    pub(crate) fn check_contact(&mut self, cx: &mut LogContext, message: Option<(MessageType, u64)>, now: Duration) {
        let node = cx.replica.node_ref();
        if let Some((_, from)) = message {
            self.leases.hold.on_message(from, node);
        }
        let facts = RaftFacts {
            term: node.term(),
            role: node.role(),
            leader: node.leader(),
            is_transferring: node.transferee().is_some(),
        };
        match self.contact.observe(facts, message, now) {
            _ if is_injected!(IgnoresLostContact) => {}
            None => {}
            Some(ContactLoss::OlderThan(age)) => self.proposals.unbind_older_than(age, now),
            Some(ContactLoss::Deposed) => {
                self.proposals.unbind_all();
                let queued = self.writes.take_if(|_| true).into_iter().map(|write| write.waiter);
                cx.replies.fail_all(
                    queued.chain(self.changes.take_waiters()),
                    RequestDropReason::LeaderFailed,
                );
            }
        }
    }

    /// Whether a scheduled write may be proposed. Scheduled writes normally take a quarter of the memory for pending
    /// proposals, so that even with a small budget flow control has a queue to reorder. Their share rises while the log
    /// waits for a slow sync, but a quarter of the memory is always left to urgent proposals.
    fn has_proposal_capacity(&self, cx: &LogContext, health: &Health, storage: &Storage) -> bool {
        let quarter = storage.checkpoints().memory().pending_max / 4;
        let limit = (self.writes.silence_bytes() as usize).clamp(quarter, 3 * quarter);
        self.proposals.bytes() <= limit
            && self.proposals.count() < PROPOSALS_PENDING_MAX / 4 * 3
            && !self.awaits_headroom(cx, health, storage)
            && !storage.space().awaits_peers()
            && !storage.may_be_filled_by(cx, self.writes.in_flight_stored_bytes())
    }

    /// The disk space that the pending proposals need.
    fn pending_bytes(&self) -> usize {
        self.proposals.bytes().max(self.writes.in_flight_stored_bytes())
    }

    /// Whether writes must wait until more of the page file is preallocated, or a checkpoint near the quota has ended.
    /// A member that bypasses its stalled disk can do neither, so its writes do not wait.
    fn awaits_headroom(&self, cx: &LogContext, health: &Health, storage: &Storage) -> bool {
        (storage.checkpoints().lacks_headroom(self.pending_bytes()) || storage.awaits_checkpoint(cx))
            && health.may(cx, Operation::Checkpoint)
            && !cx.replica.node_ref().is_disk_stalled()
    }

    /// Whether writes must wait because the WAL cannot take all of them, and is about to get its next segment.
    fn awaits_segment(&self, cx: &LogContext, storage: &Storage, arriving_bytes: usize, now: Duration) -> bool {
        let (_, queued_bytes) = self.writes.queued();
        storage.awaits_segment(cx, (self.pending_bytes() + arriving_bytes) as u64 + queued_bytes, now)
    }

    /// Carries out flow control's verdict on a write.
    fn follow(&mut self, cx: &mut LogContext, storage: &mut Storage, verdict: Verdict<ClientProposal>, now: Duration) {
        match verdict {
            Verdict::Admit(proposal) => {
                self.proposals.allow_excess(proposal.payload.len());
                self.propose(cx, storage, proposal, now)
            }
            Verdict::Refuse(proposal) => cx.replies.fail(proposal.waiter, RequestDropReason::TooManyRequests),
        }
    }

    /// Proposes a client's request at once, unless the member has no space for it.
    fn propose(&mut self, cx: &mut LogContext, storage: &mut Storage, proposal: ClientProposal, now: Duration) {
        if pause::exceeds_memory(
            &proposal.payload,
            proposal.cost,
            &cx.state,
            &storage.checkpoints().memory(),
        ) {
            return cx.replies.fail(proposal.waiter, RequestDropReason::DeletesTooMuch);
        }
        let is_backlog_full = storage.checkpoints().is_out_of_space()
            && cx.replica.node_ref().entry_bytes() > storage.checkpoints().memory().full_disk_admission_max();
        // Flow control already counts a write that it has admitted.
        let others = (self.writes.in_flight_stored_bytes()).saturating_sub(proposal.cost.stored_bytes);
        let pending_bytes = self.proposals.bytes().max(others);
        let verdict = storage.admit_write(cx, &proposal, pending_bytes, now);
        if verdict == WriteSpaceVerdict::Exhausted {
            self.raise_nospace(cx, now);
        }
        if verdict != WriteSpaceVerdict::Accepted || is_backlog_full && !space::is_remedy(&proposal.payload) {
            return cx.replies.fail(proposal.waiter, RequestDropReason::NoSpace);
        }
        self.proposals.add(proposal);
    }

    /// On a leader: refuses the large writes in a peer's message that the volumes cannot hold. If the peer does not
    /// understand such a refusal, its write times out.
    pub(crate) fn check_forwarded(
        &self,
        cx: &LogContext,
        storage: &Storage,
        message: &mut Message,
        takes_refusal: impl Fn(u64) -> bool,
    ) {
        if message.get_msg_type() != MessageType::MsgPropose || !cx.replica.node_ref().is_leader() {
            return;
        }
        let mut pending_bytes = self.pending_bytes();
        for entry in &mut message.entries {
            if !storage.volumes_can_hold(cx, entry.data.len(), pending_bytes) {
                conditions::refuse_for_space(entry, takes_refusal(message.from));
            }
            pending_bytes += entry.data.len();
        }
    }

    pub(crate) fn raise_nospace(&mut self, cx: &LogContext, now: Duration) {
        let alarm = space::alarm(AlarmType::Nospace, cx.member_id());
        self.proposals.add_internal(alarm, now);
    }

    pub(crate) fn set_watch_pressure(&mut self, core: usize, pressure: WatchPressure) {
        self.watch_pressures
            .resize(self.watch_pressures.len().max(core + 1), WatchPressure::None);
        self.watch_pressures[core] = pressure;
    }

    /// Passes the member's state to flow control, and proposes the queued writes whose turn it is.
    pub(crate) fn release_writes(
        &mut self,
        cx: &mut LogContext,
        health: &Health,
        storage: &mut Storage,
        now: Duration,
    ) {
        let signals = Signals {
            leader: cx.replica.node_ref().leader(),
            checkpoint_lag_percent: storage.checkpoints().lag_percent(),
            watches: self.watch_pressures.iter().copied().max().unwrap_or_default(),
            applied: (cx.state.applied_index(), cx.state.window().appended_bytes()),
            round_spacing: (!cx.replica.node_ref().is_only_member()).then_some(self.pacer.spacing),
            is_applying: !storage.is_up_to_date(cx),
        };
        if !cx.is_replaying {
            self.writes.update(signals, now);
            if health.may(cx, Operation::Checkpoint) {
                storage.update_headroom(self.pending_bytes(), now);
            }
        }
        self.complete_writes(cx);
        while self.has_proposal_capacity(cx, health, storage)
            && !self.awaits_segment(cx, storage, 0, now)
            && let Some(verdict) = self.writes.poll(|write| estimate_again(write, &cx.state))
        {
            self.follow(cx, storage, verdict, now);
            // A write that has no space must not hold the window until the next loop iteration.
            self.complete_writes(cx);
        }
    }

    /// Reports the writes that have got a reply to flow control, and tells each reply how long its write was held.
    pub(crate) fn complete_writes(&mut self, cx: &mut LogContext) {
        for (core, reply) in cx.replies.unseen() {
            match reply {
                Reply::Applied { token, wait, .. } => {
                    *wait = self.writes.completed((*core, *token), true).unwrap_or_default();
                }
                Reply::Dropped { token, .. } => drop(self.writes.completed((*core, *token), false)),
                _ => {}
            }
        }
    }
}

/// Updates the cost of a write that has waited, unless its entry would take too long to decode.
fn estimate_again(write: &mut ClientProposal, state: &State) -> WriteCost {
    let mut request = InternalRaftRequest::default();
    if write.payload.len() <= ESTIMATED_ENTRY_BYTES_MAX && decode_entry(&write.payload, &mut request).is_ok() {
        write.cost = cost::of_entry(&request, state.keys());
    }
    write.cost
}
