//! Gives [`DeltaExpansion`] its sources, and carries out its decisions.

use super::{FatalError, LogCore};
use crate::log_core::apply::deltas::{DeltaExpansion, DeltaSources, NextEntry};
use raft::eraftpb::{Entry, MessageType};
use ringd_base::io::disk::Disk;
use ringd_state_machine::state::features::{ClusterFeature, FeatureSet};
use ringd_state_machine::state_table::Operation;
use std::time::Duration;

impl LogCore {
    pub(super) fn deltas_and_sources(&mut self) -> (&mut DeltaExpansion, DeltaSources<'_>) {
        let sources = DeltaSources {
            node: self.replica.node_ref(),
            state: &self.state,
            store: self.checkpoints.store(),
            loader: &mut self.loader,
        };
        (&mut self.deltas, sources)
    }

    /// Decides whether new proposals may be delta entries. A member whose data is in doubt makes none, since the others
    /// could not expand them.
    pub(super) fn update_delta_use(&mut self, usable: FeatureSet) {
        let uses_deltas = self.deltas.is_on(self.replica.node_ref(), usable) && self.may(Operation::MakeDeltas);
        self.proposals.set_uses_deltas(uses_deltas);
        // Only a change is stored, since every serve core reads this cache line.
        if self.raft_status().uses_deltas() != uses_deltas {
            self.raft_status().set_uses_deltas(uses_deltas);
        }
    }

    /// Takes the next committed entry, expanded. `None` if there is none, or while its base is being read or fetched.
    pub(super) fn take_committed<D: Disk>(&mut self, disk: &mut D, now: Duration) -> Result<Option<Entry>, FatalError> {
        let (deltas, sources) = self.deltas_and_sources();
        Ok(match deltas.expand_next(sources, disk)? {
            NextEntry::Plain => self.replica.node().next_committed(),
            NextEntry::Expanded(data) => self.replica.node().next_committed().map(|entry| {
                self.counters.count_delta(entry.data.len(), data.len());
                Entry { data, ..entry }
            }),
            NextEntry::Waiting => None,
            NextEntry::Disputed { index, query } => {
                self.dispute_entry(index, query, now);
                None
            }
        })
    }

    /// Replaces the delta entries in raft's appends to the members that are known to lack support. The transport
    /// protects those that are not known yet.
    pub(super) fn substitute_delta_entries<D: Disk>(&mut self, disk: &mut D) {
        if !self.replica.node_ref().is_leader() || !self.features.is_lacked_by_any(ClusterFeature::Deltas) {
            return;
        }
        let is_apply_idle = self.applier.is_idle();
        for mut message in self.replica.node().take_messages() {
            let lacks_support = self.features.supports(message.to, ClusterFeature::Deltas) == Some(false);
            if lacks_support && message.get_msg_type() == MessageType::MsgAppend {
                let (deltas, sources) = self.deltas_and_sources();
                if let Some(index) = deltas.substitute_in(&mut message, sources, is_apply_idle, disk) {
                    // No applied delta entry may follow the snapshot.
                    self.force_snapshot(index, index.max(self.deltas.last_applied));
                }
            }
            self.replica.node().send(message);
        }
    }
}
