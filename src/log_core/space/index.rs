//! What the index and the leases are charged against their share of the memory budget, and the limit of that share.

use super::StorageSpaceTracker;
use crate::budget::MemoryBudget;
use crate::limits::{KEPT_TOMBSTONES_INDEX_MARGIN, LEASE_BYTES};
use crate::memory::MemoryLimits;
use ringd_flow::WriteCost;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::limits::{DELETION_BYTES, WINDOW_SHARED_KEY_BYTES_MIN};
use ringd_state_machine::state::State;

impl StorageSpaceTracker {
    fn is_index_full(&self, state: &State) -> bool {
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

/// An estimate of the index's memory for deleted keys and for older revisions.
pub(super) fn index_history_bytes(state: &State) -> u64 {
    /// A revision in the list of a key.
    const REVISION_BYTES: usize = 16;
    let index = state.keys();
    let older = REVISION_BYTES * index.revisions().saturating_sub(index.keys());
    let key_bytes = index.bytes().saturating_sub(older) / index.keys().max(1);
    (older + key_bytes * index.keys().saturating_sub(index.live_keys())) as u64
}

/// The keys that one entry may delete, because memory holds their events until the next checkpoint. Small deletions
/// always pass, since they are the remedy.
pub(crate) fn deletable_keys(state: &State, memory: &MemoryLimits) -> usize {
    let room = (memory.entry_peak_max.saturating_sub(index_bytes(state))).max(memory.unstored_max as usize);
    let live_keys = state.keys().live_keys();
    if live_keys * (DELETION_BYTES + WINDOW_SHARED_KEY_BYTES_MIN) <= room {
        return usize::MAX;
    }
    let length = state.keys().live_key_bytes() / live_keys;
    room / (DELETION_BYTES
        + if length < WINDOW_SHARED_KEY_BYTES_MIN {
            length
        } else {
            0
        })
}

/// The keys that a write of this cost deletes at most.
pub(crate) fn deleted_keys(cost: WriteCost, state: &State) -> usize {
    match cost.revoked_lease {
        0 => cost.deleted_keys.min(state.keys().live_keys()),
        id => state.lessor().key_count(id),
    }
}

/// Whether apply would pause before the deletions of a write. A member refuses such a write, because the other members
/// usually have the same memory, and would all stop.
pub fn deletes_too_much(cost: WriteCost, state: &State, memory: &MemoryLimits) -> bool {
    deleted_keys(cost, state) > deletable_keys(state, memory)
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
