//! Loads from the page store the old MVCC records that an entry needs, such as the values for a compare.
//!
//! The log core never blocks on a read: it pauses apply, continues its other work, and resumes when the records have
//! arrived.

use crate::fatal::PageFileLoadError;
use crate::limits::{APPLY_SLICE_BYTES, LOADER_AHEAD_RECORDS};
use bytes::{Bytes, BytesMut};
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, DiskCompletion, DiskOpOutcome, FileId, Operation};
use ringd_state_machine::limits::APPLY_SLICE_RECORDS;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::placeholder::PlaceholderKeyValues;
use ringd_storage::limits::pages::PAGE_BYTES;
use ringd_storage::pages::prefetch::PREFETCH_BATCH;
use ringd_storage::pages::{
    CacheUsage, KeyVersionScan, PageAddress, PageCache, ReadFailure, RecordId, Root, StoredKeyVersion, TreeScanProgress,
};
use std::collections::HashMap;
use std::ops::{ControlFlow, Range};

/// Fetches MVCC records from the page store. Each fetch reads from a single checkpoint.
pub(crate) struct ApplyPageLoader {
    file: FileId,
    /// The tokens that identify the loader's disk reads, one for each read that may be in flight.
    tokens: Range<u64>,
    cache: PageCache,
    /// The most bytes in one batch of page reads, so that the batch fits the page cache.
    read_batch_bytes: usize,
    root: Option<Root>,
    /// The revisions still to fetch, in ascending order; they are taken from the end.
    wanted: Vec<Revision>,
    placeholders: PlaceholderKeyValues,
    found: HashMap<Revision, Bytes>,
    /// The bytes of the real values in `found`.
    kept_bytes: u64,
    /// The bytes of all values that fetches have read since startup.
    fetched_bytes: u64,
    /// The pages being read, by I/O request ID.
    in_flight: HashMap<u64, PageAddress>,
    /// Whether a requested MVCC record was found since the last batch of page reads.
    made_progress: bool,
    /// The first read error, returned by the next `step` or `keys`.
    failed: Option<PageFileLoadError>,
    /// Whether the last page reads were for the bases of delta entries.
    reads_bases: bool,
}

/// The progress of a fetch of MVCC records from the page store.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum KeyValueFetchProgress {
    /// All requested MVCC records are loaded.
    Done,
    /// More MVCC records can be fetched without waiting for the disk.
    More,
    /// The fetch waits for page reads that are in flight.
    Reading,
}

impl ApplyPageLoader {
    /// Creates a loader that reads `file` through a cache of `cache_bytes`, with at most one read in flight per token.
    pub(crate) fn new(file: FileId, tokens: Range<u64>, cache_bytes: usize) -> ApplyPageLoader {
        assert!(!tokens.is_empty(), "a read needs a token");
        ApplyPageLoader {
            file,
            tokens,
            cache: PageCache::for_requests(cache_bytes),
            read_batch_bytes: cache_bytes / 2,
            root: None,
            wanted: Vec::new(),
            placeholders: PlaceholderKeyValues::default(),
            found: HashMap::new(),
            kept_bytes: 0,
            fetched_bytes: 0,
            in_flight: HashMap::new(),
            made_progress: true,
            failed: None,
            reads_bases: false,
        }
    }

    /// Starts fetching the `wanted` MVCC records from the checkpoint `root`. If a value is only compared, its small
    /// stand-in from `placeholders` is kept instead.
    pub(super) fn start(&mut self, root: Root, wanted: Vec<Revision>, placeholders: PlaceholderKeyValues) {
        assert!(!self.is_reading(), "one fetch at a time");
        debug_assert!(wanted.is_sorted());
        (self.root, self.wanted, self.placeholders) = (Some(root), wanted, placeholders);
        (self.failed, self.made_progress, self.reads_bases) = (None, true, false);
        self.found.clear();
        self.kept_bytes = 0;
    }

    /// Frees the results of the last fetch, which must have ended.
    pub(crate) fn release(&mut self) {
        self.found = HashMap::new();
        self.wanted = Vec::new();
        self.placeholders = PlaceholderKeyValues::default();
        self.kept_bytes = 0;
    }

    /// Like [`Self::release`], if the values are large. Each is then freed as soon as apply has copied it.
    pub(super) fn release_if_large(&mut self) {
        if self.kept_bytes > APPLY_SLICE_BYTES {
            self.release();
        }
    }

    /// The bytes of all values that fetches have read since startup.
    pub(crate) fn fetched_bytes(&self) -> u64 {
        self.fetched_bytes
    }

    /// Statistics of the loader's page cache.
    pub(crate) fn cache_usage(&self) -> CacheUsage {
        self.cache.usage()
    }

    pub(crate) fn resize_cache(&mut self, cache_bytes: usize) {
        self.cache.resize(cache_bytes);
        self.read_batch_bytes = cache_bytes / 2;
    }

    /// Whether the I/O request ID `token` belongs to the loader.
    pub(crate) fn owns(&self, token: u64) -> bool {
        self.tokens.contains(&token)
    }

    /// Whether a page read is in flight. Only one fetch of MVCC records runs at a time.
    pub(crate) fn is_reading(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// The encoded key-values fetched so far, by revision.
    pub(crate) fn found(&self) -> &HashMap<Revision, Bytes> {
        &self.found
    }

    /// Continues the fetch, by a bounded number of MVCC records.
    pub(super) fn step<D: Disk + ?Sized>(&mut self, disk: &mut D) -> Result<KeyValueFetchProgress, PageFileLoadError> {
        if self.is_reading() {
            return Ok(KeyValueFetchProgress::Reading);
        }
        // With no record to fetch, a pending read error is from a compaction's key scan, so leave it to that scan.
        if self.wanted.is_empty() {
            self.root = None;
            return Ok(KeyValueFetchProgress::Done);
        }
        if let Some(error) = self.failed.take() {
            return Err(error);
        }
        let root = self.root.clone().expect("a fetch has a root");
        let fetched_before = self.fetched_bytes;
        for _ in 0..APPLY_SLICE_RECORDS {
            let Some(revision) = self.wanted.last().copied() else {
                self.root = None;
                return Ok(KeyValueFetchProgress::Done);
            };
            if self.fetched_bytes - fetched_before > APPLY_SLICE_BYTES {
                break;
            }
            match root.record(&mut self.cache, id_of(revision)) {
                Ok(Some(record)) => {
                    let record = record.view();
                    self.fetched_bytes += record.value.len() as u64;
                    let placeholder = self.placeholders.of(revision, record.value);
                    let kept = placeholder.unwrap_or_else(|| {
                        self.kept_bytes += record.value.len() as u64;
                        stored_bytes(&record)
                    });
                    self.found.insert(revision, kept);
                    self.wanted.pop();
                    self.made_progress = true;
                }
                Ok(None) => return Err(PageFileLoadError::Missing(revision)),
                Err(ReadFailure::Missing(address)) => {
                    let ahead: Vec<Revision> = self
                        .wanted
                        .iter()
                        .rev()
                        .skip(1)
                        .take(LOADER_AHEAD_RECORDS)
                        .copied()
                        .collect();
                    self.read_batch(disk, &root, address, ahead.into_iter());
                    return Ok(KeyValueFetchProgress::Reading);
                }
                Err(failure) => return Err(failure.into()),
            }
        }
        Ok(KeyValueFetchProgress::More)
    }

    /// Prefetches up to [`PREFETCH_BATCH`] records of the checkpoint `root` into the CPU cache.
    pub(super) fn prefetch(&mut self, root: &Root, revisions: impl Iterator<Item = Revision>) {
        let mut ids = [RecordId::ZERO; PREFETCH_BATCH];
        let mut count = 0;
        for (id, revision) in ids.iter_mut().zip(revisions) {
            (*id, count) = (id_of(revision), count + 1);
        }
        root.prefetch(&mut self.cache, &ids[..count]);
    }

    /// Like [`Self::base`], but only if that needs no read and meets no error.
    pub(super) fn base_in_memory(&mut self, root: &Root, revision: Revision) -> Option<StoredKeyVersion> {
        let record = root.record(&mut self.cache, id_of(revision)).ok()??;
        self.failed.take_if(|_| self.reads_bases && self.in_flight.is_empty());
        self.made_progress = true;
        Some(record)
    }

    /// The record `revision` of the checkpoint `root`, as the base of a delta entry. `None` if it is not in memory.
    /// With a `disk` it is then read, and the records `ahead` with it: call again once the loader is not reading. No
    /// fetch may be in progress.
    pub(super) fn base<D: Disk + ?Sized>(
        &mut self,
        disk: Option<&mut D>,
        root: &Root,
        revision: Revision,
        ahead: impl Iterator<Item = Revision>,
    ) -> Result<Option<StoredKeyVersion>, PageFileLoadError> {
        let failed = self.failed.take_if(|_| self.reads_bases && self.in_flight.is_empty());
        match (root.record(&mut self.cache, id_of(revision)), failed) {
            (Ok(record), _) => {
                self.made_progress = true;
                record.map(Some).ok_or(PageFileLoadError::Missing(revision))
            }
            (Err(ReadFailure::Missing(_)), Some(error)) => Err(error),
            (Err(ReadFailure::Missing(address)), None) => {
                if let Some(disk) = disk.filter(|_| !self.is_reading()) {
                    (self.root, self.failed, self.reads_bases) = (Some(root.clone()), None, true);
                    self.read_batch(disk, root, address, ahead);
                }
                Ok(None)
            }
            (Err(failure), _) => Err(failure.into()),
        }
    }

    /// Reads the uncached page `first` together with the pages that the MVCC records `ahead` need. If the previous
    /// batch of pages yielded no record, it did not fit in the cache, so only `first` is read.
    fn read_batch<D: Disk + ?Sized>(
        &mut self,
        disk: &mut D,
        root: &Root,
        first: PageAddress,
        ahead: impl Iterator<Item = Revision>,
    ) {
        let mut bytes = first.length();
        let mut batch = vec![first];
        if std::mem::take(&mut self.made_progress) {
            let tokens = self.tokens.clone().count();
            for revision in ahead {
                if batch.len() == tokens || bytes >= self.read_batch_bytes {
                    break;
                }
                // Collect only uncached pages; other read errors are reported when the fetch reaches this key-value.
                let Some(address) = root.missing_page(&mut self.cache, id_of(revision), true) else {
                    continue;
                };
                if !batch.contains(&address) && bytes + address.length() <= self.read_batch_bytes {
                    bytes += address.length();
                    batch.push(address);
                }
            }
        }
        for (token, address) in self.tokens.clone().zip(batch) {
            self.read(disk, token, address);
        }
    }

    fn read<D: Disk + ?Sized>(&mut self, disk: &mut D, token: u64, address: PageAddress) {
        let buffer = AlignedBuffer::zeroed(address.length());
        let file = self.file;
        let offset = address.offset();
        disk.submit(token, Operation::Read { file, offset, buffer });
        self.in_flight.insert(token, address);
    }

    /// Handles a read completion. An error is returned by the next `step` or `keys`.
    pub(crate) fn completed(&mut self, completion: DiskCompletion) {
        let address = self.in_flight.remove(&completion.token).expect("a read was in flight");
        let root = self.root.as_ref().expect("reading for a root");
        let result = match completion.result {
            Ok(DiskOpOutcome::Read { buffer, length }) => {
                let length = length.min(address.length());
                let inserted = root.insert(&mut self.cache, &address, &buffer[..length]);
                inserted.map_err(PageFileLoadError::from)
            }
            Ok(other) => unreachable!("a read completed with {other:?}"),
            Err(source) => Err(PageFileLoadError::Disk {
                offset: address.offset(),
                source,
            }),
        };
        self.failed = self.failed.take().or(result.err());
        // Holding the checkpoint keeps its pages from being reused, and `base` may not be called again.
        self.root.take_if(|_| self.reads_bases && self.in_flight.is_empty());
    }
}

fn id_of(revision: Revision) -> RecordId {
    RecordId {
        main: revision.main,
        sub: revision.sub,
    }
}

/// The stored form of a record: the encoded `KeyValue`, with only the key for a tombstone.
pub fn stored_bytes(record: &ringd_storage::pages::BorrowedKeyVersion<'_>) -> Bytes {
    let mut bytes = Vec::new();
    KeyValueView::of_stored(record).encode(&mut bytes);
    bytes.into()
}

impl ApplyPageLoader {
    /// Returns the keys of up to `budget` MVCC records in the checkpoint `root`, from `from` through main revision
    /// `through`, and the first revision not scanned. `None` while a page is being read: call again with the same
    /// arguments.
    pub(super) fn keys<D: Disk + ?Sized>(
        &mut self,
        disk: &mut D,
        root: &Root,
        from: Revision,
        through: i64,
        budget: usize,
    ) -> Result<Option<(Vec<Bytes>, Revision)>, PageFileLoadError> {
        if self.is_reading() {
            return Ok(None);
        }
        if let Some(error) = self.failed.take() {
            return Err(error);
        }
        // Release the checkpoint that the last fetch read: holding it keeps its pages from being reused.
        self.root = None;
        let mut keys = Vec::new();
        let mut arena = BytesMut::new();
        let mut scan = KeyVersionScan::new(id_of(from));
        let mut passed = false;
        let scanned = scan.step_heads(root, &mut self.cache, budget, |head| {
            if head.id.main > through {
                passed = true;
                return ControlFlow::Break(());
            }
            if arena.capacity() < head.key.len() {
                arena = BytesMut::with_capacity(head.key.len().max(PAGE_BYTES));
            }
            arena.extend_from_slice(head.key);
            keys.push(arena.split().freeze());
            ControlFlow::Continue(())
        });
        let end = Revision::new(through + 1, 0);
        match scanned {
            Ok(TreeScanProgress::End) => Ok(Some((keys, end))),
            Ok(TreeScanProgress::More) if passed => Ok(Some((keys, end))),
            Ok(TreeScanProgress::More) => {
                let next = scan.position();
                Ok(Some((keys, Revision::new(next.main, next.sub).min(end))))
            }
            Err(ReadFailure::Missing(address)) => {
                if !keys.is_empty() {
                    let next = scan.position();
                    return Ok(Some((keys, Revision::new(next.main, next.sub).min(end))));
                }
                self.read(disk, self.tokens.start, address);
                (self.root, self.reads_bases) = (Some(root.clone()), false);
                Ok(None)
            }
            Err(failure) => Err(failure.into()),
        }
    }
}
