//! Gives [`DeltaExpansion`] its sources, and carries out its decisions.

use super::Storage;
use crate::apply::deltas::{DeltaExpansion, DeltaSources};
use crate::context::LogContext;
use crate::health::Health;
use crate::membership::features::FeatureSupport;
use raft::eraftpb::MessageType;
use ringd_disk::disk::Disk;
use ringd_state_machine::state::features::{ClusterFeature, FeatureSet};
use ringd_state_machine::state_table::Operation;

impl Storage {
    pub(super) fn deltas_and_sources<'a>(
        &'a mut self,
        cx: &'a LogContext,
    ) -> (&'a mut DeltaExpansion, DeltaSources<'a>) {
        let sources = DeltaSources {
            node: cx.replica.node_ref(),
            state: &cx.state,
            store: self.checkpoints.store(),
            loader: &mut self.loader,
        };
        (&mut self.deltas, sources)
    }

    /// Whether new proposals may be delta entries. A member whose data is in doubt makes none, since the others could
    /// not expand them.
    pub(crate) fn may_make_deltas(&self, cx: &LogContext, health: &Health, usable: FeatureSet) -> bool {
        self.deltas.is_on(cx.replica.node_ref(), usable)
            && health.may(cx, Operation::MakeDeltas)
            && !health.repair().divergence().is_raised
    }

    pub(crate) fn deltas_mut(&mut self) -> &mut DeltaExpansion {
        &mut self.deltas
    }

    /// Replaces the delta entries in raft's appends to the members that are known to lack support. For a member whose
    /// support is not known yet, the transport drops such appends.
    pub(crate) fn substitute_delta_entries<D: Disk>(
        &mut self,
        cx: &mut LogContext,
        disk: &mut D,
        features: &FeatureSupport,
    ) {
        if !cx.replica.node_ref().is_leader() || !features.is_lacked_by_any(ClusterFeature::Deltas) {
            return;
        }
        let is_apply_idle = self.applier.is_idle();
        for mut message in cx.replica.node().take_messages() {
            let lacks_support = features.supports(message.to, ClusterFeature::Deltas) == Some(false);
            if lacks_support && message.get_msg_type() == MessageType::MsgAppend {
                let (deltas, sources) = self.deltas_and_sources(cx);
                if let Some(index) = deltas.substitute_in(&mut message, sources, is_apply_idle, disk) {
                    // No applied delta entry may follow the snapshot.
                    self.force_snapshot(cx, index, index.max(self.deltas.last_applied));
                }
            }
            cx.replica.node().send(message);
        }
    }
}
