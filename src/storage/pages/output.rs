//! The output of a checkpoint: page allocation, buffers, and the queue of writes.
//!
//! Nodes and extents go to two separate streams of consecutive pages, so that leaves are contiguous, in key order, and
//! written with few operations.
//!
//! Writes that make the file system allocate blocks go to the disk one at a time, because each locks the file. While
//! checkpoints fall behind, values therefore extend the file in writes of 2 MiB instead of 256 KiB.

use super::changes::IsSuperseded;
use super::compression::CheckpointValueWriter;
use super::defragmentation::{DefragmentationWork, PageOwner};
use super::free::{FileSizeLimitReached, FreeSpace, FreedPageRange, PageAllocationUndoLog};
use super::node::Node;
use super::page::{ExtentRef, PageAddress, StoredPageKind, TreeId, pages_for};
use super::resident::SharedResidentPages;
use super::totals::RecordTotals;
use crate::limits::pages::{CATCH_UP_WRITING_BYTES, CHUNK_PAGES, PAGE_BYTES, SPARE_WRITE_BUFFERS, WRITE_BYTES};
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::crc::{crc32c, crc32c_append};
use std::collections::VecDeque;
use std::sync::Arc;

/// Pages by which one write extends the file while checkpoints fall behind. Such writes go to the disk one at a time.
const CATCH_UP_GROWTH_PAGES: u32 = (CATCH_UP_WRITING_BYTES / PAGE_BYTES) as u32;

/// Consecutive pages that a checkpoint is filling, to write them with one disk operation.
struct PageWriteBuffer {
    start: u32,
    length: u32,
    used: u32,
    buffer: AlignedBuffer,
}

/// A write that waits to be submitted.
pub(super) struct QueuedPageWrite {
    pub offset: u64,
    pub buffer: AlignedBuffer,
}

/// The bytes of extents that a checkpoint may still copy into the resident set. More than the set's capacity would only
/// evict the checkpoint's earlier extents.
struct ResidentAllowance(usize);

impl ResidentAllowance {
    /// Copies an extent into the resident set, if the allowance covers its `bytes`.
    fn insert(&mut self, resident: &SharedResidentPages, extent: &ExtentRef, bytes: &[u8]) {
        if let Some(left) = self.0.checked_sub(bytes.len()) {
            self.0 = left;
            resident.insert(extent.address(), bytes);
        }
    }
}

/// Allocates, buffers and queues the pages that one checkpoint writes.
pub(super) struct CheckpointPageWriter {
    pub generation: u64,
    pub space: FreeSpace,
    pub journal: PageAllocationUndoLog,
    pub values: CheckpointValueWriter,
    /// The in-memory pages shared by all threads. Every node that the checkpoint writes is copied there.
    pub resident: Arc<SharedResidentPages>,
    resident_allowance: ResidentAllowance,
    /// Pages that this checkpoint frees.
    pub freed: Vec<FreedPageRange>,
    /// Pages written so far.
    pub pages_written: u32,
    /// The leaves of records that were written so far, and those that they replace.
    pub added: RecordTotals,
    pub removed: RecordTotals,
    /// Pages at or above this number are moved towards the start of the file, up to the checkpoint's limit.
    pub relocate_from: u32,
    pub relocate_budget: u32,
    /// Whether nearly empty extents of one page are repacked, so that their values share pages.
    pub merges_extents: bool,
    /// Without it, every sparse extent of a rewritten leaf is repacked.
    pub is_superseded: Option<IsSuperseded>,
    /// See `CheckpointInput::packs_tightly`.
    pub packs_tightly: bool,
    /// Whether a deleted record had a value that is long enough to be compressed.
    pub has_deleted_large_value: bool,
    /// Whether checkpoints fall behind, so that extents grow the file with long writes.
    pub is_catching_up: bool,
    pub defragmentation: DefragmentationWork,
    /// The nodes written so far, and their extents. Listed only during a defragmentation.
    pub owners: Option<Vec<(u32, PageOwner)>>,
    nodes: Option<PageWriteBuffer>,
    extents: Option<PageWriteBuffer>,
    queue: VecDeque<QueuedPageWrite>,
    queued_bytes: usize,
    /// Buffers of completed writes. Reusing them saves allocating and zeroing memory for every write.
    spare: Vec<AlignedBuffer>,
    long_spare: Option<AlignedBuffer>,
}

impl CheckpointPageWriter {
    pub(super) fn new(
        generation: u64,
        space: FreeSpace,
        journal: PageAllocationUndoLog,
        values: CheckpointValueWriter,
        resident: Arc<SharedResidentPages>,
    ) -> CheckpointPageWriter {
        CheckpointPageWriter {
            generation,
            space,
            journal,
            values,
            resident_allowance: ResidentAllowance(resident.capacity()),
            resident,
            freed: Vec::new(),
            pages_written: 0,
            added: RecordTotals::default(),
            removed: RecordTotals::default(),
            relocate_from: u32::MAX,
            relocate_budget: 0,
            merges_extents: false,
            is_superseded: None,
            packs_tightly: false,
            has_deleted_large_value: false,
            is_catching_up: false,
            defragmentation: DefragmentationWork::None,
            owners: None,
            nodes: None,
            extents: None,
            queue: VecDeque::new(),
            queued_bytes: 0,
            spare: Vec::new(),
            long_spare: None,
        }
    }

    /// Whether a subtree or value with this highest page number should be moved towards the start of the file.
    pub(super) fn wants_move(&self, highest: u32) -> bool {
        self.relocate_budget > 0 && highest >= self.relocate_from
    }

    /// Frees pages of an older commit.
    pub(super) fn free(&mut self, start: u32, length: u32, written_in: u64) {
        assert!(written_in < self.generation, "page {start} is of this commit");
        self.freed.push(FreedPageRange {
            start,
            length,
            written_in,
        });
        if start + length > self.relocate_from {
            self.relocate_budget = self.relocate_budget.saturating_sub(length);
        }
    }

    /// Allocates a node's page for `fill`, which gets its number and a zeroed buffer and returns its checksum.
    pub(super) fn node(
        &mut self,
        kind: StoredPageKind,
        fill: impl FnOnce(u32, &mut [u8]) -> u32,
    ) -> Result<(u32, u32), FileSizeLimitReached> {
        if self.nodes.as_ref().is_none_or(|chunk| chunk.used == chunk.length) {
            let full = self.nodes.take();
            self.finish_chunk(full);
            let (start, length) = self.space.take_some(&mut self.journal, CHUNK_PAGES)?;
            self.nodes = Some(self.write_buffer(start, length));
        }
        let chunk = self.nodes.as_mut().expect("just made");
        let (page, bytes) = chunk.next(1);
        bytes.fill(0);
        let checksum = fill(page, bytes);
        let address = PageAddress {
            number: page,
            pages: 1,
            generation: self.generation,
            checksum,
            kind,
        };
        self.resident.insert(address, bytes);
        if matches!(kind, StoredPageKind::Node { tree, level: 0 } if tree == TreeId::Records as u8) {
            self.added.add_leaf(Node::new(bytes));
        }
        if let (Some(owners), StoredPageKind::Node { tree, level }) = (&mut self.owners, kind) {
            PageOwner::list(page, tree, level, Node::new(bytes), owners);
        }
        self.pages_written += 1;
        Ok((page, checksum))
    }

    /// Writes these bytes to contiguous overflow pages (an extent), padded with zeros.
    pub(super) fn extent(&mut self, bytes: &[u8]) -> Result<ExtentRef, FileSizeLimitReached> {
        assert!(!bytes.is_empty());
        let pages = pages_for(bytes.len());
        self.pages_written += pages;
        if pages > CHUNK_PAGES {
            return self.long_extent(bytes, pages);
        }
        if self.journal.packed.is_some() {
            self.extend_packed(pages)?;
        } else if self
            .extents
            .as_ref()
            .is_none_or(|chunk| chunk.length - chunk.used < pages)
        {
            let full = self.extents.take();
            self.finish_chunk(full);
            self.extents = Some(self.extent_chunk(pages)?);
        }
        let chunk = self.extents.as_mut().expect("just made");
        let (page, buffer) = chunk.next(pages);
        buffer[..bytes.len()].copy_from_slice(bytes);
        buffer[bytes.len()..].fill(0);
        let checksum = crc32c(buffer);
        let extent = ExtentRef {
            page,
            pages,
            generation: self.generation,
            checksum,
        };
        self.resident_allowance.insert(&self.resident, &extent, buffer);
        Ok(extent)
    }

    /// Allocates exactly `pages` pages for an extent. They share a write with the last extent if they follow it.
    fn extend_packed(&mut self, pages: u32) -> Result<(), FileSizeLimitReached> {
        let start = self.space.take(&mut self.journal, pages)?;
        match &mut self.extents {
            Some(chunk) if chunk.start + chunk.length == start && chunk.length + pages <= CHUNK_PAGES => {
                chunk.length += pages;
            }
            _ => {
                let full = self.extents.take();
                self.finish_chunk(full);
                self.extents = Some(PageWriteBuffer {
                    length: pages,
                    ..self.write_buffer(start, CHUNK_PAGES)
                });
            }
        }
        Ok(())
    }

    fn long_extent(&mut self, bytes: &[u8], pages: u32) -> Result<ExtentRef, FileSizeLimitReached> {
        let page = self.space.take(&mut self.journal, pages)?;
        let extent = self.enqueue_extent(page, pages, bytes);
        self.resident_allowance.insert(&self.resident, &extent, bytes);
        Ok(extent)
    }

    /// Frees the old free list and writes the new one. Returns its pages and its length in bytes. Nothing can be
    /// allocated afterwards.
    pub(super) fn free_list(&mut self, old: Option<ExtentRef>) -> Result<(ExtentRef, u32), FileSizeLimitReached> {
        self.flush();
        if let Some(old) = old {
            self.free(old.page, old.pages, old.generation);
        }
        // Allocating the free list's own pages changes its encoded length, hence the extra bytes.
        let pages = pages_for(self.space.encode(&self.freed).len() + 64);
        let page = self.space.take(&mut self.journal, pages)?;
        let list = self.space.encode(&self.freed);
        assert!(pages_for(list.len()) <= pages);
        self.pages_written += pages;
        Ok((self.enqueue_extent(page, pages, &list), list.len() as u32))
    }

    fn enqueue_extent(&mut self, page: u32, pages: u32, bytes: &[u8]) -> ExtentRef {
        let mut checksum = 0;
        let mut offset = u64::from(page) * PAGE_BYTES as u64;
        let mut at = 0;
        while at < pages as usize * PAGE_BYTES {
            let length = (pages as usize * PAGE_BYTES - at).min(WRITE_BYTES);
            let mut buffer = AlignedBuffer::zeroed(length);
            let part = &bytes[at.min(bytes.len())..(at + length).min(bytes.len())];
            buffer[..part.len()].copy_from_slice(part);
            checksum = crc32c_append(checksum, &buffer);
            self.enqueue(offset, buffer);
            offset += length as u64;
            at += length;
        }
        ExtentRef {
            page,
            pages,
            generation: self.generation,
            checksum,
        }
    }

    /// Allocates a run of at least `pages` pages for extents.
    fn extent_chunk(&mut self, pages: u32) -> Result<PageWriteBuffer, FileSizeLimitReached> {
        let (mut start, mut length) = self.space.take_some(&mut self.journal, CHUNK_PAGES)?;
        if length < pages {
            self.space.release_unused(&mut self.journal, start, length);
            (start, length) = (self.space.take(&mut self.journal, pages)?, pages);
        }
        if self.is_catching_up {
            length = (self.space).extend_growth(&mut self.journal, start, length, CATCH_UP_GROWTH_PAGES);
        }
        Ok(self.write_buffer(start, length))
    }

    fn write_buffer(&mut self, start: u32, length: u32) -> PageWriteBuffer {
        let bytes = length as usize * PAGE_BYTES;
        let spare = match bytes > WRITE_BYTES {
            true => self.long_spare.take(),
            false => self.spare.pop(),
        };
        let buffer = match spare {
            Some(spare) => spare.with_length(bytes),
            None => AlignedBuffer::zeroed(bytes),
        };
        PageWriteBuffer {
            start,
            length,
            used: 0,
            buffer,
        }
    }

    /// Keeps the buffer of a completed write for reuse, if any run of pages fits into it.
    pub(super) fn recycle(&mut self, buffer: AlignedBuffer) {
        if buffer.capacity() >= CATCH_UP_GROWTH_PAGES as usize * PAGE_BYTES {
            self.long_spare = Some(buffer);
        } else if buffer.capacity() >= WRITE_BYTES && self.spare.len() < SPARE_WRITE_BUFFERS {
            self.spare.push(buffer);
        }
    }

    fn finish_chunk(&mut self, chunk: Option<PageWriteBuffer>) {
        let Some(PageWriteBuffer {
            start,
            length,
            used,
            buffer,
        }) = chunk
        else {
            return;
        };
        if used < length {
            self.space
                .release_unused(&mut self.journal, start + used, length - used);
        }
        if used == 0 {
            return;
        }
        let bytes = used as usize * PAGE_BYTES;
        // The write queue's limit counts buffer length, not capacity, so shrink a mostly empty buffer by copying.
        let buffer = if 2 * bytes >= buffer.capacity() {
            buffer.with_length(bytes)
        } else {
            let mut shorter = AlignedBuffer::zeroed(bytes);
            shorter.copy_from_slice(&buffer[..bytes]);
            self.recycle(buffer);
            shorter
        };
        self.enqueue(u64::from(start) * PAGE_BYTES as u64, buffer);
    }

    fn enqueue(&mut self, offset: u64, buffer: AlignedBuffer) {
        self.queued_bytes += buffer.len();
        self.queue.push_back(QueuedPageWrite { offset, buffer });
    }

    /// Queues the partly filled buffers of nodes and of overflow pages for writing, and frees their unused pages.
    fn flush(&mut self) {
        let nodes = self.nodes.take();
        let extents = self.extents.take();
        self.finish_chunk(nodes);
        self.finish_chunk(extents);
    }

    /// Whether the next write makes the file system allocate blocks.
    pub(super) fn next_allocates(&self) -> bool {
        self.queue.front().is_some_and(|write| {
            let page = (write.offset / PAGE_BYTES as u64) as u32;
            self.journal.allocates(page, pages_for(write.buffer.len()))
        })
    }

    /// The next write to be submitted.
    pub(super) fn pop(&mut self) -> Option<QueuedPageWrite> {
        let write = self.queue.pop_front()?;
        self.queued_bytes -= write.buffer.len();
        Some(write)
    }

    /// Bytes of the queued writes that have not been submitted yet.
    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }
}

impl PageWriteBuffer {
    /// The number and the buffer of the next `pages` pages. The buffer may hold old bytes.
    fn next(&mut self, pages: u32) -> (u32, &mut [u8]) {
        assert!(self.used + pages <= self.length);
        let from = self.used as usize * PAGE_BYTES;
        let page = self.start + self.used;
        self.used += pages;
        (page, &mut self.buffer[from..from + pages as usize * PAGE_BYTES])
    }
}
