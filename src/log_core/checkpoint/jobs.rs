//! The parts of a checkpoint that another thread can do: compressing its values, and building their pages.

use super::CheckpointScheduler;
use crate::counters::CheckpointReason;
use ringd_flow::BackgroundBudget;
use ringd_storage::pages::{BuiltPages, CompressedValues, CompressionJob, FatalStoreError, PageBuildJob};

/// On a fully busy member, the thread that does a checkpoint's work pauses this many times as long as it has run.
const CHECKPOINT_SPREAD_FACTOR: u32 = 7;
/// A unit of work on a checkpoint's pages takes about as long as compressing this many bytes.
const BUILD_UNIT_BYTES: usize = 32 << 10;

/// Work that the running checkpoint waits for.
pub enum CheckpointJob {
    Compress(CompressionJob),
    Build(PageBuildJob),
}

/// The result of a [`CheckpointJob`].
pub enum CheckpointJobResult {
    Compressed(CompressedValues),
    Built(BuiltPages),
}

impl CheckpointJob {
    /// Does the work. Calls `progress` often with the amount of work since its last call, measured as the bytes of
    /// values that could have been compressed in that time.
    pub fn run(self, mut progress: impl FnMut(usize)) -> CheckpointJobResult {
        match self {
            CheckpointJob::Compress(job) => CheckpointJobResult::Compressed(job.run(progress)),
            CheckpointJob::Build(job) => CheckpointJobResult::Built(job.run(|| progress(BUILD_UNIT_BYTES))),
        }
    }
}

/// How the thread that runs the jobs shares its CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointPace {
    /// The thread finishes the job as soon as possible.
    Urgent,
    /// The thread yields to others, and pauses for this percentage of the time that it has worked.
    Spread { pause_percent: u32 },
}

impl CheckpointScheduler {
    /// Makes the caller responsible for running the jobs that [`Self::take_job`] returns.
    pub(crate) fn offload(&mut self) {
        self.compression.offload();
        self.store.offload_builds();
    }

    /// Takes the job that is due, if any. The checkpoint waits until its result is passed to [`Self::finish_job`].
    pub(crate) fn take_job(&mut self) -> Option<CheckpointJob> {
        let compression = self.compression.take_job().map(CheckpointJob::Compress);
        compression.or_else(|| self.store.take_build_job().map(CheckpointJob::Build))
    }

    pub(crate) fn finish_job(&mut self, result: CheckpointJobResult) -> Result<(), FatalStoreError> {
        match result {
            CheckpointJobResult::Compressed(values) => self.compression.finish_job(values),
            CheckpointJobResult::Built(pages) => self.store.finish_build(pages)?,
        }
        Ok(())
    }

    /// A busy member spreads a checkpoint over the first half of its interval, unless anything waits for it.
    pub(crate) fn job_pace(&self, background: &BackgroundBudget) -> CheckpointPace {
        let has_waiters =
            self.phase.cut().is_some_and(|cut| !cut.waiters.is_empty()) || !self.demand.waiters.is_empty();
        if self.backlog.dirty.bytes >= self.bounds.checkpoint_at / 4 * 3 || self.lag_percent() > 0 || has_waiters {
            return CheckpointPace::Urgent;
        }
        let is_awaited = self.schedule.reason == CheckpointReason::Request
            || self.demand.is_wanted
            || self.facts.is_space_short
            || self
                .headroom
                .is_outgrown_by(self.unstored().bytes, self.unstored().growth)
            || self.deletions.is_behind()
            || self.defragmentations.is_requested();
        let may_pause = !is_awaited && self.backlog.dirty.bytes < self.bounds.checkpoint_at / 2;
        let pause_percent = if may_pause {
            CHECKPOINT_SPREAD_FACTOR * background.load_percent()
        } else {
            0
        };
        CheckpointPace::Spread { pause_percent }
    }
}
