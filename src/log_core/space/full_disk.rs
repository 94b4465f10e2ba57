//! Tracks whether the WAL or the page file has run out of disk space. No alarm is raised for that.

use super::{LimitScope, StorageSpaceTracker};
use crate::checkpoint::CheckpointScheduler;
use ringd_injected_bugs::is_injected;
use ringd_storage::pages::PageStore;
use ringd_storage::wal;
use std::time::Duration;

/// How long writes may continue without a next WAL segment. Freeing an older segment takes two checkpoints, at
/// intervals of up to `CHECKPOINT_SPACE_RETRY`.
const WAL_SPACE_GRACE: Duration = Duration::from_secs(5);
/// The first part of that time, in which a write that needs the segment waits instead of being refused. It suffices
/// for removing segments that were only retained, and hardly delays the refusal on a disk that stays full.
const WAL_SPACE_WAIT: Duration = Duration::from_millis(500);

/// The state of this member's disks.
#[derive(Default)]
pub(super) struct FullDisk {
    /// Whether the last checkpoint ran out of space.
    pages_are_full: bool,
    /// Since when the WAL has expected the space for its next segment from the removal of an older one.
    wal_expects_since: Option<Duration>,
    /// Why writes are refused, while a disk is full.
    shortage: Option<String>,
}

impl StorageSpaceTracker {
    /// Records that a checkpoint ran out of space.
    pub(crate) fn on_checkpoint_no_space(&mut self, reason: String) {
        self.disk.pages_are_full = true;
        self.set_shortage(reason);
    }

    /// Refuses writes from startup on if the page file had run out of space before.
    pub(crate) fn on_startup(&mut self, store: &PageStore) {
        if store.root().fields().applied_index == 0 || store.has_space() {
            return;
        }
        let path = store.path().display();
        self.on_checkpoint_no_space(if store.is_disk_full() {
            format!("the file system of {path} is full: failed to preallocate the reserve for checkpoints")
        } else {
            format!("the page file has reached its limit: {path} has no free pages beyond its reserve")
        });
    }

    /// Whether the last checkpoint ran out of space.
    pub(crate) fn are_pages_full(&self) -> bool {
        self.disk.pages_are_full
    }

    /// Why writes are refused, while a disk is full.
    pub(crate) fn shortage(&self) -> Option<&String> {
        self.disk.shortage.as_ref()
    }

    /// Updates the disk-full state. The WAL detects free space by preallocating, and the page file by checkpointing.
    pub(crate) fn update(&mut self, wal: &wal::Writer, checkpoints: &CheckpointScheduler, now: Duration) {
        if self.disk.pages_are_full && checkpoints.has_space() {
            self.disk.pages_are_full = false;
        }
        self.disk.pages_are_full |= is_injected!(StaysFull) && self.disk.shortage.is_some();
        if !wal.no_space() {
            self.disk.wal_expects_since = None;
            if !self.disk.pages_are_full && self.disk.shortage.take().is_some() {
                tracing::warn!("disk space is available again; accepting writes");
            }
        }
        if wal.no_space() && wal.has_older_segment() {
            self.disk.wal_expects_since.get_or_insert(now);
        }
        if !self.awaits_segment(0, wal, checkpoints, now) {
            self.check_wal(0, wal, checkpoints, now);
        }
    }

    /// Whether writes of `bytes` wait for the WAL's next segment.
    pub(crate) fn awaits_segment(
        &self,
        bytes: u64,
        wal: &wal::Writer,
        checkpoints: &CheckpointScheduler,
        now: Duration,
    ) -> bool {
        wal.no_space()
            && self.disk.shortage.is_none()
            && self.expects_segment_within(WAL_SPACE_WAIT, wal, now)
            && !fits_without_segment(bytes, wal, checkpoints)
            && !is_injected!(RefusesBeforeSegment)
    }

    /// Whether the WAL has lacked its next segment for less than `limit`, and has had an older one to remove.
    fn expects_segment_within(&self, limit: Duration, wal: &wal::Writer, now: Duration) -> bool {
        (self.disk.wal_expects_since).map_or(wal.has_older_segment(), |since| now < since + limit)
    }

    /// Begins to refuse writes if the WAL has no next segment, and `bytes` more cannot do without one.
    ///
    /// On a volume that another program has filled, the WAL lacks a next segment after each rotation, until checkpoints
    /// have freed the previous one. Writes continue meanwhile, but never into the space for deletions and compactions
    /// (safety rule 8).
    pub(super) fn check_wal(
        &mut self,
        bytes: u64,
        wal: &wal::Writer,
        checkpoints: &CheckpointScheduler,
        now: Duration,
    ) {
        if !wal.no_space() || self.disk.shortage.is_some() {
            return;
        }
        if !(self.expects_segment_within(WAL_SPACE_GRACE, wal, now) && fits_without_segment(bytes, wal, checkpoints)) {
            let directory = wal.directory().display();
            let reason = format!("the file system of {directory} is full: failed to preallocate a WAL segment");
            self.set_shortage(reason);
        }
    }

    /// Whether writes wait until the peers have reported their space. If their disks are full too, further writes
    /// would use up the reserves that all members need for deletions.
    pub(crate) fn awaits_peers(&self) -> bool {
        self.disk.shortage.is_some() && self.scopes.disk == LimitScope::Unconfirmed
    }

    /// Whether writes are refused for lack of disk space.
    pub(super) fn is_quorum_full(&self, wal: &wal::Writer) -> bool {
        self.scopes.are_peers_full || self.scopes.disk == LimitScope::Cluster && self.is_disk_full(wal)
    }

    pub(super) fn is_disk_full(&self, wal: &wal::Writer) -> bool {
        self.disk.pages_are_full || wal.no_space() && self.disk.shortage.is_some()
    }

    /// Logs the lack of disk space once, however many disks are full.
    fn set_shortage(&mut self, reason: String) {
        if self.disk.shortage.is_none() {
            if self.scopes.disk == LimitScope::Cluster {
                tracing::warn!("{reason}; refusing writes until disk space is available");
            } else {
                tracing::warn!("{reason}; asking whether the other members have space");
            }
            self.disk.shortage = Some(reason);
        }
    }
}

/// Whether `bytes` more leave the space for deletions and compactions free, in the WAL and in the page file.
fn fits_without_segment(bytes: u64, wal: &wal::Writer, checkpoints: &CheckpointScheduler) -> bool {
    bytes < wal.spare_bytes() && checkpoints.fits_beside_reserve(bytes)
}
