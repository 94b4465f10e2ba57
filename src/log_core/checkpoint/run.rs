//! Takes a checkpoint from its cut to its commit.

use super::CheckpointScheduler;
use super::compression::migration_step_bytes;
use super::conf_state;
use super::cut::is_superseded;
use super::interface::{CheckpointEvent, CheckpointFacts, CommittedCheckpoint, StorageSpaceShortage};
use super::phase::{Cut, MetaWrite, Phase, Preparation};
use super::spread::DeletionProgress;
use super::usage::tombstone_bytes;
use crate::consensus::replica::Replica;
use ringd_disk::disk::Disk;
use ringd_flow::BackgroundBudget;
use ringd_state_machine::state::State;
use ringd_storage::pages::{CheckpointAbortReason, CheckpointProgress, DurableCheckpoint, FatalStoreError, PageStore};
use ringd_storage::wal::AppendDurabilityTicket;
use std::time::Duration;

/// From this load on, free pages stay in the page file, because new records will soon fill them.
const KEEP_FREE_PAGES_LOAD_PERCENT: u32 = 12;

impl CheckpointScheduler {
    /// Captures the changes for a checkpoint if one is due.
    pub(crate) fn cut_if_due<D: Disk>(
        &mut self,
        disk: &mut D,
        replica: &mut Replica,
        state: &mut State,
        facts: CheckpointFacts,
        now: Duration,
    ) {
        self.demand.is_wanted |= replica.node_ref().take_snapshot_wanted();
        self.demand.pressure = facts.pressure;
        self.note_compaction(state);
        #[cfg(any(test, feature = "testing"))]
        if self.demand.is_held && !self.is_requested() {
            return self.plan_wakeup(state, now);
        }
        self.resume_if_idle(replica, state, facts, now);
        self.erase_if_due(replica.node_ref(), state, facts, now);
        if facts.is_apply_idle && self.is_due(now, state, facts) {
            if self.is_routine(now, state, facts) {
                self.recent_commits
                    .hold(self.store.root(), self.store.size_in_use(), now);
            } else {
                self.recent_commits.release();
            }
            self.stagger(replica.node_ref(), now);
            self.demand.was_awaited = std::mem::take(&mut self.demand.is_wanted) || self.headroom_needs_checkpoint();
            self.cut(replica, state);
            replica.pump(disk, now);
        }
        self.plan_wakeup(state, now);
    }

    /// Captures the changes for a checkpoint that the caller waits for, so that it is written without pauses.
    pub(crate) fn cut_awaited(&mut self, replica: &mut Replica, state: &mut State) {
        self.demand.was_awaited = true;
        self.cut(replica, state);
    }

    /// Captures the changes for a checkpoint now. They are written once their commit index is durable in the WAL.
    fn cut(&mut self, replica: &mut Replica, state: &mut State) {
        assert!(!self.is_active(), "one checkpoint at a time");
        let ticket = replica.save_commit();
        let membership = conf_state::encode(replica.node_ref().conf_state(), replica.identity());
        let mut changes = state.take_changes();
        assert!(
            changes.applied_index <= replica.node_ref().commit_index(),
            "rule 5: the saved commit index does not cover the cut"
        );
        // Keep only uncheckpointed events, so that the memory of older events can be reused during the checkpoint.
        changes.window = changes.window.since(self.store.root().fields().revision + 1);
        if let Phase::Aborted(mut earlier) | Phase::ReclaimDue(mut earlier) = std::mem::take(&mut self.phase) {
            assert!(
                earlier.applied_index <= changes.applied_index,
                "rule 7: a retry went back"
            );
            earlier.updates.append(&mut changes.updates);
            changes.updates = earlier.updates;
            changes.removed.append(earlier.removed);
        }
        self.is_storing_removals |= !changes.removed.is_empty();
        self.defragmentations.cut(changes.compact_revision);
        (self.compression).cut(&changes, state.window().large_bytes(), &mut self.store);
        let quota_left = self.bounds.quota_bytes.saturating_sub(self.charged_size());
        let preparation = Preparation {
            membership,
            tombstone_bytes: tombstone_bytes(state),
            migration_bytes: migration_step_bytes(quota_left),
            is_superseded: is_superseded(state),
            ticket,
        };
        let cut = Cut {
            changes,
            size: std::mem::take(&mut self.backlog.dirty),
            waiters: std::mem::take(&mut self.demand.waiters),
        };
        self.phase = Phase::Preparing(cut, preparation);
    }

    /// Advances the checkpoint by a bounded amount of work. The WAL's appends up to `durable` need no more waiting.
    pub(crate) fn step(
        &mut self,
        disk: &mut dyn Disk,
        durable: AppendDurabilityTicket,
        now: Duration,
        facts: CheckpointFacts,
        background: &BackgroundBudget,
    ) -> Result<CheckpointEvent, FatalStoreError> {
        log_warnings(&mut self.store);
        self.store.set_wal_waiting(facts.is_wal_waiting);
        if self.store.is_idle() {
            match &self.phase {
                Phase::Preparing(_, preparation) if preparation.ticket <= durable && self.compression.is_ready() => {
                    self.begin(now, facts, background)
                }
                Phase::ReclaimDue(_) => self.begin_reclaim(now),
                _ => return Ok(self.defragment(now, facts.pressure)),
            }
        }
        // The next checkpoint is due before this one has finished.
        if self.backlog.dirty.bytes >= self.bounds.checkpoint_at {
            self.store.speed_up_checkpoint();
        }
        let progress = self.store.step(disk)?;
        if self.store.is_committing() {
            self.phase.on_meta_write(now);
        }
        Ok(match progress {
            CheckpointProgress::Idle if self.is_defragmenting() || self.defragmentations.needs_checkpoint() => {
                CheckpointEvent::Busy
            }
            // Writes may be waiting for the space that was preallocated.
            CheckpointProgress::Idle if self.headroom.is_limiting() => CheckpointEvent::Busy,
            CheckpointProgress::Idle | CheckpointProgress::Waiting => CheckpointEvent::None,
            CheckpointProgress::Busy => CheckpointEvent::Busy,
            CheckpointProgress::Committed(commit) => {
                CheckpointEvent::Committed(self.on_commit(commit, background, now))
            }
            CheckpointProgress::Aborted(reason) => self.on_abort(reason, now),
        })
    }

    /// Hands the prepared cut to the page store.
    fn begin(&mut self, now: Duration, facts: CheckpointFacts, background: &BackgroundBudget) {
        let Phase::Preparing(mut cut, preparation) = std::mem::take(&mut self.phase) else {
            unreachable!("no changes were captured")
        };
        self.track_reclaimed_space(facts.pressure);
        let stored = self.store.root().fields();
        let changes = &mut cut.changes;
        assert!(
            changes.applied_index >= stored.applied_index,
            "rule 7: a checkpoint went back"
        );
        assert!(
            changes.revision >= stored.revision,
            "rule 7: the stored revision would go back"
        );
        let omit_tombstones = self.omits_tombstones();
        let is_disk_full = facts.pressure == StorageSpaceShortage::Disk;
        let mut input = (self.deletions).cut(changes, preparation.membership, stored, omit_tombstones, is_disk_full);
        let migration_bytes = if self.migrates(facts) {
            preparation.migration_bytes
        } else {
            0
        };
        self.compression.begin(&mut input, migration_bytes);
        input.now_ms = now.as_millis() as u64;
        input.keeps_free_pages =
            background.load_percent() >= KEEP_FREE_PAGES_LOAD_PERCENT && !self.headroom.is_releasing();
        // Both save copies at the cost of space.
        if facts.pressure == StorageSpaceShortage::None {
            input.is_superseded = Some(preparation.is_superseded);
            input.defers_relocation = input.keeps_free_pages && !self.background_shrink.is_active();
        }
        self.phase = Phase::Storing {
            cut,
            began_at: now,
            meta_write: MetaWrite::default(),
        };
        self.end_readers(self.spare_disk_bytes(), now);
        self.headroom
            .begin_checkpoint(&mut self.store, preparation.tombstone_bytes);
        if let Err(error) = self.store.begin(input) {
            unreachable!("the page store rejected the changes for a checkpoint: {error}");
        }
    }

    /// Ends the phase whose checkpoint has become durable.
    fn on_commit(
        &mut self,
        commit: DurableCheckpoint,
        background: &BackgroundBudget,
        now: Duration,
    ) -> CommittedCheckpoint {
        let meta_write = match std::mem::take(&mut self.phase) {
            Phase::Storing {
                cut,
                began_at,
                meta_write,
            } => {
                return self.stored(cut, commit, began_at, meta_write, background, now);
            }
            Phase::Reclaiming { aborted, meta_write } => {
                self.reclaimed(aborted, &commit, now);
                meta_write
            }
            Phase::Defragmenting(meta_write) => meta_write,
            Phase::Idle | Phase::Preparing(..) | Phase::Aborted(_) | Phase::ReclaimDue(_) => {
                unreachable!("no checkpoint was running")
            }
        };
        CommittedCheckpoint {
            root: commit.root,
            waiters: Vec::new(),
            took: meta_write.took(now),
        }
    }

    /// Ends a checkpoint of changes that has committed.
    fn stored(
        &mut self,
        cut: Cut,
        commit: DurableCheckpoint,
        began_at: Duration,
        meta_write: MetaWrite,
        background: &BackgroundBudget,
        now: Duration,
    ) -> CommittedCheckpoint {
        let Cut { changes, size, waiters } = cut;
        let stored_index = commit.root.fields().applied_index;
        assert_eq!(stored_index, changes.applied_index, "rule 7: another cut was stored");
        let compact_revision = changes.compact_revision;
        drop(changes);
        let took = now.saturating_sub(began_at);
        self.pace(background, size.bytes, took, meta_write.took(now), now);
        (self.background_shrink).committed(self.store.size(), self.store.size_in_use());
        if self.compression.committed() {
            self.background_shrink.start();
        }
        let queued = self.deletions.queued();
        self.deletions.committed(&commit.remaining_deletes);
        self.defragmentations.committed(&self.deletions);
        self.is_storing_removals = false;
        self.failures = None;
        self.end_readers(self.spare_disk_bytes(), now);
        let left = self.deletions.queued();
        let progress = DeletionProgress {
            compact_revision,
            deleted: queued.saturating_sub(left),
            left,
            took,
        };
        self.schedule
            .deletion_spread
            .on_commit(progress, background.load_percent(), now);
        CommittedCheckpoint {
            root: commit.root,
            waiters,
            took: meta_write.took(now) + self.backlog.take_blocked_time(now),
        }
    }

    /// Ends the phase whose checkpoint the page store has rolled back.
    fn on_abort(&mut self, reason: CheckpointAbortReason, now: Duration) -> CheckpointEvent {
        match std::mem::take(&mut self.phase) {
            Phase::Storing { cut, .. } => self.aborted(cut, reason, now),
            // The regular checkpoint that is retried next hits the same failure, and reports it.
            Phase::Reclaiming { aborted, .. } => {
                self.phase = Phase::Aborted(aborted);
                CheckpointEvent::Busy
            }
            Phase::Defragmenting(_) => self.step_aborted(&reason),
            Phase::Idle | Phase::Preparing(..) | Phase::Aborted(_) | Phase::ReclaimDue(_) => {
                unreachable!("no checkpoint was running")
            }
        }
    }
}

/// Logs the non-fatal problems that the page store has collected.
pub(crate) fn log_warnings(store: &mut PageStore) {
    for warning in store.take_warnings() {
        tracing::warn!("{warning}");
    }
}
