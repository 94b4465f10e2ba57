//! The replicated state of a standby cluster and of fences (safety rules 49 to 51).
//!
//! A *standby cluster* follows a source: a replicator appends batches of the source's changes, and apply refuses every
//! other write. A *fence* makes a source refuse the writes to all keys, or to some prefixes, for one destination.
//!
//! Each change of this state is conditional on the *epoch*, which is the log index of the previous change. Batches name
//! the epoch too, so a change displaces the replicator and voids whatever else is in flight. A cluster that has neither
//! a source nor a fence is in the default state, epoch included: a member that has run as etcd in between must agree.
//!
//! The feature `standby-cluster` is gated like the quotas, with `standbyCluster` in each member's JSON and the entry
//! field `standby`. The first use also counts a member that is down as a supporter if the feature is on in the log.
//!
//! * **A batch** has a number within its epoch, so it applies once and in order. Up to 16 are in flight. It holds
//!   encoded changes, or a part of them: records with their own revisions, leases, users and a compaction. Parts are
//!   stored until the last one arrives. Apply verifies all records first, and then writes them in slices.
//! * **Copied fences** have an entry of their own, which keeps the epoch and needs the feature `copied-fences` on every
//!   member. 0.2.0 enforces the stored result, so such a member that is added later gets a snapshot in place of the
//!   entry.
//! * **Allowances over quotas** are reset when the cluster opens, if all members support `allowance-reset`. Until then
//!   they are meaningless: a quota is copied apart from the writes, so keys seem to be created in a full prefix.
//! * **Space** is decided when a batch is proposed, because under NOSPACE apply refuses every batch. A full member
//!   still proposes one that compacts or puts nothing, and the replicator adds the source's last compaction to a
//!   refused one. A member raises the alarm only if its index is 40 % beyond its share.
//! * **Revisions have gaps** with prefixes, and after a bump. A bump leaves a marker, which keeps the revision in
//!   etcd's database format.

mod check;
mod cluster_id;
pub(super) mod encoded;
pub(super) mod error;
mod fence;
mod stored;

pub(super) use check::ChangesCheck;
pub use cluster_id::ClusterIdPrefix;
pub use error::StandbyError;
pub use fence::{covers, normalize_prefixes};
pub use stored::{decode_standby, stored_role};

use crate::limits::standby::{STANDBY_CHANGES_BYTES_MAX, STANDBY_PARTS_MAX, STANDBY_PREFIXES_MAX, STANDBY_SILENCE_MAX};
use crate::mvcc::freshness::Freshness;
use crate::mvcc::record::KeyValueView;
use crate::state_table::ClusterRole;
use bytes::Bytes;
use ringd_disk::crc::crc32c_append;
use ringd_proto::etcdserverpb::{InternalRaftRequest, InternalStandbyRequest, LeaseCheckpointRequest};
use ringd_proto::ringdpb::{Fence, StandbyAppendRequest, StandbyChangeRequest, StandbySource, StandbyState};
use std::time::Duration;

/// The log entry of a change. Without a change it only names `supporters`.
pub fn change_entry(change: Option<StandbyChangeRequest>, supporters: Vec<u64>) -> InternalRaftRequest {
    entry(InternalStandbyRequest {
        change,
        supporters,
        ..Default::default()
    })
}

/// The log entry of a client's change, with the members that support the feature `allowance-reset`.
pub fn resetting_change_entry(
    change: StandbyChangeRequest,
    supporters: Vec<u64>,
    allowance_resetters: Vec<u64>,
) -> InternalRaftRequest {
    entry(InternalStandbyRequest {
        change: Some(change),
        supporters,
        allowance_resetters,
        append: None,
    })
}

/// The log entry of a replicator's batch.
pub fn append_entry(append: StandbyAppendRequest) -> InternalRaftRequest {
    entry(InternalStandbyRequest {
        append: Some(append),
        ..Default::default()
    })
}

/// Like the entry of a quota, it has an empty lease checkpoint, which is all that etcd and older releases see.
fn entry(request: InternalStandbyRequest) -> InternalRaftRequest {
    InternalRaftRequest {
        lease_checkpoint: Some(LeaseCheckpointRequest::default()),
        standby: Some(Box::new(request)),
        ..Default::default()
    }
}

/// Continues the running checksum of a standby cluster's records with one more. A deletion has version 0.
pub fn extend_digest(digest: u32, sub: u32, record: &KeyValueView<'_>) -> u32 {
    let numbers = [
        record.mod_revision,
        sub.into(),
        record.create_revision,
        record.version,
        record.lease,
        record.key.len() as i64,
        record.value.len() as i64,
    ];
    let numbers = numbers.map(i64::to_le_bytes);
    let parts = [numbers.as_flattened(), record.key, record.value];
    parts.into_iter().fold(digest, crc32c_append)
}

/// A cluster's source, if it is a standby cluster, and its fences.
#[derive(Debug, Default)]
pub struct StandbyTracker {
    state: StandbyState,
    /// The parts of changes that did not fit in one batch, until the last one arrives.
    parts: Vec<Bytes>,
    part_bytes: usize,
    /// The index of the last entry that left the cluster in the default state; 0 if there was none.
    ended_at: u64,
    has_changed: bool,
    /// How many parts the page file has, and how many of those are still among `parts`.
    stored_parts: usize,
    unchanged_parts: usize,
    freshness: Freshness,
}

impl StandbyTracker {
    pub fn state(&self) -> &StandbyState {
        &self.state
    }

    /// Whether the cluster has a source or a fence.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.state.epoch != 0
    }

    /// While the cluster has neither a source nor a fence: the last index whose entry only a member that knows standby
    /// clusters applies correctly.
    pub(super) fn ended_at(&self) -> u64 {
        self.ended_at
    }

    /// The memory of the parts that wait for their last one.
    pub fn bytes(&self) -> usize {
        self.part_bytes
    }

    pub fn role(&self) -> ClusterRole {
        match &self.state.source {
            Some(source) if source.is_copying => ClusterRole::Copying,
            Some(_) => ClusterRole::Standby,
            None if self.whole_fence().is_some() => ClusterRole::Fenced,
            None => ClusterRole::Open,
        }
    }

    pub fn freshness(&self) -> &Freshness {
        &self.freshness
    }

    /// Whether all keys may be stale (safety rule 70).
    pub fn is_stale(&self, now: Duration) -> bool {
        self.freshness.is_stale(self.role(), || now)
    }

    pub(super) fn confirm_following(&mut self, now: Duration) {
        self.freshness.follows_until = now + STANDBY_SILENCE_MAX;
    }

    /// Views share the prefixes, so they are collected only when the fences change.
    fn share_fenced_prefixes(&mut self) {
        let prefixes = Vec::from_iter(self.fenced_prefixes().cloned());
        self.freshness.fenced_prefixes = (!prefixes.is_empty()).then(|| prefixes.into());
    }

    /// Whether this is a standby cluster.
    #[inline]
    pub fn has_source(&self) -> bool {
        self.state.source.is_some()
    }

    /// Whether any key is fenced.
    pub fn has_fence(&self) -> bool {
        !self.state.fences.is_empty()
    }

    /// The fence of all keys, if there is one.
    pub(super) fn whole_fence(&self) -> Option<&Fence> {
        self.state.fences.iter().find(|fence| fence.prefixes.is_empty())
    }

    pub(super) fn source_mut(&mut self) -> Option<&mut StandbySource> {
        self.has_changed = true;
        self.state.source.as_mut()
    }

    /// Records what the process that takes over a standby cluster leaves for the next one.
    pub(super) fn record_takeover(&mut self, change: &StandbyChangeRequest) {
        let Some(source) = self.source_mut() else { return };
        source.is_vacant = change.vacates;
        if change.fence_id != 0 {
            source.fence_id = change.fence_id;
        }
    }

    /// Makes this a standby cluster, or ends that. Either replaces a fence of all keys.
    pub(super) fn set_source(&mut self, source: Option<StandbySource>) {
        self.state.source = source;
        self.state.fences.retain(|fence| !fence.prefixes.is_empty());
    }

    /// Adds a fence, or replaces that of its destination.
    pub(super) fn set_fence(&mut self, fence: Fence) -> Result<(), StandbyError> {
        let others = || (self.state.fences.iter()).filter(|other| other.destination_id != fence.destination_id);
        // A fence of all keys may follow fences of prefixes: it moves the rest.
        let overlaps = |other: &&Fence| {
            let is_below = |one: &Fence, other: &Fence| one.prefixes.iter().any(|key| covers(&other.prefixes, key));
            other.prefixes.is_empty()
                || !fence.prefixes.is_empty() && (is_below(&fence, other) || is_below(other, &fence))
        };
        if let Some(other) = others().find(overlaps) {
            return Err(StandbyError::OtherDestination(other.destination_id));
        }
        if others().map(|other| other.prefixes.len()).sum::<usize>() + fence.prefixes.len() > STANDBY_PREFIXES_MAX {
            return Err(StandbyError::Invalid("too many prefixes are fenced"));
        }
        self.remove_fence(fence.destination_id);
        self.state.fences.push(fence);
        Ok(())
    }

    /// Gives a standby cluster the fences of its source's prefixes, by the entry at `index`.
    pub(super) fn copy_fences(&mut self, fences: &[Fence], index: u64) -> Result<(), StandbyError> {
        if !self.has_source() {
            return Err(StandbyError::NotStandby);
        }
        let mut copy = StandbyTracker::default();
        for fence in fences {
            let prefixes = normalize_prefixes(&fence.prefixes)?;
            if prefixes.is_empty() {
                return Err(StandbyError::Invalid("only fences of prefixes are copied"));
            }
            copy.set_fence(Fence { prefixes, ..*fence })?;
        }
        self.state.fences = copy.state.fences;
        self.state.fences_copied_at = index;
        self.share_fenced_prefixes();
        self.has_changed = true;
        Ok(())
    }

    /// An index after which no entry has copied fences.
    pub fn fences_copied_until(&self) -> u64 {
        self.state.fences_copied_at.max(self.ended_at)
    }

    pub(super) fn remove_fence(&mut self, destination_id: u64) {
        self.state.fences.retain(|fence| fence.destination_id != destination_id);
    }

    /// Concludes the change at `index`: starts a new epoch, in which no batch has been applied.
    pub(super) fn conclude_change(&mut self, index: u64) {
        let is_active = self.state.source.is_some() || !self.state.fences.is_empty();
        if self.is_active() && !is_active {
            self.ended_at = index;
            self.state.fences_copied_at = 0;
        }
        self.has_changed |= self.is_active() || is_active;
        self.state.epoch = if is_active { index } else { 0 };
        self.state.source.iter_mut().for_each(|source| source.sequence = 0);
        self.share_fenced_prefixes();
        self.clear_parts();
    }

    /// Keeps a part of changes that the next batch continues.
    pub(super) fn add_part(&mut self, part: &[u8]) -> Result<(), StandbyError> {
        if self.parts.len() >= STANDBY_PARTS_MAX || self.part_bytes + part.len() > STANDBY_CHANGES_BYTES_MAX {
            return Err(StandbyError::Invalid("the changes are too large"));
        }
        // Copied, because the entry may be a slice of a much larger buffer.
        self.parts.push(Bytes::copy_from_slice(part));
        self.part_bytes += part.len();
        Ok(())
    }

    /// The changes that end with `last`.
    pub(super) fn joined_with(&self, last: &Bytes) -> Bytes {
        if self.parts.is_empty() {
            return last.clone();
        }
        let mut joined = Vec::with_capacity(self.part_bytes + last.len());
        (self.parts.iter().chain([last])).for_each(|part| joined.extend_from_slice(part));
        joined.into()
    }

    pub(super) fn clear_parts(&mut self) {
        (self.parts, self.part_bytes, self.unchanged_parts) = (Vec::new(), 0, 0);
    }
}
