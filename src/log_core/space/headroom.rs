//! Preallocates space in the page file ahead of the writes.
//!
//! When the disk fills up, the writes that await a checkpoint must fit into pages that have blocks already, or no later
//! deletion could be stored. The reserve covers a light load. For more, the store gets headroom for twice the writes
//! that wait, and new writes are held back while they would exceed it.

use crate::limits::pages::PADDING_FACTOR;
use crate::space::disk_limits::DiskLimits;
use ringd_storage::pages::PageStore;

/// The space that is preallocated for uncheckpointed writes changes in steps of this size.
const HEADROOM_STEP_BYTES: u64 = 8 << 20;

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

    /// Whether `bytes` of writes could be stored if the disk were full.
    pub(crate) fn covers(&self, bytes: u64) -> bool {
        self.covered_bytes.is_none_or(|covered| bytes <= covered)
    }

    /// Whether the headroom limits the writes that may await a checkpoint.
    pub(crate) fn is_limiting(&self) -> bool {
        self.covered_bytes.is_some()
    }

    /// Adjusts the store's headroom to `unstored_bytes` of writes, applied or proposed, that await a checkpoint.
    pub(crate) fn update(&mut self, store: &mut PageStore, unstored_bytes: u64) {
        let Some(limits) = self.limits else { return };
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

    /// Whether changes of `entry_bytes`, of which `growth` goes into the page file, take half of the headroom, or as
    /// much of the WAL as its volume allows.
    pub(crate) fn is_outgrown_by(&self, entry_bytes: u64, growth: u64) -> bool {
        !self.covers(2 * growth) || self.limits.is_some_and(|limits| entry_bytes >= limits.checkpoint_at)
    }

    /// Sets the reserve for a checkpoint that is about to begin.
    pub(crate) fn begin_checkpoint(&mut self, store: &mut PageStore, tombstone_bytes: usize) {
        self.peak_bytes = 0;
        self.reserve_growth = reserve_growth(self.limits, store);
        store.set_extra_reserve(tombstone_bytes + self.reserve_growth as usize);
    }
}

/// See [`DiskLimits::reserve_growth`].
pub(crate) fn reserve_growth(limits: Option<DiskLimits>, store: &PageStore) -> u64 {
    limits.map_or(0, |limits| limits.reserve_growth(store.size_in_use()))
}
