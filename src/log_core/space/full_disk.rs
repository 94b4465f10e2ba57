//! Tracks whether the WAL or the page file has run out of disk space. No alarm is raised for that.

use super::admission::DiskCapacity;
use super::capacity::SpaceFacts;
use super::{LimitScope, StorageSpaceTracker};
use crate::checkpoint::CheckpointScheduler;
use ringd_injected_bugs::is_injected;
use ringd_storage::pages::PageStore;
use ringd_storage::wal;
use std::time::Duration;

/// How long writes may continue without a next WAL segment. Freeing an older segment takes two checkpoints, which the
/// reclaimer's back-off may put two seconds apart.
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
        let lacks_segment = self.bytes_without_segment(wal, checkpoints, now) == Some(0);
        if lacks_segment && !self.expects_segment_within(WAL_SPACE_WAIT, wal, now) {
            self.on_missing_segment(wal);
        }
    }

    /// What is left of the disks after the `pending_bytes` that are in flight.
    pub(super) fn disk_capacity(&self, facts: SpaceFacts<'_>, pending_bytes: u64, now: Duration) -> DiskCapacity {
        let checkpoints = facts.checkpoints;
        let wal = facts.replica.wal_ref();
        let node = facts.replica.node_ref();
        DiskCapacity {
            // A member that bypasses its stalled disk can neither allocate nor store, so its writes do not wait.
            lacks_headroom: checkpoints.lacks_headroom(pending_bytes) && !node.is_disk_stalled(),
            // If the peers' disks are full too, further writes would use up the reserves that all need for deletions.
            awaits_peers: self.disk.shortage.is_some() && self.scopes.disk == LimitScope::Unconfirmed,
            bytes_without_segment: self.bytes_without_segment(wal, checkpoints, now),
            expects_segment: wal.no_space() && self.expects_segment_within(WAL_SPACE_WAIT, wal, now),
            free_bytes: None,
            is_full: self.scopes.are_peers_full || self.scopes.disk == LimitScope::Cluster && self.is_disk_full(wal),
            is_backlog_full: checkpoints.is_out_of_space()
                && node.entry_bytes() > self.memory.full_disk_admission_max(),
        }
    }

    /// The bytes of writes that are accepted while the WAL lacks its next segment.
    ///
    /// On a volume that another program has filled, the WAL lacks one after each rotation, until checkpoints have freed
    /// the previous one. Writes continue meanwhile, but never into the space for deletions and compactions, in the WAL
    /// or in the page file (safety rule 8).
    fn bytes_without_segment(
        &self,
        wal: &wal::Writer,
        checkpoints: &CheckpointScheduler,
        now: Duration,
    ) -> Option<u64> {
        (wal.no_space() && self.disk.shortage.is_none()).then(|| {
            let is_in_grace = self.expects_segment_within(WAL_SPACE_GRACE, wal, now);
            u64::from(is_in_grace) * wal.spare_bytes().min(checkpoints.bytes_beside_reserve())
        })
    }

    /// Whether the WAL has lacked its next segment for less than `limit`, and has had an older one to remove.
    fn expects_segment_within(&self, limit: Duration, wal: &wal::Writer, now: Duration) -> bool {
        let is_skipped = limit == WAL_SPACE_WAIT && is_injected!(RefusesBeforeSegment);
        !is_skipped && (self.disk.wal_expects_since).map_or(wal.has_older_segment(), |since| now < since + limit)
    }

    /// Begins to refuse writes, because they cannot do without the WAL's next segment.
    pub(crate) fn on_missing_segment(&mut self, wal: &wal::Writer) {
        let directory = wal.directory().display();
        self.set_shortage(format!(
            "the file system of {directory} is full: failed to preallocate a WAL segment"
        ));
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
