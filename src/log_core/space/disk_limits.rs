//! The limits that keep a member's disk use in proportion to its data, its write rate and its volumes.

use crate::limits::pages::{
    RESERVE_STORED_PART, RETAINED_SPARE_BYTES_MAX, VOLUME_CHECKPOINT_PART, VOLUME_SEGMENT_PART, VOLUME_SPARE_PART,
};
use crate::memory::MemoryLimits;
use ringd_config::StorageConfig;
use ringd_storage::limits::WAL_CAPACITY_STEP_BYTES;
use ringd_storage::limits::pages::{PAGE_BYTES, RESERVE_PAGES};
use ringd_storage::wal::CapacityBounds;

/// Limits on disk use, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskLimits {
    /// The capacity of WAL segments.
    pub segments: CapacityBounds,
    /// The reserve for writes of an empty store, which the page store is opened with.
    pub reserve_min: u64,
    /// The reserve for writes of a large store.
    pub reserve_max: u64,
    /// The most that is preallocated beyond the reserve, for writes that await a checkpoint.
    pub headroom_max: u64,
    /// Bytes of entries that trigger a checkpoint, so that the WAL fits its volume.
    pub checkpoint_at: u64,
    /// The most WAL that the catch-up entries take; `None` if `--snapshot-catchup-entries` is given.
    pub catchup_max: Option<u64>,
    /// The most WAL that is retained beyond those entries; 0 if `--max-wals` is given, which then decides.
    pub spare_max: u64,
}

impl DiskLimits {
    /// The limits for a page file and a WAL on file systems of these sizes.
    pub fn new(storage: &StorageConfig, memory: &MemoryLimits, data_volume: u64, wal_volume: u64) -> DiskLimits {
        let retained_max = wal_volume / VOLUME_SPARE_PART;
        // `--max-wals` counts segments of etcd's size. With padded batches, a full disk leaves only the active segment.
        let has_full_segments = storage.is_max_wals_set || storage.wal_pad_batches;
        DiskLimits {
            segments: CapacityBounds {
                step: WAL_CAPACITY_STEP_BYTES,
                idle: if has_full_segments { u64::MAX } else { 0 },
                max: wal_volume / VOLUME_SEGMENT_PART,
            },
            reserve_min: u64::from(RESERVE_PAGES) * PAGE_BYTES as u64,
            reserve_max: u64::from(memory.reserve_pages()) * PAGE_BYTES as u64,
            headroom_max: data_volume / VOLUME_SPARE_PART,
            checkpoint_at: wal_volume / VOLUME_CHECKPOINT_PART,
            catchup_max: (!storage.is_catchup_entries_set).then_some(retained_max),
            spare_max: if storage.is_max_wals_set {
                0
            } else {
                retained_max.min(RETAINED_SPARE_BYTES_MAX)
            },
        }
    }

    /// By how much the reserve of a store of `stored_bytes` exceeds `reserve_min`. A follower with a full disk cannot
    /// refuse writes, so a larger reserve keeps it applying for longer.
    pub(super) fn reserve_growth(&self, stored_bytes: u64) -> u64 {
        (stored_bytes / RESERVE_STORED_PART)
            .min(self.reserve_max)
            .saturating_sub(self.reserve_min)
    }
}
