//! Tracks proposals until they are applied. They are batched into one raft message per loop iteration, held while there
//! is no leader, and forwarded if another member is the leader.

use super::bound_proposals;
use super::conditions::{ConditionChecker, no_op};
use super::loss_probes::LossProbes;
use super::waiters::{BoundProposal, ProposalWaiters};
use super::withdrawals::Withdrawals;
use crate::consensus::node::{Node, ProposeOutcome};
use crate::consensus::position::EntryIndexAndTerm;
use crate::limits::{RAFT_MESSAGE_BYTES_MAX, ROUND_HELD_BYTES_MAX};
use crate::mailbox::messages::RequestDropReason;
use crate::mailbox::replies::{Replies, Waiter};
use crate::options::Options;
use bytes::Bytes;
use prost::Message;
use raft::eraftpb::{Entry, EntryType};
use ringd_flow::WriteCost;
use ringd_flow::limits::PROPOSALS_PENDING_MAX;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use std::num::NonZeroU64;
use std::time::Duration;

pub(crate) use super::waiters::Proposal;

/// A client's request for a log entry.
pub(crate) struct ClientProposal {
    pub waiter: Waiter,
    pub id: u64,
    pub payload: Bytes,
    /// The same request as a delta entry, if the serve core has made one.
    pub delta: Option<Bytes>,
    pub cost: WriteCost,
    /// When the log core received the request.
    pub since: Duration,
    /// The client's own deadline.
    pub deadline: Option<Duration>,
    /// The index that makes it a conditional proposal (`conditions`).
    pub based_on: Option<NonZeroU64>,
}

/// All proposals that are not applied yet.
pub(crate) struct Proposals {
    /// Proposals not yet submitted to raft.
    queued: Vec<Proposal>,
    queued_bytes: usize,
    /// Proposals submitted to raft and not yet applied.
    in_flight: ProposalWaiters,
    withdrawals: Withdrawals,
    /// Internal proposals have the IDs after `first_id`, up to and including `next_id`.
    first_id: u64,
    next_id: u64,
    /// The proposal timeout.
    timeout: Duration,
    /// The most proposal bytes that may wait to be applied.
    pub bytes_max: usize,
    /// See [`Self::allow_excess`].
    excess_bytes: usize,
    /// Whether clients' proposals are bound to a term, and proposed again after it (`bound_proposals`).
    binds: bool,
    /// Whether proposals are submitted as delta entries, if they have one.
    uses_deltas: bool,
    /// The sequence number of the next bound proposal.
    next_sequence: u64,
    /// No bound proposal with a lower sequence number is still being forwarded.
    sequence_floor: u64,
    probes: LossProbes,
    /// The term of the entry that apply has reached last.
    applying_term: u64,
}

impl Proposals {
    /// Creates an empty proposal queue.
    pub(super) fn new(options: &Options) -> Proposals {
        Proposals {
            queued: Vec::new(),
            queued_bytes: 0,
            in_flight: ProposalWaiters::default(),
            withdrawals: Withdrawals::default(),
            first_id: options.first_id,
            next_id: options.first_id,
            timeout: options.proposal_timeout(),
            bytes_max: options.memory.pending_max,
            excess_bytes: 0,
            binds: false,
            uses_deltas: false,
            next_sequence: 0,
            sequence_floor: 0,
            probes: LossProbes::new(options.election_timeout),
            applying_term: 0,
        }
    }

    /// The number of pending proposals.
    pub(crate) fn count(&self) -> usize {
        self.queued.len() + self.in_flight.count()
    }

    /// The bytes of pending proposals.
    pub(crate) fn bytes(&self) -> usize {
        self.queued_bytes + self.in_flight.bytes()
    }

    /// Whether a proposal of `length` bytes that bypasses flow control must be refused.
    pub(super) fn is_full_for_urgent(&self, length: usize) -> bool {
        let bytes = self.bytes();
        self.count() >= PROPOSALS_PENDING_MAX || (bytes > 0 && bytes + length > self.bytes_max + self.excess_bytes)
    }

    /// Records the size of a write that flow control has admitted. Below its limit, flow control admits a write of
    /// any size, which may take the space for urgent proposals too. That space is therefore extended by `bytes`.
    pub(super) fn allow_excess(&mut self, bytes: usize) {
        self.excess_bytes = bytes;
    }

    /// When a proposal times out, here or at its client.
    pub(super) fn client_deadline(&self, proposal: &ClientProposal) -> Duration {
        (proposal.deadline.unwrap_or(Duration::MAX)).min(proposal.since + self.timeout)
    }

    /// Queues a client's proposal.
    pub(super) fn add(&mut self, proposal: ClientProposal) {
        self.push(Proposal {
            waiter: Some(proposal.waiter),
            id: proposal.id,
            deadline: proposal.since + self.timeout,
            wanted_until: self.client_deadline(&proposal),
            payload: proposal.payload,
            delta: proposal.delta,
            based_on: proposal.based_on,
            leader_only: false,
        });
    }

    /// Withdraws a client's proposal, wherever it waits. Returns whether [`Self::sweep_withdrawals`] is due.
    pub(super) fn withdraw(&mut self, waiter: Waiter) -> bool {
        self.withdrawals.insert(waiter);
        self.withdrawals.is_full()
    }

    /// Marks the withdrawn proposals that are queued or in flight. Returns the withdrawals, so that the caller can
    /// sweep the queues of flow control and of membership changes too.
    pub(super) fn sweep_withdrawals(&mut self) -> Option<Withdrawals> {
        let withdrawals = Some(std::mem::take(&mut self.withdrawals)).filter(|all| !all.is_empty())?;
        self.in_flight.withdraw(&withdrawals);
        for proposal in &mut self.queued {
            if withdrawals.contains(proposal.waiter) {
                proposal.wanted_until = Duration::ZERO;
            }
        }
        Some(withdrawals)
    }

    /// Whether a proposal may be passed to raft. A client that has given up may have written a newer value since.
    pub(crate) fn is_wanted(&self, proposal: &Proposal, now: Duration) -> bool {
        now < proposal.deadline.min(proposal.wanted_until) && !self.withdrawals.contains(proposal.waiter)
    }

    /// Queues an internal proposal, which has no waiter. A follower forwards it to the leader.
    pub(crate) fn add_internal(&mut self, request: InternalRaftRequest, now: Duration) {
        self.push_internal(request, now, false);
    }

    /// Queues an internal proposal that is dropped if this member is no longer the leader when it is submitted.
    pub(crate) fn add_leader_only(&mut self, request: InternalRaftRequest, now: Duration) {
        self.push_internal(request, now, true);
    }

    /// A new request ID for a proposal that this member makes on its own.
    pub(super) fn next_internal_id(&mut self) -> u64 {
        self.next_id = self.next_id.wrapping_add(1);
        self.next_id
    }

    /// Whether `next_internal_id` has returned this ID.
    pub(super) fn is_internal_id(&self, id: u64) -> bool {
        (1..=self.next_id.wrapping_sub(self.first_id)).contains(&id.wrapping_sub(self.first_id))
    }

    fn push_internal(&mut self, mut request: InternalRaftRequest, now: Duration, leader_only: bool) {
        let id = self.next_internal_id();
        // etcd members read the header of every entry.
        request.header.get_or_insert_default().id = id;
        self.push(Proposal {
            waiter: None,
            id,
            payload: request.encode_to_vec().into(),
            delta: None,
            deadline: now + self.timeout,
            wanted_until: Duration::MAX,
            leader_only,
            based_on: None,
        });
    }

    fn push(&mut self, proposal: Proposal) {
        self.queued_bytes += proposal.payload.len();
        self.queued.push(proposal);
    }

    fn take_queued(&mut self) -> Vec<Proposal> {
        self.queued_bytes = 0;
        std::mem::take(&mut self.queued)
    }

    /// Whether the queued proposals may wait for a follower's next message: others are in flight, and they are small.
    pub(super) fn can_wait(&self, node: &Node) -> bool {
        let is_worth_it = self.in_flight.count() > 0 && self.queued_bytes < ROUND_HELD_BYTES_MAX;
        !self.queued.is_empty() && is_worth_it && node.leader() != 0 && !node.is_leader()
    }

    /// Submits the queued proposals to raft; on the leader, as one message.
    pub(super) fn submit(
        &mut self,
        node: &mut Node,
        conditions: &mut ConditionChecker,
        replies: &mut Replies,
        now: Duration,
    ) {
        // While no leader accepts proposals, they are held until their deadline, as in etcd.
        let must_hold = node.leader() == 0 || node.transferee().is_some();
        self.drop_unwanted(must_hold, replies, now);
        if must_hold {
            return;
        }
        for refused in (self.queued).extract_if(.., |proposal| !conditions.admits(proposal.based_on, node)) {
            self.queued_bytes -= refused.payload.len();
            replies.fail_all(refused.waiter, RequestDropReason::Unconfirmed);
        }
        if self.queued.is_empty() {
            return;
        }
        // This takes more than constant time: it visits every queued proposal.
        debug_assert!(
            (self.queued.iter()).all(|proposal| proposal.waiter.is_none() || self.is_wanted(proposal, now)),
            "safety rule 54: a proposal whose client has given up must not reach raft"
        );
        if node.is_leader() {
            return self.append(node, replies);
        }
        let mut message = Vec::new();
        let mut bytes = 0;
        for proposal in self.take_queued() {
            if proposal.leader_only {
                continue;
            }
            if bytes > 0 && bytes + proposal.payload.len() > RAFT_MESSAGE_BYTES_MAX as usize {
                self.forward(std::mem::take(&mut message), node, replies, now);
                bytes = 0;
            }
            bytes += proposal.payload.len();
            message.push(proposal);
        }
        self.forward(message, node, replies, now);
    }

    /// Fails the queued proposals of clients that have given up. If the queue `must_hold` its proposals for lack of a
    /// leader, also drops the internal ones that have timed out or that only a leader may make.
    fn drop_unwanted(&mut self, must_hold: bool, replies: &mut Replies, now: Duration) {
        let mut queued = std::mem::take(&mut self.queued);
        let is_dropped = |proposal: &mut Proposal| {
            if must_hold {
                proposal.leader_only || !self.is_wanted(proposal, now)
            } else {
                proposal.waiter.is_some() && !self.is_wanted(proposal, now)
            }
        };
        let mut bytes = 0;
        for proposal in queued.extract_if(.., is_dropped) {
            bytes += proposal.payload.len();
            replies.fail_all(proposal.waiter, RequestDropReason::Deadline);
        }
        self.queued_bytes -= bytes;
        self.queued = queued;
    }

    fn append(&mut self, node: &mut Node, replies: &mut Replies) {
        let mut proposals = self.take_queued();
        self.in_flight.bind_appended(node.term(), &mut self.next_sequence);
        let data = |proposal: &mut Proposal| match proposal.delta.take() {
            Some(delta) if self.uses_deltas => delta,
            _ => proposal.payload.clone(),
        };
        match node.propose(proposals.iter_mut().map(data)) {
            ProposeOutcome::Appended(first) => {
                let mut replaced = Vec::new();
                for (proposal, index) in proposals.drain(..).zip(first.index..) {
                    let position = EntryIndexAndTerm { index, ..first };
                    let waiter = proposal.waiter;
                    let bytes = proposal.payload.len();
                    self.in_flight.appended(position, waiter, bytes, &mut replaced);
                    if self.binds && waiter.is_some() {
                        self.in_flight.keep_last(proposal);
                    }
                }
                replies.fail_all(replaced, RequestDropReason::NoLeader);
            }
            ProposeOutcome::Forwarded | ProposeOutcome::Dropped => {
                let waiters = proposals.drain(..).filter_map(|proposal| proposal.waiter);
                replies.fail_all(waiters, RequestDropReason::NoLeader);
            }
        }
        // The allocation is reused because it is large.
        self.queued = proposals;
    }

    fn forward(&mut self, mut proposals: Vec<Proposal>, node: &mut Node, replies: &mut Replies, now: Duration) {
        // The leader refuses a whole message, so conditional proposals have their own.
        let conditional = (proposals.extract_if(.., |proposal| proposal.based_on.is_some())).collect();
        self.forward_alike(conditional, node, replies, now);
        self.forward_alike(proposals, node, replies, now);
    }

    /// Forwards proposals of which all or none are conditional.
    fn forward_alike(&mut self, mut proposals: Vec<Proposal>, node: &mut Node, replies: &mut Replies, now: Duration) {
        let Some(based_on) = proposals.iter().map(|proposal| proposal.based_on).min() else {
            return;
        };
        // This takes more than constant time: it visits every proposal.
        debug_assert!(
            (proposals.iter()).all(|proposal| proposal.based_on.is_some() == based_on.is_some()),
            "safety rule 59: a conditional proposal must not be forwarded without its condition"
        );
        // Internal proposals are not bound, because the parts that make them repeat them by their own rules.
        let bound = proposals.extract_if(.., |proposal| self.binds && proposal.waiter.is_some());
        let bound = bound.collect();
        self.forward_bound(bound, based_on, node, now);
        if proposals.is_empty() {
            return;
        }
        let payloads = proposals.iter().map(|proposal| proposal.payload.clone());
        let outcome = match based_on {
            Some(index) => node.forward_conditional(EntryType::EntryNormal, payloads, index.get()),
            None => node.propose(payloads),
        };
        if outcome != ProposeOutcome::Forwarded {
            let waiters = proposals.into_iter().filter_map(|proposal| proposal.waiter);
            return replies.fail_all(waiters, RequestDropReason::NoLeader);
        }
        let term = node.term();
        for proposal in proposals {
            let deadline = now.max(proposal.deadline);
            let bytes = proposal.payload.len();
            self.in_flight
                .forwarded(proposal.id, term, proposal.waiter, bytes, deadline);
        }
    }

    fn forward_bound(
        &mut self,
        proposals: Vec<Proposal>,
        based_on: Option<NonZeroU64>,
        node: &mut Node,
        now: Duration,
    ) {
        let mut entries = Vec::with_capacity(proposals.len());
        for Proposal {
            waiter,
            id,
            payload,
            delta,
            deadline,
            wanted_until,
            ..
        } in proposals
        {
            let sequence = self.next_sequence;
            self.next_sequence += 1;
            let bound = BoundProposal {
                payload,
                sequence,
                sent: self.probes.transmission(None, now),
                based_on,
                wanted_until,
            };
            let data = delta.filter(|_| self.uses_deltas);
            entries.push(entry_of(sequence, data.unwrap_or_else(|| bound.payload.clone())));
            (self.in_flight).forwarded(id, node.term(), waiter, bound.payload.len(), now.max(deadline));
            self.in_flight.bind(id, bound);
        }
        self.send_bound(entries, based_on, node);
    }

    fn send_bound(&self, entries: Vec<Entry>, based_on: Option<NonZeroU64>, node: &mut Node) {
        if !entries.is_empty() {
            assert!(
                node.leader() != 0 && !node.is_leader(),
                "safety rule 33: a bound proposal goes only from a follower to the leader of its term"
            );
            let mut message = bound_proposals::message(node, self.first_id, self.sequence_floor, entries);
            message.commit = based_on.map_or(0, NonZeroU64::get);
            node.send(message);
        }
    }

    /// Forwards the bound proposals again that were lost, and probes for the other overdue ones. Call it every tick,
    /// after [`Self::sweep_withdrawals`].
    pub(super) fn resend_lost(&mut self, node: &mut Node, hears_leader: bool, now: Duration) {
        let may_send = hears_leader && node.leader() != 0 && !node.is_leader();
        let mut lost = Vec::new();
        let mut needs_probe = false;
        self.sequence_floor = self.next_sequence;
        for bound in (self.in_flight.bound_to(node.term())).filter(|bound| bound.wanted_until > now) {
            self.sequence_floor = self.sequence_floor.min(bound.sequence);
            if !may_send || !bound.sent.is_overdue(now) {
                continue;
            }
            if self.probes.is_lost(bound.sent) {
                bound.sent = self.probes.transmission(Some(bound.sent), now);
                lost.push((entry_of(bound.sequence, bound.payload.clone()), bound.based_on));
            } else {
                needs_probe = true;
            }
        }
        lost.sort_unstable_by_key(|(entry, _)| entry.index);
        for (entry, based_on) in lost {
            self.send_bound(vec![entry], based_on, node);
        }
        if needs_probe && self.probes.may_send(now) {
            let id = self.next_internal_id();
            self.probes.on_sent(id.wrapping_sub(self.first_id), now);
            node.propose([no_op(id).encode_to_vec().into()]);
        }
    }

    /// Records that apply has reached an entry without effect, which may be a probe of this process.
    pub(super) fn on_no_op(&mut self, id: u64) {
        self.probes.on_applied(id.wrapping_sub(self.first_id));
    }

    /// Sets whether new proposals are bound to their term.
    pub(super) fn set_binding(&mut self, binds: bool) {
        self.binds = binds;
    }

    /// Sets whether proposals are submitted as delta entries.
    pub(super) fn set_uses_deltas(&mut self, uses_deltas: bool) {
        self.uses_deltas = uses_deltas;
    }

    /// Call this before each entry is applied. The first entry of a term follows everything that earlier terms have
    /// committed, so a proposal that is still bound to one of those terms is lost, and is queued again (rule 33).
    pub(super) fn begin_entry(&mut self, term: u64, replies: &mut Replies, now: Duration) {
        if std::mem::replace(&mut self.applying_term, term) == term {
            return;
        }
        self.in_flight.bind_appended(term, &mut self.next_sequence);
        let lost = self.in_flight.take_bound_before(term);
        let newer = self.take_queued();
        for proposal in lost {
            if self.is_wanted(&proposal, now) {
                self.push(proposal);
            } else {
                replies.fail_all(proposal.waiter, RequestDropReason::Deadline);
            }
        }
        newer.into_iter().for_each(|proposal| self.push(proposal));
    }

    /// Ensures that no proposal in flight is resent or proposed again, because its client may have written a newer
    /// value through another member (safety rule 33). A copy that raft already has can still be committed.
    pub(super) fn unbind_all(&mut self) {
        self.in_flight.unbind_until(Duration::MAX);
    }

    /// Like [`Self::unbind_all`], for the proposals that arrived at least `age` ago.
    pub(super) fn unbind_older_than(&mut self, age: Duration, now: Duration) {
        self.in_flight.unbind_until((now + self.timeout).saturating_sub(age));
    }

    /// Submits a membership change to raft in a message of its own.
    pub(crate) fn submit_conf_change(&mut self, change: Proposal, node: &mut Node, replies: &mut Replies) {
        assert!(
            !node.has_pending_conf_change(),
            "safety rule 16: a leader proposes one membership change at a time"
        );
        let waiter = change.waiter;
        let bytes = change.payload.len();
        self.in_flight.bind_appended(node.term(), &mut self.next_sequence);
        let outcome = match change.based_on.filter(|_| !node.is_leader()) {
            Some(index) => node.forward_conditional(EntryType::EntryConfChange, [change.payload], index.get()),
            None => node.propose_conf_change(change.payload),
        };
        match outcome {
            ProposeOutcome::Appended(position) => {
                let mut replaced = Vec::new();
                self.in_flight.appended(position, waiter, bytes, &mut replaced);
                replies.fail_all(replaced, RequestDropReason::NoLeader);
            }
            ProposeOutcome::Forwarded => {
                self.in_flight
                    .forwarded(change.id, node.term(), waiter, bytes, change.deadline);
            }
            ProposeOutcome::Dropped => replies.fail_all(waiter, RequestDropReason::NoLeader),
        }
    }

    /// Submits this member's own membership change, which has no waiter.
    pub(super) fn submit_internal_conf_change(
        &mut self,
        id: u64,
        change: &impl Message,
        node: &mut Node,
        replies: &mut Replies,
        now: Duration,
    ) {
        let proposal = Proposal {
            waiter: None,
            id,
            payload: change.encode_to_vec().into(),
            deadline: now,
            delta: None,
            wanted_until: Duration::MAX,
            leader_only: false,
            based_on: None,
        };
        self.submit_conf_change(proposal, node, replies);
    }

    /// Takes the waiter of the entry being applied, if this member appended it.
    pub(super) fn take_appended(&mut self, applied: EntryIndexAndTerm, replies: &mut Replies) -> Option<Waiter> {
        let mut replaced = Vec::new();
        let waiter = self.in_flight.take(applied, &mut replaced);
        replies.fail_all(replaced, RequestDropReason::NoLeader);
        waiter
    }

    /// Takes the waiter of the request being applied, if this member forwarded it.
    pub(super) fn take_forwarded(&mut self, id: u64) -> Option<Waiter> {
        self.in_flight.take_forwarded(id)
    }

    /// Takes the waiters of forwarded proposals that have timed out.
    pub(super) fn take_expired(&mut self, now: Duration) -> Vec<Waiter> {
        self.in_flight.expire(now)
    }

    /// Fails proposals forwarded to leaders before `term`. Call it once an entry of `term` is applied.
    pub(super) fn expire_before_term(&mut self, term: u64, replies: &mut Replies) {
        replies.fail_all(self.in_flight.expire_before_term(term), RequestDropReason::LeaderFailed);
    }

    /// Takes the waiters of all entries that this member appended as the leader.
    pub(super) fn take_all_appended(&mut self) -> Vec<Waiter> {
        self.in_flight.take_appended()
    }

    /// Takes the waiters of all pending proposals.
    pub(super) fn take_waiters(&mut self) -> Vec<Waiter> {
        let queued = self.take_queued().into_iter();
        let mut waiting: Vec<Waiter> = queued.filter_map(|proposal| proposal.waiter).collect();
        waiting.extend(self.in_flight.take_appended());
        waiting.extend(self.in_flight.take_all_forwarded());
        waiting
    }
}

/// The entry that forwards a bound proposal.
fn entry_of(sequence: u64, data: Bytes) -> Entry {
    Entry {
        index: sequence,
        data,
        ..Entry::default()
    }
}
