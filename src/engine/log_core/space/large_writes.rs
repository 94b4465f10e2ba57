//! Refuses a large write that the volumes cannot hold (safety rule 8).
//!
//! Other writes go to space that is allocated in advance, so a full disk shows before they need it. Nothing is
//! allocated for a large write. In the log of a quorum without space for it, it would block every later entry,
//! including the deletions that free space.

use super::StorageSpaceTracker;
use crate::limits::LARGE_WRITE_BYTES;
use crate::log_core::checkpoint::CheckpointScheduler;

impl StorageSpaceTracker {
    /// Sets how many bytes of writes the volumes' free space can hold; `None` if that limits no write.
    pub(crate) fn set_free_space(&mut self, write_bytes: Option<u64>) {
        self.free_write_bytes = write_bytes;
    }

    /// Whether the volumes of this member and of a quorum can hold an entry of `bytes` after `pending_bytes` of others.
    pub(crate) fn volumes_can_hold(
        &self,
        bytes: usize,
        pending_bytes: usize,
        checkpoints: &CheckpointScheduler,
    ) -> bool {
        if bytes <= LARGE_WRITE_BYTES {
            return true;
        }
        // The measurements lag, so they may not show any of the writes that await a checkpoint.
        let claimed = pending_bytes as u64 + checkpoints.unstored_bytes();
        let limits = [
            (self.free_write_bytes, "this member"),
            (self.scopes.peers_write_bytes_max, "the other members"),
        ];
        for (free, short) in limits {
            if let Some(bytes_max) = free.map(|free| free.saturating_sub(claimed))
                && bytes as u64 > bytes_max
            {
                tracing::warn!(
                    bytes,
                    bytes_max,
                    "refused a write that exceeds the free disk space of {short}"
                );
                return false;
            }
        }
        true
    }
}
