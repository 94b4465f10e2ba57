//! The startup scan: reads the heads of all records to rebuild the index, using few large reads of leaves only.
//!
//! Leaves are returned in batches, in key order. Within a batch they are read in file order with several reads in
//! flight, so a fragmented file is read nearly as fast as a fresh one. The next batch is read while the current one is
//! processed, and a batch can be verified and decoded on any thread. Memory use is two batches, plus any that the
//! caller keeps.

use super::failure::FatalStoreError;
use super::migration::FileFormatMigration;
use super::node::{LeafEntry, Node};
use super::page::{Corrupt, ExtentRef, PageAddress, TreeId};
use super::page_bytes::VerifiedPageBytes;
use super::record::{KeyVersionHeader, ParsedKeyVersion, not_a_record, parse};
use super::root::Root;
use super::store::{PageStore, read_outcome};
use super::totals::RecordTotals;
use crate::limits::pages::{BOOT_GAP_PAGES, BOOT_READ_BYTES, PAGE_BYTES};
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, DiskCompletion, DiskError, Operation};
use std::cell::Cell;
use std::collections::VecDeque;

const RECORDS: u8 = TreeId::Records as u8;

/// The startup scan over the leaves of the records tree, in one commit of the page file.
pub struct StartupLeafScan {
    root: Root,
    /// The B+tree path to the next leaf, without the leaf's parent: (level, node, index of the next child).
    path: Vec<(u8, VerifiedPageBytes, usize)>,
    /// Parent nodes of leaves, read from disk together. `next_child` is a child index in the first of them.
    parents: VecDeque<VerifiedPageBytes>,
    next_child: usize,
    /// The address of the tree's only page, if the tree is a single leaf that was not read yet.
    single: Option<PageAddress>,
    reading: Option<PageBatchRead>,
    spare: BufferPool,
    migration: FileFormatMigration,
    totals: RecordTotals,
}

/// A batch of leaf pages that the startup scan has read but not yet verified, in key order.
pub struct UnverifiedLeafPages {
    addresses: Vec<PageAddress>,
    pages: LoadedPageBuffers,
    /// The ranges of this batch's records whose large values are still uncompressed (file format 1).
    migration: Cell<FileFormatMigration>,
    totals: Cell<RecordTotals>,
}

/// The result of decoding a batch of leaf pages at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeafDecodeOutcome {
    /// All records were visited.
    Complete,
    /// A user key is stored in overflow pages outside its leaf. Discard the visited records and visit the batch again
    /// with [`StartupLeafScan::heads`].
    OverflowKeys,
}

impl UnverifiedLeafPages {
    /// Verifies the leaves and visits their records in order.
    pub fn heads(&self, mut visit: impl FnMut(KeyVersionHeader<'_>)) -> Result<LeafDecodeOutcome, Corrupt> {
        let mut migration = FileFormatMigration::default();
        let mut totals = RecordTotals::default();
        for (index, address) in self.addresses.iter().enumerate() {
            let leaf = self.leaf(index, address)?;
            totals.add_leaf(leaf);
            for entry in (0..leaf.count()).map(|index| leaf.leaf_entry(index)) {
                let parsed = parse(&entry).ok_or_else(|| not_a_record(address))?;
                if overflow_key_extent(&entry, &parsed).is_some() {
                    return Ok(LeafDecodeOutcome::OverflowKeys);
                }
                migration.note(&parsed.head);
                visit(parsed.head);
            }
        }
        self.migration.set(migration);
        self.totals.set(totals);
        Ok(LeafDecodeOutcome::Complete)
    }

    fn leaf(&self, index: usize, address: &PageAddress) -> Result<Node<'_>, Corrupt> {
        let bytes = self.pages.page(index);
        Node::check(address, bytes).map_err(|defect| address.corrupt(defect.to_string()))?;
        Ok(Node::new(bytes))
    }
}

fn overflow_key_extent(entry: &LeafEntry<'_>, parsed: &ParsedKeyVersion<'_>) -> Option<ExtentRef> {
    let overflow = entry.overflow.filter(|_| parsed.key_overflow > 0)?;
    Some(overflow.extent)
}

impl StartupLeafScan {
    /// Starts a scan of the newest commit. Nothing else may use the disk until the scan ends.
    pub fn new(store: &PageStore, disk: &mut dyn Disk) -> Result<StartupLeafScan, FatalStoreError> {
        let root = store.root().clone();
        let start = root.inner.trees[TreeId::Records as usize];
        let mut scan = StartupLeafScan {
            root,
            path: Vec::new(),
            parents: VecDeque::new(),
            next_child: 0,
            single: None,
            reading: None,
            spare: BufferPool {
                bytes_max: 2 * store.options.boot_leaves * PAGE_BYTES,
                ..BufferPool::default()
            },
            migration: FileFormatMigration::default(),
            totals: RecordTotals::default(),
        };
        match (start.root, start.height) {
            (None, _) => {}
            (Some(leaf), 1) => scan.single = Some(leaf.address(RECORDS, 0)),
            (Some(node), height) => {
                let level = height - 1;
                let block = read(store, disk, &node.address(RECORDS, level))?;
                match level {
                    1 => scan.parents.push_back(block),
                    _ => scan.path.push((level, block, 0)),
                }
            }
        }
        scan.read_next_batch(store, disk)?;
        Ok(scan)
    }

    /// Returns the next batch, or `None` at the end, and starts reading the following one.
    pub fn next(
        &mut self,
        store: &PageStore,
        disk: &mut dyn Disk,
    ) -> Result<Option<UnverifiedLeafPages>, FatalStoreError> {
        self.await_reads(store, disk);
        let Some(reading) = self.reading.take() else {
            return Ok(None);
        };
        let (addresses, pages) = reading.finish()?;
        self.read_next_batch(store, disk)?;
        Ok(Some(UnverifiedLeafPages {
            addresses,
            pages,
            migration: Cell::default(),
            totals: Cell::default(),
        }))
    }

    /// Ends the startup scan. Returns the scanned ranges of records whose large values are still uncompressed. Only
    /// batches that were passed to `recycle` count.
    pub fn stop(mut self, store: &PageStore, disk: &mut dyn Disk) -> FileFormatMigration {
        self.await_reads(store, disk);
        self.migration
    }

    /// [`PageStore::totals`] of the batches that were passed to `recycle`.
    pub fn totals(&self) -> RecordTotals {
        self.totals
    }

    /// Reuses the buffers of a visited batch. Batches must be recycled in order.
    pub fn recycle(&mut self, batch: UnverifiedLeafPages) {
        self.totals.add(batch.totals.get());
        self.migration.append(batch.migration.into_inner());
        for (buffer, _) in batch.pages.buffers {
            self.spare.put(buffer);
        }
    }

    /// Visits the records of a batch in order, including those whose user key is in an extent. Slower than
    /// [`UnverifiedLeafPages::heads`], because it reads those extents one at a time.
    pub fn heads<E: From<FatalStoreError>>(
        &mut self,
        store: &PageStore,
        disk: &mut dyn Disk,
        batch: &UnverifiedLeafPages,
        mut visit: impl FnMut(KeyVersionHeader<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.await_reads(store, disk);
        let mut last: Option<(u32, VerifiedPageBytes)> = None;
        let mut migration = FileFormatMigration::default();
        let mut totals = RecordTotals::default();
        for (index, address) in batch.addresses.iter().enumerate() {
            let leaf = batch.leaf(index, address).map_err(|source| corrupt(store, source))?;
            totals.add_leaf(leaf);
            for entry in (0..leaf.count()).map(|index| leaf.leaf_entry(index)) {
                let parsed = parse(&entry).ok_or_else(|| corrupt(store, not_a_record(address)))?;
                migration.note(&parsed.head);
                let (Some(extent), Some(overflow)) = (overflow_key_extent(&entry, &parsed), entry.overflow) else {
                    visit(parsed.head)?;
                    continue;
                };
                let block = match last.take() {
                    Some((page, block)) if page == extent.page => block,
                    _ => read(store, disk, &extent.address())?,
                };
                visit(parsed.head_with(block.overflow(&overflow)))?;
                last = Some((extent.page, block));
            }
        }
        batch.migration.set(migration);
        batch.totals.set(totals);
        Ok(())
    }

    /// Starts reading the next batch of leaves, if any.
    fn read_next_batch(&mut self, store: &PageStore, disk: &mut dyn Disk) -> Result<(), FatalStoreError> {
        assert!(self.reading.is_none());
        assert_eq!(
            self.root.generation(),
            store.root().generation(),
            "a boot scan is of the newest commit"
        );
        let addresses = self.collect(store, disk)?;
        if !addresses.is_empty() {
            let mut reading = PageBatchRead::new(addresses, store);
            reading.start(store, disk, &mut self.spare);
            self.reading = Some(reading);
        }
        Ok(())
    }

    /// Waits until none of the scan's reads is in flight.
    fn await_reads(&mut self, store: &PageStore, disk: &mut dyn Disk) {
        if let Some(reading) = &mut self.reading {
            reading.run(store, disk, &mut self.spare);
        }
    }

    /// The page addresses of the next batch of leaves that the startup scan reads.
    fn collect(&mut self, store: &PageStore, disk: &mut dyn Disk) -> Result<Vec<PageAddress>, FatalStoreError> {
        let mut addresses: Vec<PageAddress> = self.single.take().into_iter().collect();
        while addresses.len() < store.options.boot_leaves && self.has_parent(store, disk)? {
            let node = Node::new(self.parents[0].bytes());
            let from = self.next_child;
            let to = node.count();
            let to = to.min(from + store.options.boot_leaves - addresses.len());
            addresses.extend((from..to).map(|index| node.child(index).1.address(RECORDS, 0)));
            self.next_child = to;
            if to == node.count() {
                self.parents.pop_front();
                self.next_child = 0;
            }
        }
        Ok(addresses)
    }

    /// Whether there are more leaves. If so, their parent is loaded into `parents`.
    fn has_parent(&mut self, store: &PageStore, disk: &mut dyn Disk) -> Result<bool, FatalStoreError> {
        while self.parents.is_empty() {
            let Some((level, block, next)) = self.path.last_mut() else {
                return Ok(false);
            };
            let level = *level - 1;
            let node = Node::new(block.bytes());
            if *next == node.count() {
                self.path.pop();
            } else if level == 1 {
                let addresses = (0..node.count()).map(|index| node.child(index).1.address(RECORDS, 1));
                let mut reading = PageBatchRead::new(addresses.collect(), store);
                *next = node.count();
                reading.run(store, disk, &mut self.spare);
                let (addresses, pages) = reading.finish()?;
                for (index, address) in addresses.iter().enumerate() {
                    let block = VerifiedPageBytes::verified(address, pages.page(index));
                    self.parents.push_back(block.map_err(|source| corrupt(store, source))?);
                }
            } else {
                let child = node.child(*next).1.address(RECORDS, level);
                *next += 1;
                let block = read(store, disk, &child)?;
                self.path.push((level, block, 0));
            }
        }
        Ok(true)
    }
}

fn read(store: &PageStore, disk: &mut dyn Disk, address: &PageAddress) -> Result<VerifiedPageBytes, FatalStoreError> {
    let (buffer, length) = disk
        .read(store.file(), address.offset(), address.length())
        .map_err(failed)?;
    VerifiedPageBytes::verified(address, &buffer[..length]).map_err(|source| corrupt(store, source))
}

fn failed(source: DiskError) -> FatalStoreError {
    FatalStoreError::Disk {
        doing: "reading records",
        source,
    }
}

fn corrupt(store: &PageStore, source: Corrupt) -> FatalStoreError {
    FatalStoreError::Corrupt {
        path: store.path().to_path_buf(),
        source,
    }
}

/// Consecutive pages covered by one read.
struct ContiguousPageRead {
    first: u32,
    pages: u32,
}

/// The pages that were read, indexed in request order.
struct LoadedPageBuffers {
    /// One buffer per run of contiguous pages, with the number of bytes read.
    buffers: Vec<(AlignedBuffer, usize)>,
    /// For each page, the index of the buffer that holds it and its byte offset in that buffer.
    locations: Vec<(u32, u32)>,
}

impl LoadedPageBuffers {
    /// The page's bytes; truncated after a short read.
    fn page(&self, index: usize) -> &[u8] {
        let (run, from) = self.locations[index];
        let (buffer, length) = &self.buffers[run as usize];
        let filled = &buffer[..*length];
        let page = filled.get(from as usize..).unwrap_or(&[]);
        &page[..page.len().min(PAGE_BYTES)]
    }
}

/// The in-progress read of a set of pages.
struct PageBatchRead {
    addresses: Vec<PageAddress>,
    runs: Vec<ContiguousPageRead>,
    locations: Vec<(u32, u32)>,
    buffers: Vec<Option<(AlignedBuffer, usize)>>,
    submitted: usize,
    completed: usize,
    /// For each I/O request ID, the run of contiguous pages that it is reading.
    tokens: Vec<usize>,
    free_tokens: Vec<usize>,
    failure: Option<DiskError>,
}

impl PageBatchRead {
    fn new(addresses: Vec<PageAddress>, store: &PageStore) -> PageBatchRead {
        let (runs, locations) = runs(&addresses);
        let in_flight_max = store.options.boot_reads.clamp(1, store.slots.len());
        PageBatchRead {
            addresses,
            locations,
            buffers: runs.iter().map(|_| None).collect(),
            runs,
            submitted: 0,
            completed: 0,
            tokens: vec![0; in_flight_max],
            free_tokens: (0..in_flight_max).rev().collect(),
            failure: None,
        }
    }

    /// Submits reads up to the in-flight limit.
    fn submit(&mut self, store: &PageStore, disk: &mut dyn Disk, spare: &mut BufferPool) {
        while self.submitted < self.runs.len() && self.failure.is_none() {
            let Some(token) = self.free_tokens.pop() else {
                break;
            };
            let run = &self.runs[self.submitted];
            self.tokens[token] = self.submitted;
            let operation = Operation::Read {
                file: store.file(),
                offset: u64::from(run.first) * PAGE_BYTES as u64,
                buffer: spare.take(run.pages),
            };
            disk.submit(store.options.tokens.start + token as u64, operation);
            self.submitted += 1;
        }
    }

    /// Starts the reads, so that they overlap with the caller's work.
    fn start(&mut self, store: &PageStore, disk: &mut dyn Disk, spare: &mut BufferPool) {
        self.submit(store, disk, spare);
        // Submitted operations may not reach the kernel until the next poll.
        let mut completions = Vec::new();
        disk.poll(&mut completions);
        self.take(store, &mut completions);
    }

    /// Blocks until all reads have completed.
    fn run(&mut self, store: &PageStore, disk: &mut dyn Disk, spare: &mut BufferPool) {
        let mut completions: Vec<DiskCompletion> = Vec::new();
        loop {
            self.submit(store, disk, spare);
            if self.completed == self.submitted {
                return;
            }
            disk.wait(&mut completions);
            self.take(store, &mut completions);
        }
    }

    fn take(&mut self, store: &PageStore, completions: &mut Vec<DiskCompletion>) {
        for DiskCompletion { token, result } in completions.drain(..) {
            let token = (token - store.options.tokens.start) as usize;
            self.free_tokens.push(token);
            self.completed += 1;
            match result {
                Ok(outcome) => self.buffers[self.tokens[token]] = Some(read_outcome(outcome)),
                Err(error) => self.failure = self.failure.take().or(Some(error)),
            }
        }
    }

    fn finish(self) -> Result<(Vec<PageAddress>, LoadedPageBuffers), FatalStoreError> {
        if let Some(error) = self.failure {
            return Err(failed(error));
        }
        let buffers: Option<Vec<_>> = self.buffers.into_iter().collect();
        let pages = LoadedPageBuffers {
            buffers: buffers.expect("every read has completed"),
            locations: self.locations,
        };
        Ok((self.addresses, pages))
    }
}

/// Merges nearby pages into contiguous runs, one per read. Also returns each page's run and its offset in it.
fn runs(addresses: &[PageAddress]) -> (Vec<ContiguousPageRead>, Vec<(u32, u32)>) {
    let mut order: Vec<usize> = (0..addresses.len()).collect();
    order.sort_unstable_by_key(|&index| addresses[index].number);
    let mut runs: Vec<ContiguousPageRead> = Vec::new();
    let mut locations = vec![(0, 0); addresses.len()];
    for index in order {
        let page = addresses[index].number;
        match runs.last_mut() {
            Some(run)
                if page <= run.first.saturating_add(run.pages + BOOT_GAP_PAGES)
                    && ((page - run.first + 1) as usize) * PAGE_BYTES <= BOOT_READ_BYTES =>
            {
                // A corrupt parent node may reference a page twice, so `page` may be in this read already.
                run.pages = run.pages.max(page - run.first + 1);
            }
            _ => runs.push(ContiguousPageRead { first: page, pages: 1 }),
        }
        let run = runs.len() - 1;
        locations[index] = (run as u32, (page - runs[run].first) * PAGE_BYTES as u32);
    }
    (runs, locations)
}

/// Reusable buffers, in power-of-two size classes.
#[derive(Default)]
struct BufferPool {
    classes: [Vec<AlignedBuffer>; CLASSES],
    bytes: usize,
    bytes_max: usize,
}

const CLASSES: usize = (BOOT_READ_BYTES / PAGE_BYTES).ilog2() as usize + 1;

impl BufferPool {
    fn take(&mut self, pages: u32) -> AlignedBuffer {
        let class = pages.next_power_of_two().trailing_zeros() as usize;
        let capacity = PAGE_BYTES << class;
        let buffer = match self.classes[class].pop() {
            Some(buffer) => {
                self.bytes -= capacity;
                buffer
            }
            None => AlignedBuffer::zeroed(capacity),
        };
        buffer.with_length(pages as usize * PAGE_BYTES)
    }

    fn put(&mut self, buffer: AlignedBuffer) {
        let class = (buffer.capacity() / PAGE_BYTES).ilog2() as usize;
        let capacity = PAGE_BYTES << class;
        if self.bytes + capacity <= self.bytes_max {
            self.bytes += capacity;
            self.classes[class].push(buffer);
        }
    }
}
