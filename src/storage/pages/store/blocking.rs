//! Drives the store to completion on a disk that nothing else uses: for startup, tests and tools.

use crate::pages::failure::{CheckpointAbortReason, DefragmentationError, FatalStoreError};
use crate::pages::store::checkpoint::{CheckpointInput, CheckpointProgress, DurableCheckpoint};
use crate::pages::store::defragment::DefragmentationProgress;
use crate::pages::store::{PageStore, StoreActivity};
use ringd_disk::disk::Disk;

impl PageStore {
    /// Finishes the space management that follows a checkpoint, so that the next one can begin.
    pub(crate) fn settle(&mut self, disk: &mut dyn Disk) -> Result<(), FatalStoreError> {
        assert!(
            !matches!(self.activity, StoreActivity::Checkpoint(_)),
            "no checkpoint is running"
        );
        let mut completions = Vec::new();
        while let CheckpointProgress::Waiting | CheckpointProgress::Busy = self.step(disk)? {
            disk.wait(&mut completions);
            for completion in completions.drain(..) {
                self.completed(completion)?;
            }
        }
        Ok(())
    }

    /// Runs a whole checkpoint with a disk on which nothing else is in flight.
    pub fn run(
        &mut self,
        disk: &mut dyn Disk,
        cut: CheckpointInput,
    ) -> Result<Result<DurableCheckpoint, CheckpointAbortReason>, FatalStoreError> {
        if let Err(error) = self.begin(cut) {
            panic!("invalid checkpoint input: {error}");
        }
        self.finish_checkpoint(disk)
    }

    /// Runs a whole defragmentation with a disk on which nothing else is in flight, and calls `progress` with the bytes
    /// that each step wrote. Nobody may hold an older commit.
    pub fn run_defragmentation(
        &mut self,
        disk: &mut dyn Disk,
        mut progress: impl FnMut(u64),
    ) -> Result<Result<(), DefragmentationError>, FatalStoreError> {
        loop {
            match self.defragment(0, false) {
                DefragmentationProgress::Checkpoint => {
                    progress(self.finish_checkpoint(disk)?.map_or(0, |commit| commit.written_bytes));
                }
                DefragmentationProgress::FreePages => self.settle(disk)?,
                DefragmentationProgress::WaitsForReaders => return Ok(Err(DefragmentationError::Readers)),
                DefragmentationProgress::Finished(result) => return Ok(result),
            }
        }
    }

    /// Drives the checkpoint that has begun, and the space management after it.
    pub(in crate::pages) fn finish_checkpoint(
        &mut self,
        disk: &mut dyn Disk,
    ) -> Result<Result<DurableCheckpoint, CheckpointAbortReason>, FatalStoreError> {
        let mut outcome = None;
        let mut completions = Vec::new();
        loop {
            match self.step(disk)? {
                CheckpointProgress::Idle => return Ok(outcome.expect("a checkpoint ends before the store is idle")),
                CheckpointProgress::Busy => {}
                CheckpointProgress::Committed(commit) => outcome = Some(Ok(commit)),
                CheckpointProgress::Aborted(reason) => outcome = Some(Err(reason)),
                CheckpointProgress::Waiting => {
                    disk.wait(&mut completions);
                    for completion in completions.drain(..) {
                        self.completed(completion)?;
                    }
                }
            }
        }
    }
}
