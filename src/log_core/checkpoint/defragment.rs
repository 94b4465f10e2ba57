//! Runs a defragmentation for the requests that wait for one, or for the reclaimer. Checkpoints first delete the
//! records that are compacted; then the page store's steps take turns with them.

use super::cut::PendingCompactionDeletes;
use super::phase::{MetaWrite, Phase};
use super::{CheckpointEvent, CheckpointScheduler};
use crate::limits::CHECKPOINT_NO_PROGRESS_MAX;
use crate::mailbox::replies::Waiter;
use ringd_storage::pages::{CheckpointAbortReason, DefragmentationError, DefragmentationProgress};
use std::time::Duration;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    /// Checkpoints delete the records that were compacted up to this revision.
    Deleting { compact_revision: i64 },
    /// The next step goes before the next checkpoint, or heavy writes would starve it.
    StepDue,
    /// A step runs, or the next one begins unless a checkpoint is due.
    Stepping,
}

/// The requests for a defragmentation, and the progress of the running one.
#[derive(Default)]
pub(super) struct Defragmentations {
    stage: Stage,
    /// The requests that the running defragmentation serves.
    running: Vec<Waiter>,
    /// The requests that arrived during the running defragmentation. They need another one, since more may have been
    /// compacted meanwhile.
    next: Vec<Waiter>,
    began_at: Option<Duration>,
    /// The checkpoints of changes that have aborted in a row while requests waited.
    aborts: u32,
}

impl Defragmentations {
    pub(super) fn needs_checkpoint(&self) -> bool {
        matches!(self.stage, Stage::Deleting { .. }) || self.stage == Stage::Idle && !self.next.is_empty()
    }

    pub(super) fn is_requested(&self) -> bool {
        !self.running.is_empty() || !self.next.is_empty()
    }

    /// Begins a defragmentation that nobody waits for. No compacted record may be left.
    pub(super) fn begin_unrequested(&mut self) {
        self.stage = Stage::Stepping;
    }

    pub(super) fn take_waiters(&mut self) -> impl Iterator<Item = Waiter> {
        self.running.drain(..).chain(self.next.drain(..))
    }

    /// Records that the changes for a checkpoint were captured.
    pub(super) fn cut(&mut self, compact_revision: i64) {
        if self.stage == Stage::Idle && !self.next.is_empty() {
            self.running.append(&mut self.next);
            self.stage = Stage::Deleting { compact_revision };
        }
    }

    /// Records that a checkpoint of changes has aborted.
    pub(super) fn aborted(&mut self) {
        self.aborts += u32::from(self.is_requested());
    }

    /// Records that a checkpoint of changes has committed.
    pub(super) fn committed(&mut self, deletions: &PendingCompactionDeletes) {
        self.aborts = 0;
        self.stage = match self.stage {
            Stage::Deleting { compact_revision } if deletions.has_queued_through(compact_revision) => return,
            Stage::Idle => return,
            _ => Stage::StepDue,
        };
    }
}

impl CheckpointScheduler {
    /// Requests a defragmentation; `waiter` gets a reply when one that began after this call has ended.
    pub(crate) fn request_defragmentation(&mut self, waiter: Waiter) {
        self.defragmentations.next.push(waiter);
    }

    /// Whether the next step goes before the next checkpoint.
    pub(super) fn is_step_due(&self, now: Duration) -> bool {
        self.defragmentations.stage == Stage::StepDue && self.may_step(now)
    }

    /// The steps that nobody waits for keep the reclaimer's pace.
    fn may_step(&self, now: Duration) -> bool {
        !self.is_failing() && (self.defragmentations.is_requested() || now >= self.reclaimer.paced_until)
    }

    /// Whether a defragmentation is running.
    pub(crate) fn is_defragmenting(&self) -> bool {
        self.defragmentations.stage != Stage::Idle
    }

    /// Begins the next step of the defragmentation, if it may run. The store must be idle.
    pub(super) fn defragment(&mut self, now: Duration) -> CheckpointEvent {
        // No step runs while checkpoints fail, and the requests have no timeout, so they get an error. The
        // defragmentation itself resumes when checkpoints succeed again.
        if self.defragmentations.aborts >= CHECKPOINT_NO_PROGRESS_MAX {
            self.defragmentations.aborts = 0;
            let reason = self.last_failure().unwrap_or_default().to_string();
            let error = if self.is_out_of_space() {
                DefragmentationError::NoSpace(reason)
            } else {
                DefragmentationError::Io(reason)
            };
            return CheckpointEvent::Defragmented(self.defragmentations.take_waiters().collect(), Err(error));
        }
        let is_stepping = matches!(self.defragmentations.stage, Stage::StepDue | Stage::Stepping);
        if !is_stepping || self.is_active() || !self.may_step(now) {
            return CheckpointEvent::None;
        }
        let began_at = *self.defragmentations.began_at.get_or_insert_with(|| {
            tracing::info!(
                path = %self.store.path().display(),
                "current-db-size-bytes" = self.store.size(),
                "current-db-size-in-use-bytes" = self.store.size_in_use(),
                "defragmenting"
            );
            self.reclaimer.erasure.has_stale_samples = false;
            now
        });
        self.defragmentations.stage = Stage::Stepping;
        self.schedule.began_at = now;
        match self.store.defragment(now.as_millis() as u64, self.facts.is_disk_full) {
            DefragmentationProgress::Checkpoint => {
                assert!(
                    matches!(self.phase, Phase::Idle),
                    "rule 7: captured changes would be lost"
                );
                self.phase = Phase::Defragmenting(MetaWrite::default());
                CheckpointEvent::Busy
            }
            DefragmentationProgress::FreePages => CheckpointEvent::Busy,
            DefragmentationProgress::WaitsForReaders => CheckpointEvent::None,
            DefragmentationProgress::Finished(result) => {
                match &result {
                    Ok(()) => tracing::info!(
                        path = %self.store.path().display(),
                        "current-db-size-bytes" = self.store.size(),
                        "current-db-size-in-use-bytes" = self.store.size_in_use(),
                        took = ?now.saturating_sub(began_at),
                        "finished defragmenting directory"
                    ),
                    Err(error) => tracing::warn!(%error, "failed to defragment"),
                }
                self.reclaimer.erasure.finished(result.is_ok(), now);
                self.defragmentations.stage = Stage::Idle;
                self.defragmentations.began_at = None;
                CheckpointEvent::Defragmented(std::mem::take(&mut self.defragmentations.running), result)
            }
        }
    }

    /// Ends a step that has aborted. It has no changes to retry, so its lack of space is no reason to refuse writes.
    pub(super) fn step_aborted(&self, reason: &CheckpointAbortReason) -> CheckpointEvent {
        match reason {
            CheckpointAbortReason::Corrupt(_) => CheckpointEvent::Corrupt(self.describe(reason)),
            _ => CheckpointEvent::Busy,
        }
    }
}
