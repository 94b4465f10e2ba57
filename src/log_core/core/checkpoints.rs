//! The log core's interface to its checkpoints, for the thread that drives it and for startup.

use super::{FatalError, LogCore};
use crate::checkpoint::{CheckpointJob, CheckpointJobResult, CheckpointPace};
use ringd_storage::pages::{FileFormatMigration, PageStore};

impl LogCore {
    /// Makes the caller responsible for running the jobs that [`Self::take_checkpoint_job`] returns.
    pub fn offload_checkpoints(&mut self) {
        self.storage.checkpoints_mut().offload();
    }

    /// The job that the running checkpoint waits for, to be run on another thread.
    pub fn take_checkpoint_job(&mut self) -> Option<CheckpointJob> {
        self.storage.checkpoints_mut().take_job()
    }

    pub fn finish_checkpoint_job(&mut self, result: CheckpointJobResult) -> Result<(), FatalError> {
        Ok(self.storage.checkpoints_mut().finish_job(result)?)
    }

    /// How fast those jobs should run.
    pub fn checkpoint_pace(&self) -> CheckpointPace {
        self.storage.checkpoints().job_pace(self.background())
    }

    /// Makes checkpoints compress the values that startup found in the uncompressed format 1.
    pub(crate) fn begin_migration(&mut self, migration: FileFormatMigration) {
        self.storage.checkpoints_mut().begin_migration(migration);
    }

    /// Requests an early checkpoint of any uncheckpointed changes, which frees their memory.
    pub fn request_checkpoint(&mut self) {
        self.storage.checkpoints_mut().request_checkpoint(&self.cx.state);
    }

    /// Whether the checkpoint from `request_checkpoint` has completed or aborted.
    pub fn is_checkpoint_done(&self) -> bool {
        self.storage.checkpoints().is_checkpoint_done()
    }

    /// The page store, for setting up readers and for tests.
    pub fn pages(&self) -> &PageStore {
        self.storage.checkpoints().store()
    }

    /// Holds the checkpoints that nobody has requested, or releases them.
    #[cfg(any(test, feature = "testing"))]
    pub fn hold_checkpoints(&mut self, are_held: bool) {
        self.storage.checkpoints_mut().hold(are_held);
    }

    /// Whether anything will change the files without another request.
    #[cfg(any(test, feature = "testing"))]
    pub fn has_background_work(&self) -> bool {
        let wal = self.cx.replica.wal_ref();
        let state = &self.cx.state;
        !wal.is_idle()
            || wal.in_flight() > 0
            || wal.deadline().is_some()
            || state.applied_index() < self.cx.replica.node_ref().commit_index()
            || state.compaction_target().is_some()
            || self.storage.checkpoints().has_work(state)
    }

    /// Whether the page file still holds records that a compaction removed.
    pub fn has_removed(&self) -> bool {
        self.storage.checkpoints().has_removed(&self.cx.state)
    }
}
