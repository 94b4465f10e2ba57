//! What the index and the leases are charged against their share of the memory budget, and the limit of that share.

use super::StorageSpaceTracker;
use crate::budget::MemoryBudget;
use crate::limits::{KEPT_TOMBSTONES_INDEX_MARGIN, LEASE_BYTES};
use crate::memory::MemoryLimits;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::limits::DELETION_BYTES;
use ringd_state_machine::state::State;

impl StorageSpaceTracker {
    pub(super) fn is_index_full(&self, state: &State) -> bool {
        charged_index_bytes(state, &self.memory) >= self.memory.index_max
    }

    /// Whether the index takes at least `percent` of its share of the memory budget.
    pub(super) fn index_reaches(&self, percent: usize, state: &State) -> bool {
        charged_index_bytes(state, &self.memory) / percent >= self.memory.index_max / 100
    }

    /// Warns if the index leaves no room for writes.
    pub(crate) fn log_index_overflow(&self, state: &State) {
        if let Some(overflow) = self.memory.index_overflow(charged_index_bytes(state, &self.memory)) {
            tracing::warn!("{overflow}");
        }
    }

    /// Whether the index was built under a higher limit, as before a restart. Writes are refused at the limit, so that
    /// holds for an index that exceeds it without the alarm, or by more than 1/16.
    fn is_index_inherited(&self, state: &State) -> bool {
        let is_far_beyond = charged_index_bytes(state, &self.memory) / 17 > self.memory.index_max / 16;
        is_far_beyond || self.is_index_full(state) && !state.alarms().is_raised(AlarmType::Nospace)
    }

    /// Takes the index's limit from `budget`. Returns that budget, adjusted so that the present index still fits.
    pub(crate) fn adopt_budget(&mut self, state: &State, budget: &MemoryBudget) -> MemoryBudget {
        let index_bytes = charged_index_bytes(state, &self.memory);
        let previous_max = if self.is_index_inherited(state) {
            usize::MAX
        } else {
            self.memory.index_max
        };
        let mut budget = budget.keeping_index(index_bytes, previous_max);
        if index_bytes < previous_max {
            budget = budget.with_inherited_index(index_bytes);
        }
        self.memory = budget.log_core;
        budget
    }
}

/// The memory used by keys, their revisions and leases.
pub(crate) fn index_bytes(state: &State) -> usize {
    let leases = state.lessor().len() * LEASE_BYTES + state.lessor().key_bytes();
    state.keys().bytes() + leases + state.quotas().bytes() + state.standby().bytes()
}

/// The bytes that count against the index's share of the memory budget.
pub(crate) fn charged_index_bytes(state: &State, memory: &MemoryLimits) -> usize {
    charged_within(state, memory.index_max)
}

/// The bytes that count against a share of `index_max`.
pub(super) fn charged_within(state: &State, index_max: usize) -> usize {
    with_room_to_delete(index_bytes(state) - exempt_index_bytes(state, index_max), state)
}

/// The charge for an index of `held` bytes. One entry can delete all keys, and is applied whole. The budget allows for
/// twice the share at that peak. So an index of short keys, whose deletion takes more memory than the index itself, is
/// charged half of its peak.
fn with_room_to_delete(held: usize, state: &State) -> usize {
    let deletion = state.keys().live_keys() * DELETION_BYTES + state.keys().live_key_bytes();
    held.max(held.midpoint(deletion))
}

/// How much of the tombstones that the last compaction kept does not count against a share of `index_max` bytes. They
/// take real memory, so the exemption is only enough for writes to resume; the next compaction then removes them.
fn exempt_index_bytes(state: &State, index_max: usize) -> usize {
    let kept = state.keys().kept_tombstone_bytes();
    let margin = index_max / KEPT_TOMBSTONES_INDEX_MARGIN;
    kept - kept.saturating_sub(margin).min(index_max - margin)
}
