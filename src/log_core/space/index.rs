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

    /// Gives the index the limit of releases up to 0.3.0, so that what fitted then still fits. `is_marked` is whether
    /// such a release has run on this directory. Otherwise only an inherited index that needs the limit gets it, as
    /// when this member replaces one that had it.
    pub(crate) fn keep_former_index_limit(&mut self, state: &State, budget: &MemoryBudget, is_marked: bool) {
        // An index that is 1/16 beyond its limit grew under a higher one, because writes are refused at the limit.
        // 0.4.0 raised NOSPACE for such an index, so the alarm does not show that it grew here.
        let is_far_beyond = charged_index_bytes(state, &self.memory) / 17 > self.memory.index_max / 16;
        if !is_marked && !is_far_beyond && !self.is_index_inherited(state) {
            return;
        }
        let permille = index_permille_of_former(state);
        let limits = budget.with_former_index_limit(permille).log_core;
        if is_marked || charged_index_bytes(state, &limits) < limits.index_max {
            self.former_index_permille = Some(permille);
        }
    }

    /// Warns if the index leaves no room for writes.
    pub(crate) fn log_index_overflow(&self, state: &State) {
        if let Some(overflow) = self.memory.index_overflow(charged_index_bytes(state, &self.memory)) {
            tracing::warn!("{overflow}");
        }
    }

    /// An index that exceeds its limit without the alarm was built under a higher one, as before a restart.
    fn is_index_inherited(&self, state: &State) -> bool {
        self.is_index_full(state) && !state.alarms().is_raised(AlarmType::Nospace)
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
        if let Some(permille) = self.former_index_permille {
            budget = budget.with_former_index_limit(permille);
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

/// What the index is charged for each 1000 bytes that releases up to 0.3.0 counted; at least 1000. Those releases
/// left out the allocator's rounding, the leases' references to their keys, and the room to delete. This function
/// visits every key.
fn index_permille_of_former(state: &State) -> usize {
    let held = index_bytes(state);
    let former = held - state.lessor().key_bytes() - state.keys().bytes() + state.keys().former_bytes();
    (with_room_to_delete(held, state) * 1000).div_ceil(former).max(1000)
}

/// How much of the tombstones that the last compaction kept does not count against a share of `index_max` bytes. They
/// take real memory, so the exemption is only enough for writes to resume; the next compaction then removes them.
fn exempt_index_bytes(state: &State, index_max: usize) -> usize {
    let (kept, margin) = (
        state.keys().kept_tombstone_bytes(),
        index_max / KEPT_TOMBSTONES_INDEX_MARGIN,
    );
    kept - kept.saturating_sub(margin).min(index_max - margin)
}
