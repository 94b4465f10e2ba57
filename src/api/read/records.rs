//! Reads records by revision: from the in-memory event window if they are recent, otherwise from the page store.
//!
//! Recent records are borrowed from memory. A serve core reads the others asynchronously into its own page cache.

use super::gathered::GatheredRecords;
use super::plan::{MissingPage, Obstacle};
use bytes::Bytes;
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::DiskError;
use ringd_reactor::serve::{self, PageFile, PageFileReader};
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_storage::limits::pages::{PAGE_BYTES, SCAN_CACHE_BYTES};
use ringd_storage::pages::{
    Corrupt, KeyVersionHeader, LeafCursor, MergedPageRead, PageAddress, PageCache, ReadFailure, RecordId,
    StoredKeyVersion,
};
use rustc_hash::FxHashMap;
use std::cell::{RefCell, RefMut};
use std::fmt::Display;
use std::rc::Rc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

/// Leaves read ahead for a short range while the page cache has free capacity.
const API_READ_AHEAD_PAGES: usize = 8;
/// Largest store in which range requests read leaf pages ahead. In a larger one, read-ahead would saturate the disk and
/// delay random gets by many seconds.
const API_READ_AHEAD_STORE_BYTES: u64 = 1 << 30;
/// Gathered records are freed once they have not been used for one or two of these intervals.
const GATHERED_IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// The bytes in the serve cores' page caches that the resident set holds too.
pub(crate) static SHARED_PAGE_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Why a record could not be read.
#[derive(Debug)]
pub(crate) enum KeyValueReadError {
    /// The page is corrupt or lacks a record that the index refers to. It has been reported, which raises the
    /// CORRUPT alarm.
    Corrupt(#[cfg_attr(not(test), expect(dead_code, reason = "tests compare it with the report"))] String),
    /// An I/O error, with its location. It does not imply that the stored data is bad.
    Disk(String),
    /// The read kept its view for too long, so that view's pages can no longer be read.
    Expired,
}

/// Reads the page store for one serve core. Clones share the page cache and the file.
#[derive(Clone)]
pub struct PageReader {
    cache: Rc<RefCell<PageCache>>,
    cache_bytes: usize,
    gathered: Rc<RefCell<Option<Rc<GatheredRecords>>>>,
    file: PageFileReader,
}

impl PageReader {
    /// Creates a reader of `file` with a page cache of `cache_bytes`.
    pub fn new(file: PageFileReader, cache_bytes: usize) -> PageReader {
        PageReader {
            cache: Rc::new(RefCell::new(PageCache::for_requests(cache_bytes))),
            cache_bytes,
            gathered: Rc::default(),
            file,
        }
    }

    /// A reader for another file, with an empty cache of the same size: the cache is keyed by file offset.
    pub(crate) fn of_file(&self, file: &PageFile) -> PageReader {
        PageReader::new(PageFileReader::new(file), self.cache_bytes)
    }

    pub(crate) fn resize(&mut self, cache_bytes: usize) {
        self.cache_bytes = cache_bytes;
        self.cache().resize(cache_bytes);
    }

    /// A reader with a small cache of its own, for a long scan that would displace the pages that requests need.
    pub(crate) fn for_scan(&self) -> PageReader {
        let cache_bytes = SCAN_CACHE_BYTES.min(self.cache_bytes / 4);
        PageReader {
            cache: Rc::new(RefCell::new(PageCache::new(cache_bytes))),
            cache_bytes,
            gathered: Rc::default(),
            file: self.file.clone(),
        }
    }

    /// The records that were gathered for a long read. They must not be held while waiting for a client.
    pub(super) fn gathered(&self) -> Option<Rc<GatheredRecords>> {
        self.gathered.borrow().clone()
    }

    pub(super) fn drop_gathered(&self) {
        self.gathered.take();
    }

    /// Keeps these records until others replace them, or until no read uses them any more.
    pub(super) fn keep_gathered(&self, records: GatheredRecords) {
        let records = Rc::new(records);
        let kept = Rc::downgrade(&records);
        let slot = self.gathered.clone();
        slot.replace(Some(records));
        serve::spawn(async move {
            loop {
                serve::sleep(GATHERED_IDLE_INTERVAL).await;
                let is_kept = |records: &&Rc<GatheredRecords>| Rc::as_ptr(records) == kept.as_ptr();
                let was_used = slot.borrow().as_ref().filter(is_kept).map(|kept| kept.take_was_used());
                match was_used {
                    Some(true) => {}
                    Some(false) => return drop(slot.take()),
                    None => return,
                }
            }
        });
    }

    /// Runs `read`, loading each page that it misses and retrying.
    pub(crate) async fn retry<T>(
        &self,
        view: &View,
        mut read: impl FnMut(&mut PageCache) -> Result<T, ReadFailure>,
    ) -> Result<T, KeyValueReadError> {
        loop {
            let result = read(&mut self.cache.borrow_mut());
            match result {
                Ok(value) => return Ok(value),
                Err(failure) => self.load(view, &self.missing_page(failure)?).await?,
            }
        }
    }

    /// The page that a failed read lacks, or the error if loading a page cannot help.
    pub(crate) fn missing_page(&self, failure: ReadFailure) -> Result<PageAddress, KeyValueReadError> {
        match failure {
            ReadFailure::Missing(address) => Ok(address),
            ReadFailure::Expired { .. } => Err(KeyValueReadError::Expired),
            ReadFailure::Corrupt(corrupt) => Err(self.corrupt(&corrupt)),
        }
    }

    /// Loads pages concurrently, merging adjacent reads. Returns no error: a read that needs the page gets it again.
    pub(super) async fn prefetch(&self, view: &View, pages: Vec<PageAddress>) {
        let reads = MergedPageRead::of(pages);
        let results = serve::join(reads.iter().map(|read| self.file.read(read.offset(), read.length()))).await;
        for (read, result) in reads.iter().zip(results) {
            if let Ok((buffer, length)) = result {
                (read.pages(&buffer[..length])).for_each(|(page, bytes)| _ = self.keep(view, page, bytes));
            }
        }
    }

    /// Loads a page that a read missed.
    pub(super) async fn load(&self, view: &View, address: &PageAddress) -> Result<(), KeyValueReadError> {
        let read = self.file.read(address.offset(), address.length()).await;
        self.insert(view, address, read)?
            .map_err(|corrupt| self.corrupt(&corrupt))
    }

    /// Loads a page that a read of record `id` missed. In a small store, adjacent leaves are read with it: the longer
    /// read costs little more, and random reads will soon need them too.
    pub(super) async fn load_with_read_ahead(
        &self,
        view: &View,
        address: &PageAddress,
        id: RecordId,
    ) -> Result<(), KeyValueReadError> {
        let run = self.read_ahead_run(view, address, id);
        let length = run.iter().map(PageAddress::length).sum();
        let (buffer, filled) = self
            .file
            .read(run[0].offset(), length)
            .await
            .map_err(|error| failed(&error, address))?;
        let mut rest = &buffer[..filled];
        for page in &run {
            let (bytes, after) = rest.split_at(rest.len().min(page.length()));
            rest = after;
            match self.keep(view, page, bytes)? {
                Err(corrupt) if page == address => return Err(self.corrupt(&corrupt)),
                // A corrupt page that was only read ahead does not fail this read.
                Err(_) | Ok(()) => {}
            }
        }
        Ok(())
    }

    /// The missed page and the adjacent leaf pages to read ahead with it, contiguous in the file.
    fn read_ahead_run(&self, view: &View, address: &PageAddress, id: RecordId) -> Vec<PageAddress> {
        let cache = self.cache.borrow();
        let is_small = view.pages.bytes_in_use() <= API_READ_AHEAD_STORE_BYTES;
        let is_kept = view.pages.fits_in_memory() || cache.has_capacity(API_READ_AHEAD_PAGES * PAGE_BYTES);
        let is_worthwhile = is_small && is_kept;
        let around = is_worthwhile.then(|| view.pages.leaves_around(&cache, id, API_READ_AHEAD_PAGES));
        around
            .filter(|run| run.contains(address))
            .unwrap_or_else(|| vec![*address])
    }

    /// Loads pages concurrently and caches them in the given order, so that a small cache keeps the last ones. Returns
    /// the corrupt pages. An I/O error on any page fails the whole call.
    pub(crate) async fn load_all(
        &self,
        view: &View,
        addresses: &[PageAddress],
    ) -> Result<Vec<(PageAddress, Corrupt)>, KeyValueReadError> {
        let reads = addresses
            .iter()
            .map(|address| self.file.read(address.offset(), address.length()));
        let mut corrupt_pages = Vec::new();
        for (address, read) in addresses.iter().zip(serve::join(reads).await) {
            match self.insert(view, address, read) {
                Ok(Ok(())) | Err(KeyValueReadError::Expired) => {}
                Ok(Err(corrupt)) => corrupt_pages.push((*address, corrupt)),
                Err(failure) => return Err(failure),
            }
        }
        Ok(corrupt_pages)
    }

    /// Verifies and caches the result of a page read.
    fn insert(
        &self,
        view: &View,
        address: &PageAddress,
        read: Result<(AlignedBuffer, usize), DiskError>,
    ) -> Result<Result<(), Corrupt>, KeyValueReadError> {
        let (buffer, length) = read.map_err(|error| failed(&error, address))?;
        self.keep(view, address, &buffer[..length.min(address.length())])
    }

    fn keep(&self, view: &View, address: &PageAddress, bytes: &[u8]) -> Result<Result<(), Corrupt>, KeyValueReadError> {
        match view.pages.insert(&mut self.cache.borrow_mut(), address, bytes) {
            Ok(()) | Err(ReadFailure::Missing(_)) => Ok(Ok(())),
            Err(ReadFailure::Expired { .. }) => Err(KeyValueReadError::Expired),
            Err(ReadFailure::Corrupt(corrupt)) => {
                serve::report_corruption(&self.file, &corrupt);
                Ok(Err(corrupt))
            }
        }
    }

    /// Reports corruption, and returns the error for the read that found it.
    pub(crate) fn corrupt(&self, problem: &dyn Display) -> KeyValueReadError {
        KeyValueReadError::Corrupt(serve::report_corruption(&self.file, problem))
    }

    /// This thread's page cache.
    pub(crate) fn cache(&self) -> RefMut<'_, PageCache> {
        self.cache.borrow_mut()
    }

    /// Reads the key version with this revision from the page store.
    pub(crate) async fn record(&self, view: &View, revision: Revision) -> Result<StoredKeyVersion, KeyValueReadError> {
        let id = record_id(revision);
        let found = self.retry(view, |cache| view.pages.record(cache, id)).await?;
        found.ok_or_else(|| self.corrupt(&missing(revision)))
    }

    /// The encoded length of a record of the page store, without reading its value.
    pub(super) async fn record_length(
        &self,
        view: &View,
        revision: Revision,
        with_value: bool,
    ) -> Result<usize, KeyValueReadError> {
        let id = record_id(revision);
        let of = |head: KeyVersionHeader<'_>| encoded_length(&head, if with_value { head.value_length } else { 0 });
        let length = self
            .retry(view, |cache| LeafCursor::default().head(&view.pages, cache, id, of))
            .await?;
        length.ok_or_else(|| self.corrupt(&missing(revision)))
    }
}

fn failed(error: &DiskError, address: &PageAddress) -> KeyValueReadError {
    KeyValueReadError::Disk(format!("{error}, at byte offset {}", address.offset()))
}

pub(super) fn record_id(revision: Revision) -> RecordId {
    RecordId::new(revision.main, revision.sub)
}

fn missing(revision: Revision) -> String {
    format!("the key-value at {revision:?} is in the key index but missing from the file")
}

/// The encoded length of a record if its value had this length.
pub(super) fn encoded_length(head: &KeyVersionHeader<'_>, value_length: usize) -> usize {
    KeyValueView::of_head(head).encoded_length_with(value_length)
}

/// The records of one view: the recent ones in memory, and those fetched from the page store so far.
pub(crate) struct Records<'v> {
    view: &'v View,
    gathered: Option<Rc<GatheredRecords>>,
    fetched: FxHashMap<Revision, Bytes>,
}

impl<'v> Records<'v> {
    /// Creates a record set that has only the view's recent records, which are in memory.
    pub(super) fn resident(view: &'v View) -> Records<'v> {
        Records {
            view,
            gathered: None,
            fetched: FxHashMap::default(),
        }
    }

    /// Like [`Self::resident`], with the records that `pages` has gathered.
    pub(super) fn with_gathered(view: &'v View, pages: &PageReader) -> Records<'v> {
        Records {
            gathered: pages.gathered(),
            ..Records::resident(view)
        }
    }

    /// The revisions among `revisions` whose records still have to be fetched.
    pub(crate) fn missing(&self, revisions: impl IntoIterator<Item = Revision>) -> Vec<Revision> {
        revisions
            .into_iter()
            .filter(|revision| self.bytes(*revision).is_none())
            .collect()
    }

    /// The total size of those records among `revisions` that are in memory.
    pub(crate) fn length(&self, revisions: impl IntoIterator<Item = Revision>) -> usize {
        let lengths = revisions
            .into_iter()
            .map(|revision| self.bytes(revision).map_or(0, <[u8]>::len));
        lengths.sum()
    }

    /// Fetches `revisions` from the page cache without I/O, up to `bytes_max` bytes in total. A missing page is too
    /// large if it alone exceeds that.
    pub(super) fn take_cached(
        &mut self,
        pages: &PageReader,
        revisions: &[Revision],
        bytes_max: usize,
    ) -> Result<(), Obstacle> {
        let mut cache = pages.cache();
        let mut left = bytes_max;
        for revision in revisions {
            let id = record_id(*revision);
            let record = match self.view.pages.record(&mut cache, id) {
                Ok(Some(record)) => record,
                Err(ReadFailure::Missing(address)) if address.length() <= bytes_max => {
                    return Err(Obstacle::Miss(MissingPage { address, id }));
                }
                Ok(None) | Err(_) => return Err(Obstacle::TooLarge),
            };
            let fields = record.view();
            let length = fields.key.len() + fields.value.len();
            if length > left {
                return Err(Obstacle::TooLarge);
            }
            left -= length;
            self.keep(*revision, &record);
        }
        Ok(())
    }

    fn keep(&mut self, revision: Revision, record: &StoredKeyVersion) {
        let fields = KeyValueView::of_stored(&record.view());
        let mut bytes = Vec::with_capacity(fields.encoded_length());
        fields.encode(&mut bytes);
        self.fetched.insert(revision, bytes.into());
    }

    /// Fetches records from the page store.
    pub(super) async fn fetch(
        &mut self,
        pages: &PageReader,
        revisions: Vec<Revision>,
    ) -> Result<(), KeyValueReadError> {
        for revision in revisions {
            let record = pages.record(self.view, revision).await?;
            self.keep(revision, &record);
        }
        Ok(())
    }

    /// The encoded `KeyValue`; `None` when it has to be fetched.
    pub(crate) fn bytes(&self, revision: Revision) -> Option<&[u8]> {
        (self.view.window.event(revision))
            .or_else(|| self.gathered.as_ref()?.get(revision))
            .or_else(|| self.fetched.get(&revision).map(|bytes| &bytes[..]))
    }
}

impl ringd_state_machine::state::read::Records for Records<'_> {
    fn record(&self, revision: Revision) -> Option<&[u8]> {
        self.bytes(revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::TaskExit;
    use crate::read::read_ahead::{ScanReadAhead, load_records};
    use ringd_disk::disk::Disk;
    use ringd_disk::memory::MemoryDisk;
    use ringd_reactor::serve::{ReactorThreadOptions, ServeCore};
    use ringd_rpc::grpc::Code;
    use ringd_state_machine::mvcc::window::EventWindow;
    use ringd_state_machine::state::SKIP_SECRETS;
    use ringd_storage::pages::{
        CheckpointInput, CompressionOptions, KeyVersionScan, KeyVersionToStore, Options, PageStore,
        StateMachineMetadata,
    };
    use std::ops::ControlFlow;
    use std::path::{Path, PathBuf};
    use std::sync::mpsc;

    const BOUND: Duration = Duration::from_secs(20);

    /// A view whose only record is in the page file.
    fn stored_view() -> View {
        let mut disk = MemoryDisk::new();
        let mut store = PageStore::create(&mut disk, Path::new("/db"), Options::new(0..64, SKIP_SECRETS)).unwrap();
        let fields = StateMachineMetadata {
            revision: 2,
            ..Default::default()
        };
        let record = KeyVersionToStore {
            id: RecordId { main: 2, sub: 0 },
            key: "k".into(),
            create_revision: 2,
            version: 1,
            ..Default::default()
        };
        let mut cut = CheckpointInput::new(fields, 0);
        cut.records = Box::new(std::iter::once(record));
        store.run(&mut disk, cut).unwrap().unwrap();
        View {
            permissions: None,
            marker: None,
            role: Default::default(),
            freshness: Default::default(),
            promoted_at: 0,
            revision: 2,
            compact_revision: -1,
            applied_index: 1,
            term: 1,
            sole_voter: true,
            has_alarm: false,
            window: EventWindow::new(2).view(),
            pages: store.root().clone(),
        }
    }

    /// Reads the record from the page file at `path`. Returns the error's description and gRPC code.
    fn read_from(path: PathBuf) -> (String, Option<Code>) {
        let (sender, receiver) = mpsc::channel();
        let options = ReactorThreadOptions {
            name: "test".to_string(),
            ..ReactorThreadOptions::default()
        };
        let core = ServeCore::start(options, move || async move {
            let (file, _) = PageFileReader::open(&path).await.unwrap();
            let pages = PageReader::new(file, 1 << 20);
            let failure = pages.record(&stored_view(), Revision::new(2, 0)).await.err().unwrap();
            let description = match &failure {
                KeyValueReadError::Corrupt(text) => format!("corrupt: {text}"),
                KeyValueReadError::Disk(text) => format!("disk: {text}"),
                KeyValueReadError::Expired => "expired".to_string(),
            };
            if let KeyValueReadError::Corrupt(text) = &failure {
                assert_eq!(serve::next_corruption().await.1, *text);
            }
            let code = match TaskExit::from(failure) {
                TaskExit::Failed(status) => Some(status.code),
                TaskExit::CallClosed | TaskExit::HandedOver => None,
            };
            sender.send((description, code)).unwrap();
        })
        .unwrap();
        let found = receiver.recv_timeout(BOUND).unwrap();
        assert!(core.join(BOUND));
        found
    }

    /// A view whose records 2 to 301 are only in the page file, and that file.
    fn stored_history() -> (View, tempfile::NamedTempFile) {
        let mut disk = MemoryDisk::new();
        let options = Options {
            compression: CompressionOptions::enabled(false),
            ..Options::new(0..64, SKIP_SECRETS)
        };
        let mut store = PageStore::create(&mut disk, Path::new("/db"), options).unwrap();
        let record = |main| KeyVersionToStore {
            id: RecordId { main, sub: 0 },
            key: "k".into(),
            create_revision: 2,
            version: main - 1,
            value: vec![b'v'; 400].into(),
            ..Default::default()
        };
        let fields = StateMachineMetadata {
            revision: 301,
            ..Default::default()
        };
        let mut cut = CheckpointInput::new(fields, 0);
        cut.records = Box::new((2..=301).map(record));
        store.run(&mut disk, cut).unwrap().unwrap();
        let (bytes, length) = disk.read(store.file(), 0, 1 << 20).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), &bytes[..length]).unwrap();
        let view = View {
            revision: 301,
            window: EventWindow::new(301).view(),
            pages: store.root().clone(),
            ..stored_view()
        };
        (view, file)
    }

    #[test]
    fn read_ahead_loads_adjacent_leaves_while_the_cache_has_capacity() {
        let [with_capacity, without] = [1 << 20, 0].map(|cache_bytes| {
            on_history(cache_bytes, async |pages, view| {
                let take = |main| Records::resident(view).take_cached(pages, &[Revision::new(main, 0)], usize::MAX);
                while let Err(Obstacle::Miss(MissingPage { address, id })) = take(2) {
                    pages.load_with_read_ahead(view, &address, id).await.unwrap();
                }
                (2..=301).filter(|main| take(*main).is_ok()).count()
            })
        });
        assert!(without > 1, "one leaf holds several records");
        // The last leaf page that was read ahead may hold fewer records than the others.
        assert!(
            with_capacity > (API_READ_AHEAD_PAGES - 1) * without,
            "{with_capacity}, {without}"
        );
    }

    /// Runs `read` on a serve core, with a reader of [`stored_history`] whose cache has `cache_bytes`.
    fn on_history<T: Send + 'static>(
        cache_bytes: usize,
        read: impl AsyncFnOnce(&PageReader, &View) -> T + Send + 'static,
    ) -> T {
        let (view, file) = stored_history();
        let (sender, receiver) = mpsc::channel();
        let options = ReactorThreadOptions {
            name: "test".to_string(),
            ..ReactorThreadOptions::default()
        };
        let core = ServeCore::start(options, move || async move {
            let (reader, _) = PageFileReader::open(file.path()).await.unwrap();
            sender
                .send(read(&PageReader::new(reader, cache_bytes), &view).await)
                .unwrap();
        });
        let result = receiver.recv_timeout(BOUND).unwrap();
        assert!(core.unwrap().join(BOUND));
        result
    }

    #[test]
    fn a_scan_reads_ahead_and_ends_with_any_cache() {
        let waits = [1 << 20, 0].map(|cache_bytes| {
            on_history(cache_bytes, async |pages, view| {
                let mut scan = KeyVersionScan::new(RecordId::ZERO);
                let read_ahead = ScanReadAhead::default();
                let mut records = 0;
                let mut waits = 0;
                loop {
                    let count = |_: KeyVersionHeader<'_>| {
                        records += 1;
                        ControlFlow::Continue(())
                    };
                    let step = scan.step_heads(&view.pages, &mut pages.cache(), 1000, count);
                    let Err(failure) = step else { break };
                    let needed = pages.missing_page(failure).unwrap();
                    read_ahead.load(pages, view, &scan, &needed, false).await.unwrap();
                    waits += 1;
                }
                assert_eq!(records, 300);
                waits
            })
        });
        assert!(waits[0] * 2 < waits[1], "{waits:?}");
    }

    #[test]
    fn a_batch_of_records_waits_once_for_each_level_of_the_tree() {
        let waits = on_history(1 << 20, async |pages, view| {
            let revisions = (2..=301).rev().map(|main| Revision::new(main, 0));
            let mut waits = 0;
            while load_records(pages, view, revisions.clone(), true).await > 0 {
                waits += 1;
            }
            let revisions = Vec::from_iter(revisions);
            assert!(
                Records::resident(view)
                    .take_cached(pages, &revisions, usize::MAX)
                    .is_ok()
            );
            waits
        });
        assert_eq!(waits, 2);
    }

    #[test]
    fn disk_read_error_is_internal_and_not_corruption() {
        // Reading an unmapped address of this process fails with EIO.
        let (description, code) = read_from("/proc/self/mem".into());
        assert!(description.starts_with("disk: read /proc/self/mem: "), "{description}");
        assert!(description.contains("(os error 5), at byte offset "), "{description}");
        assert_eq!(code, Some(Code::Internal));
    }

    #[test]
    fn corruption_error_names_file_page_and_offset() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(1 << 20).unwrap();
        let (description, code) = read_from(file.path().into());
        let begin = format!("corrupt: page file {}: page ", file.path().display());
        assert!(
            description.starts_with(&begin) && description.contains(" at byte offset "),
            "{description}"
        );
        assert_eq!(code, Some(Code::DataLoss));
    }
}
