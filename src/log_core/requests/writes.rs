//! Passes clients' writes through flow control, and refuses the proposals that the member has no space for.

use super::Requests;
use crate::context::LogContext;
use crate::counters::Refusal;
use crate::health::Health;
use crate::limits::ESTIMATED_ENTRY_BYTES_MAX;
use crate::mailbox::messages::{Reply, RequestDropReason};
use crate::mailbox::replies::Waiter;
use crate::requests::conditions;
use crate::requests::contact::{ContactLoss, RaftFacts};
use crate::requests::proposals::ClientProposal;
use crate::space::{Admission, InFlight, Write, refusal_for};
use crate::storage::Storage;
use raft::eraftpb::{Message, MessageType};
use ringd_flow::limits::PROPOSALS_PENDING_MAX;
use ringd_flow::{Flow, PendingWrite, Signals, Verdict, WatchPressure, WriteScheduler};
use ringd_injected_bugs::is_injected;
use ringd_proto::etcdserverpb::InternalRaftRequest;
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
        if !health.may(cx, Operation::Propose) {
            return cx.replies.fail(proposal.waiter, RequestDropReason::Stopping);
        }
        let is_urgent = flow.is_none();
        let in_flight = self.in_flight(is_urgent.then_some(proposal.payload.len()));
        let admission = if is_injected!(RefusesConcurrentWrites) && self.proposals.count() > 0 {
            Admission::Refuse(Refusal::Memory)
        } else {
            storage.admit(cx, health, (&proposal, is_urgent), in_flight, now)
        };
        let obstacle = match admission {
            Admission::Wait(reason) => Some(reason),
            Admission::Admit if is_urgent => return self.proposals.add(proposal),
            Admission::Admit => None,
            refusal => return self.follow(cx, storage, Verdict::Admit(proposal), refusal, now),
        };
        let write = PendingWrite {
            id: (proposal.waiter.core, proposal.waiter.token),
            bytes: proposal.payload.len(),
            cost: proposal.cost,
            since: now,
            deadline: self.proposals.client_deadline(&proposal),
            write: proposal,
        };
        if let Some(verdict) = self.writes.arrive(flow.unwrap_or_default(), write, obstacle) {
            self.follow(cx, storage, verdict, admission, now);
        }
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

    /// The writes in flight, as a scheduled write sees them, or an urgent one of `urgent_bytes`.
    ///
    /// Scheduled writes normally take a quarter of the memory for pending proposals, so that even with a small budget
    /// flow control has a queue to reorder. Their share rises while the log waits for a slow sync, but a quarter of the
    /// memory is always left to urgent proposals.
    fn in_flight(&self, urgent_bytes: Option<usize>) -> InFlight {
        let quarter = self.proposals.bytes_max / 4;
        let share = (self.writes.silence_bytes() as usize).clamp(quarter, 3 * quarter);
        let fills_share = self.proposals.bytes() > share || self.proposals.count() >= PROPOSALS_PENDING_MAX / 4 * 3;
        InFlight {
            entry_bytes: self.proposals.bytes() as u64,
            stored_bytes: self.writes.in_flight_stored_bytes() as u64,
            fill_memory: urgent_bytes.map_or(fills_share, |bytes| self.proposals.is_full_for_urgent(bytes)),
        }
    }

    /// Proposes or refuses a write that has stopped waiting.
    fn follow(
        &mut self,
        cx: &mut LogContext,
        storage: &mut Storage,
        verdict: Verdict<ClientProposal>,
        admission: Admission,
        now: Duration,
    ) {
        let proposal = match verdict {
            Verdict::Admit(proposal) => proposal,
            Verdict::Refuse(proposal) => return cx.replies.fail(proposal.waiter, RequestDropReason::TooManyRequests),
        };
        let refusal = match admission {
            Admission::Admit => {
                self.proposals.allow_excess(proposal.payload.len());
                return self.proposals.add(proposal);
            }
            Admission::Wait(reason) => unreachable!("flow control has released a write that waits for {reason:?}"),
            Admission::Refuse(refusal) => refusal,
            Admission::Exhausted(lacks) => {
                if let Some(alarm) = storage.raise_nospace(cx, lacks, now) {
                    self.proposals.add_internal(alarm, now);
                }
                refusal_for(lacks)
            }
        };
        let count = &mut cx.counters.refusals[refusal as usize];
        *count += 1;
        if refusal == Refusal::Creation && count.is_power_of_two() {
            tracing::warn!(
                refused = *count,
                "live data is near the backend quota; refusing the writes that create keys until keys are deleted"
            );
        }
        let reason = match refusal {
            Refusal::Memory => RequestDropReason::TooManyRequests,
            Refusal::Deletion => RequestDropReason::DeletesTooMuch,
            Refusal::Disk | Refusal::Quota | Refusal::Index | Refusal::Creation => RequestDropReason::NoSpace,
        };
        cx.replies.fail(proposal.waiter, reason);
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
        let mut pending_bytes = self.in_flight(None).disk_bytes();
        for entry in &mut message.entries {
            let write = Write {
                entry_bytes: entry.data.len(),
                ..Write::default()
            };
            let free_bytes = storage.free_bytes_for(cx, &write);
            if free_bytes.is_some_and(|free| !write.fits_volumes(pending_bytes, free)) {
                write.log_refusal(free_bytes);
                conditions::refuse_for_space(entry, takes_refusal(message.from));
            }
            pending_bytes += entry.data.len() as u64;
        }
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
                storage
                    .checkpoints_mut()
                    .update_headroom(self.in_flight(None).disk_bytes());
            }
        }
        self.complete_writes(cx);
        while self.writes.queued().0 > 0 {
            let in_flight = self.in_flight(None);
            let mut admission = Admission::Admit;
            let verdict = self.writes.poll(|write| {
                admission = storage.admit(cx, health, (write, false), in_flight, now);
                if write.cost.is_variable && !matches!(admission, Admission::Wait(_)) {
                    estimate_again(write, &cx.state);
                    admission = storage.admit(cx, health, (write, false), in_flight, now);
                }
                match admission {
                    Admission::Wait(reason) => Err(reason),
                    _ => Ok(write.cost),
                }
            });
            let Some(verdict) = verdict else { return };
            self.follow(cx, storage, verdict, admission, now);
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
fn estimate_again(write: &mut ClientProposal, state: &State) {
    let mut request = InternalRaftRequest::default();
    if write.payload.len() <= ESTIMATED_ENTRY_BYTES_MAX && decode_entry(&write.payload, &mut request).is_ok() {
        write.cost = cost::of_entry(&request, state.keys());
    }
}
