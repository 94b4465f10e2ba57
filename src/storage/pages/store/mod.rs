//! The store: the file, its newest commit, its free space, and the readers that hold older commits.
//!
//! Owned by one thread. A checkpoint starts with a [`CheckpointInput`] and is driven by [`PageStore::step`] and
//! [`PageStore::completed`] (see `checkpoint`). Afterwards the store releases or preallocates disk space (see `space`).

mod blocking;
pub(super) mod build;
pub(super) mod check;
pub(crate) mod checkpoint;
pub(crate) mod defragment;
mod dictionaries;
mod erase;
pub(super) mod space;
pub(super) mod unpinned;

use super::cache::{CacheUsage, PageCache};
use super::changes::Records;
use super::compression::{
    CompressionJob, CompressionOptions, DictionaryScan, DictionaryTable, SamplingPolicy, ValueCompressor,
};
use super::failure::FatalStoreError;
use super::free::FreeSpace;
use super::merged_read::MergedPageRead;
use super::meta::{self, FORMAT_PLAIN, MetaPageContents, SelectedMetaPage};
use super::page::{ExtentRef, FIRST_DATA_PAGE, TREE_COUNT, checksum};
use super::resident::{ResidentSetSize, SharedResidentPages};
use super::root::{CommittedRootData, Root, StateMachineMetadata, TreeRef};
use super::totals::RecordTotals;
use crate::limits::pages::{
    BOOT_LEAVES, CHUNK_PAGES, OPERATIONS, PAGE_BYTES, RESERVE_PAGES, WRITER_CACHE_BYTES, WRITER_CACHE_BYTES_MIN,
};
use build::LentCheckpoint;
use checkpoint::Checkpoint;
use defragment::Defragmentation;
use erase::Erasure;
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, FileId, OpenMode, Operation};
use space::SpaceManagement;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

/// Reads that the startup scan has in flight.
const BOOT_READS: usize = 64;

/// Configuration of a store.
#[derive(Clone, Debug)]
pub struct Options {
    /// The request IDs (tokens) reserved for the store's disk operations. At most `limits::pages::OPERATIONS` are used.
    pub tokens: Range<u64>,
    /// Pages reserved for checkpoints on a full disk. They must hold the changes that are pending when it fills up.
    pub reserve_pages: u32,
    /// The file never gets longer than this many bytes.
    pub limit_bytes: u64,
    /// Bytes of the checkpoints' page cache.
    pub cache_bytes: usize,
    /// Reads in flight during the startup scan. Fewer leave more disk bandwidth to other users.
    pub boot_reads: usize,
    /// Leaves in one batch of the startup scan.
    pub boot_leaves: usize,
    /// Whether large values are compressed, and the memory limit for their dictionaries.
    pub compression: CompressionOptions,
    /// Which values may be copied into those dictionaries.
    pub sampling: SamplingPolicy,
    /// The most bytes of pages kept in memory for all threads (the resident set).
    pub resident_bytes: usize,
    /// The size for which the resident set's table is laid out, if [`PageStore::set_memory`] may raise its limit.
    pub resident_growth_bytes: usize,
    /// Recognizes the first page of another program's file. A checkpoint that finds one fails before it writes.
    pub is_foreign: Option<fn(&[u8]) -> bool>,
}

impl Options {
    /// Default options, with the file size limited only by the format.
    pub fn new(tokens: Range<u64>, sampling: SamplingPolicy) -> Options {
        Options {
            tokens,
            reserve_pages: RESERVE_PAGES,
            limit_bytes: u64::MAX,
            cache_bytes: WRITER_CACHE_BYTES,
            boot_reads: BOOT_READS,
            boot_leaves: BOOT_LEAVES,
            compression: CompressionOptions::enabled(true),
            sampling,
            resident_bytes: 0,
            resident_growth_bytes: 0,
            is_foreign: None,
        }
    }
}

/// An older commit that a reader still holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PinnedCommit {
    /// The commit number (generation) of the pinned commit.
    pub generation: u64,
    /// Milliseconds since the commit was superseded, based on [`CheckpointInput::now_ms`].
    pub age_ms: u64,
    /// Bytes of the file that can't be reused while the commit is pinned.
    pub held_bytes: u64,
}

pub(super) struct PublishedCommitRoot {
    pub generation: u64,
    pub root: Weak<CommittedRootData>,
    /// When a newer commit superseded this one; `None` for the newest commit.
    pub superseded_ms: Option<u64>,
}

/// The store's current activity.
pub(super) enum StoreActivity {
    Idle,
    Checkpoint(Box<Checkpoint>),
    /// Another thread has the checkpoint, and with it the free space and the cache.
    Building(Box<LentCheckpoint>),
    SpaceManagement(SpaceManagement),
    Erasure(Erasure),
}

/// A disk operation in flight.
#[derive(Debug)]
pub(super) enum InFlightDiskOperation {
    Write {
        page: u32,
        bytes: usize,
    },
    Read(MergedPageRead),
    /// The read for [`Options::is_foreign`].
    FirstPage,
    Sync,
    Meta,
    Space,
    /// A read or a write of free pages.
    Erase(Range<u32>),
}

/// The page file and its state.
pub struct PageStore {
    pub(super) file: FileId,
    path: PathBuf,
    pub(super) options: Options,
    pub(super) slots: Vec<Option<InFlightDiskOperation>>,
    pub(super) in_flight: usize,
    pub(super) in_flight_bytes: usize,
    /// The cache of the pages that checkpoints read.
    pub(super) cache: PageCache,
    /// The file's free space. Moved into the checkpoint while one is running.
    pub(super) space: FreeSpace,
    pub(super) root: Root,
    /// The format of the newest commit.
    pub(super) format: u32,
    /// The WAL version that commits record.
    pub(super) wal_version: u32,
    pub(super) dictionaries: DictionaryTable,
    /// The sums over all records. They are not stored, so the startup scan has to supply them.
    pub totals: RecordTotals,
    /// The value encoder; `None` while compression is off, and while a compression job or a checkpoint has it.
    pub(super) encoder: Option<Box<ValueCompressor>>,
    pub(super) meta_slot: usize,
    /// The commit number in the older of the two meta pages; 0 if that page is not known to be valid.
    pub(super) older_generation: u64,
    pub(super) older_applied_index: u64,
    pub(super) next_generation: u64,
    pub(super) free_list: Option<(ExtentRef, u32)>,
    pub(super) published: Vec<PublishedCommitRoot>,
    pub(super) activity: StoreActivity,
    /// Whether another thread builds the pages of records.
    pub(super) offloads_builds: bool,
    pub(super) dead: bool,
    pub(super) sizes: (u64, u64),
    pub(super) space_return_off: bool,
    /// Free pages to preallocate for the changes that await a checkpoint, and how many the last plan was made for.
    pub(super) extra_headroom: u32,
    pub(super) planned_headroom: u32,
    /// Whether a preallocation has failed for lack of space since the last checkpoint.
    pub(super) is_headroom_refused: bool,
    /// Whether the changes of an aborted checkpoint are still not stored.
    pub(super) has_aborted: bool,
    /// Whether the last checkpoint was allowed to use the pages reserved for a full disk.
    pub(super) was_urgent: bool,
    /// Whether the WAL waits for disk space for its next segment.
    pub(super) is_wal_waiting: bool,
    /// The most contiguous pages that the last checkpoint needed but found only scattered, if it aborted on a full
    /// disk.
    pub(super) unplaced_pages: u32,
    /// [`CheckpointInput::keeps_free_pages`] of the last checkpoint.
    pub(super) keeps_free_pages: bool,
    pub(super) defragmentation: Option<Box<Defragmentation>>,
    pub(super) warnings: Vec<String>,
}

impl PageStore {
    /// Durably creates an empty page file and opens it.
    pub fn create(disk: &mut dyn Disk, path: &Path, options: Options) -> Result<PageStore, FatalStoreError> {
        let fail = |source| FatalStoreError::Disk {
            doing: "creating it",
            source,
        };
        let mut name = path.as_os_str().to_owned();
        name.push(".creating");
        let temporary = PathBuf::from(name);
        let mut buffer = AlignedBuffer::zeroed(FIRST_DATA_PAGE as usize * PAGE_BYTES);
        let trees = [TreeRef::default(); TREE_COUNT];
        let fields = StateMachineMetadata::default();
        let meta = MetaPageContents {
            format: FORMAT_PLAIN,
            wal_version: 1,
            generation: 1,
            trees,
            fields,
            file_pages: FIRST_DATA_PAGE,
            free_list: None,
        };
        meta.encode(&mut buffer[..PAGE_BYTES]);
        disk.write_atomically(path, &temporary, buffer).map_err(fail)?;
        Self::open(disk, path, options)
    }

    /// Opens a file at its newest commit.
    ///
    /// The file is synced first, because a crashed process may have left data only in a volatile cache. The newest meta
    /// page is also rewritten, because after a failed sync a cache can still show data that never reached the disk.
    /// Everything else that the commit needs was synced before its meta page was written.
    pub fn open(disk: &mut dyn Disk, path: &Path, options: Options) -> Result<PageStore, FatalStoreError> {
        let fail = |source| FatalStoreError::Disk {
            doing: "opening it",
            source,
        };
        let (file, length) = disk.open(path, OpenMode::Existing).map_err(fail)?;
        disk.call(Operation::Sync { file }).map_err(fail)?;
        if let Some(directory) = path.parent() {
            disk.call(Operation::SyncDirectory {
                path: directory.to_path_buf(),
            })
            .map_err(fail)?;
        }
        let (chosen, page) = read_metas(disk, file, path)?;
        let meta = &chosen.meta;
        let slot = chosen.slot;
        let needed = u64::from(meta.last_page() + 1) * PAGE_BYTES as u64;
        if length < needed {
            return Err(FatalStoreError::Truncated {
                path: path.to_path_buf(),
                length,
                needed,
            });
        }
        let mut space = read_free_list(disk, file, path, meta)?;
        fit_length(&mut space, length).map_err(|needed| FatalStoreError::Truncated {
            path: path.to_path_buf(),
            length,
            needed,
        })?;
        space.reserve = options.reserve_pages;
        space.limit = u32::try_from(options.limit_bytes / PAGE_BYTES as u64).unwrap_or(u32::MAX);
        let dictionaries = dictionaries::read(disk, file, path, meta)?;
        write_meta(disk, file, slot, page).map_err(fail)?;
        Ok(PageStore::new(file, path, options, chosen, space, dictionaries))
    }

    fn new(
        file: FileId,
        path: &Path,
        options: Options,
        SelectedMetaPage {
            meta,
            slot,
            older,
            next_generation,
            note,
        }: SelectedMetaPage,
        space: FreeSpace,
        dictionaries: DictionaryTable,
    ) -> PageStore {
        let stored = dictionaries.dictionaries.clone();
        let compression = options.compression;
        let encoder = (compression.is_enabled).then(|| {
            Box::new(ValueCompressor::new(
                &stored,
                compression.dictionary_bytes,
                options.sampling,
            ))
        });
        let resident = SharedResidentPages::new(options.resident_bytes.max(options.resident_growth_bytes));
        resident.resize(ResidentSetSize {
            floor: options.resident_bytes,
            limit: options.resident_bytes,
            ends_period: false,
        });
        let root = Root::new(
            meta.generation,
            meta.trees,
            meta.fields,
            space.used_bytes(),
            stored,
            Arc::new(resident),
        );
        assert!(!options.tokens.is_empty(), "the store needs a token");
        let operations = OPERATIONS.min((options.tokens.end - options.tokens.start) as usize);
        let mut store = PageStore {
            file,
            path: path.to_path_buf(),
            cache: PageCache::new(options.cache_bytes.max(WRITER_CACHE_BYTES_MIN)),
            options,
            slots: std::iter::repeat_with(|| None).take(operations).collect(),
            in_flight: 0,
            in_flight_bytes: 0,
            space,
            root,
            format: meta.format,
            wal_version: meta.wal_version,
            dictionaries,
            encoder,
            meta_slot: slot,
            older_generation: older.as_ref().map_or(0, |older| older.generation),
            older_applied_index: older.map_or(0, |older| older.fields.applied_index),
            next_generation,
            free_list: meta.free_list,
            published: Vec::new(),
            activity: StoreActivity::Idle,
            offloads_builds: false,
            dead: false,
            sizes: (0, 0),
            totals: RecordTotals::default(),
            space_return_off: false,
            extra_headroom: 0,
            planned_headroom: 0,
            is_headroom_refused: false,
            has_aborted: false,
            was_urgent: false,
            is_wal_waiting: false,
            unplaced_pages: 0,
            keeps_free_pages: false,
            defragmentation: None,
            warnings: Vec::from_iter(note.map(|note| format!("page file {}: {note}", path.display()))),
        };
        store.publish(0);
        store.update_sizes();
        store
    }

    /// The handle through which the newest durable commit is read.
    pub fn root(&self) -> &Root {
        &self.root
    }

    /// The open page file, for readers that use the same `Disk`.
    pub fn file(&self) -> FileId {
        self.file
    }

    /// The file's path, for readers that open it through their own disk.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The WAL must be kept after this raft index: the applied index of the older meta page, to which startup may fall
    /// back. 0 if unknown.
    pub fn log_needed_after(&self) -> u64 {
        self.older_applied_index
    }

    /// The size and counters of the checkpoints' page cache.
    pub fn cache_usage(&self) -> CacheUsage {
        match &self.activity {
            StoreActivity::Building(lent) => lent.cache_usage,
            _ => self.cache.usage(),
        }
    }

    /// The size and capacity of the pages kept in memory for all threads.
    pub fn resident_usage(&self) -> CacheUsage {
        self.root.inner.resident.usage()
    }

    /// Changes the bounds of the resident set, within [`Options::resident_bytes`]. A large excess takes several calls.
    pub fn resize_resident_set(&self, size: ResidentSetSize) {
        let limit = size.limit.min(self.options.resident_bytes);
        self.root.inner.resident.resize(ResidentSetSize { limit, ..size });
    }

    /// Changes the [`Options`] of these names. Dictionaries beyond a lower limit stay while values use them.
    pub fn set_memory(&mut self, cache_bytes: usize, resident_bytes: usize, dictionary_bytes: usize) {
        self.cache.resize(cache_bytes.max(WRITER_CACHE_BYTES_MIN));
        self.options.cache_bytes = cache_bytes;
        self.options.resident_bytes = resident_bytes;
        self.options.compression.dictionary_bytes = dictionary_bytes;
    }

    /// The memory of the compression dictionaries, and its limit.
    pub fn dictionary_usage(&self) -> CacheUsage {
        CacheUsage {
            bytes: self.dictionaries.dictionaries.bytes(),
            capacity: self.options.compression.dictionary_bytes,
            ..CacheUsage::default()
        }
    }

    /// The format version of the newest commit.
    pub fn format(&self) -> u32 {
        self.format
    }

    /// Makes later commits record that the WAL has this version. Returns whether that is higher than before.
    pub fn raise_wal_version(&mut self, version: u32) -> bool {
        let is_higher = version > self.wal_version;
        self.wal_version = self.wal_version.max(version);
        is_higher
    }

    /// Whether large values are written compressed (file format 2).
    pub fn compresses(&self) -> bool {
        self.options.compression.is_enabled
    }

    /// Begins to choose the dictionaries of a new store that will be a copy of another. `None` if compression is off.
    pub fn dictionary_scan(&self) -> Option<DictionaryScan> {
        let compression = self.options.compression;
        (compression.is_enabled).then(|| DictionaryScan::new(compression.dictionary_bytes, self.options.sampling))
    }

    /// Makes the following checkpoints use the dictionaries that `scan` chose. The store must be idle.
    pub fn use_dictionary_scan(&mut self, scan: DictionaryScan) {
        let encoder = self.encoder.as_mut().expect("an idle store that compresses");
        encoder.follow(scan.into_plan());
    }

    /// A job that compresses `records` ahead of the next checkpoint, whose input must include the result. `None` while
    /// compression is off or a checkpoint is running.
    pub fn compression_job(&mut self, records: Records) -> Option<CompressionJob> {
        let mut encoder = self.encoder.take()?;
        // A defragmentation sets its own limit, and restores this one at its end.
        if self.defragmentation.is_none() {
            encoder.set_limit(self.options.compression.dictionary_bytes);
        }
        Some(CompressionJob { encoder, records })
    }

    /// etcd's database size: bytes up to the end of the last used page, without the space reserved for a full disk.
    pub fn size(&self) -> u64 {
        self.sizes.0
    }

    /// Bytes in use by the newest commit.
    pub fn size_in_use(&self) -> u64 {
        self.sizes.1
    }

    /// Whether a non-urgent checkpoint is likely to find space: there are free pages beyond the disk space reserve, or
    /// the file may grow and the disk is not known to be full.
    pub fn has_space(&self) -> bool {
        let space = self.space();
        let usable = match space.full {
            true => space.backed_pages(),
            false => space.available.pages().saturating_add(space.growth_left()),
        };
        usable > space.reserve.saturating_add(CHUNK_PAGES)
    }

    /// Whether the disk was full when the store last needed space from it.
    pub fn is_disk_full(&self) -> bool {
        self.space().full
    }

    /// Whether one more commit, even without changes, frees space: pages or WAL entries that only the older meta page
    /// needs. The previous free list does not count, since every commit frees one.
    pub fn is_older_commit_holding_space(&self) -> bool {
        let batches = self.space().pending.iter();
        let held = batches.filter(|batch| batch.generation > self.older_generation);
        let pages: u32 = held.flat_map(|batch| &batch.runs).map(|freed| freed.length).sum();
        pages > 2 * self.free_list.map_or(0, |(extent, _)| extent.pages)
            || self.older_applied_index < self.root.fields().applied_index
    }

    /// Adds `bytes` to the disk space reserved for a full disk, from the next checkpoint on. The store must be idle.
    pub fn set_extra_reserve(&mut self, bytes: usize) {
        assert!(self.is_idle(), "a running checkpoint owns the free space");
        let pages = u32::try_from(bytes / PAGE_BYTES).unwrap_or(u32::MAX);
        self.space.reserve = self.options.reserve_pages.saturating_add(pages);
    }

    /// Warnings to log since the last call, e.g. that the newer meta page was a torn write.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// Older commits that readers hold, oldest first.
    pub fn pins(&self, now_ms: u64) -> Vec<PinnedCommit> {
        let held = self.published.iter().filter(|published| published.is_held());
        held.filter_map(|published| {
            Some(PinnedCommit {
                generation: published.generation,
                age_ms: now_ms.saturating_sub(published.superseded_ms?),
                held_bytes: self.space().held_pages(published.generation) * PAGE_BYTES as u64,
            })
        })
        .collect()
    }

    /// The bytes that would be reusable without the readers of older commits.
    pub fn pinned_bytes(&mut self) -> u64 {
        let live = self.live();
        let runs = self.space().pinned(self.older_generation, &live);
        runs.map(|run| (run.len() * PAGE_BYTES) as u64).sum()
    }

    /// Releases a commit that readers still hold; their reads fail with `Expired` from now on.
    pub fn expire(&mut self, generation: u64) {
        assert_ne!(generation, self.root.generation(), "the newest commit can't expire");
        for published in self
            .published
            .iter()
            .filter(|published| published.generation == generation)
        {
            if let Some(root) = published.root.upgrade() {
                root.expired.store(true, Ordering::SeqCst);
            }
        }
    }

    /// The free space. It is empty while another thread builds pages.
    pub(super) fn space(&self) -> &FreeSpace {
        match &self.activity {
            StoreActivity::Checkpoint(checkpoint) => checkpoint.space(),
            _ => &self.space,
        }
    }

    /// Registers the newest commit for reader tracking, and marks the previous one as superseded.
    pub(super) fn publish(&mut self, now_ms: u64) {
        for published in &mut self.published {
            published.superseded_ms.get_or_insert(now_ms);
        }
        self.published.retain(PublishedCommitRoot::is_held);
        let root = std::sync::Arc::downgrade(&self.root.inner);
        self.published.push(PublishedCommitRoot {
            generation: self.root.generation(),
            root,
            superseded_ms: None,
        });
    }

    /// The numbers of the commits that readers still hold, except the newest.
    pub(super) fn live(&mut self) -> Vec<u64> {
        self.published.retain(PublishedCommitRoot::is_held);
        // Orders a reader's last access to a commit's pages before the reuse of those pages.
        std::sync::atomic::fence(Ordering::Acquire);
        let newest = self.root.generation();
        let generations = self.published.iter().map(|root| root.generation);
        generations.filter(|&generation| generation != newest).collect()
    }

    /// Updates the reported database sizes. They exclude the pages reserved for a full disk, even when those lie among
    /// the used pages, as they do after the file has grown.
    pub(super) fn update_sizes(&mut self) {
        let space = &self.space;
        let tail = match space.available.last() {
            Some((start, length)) if start + length == space.file_pages => length,
            _ => 0,
        };
        // The tail may be headroom, which comes and goes, so it is never taken for the reserve.
        let reserved = space.reserve.min(space.available.pages() - tail);
        let bytes = |pages: u32| u64::from(pages) * PAGE_BYTES as u64;
        self.sizes = (bytes(space.file_pages - tail - reserved), space.used_bytes());
    }
}

impl PublishedCommitRoot {
    /// Whether a reader holds this commit and it has not expired.
    fn is_held(&self) -> bool {
        self.root
            .upgrade()
            .is_some_and(|root| !root.expired.load(Ordering::SeqCst))
    }
}

/// Reads both meta pages. Returns the selected one and its bytes.
fn read_metas(
    disk: &mut dyn Disk,
    file: FileId,
    path: &Path,
) -> Result<(SelectedMetaPage, AlignedBuffer), FatalStoreError> {
    let refused = |page, offset, reason| FatalStoreError::Meta {
        path: path.to_path_buf(),
        page,
        offset,
        reason,
    };
    let mut slots = Vec::with_capacity(2);
    let mut pages = Vec::with_capacity(2);
    for page in 0..2 {
        let offset = page * PAGE_BYTES as u64;
        let (buffer, length) = disk
            .read(file, offset, PAGE_BYTES)
            .map_err(|source| FatalStoreError::Disk {
                doing: "reading its meta pages",
                source,
            })?;
        if length < PAGE_BYTES {
            return Err(refused(page as usize, offset, meta::MetaPageDefect::BeyondFile));
        }
        slots.push(meta::inspect(&buffer[..PAGE_BYTES]));
        pages.push(buffer);
    }
    let second = slots.swap_remove(1);
    let first = slots.swap_remove(0);
    let chosen = meta::choose([first, second]).map_err(|found| refused(found.page, found.offset, found.reason))?;
    let page = pages.swap_remove(chosen.slot);
    Ok((chosen, page))
}

fn write_meta(disk: &mut dyn Disk, file: FileId, slot: usize, buffer: AlignedBuffer) -> Result<(), DiskError> {
    let offset = (slot * PAGE_BYTES) as u64;
    let durable = true;
    let write = Operation::Write {
        file,
        offset,
        buffer,
        durable,
    };
    disk.call(write).map(|_| ())
}

fn read_free_list(
    disk: &mut dyn Disk,
    file: FileId,
    path: &Path,
    meta: &MetaPageContents,
) -> Result<FreeSpace, FatalStoreError> {
    let Some((extent, length)) = meta.free_list else {
        let empty = FreeSpace::decode(&[0, 0], meta.generation, meta.file_pages);
        return Ok(empty.expect("an empty free list is valid"));
    };
    let address = extent.address();
    let corrupt = |reason: &str| FatalStoreError::Corrupt {
        path: path.to_path_buf(),
        source: address.corrupt(reason),
    };
    let (buffer, count) =
        disk.read(file, address.offset(), address.length())
            .map_err(|source| FatalStoreError::Disk {
                doing: "reading its free list",
                source,
            })?;
    if count < address.length() {
        return Err(corrupt("the free list is truncated"));
    }
    if checksum(address.kind, &buffer[..address.length()]) != extent.checksum && !cfg!(fuzzing) {
        return Err(corrupt("checksum mismatch in the free list"));
    }
    FreeSpace::decode(&buffer[..length as usize], meta.generation, meta.file_pages)
        .ok_or_else(|| corrupt("the free list is malformed"))
}

/// Adjusts the free space to the file's actual length, since free pages at the end are added and truncated without a
/// commit. The error is the expected length.
fn fit_length(space: &mut FreeSpace, length: u64) -> Result<(), u64> {
    let actual = u32::try_from(length / PAGE_BYTES as u64).unwrap_or(u32::MAX - 1);
    let recorded = space.file_pages;
    if actual > recorded {
        space.available.insert(recorded, actual - recorded);
        space.unbacked.insert(recorded, actual - recorded);
    } else if actual < recorded {
        if !space.available.contains(actual, recorded - actual) {
            return Err(u64::from(recorded) * PAGE_BYTES as u64);
        }
        space.available.remove(actual, recorded - actual);
        space.unbacked.remove(actual, recorded - actual);
    }
    space.file_pages = actual;
    Ok(())
}

impl std::fmt::Debug for PageStore {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "PageStore({}, {:?})", self.path.display(), self.root)
    }
}

/// Unwraps the outcome of a read.
pub(super) fn read_outcome(outcome: DiskOpOutcome) -> (AlignedBuffer, usize) {
    match outcome {
        DiskOpOutcome::Read { buffer, length } => (buffer, length),
        other => unreachable!("a read completed with {other:?}"),
    }
}
