//! Chooses the capacity of segments: the part of the file that has disk blocks and takes batches.
//!
//! The newest segment always has the full length, with a hole after its capacity. So recovery, also that of older
//! releases, detects a truncated file without a record of its size.
//!
//! A closed segment is truncated to the multiple of 4 MiB that it has used. The volume's size is read at startup. The
//! capacity in each situation:
//!
//! * a new segment: about two seconds of the recent writes, in steps of 4 MiB: at most 1/32 of the volume, and at least
//!   one request.
//! * `--max-wals` or `--wal-pad-batches` is given: always the largest.
//! * the load has risen, the last batch took 20 ms, or the next segment is not ready: a full segment is extended, which
//!   saves the three syncs of a rotation.
//! * the load has fallen to less than half: the preallocated segment shrinks, and the next batch starts it.
//! * the disk has no space for the wanted capacity: the smallest.
//! * after a restart: the end of the records, rounded up to 4 MiB.

use super::Options;
use ringd_disk::buffer::ALIGNMENT;
use std::time::Duration;

/// The count of recently written bytes loses this part (1/N) every second.
const WAL_RECENT_SECONDS: u64 = 16;
/// A new segment holds this part (1/N) of the recently written bytes: two seconds of a steady load, less of a burst.
const WAL_RECENT_SEGMENTS: u64 = 8;

/// An upper bound on what the WAL adds to an entry's data: batch marker, frame, the entry's own fields and padding.
pub(super) const ENTRY_OVERHEAD: usize = 2 * ALIGNMENT;

/// The bounds of a segment's capacity, in bytes. Each is capped by [`Options::segment_bytes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CapacityBounds {
    /// Capacities are multiples of this, which is a multiple of 4096.
    pub step: u64,
    /// The capacity while little is written.
    pub idle: u64,
    /// The capacity under full load.
    pub max: u64,
}

impl CapacityBounds {
    /// Every segment is preallocated in full.
    pub(super) const FULL: CapacityBounds = CapacityBounds {
        step: u64::MAX,
        idle: u64::MAX,
        max: u64::MAX,
    };
}

impl Options {
    /// The smallest capacity that holds `bytes`, or else the full length.
    pub(super) fn capacity_for(&self, bytes: u64) -> u64 {
        let rounded = bytes.max(1).checked_next_multiple_of(self.capacity.step);
        rounded.unwrap_or(u64::MAX).min(self.segment_bytes)
    }

    /// The capacity that is still worth having on a nearly full disk: it holds the largest entry.
    pub(super) fn capacity_min(&self) -> u64 {
        self.capacity_for(self.entry_bytes_max.saturating_add(2 * ENTRY_OVERHEAD) as u64)
    }

    pub(super) fn capacity_max(&self) -> u64 {
        self.capacity_near(u64::MAX)
    }

    /// `bytes` as a capacity within the bounds, rounded down.
    pub(super) fn capacity_near(&self, bytes: u64) -> u64 {
        let CapacityBounds { step, idle, max } = self.capacity;
        (bytes.max(idle).min(max) / step * step).clamp(self.capacity_min(), self.segment_bytes)
    }
}

/// A decaying count of the bytes written to the WAL.
#[derive(Default)]
pub(super) struct RecentWrites {
    bytes: u64,
    second: u64,
}

impl RecentWrites {
    pub(super) fn count(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    /// The capacity that suits the current load.
    pub(super) fn capacity(&mut self, options: &Options, now: Duration) -> u64 {
        let seconds = now.as_secs().saturating_sub(self.second);
        self.second += seconds;
        // Without a cap, a heavier load would be remembered for longer.
        self.bytes = self.bytes.min(2 * WAL_RECENT_SEGMENTS * options.segment_bytes);
        for _ in 0..seconds.min(8 * WAL_RECENT_SECONDS) {
            self.bytes -= self.bytes / WAL_RECENT_SECONDS;
        }
        options.capacity_near(self.bytes / WAL_RECENT_SEGMENTS)
    }
}
