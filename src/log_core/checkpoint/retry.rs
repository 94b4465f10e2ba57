//! Handles a checkpoint that has aborted: keeps its changes, frees what space it can, and delays the retry.
//!
//! An abort only sets the earliest time of the retry, `Schedule::retry_at`; `schedule::next_work` must still find a
//! reason. A checkpoint that only frees space does not wait for that time, and its commit shortens the pause. Only a
//! commit of changes resets the count of failures, which decides both the pause and whether tombstones are omitted.
//!
//! On [`CheckpointEvent::NoSpace`], `log_core::storage` purges the WAL that is retained for followers, and
//! `log_core::space` refuses writes until [`CheckpointScheduler::has_space`] holds. Meanwhile the disk counts as full,
//! which is a debt of the reclaimer and lets the retry use the reserve.

use super::CheckpointScheduler;
use super::interface::CheckpointEvent;
use super::phase::{Cut, MetaWrite, Phase};
use crate::limits::pages::PIN_BYTES_MIN;
use ringd_state_machine::state::CheckpointChanges;
use ringd_storage::pages::{CheckpointAbortReason, CheckpointInput, DurableCheckpoint};
use std::time::Duration;

/// The pause after a first abort, whatever its reason.
const CHECKPOINT_RETRY: Duration = Duration::from_millis(500);
/// How often the checkpoint retry delay doubles while checkpoints keep failing.
const CHECKPOINT_RETRY_DOUBLINGS: u32 = 4;

/// The checkpoints of changes that have aborted since one last committed.
pub(super) struct Failures {
    count: u32,
    /// Why the latest one aborted.
    description: String,
    /// Whether the latest one lacked space.
    is_out_of_space: bool,
}

impl CheckpointScheduler {
    /// Whether the last checkpoint of changes aborted.
    pub(super) fn is_failing(&self) -> bool {
        self.failures.is_some()
    }

    /// Whether the last checkpoint aborted for lack of space.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.failures.as_ref().is_some_and(|failures| failures.is_out_of_space)
    }

    /// Why the last checkpoint aborted, if it did.
    pub(crate) fn last_failure(&self) -> Option<&str> {
        self.failures.as_ref().map(|failures| failures.description.as_str())
    }

    /// Whether the next attempt omits the compacted tombstones. A checkpoint may fit only with them, or only without
    /// them, so retries alternate between the two.
    pub(super) fn omits_tombstones(&self) -> bool {
        (self.failures.as_ref()).is_some_and(|failures| failures.is_out_of_space && failures.count.is_multiple_of(2))
    }

    /// Ends a checkpoint of changes that has aborted. Its changes and its waiters pass to the next cut.
    pub(super) fn aborted(&mut self, mut cut: Cut, reason: CheckpointAbortReason, now: Duration) -> CheckpointEvent {
        use CheckpointAbortReason::{Corrupt, DiskFull, Limit, Read};
        self.backlog.dirty = self.backlog.dirty.plus(cut.size);
        self.demand.waiters.append(&mut cut.waiters);
        self.deletions.aborted();
        self.defragmentations.aborted();
        if matches!(reason, Corrupt(_) | Read(_)) {
            self.compression.skip_migrating();
        }
        let is_out_of_space = matches!(reason, DiskFull(_) | Limit { .. });
        if is_out_of_space && self.end_readers(PIN_BYTES_MIN, now) > cut.size.growth && !self.is_failing() {
            // The readers' pages can hold the cut, so it is repeated at once, and no write is refused.
            self.demand.is_wanted = true;
            self.phase = Phase::Aborted(cut.changes);
            return CheckpointEvent::Busy;
        }
        let earlier = self.failures.as_ref().map_or(0, |failures| failures.count);
        self.schedule.retry_at = now + (CHECKPOINT_RETRY * (1 << earlier.min(CHECKPOINT_RETRY_DOUBLINGS)));
        self.failures = Some(Failures {
            count: earlier + 1,
            description: self.describe(&reason),
            is_out_of_space,
        });
        let may_reclaim =
            is_out_of_space && (self.deletions.has_reclaimable() || self.store.is_older_commit_holding_space());
        self.phase = if may_reclaim {
            Phase::ReclaimDue(cut.changes)
        } else {
            Phase::Aborted(cut.changes)
        };
        match reason {
            DiskFull(_) => {
                let path = self.store.path().display();
                CheckpointEvent::NoSpace(format!("the file system of {path} is full: {reason}"))
            }
            Limit { .. } => CheckpointEvent::NoSpace(reason.to_string()),
            Corrupt(_) => CheckpointEvent::Corrupt(self.describe(&reason)),
            Read(error) => CheckpointEvent::Unreadable(error),
        }
    }

    /// The reason for an abort, with the page file's path.
    pub(super) fn describe(&self, reason: &CheckpointAbortReason) -> String {
        format!("page file {}: {reason}", self.store.path().display())
    }

    /// Begins a checkpoint that stores no new changes and only frees space. It deletes compacted MVCC records and
    /// replaces the older meta page, which makes the pages freed by the last checkpoint reusable and releases the WAL.
    pub(super) fn begin_reclaim(&mut self, now: Duration) {
        let Phase::ReclaimDue(aborted) = std::mem::take(&mut self.phase) else {
            unreachable!("no checkpoint has run out of space")
        };
        self.phase = Phase::Reclaiming {
            aborted,
            meta_write: MetaWrite::default(),
        };
        let fields = self.store.root().fields().clone();
        let input = CheckpointInput {
            deletes: self.deletions.reclaimable(),
            urgent: true,
            reclaims_only: true,
            ..CheckpointInput::new(fields, now.as_millis() as u64)
        };
        if let Err(error) = self.store.begin(input) {
            unreachable!("the page store rejected the state that it holds: {error}");
        }
    }

    /// Ends a checkpoint that only freed space. The `aborted` changes are retried after the shortest pause.
    pub(super) fn reclaimed(&mut self, aborted: CheckpointChanges, commit: &DurableCheckpoint, now: Duration) {
        self.phase = Phase::Aborted(aborted);
        self.deletions.reclaimed(&commit.remaining_deletes);
        self.schedule.retry_at = self.schedule.retry_at.min(now + CHECKPOINT_RETRY);
    }
}
