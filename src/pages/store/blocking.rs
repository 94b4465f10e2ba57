//! Drives the store to completion on a disk that nothing else uses: for startup, tests and tools.

use crate::io::disk::Disk;
use crate::pages::failure::{CheckpointAbortReason, FatalStoreError};
use crate::pages::store::checkpoint::{CheckpointInput, CheckpointProgress, DurableCheckpoint};
use crate::pages::store::{PageStore, StoreActivity};

impl PageStore {
    /// Finishes the space management that follows a checkpoint, so that the next one can begin.
    pub fn settle(&mut self, disk: &mut dyn Disk) -> Result<(), FatalStoreError> {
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
