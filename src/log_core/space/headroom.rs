//! Preallocates space in the page file ahead of the writes, and gives disk space back after a burst.
//!
//! When the disk fills up, the writes that await a checkpoint must fit into pages that have blocks already, or no later
//! deletion could be stored. The reserve covers a light load. For more, the store gets headroom for twice the writes
//! that wait, and new writes are held back while they would exceed it.

use crate::limits::pages::{BURST_BYTES_MIN, PADDING_FACTOR};
use crate::space::disk_limits::DiskLimits;
use ringd_storage::pages::PageStore;
use std::time::Duration;

/// The space that is preallocated for uncheckpointed writes changes in steps of this size.
const HEADROOM_STEP_BYTES: u64 = 8 << 20;
/// A burst ends with a [`BURST_PERIOD`] that has at most this many bytes of entries.
const BURST_END_BYTES: u64 = 256 << 10;
/// The period over which entries are counted to detect the end of a burst.
const BURST_PERIOD: Duration = Duration::from_secs(1);

/// The checkpoints that follow a burst. The WAL is released up to the older meta page, so both pages must be written.
const CHECKPOINTS_AFTER_BURST: u32 = 2;

/// The demand for disk space, and how much of it is covered.
#[derive(Default)]
pub(crate) struct Headroom {
    limits: Option<DiskLimits>,
    /// By how much the store's reserve for writes exceeds [`DiskLimits::reserve_min`].
    reserve_growth: u64,
    /// The most bytes that have awaited a checkpoint since the last one began.
    peak_bytes: u64,
    /// The bytes of writes for which the store had blocks when it was last idle; `None` if it had enough for any load.
    covered_bytes: Option<u64>,
    /// Bytes of entries in the current [`BURST_PERIOD`].
    period_bytes: u64,
    /// Bytes of entries in the busy periods since disk space was last given back.
    burst_bytes: u64,
    period_end: Duration,
    /// How many checkpoints are still to begin because a burst has ended.
    releasing_checkpoints: u32,
}

impl Headroom {
    /// Without `limits`, the store has only its fixed reserve.
    pub(crate) fn new(limits: Option<DiskLimits>, store: &PageStore) -> Headroom {
        Headroom {
            limits,
            reserve_growth: reserve_growth(limits, store),
            ..Headroom::default()
        }
    }

    /// Counts bytes of entries that were applied.
    pub(crate) fn count_applied(&mut self, bytes: u64) {
        self.period_bytes += bytes;
    }

    /// Whether `bytes` of writes could be stored if the disk were full.
    pub(crate) fn covers(&self, bytes: u64) -> bool {
        self.covered_bytes.is_none_or(|covered| bytes <= covered)
    }

    /// Whether the headroom limits the writes that may await a checkpoint.
    pub(crate) fn is_limiting(&self) -> bool {
        self.covered_bytes.is_some()
    }

    /// Adjusts the store's headroom to `unstored_bytes` of writes, applied or proposed, that await a checkpoint.
    pub(crate) fn update(&mut self, store: &mut PageStore, unstored_bytes: u64, now: Duration) {
        let Some(limits) = self.limits else { return };
        self.detect_end_of_burst(now);
        self.peak_bytes = self.peak_bytes.max(unstored_bytes);
        let reserve = limits.reserve_min + self.reserve_growth;
        // A running checkpoint uses up headroom, but not the reserve. So the headroom is as safe as the largest reserve
        // only if it is twice the difference.
        let sufficient = 2 * limits.reserve_max.saturating_sub(reserve);
        let wanted = (2 * PADDING_FACTOR * self.peak_bytes).saturating_sub(reserve);
        let wanted = wanted.next_multiple_of(HEADROOM_STEP_BYTES);
        // The headroom is measured before more is requested: under a rising load, the store may begin another
        // allocation whenever it is idle.
        if store.is_idle() {
            let headroom = store.headroom_bytes().filter(|&bytes| bytes < sufficient);
            self.covered_bytes = headroom.map(|bytes| (reserve + bytes) / PADDING_FACTOR);
        }
        store.set_extra_headroom(wanted.min(sufficient).min(limits.headroom_max));
    }

    fn detect_end_of_burst(&mut self, now: Duration) {
        if now < self.period_end {
            return;
        }
        self.period_end = now + BURST_PERIOD;
        let bytes = std::mem::take(&mut self.period_bytes);
        if bytes > BURST_END_BYTES {
            self.burst_bytes += bytes;
            self.releasing_checkpoints = 0;
        } else if self.burst_bytes >= BURST_BYTES_MIN {
            self.burst_bytes = 0;
            self.releasing_checkpoints = CHECKPOINTS_AFTER_BURST;
        }
    }

    /// Whether the next checkpoint is to give back the disk space that a burst has taken.
    pub(crate) fn is_releasing(&self) -> bool {
        self.releasing_checkpoints > 0
    }

    /// Whether an idle store should begin a checkpoint of `entry_bytes`, of which `growth` goes into the page file:
    /// after a burst, if the headroom could not keep up, or if the WAL's volume is small.
    pub(crate) fn needs_checkpoint(&self, entry_bytes: u64, growth: u64) -> bool {
        let is_wal_large = self.limits.is_some_and(|limits| entry_bytes >= limits.checkpoint_at);
        self.is_releasing() || !self.covers(2 * growth) || is_wal_large
    }

    /// Sets the reserve for a checkpoint that is about to begin.
    pub(crate) fn begin_checkpoint(&mut self, store: &mut PageStore, tombstone_bytes: usize) {
        self.peak_bytes = 0;
        self.releasing_checkpoints = self.releasing_checkpoints.saturating_sub(1);
        self.reserve_growth = reserve_growth(self.limits, store);
        store.set_extra_reserve(tombstone_bytes + self.reserve_growth as usize);
    }
}

/// See [`DiskLimits::reserve_growth`].
pub(crate) fn reserve_growth(limits: Option<DiskLimits>, store: &PageStore) -> u64 {
    limits.map_or(0, |limits| limits.reserve_growth(store.size_in_use()))
}
