//! The transport's part in keeping delta entries from members that cannot read them, and switching the feature.

use crate::cluster::{InjectedBug, SimulatedCluster};
use raft::eraftpb::{Entry, Message};
use ringd_log_core::peer_protocol::messages::TransportEvent;
use ringd_proto::delta::{has_delta_entry, is_delta_entry};
use ringd_state_machine::state::features::ClusterFeature;

impl SimulatedCluster {
    /// Gives a member that is about to start another `--value-deltas`, which its peers learn only some time later.
    pub(super) fn switch_deltas(&mut self, id: u64) {
        // A cluster starts with the feature on.
        let may_switch = self.ledger.applied() > 0 || self.members.len() == 1;
        if self.plan.switches_deltas && may_switch && id != self.plan.older_member {
            let member = self.members.get_mut(&id).expect("the member exists");
            member.draw_delta_flag(&mut self.random);
        }
    }

    /// Whether the transport drops a message, because it has a delta entry that its receiver cannot read.
    pub(super) fn drops_delta_entries(&mut self, message: &Message) -> bool {
        let is_supported = |id| self.members[&id].features().contains(ClusterFeature::Deltas);
        if !has_delta_entry(message) || is_supported(message.to) || self.canary == InjectedBug::DeltasToAnyMember {
            return false;
        }
        self.report.dropped_deltas += 1;
        let sender = self
            .members
            .get_mut(&message.from)
            .filter(|sender| sender.core.is_some());
        (sender.into_iter()).for_each(|sender| sender.inbox.push(TransportEvent::Unreachable(message.to)));
        true
    }

    /// Checks an entry that member `id` has applied.
    pub(super) fn check_delta_support(&self, id: u64, entry: &Entry) -> Result<(), String> {
        match id == self.plan.older_member && is_delta_entry(entry) {
            true => Err(format!("member {id} was sent a delta entry, which it cannot read")),
            false => Ok(()),
        }
    }
}
