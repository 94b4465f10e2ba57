//! Stands in for what surrounds a log core on its host: the checkpoint thread, and a shortage of CPU time.

use ringd_disk::medium::SeededRng;
use ringd_log_core::core::{CheckpointJob, FatalError, LogCore};
use ringd_log_core::limits::ROUND_SPACING_MAX;
use std::time::Duration;

/// One member's host. Each startup draws whether it has that thread, and is short of CPU time.
pub struct SimulatedHost {
    random: SeededRng,
    round_spacing: Duration,
    checkpoint: Option<CheckpointJob>,
}

impl SimulatedHost {
    pub fn new(seed: u64) -> SimulatedHost {
        SimulatedHost {
            random: SeededRng::new(seed.rotate_left(32)),
            round_spacing: Duration::ZERO,
            checkpoint: None,
        }
    }

    /// Drops the job of the previous log core.
    pub fn start(&mut self, core: &mut LogCore) {
        self.checkpoint = None;
        self.round_spacing = ROUND_SPACING_MAX * u32::from(self.random.below(3) == 0);
        if self.random.below(4) > 0 {
            core.offload_checkpoints();
        }
    }

    /// Finishes the job, sometimes a few loop iterations late. Returns whether that needs a loop iteration.
    pub fn before_iteration(&mut self, core: &mut LogCore) -> Result<bool, FatalError> {
        core.set_round_spacing(self.round_spacing);
        match self.checkpoint.take_if(|_| self.random.coin()) {
            Some(job) => core.finish_checkpoint_job(job.run(drop)).map(|()| true),
            None => Ok(false),
        }
    }

    /// Takes a new job. Returns whether the log core waits for one.
    pub fn after_iteration(&mut self, core: &mut LogCore) -> bool {
        self.checkpoint = self.checkpoint.take().or_else(|| core.take_checkpoint_job());
        self.checkpoint.is_some()
    }
}
