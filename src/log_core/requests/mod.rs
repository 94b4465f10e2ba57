//! The requests in flight: proposals until their entry is applied, and reads until a quorum has confirmed the leader.
//!
//! # Problem
//!
//! raft accepts a proposal or a ReadIndex request, and may then drop it silently: the leader changes, a connection
//! breaks, or another entry replaces it. A client still needs exactly one reply, and should hardly notice a failover.
//! Simply trying again is wrong. A write could be applied twice, or after its client has given up and written a newer
//! value, and a read could be confirmed by a response that is older than the read.
//!
//! # Invariants
//!
//! * Each request gets one reply. A write's outcome is sent only after a published view contains the write.
//! * A write is proposed again only if its earlier copy can no longer be committed. A member that was cut off or frozen
//!   neither resends a write nor proposes it again (safety rule 33).
//! * A write whose deadline has passed, or whose client has withdrawn it, is not passed to raft (rule 54).
//! * A conditional proposal is appended only if no administrative entry was committed after the view that authorized
//!   the proposal. The condition stays with the proposal when it is resent (rule 59).
//! * A linearizable read waits for a ReadIndex round that began after the read arrived, and then for a view that has
//!   the round's index (rule 15). A response confirms its own round and earlier ones, never a later one (rule 58).
//! * With several voters, renewals and the expiry of leases need the same confirmation (rule 20).
//!
//! # Phases
//!
//! A proposal passes these stages:
//!
//! 1. *Scheduled.* Flow control holds a client's write until its turn. Urgent writes and the member's own proposals
//!    skip this stage.
//! 2. *Queued.* The proposal waits until raft is driven next, or longer while there is no leader or a leadership
//!    transfer is in progress. While CPU time is short, rounds are spaced, so that each takes more proposals.
//! 3. *In flight.* A leader appends the proposal, and remembers the waiter by log position. A follower forwards the
//!    proposal, and remembers the waiter by request ID.
//! 4. *Applied.* Apply claims the waiter when it reaches the entry. `storage` sends the reply with the batch's view.
//!
//! `space::admit` decides on a client's write, urgent or not, when it arrives and again when its turn comes.
//! `api::error::dropped` turns the [`RequestDropReason`] of a refusal into a status.
//! Three kinds of proposals do not pass that function: the member's own, membership changes (`membership::changes`),
//! and those that a peer forwards (`replication::incoming`). A leader has no waiter for a peer's proposal, and so
//! refuses such a proposal with an entry that has no effect (`conditions`).
//!
//! With the cluster feature `failover`, a client's write in stage 3 is *bound* to its term: only the leader of that
//! term appends the write, and only once. A bound write can be repeated in two ways:
//!
//! * Within the term, a follower *resends* the write when a probe shows that the write was lost
//!   (`Proposals::resend_lost`).
//! * After a change of leader, the write is *proposed again*. If the write is still pending when apply reaches an entry
//!   of a later term, the write can never be committed, and returns to stage 2 (`Proposals::begin_entry`).
//!
//! A loss of contact (`Requests::check_contact`) or a snapshot installation (`Requests::into_handoff`) unbinds writes.
//! Membership changes and the member's own proposals are never bound. This module does not repeat an unbound proposal.
//! Unless apply reaches its entry first, such a proposal fails after a change of leader or a timeout, and its outcome
//! may be unknown.
//!
//! A read passes these stages:
//!
//! 1. *Waiting.* The read joins the next ReadIndex round, which all waiting reads share.
//! 2. *In flight.* raft asks a quorum. A round without a response is followed by a new round with a new context.
//!    Between distant members rounds overlap, and after a change of leader they restart as one round.
//! 3. *Confirmed.* The read has its index, and gets its reply once the published view has reached that index.
//!
//! # Files
//!
//! * This file has [`Requests`], which owns the parts below and connects them to raft and to apply.
//! * `writes` is stage 1 of a proposal, `proposals` has stages 2 and 3, and `waiters` finds the request of an entry.
//! * `bound_proposals` has the message and the leader's filter of duplicates. `loss_probes` decides when to resend, and
//!   `contact` decides which writes to unbind.
//! * `withdrawals` collects the proposals whose clients are gone, and `conditions` checks conditional proposals.
//! * `read_index` has the stages of a read. `reads` replies to the confirmed requests, including those about leases.
//! * `round_pacer` spaces the rounds of writes while CPU time is short. `read_pacer` decides when ReadIndex rounds may
//!   overlap, both here and on the serve cores.
//!
//! [`Requests`] also owns `leases`, `membership::changes` and `membership::attributes`, because those propose entries.
//! Work that needs no single writer is done elsewhere: the serve cores encode proposals and batch their own reads in
//! `api::core::log`, and the `flow` crate orders the scheduled writes. `consensus::node::reads` counts the quorum of a
//! ReadIndex request, and `consensus::node::rounds` holds a paced round back, since both need raft's own state.
//!
//! # Tests
//!
//! `waiters`, `bound_proposals`, `contact` and `read_pacer` have unit tests. In `log_core/core/tests`, `space.rs` and
//! `full_disk.rs` test refusals for lack of space. The tests in `cluster` there connect several log cores:
//! `replication.rs` for forwarded and replaced proposals, `read_index.rs` for confirmations and retries, and
//! `round_trips` for both pacers and for conditions, also on writes that are resent or proposed again.
//!
//! The simulation has failovers and cancellations in `tests/sim/src/cluster/world`, and `tests/sim/scripted/cluster.rs`
//! checks that the injected bugs are caught. `tests/blackbox/cluster/{failover,round_trips,waiting_writes}.rs` use real
//! processes.

pub(crate) mod bound_proposals;
pub(crate) mod conditions;
mod contact;
mod loss_probes;
pub(crate) mod proposals;
pub(crate) mod read_index;
pub(crate) mod read_pacer;
mod reads;
pub(crate) mod round_pacer;
mod waiters;
pub(crate) mod withdrawals;
mod writes;

use crate::apply::entry::DecodedEntry;
use crate::consensus::position::EntryIndexAndTerm;
use crate::context::LogContext;
use crate::health::Health;
use crate::leases::Leases;
use crate::mailbox::messages::RequestDropReason;
use crate::mailbox::replies::{Replies, Waiter};
use crate::membership::attributes::{AttributePublisher, MemberAttributes};
use crate::membership::changes::MemberChanges;
use crate::membership::features::FeatureSupport;
use crate::membership::recovery::RecoveryPromoter;
use crate::options::Options;
use crate::requests::conditions::{ConditionChecker, is_administrative, is_refusal};
use crate::requests::contact::LeaderContact;
use crate::requests::proposals::{ClientProposal, Proposals};
use crate::requests::read_index::ReadIndexRounds;
use crate::requests::round_pacer::RoundPacer;
use crate::space;
use crate::storage::Storage;
use raft::eraftpb::Message;
use ringd_flow::{WatchPressure, WriteScheduler};
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::state::features::{ClusterFeature, FeatureSet};
use std::time::Duration;

/// The parts that hold a request until raft has committed or confirmed it.
pub(super) struct Requests {
    writes: WriteScheduler<ClientProposal>,
    /// How far the watches of each serve core lag, as that core last reported.
    watch_pressures: Vec<WatchPressure>,
    proposals: Proposals,
    pacer: RoundPacer,
    conditions: ConditionChecker,
    contact: LeaderContact,
    reads: ReadIndexRounds,
    changes: MemberChanges,
    leases: Leases,
    attribute_publisher: AttributePublisher,
    recovery_promoter: RecoveryPromoter,
}

impl Requests {
    pub(super) fn new(options: &Options, member_id: u64, applied_index: u64) -> Requests {
        Requests {
            writes: WriteScheduler::default(),
            watch_pressures: Vec::new(),
            proposals: Proposals::new(options),
            pacer: RoundPacer::default(),
            conditions: ConditionChecker::new(applied_index),
            contact: LeaderContact::new(options.election_timeout),
            reads: ReadIndexRounds::new(options, member_id),
            changes: MemberChanges::new(options),
            leases: Leases::new(options),
            attribute_publisher: AttributePublisher::new(options, member_id),
            recovery_promoter: RecoveryPromoter::new(options),
        }
    }

    pub(super) fn set_pending_max(&mut self, bytes: usize) {
        self.proposals.bytes_max = bytes;
    }

    /// Fails the requests that cannot outlast a snapshot installation.
    pub(super) fn into_handoff(mut self, replies: &mut Replies) -> Requests {
        // Entries that this member appended or began to apply may or may not be in the snapshot.
        replies.fail_all(self.proposals.take_all_appended(), RequestDropReason::LeaderFailed);
        self.proposals.unbind_all();
        self
    }

    /// Takes over the pending requests, but nothing that describes the replaced log.
    pub(super) fn inherit(&mut self, previous: Requests) {
        let fresh = std::mem::replace(self, previous);
        debug_assert_eq!(fresh.writes.queued().0, 0, "a queued write would get no reply");
        self.conditions = fresh.conditions;
        self.contact = fresh.contact;
        self.attribute_publisher = fresh.attribute_publisher;
    }

    pub(super) fn proposals(&self) -> &Proposals {
        &self.proposals
    }

    pub(super) fn changes(&self) -> &MemberChanges {
        &self.changes
    }

    pub(super) fn changes_mut(&mut self) -> &mut MemberChanges {
        &mut self.changes
    }

    #[cfg(test)]
    pub(super) fn pacer(&self) -> &RoundPacer {
        &self.pacer
    }

    pub(super) fn pacer_mut(&mut self) -> &mut RoundPacer {
        &mut self.pacer
    }

    /// Publishes this member's attributes to the cluster as soon as there is a leader.
    pub(super) fn publish_attributes(&mut self, attributes: MemberAttributes) {
        self.attribute_publisher.begin(attributes);
    }

    /// The number of proposals that are not applied yet, including those that flow control holds.
    pub(super) fn pending(&self) -> usize {
        self.proposals.count() + self.writes.queued().0
    }

    /// Whether the entry that publishes this member's name and client URLs is applied, and no recovery is unfinished.
    pub(super) fn is_published(&self, cx: &LogContext) -> bool {
        self.attribute_publisher.is_published(&cx.state) && !cx.state.standby().has_recovery_fence()
    }

    /// Fails the requests that have timed out; `reason` is the one that writes get. Also fails the unbound proposals
    /// whose leader was replaced, and resends the bound ones that were lost. Call it every tick.
    pub(super) fn tick(&mut self, cx: &mut LogContext, reason: RequestDropReason, now: Duration) {
        self.reads.expire_waiters(&mut cx.replies, &mut cx.counters, now);
        self.sweep_withdrawals(cx);
        let node = cx.replica.node();
        let mut expired = self.proposals.take_expired(now);
        expired.extend(self.writes.take_expired(now).iter().map(|write| write.waiter));
        if node.leader() != 0 {
            let late = self.writes.take_late().into_iter().map(|write| write.waiter);
            cx.replies.fail_all(late, RequestDropReason::TooManyRequests);
        }
        cx.replies.fail_all(expired, reason);
        if cx.state.applied_term() == node.term() {
            self.proposals.expire_before_term(node.term(), &mut cx.replies);
        }
        self.proposals.resend_lost(node, self.contact.is_current(now), now);
    }

    /// Makes the member's own proposals: lease expiry, auto compaction and alarms.
    pub(super) fn propose_maintenance(
        &mut self,
        cx: &mut LogContext,
        health: &mut Health,
        storage: &mut Storage,
        is_established: bool,
        now: Duration,
    ) {
        let node = cx.replica.node_ref();
        let proposals = &mut self.proposals;
        if is_established {
            let keys_max = space::deletable_keys(&cx.state, &storage.space().memory);
            let state = (&mut cx.state, keys_max);
            let reads = &mut self.reads;
            self.leases.expire(state, reads, node, proposals, &mut cx.counters, now);
        }
        storage.propose_due(cx, health, proposals, is_established, now);
        if let Some(alarm) = health.repair_mut().poll_alarm(cx, now) {
            proposals.add_internal(alarm, now);
        }
    }

    /// Proposes what precedes this member's service: the raise of a recovered revision, and then its attributes.
    pub(super) fn propose_startup(&mut self, cx: &LogContext, is_established: bool, now: Duration) {
        let node = cx.replica.node_ref();
        let proposals = &mut self.proposals;
        if !cx.state.standby().has_recovery_fence() {
            self.attribute_publisher
                .poll(&cx.state, node, is_established, proposals, now);
        } else if node.leader() != 0 && cx.state.applied_term() == node.term() {
            self.recovery_promoter.poll(&cx.state, proposals, now);
        }
    }

    /// Proposes an internal request, which has no waiter. A follower forwards it to the leader.
    pub(super) fn propose_internal(&mut self, request: InternalRaftRequest, now: Duration) {
        self.proposals.add_internal(request, now);
    }

    /// Proposes an internal request that is dropped unless this member leads.
    pub(super) fn propose_as_leader(&mut self, request: InternalRaftRequest, now: Duration) {
        self.proposals.add_leader_only(request, now);
    }

    pub(super) fn next_internal_id(&mut self) -> u64 {
        self.proposals.next_internal_id()
    }

    /// Submits this member's own membership change to raft, ahead of the queued ones.
    pub(super) fn submit_own_change(
        &mut self,
        cx: &mut LogContext,
        id: u64,
        change: &impl prost::Message,
        now: Duration,
    ) {
        self.proposals
            .submit_internal_conf_change(id, change, cx.replica.node(), &mut cx.replies, now);
    }

    /// Submits the queued proposals and ReadIndex requests to raft.
    pub(super) fn submit(
        &mut self,
        cx: &mut LogContext,
        features: &FeatureSupport,
        usable: FeatureSet,
        uses_deltas: bool,
        now: Duration,
    ) {
        self.proposals.set_uses_deltas(uses_deltas);
        let uses_failover = usable.contains(ClusterFeature::Failover);
        self.proposals.set_binding(uses_failover);
        let node = cx.replica.node();
        let replies = &mut cx.replies;
        node.set_uses_failover(uses_failover);
        let conditions = &mut self.conditions;
        conditions.leader_checks = features.supports(node.leader(), ClusterFeature::Conditions) == Some(true);
        let is_pausing = self.pacer.is_pausing(node, now);
        node.set_rounds_paused(is_pausing);
        if !is_pausing || !self.proposals.can_wait(node) {
            self.proposals.submit(node, conditions, replies, now);
        }
        self.changes.submit(node, &mut self.proposals, conditions, replies, now);
        self.reads.submit(node, cx.state.applied_term(), &mut cx.counters, now);
    }

    /// Begins the pause after a round, if raft has just begun one.
    pub(super) fn pace(&mut self, cx: &mut LogContext, now: Duration) {
        let node = cx.replica.node();
        self.pacer.observe(node, now);
        node.set_rounds_paused(self.pacer.is_pausing(node, now));
    }

    /// When the pacer lets the next round begin; `None` if no write waits for that round.
    pub(super) fn next_round(&self, cx: &LogContext) -> Option<Duration> {
        let node = cx.replica.node_ref();
        (node.holds_round() || self.proposals.can_wait(node)).then(|| self.pacer.next_round(node))
    }

    /// Checks the conditions of the proposals that a peer has forwarded (safety rule 59).
    pub(super) fn enforce_conditions(&mut self, cx: &LogContext, message: &mut Message) {
        self.conditions.enforce(message, cx.replica.node_ref());
    }

    /// Takes the request that waits for the log position which apply has reached.
    pub(super) fn take_waiter_at(
        &mut self,
        cx: &mut LogContext,
        position: EntryIndexAndTerm,
        now: Duration,
    ) -> Option<Waiter> {
        self.proposals.begin_entry(position.term, &mut cx.replies, now);
        self.proposals.take_appended(position, &mut cx.replies)
    }

    /// Records a committed request, and finds its waiter if it was forwarded. Returns whether the request is an alarm
    /// that this member proposed by itself.
    pub(super) fn claim(&mut self, entry: &mut DecodedEntry) -> bool {
        let request = &entry.request;
        self.conditions.record(entry.position.index, is_administrative(request));
        let id = request.header.as_ref().map_or(0, |header| header.id);
        entry.waiter = entry.waiter.or_else(|| self.proposals.take_forwarded(id));
        if is_refusal(request) {
            self.proposals.on_no_op(id);
        }
        request.alarm.is_some() && self.proposals.is_internal_id(id)
    }

    /// Like [`Self::claim`], for the membership change `id` at `index`. Returns its waiter.
    pub(super) fn claim_change(&mut self, index: u64, id: u64, waiter: Option<Waiter>) -> Option<Waiter> {
        self.conditions.record(index, true);
        waiter.or_else(|| self.proposals.take_forwarded(id))
    }

    /// Fails the writes and reads that are queued or in flight.
    pub(super) fn fail_writes_and_reads(&mut self, cx: &mut LogContext, reason: RequestDropReason) {
        let queued = self.writes.take_if(|_| true).into_iter().map(|write| write.waiter);
        cx.replies.fail_all(queued.chain(self.proposals.take_waiters()), reason);
        cx.replies.fail_all(self.reads.take_waiters(), reason);
    }

    pub(super) fn fail_changes(&mut self, cx: &mut LogContext, reason: RequestDropReason) {
        cx.replies.fail_all(self.changes.take_waiters(), reason);
    }
}
