//! Turns the state's changes into a checkpoint's input: which MVCC records are written, omitted and deleted.
//!
//! A compaction may remove a record before any checkpoint has stored it. If it is a put, it is never written. A
//! tombstone is written anyway: a checkpoint may leave deletions to the next one, and without its tombstone an older
//! record that is still stored would be live again after a restart.
//!
//! On a full disk every second attempt omits these tombstones too, and in return makes all deletions in one commit.

use crate::limits::{CHECKPOINT_DELETES_MAX, CHECKPOINT_REMOVED_MAX};
use bytes::Bytes;
use ringd_state_machine::mvcc::index::NEWEST;
use ringd_state_machine::mvcc::removed::{RemovedRecord, RemovedRecords};
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::window::EventWindowSnapshot;
use ringd_state_machine::state::{CheckpointChanges, State};
use ringd_storage::limits::pages::DELETE_READS;
use ringd_storage::pages::{self, CheckpointInput, IsSuperseded, KeyVersionToStore, RecordId, StateMachineMetadata};
use std::collections::BTreeMap;

/// Records that compactions removed and the page file still holds.
#[derive(Default)]
pub(crate) struct PendingCompactionDeletes {
    /// Compacted MVCC records that no durable checkpoint has deleted.
    queued: RemovedRecords,
    /// The end of the prefix of the records that the running checkpoint deletes; `None` if it deletes nothing.
    in_flight_end: Option<Revision>,
    /// Compacted tombstones that the running checkpoint still writes; queued for deletion when it commits.
    tombstones: RemovedRecords,
    /// The queued records that a compaction in the last durable checkpoint removed. Only these can be deleted without
    /// storing newer changes: replaying the WAL may need the others.
    reclaimable: RemovedRecords,
    /// The compacted records that the last durable checkpoint may still hold, which exports leave out.
    in_checkpoint: RemovedRecords,
    /// Whether the last checkpoint left some of its deletions to the next.
    has_remainder: bool,
    /// The compact revision at which the queue was last short.
    queued_since: i64,
    /// The compact revision at which records were last added to the queue.
    queued_until: i64,
}

impl PendingCompactionDeletes {
    /// `stored` are the compacted records that startup has found in the page file.
    pub(super) fn new(stored: RemovedRecords) -> PendingCompactionDeletes {
        PendingCompactionDeletes {
            in_checkpoint: stored,
            ..PendingCompactionDeletes::default()
        }
    }

    /// The compacted records that the last durable checkpoint may still hold.
    pub(super) fn in_checkpoint(&self) -> &RemovedRecords {
        &self.in_checkpoint
    }

    /// How many compacted MVCC records wait for a checkpoint to delete them.
    pub(super) fn queued(&self) -> usize {
        self.queued.len()
    }

    /// Whether a record up to this revision waits for deletion.
    pub(super) fn has_queued_through(&self, main: i64) -> bool {
        self.queued.iter().next().is_some_and(|(first, _)| first.main <= main)
    }

    /// Whether a compaction has added records before those of an earlier one were deleted. Deleting is then not paced.
    pub(super) fn is_behind(&self) -> bool {
        // Before the first compaction, the compact revision is -1.
        self.queued_since.max(0) < self.queued_until
    }

    /// Whether the queued deletions are worth a checkpoint of their own.
    pub(super) fn needs_checkpoint(&self) -> bool {
        self.queued.len() >= CHECKPOINT_REMOVED_MAX || self.has_remainder
    }

    /// Builds a checkpoint's input from `changes`. `stored` is the metadata of the last checkpoint. Only the removed
    /// records that the page file does not have stay in `changes`, for a retry.
    ///
    /// With `omit_tombstones` it skips the tombstones that compaction has removed, and in return deletes all compacted
    /// records at once. That can fit on a full disk where the tombstones of a mass deletion don't.
    pub(super) fn cut(
        &mut self,
        changes: &mut CheckpointChanges,
        membership: Bytes,
        stored: &StateMachineMetadata,
        omit_tombstones: bool,
        is_disk_full: bool,
    ) -> CheckpointInput {
        let stored_main = stored.revision;
        let unstored = changes.removed.split_off(Revision::new(stored_main + 1, 0));
        if self.queued.len() < CHECKPOINT_REMOVED_MAX {
            self.queued_since = changes.compact_revision;
        }
        if !changes.removed.is_empty() {
            self.queued_until = changes.compact_revision;
        }
        self.queued.append(std::mem::replace(&mut changes.removed, unstored));
        let mut omitted = Vec::new();
        let mut deletes_all = false;
        for (revision, is_tombstone) in changes.removed.iter() {
            if is_tombstone && !omit_tombstones {
                self.tombstones.extend([(revision, is_tombstone)]);
            } else {
                deletes_all |= is_tombstone;
                omitted.push(record_id(revision));
            }
        }
        if changes.compact_revision == stored.compact_revision {
            self.reclaimable = self.queued.clone();
        }
        // The limit exceeds the number of new records, so that the queue can drain.
        let deletes_max = if deletes_all || is_disk_full || self.queued.len() <= CHECKPOINT_DELETES_MAX {
            usize::MAX
        } else {
            CHECKPOINT_DELETES_MAX + 2 * changes.window.scan(Revision::new(stored_main + 1, 0)).count()
        };
        let deletes = record_ids(&self.queued, deletes_max);
        self.in_flight_end = deletes.last().map(|last| revision(last.next()));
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
            delete_reads_max: (!deletes_all && !is_disk_full && !self.is_behind()).then_some(DELETE_READS),
            urgent: is_disk_full,
            trees,
            ..CheckpointInput::new(fields, 0)
        }
    }

    /// Records that the running checkpoint committed without making its last deletions, `remaining`.
    pub(super) fn committed(&mut self, remaining: &[RecordId]) {
        if let Some(end) = self.in_flight_end.take() {
            self.queued = self.queued.split_off(remaining.first().copied().map_or(end, revision));
        }
        self.has_remainder = !self.queued.is_empty();
        self.queued.append(std::mem::take(&mut self.tombstones));
        self.in_checkpoint = self.queued.clone();
        self.reclaimable = self.queued.clone();
    }

    /// Whether a checkpoint can delete any records without storing newer changes.
    pub(super) fn has_reclaimable(&self) -> bool {
        !self.reclaimable.is_empty()
    }

    /// The compacted MVCC records that a checkpoint can delete without storing newer changes, in ascending order.
    pub(super) fn reclaimable(&self) -> Vec<RecordId> {
        record_ids(&self.reclaimable, usize::MAX)
    }

    /// Records that all of [`Self::reclaimable`] were deleted, except for the last ones, `remaining`.
    pub(super) fn reclaimed(&mut self, remaining: &[RecordId]) {
        let left = remaining
            .first()
            .map(|first| self.reclaimable.split_off(revision(*first)));
        let deleted: Vec<_> = std::mem::replace(&mut self.reclaimable, left.unwrap_or_default())
            .iter()
            .collect();
        let is_left = |record: &RemovedRecord| deleted.binary_search(record).is_err();
        self.queued = self.queued.iter().filter(is_left).collect();
    }

    /// Records that the running checkpoint aborted. Its deletions stay queued.
    pub(super) fn aborted(&mut self) {
        (self.in_flight_end, self.tombstones) = (None, RemovedRecords::default());
    }
}

fn record_id(revision: Revision) -> RecordId {
    RecordId::new(revision.main, revision.sub)
}

fn revision(id: RecordId) -> Revision {
    Revision::new(id.main, id.sub)
}

/// Asks the published index, which the checkpoint thread can read too. The answer never affects what is stored.
pub(super) fn is_superseded(state: &State) -> IsSuperseded {
    let index = state.index().clone();
    Box::new(move |key, id| {
        let index = index.pin();
        // During a replay, the published index may not have the record yet.
        id.main <= index.view().revision && (index.get(key, NEWEST)).is_none_or(|newest| newest.revision > revision(id))
    })
}

/// The IDs of the first `limit` records, in the strictly ascending order that the page store requires.
pub(crate) fn record_ids(records: &RemovedRecords, limit: usize) -> Vec<RecordId> {
    let mut ids = Vec::from_iter(records.iter().take(limit).map(|(revision, _)| record_id(revision)));
    ids.dedup();
    ids
}

/// The MVCC records in `window`, a snapshot of the event window, that the page store does not have yet.
pub(super) fn new_records(
    window: EventWindowSnapshot,
    stored_main: i64,
    through_main: i64,
) -> impl Iterator<Item = KeyVersionToStore> {
    let records = window.map_from(Revision::new(stored_main + 1, 0), |record, block| {
        let fields = record.fields();
        KeyVersionToStore {
            id: record_id(record.revision),
            tombstone: record.tombstone,
            key: if record.is_encoded() {
                block.slice_ref(fields.key)
            } else {
                Bytes::copy_from_slice(fields.key)
            },
            create_revision: fields.create_revision,
            version: fields.version,
            lease: fields.lease,
            value: block.slice_ref(fields.value),
        }
    });
    records.take_while(move |record| record.id.main <= through_main)
}
