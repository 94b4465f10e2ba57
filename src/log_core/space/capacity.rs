//! Measures the member's [`Capacity`].
//!
//! The quota counts data, not the file: each record's key, its value as it is stored, and a few bytes. That is less
//! than etcd needs for the record. Padding, free pages and what readers pin concern only the disk.

use super::admission::{Capacity, Limit, NEGLIGIBLE_BYTES, Role};
use super::index::{charged_index_bytes, deletable_keys, index_history_bytes};
use super::{LimitScope, StorageSpaceTracker, has_margin, margin_start};
use crate::checkpoint::CheckpointScheduler;
use crate::consensus::replica::Replica;
use crate::limits::STANDBY_INDEX_REFUSAL_PERCENT;
use ringd_injected_bugs::is_injected;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::state::State;
use ringd_state_machine::state::quota::LEASE_BYTES;
use ringd_storage::pages::RecordTotals;
use std::time::Duration;

/// What an empty store counts, which is the size of etcd's.
const EMPTY_BYTES: u64 = 20 << 10;
/// History has brought a limit near if it takes this part (1/N) of the limit.
pub(super) const HISTORY_PART_MIN: u64 = 16;
/// The part (1/N) of etcd's quota that is left for the free pages of its file, which count against it.
const ETCD_FREE_PAGES_PART: u64 = 4;

/// The parts of the log core that take space.
#[derive(Clone, Copy)]
pub(crate) struct SpaceFacts<'a> {
    pub replica: &'a Replica,
    pub state: &'a State,
    pub checkpoints: &'a CheckpointScheduler,
}

impl SpaceFacts<'_> {
    pub(super) fn is_voter(self) -> bool {
        let node = self.replica.node_ref();
        node.conf_state().voters.contains(&node.id())
    }
}

/// The bytes that count against the quota. The changes that await a checkpoint count uncompressed.
pub(crate) fn data_bytes(state: &State, checkpoints: &CheckpointScheduler) -> u64 {
    let metadata = state.lessor().len() * LEASE_BYTES + state.accounts().stored_bytes();
    EMPTY_BYTES + metadata as u64 + checkpoints.store().totals.stored_bytes + checkpoints.unstored_growth()
}

/// The newest versions of the live keys. The index knows only uncompressed sizes, so this is an upper bound on their
/// part of [`data_bytes`].
fn live_bytes(state: &State) -> u64 {
    let keys = state.keys();
    (keys.live_key_bytes() + keys.live_value_bytes()) as u64 + RecordTotals::RECORD_BYTES * keys.live_keys() as u64
}

/// The same bound for all other records.
pub(super) fn history_bytes(state: &State, checkpoints: &CheckpointScheduler) -> u64 {
    (checkpoints.store().totals.plain_bytes + checkpoints.unstored_growth()).saturating_sub(live_bytes(state))
}

impl StorageSpaceTracker {
    /// What is left for writes, after the `pending_bytes` that are in flight.
    pub(crate) fn capacity(&self, facts: SpaceFacts<'_>, pending_bytes: u64, now: Duration) -> Capacity {
        let SpaceFacts { state, checkpoints, .. } = facts;
        let readable = state.readable();
        let is_compacted = readable.revision <= readable.compact_revision;
        let may_compact = self.history.is_disposable() && !is_compacted;
        let mut capacity = Capacity {
            role: Role::Voter,
            deletable_keys: deletable_keys(state, &self.memory),
            disk: self.disk_capacity(facts, pending_bytes, now),
            quota: Limit::NONE,
            creations: Limit::NONE,
            index: Limit::NONE,
            has_alarm: state.alarms().is_raised(AlarmType::Nospace),
            needs_revision: is_compacted && state.keys().keys() > 0 && state.keys().live_keys() == 0,
        };
        if self.scopes.index == LimitScope::Cluster {
            let used = charged_index_bytes(state, &self.memory);
            capacity.index = Limit::new(self.memory.index_max as u64, used as u64);
        }
        if !facts.is_voter() {
            let member_id = facts.replica.identity().member_id;
            capacity.role = Role::Learner(self.report(member_id, state, checkpoints).lacks);
        } else if state.standby().has_source() {
            capacity.role = Role::Standby;
            capacity.index.max = (capacity.index.max / 100).saturating_mul(STANDBY_INDEX_REFUSAL_PERCENT as u64);
            return capacity;
        }
        if may_compact || state.compaction_target().is_some() {
            capacity.index.history = index_history_bytes(state);
        }
        if let Some(max) = self.quota_bytes.filter(|_| self.scopes.quota == LimitScope::Cluster) {
            let used = data_bytes(state, checkpoints);
            let history = history_bytes(state, checkpoints);
            capacity.quota = Limit::new(max, used);
            if !is_injected!(OutrunsCheckpoint) {
                capacity.quota.unstored = checkpoints.unstored_growth();
                capacity.quota.history = history * u64::from(may_compact || checkpoints.is_compacting(state));
            }
            if self.history.is_disposable() {
                // Compressed history hides how much data is live. Half of the margin stays free even so.
                let live_min = used.saturating_sub(history);
                let live_max = used.min(live_bytes(state));
                let live = live_min.max(live_max.saturating_sub((max - margin_start(max)) / 2));
                capacity.creations = Limit::new(margin_start(max), live);
            }
            // Writes wait for this limit only if they outrun the compaction that it has begun.
            if let Some(etcd) = self.quota_of_etcd(facts).filter(|_| may_compact)
                && etcd.used >= etcd.max
                && history >= 2 * max / HISTORY_PART_MIN
                && used < max
            {
                capacity.quota = etcd;
            }
        }
        capacity
    }

    /// The quota as a voter that runs etcd counts it, while history takes a good part of it. That voter compresses
    /// nothing, and would raise NOSPACE for all. Its quota is only presumed, so this limit makes writes wait, and
    /// does not refuse them.
    pub(super) fn quota_of_etcd(&self, facts: SpaceFacts<'_>) -> Option<Limit> {
        let SpaceFacts { state, checkpoints, .. } = facts;
        let max = self.quota_bytes.filter(|_| self.scopes.has_etcd_voter)?;
        let used = checkpoints.uncompressed_size(state);
        (history_bytes(state, checkpoints) >= max / HISTORY_PART_MIN).then_some(Limit {
            history: used,
            ..Limit::new(max - max / ETCD_FREE_PAGES_PART, used)
        })
    }

    /// Whether the data is near the quota, and the growth at which a checkpoint is to show its stored size: half of
    /// what the stored data leaves.
    pub(crate) fn quota_pressure(&self, state: &State, checkpoints: &CheckpointScheduler) -> (bool, Option<u64>) {
        let Some(max) = self.quota_bytes.filter(|_| !state.standby().has_source()) else {
            return (false, None);
        };
        let used = data_bytes(state, checkpoints);
        let left = max.checked_sub(used - checkpoints.unstored_growth());
        (
            !has_margin(used, max),
            left.map(|left| (left / 2).max(NEGLIGIBLE_BYTES)),
        )
    }
}
