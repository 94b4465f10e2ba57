//! Gives [`SelfRepair`] its facts, and carries out its actions.
//!
//! A corrupt page fails the call that reads it, and begins a repair or raises the CORRUPT alarm. Every reader on a
//! serve core reports it through `reactor::serve::corruption`, and those reports and the log core's own end here. So
//! does an error of the medium, but without a repair it fails only that call; watches, checkpoints and compactions
//! retry. The process exits only if an entry cannot be applied without the record, and no repair is possible.

use super::{Health, Readiness};
use crate::log_core::core::{FatalError, LogContext, LogCore};
use crate::log_core::replication::connectivity::ConnectedPeers;
use crate::log_core::replication::self_repair::{RepairAction, RepairFacts, SelfRepair};
use crate::log_core::storage::corruption::CorruptionAlarm;
use crate::peer_protocol::messages::{RepairFailure, RepairRequest, SnapshotInstallDecision, TransportCommand};
use bytes::Bytes;
use raft::eraftpb::Message;
use ringd_base::io::corruption::Damage;
use ringd_base::io::disk::DiskError;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::state_table::{MemberState, Operation};
use std::time::Duration;

impl Health {
    pub fn repair(&self) -> &SelfRepair {
        &self.repair
    }

    pub fn corruption(&self) -> &CorruptionAlarm {
        &self.corruption
    }

    /// The request that raises CORRUPT, if it is due.
    pub fn poll_alarm(&mut self, cx: &LogContext, now: Duration) -> Option<InternalRaftRequest> {
        let has_leader = cx.replica.node_ref().leader() != 0;
        self.corruption.poll(cx.state.alarms(), has_leader, now)
    }

    /// Handles damage to the page file. The reports of all readers, on every core, end here.
    pub fn on_damage(&mut self, cx: &LogContext, damage: Damage, description: &str, now: Duration) {
        let (node, alarms) = (cx.replica.node_ref(), cx.state.alarms());
        let has_alarm = self.corruption.is_corrupt(alarms);
        if self.repair.on_damage(damage, description, node, has_alarm, now) {
            self.corruption.report(description, alarms, now);
        }
    }

    /// Handles a failed read by a checkpoint or a compaction.
    pub fn on_read_failed(&mut self, cx: &LogContext, error: &DiskError, now: Duration) {
        if self.repair.is_read_failure_damage(error, now) {
            self.on_damage(cx, Damage::Unreadable, &error.to_string(), now);
        }
    }

    /// Stops apply until a repair has ended. Without one the member exits, after it has reported to the other voters.
    /// It can't apply the alarm itself, whose entry follows the failed one.
    pub fn halt_apply(&mut self, cx: &LogContext, error: FatalError, now: Duration) -> Result<(), FatalError> {
        let Some(error) = self.repair.on_apply_failed(error) else {
            return Ok(());
        };
        if cx.replica.node_ref().is_sole_voter() {
            return Err(error);
        }
        self.corruption.halt_apply(error, now);
        Ok(())
    }

    /// Advances the repair by one raft tick. Returns true when it stops waiting for the pending requests.
    pub fn poll_repair(&mut self, cx: &mut LogContext, pending: usize, now: Duration) -> bool {
        let node = cx.replica.node_ref();
        self.repair.report_lost_entries(node, now);
        if !self.repair.is_running() || cx.is_replaying {
            return false;
        }
        let facts = RepairFacts {
            has_leader: node.leader() != 0,
            is_leader: node.is_leader(),
            is_sole_voter: node.is_sole_voter(),
            has_pending_proposals: pending > 0 && self.may(cx, Operation::Apply),
            has_hashes: self.divergence.is_current(now),
            last_index: node.last_index(),
            applied_index: cx.state.applied_index(),
        };
        let was_draining = self.states(cx).contains(MemberState::Draining);
        if let Some(action) = self.repair.poll(facts, now) {
            self.carry_out_repair(cx, action, now);
        }
        was_draining && self.states(cx).contains(MemberState::Repairing)
    }

    fn carry_out_repair(&mut self, cx: &mut LogContext, action: RepairAction, now: Duration) {
        match action {
            RepairAction::StopServing => self.readiness = self.readiness.min(Readiness::CatchingUp),
            RepairAction::Fetch { index_min } => {
                let node = cx.replica.node();
                if node.last_index() < index_min {
                    node.propose([Bytes::new()]);
                }
                self.divergence.record_transfer();
                cx.outgoing.push(TransportCommand::Repair(RepairRequest {
                    member_id: node.id(),
                    leader: node.leader(),
                    index_min,
                    sources: self.divergence.sources(),
                }));
            }
            RepairAction::Abandon { alarm, apply_error } => {
                if let Some(description) = alarm {
                    self.corruption.report(&description, cx.state.alarms(), now);
                }
                if let Some(error) = apply_error {
                    self.corruption.halt_apply(error, now);
                }
            }
        }
    }

    /// Decides on the snapshot that the transport has fetched for the repair. Any member's checkpoint is committed.
    pub fn on_repair_fetched(&mut self, cx: &mut LogContext, index: u64) {
        if self.snapshot_install.is_in_progress() || !self.repair.is_repaired_by(index) {
            return cx
                .outgoing
                .reply_to_snapshot(Err("the repair does not need this snapshot".to_string()));
        }
        self.snapshot_install.begin(index);
        cx.outgoing.reply_to_snapshot(Ok(SnapshotInstallDecision::Install));
    }

    pub fn on_repair_failed(&mut self, cx: &mut LogContext, failure: &RepairFailure, now: Duration) {
        if let Some(action) = self.repair.on_fetch_failed(failure, cx.replica.node(), now) {
            self.carry_out_repair(cx, action, now);
        }
    }

    /// See [`SelfRepair::withholds`].
    pub fn withholds(&mut self, cx: &mut LogContext, message: &Message, peers: &ConnectedPeers, now: Duration) -> bool {
        let states = self.states(cx);
        let (node, members) = (cx.replica.node(), cx.state.members());
        self.repair.withholds(message, states, node, members, peers, now)
    }
}

impl LogCore {
    /// The means of repair, for startup to set up.
    pub(in crate::log_core) fn repair(&mut self) -> &mut SelfRepair {
        &mut self.health.repair
    }

    /// Whether this member's page file is corrupt, and is to be replaced by a peer's.
    pub fn is_repairing(&self) -> bool {
        self.health.repair.is_running()
    }

    /// The entry for which apply waits for a peer's value, if any.
    pub(in crate::log_core) fn awaited_entry(&self) -> Option<u64> {
        self.health.disputed.as_ref().map(|(index, _)| *index)
    }
}
