//! Switches the cluster features, and uses them.

use super::LogCore;
use crate::consensus::node::quorum;
use crate::limits::{FEATURE_REPAIR_TICKS, LEADER_LOSS_WINDOW, STALLED_WAL_ENTRIES_MAX};
use crate::log_core::membership::conf_change;
use crate::log_core::membership::feature_exclusion::SupportFacts;
use ringd_state_machine::state::features::{ClusterFeature, StoredFeature};
use std::time::Duration;

impl LogCore {
    /// Whether a cluster feature is on, and no member is known to lack it.
    pub fn uses(&self, feature: ClusterFeature) -> bool {
        self.features.usable(self.state.members()).contains(feature)
    }

    /// Proposes the features that all members support, if the log has others.
    pub(super) fn update_features(&mut self, now: Duration) {
        let (node, members) = (self.replica.node(), self.state.members());
        let is_settled = !node.has_pending_conf_change() && node.transferee().is_none();
        if node.leader() == 0 || self.state.applied_term() != node.term() || !is_settled || self.shutdown.has_begun() {
            return;
        }
        let features = match node.is_leader() {
            true => self.features.change(members, node.id()),
            false if node.is_apply_behind() => None,
            false => (self.features).repair(members, node.id(), FEATURE_REPAIR_TICKS * self.ticker.interval(), now),
        };
        let (Some(own), Some(features)) = (members.get(node.id()), features) else {
            return;
        };
        let id = self.proposals.next_internal_id();
        let change = conf_change::encode_features(own, members, features, id);
        (self.proposals).submit_internal_conf_change(id, &change, node, &mut self.replies, now);
    }

    /// Logs the members that are kept out and, on the leader, confirms those that have advertised a feature in use.
    pub(super) fn check_feature_support(&mut self, now: Duration) {
        let may_confirm = self.leadership.is_established_leader() && !self.shutdown.has_begun();
        let retry_at = now + FEATURE_REPAIR_TICKS * self.ticker.interval();
        let facts = SupportFacts::new(self.member_id(), &self.state, &self.features, &self.connected);
        for feature in StoredFeature::ALL {
            if let Some(entry) = (self.feature_exclusion).check(feature, &facts, may_confirm, retry_at, now) {
                self.proposals.add_leader_only(entry, now);
            }
        }
    }

    pub(super) fn support(&self) -> SupportFacts<'_> {
        SupportFacts::new(self.member_id(), &self.state, &self.features, &self.connected)
    }

    /// Makes raft send a snapshot to the members that lack entry `index`, once a checkpoint has entry `needed_index`.
    pub(super) fn force_snapshot(&mut self, index: u64, needed_index: u64) {
        if self.pages().root().fields().applied_index >= needed_index {
            self.replica.node().release_to(index);
        } else {
            self.checkpoints.request_checkpoint(&self.state);
        }
    }

    /// Whether this member is to work ahead of a WAL write that has taken a tick (safety rule 35). It stops at a memory
    /// limit, and on a full disk, where apply would not pause for checkpoints, and the WAL may need one to continue.
    pub(super) fn should_pass_stalled_wal(&self, now: Duration) -> bool {
        let is_full = self.checkpoints.is_out_of_space() || self.replica.wal_ref().no_space();
        if self.replica.writing_for(now) < self.ticker.interval() || is_full {
            return false;
        }
        let (entries, bytes) = self.replica.node_ref().unpersisted_entries();
        entries <= STALLED_WAL_ENTRIES_MAX && bytes <= self.checkpoints.memory().unapplied_max()
    }

    /// Publishes the raft status. A change of leader that takes only moments must not fail the calls that require a
    /// leader, so the previous one stays published that long.
    pub(super) fn publish_raft_status(&self, now: Duration) {
        let (node, members) = (self.replica.node_ref(), self.state.members());
        let is_changing = node.leader() == 0
            && (self.leader_loss.is_suspecting(node) || now < self.leadership.since() + LEADER_LOSS_WINDOW)
            && self.uses(ClusterFeature::Failover);
        let leader = if is_changing {
            self.raft_status().leader()
        } else {
            node.leader()
        };
        self.leadership.publish_raft_status(leader, members);
    }

    /// Handles the transport's report that a peer's process is gone. A member that has lost more than that peer may
    /// itself be the one that is cut off.
    pub(super) fn on_peer_gone(&mut self, id: u64, now: Duration) {
        let node = self.replica.node_ref();
        let voters = &node.conf_state().voters;
        let reached = voters
            .iter()
            .filter(|voter| **voter != id && self.connected.is_connected(**voter));
        if self.uses(ClusterFeature::Failover) && reached.count() + 1 >= quorum(voters.len()) {
            self.leader_loss.on_gone(id, self.replica.node(), now);
        }
    }
}
