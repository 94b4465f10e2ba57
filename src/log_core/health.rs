//! Tracks what keeps this member from serving: startup, damage, an impairment, a snapshot installation, the member's
//! removal and shutdown. [`Health::states`] combines them, and [`ringd_state_machine::state_table`] says what those
//! states allow (safety rule 52). Peers' messages and snapshots pass through here, since the states decide whether raft
//! may see them.

use crate::consensus::node::Node;
use crate::consensus::position::EntryIndexAndTerm;
use crate::context::LogContext;
use crate::fatal::FatalError;
use crate::limits::shutdown_commit_time;
use crate::mailbox::profile::Impairment;
use crate::membership::removal::SelfRemovalTracker;
use crate::options::Options;
use crate::peer_protocol::messages::{
    ReceivedSnapshot, SnapshotInstallDecision, SnapshotRefusal, SnapshotStagingResult,
};
use crate::repair::{RepairEvent, Repairer};
use crate::replication::connectivity::ConnectedPeers;
use crate::replication::incoming::{RaftMessageValidator, admit};
use crate::snapshots::install::{SnapshotFacts, SnapshotInstall};
use raft::eraftpb::{Entry, EntryType, Message};
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::auth;
use ringd_state_machine::state::entry::decode_entry;
use ringd_state_machine::state_table::{MemberState, MemberStates, Operation};
use std::time::Duration;

/// How far a member has come since startup, or since a repair took it out of service (safety rule 30).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Readiness {
    #[default]
    Joining,
    CatchingUp,
    Serving,
}

/// How far a shutdown has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ShutdownStage {
    Accepting,
    /// New proposals are refused.
    Finishing,
    /// The final checkpoint was started. If it aborts, the WAL still holds its entries.
    LastCheckpoint,
}

/// The parts that decide this member's states.
pub(crate) struct Health {
    readiness: Readiness,
    /// Why this member leaves its clients to the others.
    impairment: Option<Impairment>,
    /// Whether the impaired member's apply is stalled, so that even an operator's calls could only time out.
    is_left_behind: bool,
    /// `--initial-cluster-state=auto`.
    assembles: bool,
    /// The last entry that changes users or roles among those that startup could not apply; 0 if there is none.
    users_changed_at: u64,
    incoming: RaftMessageValidator,
    repair: Repairer,
    snapshot_install: SnapshotInstall,
    removal: SelfRemovalTracker,
    shutdown_since: Option<Duration>,
    shutdown_commit_time: Duration,
    shutdown_stage: ShutdownStage,
}

fn changes_users(entry: &Entry) -> bool {
    let mut request = InternalRaftRequest::default();
    entry.get_entry_type() == EntryType::EntryNormal
        && decode_entry(&entry.data, &mut request).is_ok()
        && auth::is_change(&request)
}

impl Health {
    pub(super) fn new(options: &Options, node: &Node) -> Health {
        Health {
            readiness: Readiness::default(),
            impairment: None,
            is_left_behind: false,
            assembles: options.membership.assembles,
            users_changed_at: 0,
            incoming: RaftMessageValidator::new(options.tick, options.memory.unapplied_max()),
            repair: Repairer::new(options, node),
            snapshot_install: SnapshotInstall::default(),
            removal: SelfRemovalTracker::default(),
            shutdown_since: None,
            shutdown_commit_time: shutdown_commit_time(options.election_timeout),
            shutdown_stage: ShutdownStage::Accepting,
        }
    }

    pub(super) fn set_unapplied_max(&mut self, bytes: usize) {
        self.incoming.unapplied_max = bytes;
    }

    /// Sets whether apply is paused because the index is full.
    pub(super) fn set_index_full(&mut self, is_full: bool) {
        self.incoming.is_index_full = is_full;
    }

    /// Takes over the states that outlast a snapshot installation.
    pub(super) fn inherit(&mut self, previous: Health) {
        self.readiness = previous.readiness;
        self.impairment = previous.impairment;
        self.repair.inherit(previous.repair);
        self.removal = previous.removal;
        self.shutdown_since = previous.shutdown_since;
    }

    /// Fails if this log core must end.
    pub(super) fn check(&mut self, cx: &mut LogContext, now: Duration) -> Result<(), FatalError> {
        self.repair
            .self_repair()
            .check(self.incoming.check(), cx.replica.node_ref(), now)?;
        self.removal.check(cx.state.members(), cx.member_id(), now)?;
        self.snapshot_install.check()?;
        if self.is_installing() {
            return Ok(());
        }
        self.repair.check_halt(now)
    }

    /// The states that hold now.
    pub(super) fn states(&self, cx: &LogContext) -> MemberStates {
        use MemberState::*;
        let learners = &cx.replica.node_ref().conf_state().learners;
        let readiness = match self.readiness {
            Readiness::Joining => Joining,
            Readiness::CatchingUp => CatchingUp,
            Readiness::Serving if self.is_left_behind => CatchingUp,
            Readiness::Serving => Serving,
        };
        let has_unconfirmed_users = readiness != Serving && cx.views.index() < self.users_changed_at;
        (self.repair.states(cx).with(readiness))
            .with_if(UnconfirmedUsers, has_unconfirmed_users)
            .with_if(Installing, self.snapshot_install.is_in_progress())
            .with_if(Stopping, self.is_stopping())
            .with_if(Finishing, self.shutdown_stage >= ShutdownStage::Finishing)
            .with_if(Newcomer, self.assembles && learners.contains(&cx.member_id()))
            .with_if(Contested, cx.lineage_obstacle().is_some())
            .with_if(Removed, self.removal.is_known())
            .with_if(Impaired, self.impairment.is_some())
    }

    pub(super) fn repair(&self) -> &Repairer {
        &self.repair
    }

    pub(super) fn repair_mut(&mut self) -> &mut Repairer {
        &mut self.repair
    }

    /// Advances the repair by one raft tick. Returns true when the repair stops waiting for the `pending` requests.
    pub(super) fn poll_repair(&mut self, cx: &mut LogContext, pending: usize, now: Duration) -> bool {
        let has_pending_proposals = pending > 0 && self.may(cx, Operation::Apply);
        let event = self.repair.poll(cx, has_pending_proposals, now);
        if event == Some(RepairEvent::StoppedServing) {
            self.readiness = self.readiness.min(Readiness::CatchingUp);
        }
        event == Some(RepairEvent::StoppedApplying)
    }

    /// Whether apply is expected to advance: it may run, or waits only for a peer's value.
    pub(super) fn expects_apply(&self, cx: &LogContext) -> bool {
        self.may(cx, Operation::Apply) || self.repair.awaited_entry().is_some()
    }

    /// Whether raft must not see a message, because this member has lost entries or will discard them (rule 41).
    pub(super) fn withholds(
        &mut self,
        cx: &mut LogContext,
        message: &Message,
        peers: &ConnectedPeers,
        now: Duration,
    ) -> bool {
        let states = self.states(cx);
        let node = cx.replica.node();
        let members = cx.state.members();
        self.repair
            .self_repair_mut()
            .withholds(message, states, node, members, peers, now)
    }

    pub(super) fn impairment(&self) -> Option<Impairment> {
        self.impairment
    }

    /// Takes the member out of service for `impairment`, or puts it back. `is_stalled` says whether apply is stalled.
    pub(super) fn set_impairment(&mut self, impairment: Option<Impairment>, is_stalled: bool) {
        self.impairment = impairment;
        self.is_left_behind = impairment.is_some() && is_stalled;
    }

    /// Whether the member's states allow `operation`.
    pub(super) fn may(&self, cx: &LogContext, operation: Operation) -> bool {
        self.states(cx).allows(operation)
    }

    /// Whether this member's page file is known to be corrupt.
    pub(super) fn is_corrupt(&self, cx: &LogContext) -> bool {
        self.repair.is_corrupt(cx)
    }

    pub(super) fn is_installing(&self) -> bool {
        self.snapshot_install.is_in_progress()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.shutdown_since.is_some() || self.shutdown_stage >= ShutdownStage::Finishing
    }

    /// Returns when the shutdown stops waiting for pending requests.
    pub(super) fn begin_shutdown(&mut self, now: Duration) -> Duration {
        *self.shutdown_since.get_or_insert(now) + self.shutdown_commit_time
    }

    /// Returns the stage reached, which is `stage` or a later one.
    pub(super) fn advance_shutdown(&mut self, stage: ShutdownStage) -> ShutdownStage {
        self.shutdown_stage = self.shutdown_stage.max(stage);
        self.shutdown_stage
    }

    /// Finds the last change of users or roles among the entries that startup could not apply. A client may have been
    /// told that this change has taken effect.
    pub(super) fn find_unconfirmed_users(&mut self, cx: &LogContext) {
        let node = cx.replica.node_ref();
        let mut unapplied = cx.state.applied_index() + 1..=node.last_index();
        let last = unapplied.rfind(|index| node.entry(*index).is_some_and(changes_users));
        self.users_changed_at = last.unwrap_or(0);
    }

    /// Advances the readiness, but only when the published view has everything that is applied. `has_joined` says
    /// whether that view has the member's attributes and all that was committed before startup (safety rule 30).
    pub(super) fn update_readiness(&mut self, cx: &LogContext, has_joined: impl FnOnce() -> bool) {
        let published = cx.views.index();
        if self.readiness == Readiness::Serving || published < cx.state.applied_index() {
            return;
        }
        let own = cx.state.members().get(cx.member_id());
        if own.is_some_and(|member| !member.client_urls.is_empty()) {
            self.readiness = Readiness::CatchingUp;
        }
        let is_in_service = self.repair.self_repair().states().allows(Operation::Read);
        if has_joined() && is_in_service {
            self.readiness = Readiness::Serving;
        }
    }

    pub(super) fn on_removal_applied(&mut self, now: Duration) {
        self.removal.applied(now);
    }

    pub(super) fn on_removal_reported(&mut self, by: u64, now: Duration) {
        self.removal.reported_by(by, now);
    }

    /// Passes a peer's message to raft if it is valid (safety rule 22).
    pub(super) fn step(&mut self, cx: &mut LogContext, message: Message, now: Duration) {
        self.repair.on_message(cx, message.from, now);
        self.incoming.step(message, cx.replica.node(), cx.state.members(), now);
    }

    /// Decides whether to install a received snapshot, and tells the transport. A snapshot that is stale or fails
    /// validation is discarded. Otherwise this member stops using its current state.
    pub(super) fn handle_snapshot(
        &mut self,
        cx: &mut LogContext,
        received: ReceivedSnapshot,
        is_excluded: bool,
        connected: &ConnectedPeers,
        now: Duration,
    ) {
        let EntryIndexAndTerm { index, term } = received.position;
        let is_withheld = self.withholds(cx, &received.message, connected, now);
        let repairs = self.repair.self_repair().is_repaired_by(index);
        let node = cx.replica.node();
        let members = cx.state.members();
        let is_known = !repairs && (index <= node.commit_index() || node.term_at(index) == Some(term));
        let facts = SnapshotFacts {
            is_excluded,
            is_withheld,
            is_known,
            is_distrusted: self.repair.divergence().distrusts(received.message.from, now),
            validation: admit(&received.message, node, members),
        };
        let decision = self.snapshot_install.decide(facts);
        match decision {
            // raft advances its commit index to the snapshot, or replies that it already has the entries.
            Ok(SnapshotInstallDecision::AlreadyApplied) => self.incoming.step(*received.message, node, members, now),
            Ok(SnapshotInstallDecision::Install) => self.snapshot_install.begin(index),
            Err(_) => {}
        }
        cx.outgoing.reply_to_snapshot(decision);
    }

    /// Decides on the snapshot that the transport has fetched for the repair. Any member's checkpoint is committed.
    pub(super) fn on_repair_fetched(&mut self, cx: &mut LogContext, index: u64) {
        if self.snapshot_install.is_in_progress() || !self.repair.self_repair().is_repaired_by(index) {
            return cx.outgoing.reply_to_snapshot(Err(SnapshotRefusal::NotNeededForRepair));
        }
        self.snapshot_install.begin(index);
        cx.outgoing.reply_to_snapshot(Ok(SnapshotInstallDecision::Install));
    }

    pub(super) fn on_snapshot_staged(&mut self, staging: SnapshotStagingResult) {
        self.snapshot_install.on_staged(staging);
    }

    #[cfg(test)]
    pub(super) fn set_validator(&mut self, incoming: RaftMessageValidator) {
        self.incoming = incoming;
    }
}
