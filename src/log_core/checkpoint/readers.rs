//! Keeps slow readers from costing anybody a write (safety rule 8).
//!
//! A reader pins the pages of its checkpoint, so the page file grows while they are replaced. A follower that receives
//! a snapshot also makes the leader retain its WAL. Both may take whatever space is spare, and lose it before a write
//! needs it.
//!
//! The file shrinks only gradually after a reader has ended. So the quota is never charged for what readers have added.

use super::{CheckpointScheduler, StorageSpaceShortage};
use crate::limits::pages::{PIN_BYTES_MIN, PIN_FREE_SPACE_LOW};
use crate::limits::{CHECKPOINT_QUOTA_MARGIN, PIN_AGE_MAX, PIN_OLD_BYTES_MAX};
use std::time::Duration;

/// The measured free space, and the space that readers have taken.
#[derive(Default)]
pub(super) struct ReaderSpace {
    /// The bytes of writes that the volumes' free space could hold when it was last measured.
    free_write_bytes: Option<u64>,
    /// The unused bytes that readers had added to the page file when its size was `measured_size`.
    added_bytes: u64,
    measured_size: u64,
}

impl CheckpointScheduler {
    /// Sets how many bytes of writes the volumes' free space can hold; `None` if that is unknown.
    pub(crate) fn set_free_space(&mut self, write_bytes: Option<u64>) {
        self.readers.free_write_bytes = write_bytes;
    }

    /// The bytes that readers have added to the page file, and that have been neither reused nor truncated since.
    pub(crate) fn added_by_readers(&self) -> u64 {
        let size = self.store.size();
        let truncated = self.readers.measured_size.saturating_sub(size);
        let unused = size.saturating_sub(self.store.size_in_use());
        self.readers.added_bytes.saturating_sub(truncated).min(unused)
    }

    /// The disk space that readers may take, in the page file or in the WAL.
    pub(super) fn spare_disk_bytes(&self) -> u64 {
        let is_full = self.store.is_disk_full() || self.demand.pressure == StorageSpaceShortage::Disk;
        match self.readers.free_write_bytes {
            _ if is_full => PIN_BYTES_MIN,
            Some(free) if free < PIN_FREE_SPACE_LOW => PIN_BYTES_MIN.max(free / 2),
            _ => u64::MAX,
        }
    }

    /// The part of the quota that readers may take. They always get its margin, so that a backup of a full database
    /// completes.
    fn spare_quota_bytes(&self) -> u64 {
        let margin = self.bounds.quota_bytes / CHECKPOINT_QUOTA_MARGIN;
        let used = self.store.size_in_use() + self.unstored().growth;
        (self.bounds.quota_bytes - margin).saturating_sub(used).max(margin)
    }

    /// Ends readers, oldest first, until the rest pin no more than is spare of the quota and of `disk_bytes`. Returns
    /// the bytes that this frees.
    pub(super) fn end_readers(&mut self, disk_bytes: u64, now: Duration) -> u64 {
        let before = self.store.pinned_space();
        self.readers.added_bytes = self.added_by_readers().max(before.file_bytes);
        self.readers.measured_size = self.store.size();
        let spare = (self.bounds.pin_bytes_max)
            .min(self.spare_quota_bytes())
            .min(disk_bytes);
        let mut pinned = before.bytes;
        if pinned > spare {
            self.recent_commits.release();
            pinned = self.store.pinned_space().bytes;
        }
        if pinned > spare.min(PIN_OLD_BYTES_MAX) {
            for pin in self.store.pins(now.as_millis() as u64) {
                let is_old = pin.age_ms > PIN_AGE_MAX.as_millis() as u64 && pin.held_bytes > PIN_OLD_BYTES_MAX;
                if is_old || pinned > spare && pin.held_bytes > 0 {
                    tracing::warn!(
                        age_ms = pin.age_ms,
                        held_bytes = pin.held_bytes,
                        "aborting slow reads that keep space in the page file from being reused"
                    );
                    self.store.expire(pin.generation);
                    pinned = self.store.pinned_space().bytes;
                }
            }
        }
        before.bytes.saturating_sub(pinned)
    }
}
