//! The last phase of a defragmentation: overwrites the free pages with zeros.
//!
//! Each is read first, and written only if it is not zero. So holes stay holes, the reserve keeps its blocks, and a
//! full disk is no obstacle. Punching would need support from the file system, and give the reserve away for a moment.

use crate::limits::pages::PAGE_BYTES;
use crate::pages::store::checkpoint::CheckpointProgress;
use crate::pages::store::{InFlightDiskOperation, PageStore, StoreActivity};
use ringd_disk::buffer::{AlignedBuffer, is_zero};
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, Operation};
use std::ops::Range;

/// Free pages that a defragmentation reads at once to erase them.
const ERASE_READ_PAGES: u32 = 64;
/// Reads of free pages that a defragmentation makes between two checkpoints.
const ERASE_READS: u32 = 32;

/// A bounded part of the erasure. Checkpoints run between two parts, and free only pages that need no erasing.
pub(in crate::pages) struct Erasure {
    /// The first page that was not read yet. `None` once the final sync is submitted.
    next: Option<u32>,
    reads_left: u32,
    /// Free pages that were found not to be zero.
    dirty: Vec<Range<u32>>,
    failure: Option<DiskError>,
}

impl Erasure {
    pub(super) fn new(from: u32) -> Erasure {
        Erasure {
            next: Some(from),
            reads_left: ERASE_READS,
            dirty: Vec::new(),
            failure: None,
        }
    }

    /// Handles the completion of a read or a write of these free pages. A write's I/O error is returned, because it is
    /// fatal as in a checkpoint. Any other error only ends the defragmentation.
    pub(super) fn completed(
        &mut self,
        pages: Range<u32>,
        result: Result<DiskOpOutcome, DiskError>,
    ) -> Result<(), DiskError> {
        match result {
            Ok(DiskOpOutcome::Read { buffer, length }) => {
                let read = pages.zip(buffer[..length].chunks(PAGE_BYTES));
                for (page, _) in read.filter(|(_, bytes)| !is_zero(bytes)) {
                    match self.dirty.last_mut() {
                        Some(run) if run.end == page => run.end += 1,
                        _ => self.dirty.push(page..page + 1),
                    }
                }
            }
            Ok(_) => {}
            Err(error) if error.operation == "write" && !error.is_no_space() => return Err(error),
            Err(error) => self.failure = Some(error),
        }
        Ok(())
    }
}

impl PageStore {
    pub(in crate::pages) fn step_erasure(&mut self, disk: &mut dyn Disk) -> CheckpointProgress {
        let StoreActivity::Erasure(erasure) = &mut self.activity else {
            unreachable!("an erasure must be running");
        };
        if self.in_flight > 0 {
            return CheckpointProgress::Waiting;
        }
        let has_work = erasure.failure.is_none() && (erasure.reads_left > 0 || !erasure.dirty.is_empty());
        let Some(next) = erasure.next.filter(|_| has_work) else {
            let outcome = erasure.failure.take().map_or(Ok(erasure.next), Err);
            self.activity = StoreActivity::Idle;
            self.erased(outcome);
            return CheckpointProgress::Idle;
        };
        let file = self.file;
        let end = self.space.file_pages;
        let place = |pages: &Range<u32>| {
            let offset = u64::from(pages.start) * PAGE_BYTES as u64;
            (offset, AlignedBuffer::zeroed(pages.len() * PAGE_BYTES))
        };
        let free = self.space.available.within(next.min(end)..end).next();
        let (what, operation) = if let Some(pages) = erasure.dirty.pop() {
            let (offset, buffer) = place(&pages);
            let write = Operation::Write {
                file,
                offset,
                buffer,
                durable: false,
            };
            (InFlightDiskOperation::Erase(pages), write)
        } else if let Some(free) = free {
            let pages = free.start..free.end.min(free.start.saturating_add(ERASE_READ_PAGES));
            erasure.next = Some(pages.end);
            erasure.reads_left -= 1;
            let (offset, buffer) = place(&pages);
            (
                InFlightDiskOperation::Erase(pages),
                Operation::Read { file, offset, buffer },
            )
        } else {
            erasure.next = None;
            (InFlightDiskOperation::Sync, Operation::Sync { file })
        };
        self.submit(disk, what, operation);
        CheckpointProgress::Waiting
    }
}
