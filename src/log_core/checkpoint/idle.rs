//! Finishes the work that otherwise advances only with the checkpoints of further writes.
//!
//! A checkpoint moves a bounded number of pages towards the start of the file, frees the pages that readers have
//! released since the last one, and releases the WAL that followers no longer need. So an idle member runs empty
//! checkpoints for as long as they achieve any of that.

use super::phase::Phase;
use super::schedule::CHECKPOINT_INTERVAL;
use super::{CheckpointFacts, CheckpointScheduler, StorageSpaceShortage};
use crate::consensus::replica::Replica;
use ringd_state_machine::state::State;
use ringd_storage::limits::pages::RELOCATE_FREE_PERCENT;
use std::time::Duration;

/// Fewer free bytes in the page file are not worth a checkpoint.
const IDLE_GARBAGE_BYTES_MIN: u64 = 8 << 20;

/// The remaining work of an idle member's checkpoints.
#[derive(Default)]
pub(super) struct IdleWork {
    /// When a checkpoint last committed, or the member last looked for such work.
    pub checked_at: Duration,
    /// The last checkpoint has kept the entries after this index in the WAL.
    pub retained_after: Option<u64>,
    /// The applied index and the page file's size at the last attempt to shrink it.
    attempted: Option<(u64, u64)>,
}

impl CheckpointScheduler {
    /// Starts empty checkpoints if none has run for an interval, and they can free anything.
    pub(super) fn resume_if_idle(&mut self, replica: &Replica, state: &State, facts: CheckpointFacts, now: Duration) {
        let is_idle = now >= self.idle.checked_at + CHECKPOINT_INTERVAL
            && matches!(self.phase, Phase::Idle)
            && self.store.is_idle()
            && self.covers(state)
            && !self.has_removed(state)
            && state.compaction_target().is_none();
        if !is_idle || facts.is_replaying || facts.pressure == StorageSpaceShortage::Disk {
            return;
        }
        self.idle.checked_at = now;
        self.recent_commits.release();
        let index = state.applied_index();
        let size = self.store.size();
        let in_use = self.store.size_in_use();
        if let Some(before) = self.idle.retained_after {
            let spare_bytes = Some(self.spare_disk_bytes());
            let retained = self.retention.retained_after(index, in_use, spare_bytes, replica, now);
            if retained.on_disk_after > before {
                self.background_shrink.start();
            }
        }
        let is_untried = (self.idle.attempted).is_none_or(|(tried, largest)| tried != index || size < largest);
        if !is_untried || !self.store.pins(now.as_millis() as u64).is_empty() {
            return;
        }
        self.idle.attempted = Some((index, size));
        // The readers that kept the earlier attempts near the quota from freeing anything are gone.
        self.schedule.forget_fruitless();
        let garbage = size.saturating_sub(in_use);
        if garbage >= IDLE_GARBAGE_BYTES_MIN && garbage * 100 >= size * u64::from(RELOCATE_FREE_PERCENT) {
            self.background_shrink.start();
        }
    }
}
