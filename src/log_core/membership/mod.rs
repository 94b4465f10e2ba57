//! Membership: who belongs to the cluster, which features the members share, and which members are fit to serve.
//!
//! # Problem
//!
//! Members are added, promoted and removed while the cluster serves, by an operator or by the leader itself. A wrong
//! change, or a right one that commits too late, can cost the quorum. Members may run etcd or an older ringd, which
//! must never apply an entry that they would misread. A member can also be intact but unable to serve, and should then
//! send its clients away, unless the others are no better off.
//!
//! # Invariants
//!
//! * One change is pending at a time. Apply validates each change again, so every member accepts or rejects it alike,
//!   and a rejected change never reaches raft (safety rule 16).
//! * The leader acts on its own only after a ReadIndex round that began after the decision (rule 27).
//! * An unreachable voter is removed before its standby learner is promoted, and the log records the vacancy. No
//!   automatic promotion raises the quorum while a voter is unreachable (rule 28).
//! * The autopilot gives no vote or leadership to a member with an alarm or without space. A leader that must hand over
//!   chooses such a member only if there is no other (rule 29).
//! * Joining members are added one at a time (rule 62).
//! * No member receives an entry that it would misread for lack of a cluster feature. While stored state depends on a
//!   feature, no raft message is exchanged with a member that is not known to support the feature (rules 36 and 46).
//! * An impaired member leaves service only while a quorum of the others reports that it is healthy (rule 69).
//!
//! # Design
//!
//! Four mechanisms share this folder. Each decides from facts, and [`Membership`] gives it those facts, mostly once per
//! raft tick, and carries out its decisions.
//!
//! **Manual changes.** A client's change passes etcd's checks, waits until no other change is pending, and is proposed
//! as a `ConfChange` in etcd's encoding. The committed entry updates both raft's configuration and the member list. A
//! removed member keeps running until enough of the others have confirmed the removal.
//!
//! **Autopilot.** The leader observes which peers respond and keep up, and plans at most one action: to promote a
//! learner, to replace a lost voter, to add a joining member, or to transfer the leadership. The action is carried out
//! only if it is still the plan when the quorum has confirmed the leader. A new leader observes afresh, and finishes a
//! replacement from the vacancy in the log. The log does not record when a member was added.
//!
//! A learner becomes a voter in three ways. [`Membership::check_change`] checks a client's request, with
//! `check_promotion` in `autopilot::wiring` and `may_promote` in `changes`. The autopilot bypasses those checks: in
//! `autopilot::plan`, `promotion` chooses an ordinary learner, and `standby_promotion` fills a vacancy.
//!
//! **Cluster features.** Members advertise their features when they open a stream. The leader turns on the features
//! that all members support, by a `ConfChange` that has no effect in etcd. Adding a member turns all features off until
//! that member has advertised its own. The state machine applies an entry whether or not its feature is on.
//!
//! A new feature is a variant of [`ClusterFeature`] with a name and a place in [`ClusterFeature::ALL`], which suffices
//! to advertise and switch the feature. Code that needs every member's support asks [`Membership::uses`]. A feature
//! that stored state depends on cannot be turned off, and so is also a `StoredFeature`. `features::exclusion` keeps out
//! a member that lacks such a feature, and after the last use sends that member a snapshot in place of the entries.
//!
//! **Impairment.** A member that is out of space, stalled or stuck polls the other voters' profiles. If those show a
//! healthy quorum, the member goes out of service and hands over the leadership. The same profiles tell whether a limit
//! is only this member's or the cluster's, and so whether the limit refuses writes.
//!
//! The causes are the variants of `mailbox::profile::Impairment`. `update_impairment` in `impairment::wiring` detects a
//! cause, and [`ImpairmentTracker`] decides whether the member leaves service. Each cause must also make the member's
//! own profile unfit (`update_fitness` in `autopilot::wiring`). An unfit profile starts the polls, and keeps members
//! that fail together from counting each other as healthy.
//!
//! # Files
//!
//! * This file has [`Membership`]. It also owns the parts of `replication` that follow the leader and the connections,
//!   since every decision here needs those. A file named `wiring` connects its folder to [`Membership`].
//! * `changes` checks and queues manual changes. `conf_change` encodes and applies every kind of change.
//! * `autopilot` has the observations, and the rules in `autopilot::plan`. `assembly` passes it the requests to join.
//! * `features` switches the cluster features, and `features::exclusion` keeps the members without one out.
//! * `impairment` decides whether this member serves. Its wiring also moves the leadership off an unfit member.
//!   `impairment::paused` sends a snapshot to a member whose index was too full to follow the log.
//! * `attributes` publishes this member's name and client URLs, after `initial_root` has enabled authentication.
//! * `recovery` raises the revision of a restored or recovered cluster, before the attributes are published.
//! * `removal` decides when a removed member exits.
//!
//! `requests` owns the parts in `changes`, `attributes` and `recovery`, because they propose entries, and `health` owns
//! the part in `removal`. The member list and the set of features are replicated, and so belong to the state machine
//! (`state::members`, `state::features`). Profiles travel over HTTP, so a serve core polls them
//! (`api::peers::profiles`). A joining member has no log core yet, so its side is in `assembly`.
//!
//! # Tests
//!
//! `autopilot/tests.rs` tests the planner, and `core/tests/cluster/{membership,fitness,impairment,stuck}.rs` connect
//! several log cores. The simulation has `tests/sim/src/cluster/world/{admin,autopilot,quotas}.rs`, and
//! `tests/sim/scripted/cluster.rs` checks that the injected bugs are caught. Real processes run in
//! `tests/blackbox/cluster/{members,autopilot,unfit_members,cluster_features,out_of_service}.rs`.

mod assembly;
pub(crate) mod attributes;
pub(crate) mod autopilot;
pub(crate) mod changes;
pub(crate) mod conf_change;
pub(crate) mod features;
mod impairment;
mod initial_root;
pub(crate) mod recovery;
pub(crate) mod removal;

use crate::consensus::node::quorum;
use crate::context::LogContext;
use crate::health::Health;
use crate::leases::primary::follow_leadership;
use crate::limits::LEADER_LOSS_WINDOW;
use crate::mailbox::messages::{MemberChange, MemberChangeError, RequestDropReason};
use crate::mailbox::replies::Waiter;
use crate::membership::autopilot::Autopilot;
use crate::membership::changes::count_promotion;
use crate::membership::features::FeatureSupport;
use crate::membership::features::exclusion::{FeatureExclusion, SupportFacts};
use crate::membership::impairment::ImpairmentTracker;
use crate::membership::impairment::paused::PausedMembers;
use crate::options::Options;
use crate::replication::connectivity::ConnectedPeers;
use crate::replication::leader_loss::LeaderLossDetector;
use crate::replication::leadership::Leadership;
use crate::replication::progress_hints::{HintEndpoint, ProgressHintRelay};
use crate::requests::Requests;
use crate::storage::Storage;
use raft::eraftpb::Message;
use ringd_disk::disk::Disk;
use ringd_state_machine::mvcc::watch::ProgressHintMessage;
use ringd_state_machine::state::features::ClusterFeature;
use std::time::Duration;

/// The parts that observe the other members, and move the leadership or change the cluster in response.
pub(super) struct Membership {
    leadership: Leadership,
    leader_loss: LeaderLossDetector,
    connected: ConnectedPeers,
    features: FeatureSupport,
    feature_exclusion: FeatureExclusion,
    autopilot: Autopilot,
    impairment: ImpairmentTracker,
    paused: PausedMembers,
    hints: ProgressHintRelay,
}

impl Membership {
    pub(super) fn new(options: &Options, member_id: u64) -> Membership {
        Membership {
            leadership: Leadership::new(options, member_id),
            leader_loss: LeaderLossDetector::default(),
            connected: ConnectedPeers::default(),
            features: FeatureSupport::new(options.features),
            feature_exclusion: FeatureExclusion::default(),
            autopilot: Autopilot::new(options, member_id),
            impairment: ImpairmentTracker::default(),
            paused: PausedMembers::default(),
            hints: ProgressHintRelay::default(),
        }
    }

    /// Takes over what was known about the peers before a snapshot installation.
    pub(super) fn inherit(&mut self, previous: Membership, leader: u64) {
        self.leadership.inherit(previous.leadership, leader);
        self.connected = previous.connected;
        self.features = previous.features;
        self.autopilot = previous.autopilot;
        self.impairment = previous.impairment;
    }

    pub(super) fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    pub(super) fn connected(&self) -> &ConnectedPeers {
        &self.connected
    }

    /// Fast-forwards the first election timeout by `ticks` once two peers are connected.
    pub(super) fn set_initial_tick_advance(&mut self, ticks: usize) {
        self.connected.set_initial_tick_advance(ticks);
    }

    pub(super) fn leader_loss(&self) -> &LeaderLossDetector {
        &self.leader_loss
    }

    /// Why the writes that time out now have failed.
    pub(super) fn timeout_reason(&self, cx: &LogContext, now: Duration) -> RequestDropReason {
        let node = cx.replica.node_ref();
        self.leadership.timeout_reason(node, &self.connected, now)
    }

    /// Switches the cluster features, and expires the subscriptions to progress hints.
    pub(super) fn tick(&mut self, cx: &mut LogContext, health: &Health, requests: &mut Requests, now: Duration) {
        self.update_features(cx, health, requests, now);
        self.check_feature_support(cx, health, requests, now);
        self.hints.expire(now);
        self.leadership
            .raft_status()
            .set_hint_subscribers(self.hints.has_subscribers());
    }

    /// On the leader: proposes the founding of a lineage if that is due. Returns whether this member waits for its
    /// lineage, and so must not publish its attributes yet (safety rule 73).
    pub(super) fn found_lineage(&self, cx: &mut LogContext, requests: &mut Requests, now: Duration) -> bool {
        let members = cx.state.members();
        let uses_feature = || self.features.usable(members).contains(ClusterFeature::Lineage);
        if self.leadership.is_established_leader()
            && let Some(entry) = cx.lineage.founding_entry(members, uses_feature, now)
        {
            requests.propose_as_leader(entry, now);
        }
        let leader = cx.replica.node_ref().leader();
        let leader_founds = self.features.supports(leader, ClusterFeature::Lineage) != Some(false);
        cx.lineage.is_awaited(members, leader_founds)
    }

    pub(super) fn transfer_for_shutdown(&mut self, cx: &mut LogContext, now: Duration) -> bool {
        self.leadership.transfer_for_shutdown(cx.replica.node(), now)
    }

    pub(super) fn move_leader(&mut self, cx: &mut LogContext, to: u64, waiter: Waiter, now: Duration) {
        let node = cx.replica.node();
        self.leadership.move_to(to, waiter, node, &mut cx.replies, now);
    }

    pub(super) fn fail_transfer(&mut self, cx: &mut LogContext, reason: RequestDropReason) {
        cx.replies.fail_all(self.leadership.take_waiter(), reason);
    }

    /// Starts or stops the leader-only work when leadership changes.
    pub(super) fn update_leadership(&mut self, cx: &mut LogContext, now: Duration) {
        self.leader_loss.poll(cx.replica.node(), now);
        let node = cx.replica.node_ref();
        let members = cx.state.members();
        self.leadership.log_role(node);
        if self.leader_loss.is_suspecting(node) {
            self.leadership.evidence.on_gone();
        } else {
            self.leadership.update_leader(node, members, &mut cx.counters, now);
        }
        let changed = self.leadership.update_established(node, cx.state.applied_term());
        follow_leadership(&mut cx.state, &self.leadership, changed, node, now);
    }

    /// Publishes the raft status. A change of leader that takes only moments must not fail the calls that require a
    /// leader, so the previous leader stays published for up to `LEADER_LOSS_WINDOW`.
    pub(super) fn publish_raft_status(&self, cx: &LogContext, now: Duration) {
        let node = cx.replica.node_ref();
        let members = cx.state.members();
        let is_changing = node.leader() == 0
            && (self.leader_loss.is_suspecting(node) || now < self.leadership.since() + LEADER_LOSS_WINDOW)
            && self.uses(cx, ClusterFeature::Failover);
        let leader = if is_changing {
            self.leadership.raft_status().leader()
        } else {
            cx.leader()
        };
        self.leadership.publish_raft_status(leader, members);
    }

    /// Completes a leadership transfer, and queues raft's messages in the form that each peer supports.
    pub(super) fn send_messages<D: Disk>(
        &mut self,
        cx: &mut LogContext,
        storage: &mut Storage,
        disk: &mut D,
        now: Duration,
    ) {
        let node = cx.replica.node();
        self.leadership.poll_transfer(node, &mut cx.replies, now);
        cx.lineage.withhold_messages(node);
        let support = SupportFacts::new(node.id(), &cx.state, &self.features, &self.connected);
        if let Some(index) = support.withhold_entries(node, storage.checkpoints().store()) {
            storage.force_snapshot(cx, index, index);
        }
        storage.substitute_delta_entries(cx, disk, &self.features);
        let node = cx.replica.node();
        let checkpoints = storage.checkpoints();
        let stored = (checkpoints.store().root(), checkpoints.removed_records());
        cx.outgoing.send(node, stored, &cx.state, &mut cx.counters, now);
        self.withhold_from_paused(cx);
    }

    pub(super) fn on_message(&mut self, message: &Message, now: Duration) {
        self.autopilot.on_message(message, now);
        self.leadership.evidence.on_message(message, now);
    }

    pub(super) fn on_connection(&mut self, cx: &mut LogContext, id: u64, is_connected: bool, now: Duration) {
        if is_connected {
            self.connected.on_connect(id, cx.replica.node(), now);
        } else {
            self.connected.on_disconnect(id);
            self.autopilot.on_disconnect(id);
        }
    }

    pub(super) fn on_member_removed(&mut self, id: u64) {
        self.connected.on_disconnect(id);
    }

    /// Handles the transport's report that a peer's process is gone. The report is ignored unless this member is
    /// still connected to a quorum, because otherwise this member may be the one that is cut off.
    pub(super) fn on_peer_gone(&mut self, cx: &mut LogContext, id: u64, now: Duration) {
        let node = cx.replica.node_ref();
        let voters = &node.conf_state().voters;
        let reached = voters
            .iter()
            .filter(|voter| **voter != id && self.connected.is_connected(**voter));
        if self.uses(cx, ClusterFeature::Failover) && reached.count() + 1 >= quorum(voters.len()) {
            self.leader_loss.on_gone(id, cx.replica.node(), now);
        }
    }

    pub(super) fn relay_hints(
        &mut self,
        cx: &mut LogContext,
        from: HintEndpoint,
        message: ProgressHintMessage,
        now: Duration,
    ) {
        let own = cx.member_id();
        let ids = cx.state.members().iter().map(|member| member.id);
        let peers = ids.filter(|id| *id != own);
        self.hints
            .relay(from, message, peers, &mut cx.replies, &mut cx.outgoing, now);
        self.leadership
            .raft_status()
            .set_hint_subscribers(self.hints.has_subscribers());
    }

    /// Makes the checks that etcd makes before proposing, and returns the change to propose.
    pub(super) fn check_change(
        &self,
        cx: &mut LogContext,
        requests: &Requests,
        change: MemberChange,
        reachable: Option<&[u64]>,
        now: Duration,
    ) -> Result<MemberChange, MemberChangeError> {
        let node = cx.replica.node_ref();
        let members = cx.state.members();
        let change = requests.changes().with_learner_first(change);
        let allowed = match change {
            MemberChange::Promote(id) => self.check_promotion(cx, id),
            _ => Ok(()),
        };
        let changes = requests.changes();
        let connected = &self.connected;
        let allowed = allowed.and_then(|()| changes.may_change(&change, reachable, node, members, connected, now));
        if let (MemberChange::Promote(_), Err(error)) = (&change, allowed)
            && error != MemberChangeError::NotLeader
        {
            count_promotion(Err(error), &mut cx.counters);
        }
        allowed.map(|()| change)
    }
}
