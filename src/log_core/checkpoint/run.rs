//! Takes a checkpoint from its cut to its commit.

use super::CheckpointScheduler;
use super::conf_state::{self, Notes};
use super::cut::is_superseded;
use super::interface::{CheckpointEvent, CheckpointFacts, CommittedCheckpoint};
use super::phase::{Cut, MetaWrite, Phase, Preparation};
use super::usage::tombstone_bytes;
use crate::consensus::replica::Replica;
use crate::counters::CheckpointReason;
use ringd_disk::disk::Disk;
use ringd_flow::BackgroundBudget;
use ringd_state_machine::state::State;
use ringd_storage::pages::{CheckpointAbortReason, CheckpointProgress, DurableCheckpoint, FatalStoreError, PageStore};
use ringd_storage::wal::AppendDurabilityTicket;
use std::time::Duration;

/// From this load on, free pages stay in the page file, because new records will soon fill them.
const KEEP_FREE_PAGES_LOAD_PERCENT: u32 = 12;
/// Deletions pack values tightly once the used pages exceed the data by a third and this many bytes. With the pages
/// that the last commits hold, the file then stays within one and a half times the data.
const LOOSE_BYTES_MIN: u64 = 2 << 20;

impl CheckpointScheduler {
    /// Captures the changes for a checkpoint if one is due, and returns why.
    pub(crate) fn cut_if_due(
        &mut self,
        replica: &mut Replica,
        state: &mut State,
        facts: CheckpointFacts,
        background: &BackgroundBudget,
        now: Duration,
    ) -> Option<CheckpointReason> {
        self.facts = facts;
        self.demand.is_wanted |= replica.node_ref().take_snapshot_wanted();
        self.recent_commits.expire(now);
        self.plan_wakeup(state, now);
        #[cfg(any(test, feature = "testing"))]
        if self.demand.is_held && !self.is_requested() {
            return None;
        }
        let is_idle = matches!(self.phase, Phase::Idle | Phase::Aborted(_)) && self.store.is_idle();
        if !is_idle || !facts.is_apply_idle || now < self.schedule.retry_at || self.is_step_due(now) {
            return None;
        }
        self.measure_spare_space(replica, state, background.load_percent() == 0, now);
        let reason = self.due_work(replica.node_ref(), state, now)?;
        self.schedule.reason = reason;
        let is_routine = match reason {
            CheckpointReason::Age => true,
            CheckpointReason::Space => !self.reclaimer.has_holes(),
            _ => false,
        };
        let frees_pages = self.has_removed(state) || self.is_defragmenting() || facts.is_disk_full;
        if is_routine && self.is_load_light() && !frees_pages {
            self.recent_commits
                .hold(self.store.root(), self.store.size_in_use(), now);
        } else {
            self.recent_commits.release();
        }
        if reason == CheckpointReason::Samples {
            self.defragmentations.begin_unrequested();
            return Some(reason);
        }
        if reason == CheckpointReason::Space {
            self.reclaimer.begin_freeing();
        }
        self.plan_next(reason, replica.node_ref(), state, now);
        self.demand.is_wanted = false;
        self.cut(replica, state);
        Some(reason)
    }

    /// Captures the changes for a checkpoint that the caller waits for, so that it is written without pauses.
    pub(crate) fn cut_awaited(&mut self, replica: &mut Replica, state: &mut State) {
        self.schedule.reason = CheckpointReason::Request;
        self.cut(replica, state);
    }

    /// Captures the changes for a checkpoint now. They are written once their commit index is durable in the WAL.
    fn cut(&mut self, replica: &mut Replica, state: &mut State) {
        assert!(!self.is_active(), "one checkpoint at a time");
        let ticket = replica.save_commit();
        let notes = Notes {
            short_compactions: self.facts.short_compactions,
            erased_at: self.reclaimer.erasure.erased_at.as_secs(),
        };
        let membership = conf_state::encode_with_notes(replica.node_ref().conf_state(), replica.identity(), notes);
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
        let preparation = Preparation {
            membership,
            tombstone_bytes: tombstone_bytes(state),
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
        background: &BackgroundBudget,
    ) -> Result<CheckpointEvent, FatalStoreError> {
        log_warnings(&mut self.store);
        self.store.set_wal_waiting(self.facts.is_wal_waiting);
        if self.store.is_idle() {
            match &self.phase {
                Phase::Preparing(_, preparation) if preparation.ticket <= durable && self.compression.is_ready() => {
                    self.begin(now, background)
                }
                Phase::ReclaimDue(_) => self.begin_reclaim(now),
                _ => return Ok(self.defragment(now)),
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
    fn begin(&mut self, now: Duration, background: &BackgroundBudget) {
        let Phase::Preparing(mut cut, preparation) = std::mem::take(&mut self.phase) else {
            unreachable!("no changes were captured")
        };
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
        let is_disk_full = self.facts.is_disk_full;
        let mut input = (self.deletions).cut(changes, preparation.membership, stored, omit_tombstones, is_disk_full);
        // The compression may have sampled the values that are never written.
        self.reclaimer.erasure.has_stale_samples |= !changes.removed.is_empty();
        self.compression.begin(&mut input, self.migrates());
        input.now_ms = now.as_millis() as u64;
        input.keeps_free_pages = background.load_percent() >= KEEP_FREE_PAGES_LOAD_PERCENT;
        // Deferring moves and keeping superseded values both save copies at the cost of space.
        if !is_disk_full {
            input.defers_relocation = input.keeps_free_pages;
            input.packs_tightly = self.store.size_in_use() > self.store.totals.stored_bytes / 3 * 4 + LOOSE_BYTES_MIN;
            input.is_superseded = (!input.packs_tightly).then_some(preparation.is_superseded);
        }
        self.schedule.began_at = now;
        self.phase = Phase::Storing {
            cut,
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
        let is_paced = match self.phase {
            Phase::Storing { .. } => !self.schedule.reason.is_flush(),
            Phase::Defragmenting(_) => !self.defragmentations.is_requested(),
            _ => false,
        };
        let took = is_paced.then(|| now.saturating_sub(self.schedule.began_at));
        self.reclaimer.committed(took, background, now);
        self.reclaimer.erasure.has_stale_samples |= commit.has_deleted_large_value;
        let meta_write = match std::mem::take(&mut self.phase) {
            Phase::Storing { cut, meta_write } => return self.stored(cut, commit, meta_write, now),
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
        meta_write: MetaWrite,
        now: Duration,
    ) -> CommittedCheckpoint {
        let Cut { changes, waiters, .. } = cut;
        let stored_index = commit.root.fields().applied_index;
        assert_eq!(stored_index, changes.applied_index, "rule 7: another cut was stored");
        self.schedule.last_at = now;
        self.schedule.commit_time = meta_write.took(now);
        self.compression.committed();
        self.deletions.committed(&commit.remaining_deletes);
        self.defragmentations.committed(&self.deletions);
        self.is_storing_removals = false;
        self.failures = None;
        self.end_readers(self.spare_disk_bytes(), now);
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
