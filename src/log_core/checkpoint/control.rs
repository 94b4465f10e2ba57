//! Lets a test hold checkpoints, and wait for them.

use super::CheckpointScheduler;
use ringd_state_machine::state::State;

impl CheckpointScheduler {
    /// Holds the checkpoints and defragmentations that nobody has requested, or releases them.
    pub(crate) fn hold(&mut self, are_held: bool) {
        self.demand.is_held = are_held;
    }

    /// Whether the page store is busy, or a checkpoint that is not held will follow without another write.
    pub(crate) fn has_work(&self, state: &State) -> bool {
        let is_running = self.is_active() || !self.store.is_idle() || self.is_defragmenting();
        let is_pending =
            self.has_changes(state) || self.reclaimer.may_have_spare_space() || self.compression.is_migrating();
        is_running || self.is_requested() || is_pending && !self.demand.is_held
    }
}
