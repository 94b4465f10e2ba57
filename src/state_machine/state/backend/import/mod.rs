//! Imports an etcd database file into a new page file.
//!
//! The source is read in order and never modified. Every key-value pair is validated and written to the page store, in
//! checkpoints of bounded size. Intermediate commits have applied index 0. The final commit has the real one and is
//! written twice, so that both meta pages refer to the complete store. The page file has a temporary name. It is
//! durable once [`EtcdDbImportProgress::Done`] is returned, and the caller then renames it (safety rule 9).
//!
//! Each step blocks while it reads and writes a batch, so this must not run in the log core.

mod dictionary_scan;
mod sender;

use super::names;
use super::row::{ConfState, Row};
use crate::auth::{ROOT, stored_key};
use crate::limits::standby::STANDBY_NUMBER_MAX;
use crate::limits::{IMPORT_BATCH_BYTES, IMPORT_SKIPPED_MAX, RESTORE_REVISION_MAX};
use crate::mvcc::marker::is_marker;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::state::SKIP_SECRETS;
use crate::state::members::{Member, RecordedSupport, parse_version};
use crate::state::prefix_quotas::{decode_growth, decode_quotas};
use crate::state::standby::{StandbyTracker, decode_standby};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message;
use ringd_config::assembly::RestoredRevision;
use ringd_disk::crc::{crc32c, crc32c_append};
use ringd_disk::disk::{Disk, DiskError, OpenMode, Operation};
use ringd_disk::memory::MemoryDisk;
use ringd_proto::ringdpb::{Fence, StandbyState};
use ringd_storage::bbolt::{self, Bucket, Cursor, DiskFile, ReadError, ValueOrBucket};
use ringd_storage::limits::pages::{KEY_MAX_BYTES, MEMBERSHIP_MAX_BYTES, OPERATIONS, VALUE_MAX_BYTES};
use ringd_storage::pages::{
    CheckpointAbortReason, CheckpointInput, FatalStoreError, KeyVersionToStore, Options, PageStore, RecordId, Records,
    StateMachineMetadata, TreeId, TreeUpdates,
};
use std::collections::BTreeMap;
use std::path::Path;

/// The newest supported storage version, as (major, minor).
const MAX_STORAGE_VERSION: (u32, u32) = (3, 7);

/// Why an import failed. The page file is then unusable; the database file is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum EtcdDbImportError {
    /// An I/O error on the etcd database file or the page file.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The database file is corrupt or unreadable.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The page store failed.
    #[error(transparent)]
    Store(#[from] FatalStoreError),
    /// There is not enough space for the page file.
    #[error("failed to import {file}: {source}")]
    NoSpace {
        /// The database file.
        file: String,
        /// Why the checkpoint was aborted.
        source: CheckpointAbortReason,
    },
    /// The file is a bbolt database, but not etcd's.
    #[error("{file} is not an etcd database: it has no bucket {}", bucket.escape_ascii())]
    NotEtcd {
        /// The database file.
        file: String,
        /// The required bucket that is missing.
        bucket: &'static [u8],
    },
    /// The file cannot be restored into the requested new cluster.
    #[error("cannot restore {file} into this cluster: {reason}")]
    NewCluster {
        /// The database file.
        file: String,
        reason: &'static str,
    },
    /// An invalid or unsupported key-value pair.
    #[error("{file}: bucket {} has {reason} under key {}", bucket.escape_ascii(), key.escape_ascii())]
    Row {
        /// The database file.
        file: String,
        bucket: Vec<u8>,
        key: Vec<u8>,
        reason: &'static str,
    },
}

/// The result of one step of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EtcdDbImportProgress {
    /// The import continues. Holds the number of MVCC records imported so far.
    More(u64),
    /// The page file is complete and durable.
    Done(EtcdDbImportSummary),
}

/// A summary of a finished import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdDbImportSummary {
    /// The fields of the page file's commit: revision, compact revision, applied index, term and membership.
    pub fields: StateMachineMetadata,
    /// The number of records imported from the `key` bucket.
    pub records: u64,
    /// The number of key-value pairs imported from buckets other than `key`.
    pub rows: u64,
    /// The bucket and key of the first few unknown key-value pairs, which the import skipped.
    pub skipped: Vec<String>,
    /// Whether the page file has quotas by prefix.
    pub has_quotas: bool,
    /// After a restore: a digest of the data and of the choice of the revision, whatever file they were read from.
    pub digest: u64,
}

/// An in-progress import of an etcd database file into a page file.
pub struct EtcdDbImporter {
    file: bbolt::File,
    source: DiskFile,
    /// The buckets not read yet.
    buckets: std::vec::IntoIter<(Vec<u8>, Bucket)>,
    /// The bucket that is being read.
    current: Option<(Vec<u8>, Cursor)>,
    builder: PageFileBuilder,
}

/// Builds a page file from the key-value pairs of etcd's buckets, wherever they are read from.
pub struct PageFileBuilder {
    /// The name of the imported file, for error messages.
    name: String,
    store: PageStore,
    metadata: ImportedStoreMetadata,
    batch: EtcdDbImportBatch,
}

/// Validates the pairs of the `key` bucket, in order.
#[derive(Debug, Default)]
pub struct KeyBucketDecoder {
    last: RecordId,
    records: u64,
    /// The newest bump marker.
    marker: Option<Revision>,
}

/// Metadata collected from etcd's key-value pairs, and the import's options.
#[derive(Debug, Default)]
struct ImportedStoreMetadata {
    decoder: KeyBucketDecoder,
    index: u64,
    term: u64,
    membership: Bytes,
    scheduled: Option<i64>,
    finished: Option<i64>,
    rows: u64,
    skipped: Vec<String>,
    /// Whether the caller provides the members and the log position, in which case the source's are ignored.
    replaces_membership: bool,
    /// The revision at which a restored backup continues.
    restored_revision: Option<RestoredRevision>,
    /// The members of the new cluster, if a backup is being restored.
    new_members: Option<Vec<Member>>,
    /// The password that replaces root's, hashed as in a log entry.
    root_password_hash: Option<String>,
    /// The stored quotas by prefix.
    quotas: Option<Bytes>,
    /// Whether the members' records show that the quotas are in force. etcd keeps their row, but not that mark.
    enforces_quotas: bool,
    /// The stored state of a standby cluster or of fences, and the revision that a standby cluster has reached.
    standby: Option<(Bytes, i64)>,
    /// Whether the members' records show that the stored state of a standby cluster or of fences is in force.
    enforces_standby: bool,
    /// The sum of the checksums of the restored pairs, which does not depend on the order of the buckets.
    digest: u64,
}

/// The imported MVCC records and metadata that are buffered until the next checkpoint writes them.
#[derive(Default)]
struct EtcdDbImportBatch {
    records: Vec<KeyVersionToStore>,
    trees: BTreeMap<TreeId, TreeUpdates>,
    bytes: usize,
}

impl EtcdDbImporter {
    /// Opens a database file and creates an empty page file, replacing any existing one.
    pub fn new(
        disk: &mut dyn Disk,
        database: &Path,
        pages: &Path,
        options: Options,
    ) -> Result<EtcdDbImporter, EtcdDbImportError> {
        EtcdDbImporter::with_builder(disk, database, |disk| {
            PageFileBuilder::new(disk, database, pages, options)
        })
    }

    /// Fails if the contents of `database` would fail its restore into a new cluster of `members`. It writes nothing to
    /// `disk`, and keeps no key-value pair.
    pub fn rehearse_restore(
        disk: &mut dyn Disk,
        database: &Path,
        members: &[Member],
        revision: RestoredRevision,
    ) -> Result<(), EtcdDbImportError> {
        let scratch = &mut MemoryDisk::new();
        let options = Options::new(0..OPERATIONS as u64, SKIP_SECRETS);
        let builder = PageFileBuilder::new(scratch, database, Path::new("/db"), options);
        let mut import = EtcdDbImporter::with_builder(disk, database, |_| builder)?;
        let validated = import.bootstrap_cluster(members, revision).and_then(|()| {
            while import.read(disk)? {
                import.builder.batch = EtcdDbImportBatch::default();
            }
            import.builder.finish(scratch).map(drop)
        });
        let file = import.source.file();
        disk.call(Operation::Close { file })?;
        validated
    }

    /// Calls `create` only if `database` is etcd's.
    fn with_builder(
        disk: &mut dyn Disk,
        database: &Path,
        create: impl FnOnce(&mut dyn Disk) -> Result<PageFileBuilder, EtcdDbImportError>,
    ) -> Result<EtcdDbImporter, EtcdDbImportError> {
        let (file, length) = disk.open(database, OpenMode::ReadOnly)?;
        let mut source = DiskFile::new(file, length);
        match EtcdDbImporter::open(disk, &mut source, database, create) {
            Ok((file, builder, buckets)) => Ok(EtcdDbImporter {
                file,
                source,
                buckets: buckets.into_iter(),
                current: None,
                builder,
            }),
            Err(error) => {
                disk.call(Operation::Close { file })?;
                Err(error)
            }
        }
    }

    #[allow(clippy::type_complexity)]
    fn open(
        disk: &mut dyn Disk,
        source: &mut DiskFile,
        database: &Path,
        create: impl FnOnce(&mut dyn Disk) -> Result<PageFileBuilder, EtcdDbImportError>,
    ) -> Result<(bbolt::File, PageFileBuilder, Vec<(Vec<u8>, Bucket)>), EtcdDbImportError> {
        let name = database.display().to_string();
        let file = bbolt::File::open(&mut source.on(disk), &name)?;
        let mut cursor = file.cursor(&file.root());
        let mut buckets = BTreeMap::new();
        while let Some(element) = cursor.next(&mut source.on(disk))? {
            if let ValueOrBucket::Bucket(bucket) = element.content {
                let known = names::BUCKETS.into_iter().find(|name| *name == element.key);
                known.map(|name| buckets.insert(name, bucket));
            }
        }
        for bucket in [names::KEY, names::META] {
            if !buckets.contains_key(bucket) {
                return Err(EtcdDbImportError::NotEtcd { file: name, bucket });
            }
        }
        let mut buckets: Vec<_> = buckets
            .into_iter()
            .map(|(name, bucket)| (name.to_vec(), bucket))
            .collect();
        // Read the `meta` bucket first, because it can reject the file early, and the large `key` bucket last.
        buckets.sort_by_key(|(name, _)| (name == names::KEY, name != names::META));
        Ok((file, create(disk)?, buckets))
    }

    /// See [`PageFileBuilder::bootstrap_cluster`].
    pub fn bootstrap_cluster(
        &mut self,
        members: &[Member],
        revision: RestoredRevision,
    ) -> Result<(), EtcdDbImportError> {
        self.builder.bootstrap_cluster(members, revision)
    }

    /// Gives root this password, hashed as in a log entry. Call it before the first step.
    pub fn replace_root_password(&mut self, hash: &str) {
        self.builder.metadata.root_password_hash = Some(hash.to_string());
    }

    /// Imports one batch. Must not be called again after [`EtcdDbImportProgress::Done`] or an error.
    pub fn step(&mut self, disk: &mut dyn Disk) -> Result<EtcdDbImportProgress, EtcdDbImportError> {
        while !self.builder.is_full() {
            if !self.read(disk)? {
                let imported = self.builder.finish(disk)?;
                let file = self.source.file();
                disk.call(Operation::Close { file })?;
                return Ok(EtcdDbImportProgress::Done(imported));
            }
        }
        self.builder.flush(disk)?;
        Ok(EtcdDbImportProgress::More(self.builder.metadata.decoder.records))
    }

    /// Aborts the import: closes both files and removes the page file.
    pub fn abandon(self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        let store = &self.builder.store;
        for file in [self.source.file(), store.file()] {
            disk.call(Operation::Close { file })?;
        }
        let path = store.path().to_path_buf();
        disk.call(Operation::Remove { path }).map(|_| ())
    }

    fn choose_dictionaries(&mut self, disk: &mut dyn Disk, records: &Bucket) -> Result<(), ReadError> {
        self.builder.choose_dictionaries(|visit| {
            let mut cursor = self.file.cursor(records);
            while let Some(element) = cursor.next(&mut self.source.on(disk))? {
                if let ValueOrBucket::Value(value) = element.content {
                    visit(value);
                }
            }
            Ok(())
        })
    }

    /// Imports the next key-value pair. Returns false at the end of the database file.
    fn read(&mut self, disk: &mut dyn Disk) -> Result<bool, EtcdDbImportError> {
        loop {
            let Some((bucket, cursor)) = &mut self.current else {
                let Some((name, bucket)) = self.buckets.next() else {
                    return Ok(false);
                };
                if name == names::KEY {
                    self.choose_dictionaries(disk, &bucket)?;
                }
                self.current = Some((name, self.file.cursor(&bucket)));
                continue;
            };
            let Some(element) = cursor.next(&mut self.source.on(disk))? else {
                self.current = None;
                continue;
            };
            let builder = &mut self.builder;
            let taken = match element.content {
                ValueOrBucket::Bucket(_) => Err("a nested bucket"),
                ValueOrBucket::Value(value) => builder.batch.take(&mut builder.metadata, bucket, element.key, value),
            };
            taken.map_err(|reason| builder.bad_pair(bucket, element.key, reason))?;
            return Ok(true);
        }
    }
}

impl PageFileBuilder {
    /// Creates an empty page file, replacing any existing one, into which the file `source` will be imported.
    pub fn new(disk: &mut dyn Disk, source: &Path, pages: &Path, options: Options) -> Result<Self, EtcdDbImportError> {
        Ok(PageFileBuilder {
            name: source.display().to_string(),
            store: PageStore::create(disk, pages, options)?,
            metadata: ImportedStoreMetadata::default(),
            batch: EtcdDbImportBatch::default(),
        })
    }

    /// Makes this the store of a new cluster, like `etcdutl snapshot restore`. Call it before the first `put`.
    /// `members` replace the old members, and their configuration changes are the first log entries.
    pub fn bootstrap_cluster(
        &mut self,
        members: &[Member],
        revision: RestoredRevision,
    ) -> Result<(), EtcdDbImportError> {
        let mut voters: Vec<u64> = members.iter().map(|member| member.id).collect();
        voters.sort_unstable();
        let conf_state = ConfState {
            voters,
            ..Default::default()
        };
        self.metadata.membership = membership(&conf_state).map_err(|reason| self.new_cluster_error(reason))?;
        (self.metadata.index, self.metadata.term) = (members.len() as u64, 1);
        self.metadata.replaces_membership = true;
        self.metadata.restored_revision = Some(revision);
        self.metadata.new_members = Some(members.to_vec());
        Ok(())
    }

    /// Overrides the imported database's members, applied index, term and raft membership. Call it before the first
    /// `put`.
    pub fn set_membership(
        &mut self,
        rows: impl Iterator<Item = Row>,
        (index, term): (u64, u64),
        membership: Bytes,
    ) -> Result<(), EtcdDbImportError> {
        if membership.len() > MEMBERSHIP_MAX_BYTES {
            return Err(self.new_cluster_error("it has too many members"));
        }
        (self.metadata.index, self.metadata.term) = (index, term);
        (self.metadata.membership, self.metadata.replaces_membership) = (membership, true);
        for row in rows {
            self.metadata.note_features(&row);
            self.batch.put(TreeId::Members, &row);
        }
        Ok(())
    }

    /// Chooses the compression dictionaries; call it before the first record is added. `read_values` must pass each
    /// value of the `key` bucket to its argument, and may be called several times.
    pub fn choose_dictionaries<E>(
        &mut self,
        read_values: impl FnMut(&mut dyn FnMut(&[u8])) -> Result<(), E>,
    ) -> Result<(), E> {
        if let Some(scan) = self.store.dictionary_scan() {
            self.store.use_dictionary_scan(dictionary_scan::run(scan, read_values)?);
        }
        Ok(())
    }

    /// Like [`Self::choose_dictionaries`], on up to `threads` threads, each of which calls `read_values`.
    pub fn choose_dictionaries_on_threads<E: Send>(
        &mut self,
        threads: usize,
        read_values: impl Fn(&mut dyn FnMut(&[u8])) -> Result<(), E> + Sync,
    ) -> Result<(), E> {
        if let Some(scan) = self.store.dictionary_scan() {
            self.store
                .use_dictionary_scan(dictionary_scan::run_on_threads(scan, threads, &read_values)?);
        }
        Ok(())
    }

    /// Writes all MVCC records in one checkpoint, as they arrive from a [`KeyBucketDecoder`] that runs elsewhere. Pass
    /// that decoder to [`PageFileBuilder::end_records`] afterwards.
    pub fn put_records(&mut self, disk: &mut dyn Disk, records: Records) -> Result<(), EtcdDbImportError> {
        let mut cut = CheckpointInput::new(self.intermediate_fields(), 0);
        cut.records = records;
        self.run(disk, cut)
    }

    /// Takes the last revision and the number of MVCC records from the decoder that fed [`Self::put_records`].
    pub fn end_records(&mut self, decoder: KeyBucketDecoder) {
        self.metadata.decoder = decoder;
    }

    fn new_cluster_error(&self, reason: &'static str) -> EtcdDbImportError {
        let file = self.name.clone();
        EtcdDbImportError::NewCluster { file, reason }
    }

    /// Applies `--bump-revision`, after all key-value pairs have been imported.
    fn bump_revision(&mut self) -> Result<(), EtcdDbImportError> {
        let Some(RestoredRevision::BumpedBy(bump @ 1..)) = self.metadata.restored_revision else {
            return Ok(());
        };
        // etcdutl counts from the last record, or from 0, and the members that it restores must get the same revision.
        // The last record can be far below the compact revision, though, and then etcdutl bumps nothing.
        let last = self.metadata.decoder.last.main;
        let compact_revision = self.fields().compact_revision;
        let mut revision = last.saturating_add(bump);
        if revision <= compact_revision {
            revision = compact_revision.saturating_add(bump);
        }
        if revision > RESTORE_REVISION_MAX {
            return Err(self.new_cluster_error("the bumped revision is too large"));
        }
        self.metadata.decoder.marker = Some(Revision::new(revision, 0));
        self.metadata.scheduled = Some(revision);
        self.batch.put(TreeId::Meta, &Row::ScheduledCompaction(revision));
        Ok(())
    }

    /// Stores the quotas, after all key-value pairs have been imported. Returns false if none are in force.
    fn keep_quotas(&mut self) -> bool {
        let Some(quotas) = self.metadata.quotas.take().filter(|_| self.metadata.enforces_quotas) else {
            return false;
        };
        self.metadata.add_to_digest(names::QUOTAS, &quotas);
        let meta = self.batch.trees.entry(TreeId::Meta).or_default();
        meta.insert(names::QUOTAS.to_vec(), Some(quotas));
        true
    }

    /// Stores the recovery fence if the new cluster is to raise its revision itself. Returns whether it is.
    fn fence_for_recovery(&mut self) -> Result<bool, EtcdDbImportError> {
        if self.metadata.restored_revision != Some(RestoredRevision::AboveSeen) {
            return Ok(false);
        }
        let revision = self.fields().revision;
        if revision > STANDBY_NUMBER_MAX / 2 {
            return Err(self.new_cluster_error("its revision is too large to be raised; use --keep-revisions"));
        }
        let state = StandbyState {
            epoch: self.metadata.index,
            fences: vec![Fence {
                destination_id: StandbyTracker::RECOVERY_DESTINATION,
                prefixes: Vec::new(),
                revision,
            }],
            ..Default::default()
        };
        self.batch.insert(TreeId::Meta, names::STANDBY, &state.encode_to_vec());
        Ok(true)
    }

    /// Adds a key-value pair of etcd's `bucket`. Pairs of the `key` bucket must come in revision order.
    pub fn put(
        &mut self,
        disk: &mut dyn Disk,
        bucket: &[u8],
        key: &[u8],
        value: &[u8],
    ) -> Result<(), EtcdDbImportError> {
        let taken = self.batch.take(&mut self.metadata, bucket, key, value);
        taken.map_err(|reason| self.bad_pair(bucket, key, reason))?;
        if self.is_full() {
            self.flush(disk)?;
        }
        Ok(())
    }

    /// Makes the imported store durable and closes the page file.
    pub fn finish(&mut self, disk: &mut dyn Disk) -> Result<EtcdDbImportSummary, EtcdDbImportError> {
        self.bump_revision()?;
        let has_quotas = self.keep_quotas();
        let is_fenced = self.fence_for_recovery()?;
        for member in self.metadata.new_members.iter().flatten() {
            let member = Member {
                quotas: has_quotas.then_some(RecordedSupport::Unknown),
                standby_cluster: is_fenced.then_some(RecordedSupport::Unknown),
                ..member.clone()
            };
            self.batch.put(TreeId::Members, &Row::Member(member));
        }
        let compact_revision = self.fields().compact_revision.to_be_bytes();
        self.metadata.add_to_digest(&[is_fenced.into()], &compact_revision);
        if let Some((state, _)) = self.metadata.kept_standby() {
            self.batch.insert(TreeId::Meta, names::STANDBY, state);
        }
        if let Some(marker) = self.metadata.decoder.marker {
            let (bytes, length) = marker.to_bytes(false);
            let meta = self.batch.trees.entry(TreeId::Meta).or_default();
            meta.insert(
                names::BUMP_MARKER.to_vec(),
                Some(Bytes::copy_from_slice(&bytes[..length])),
            );
        }
        self.commit(disk, self.fields())?;
        // Commit again, so that both meta pages refer to the complete store.
        self.commit(disk, self.fields())?;
        let file = self.store.file();
        disk.call(Operation::Close { file })?;
        Ok(EtcdDbImportSummary {
            fields: self.fields(),
            records: self.metadata.decoder.records,
            rows: self.metadata.rows,
            skipped: std::mem::take(&mut self.metadata.skipped),
            has_quotas,
            digest: self.metadata.digest,
        })
    }

    fn bad_pair(&self, bucket: &[u8], key: &[u8], reason: &'static str) -> EtcdDbImportError {
        EtcdDbImportError::Row {
            file: self.name.clone(),
            bucket: bucket.to_vec(),
            key: key.to_vec(),
            reason,
        }
    }

    fn is_full(&self) -> bool {
        self.batch.bytes >= IMPORT_BATCH_BYTES
    }

    fn flush(&mut self, disk: &mut dyn Disk) -> Result<(), EtcdDbImportError> {
        self.commit(disk, self.intermediate_fields())
    }

    fn intermediate_fields(&self) -> StateMachineMetadata {
        StateMachineMetadata {
            revision: self.metadata.decoder.last.main,
            compact_revision: -1,
            ..Default::default()
        }
    }

    fn fields(&self) -> StateMachineMetadata {
        let metadata = &self.metadata;
        let compact_revision = metadata.scheduled.max(metadata.finished).unwrap_or(-1);
        // The revision of a standby cluster for some prefixes is usually above that of its last record.
        let reached = metadata.kept_standby().map_or(1, |(_, revision)| *revision);
        StateMachineMetadata {
            revision: metadata.decoder.last.main.max(compact_revision).max(reached),
            compact_revision,
            applied_index: metadata.index,
            term: metadata.term,
            membership: metadata.membership.clone(),
        }
    }

    fn commit(&mut self, disk: &mut dyn Disk, fields: StateMachineMetadata) -> Result<(), EtcdDbImportError> {
        let EtcdDbImportBatch { records, trees, .. } = std::mem::take(&mut self.batch);
        let mut cut = CheckpointInput::new(fields, 0);
        cut.records = Box::new(records.into_iter());
        cut.trees = trees;
        self.run(disk, cut)
    }

    fn run(&mut self, disk: &mut dyn Disk, cut: CheckpointInput) -> Result<(), EtcdDbImportError> {
        let result = self.store.run(disk, cut)?;
        let no_space = |source| EtcdDbImportError::NoSpace {
            file: self.name.clone(),
            source,
        };
        result.map(|_| ()).map_err(no_space)
    }
}

impl EtcdDbImportBatch {
    /// Adds a bucket entry that does not come from the source file.
    fn put(&mut self, tree: TreeId, row: &Row) {
        let (_, key, value) = row.encode();
        self.trees.entry(tree).or_default().insert(key, Some(value.into()));
    }

    /// Validates a key-value pair of the imported file and adds it to the batch.
    fn take(
        &mut self,
        metadata: &mut ImportedStoreMetadata,
        bucket: &[u8],
        key: &[u8],
        value: &[u8],
    ) -> Result<(), &'static str> {
        if bucket == names::KEY {
            if let Some(record) = metadata.decoder.decode(key, value)? {
                metadata.add_to_digest(key, value);
                self.bytes += record.key.len() + record.value.len() + size_of::<KeyVersionToStore>();
                self.records.push(record);
            }
            return Ok(());
        }
        if bucket == names::CLUSTER && key == names::QUOTAS {
            decode_quotas(value)?;
            metadata.quotas = Some(Bytes::copy_from_slice(value));
            return Ok(());
        }
        if bucket == names::CLUSTER && key.starts_with(names::QUOTA_GROWTH) {
            decode_growth(key, value)?;
            // A restore resets every key's allowance. A continuous backup has these rows from before its later writes.
            if metadata.new_members.is_none() {
                self.insert(TreeId::Meta, key, value);
            }
            return Ok(());
        }
        if bucket == names::CLUSTER && key == names::STANDBY {
            let revision = decode_standby(value)?.source.map_or(1, |source| source.revision);
            metadata.standby = Some((Bytes::copy_from_slice(value), revision));
            return Ok(());
        }
        if bucket == names::CLUSTER && key.starts_with(names::STANDBY_PART) && key.len() <= KEY_MAX_BYTES {
            if metadata.new_members.is_none() {
                self.insert(TreeId::Meta, key, value);
            }
            return Ok(());
        }
        let Some(mut row) = Row::decode(bucket, key, value)? else {
            metadata.skip(bucket, key);
            return Ok(());
        };
        metadata.rows += 1;
        if let (Row::User(user), Some(hash)) = (&mut row, &metadata.root_password_hash)
            && key == ROOT.as_bytes()
        {
            user.password = STANDARD.decode(hash).map_err(|_| "an invalid new password")?.into();
            user.options = Some(Default::default());
            self.put(TreeId::Users, &row);
            return Ok(());
        }
        let Some(tree) = metadata.row(row)? else {
            return Ok(());
        };
        // The compact revision counts once, however far its compaction had come.
        if tree != TreeId::Meta || bucket == names::AUTH {
            metadata.add_to_digest(key, value);
        }
        match tree {
            TreeId::Users | TreeId::Roles => self.insert(tree, &stored_key(key), value),
            _ if key.len() > KEY_MAX_BYTES => return Err("a key that is too long for a page file"),
            _ => self.insert(tree, key, value),
        }
        Ok(())
    }

    fn insert(&mut self, tree: TreeId, key: &[u8], value: &[u8]) {
        self.bytes += 2 * key.len() + value.len();
        let value = Some(Bytes::copy_from_slice(value));
        self.trees.entry(tree).or_default().insert(key.to_vec(), value);
    }
}

impl ImportedStoreMetadata {
    /// Records any store metadata in an imported key-value pair. Returns the page store tree that stores the pair, or
    /// `None` if no tree does.
    fn row(&mut self, row: Row) -> Result<Option<TreeId>, &'static str> {
        let describes_old_cluster = matches!(
            row,
            Row::Member(_) | Row::RemovedMember(_) | Row::ConsistentIndex(_) | Row::Term(_) | Row::ConfState(_)
        );
        if self.new_members.is_some() || !self.replaces_membership {
            self.note_features(&row);
        }
        if self.replaces_membership && describes_old_cluster {
            return Ok(None);
        }
        Ok(Some(match row {
            Row::Lease(_) => TreeId::Leases,
            Row::Alarm(_) => TreeId::Alarms,
            Row::Member(_) | Row::RemovedMember(_) => TreeId::Members,
            Row::AuthRevision(_) | Row::AuthEnabled(_) | Row::ClusterVersion(_) | Row::Downgrade(_) => TreeId::Meta,
            Row::User(_) => TreeId::Users,
            Row::Role(_) => TreeId::Roles,
            Row::ScheduledCompaction(main) => {
                self.scheduled = Some(main);
                TreeId::Meta
            }
            Row::FinishedCompaction(main) => {
                self.finished = Some(main);
                TreeId::Meta
            }
            Row::ConsistentIndex(index) => {
                self.index = index;
                return Ok(None);
            }
            Row::Term(term) => {
                self.term = term;
                return Ok(None);
            }
            Row::ConfState(conf_state) => {
                self.membership = membership(&conf_state)?;
                return Ok(None);
            }
            Row::StorageVersion(version) => match parse_version(&version) {
                Some([major, minor, _]) if (major, minor) > MAX_STORAGE_VERSION => {
                    return Err("a storage version newer than 3.7 (downgrade it with etcdutl migrate)");
                }
                _ => return Ok(None),
            },
        }))
    }

    fn add_to_digest(&mut self, key: &[u8], value: &[u8]) {
        if self.new_members.is_some() {
            let of_key = crc32c(key);
            let of_pair = crc32c_append(of_key, value);
            self.digest = self.digest.wrapping_add(u64::from(of_key) << 32 | u64::from(of_pair));
        }
    }

    /// Notes the features that a member's record shows to be in force.
    fn note_features(&mut self, row: &Row) {
        if let Row::Member(member) = row {
            self.enforces_quotas |= member.quotas.is_some();
            self.enforces_standby |= member.standby_cluster.is_some();
        }
    }

    /// The state of a standby cluster or of fences, if the store keeps it. A restored backup has neither.
    fn kept_standby(&self) -> Option<&(Bytes, i64)> {
        (self.standby.as_ref()).filter(|_| self.enforces_standby && self.new_members.is_none())
    }

    fn skip(&mut self, bucket: &[u8], key: &[u8]) {
        if self.skipped.len() < IMPORT_SKIPPED_MAX {
            self.skipped
                .push(format!("{} {}", bucket.escape_ascii(), key.escape_ascii()));
        }
    }
}

impl KeyBucketDecoder {
    /// Decodes and validates an MVCC record, which must come after the previous one. `None` for a revision bump marker.
    pub fn decode(&mut self, key: &[u8], value: &[u8]) -> Result<Option<KeyVersionToStore>, &'static str> {
        let (revision, tombstone) = Revision::from_bytes(key).ok_or("a record whose key is not a revision")?;
        if !(1..=RESTORE_REVISION_MAX).contains(&revision.main) {
            return Err("a record with an out-of-range revision");
        }
        let id = RecordId::new(revision.main, revision.sub);
        if id <= self.last {
            return Err("a duplicate revision");
        }
        self.last = id;
        if is_marker(tombstone, value) {
            self.marker = Some(revision);
            return Ok(None);
        }
        let fields = KeyValueView::decode(value).ok_or("an invalid mvccpb.KeyValue")?;
        let is_consistent = match tombstone {
            true => {
                fields
                    == KeyValueView {
                        key: fields.key,
                        ..Default::default()
                    }
            }
            false => {
                fields.mod_revision == revision.main
                    && (1..=revision.main).contains(&fields.create_revision)
                    && fields.version >= 1
            }
        };
        if !is_consistent || fields.key.is_empty() || fields.value.len() > VALUE_MAX_BYTES {
            return Err("a record with inconsistent fields");
        }
        self.records += 1;
        Ok(Some(KeyVersionToStore {
            id,
            tombstone,
            key: Bytes::copy_from_slice(fields.key),
            create_revision: fields.create_revision,
            version: fields.version,
            lease: fields.lease,
            value: Bytes::copy_from_slice(fields.value),
        }))
    }
}

fn membership(conf_state: &ConfState) -> Result<Bytes, &'static str> {
    if conf_state.is_joint() {
        return Err("a joint consensus configuration, which is not supported");
    }
    if conf_state.voters.is_empty() {
        return Err("a membership without voters");
    }
    let bytes = conf_state.to_membership();
    match bytes.len() <= MEMBERSHIP_MAX_BYTES {
        true => Ok(bytes.into()),
        false => Err("a membership that is too long for a page file"),
    }
}
