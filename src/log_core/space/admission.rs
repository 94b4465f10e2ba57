//! Checks writes against the member's space, when they are proposed and when they are applied.

use super::nospace::WriteSpaceVerdict;
use super::{LimitScope, StorageSpaceTracker};
use crate::checkpoint::CheckpointScheduler;
use crate::consensus::replica::Replica;
use crate::limits::{STANDBY_INDEX_ALARM_PERCENT, STANDBY_INDEX_REFUSAL_PERCENT, UNBLOCKING_PUT_BYTES_MAX};
use crate::mailbox::profile::SpaceShortage;
use bytes::Bytes;
use ringd_flow::WriteCost;
use ringd_injected_bugs::is_injected;
use ringd_proto::etcdserverpb::{AlarmType, InternalRaftRequest};
use ringd_proto::interval::RangeEnd;
use ringd_state_machine::mvcc::index::NEWEST;
use ringd_state_machine::state::entry::decode_entry;
use ringd_state_machine::state::outcome::Outcome;
use ringd_state_machine::state::{State, quota};
use ringd_storage::wal;
use std::time::Duration;

/// The parts of the log core that take space.
#[derive(Clone, Copy)]
pub(crate) struct SpaceFacts<'a> {
    pub replica: &'a Replica,
    pub state: &'a State,
    pub checkpoints: &'a CheckpointScheduler,
}

impl SpaceFacts<'_> {
    /// Only a voter raises NOSPACE (safety rule 29): the alarm stops all writes, and no write depends on a learner or
    /// on a member that is joining.
    fn may_raise_nospace(self) -> bool {
        let node = self.replica.node_ref();
        node.conf_state().voters.contains(&node.id())
    }
}

/// The state before a write that apply has begun.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppliedWrite {
    previous_revision: i64,
    was_index_full: bool,
}

impl StorageSpaceTracker {
    /// Checks that disk, quota and memory budget have space for the entry `payload`, which follows `pending_bytes` of
    /// other proposals. Nothing is reserved, so the proposal may end in any way.
    pub(crate) fn admit_write(
        &mut self,
        payload: &Bytes,
        cost: WriteCost,
        pending_bytes: usize,
        facts: SpaceFacts<'_>,
        now: Duration,
    ) -> WriteSpaceVerdict {
        if !self.volumes_can_hold(payload.len(), cost, pending_bytes, facts) {
            return WriteSpaceVerdict::Refused;
        }
        if cost.stored_bytes == 0 {
            return WriteSpaceVerdict::Accepted;
        }
        let SpaceFacts {
            replica,
            state,
            checkpoints,
        } = facts;
        let bytes = pending_bytes + cost.stored_bytes.max(payload.len());
        self.check_wal(bytes as u64, replica.wal_ref(), checkpoints, now);
        if facts.may_raise_nospace() {
            self.admit_at_voter(payload, cost, replica.wal_ref(), state, checkpoints, now)
        } else if self
            .report(replica.identity().member_id, state, checkpoints)
            .lacks
            .is_none()
        {
            WriteSpaceVerdict::Accepted
        } else {
            WriteSpaceVerdict::Refused
        }
    }

    /// A write that would store nothing raises no alarm (safety rule 55). It is proposed, and so gets its own result,
    /// unless the member is full already.
    fn admit_at_voter(
        &mut self,
        payload: &Bytes,
        cost: WriteCost,
        wal: &wal::Writer,
        state: &State,
        checkpoints: &CheckpointScheduler,
        now: Duration,
    ) -> WriteSpaceVerdict {
        if state.standby().has_source() {
            return self.admit_in_standby(payload, wal, state);
        }
        if self.is_quorum_full(wal) && !unblocks_compaction(cost.stored_bytes, state) {
            return WriteSpaceVerdict::Refused;
        }
        let is_index_full = self.is_index_full(state) && !unblocks_compaction(cost.stored_bytes, state);
        let lack = |bytes| self.lack(bytes, is_index_full, state, checkpoints);
        let lacks = lack(cost.stored_bytes);
        if lacks.is_some() && !state.alarms().is_raised(AlarmType::Nospace) {
            // A write that copies stored values may exceed the quota many times over, so it is taken to succeed.
            let copies_values = WriteCost::storing(cost.stored_bytes).is_costly(payload.len());
            match forecast_bytes(payload, state) {
                None if copies_values => {}
                // If the forecast is unknown or wrong, the next check finds the member full.
                bytes if lack(bytes.unwrap_or(0)).is_none() => return WriteSpaceVerdict::Accepted,
                Some(0) => return WriteSpaceVerdict::Refused,
                _ => {}
            }
        }
        self.conclude(lacks, state, checkpoints, now)
    }

    /// Whether the writes in flight, which store up to `bytes`, may reach the quota. The next write then waits for
    /// their outcome: if they store nothing, it must raise no alarm (safety rule 55).
    pub(crate) fn may_be_filled_by(&self, bytes: usize, facts: SpaceFacts<'_>) -> bool {
        bytes > 0 && self.lack(bytes, false, facts.state, facts.checkpoints).is_some()
    }

    /// Whether the writes since the last cut have taken half of the quota that was left. Further writes then wait for
    /// the checkpoint that is running or due: it may free so much that an alarm would stop the cluster in vain.
    pub(crate) fn awaits_checkpoint(&self, facts: SpaceFacts<'_>) -> bool {
        let lacks = |bytes| self.lack(bytes, false, facts.state, facts.checkpoints).is_some();
        let bytes = facts.checkpoints.growth_beside_checkpoint(facts.state) as usize;
        bytes > 0 && lacks(bytes) && !lacks(0) && !is_injected!(OutrunsCheckpoint)
    }

    /// A full standby cluster accepts only the batches that free space.
    fn admit_in_standby(&self, payload: &Bytes, wal: &wal::Writer, state: &State) -> WriteSpaceVerdict {
        let is_full = self.is_quorum_full(wal)
            || self.scopes.index == LimitScope::Cluster && self.index_reaches(STANDBY_INDEX_REFUSAL_PERCENT, state);
        let mut request = InternalRaftRequest::default();
        if !is_full || decode_entry(payload, &mut request).is_ok() && state.is_shrinking_batch(&request) {
            WriteSpaceVerdict::Accepted
        } else {
            WriteSpaceVerdict::Refused
        }
    }

    /// Notes that apply begins an entry which costs at most `quota_bytes`.
    pub(crate) fn begin_write(&mut self, request: &InternalRaftRequest, quota_bytes: usize, state: &State) {
        assert!(self.applying.is_none(), "rule 55: the previous write was not checked");
        let was_index_full = if state.standby().has_source() {
            self.index_reaches(STANDBY_INDEX_ALARM_PERCENT, state) && !state.is_shrinking_batch(request)
        } else {
            self.is_index_full(state) && !unblocks_compaction(quota_bytes, state)
        };
        self.applying = Some(AppliedWrite {
            previous_revision: state.readable().revision,
            was_index_full,
        });
    }

    /// Ends an applied entry. Returns whether it was a write that has filled this member, which must then raise
    /// NOSPACE. The write's proposer may have a larger quota or memory budget.
    pub(crate) fn is_filled_by(
        &mut self,
        request: &InternalRaftRequest,
        outcome: &Outcome,
        facts: SpaceFacts<'_>,
        now: Duration,
    ) -> bool {
        let Some(write) = self.applying.take() else {
            return false;
        };
        let has_stored = outcome.revision > write.previous_revision || quota::stores_metadata(request);
        let is_stored = outcome.result.is_ok() && has_stored;
        if !is_stored || !facts.may_raise_nospace() || self.is_disk_full(facts.replica.wal_ref()) {
            return false;
        }
        let lacks = self.lack(0, write.was_index_full, facts.state, facts.checkpoints);
        self.conclude(lacks, facts.state, facts.checkpoints, now) == WriteSpaceVerdict::Exhausted
    }

    /// The shortage that keeps the cluster from storing `bytes` more.
    fn lack(
        &self,
        bytes: usize,
        is_index_full: bool,
        state: &State,
        checkpoints: &CheckpointScheduler,
    ) -> Option<SpaceShortage> {
        let has_quota = self.scopes.quota == LimitScope::Cluster && !state.standby().has_source();
        match self.quota_bytes.filter(|_| has_quota) {
            Some(quota) if checkpoints.charged_size() + bytes as u64 >= quota => Some(SpaceShortage::Quota),
            _ => (is_index_full && self.scopes.index == LimitScope::Cluster).then_some(SpaceShortage::Index),
        }
    }
}

/// The bytes that the entry `payload` would store; `None` if that is unknown. See [`State::forecast_bytes`].
fn forecast_bytes(payload: &Bytes, state: &State) -> Option<usize> {
    let mut request = InternalRaftRequest::default();
    decode_entry(payload, &mut request).ok()?;
    state.forecast_bytes(&request)
}

/// Whether the request is a small put into a store that holds only the tombstones of its compact revision. Only a
/// compaction at a later revision removes them, and with no key left to delete, only a put creates that revision.
fn unblocks_compaction(quota_bytes: usize, state: &State) -> bool {
    let readable = state.readable();
    let index = state.keys();
    (quota::LEASE_BYTES + 1..=UNBLOCKING_PUT_BYTES_MAX).contains(&quota_bytes)
        && readable.revision == readable.compact_revision
        && index.keys() > 0
        && index.count(b"", RangeEnd::from_request(b"\0"), NEWEST).0 == 0
}

/// Whether an entry is a compaction or an alarm request. Operators need those to recover from a full disk, so they are
/// accepted however many other entries wait for space.
pub(crate) fn is_remedy(payload: &Bytes) -> bool {
    let mut request = InternalRaftRequest::default();
    decode_entry(payload, &mut request).is_ok() && (request.compaction.is_some() || request.alarm.is_some())
}
