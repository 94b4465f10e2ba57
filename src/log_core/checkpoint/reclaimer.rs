//! The reclaimer: the work that the files need although no change waits for it, with one pace and one back-off.
//!
//! Every checkpoint pays a bounded part of the debts. It deletes compacted records, compresses old values, moves pages
//! towards the start of the file, and releases blocks and WAL segments. The reclaimer begins checkpoints of its own
//! where the flushes do not pay all.

use super::{CheckpointScheduler, conf_state};
use crate::consensus::replica::Replica;
use crate::limits::CHECKPOINT_NO_PROGRESS_MAX;
use crate::options::Options;
use ringd_flow::BackgroundBudget;
use ringd_state_machine::state::State;
use ringd_storage::limits::pages::RELOCATE_FREE_PERCENT;
use ringd_storage::pages::PageStore;
use std::time::Duration;

/// The reclaimer pauses this many times as long as other background work, because its syncs delay those of the WAL.
const PACE_FACTOR: u32 = 3;
/// The pause before a checkpoint that is to free space, in which readers release the pages that the last one has
/// replaced. It doubles after each that frees nothing.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The longest such pause. On a full disk, a checkpoint finds out this soon that space is back.
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Less spare space is not worth a checkpoint.
const SPARE_BYTES_MIN: u64 = 2 << 20;
/// How often an idle member measures its spare space, which grows when readers end and followers catch up.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two erasures, each of which rewrites the whole store.
const ERASURE_INTERVAL: Duration = Duration::from_hours(6);
/// What each rank among the voters adds to that time, so that they do not erase together. An erasure that has failed
/// is repeated after this time too.
const ERASURE_OFFSET: Duration = Duration::from_mins(10);

/// The debt of samples. A dictionary consists of sample values, and lives for as long as any record uses it. Only a
/// defragmentation replaces it.
#[derive(Clone, Copy)]
pub(crate) struct Erasure {
    /// Whether a value that may have been sampled has been deleted since the last defragmentation began.
    pub(super) has_stale_samples: bool,
    /// The Unix time of the last defragmentation, or else of the first startup.
    pub(super) erased_at: Duration,
    /// The Unix time at which the log core's clock is zero.
    started_at: Duration,
}

impl Erasure {
    /// Whether a voter of this `rank` owes a defragmentation.
    pub(super) fn is_due(&self, rank: u32, now: Duration) -> bool {
        self.has_stale_samples && self.started_at + now >= self.erased_at + ERASURE_INTERVAL + ERASURE_OFFSET * rank
    }

    /// Records the end of a defragmentation, whether requested or not.
    pub(super) fn finished(&mut self, has_succeeded: bool, now: Duration) {
        let ended_at = self.started_at + now;
        self.has_stale_samples |= !has_succeeded;
        self.erased_at = if has_succeeded {
            ended_at
        } else {
            self.erased_at
                .max((ended_at + ERASURE_OFFSET).saturating_sub(ERASURE_INTERVAL))
        };
    }
}

/// The debt of space, and how well the last checkpoints have paid it.
#[derive(Default)]
struct SpareSpace {
    /// Whether enough is spare to be worth a checkpoint; `None` if that is not known.
    is_owed: Option<bool>,
    measured_at: Duration,
    /// Whether the spare space includes free pages inside the file, beside blocks and WAL segments.
    has_holes: bool,
    /// The spare bytes that checkpoints have failed to free, such as holes that no value fits.
    written_off_bytes: u64,
    /// Whether a checkpoint has begun to free space since the last measurement.
    has_tried: bool,
    /// The smallest extent of the files since the debt arose, and how many checkpoints in a row have not lowered it.
    smallest_extent: Option<u64>,
    fruitless: u32,
    is_disk_full: bool,
}

impl SpareSpace {
    /// Takes a measurement. `extent` falls whenever a checkpoint frees anything.
    fn update(&mut self, spare_bytes: u64, extent: u64) {
        let has_shrunk = self.smallest_extent.is_none_or(|smallest| extent < smallest);
        let has_tried = std::mem::take(&mut self.has_tried);
        if has_shrunk {
            self.smallest_extent = Some(extent);
            self.fruitless = 0;
        } else {
            self.fruitless = self.fruitless.saturating_add(has_tried.into());
        }
        if self.is_disk_full {
            self.is_owed = Some(false);
            return;
        }
        if self.fruitless >= CHECKPOINT_NO_PROGRESS_MAX || spare_bytes < self.written_off_bytes {
            self.written_off_bytes = spare_bytes;
        }
        self.is_owed = Some(spare_bytes >= self.written_off_bytes + SPARE_BYTES_MIN);
        if self.is_owed == Some(false) {
            self.end_backoff();
        }
    }

    fn end_backoff(&mut self) {
        self.smallest_extent = None;
        self.fruitless = 0;
    }
}

pub(super) struct Reclaimer {
    /// The end of the pause after the reclaimer's last checkpoint. Only a busy member pauses.
    pub paced_until: Duration,
    pub erasure: Erasure,
    /// The last checkpoint has retained the entries after this index for followers.
    pub retained_after: Option<u64>,
    space: SpareSpace,
}

impl Reclaimer {
    pub(super) fn new(store: &PageStore, options: &Options) -> Reclaimer {
        let fields = store.root().fields();
        let erased_at = Duration::from_secs(conf_state::notes(&fields.membership).erased_at);
        let is_known = !erased_at.is_zero() && erased_at <= options.started_at;
        Reclaimer {
            paced_until: Duration::ZERO,
            erasure: Erasure {
                has_stale_samples: fields.compact_revision > 0,
                erased_at: if is_known { erased_at } else { options.started_at },
                started_at: options.started_at,
            },
            retained_after: None,
            space: SpareSpace::default(),
        }
    }

    pub(super) fn has_spare_space(&self) -> bool {
        self.space.is_owed == Some(true)
    }

    /// Whether freeing the spare space means moving pages.
    pub(super) fn has_holes(&self) -> bool {
        self.space.has_holes
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn may_have_spare_space(&self) -> bool {
        self.space.is_owed != Some(false)
    }

    /// The time from one checkpoint to the next that only frees space.
    pub(super) fn backoff(&self) -> Duration {
        (BACKOFF_MIN * (1 << self.space.fruitless.min(16))).min(BACKOFF_MAX)
    }

    /// Records that a checkpoint begins in order to free space.
    pub(super) fn begin_freeing(&mut self) {
        self.space.has_tried = true;
    }

    /// Records the commit of any checkpoint. `took` is its duration if it was the reclaimer's.
    pub(super) fn committed(&mut self, took: Option<Duration>, background: &BackgroundBudget, now: Duration) {
        self.space.is_owed = None;
        if let Some(took) = took {
            self.paced_until = now + PACE_FACTOR * background.charge(took);
        }
    }
}

impl CheckpointScheduler {
    /// Measures the spare space if that is due. The store must be idle. A member under load keeps its spare space,
    /// since its writes would take that again.
    pub(super) fn measure_spare_space(&mut self, replica: &Replica, state: &State, is_idle: bool, now: Duration) {
        let is_disk_full = self.facts.is_disk_full;
        let may_free = is_disk_full || is_idle && !self.facts.is_replaying && !self.is_defragmenting();
        let space = &mut self.reclaimer.space;
        if std::mem::replace(&mut space.is_disk_full, is_disk_full) != is_disk_full || state.has_removed() {
            space.end_backoff();
        }
        space
            .is_owed
            .take_if(|_| !may_free || now >= space.measured_at + MEASURE_INTERVAL);
        if !may_free || space.is_owed.is_some() {
            return;
        }
        space.measured_at = now;
        let size = self.store.size();
        let in_use = self.store.size_in_use();
        let holes = size.saturating_sub(in_use + self.store.pinned_bytes());
        let is_sparse = holes * 100 >= size * u64::from(RELOCATE_FREE_PERCENT);
        let index = self.store.root().fields().applied_index;
        let spare_disk = Some(self.spare_disk_bytes());
        let retained = self.retention.retained_after(index, in_use, spare_disk, replica, now);
        // Entries that no follower needs any more are worth a checkpoint, whatever their size.
        let has_caught_up = (self.reclaimer.retained_after).is_some_and(|before| before < retained.on_disk_after);
        let wal_bytes = replica.wal_ref().releasable_bytes(retained.on_disk_after.min(index));
        let kept = self.store.kept_bytes() + wal_bytes.max(u64::from(has_caught_up) * SPARE_BYTES_MIN);
        let extent = size + in_use + kept + self.deletions.queued() as u64;
        self.reclaimer.space.has_holes = is_sparse && holes >= SPARE_BYTES_MIN;
        self.reclaimer.space.update(u64::from(is_sparse) * holes + kept, extent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The number of checkpoints that run while the spare space takes these sizes, in MiB.
    fn checkpoints(space: &mut SpareSpace, sizes: impl IntoIterator<Item = u64>) -> usize {
        let is_owed = |size: &u64| {
            space.update(size * MIB, (100 + size) * MIB);
            space.has_tried = space.is_owed == Some(true);
            space.has_tried
        };
        sizes.into_iter().take_while(is_owed).count()
    }

    #[test]
    fn space_is_freed_until_little_is_spare_or_the_rest_is_written_off() {
        let attempts = CHECKPOINT_NO_PROGRESS_MAX as usize;
        let space = &mut SpareSpace::default();
        assert_eq!(checkpoints(space, (0..=40).rev()), 39);
        assert_eq!(checkpoints(space, [30, 34].repeat(50)), attempts);
        assert_eq!(checkpoints(space, [35; 100]), 0);
        assert_eq!(checkpoints(space, [40; 100]), attempts);
        assert_eq!(checkpoints(space, [0]), 0);
        assert_eq!(checkpoints(space, [10; 100]), attempts);
    }
}
