//! Iterates over the key-value pairs of a database file: etcd's bbolt database, a backup, or ringd's page file.
//!
//! Both formats are presented as etcd's buckets, keys and values. Every page that is read is validated.

use super::directory::{DirectoryError, check_role, check_states};
use super::disk::ReadOnlyDisk;
use super::ringd_buckets::{BucketError, RingdBuckets};
use super::source::Source;
use super::{input, replay};
use bytes::Bytes;
use ringctl_output::progress::Progress;
use ringctl_output::stderr_line;
use ringd_disk::disk::{Disk, DiskError, OpenMode};
use ringd_proto::ringdpb::StandbyState;
use ringd_state_machine::mvcc::marker::is_marker;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::usage::KeyVersionSizes;
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state::backend::{Row, names};
use ringd_state_machine::state::standby::decode_standby;
use ringd_state_machine::state_table::{ClusterRole, Operation};
use ringd_storage::bbolt::{Bucket, DiskFile, File, FileByteSource, ReadError, ValueOrBucket};
use ringd_storage::limits::pages::OPERATIONS;
use ringd_storage::pages::{FatalStoreError, Options, PageStore};
use std::error::Error;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Why a database file can't be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file or its data directory can't be locked, or is in a state that refuses the command.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The disk I/O threads can't be started.
    #[error("failed to initialize disk I/O: {0}")]
    System(#[from] io::Error),
    /// The file is a corrupt bbolt database, or not a database.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The page file can't be opened.
    #[error(transparent)]
    Store(#[from] FatalStoreError),
    /// The page file can't be read.
    #[error(transparent)]
    Buckets(#[from] BucketError),
    /// The WAL's entries after the checkpoint can't be applied.
    #[error(
        "{problem}; to use the last checkpoint without the WAL, name a copy of {}, or pass --without-wal to `snapshot \
         restore`",
        pages.display()
    )]
    Replay {
        /// The path of the page file.
        pages: PathBuf,
        /// What is wrong with the WAL.
        problem: String,
    },
    /// The page file has never had a checkpoint.
    #[error(
        "{}: the page file holds no data: its member had just started, or was still joining or being repaired; use \
         another member's, or a later copy",
        .0.display()
    )]
    Empty(PathBuf),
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

/// Where a key and its value are in etcd's format. It is empty for a page file, whose records are found by revision.
#[derive(Clone, Copy, Default)]
pub struct PairPlace {
    pub offset: u64,
    pub length: usize,
}

/// An open database file, locked so that no server can modify it.
pub struct Database {
    path: PathBuf,
    /// Whether to show a progress bar on a terminal.
    pub shows_progress: bool,
    disk: ReadOnlyDisk,
    kind: DatabaseFile,
    /// For etcd's format, this is the database itself.
    lock: std::fs::File,
}

enum DatabaseFile {
    Etcd { file: File, source: DiskFile },
    Ringd(Box<RingdBuckets>),
}

impl Database {
    /// Opens the [`Source`] that `path` names, waiting up to `timeout` for a server to release its lock.
    pub fn open(path: &Path, operation: Operation, timeout: Duration) -> Result<Database, DatabaseError> {
        Database::open_source(&Source::of(path)?, operation, timeout)
    }

    /// Like [`Self::open`]. A [`Source::PageFile`] is read whatever the state of its member.
    pub fn open_source(source: &Source, operation: Operation, timeout: Duration) -> Result<Database, DatabaseError> {
        let (lock, path) = (source.lock(timeout)?, source.path());
        if let (Source::Member { .. }, Some(snap)) = (source, path.parent()) {
            check_states(snap, operation)?;
        }
        let mut disk = ReadOnlyDisk::open()?;
        let kind = if let Source::Bbolt(_) = source {
            let (id, length) = disk.open(path, OpenMode::ReadOnly)?;
            let mut source = DiskFile::new(id, length);
            let file = File::open(&mut source.on(&mut disk), &path.display().to_string())?;
            DatabaseFile::Etcd { file, source }
        } else {
            let store = PageStore::open(&mut disk, path, Options::new(0..OPERATIONS as u64, SKIP_SECRETS))?;
            disk.buffer_reads(store.file(), path)?;
            let mut later = None;
            if let Source::Member { wal: Some(wal), .. } = source {
                later = replay::changes(&store, &mut disk, wal).map_err(|error| DatabaseError::Replay {
                    pages: path.to_path_buf(),
                    problem: error.to_string(),
                })?;
            } else if let Source::Member { .. } = source {
                stderr_line!(
                    "Warning: member/wal has no WAL; using the last checkpoint in {}, which lacks recent writes \
                     unless the member was stopped cleanly",
                    path.display()
                );
            }
            let data = Box::new(RingdBuckets::new(store, later));
            // A command that every role allows must not fail on a corrupt page that it does not need.
            if !ClusterRole::ALL.iter().all(|role| role.allows(operation)) {
                check_role(data.role(&mut disk)?, operation)?;
            }
            DatabaseFile::Ringd(data)
        };
        Ok(Database {
            path: path.to_path_buf(),
            shows_progress: true,
            disk,
            kind,
            lock,
        })
    }

    /// Like [`Self::open`], for a command that takes the file for a backup, which an empty page file must not pass for.
    pub fn open_backup(path: &Path, operation: Operation, timeout: Duration) -> Result<Database, DatabaseError> {
        Database::open(path, operation, timeout)?.into_backup()
    }

    /// Fails for a page file that has never had a checkpoint.
    pub fn into_backup(self) -> Result<Database, DatabaseError> {
        match &self.kind {
            DatabaseFile::Ringd(data) if data.fields().applied_index == 0 => Err(DatabaseError::Empty(self.path)),
            _ => Ok(self),
        }
    }

    /// The revision of ringd's data. `None` for etcd's format, which does not store it.
    pub fn revision(&self) -> Option<i64> {
        match &self.kind {
            DatabaseFile::Etcd { .. } => None,
            DatabaseFile::Ringd(data) => Some(data.fields().revision.max(1)),
        }
    }

    /// The revision of ringd's data, or else that of the last stored version.
    pub(super) fn last_revision(&mut self) -> Result<i64, DatabaseError> {
        let mut last = self.revision().unwrap_or(1);
        let DatabaseFile::Etcd { file, .. } = &self.kind else {
            return Ok(last);
        };
        // This bypasses the disk's threads and read-ahead, which only slow a lookup down.
        let buckets = list_buckets(file, &mut self.lock)?;
        if let Some((_, bucket)) = buckets.iter().find(|(name, _)| name == names::KEY) {
            let mut cursor = file.cursor(bucket);
            cursor.skip_leaves_before(&[u8::MAX]);
            while let Some(element) = cursor.next(&mut self.lock)? {
                if let (ValueOrBucket::Value(_), Some((revision, _))) =
                    (element.content, Revision::from_bytes(element.key))
                {
                    last = last.max(revision.main);
                }
            }
        }
        Ok(last)
    }

    /// The value that was put at `revision`, whose pair was visited at `place`.
    pub(super) fn value(&mut self, revision: Revision, place: PairPlace) -> Result<Option<Bytes>, DatabaseError> {
        if let DatabaseFile::Ringd(data) = &mut self.kind {
            return Ok(data.value(&mut self.disk, revision)?.map(Bytes::from));
        }
        let mut pair = vec![0; place.length];
        self.lock.read_at(place.offset, &mut pair).map_err(|source| DiskError {
            operation: "read",
            path: self.path.clone(),
            source,
        })?;
        // The lock does not keep another program from overwriting the file.
        let (key, length) = revision.to_bytes(false);
        let pair = Bytes::from(pair);
        let record = pair.strip_prefix(&key[..length]).and_then(KeyValueView::decode);
        Ok(record.map(|record| pair.slice_ref(record.value)))
    }

    /// The database's size in bytes, up to the end of its last page.
    pub fn length(&self) -> u64 {
        match &self.kind {
            DatabaseFile::Etcd { file, .. } => file.length(),
            DatabaseFile::Ringd(data) => data.store.size(),
        }
    }

    /// The size of the page file without its free pages. `None` for etcd's format.
    pub fn length_in_use(&self) -> Option<u64> {
        match &self.kind {
            DatabaseFile::Etcd { .. } => None,
            DatabaseFile::Ringd(data) => Some(data.store.root().bytes_in_use()),
        }
    }

    /// Visits the main revision, key and sizes of each MVCC key version in revision order, as if every version were
    /// live. Large values in the page file are not read.
    pub(super) fn for_each_size(
        &mut self,
        visit: &mut dyn FnMut(i64, &[u8], KeyVersionSizes),
    ) -> Result<(), DatabaseError> {
        if let DatabaseFile::Ringd(data) = &self.kind
            && data.later.is_none()
        {
            self.disk
                .set_progress(Progress::reading("reading", &input::location(&self.path)));
            let visited = data.for_each_size(&mut self.disk, visit);
            self.disk.set_progress(Progress::none());
            return Ok(visited?);
        }
        self.for_each(names::KEY, &mut |key, value| {
            let (revision, tombstone) = Revision::from_bytes(key).ok_or("the key is not a valid revision")?;
            let record = KeyValueView::decode(value).ok_or("the value is not a valid mvccpb.KeyValue")?;
            let sizes = KeyVersionSizes {
                value_bytes: record.value.len(),
                stored_value_bytes: record.value.len(),
                live_version: (!tombstone).then_some(record.version),
            };
            if !is_marker(tombstone, value) {
                visit(revision.main, record.key, sizes);
            }
            Ok(())
        })
    }

    /// The bucket names, in order.
    pub fn buckets(&mut self) -> Result<Vec<Vec<u8>>, DatabaseError> {
        match &mut self.kind {
            DatabaseFile::Etcd { file, source } => {
                let buckets = list_buckets(file, &mut source.on(&mut self.disk))?;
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

    /// The cluster's source, if it was a standby cluster, and its fences. `None` also if they are unreadable.
    pub fn standby(&mut self) -> Option<StandbyState> {
        if let DatabaseFile::Ringd(data) = &self.kind {
            return decode_standby(&data.standby_row(&mut self.disk).ok()??).ok();
        }
        let mut state = None;
        let visited = self.for_each(names::CLUSTER, &mut |key, value| {
            if key == names::STANDBY {
                state = Some(decode_standby(value)?);
            }
            Ok(())
        });
        visited.ok().and(state)
    }

    /// Visits a bucket's pairs in key order. A missing bucket is treated as empty.
    pub fn for_each(&mut self, bucket: &[u8], visit: PairVisitor<'_>) -> Result<(), DatabaseError> {
        self.for_each_placed(bucket, |key, value, _| visit(key, value))
    }

    /// Like [`Self::for_each`], with the place of each pair.
    pub(super) fn for_each_placed(
        &mut self,
        bucket: &[u8],
        mut visit: impl FnMut(&[u8], &[u8], PairPlace) -> Result<(), Box<dyn Error>>,
    ) -> Result<(), DatabaseError> {
        let path = self.path.clone();
        if self.shows_progress {
            self.disk
                .set_progress(Progress::reading("reading", &input::location(&path)));
        }
        let mut rejected = None;
        let mut visit = |key: &[u8], value: &[u8], place| match visit(key, value, place) {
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
                let buckets = list_buckets(file, &mut source.on(&mut self.disk))?;
                if let Some((_, found)) = buckets.iter().find(|(name, _)| name == bucket) {
                    let mut cursor = file.cursor(found);
                    while let Some(element) = cursor.next(&mut source.on(&mut self.disk))? {
                        if let ValueOrBucket::Value(value) = element.content
                            && let (offset, length) = (element.offset, element.key.len() + value.len())
                            && visit(element.key, value, PairPlace { offset, length }).is_break()
                        {
                            break;
                        }
                    }
                }
            }
            DatabaseFile::Ringd(data) => data.for_each(&mut self.disk, bucket, |key, value| {
                visit(key, value, PairPlace::default())
            })?,
        }
        self.disk.set_progress(Progress::none());
        rejected.map_or(Ok(()), Err)
    }
}

/// The buckets of etcd's database.
fn list_buckets(file: &File, source: &mut dyn FileByteSource) -> Result<Vec<(Vec<u8>, Bucket)>, ReadError> {
    let mut cursor = file.cursor(&file.root());
    let mut buckets = Vec::new();
    while let Some(element) = cursor.next(source)? {
        if let ValueOrBucket::Bucket(bucket) = element.content {
            buckets.push((element.key.to_vec(), bucket));
        }
    }
    Ok(buckets)
}
