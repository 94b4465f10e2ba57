//! Decides whether the next batch goes into the active segment, into an extension of its capacity, or into the next.

use super::{WalWriterIoState, Writer};
use crate::limits::{WAL_SLOW_BATCH_BYTES_MAX, WAL_SLOW_BATCH_BYTES_MIN};
use crate::wal::Error;
use crate::wal::capacity::ENTRY_OVERHEAD;
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, Operation};
use rustix::io::Errno;
use std::time::Duration;

/// After a batch that took this long, a full segment is extended, because a rotation takes three syncs.
const WAL_COSTLY_SYNC_TIME: Duration = Duration::from_millis(20);

impl Writer {
    /// The capacity of the active segment.
    pub(super) fn capacity(&self) -> u64 {
        self.capacities.back().copied().unwrap_or_default()
    }

    /// Whether a batch of at most `bytes` fits in the active segment. An unused segment takes any batch and grows.
    pub(super) fn fits(&self, bytes: usize) -> bool {
        !self.active.used || self.active.offset + bytes as u64 <= self.capacity()
    }

    /// Whether the active segment takes a batch of at most `bytes`, if necessary after an extension.
    pub(super) fn may_fit(&self, bytes: usize) -> bool {
        self.fits(bytes) || self.extension_for(bytes).is_some()
    }

    /// The size of a batch while syncs are slow. It stays within the active segment, because a rotation takes three.
    pub(super) fn slow_batch_bytes(&self) -> usize {
        let mut end = self.options.capacity_max();
        if !self.may_extend {
            end = end.min(self.capacity());
        }
        let space = (end.saturating_sub(self.active.offset) as usize).saturating_sub(ENTRY_OVERHEAD);
        space.min(
            self.options
                .slow_batch_bytes
                .clamp(WAL_SLOW_BATCH_BYTES_MIN, WAL_SLOW_BATCH_BYTES_MAX),
        )
    }

    /// The capacity to which the active segment should grow for a batch of at most `bytes`. On a full disk, this also
    /// finds the capacity that the segment had before a restart.
    pub(super) fn extension_for(&self, bytes: usize) -> Option<u64> {
        let end = self.active.offset + bytes as u64;
        if end <= self.capacity() || !self.may_extend {
            return None;
        }
        let limit = if !self.active.used {
            u64::MAX
        } else if self.is_rotation_cheap() {
            self.preallocator.wanted_capacity()
        } else {
            self.options.capacity_max()
        };
        Some(self.options.capacity_for(end)).filter(|&capacity| end <= limit && capacity > self.capacity())
    }

    /// Whether to leave the active segment early, because the load that it was made for has ended.
    pub(super) fn is_oversized(&self) -> bool {
        self.active.used && self.capacity() > 2 * self.preallocator.wanted_capacity() && self.is_rotation_cheap()
    }

    fn is_rotation_cheap(&self) -> bool {
        self.preallocator.is_ready() && self.batch_took.is_some_and(|took| took < WAL_COSTLY_SYNC_TIME)
    }

    /// Allocates more of the active segment. The file has its length already, so nothing needs a sync.
    pub(super) fn extend<D: Disk + ?Sized>(&mut self, disk: &mut D, capacity: u64) {
        let operation = Operation::Allocate {
            file: self.active.file,
            offset: self.capacity(),
            length: capacity - self.capacity(),
        };
        self.current = WalWriterIoState::Extending { capacity };
        disk.submit(self.options.tokens.start, operation);
    }

    pub(super) fn extended(&mut self, capacity: u64, result: Result<DiskOpOutcome, DiskError>) -> Result<(), Error> {
        match result {
            Ok(_) => {
                self.capacities.pop_back();
                self.capacities.push_back(capacity);
            }
            Err(error) if error.is_no_space() || Errno::from_io_error(&error.source) == Some(Errno::OPNOTSUPP) => {
                self.may_extend = false;
            }
            Err(error) => return Err(error.into()),
        }
        self.current = WalWriterIoState::Idle;
        Ok(())
    }
}
