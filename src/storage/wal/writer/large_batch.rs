//! Prepares an unused segment for a first batch that exceeds its capacity: first the blocks, and then the length.
//!
//! A write that fails is fatal, whereas an allocation can be tried again. So on a full disk the batch waits.

use super::{WalWriterIoState, Writer};
use crate::limits::WAL_BATCH_BYTES_MAX;
use crate::wal::Error;
use crate::wal::preallocate::{WAL_SPACE_RETRY, tolerate_unsupported};
use ringd_disk::buffer::ALIGNMENT;
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, Operation};
use std::time::Duration;

/// The most by which a lengthened segment exceeds its batch.
const WAL_MARGIN_BYTES_MAX: u64 = 1 << 20;

impl Writer {
    /// The end of the blocks that the active segment is known to have.
    fn blocks_end(&self) -> u64 {
        self.capacity().max(self.active.allocated_to)
    }

    /// Whether a large first batch of at most `bytes` could end beyond the segment's blocks. A batch of the usual size
    /// never waits here, because it may hold the deletions that free space. A member's smallest capacity covers it.
    pub(super) fn lacks_blocks(&self, bytes: usize) -> bool {
        bytes > WAL_BATCH_BYTES_MAX && !self.active.used && self.active.offset + bytes as u64 > self.blocks_end()
    }

    /// When the next batch may try again to get its blocks.
    pub(super) fn allocation_deadline(&self) -> Option<Duration> {
        let is_waiting = matches!(self.current, WalWriterIoState::Idle) && !self.queue.is_empty();
        self.active.allocation_retry_at.filter(|_| is_waiting)
    }

    /// Allocates the blocks for a first batch of at most `bytes`, unless that has just failed.
    pub(super) fn allocate<D: Disk + ?Sized>(&mut self, disk: &mut D, bytes: usize, now: Duration) {
        if self.active.allocation_retry_at.is_some_and(|at| now < at) {
            return;
        }
        let file = self.active.file;
        let offset = self.blocks_end();
        let end = (self.active.offset + bytes as u64).next_multiple_of(ALIGNMENT as u64);
        let length = end - offset;
        self.current = WalWriterIoState::Allocating { end };
        disk.submit(self.options.tokens.start, Operation::Allocate { file, offset, length });
    }

    pub(super) fn allocated(&mut self, end: u64, result: Result<DiskOpOutcome, DiskError>) -> Result<(), Error> {
        self.current = match tolerate_unsupported(result.map(drop)) {
            Ok(()) => {
                (self.active.allocated_to, self.active.allocation_retry_at) = (end, None);
                WalWriterIoState::Idle
            }
            Err(error) if error.is_no_space() => WalWriterIoState::Releasing { submitted: false },
            Err(error) => return Err(error.into()),
        };
        Ok(())
    }

    /// Frees the blocks beyond the file's length. A failed allocation may have taken all, which checkpoints need.
    pub(super) fn release_blocks<D: Disk + ?Sized>(&mut self, disk: &mut D, now: Duration) {
        let active = &mut self.active;
        active.allocation_retry_at = Some(now + WAL_SPACE_RETRY);
        let prepared = active.allocated_to.max(active.lengthened_to);
        let file = active.file;
        let length = prepared.max(self.options.segment_bytes);
        self.current = WalWriterIoState::Releasing { submitted: true };
        disk.submit(self.options.tokens.start, Operation::Truncate { file, length });
    }

    pub(super) fn released_blocks(&mut self, result: Result<DiskOpOutcome, DiskError>) -> Result<(), Error> {
        match result {
            Err(error) if !error.is_no_space() => return Err(error.into()),
            _ => self.current = WalWriterIoState::Idle,
        }
        Ok(())
    }

    /// Whether a first batch of at most `bytes` could end beyond the file's durable length. After a power failure,
    /// recovery could not tell such a batch from a truncated file (safety rule 4).
    pub(super) fn outgrows_file(&self, bytes: usize) -> bool {
        let length = self.options.segment_bytes.max(self.active.durably_lengthened_to);
        !self.active.used && !self.options.unsafe_no_fsync && self.active.offset + bytes as u64 > length
    }

    /// Takes the next step toward a durable length that covers a batch of at most `bytes`.
    pub(super) fn lengthen<D: Disk + ?Sized>(&mut self, disk: &mut D, bytes: usize) {
        let file = self.active.file;
        let end = self.active.offset + bytes as u64;
        let is_sync = end <= self.active.lengthened_to;
        // The length has a margin, because the batch can grow during these steps. It is small, because recovery writes
        // zeros over it, also on a nearly full disk.
        let rounded = end.next_power_of_two().min(end.next_multiple_of(WAL_MARGIN_BYTES_MAX));
        let length = rounded.max(self.active.lengthened_to).max(self.active.allocated_to);
        let operation = match is_sync {
            true => Operation::Sync { file },
            false => Operation::Truncate { file, length },
        };
        self.current = WalWriterIoState::Lengthening { length, is_sync };
        disk.submit(self.options.tokens.start, operation);
    }

    pub(super) fn lengthened(
        &mut self,
        length: u64,
        is_sync: bool,
        result: Result<DiskOpOutcome, DiskError>,
    ) -> Result<(), Error> {
        result?;
        self.active.lengthened_to = length;
        if is_sync {
            self.active.durably_lengthened_to = length;
        }
        self.current = WalWriterIoState::Idle;
        Ok(())
    }
}
