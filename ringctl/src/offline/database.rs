//! Iterates over the key-value pairs of a database file: etcd's bbolt database, a backup, or ringd's own (the page
//! file).
//!
//! Both formats are presented as etcd's buckets, keys and values. Every page that is read is validated.

use super::directory::{DirectoryError, LockMode, lock};
use super::disk::ReadOnlyDisk;
use crate::progress::Progress;
use ringd::bbolt::{Bucket, DiskFile, File, ReadError, ValueOrBucket};
use ringd::io::buffer::ALIGNMENT;
use ringd::io::disk::{Disk, DiskError, OpenMode};
use ringd::limits::pages::OPERATIONS;
use ringd::mvcc::record::KeyValueView;
use ringd::mvcc::revision::Revision;
use ringd::mvcc::usage::KeyVersionSizes;
use ringd::pages::{
    FatalStoreError, KeyVersionScan, MetadataTreeScan, Options, PageCache, PageStore, ReadFailure, RecordId, Root,
    TreeId, TreeScanProgress, is_page_file,
};
use ringd::state::backend::{Row, names};
use std::error::Error;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The path of ringd's database file within a data directory.
const IN_DATA_DIRECTORY: &str = "member/snap/db.ringd";
/// The size of the page cache.
const CACHE_BYTES: usize = 16 << 20;
/// The number of key-value pairs visited per step when scanning ringd's database file.
const STEP: usize = 4096;

/// Why a database file can't be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file or its data directory can't be locked.
    #[error(transparent)]
    InUse(#[from] DirectoryError),
    /// The disk I/O threads can't be started.
    #[error("failed to initialize disk I/O: {0}")]
    System(#[from] io::Error),
    /// The file is a corrupt bbolt database, or not a database.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// ringd's database file can't be opened.
    #[error(transparent)]
    Store(#[from] FatalStoreError),
    /// A page of ringd's database file can't be read.
    #[error("{}: {failure}", path.display())]
    Page {
        /// The path of the database file.
        path: PathBuf,
        /// Why the page can't be read.
        failure: ReadFailure,
    },
    /// The caller's callback rejected a key-value pair.
    #[error("{}: bucket {}, key {}: {reason}", path.display(), bucket.escape_ascii(), key.escape_ascii())]
    Pair {
        /// The path of the database file.
        path: PathBuf,
        /// The bucket of the rejected pair.
        bucket: Vec<u8>,
        /// The key of the rejected pair.
        key: Vec<u8>,
        /// Why the caller's callback rejected the key-value pair.
        reason: String,
    },
}

/// A callback for each key and value. An error stops the iteration.
pub type PairVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), Box<dyn Error>>;

/// An open database file, locked so that no server can modify it.
pub struct Database {
    path: PathBuf,
    /// Whether to show a progress bar on a terminal.
    pub shows_progress: bool,
    disk: ReadOnlyDisk,
    kind: DatabaseFile,
    _lock: std::fs::File,
}

enum DatabaseFile {
    Etcd { file: File, source: DiskFile },
    Ringd(Box<PageStore>),
}

impl Database {
    /// Opens a file, waiting up to `timeout` for a server to release its lock.
    pub fn open(path: &Path, timeout: Duration) -> Result<Database, DatabaseError> {
        let mut disk = ReadOnlyDisk::open()?;
        let (id, length) = disk.open(path, OpenMode::ReadOnly)?;
        let (start, filled) = disk.read(id, 0, ALIGNMENT)?;
        let is_ringd_format = is_page_file(&start[..filled]);
        // etcd locks its database, ringd the whole data directory.
        let data_directory = path
            .ancestors()
            .nth(3)
            .filter(|_| is_ringd_format && path.ends_with(IN_DATA_DIRECTORY));
        let lock = match data_directory {
            Some(directory) if directory.as_os_str().is_empty() => lock(Path::new("."), LockMode::Shared, timeout)?,
            Some(directory) => lock(directory, LockMode::Shared, timeout)?,
            None => lock(path, LockMode::Shared, timeout)?,
        };
        let kind = if is_ringd_format {
            let options = Options::new(0..OPERATIONS as u64);
            DatabaseFile::Ringd(Box::new(PageStore::open(&mut disk, path, options)?))
        } else {
            let mut source = DiskFile::new(id, length);
            let file = File::open(&mut source.on(&mut disk), &path.display().to_string())?;
            DatabaseFile::Etcd { file, source }
        };
        Ok(Database {
            path: path.to_path_buf(),
            shows_progress: true,
            disk,
            kind,
            _lock: lock,
        })
    }

    /// The database's size in bytes, up to the end of its last page.
    pub fn length(&self) -> u64 {
        match &self.kind {
            DatabaseFile::Etcd { file, .. } => file.length(),
            DatabaseFile::Ringd(store) => store.size(),
        }
    }

    /// The size of ringd's database file without its free pages. `None` for etcd's format.
    pub fn length_in_use(&self) -> Option<u64> {
        match &self.kind {
            DatabaseFile::Etcd { .. } => None,
            DatabaseFile::Ringd(store) => Some(store.root().bytes_in_use()),
        }
    }

    /// Visits the main revision, key and sizes of each MVCC key version in revision order, as if every version were
    /// live. Large values in ringd's database file are not read.
    pub fn for_each_size(&mut self, visit: &mut dyn FnMut(i64, &[u8], KeyVersionSizes)) -> Result<(), DatabaseError> {
        let usage = |value_bytes, stored_value_bytes, tombstone: bool, version| KeyVersionSizes {
            value_bytes,
            stored_value_bytes,
            live_version: (!tombstone).then_some(version),
        };
        let DatabaseFile::Ringd(store) = &self.kind else {
            return self.for_each(names::KEY, &mut |key, value| {
                let (revision, tombstone) = Revision::from_bytes(key).ok_or("the key is not a valid revision")?;
                let record = KeyValueView::decode(value).ok_or("the value is not a valid mvccpb.KeyValue")?;
                let length = record.value.len();
                visit(
                    revision.main,
                    record.key,
                    usage(length, length, tombstone, record.version),
                );
                Ok(())
            });
        };
        let mut scan = KeyVersionScan::new(RecordId::ZERO);
        run_scan(store, &mut self.disk, |root, cache, _| {
            scan.step_heads(root, cache, STEP, |head| {
                let usage = usage(head.value_length, head.stored_length, head.tombstone, head.version);
                visit(head.id.main, head.key, usage);
                ControlFlow::Continue(())
            })
        })
    }

    /// The bucket names, in order.
    pub fn buckets(&mut self) -> Result<Vec<Vec<u8>>, DatabaseError> {
        match &mut self.kind {
            DatabaseFile::Etcd { file, source } => {
                let buckets = list_buckets(file, source, &mut self.disk)?;
                Ok(buckets.into_iter().map(|(name, _)| name).collect())
            }
            DatabaseFile::Ringd(_) => Ok(names::BUCKETS.map(<[u8]>::to_vec).to_vec()),
        }
    }

    /// The revision of the last compaction, finished or not; -1 if there was none.
    pub fn compact_revision(&mut self) -> Result<i64, DatabaseError> {
        let mut compacted = -1;
        self.for_each(names::META, &mut |key, value| {
            if let Some(Row::ScheduledCompaction(main) | Row::FinishedCompaction(main)) =
                Row::decode(names::META, key, value)?
            {
                compacted = compacted.max(main);
            }
            Ok(())
        })?;
        Ok(compacted)
    }

    /// Visits a bucket's pairs in key order. A missing bucket is treated as empty.
    pub fn for_each(&mut self, bucket: &[u8], visit: PairVisitor<'_>) -> Result<(), DatabaseError> {
        let path = self.path.clone();
        if self.shows_progress {
            self.disk.set_progress(Progress::reading("reading", &path));
        }
        let mut rejected = None;
        let mut visit = |key: &[u8], value: &[u8]| match visit(key, value) {
            Ok(()) => ControlFlow::Continue(()),
            Err(reason) => {
                rejected = Some(DatabaseError::Pair {
                    path: path.clone(),
                    bucket: bucket.to_vec(),
                    key: key.to_vec(),
                    reason: reason.to_string(),
                });
                ControlFlow::Break(())
            }
        };
        match &mut self.kind {
            DatabaseFile::Etcd { file, source } => {
                let buckets = list_buckets(file, source, &mut self.disk)?;
                if let Some((_, found)) = buckets.iter().find(|(name, _)| name == bucket) {
                    let mut cursor = file.cursor(found);
                    while let Some(element) = cursor.next(&mut source.on(&mut self.disk))? {
                        if let ValueOrBucket::Value(value) = element.content
                            && visit(element.key, value).is_break()
                        {
                            break;
                        }
                    }
                }
            }
            DatabaseFile::Ringd(store) => walk(store, &mut self.disk, bucket, visit)?,
        }
        self.disk.set_progress(Progress::none());
        rejected.map_or(Ok(()), Err)
    }
}

/// The buckets of etcd's database.
fn list_buckets(
    file: &File,
    source: &mut DiskFile,
    disk: &mut ReadOnlyDisk,
) -> Result<Vec<(Vec<u8>, Bucket)>, ReadError> {
    let mut cursor = file.cursor(&file.root());
    let mut buckets = Vec::new();
    while let Some(element) = cursor.next(&mut source.on(disk))? {
        if let ValueOrBucket::Bucket(bucket) = element.content {
            buckets.push((element.key.to_vec(), bucket));
        }
    }
    Ok(buckets)
}

/// Visits the key-value pairs of ringd's database file that correspond to one of etcd's buckets.
fn walk(
    store: &PageStore,
    disk: &mut ReadOnlyDisk,
    bucket: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
) -> Result<(), DatabaseError> {
    if bucket == names::KEY {
        let mut scan = KeyVersionScan::new(RecordId::ZERO);
        let mut value = Vec::new();
        return run_scan(store, disk, |root, cache, is_stopped| {
            scan.step(root, cache, STEP, |record| {
                value.clear();
                KeyValueView::of_stored(&record).encode(&mut value);
                let (key, length) = Revision::new(record.id.main, record.id.sub).to_bytes(record.tombstone);
                let flow = visit(&key[..length], &value);
                *is_stopped = flow.is_break();
                flow
            })
        });
    }
    let mut scan = MetadataTreeScan::new(tree(bucket), b"");
    run_scan(store, disk, |root, cache, is_stopped| {
        scan.step(root, cache, STEP, |key, value| match belongs_to(bucket, key, value) {
            true => {
                let flow = visit(key, value);
                *is_stopped = flow.is_break();
                flow
            }
            false => ControlFlow::Continue(()),
        })
    })
}

/// Scans ringd's database file, reading uncached pages from disk, until the scan ends or its visitor stops it.
fn run_scan(
    store: &PageStore,
    disk: &mut ReadOnlyDisk,
    mut step: impl FnMut(&Root, &mut PageCache, &mut bool) -> Result<TreeScanProgress, ReadFailure>,
) -> Result<(), DatabaseError> {
    let page = |failure| DatabaseError::Page {
        path: store.path().to_path_buf(),
        failure,
    };
    let (root, mut cache) = (store.root(), PageCache::new(CACHE_BYTES));
    let mut is_stopped = false;
    while !is_stopped {
        match step(root, &mut cache, &mut is_stopped) {
            Ok(TreeScanProgress::End) => break,
            Ok(TreeScanProgress::More) => {}
            Err(ReadFailure::Missing(address)) => {
                let (buffer, filled) = disk.read(store.file(), address.offset(), address.length())?;
                let filled = filled.min(address.length());
                root.insert(&mut cache, &address, &buffer[..filled]).map_err(page)?;
            }
            Err(failure) => return Err(page(failure)),
        }
    }
    Ok(())
}

/// The B-tree in ringd's database file that holds the key-value pairs of one of etcd's buckets.
fn tree(bucket: &[u8]) -> TreeId {
    match bucket {
        names::ALARM => TreeId::Alarms,
        names::AUTH_ROLES => TreeId::Roles,
        names::AUTH_USERS => TreeId::Users,
        names::LEASE => TreeId::Leases,
        names::MEMBERS | names::MEMBERS_REMOVED => TreeId::Members,
        _ => TreeId::Meta,
    }
}

/// Whether a key-value pair belongs to etcd's `bucket`; several buckets share one B-tree in ringd's database file.
fn belongs_to(bucket: &[u8], key: &[u8], value: &[u8]) -> bool {
    let is_auth = [names::AUTH_ENABLED, names::AUTH_REVISION].contains(&key);
    let is_cluster = [names::CLUSTER_VERSION, names::DOWNGRADE].contains(&key);
    match bucket {
        names::MEMBERS => value != names::REMOVED,
        names::MEMBERS_REMOVED => value == names::REMOVED,
        names::AUTH => is_auth,
        names::CLUSTER => is_cluster,
        names::META => !is_auth && !is_cluster,
        _ => true,
    }
}
