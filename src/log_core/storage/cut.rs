//! Turns the state's changes into a checkpoint's input: which MVCC records are written, omitted and deleted.
//!
//! A compaction may remove a record before any checkpoint has stored it. If it is a put, it is never written. A
//! tombstone is written anyway: a checkpoint may leave deletions to the next one, and without its tombstone an older
//! record that is still stored would be live again after a restart.

use crate::mvcc::revision::Revision;
use crate::mvcc::window::RecentEventsSnapshot;
use crate::pages::{self, CheckpointInput, KeyVersionToStore, RecordId, StateMachineMetadata};
use crate::state::CheckpointChanges;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Records that compactions removed and the page file still holds.
#[derive(Default)]
pub struct PendingCompactionDeletes {
    /// Compacted MVCC records for the next checkpoint to delete.
    queued: Vec<RecordId>,
    /// Compacted MVCC records that the running checkpoint deletes; queued again if it aborts.
    in_flight: Vec<RecordId>,
    /// Compacted tombstones that the running checkpoint still writes; queued for deletion when it commits.
    tombstones: Vec<RecordId>,
    /// The queued or in-flight records, ascending, that a compaction in the last durable checkpoint removed. Only these
    /// can be deleted without storing newer changes: replaying the WAL may need the others.
    reclaimable: Vec<RecordId>,
}

impl PendingCompactionDeletes {
    /// How many compacted MVCC records wait for the next checkpoint to delete them.
    pub fn queued(&self) -> usize {
        self.queued.len()
    }

    /// Whether the running checkpoint deletes compacted records, or writes tombstones that the next one deletes.
    pub fn is_in_flight(&self) -> bool {
        !self.in_flight.is_empty() || !self.tombstones.is_empty()
    }

    /// Builds a checkpoint's input from `changes`. `stored` is the metadata of the last checkpoint.
    ///
    /// With `omit_tombstones` it skips the tombstones that compaction has removed, and in return deletes all compacted
    /// records at once. That can fit on a full disk where the tombstones of a mass deletion don't.
    pub fn cut(
        &mut self,
        changes: &CheckpointChanges,
        membership: Bytes,
        stored: &StateMachineMetadata,
        omit_tombstones: bool,
    ) -> CheckpointInput {
        let stored_main = stored.revision;
        let (mut deletes, mut omitted) = (std::mem::take(&mut self.queued), Vec::new());
        let mut deletes_all = false;
        for &(revision, is_tombstone) in &changes.removed {
            let id = record_id(revision);
            if revision.main <= stored_main {
                deletes.push(id);
            } else if is_tombstone && !omit_tombstones {
                self.tombstones.push(id);
            } else {
                deletes_all |= is_tombstone;
                omitted.push(id);
            }
        }
        // The stable sort merges the two sorted runs in linear time.
        deletes.sort();
        deletes.dedup();
        self.in_flight.clone_from(&deletes);
        if changes.compact_revision == stored.compact_revision {
            self.reclaimable.clone_from(&deletes);
        }
        let mut trees: BTreeMap<pages::TreeId, pages::TreeUpdates> = BTreeMap::new();
        for update in &changes.updates {
            let value = update.value.clone().map(Bytes::from);
            trees.entry(update.tree).or_default().insert(update.key.clone(), value);
        }
        let fields = StateMachineMetadata {
            revision: changes.revision,
            compact_revision: changes.compact_revision,
            applied_index: changes.applied_index,
            term: changes.applied_term,
            membership,
        };
        let records = new_records(changes.window.clone(), stored_main, changes.revision);
        CheckpointInput {
            records: Box::new(records.filter(move |record| omitted.binary_search(&record.id).is_err())),
            deletes,
            deletes_all,
            trees,
            ..CheckpointInput::new(fields, 0)
        }
    }

    /// Records that the running checkpoint committed without making the deletions in `remaining`.
    pub fn committed(&mut self, remaining: Vec<RecordId>) {
        self.queued = remaining;
        self.queued.append(&mut self.tombstones);
        self.queued.sort();
        self.reclaimable.clone_from(&self.queued);
        self.in_flight = Vec::new();
    }

    /// The compacted MVCC records that a checkpoint can delete without storing newer changes, in ascending order.
    pub fn reclaimable(&self) -> &[RecordId] {
        &self.reclaimable
    }

    /// Records that all of [`Self::reclaimable`] except `remaining` were deleted.
    pub fn reclaimed(&mut self, mut remaining: Vec<RecordId>) {
        remaining.sort_unstable();
        let is_deleted =
            |id: &RecordId| self.reclaimable.binary_search(id).is_ok() && remaining.binary_search(id).is_err();
        self.queued.retain(|id| !is_deleted(id));
        self.reclaimable = remaining;
    }

    /// Queues the running checkpoint's deletions again, after it aborted.
    pub fn aborted(&mut self) {
        self.queued = std::mem::take(&mut self.in_flight);
        self.tombstones = Vec::new();
    }
}

fn record_id(revision: Revision) -> RecordId {
    RecordId::new(revision.main, revision.sub)
}

/// The MVCC records in `window`, a snapshot of the recent events in memory, that the page store does not have yet.
pub fn new_records(
    window: RecentEventsSnapshot,
    stored_main: i64,
    through_main: i64,
) -> impl Iterator<Item = KeyVersionToStore> {
    let records = window.map_from(Revision::new(stored_main + 1, 0), |record, block| {
        let fields = record.fields();
        KeyVersionToStore {
            id: record_id(record.revision),
            tombstone: record.tombstone,
            key: block.slice_ref(fields.key),
            create_revision: fields.create_revision,
            version: fields.version,
            lease: fields.lease,
            value: block.slice_ref(fields.value),
        }
    });
    records.take_while(move |record| record.id.main <= through_main)
}
