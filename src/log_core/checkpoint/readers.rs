//! Keeps slow readers from costing anybody a write (safety rule 8).
//!
//! A reader pins the pages of its checkpoint, so the page file grows while they are replaced. A follower that receives
//! a snapshot also makes the leader retain its WAL. Both may take whatever space is spare, and lose it before a write
//! needs it.

use super::CheckpointScheduler;
use crate::limits::pages::{PIN_BYTES_MIN, PIN_FREE_SPACE_LOW};
use crate::limits::{PIN_AGE_MAX, PIN_OLD_BYTES_MAX};
use std::time::Duration;

impl CheckpointScheduler {
    /// Sets how many bytes of writes the volumes' free space can hold; `None` if that is unknown.
    pub(crate) fn set_free_space(&mut self, write_bytes: Option<u64>) {
        self.free_write_bytes = write_bytes;
    }

    /// The disk space that readers may take, in the page file or in the WAL.
    pub(super) fn spare_disk_bytes(&self) -> u64 {
        let is_full = self.store.is_disk_full() || self.facts.is_disk_full;
        match self.free_write_bytes {
            _ if is_full => PIN_BYTES_MIN,
            Some(free) if free < PIN_FREE_SPACE_LOW => PIN_BYTES_MIN.max(free / 2),
            _ => u64::MAX,
        }
    }

    /// Ends readers, oldest first, until the rest pin no more than `disk_bytes`. Returns the bytes that this frees.
    pub(super) fn end_readers(&mut self, disk_bytes: u64, now: Duration) -> u64 {
        let before = self.store.pinned_bytes();
        let spare = self.bounds.pin_bytes_max.min(disk_bytes);
        let mut pinned = before;
        if pinned > spare {
            self.recent_commits.release();
            pinned = self.store.pinned_bytes();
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
                    pinned = self.store.pinned_bytes();
                }
            }
        }
        before.saturating_sub(pinned)
    }
}
