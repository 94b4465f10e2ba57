//! Exports a checkpoint of the page store as an etcd database file, in chunks.
//!
//! The checkpoint is scanned twice (safety rule 25): first without values, to compute the file's length, then with
//! values, to produce its bytes. Each step does bounded work and resumes where the last one stopped, so an export can
//! share a thread with other tasks. The export pins the checkpoint until it is dropped.
//!
//! The file holds the state as of the checkpoint's applied index, without the records that a compaction has removed
//! and no checkpoint has deleted yet. Some of a key's later ones may never have been stored, and etcd, which counts a
//! key's records at startup, would take a wrong version and create revision from the rest.

use super::names;
use super::row::{ConfState, Row, decode_marker};
use crate::auth::{ORDERED_NAME_BYTES, full_name};
use crate::limits::EXPORT_CHUNK_BYTES;
use crate::mvcc::marker::PendingMarker;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::removed::{RemovedRecords, RemovedRecordsCursor};
use crate::mvcc::revision::Revision;
use crate::state::members::parse_version;
use ringd_storage::bbolt::{FileLayout, FileSizingPass, WriteError, Writer};
use ringd_storage::pages::{
    BorrowedKeyVersion, KeyVersionHeader, KeyVersionScan, MetadataTreeScan, PageAddress, PageCache, ReadFailure,
    RecordId, Root, StateMachineMetadata, TreeId, TreeScanProgress,
};
use ringd_storage::remedy::REMEDY;
use std::ops::ControlFlow;

#[derive(Debug, thiserror::Error)]
pub enum EtcdDbExportError {
    /// A page read failed. If the page is only missing from the cache, load it and retry the step; any other failure
    /// ends the export.
    #[error(transparent)]
    Page(#[from] ReadFailure),
    /// The data does not fit the bbolt format.
    #[error("cannot export the store as an etcd database: {0}")]
    Write(#[from] WriteError),
    /// The raft membership or the bump marker in the page file's last checkpoint is invalid.
    #[error("the database file's last commit has {0}; {remedy}", remedy = REMEDY)]
    Metadata(&'static str),
    /// An earlier step of the export failed.
    #[error("the export to an etcd database already failed; start a new one")]
    Failed,
}

/// The result of one step of an export.
#[derive(Debug, PartialEq, Eq)]
pub enum EtcdDbExportProgress {
    /// The first pass, which measures the file, is in progress.
    Measuring,
    /// The export's first pass is complete. Holds the database file's length in bytes.
    Measured(u64),
    /// The next bytes of the exported file: at least [`EXPORT_CHUNK_BYTES`], except for the last chunk.
    Chunk(Vec<u8>),
    /// The export's second pass, which produces the file's bytes, is in progress, and no chunk is full yet.
    Writing,
    /// All bytes of the exported file have been returned.
    End,
}

/// The export's current pass over the store (measuring or writing), which receives the bucket entries.
#[derive(Debug)]
enum EtcdDbExportPass {
    MeasuringPass(FileSizingPass),
    Measured(FileLayout),
    Write(Writer),
    Done,
    Failed,
}

/// An in-progress export of a page store checkpoint as an etcd database file.
#[derive(Debug)]
pub struct EtcdDbExporter {
    root: Root,
    removed: RemovedRecordsCursor,
    pass: EtcdDbExportPass,
    position: BucketScanPosition,
    length: Option<u64>,
    /// A buffer that is reused to encode each MVCC record.
    buffer: Vec<u8>,
}

/// The scan position: a bucket and its remaining entries.
#[derive(Debug)]
struct BucketScanPosition {
    bucket: usize,
    /// The bucket's remaining entries; `None` until the bucket is started.
    rows: Option<UnexportedBucketRows>,
}

/// The entries of a bucket that are not exported yet.
#[derive(Debug)]
enum UnexportedBucketRows {
    /// A scan of a page store metadata tree, and the test for the keys and values that belong in the bucket.
    Tree(MetadataTreeScan, fn(&[u8], &[u8]) -> bool),
    /// A scan of users or roles, and those that wait to be sorted.
    Accounts(MetadataTreeScan, Vec<KeyValuePair>),
    Records(KeyVersionScan, PendingMarker),
    None,
}

/// A key-value pair of a bucket.
type KeyValuePair = (Vec<u8>, Vec<u8>);

const START: BucketScanPosition = BucketScanPosition { bucket: 0, rows: None };

impl EtcdDbExporter {
    /// Begins an export of the store as of the checkpoint `root`, without the records that are `removed`.
    pub fn new(root: Root, removed: RemovedRecords) -> EtcdDbExporter {
        EtcdDbExporter {
            root,
            removed: RemovedRecordsCursor::new(removed),
            pass: EtcdDbExportPass::MeasuringPass(FileSizingPass::new()),
            position: START,
            length: None,
            buffer: Vec::new(),
        }
    }

    pub fn root(&self) -> &Root {
        &self.root
    }

    /// The length of the file in bytes, when it is known.
    pub fn length(&self) -> Option<u64> {
        self.length
    }

    /// Processes up to `budget` records or bucket entries. The step can be retried after [`ReadFailure::Missing`];
    /// other errors are final.
    pub fn step(&mut self, cache: &mut PageCache, budget: usize) -> Result<EtcdDbExportProgress, EtcdDbExportError> {
        if let EtcdDbExportPass::Measured(plan) = &self.pass {
            (self.pass, self.position) = (EtcdDbExportPass::Write(Writer::new(plan.clone())), START);
        }
        match self.pass {
            EtcdDbExportPass::Done => return Ok(EtcdDbExportProgress::End),
            EtcdDbExportPass::Failed => return Err(EtcdDbExportError::Failed),
            _ => {}
        }
        if self.position.bucket < names::BUCKETS.len() {
            self.advance(cache, budget)?;
        }
        let is_end = self.position.bucket == names::BUCKETS.len();
        match std::mem::replace(&mut self.pass, EtcdDbExportPass::Failed) {
            EtcdDbExportPass::MeasuringPass(measure) if is_end => {
                let plan = measure.finish();
                let length = plan.length();
                self.length = Some(length);
                self.pass = EtcdDbExportPass::Measured(plan);
                Ok(EtcdDbExportProgress::Measured(length))
            }
            EtcdDbExportPass::Write(writer) if is_end => {
                let chunk = writer.finish()?;
                self.pass = EtcdDbExportPass::Done;
                Ok(EtcdDbExportProgress::Chunk(chunk))
            }
            EtcdDbExportPass::Write(mut writer) if writer.ready() >= EXPORT_CHUNK_BYTES => {
                let chunk = writer.take();
                self.pass = EtcdDbExportPass::Write(writer);
                Ok(EtcdDbExportProgress::Chunk(chunk))
            }
            pass => {
                let is_writing = matches!(pass, EtcdDbExportPass::Write(_));
                self.pass = pass;
                Ok(if is_writing {
                    EtcdDbExportProgress::Writing
                } else {
                    EtcdDbExportProgress::Measuring
                })
            }
        }
    }

    /// Up to `count` uncached pages that the next steps will read, so that they can be loaded together.
    pub fn read_ahead_pages(&self, cache: &mut PageCache, count: usize) -> Vec<PageAddress> {
        match &self.position.rows {
            Some(UnexportedBucketRows::Records(scan, _)) => scan.ahead(
                &self.root,
                cache,
                count,
                matches!(self.pass, EtcdDbExportPass::Write(_)),
            ),
            _ => Vec::new(),
        }
    }

    /// Processes entries of the current bucket, and moves to the next bucket after its last entry.
    fn advance(&mut self, cache: &mut PageCache, budget: usize) -> Result<(), EtcdDbExportError> {
        let name = names::BUCKETS[self.position.bucket];
        let Some(rows) = &mut self.position.rows else {
            return self.begin(cache, name);
        };
        let pass = &mut self.pass;
        let buffer = &mut self.buffer;
        let root = &self.root;
        let mut failed = None;
        let mut flow = |result: Result<bool, WriteError>| match result {
            Ok(true) => ControlFlow::Continue(()),
            Ok(false) => ControlFlow::Break(()),
            Err(error) => {
                failed = Some(error);
                ControlFlow::Break(())
            }
        };
        let scanned = match rows {
            UnexportedBucketRows::None => TreeScanProgress::End,
            UnexportedBucketRows::Tree(scan, belongs) => {
                scan.step(root, cache, budget, |key, value| match belongs(key, value) {
                    true => flow(pass.put(key, value)),
                    false => ControlFlow::Continue(()),
                })?
            }
            UnexportedBucketRows::Accounts(scan, held) => {
                let scanned = scan.step(root, cache, budget, |key, value| flow(pass.account(held, key, value)))?;
                if scanned == TreeScanProgress::End && failed.is_none() {
                    failed = pass.put_sorted(held).err();
                }
                scanned
            }
            UnexportedBucketRows::Records(scan, marker) => {
                let mut before = |id: RecordId| marker.take_before(Revision::new(id.main, id.sub));
                let mut is_removed = |id: RecordId| self.removed.contains(Revision::new(id.main, id.sub));
                let scanned = if matches!(pass, EtcdDbExportPass::MeasuringPass(_)) {
                    scan.step_heads(root, cache, budget, |head| match is_removed(head.id) {
                        true => ControlFlow::Continue(()),
                        false => flow(pass.marker(before(head.id)).and_then(|()| pass.measure(&head))),
                    })?
                } else {
                    scan.step(root, cache, budget, |record| match is_removed(record.id) {
                        true => ControlFlow::Continue(()),
                        false => flow((pass.marker(before(record.id))).and_then(|()| pass.record(&record, buffer))),
                    })?
                };
                if scanned == TreeScanProgress::End && failed.is_none() {
                    failed = pass.marker(marker.take_at_end()).err();
                }
                scanned
            }
        };
        if let Some(error) = failed {
            self.pass = EtcdDbExportPass::Failed;
            return Err(error.into());
        }
        if scanned == TreeScanProgress::End {
            self.position = BucketScanPosition {
                bucket: self.position.bucket + 1,
                rows: None,
            };
        }
        Ok(())
    }

    fn begin(&mut self, cache: &mut PageCache, name: &[u8]) -> Result<(), EtcdDbExportError> {
        // Reading a bucket's fixed keys (such as those of `meta`) may hit an uncached page and be retried, so read them
        // all before writing any.
        let mut get = |key: &[u8]| {
            let value = self.root.get(cache, TreeId::Meta, key);
            value.map(|value| value.map(|value| value.to_vec()))
        };
        let marker = if name == names::KEY {
            get(names::BUMP_MARKER)?
        } else {
            None
        };
        let marker = marker.map(|value| decode_marker(&value)).transpose();
        let marker = PendingMarker(marker.map_err(EtcdDbExportError::Metadata)?);
        let fixed = fixed_rows(name, self.root.fields(), get)?;
        self.pass.bucket(name)?;
        for (key, value) in fixed {
            self.pass.put(&key, &value)?;
        }
        let tree = |tree, belongs: fn(&[u8], &[u8]) -> bool| {
            UnexportedBucketRows::Tree(MetadataTreeScan::new(tree, b""), belongs)
        };
        let accounts = |tree| UnexportedBucketRows::Accounts(MetadataTreeScan::new(tree, b""), Vec::new());
        self.position.rows = Some(match name {
            names::ALARM => tree(TreeId::Alarms, |_, _| true),
            names::AUTH_ROLES => accounts(TreeId::Roles),
            names::AUTH_USERS => accounts(TreeId::Users),
            names::CLUSTER => tree(TreeId::Meta, |key, _| {
                key.starts_with(names::QUOTA_GROWTH) || key == names::STANDBY || key.starts_with(names::STANDBY_PART)
            }),
            names::KEY => UnexportedBucketRows::Records(KeyVersionScan::new(RecordId::ZERO), marker),
            names::LEASE => tree(TreeId::Leases, |_, _| true),
            names::MEMBERS => tree(TreeId::Members, |_, value| value != names::REMOVED),
            names::MEMBERS_REMOVED => tree(TreeId::Members, |_, value| value == names::REMOVED),
            _ => UnexportedBucketRows::None,
        });
        Ok(())
    }
}

/// The sorted entries of a bucket that has a fixed set of keys, such as `meta`; none for the other buckets. They come
/// from a commit's `fields` and from its `Meta` tree, which `get` reads.
pub fn fixed_rows(
    bucket: &[u8],
    fields: &StateMachineMetadata,
    mut get: impl FnMut(&[u8]) -> Result<Option<Vec<u8>>, ReadFailure>,
) -> Result<Vec<KeyValuePair>, EtcdDbExportError> {
    let stored: &[&[u8]] = match bucket {
        names::AUTH => &[names::AUTH_ENABLED, names::AUTH_REVISION],
        names::CLUSTER => &[names::CLUSTER_VERSION, names::DOWNGRADE, names::QUOTAS],
        names::META => &[names::FINISHED_COMPACTION, names::SCHEDULED_COMPACTION],
        _ => &[],
    };
    let mut rows = Vec::new();
    for key in stored {
        rows.extend(get(key)?.map(|value| (key.to_vec(), value)));
    }
    if bucket == names::AUTH && !rows.iter().any(|(key, _)| key == names::AUTH_REVISION) {
        // etcd's auth revision is 1 if auth was never enabled.
        let (_, key, value) = Row::AuthRevision(1).encode();
        rows.push((key, value));
    }
    if bucket == names::META {
        let mut add = |row: Row| {
            let (_, key, value) = row.encode();
            rows.push((key, value));
        };
        add(Row::ConsistentIndex(fields.applied_index));
        add(Row::Term(fields.term));
        if !fields.membership.is_empty() {
            let conf_state = ConfState::decode(&fields.membership).map_err(EtcdDbExportError::Metadata)?;
            add(Row::ConfState(conf_state));
        }
        let version = get(names::CLUSTER_VERSION)?;
        version.and_then(|version| storage_version(&version)).map(add);
        rows.sort_unstable();
    }
    Ok(rows)
}

/// The storage version that goes with a cluster version: 3.5 and earlier had none.
fn storage_version(cluster: &[u8]) -> Option<Row> {
    let [major, minor, _] = parse_version(std::str::from_utf8(cluster).ok()?)?;
    ((major, minor) >= (3, 6)).then(|| Row::StorageVersion(format!("{major}.{minor}.0")))
}

impl EtcdDbExportPass {
    fn bucket(&mut self, name: &[u8]) -> Result<(), WriteError> {
        match self {
            EtcdDbExportPass::MeasuringPass(measure) => measure.bucket(name),
            EtcdDbExportPass::Write(writer) => writer.bucket(name),
            EtcdDbExportPass::Measured(_) | EtcdDbExportPass::Done | EtcdDbExportPass::Failed => {
                unreachable!("no pass is active")
            }
        }
    }

    /// Adds a bucket entry. Returns false once a chunk is full.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<bool, WriteError> {
        match self {
            EtcdDbExportPass::MeasuringPass(measure) => measure.put(key, value.len()).map(|()| true),
            EtcdDbExportPass::Write(writer) => {
                writer.put(key, value)?;
                Ok(writer.ready() < EXPORT_CHUNK_BYTES)
            }
            EtcdDbExportPass::Measured(_) | EtcdDbExportPass::Done | EtcdDbExportPass::Failed => {
                unreachable!("no pass is active")
            }
        }
    }

    /// Adds a user or role under its full name. It is `held` for as long as a later one may sort before it.
    fn account(&mut self, held: &mut Vec<KeyValuePair>, key: &[u8], value: &[u8]) -> Result<bool, WriteError> {
        let start = key.get(..ORDERED_NAME_BYTES);
        let is_unordered = start
            .zip(held.last())
            .is_some_and(|(start, (last, _))| last.starts_with(start));
        let has_room = is_unordered || self.put_sorted(held)?;
        held.push((full_name(key, value), value.to_vec()));
        Ok(has_room)
    }

    fn put_sorted(&mut self, pairs: &mut Vec<KeyValuePair>) -> Result<bool, WriteError> {
        pairs.sort_unstable();
        pairs.drain(..).try_fold(true, |_, (key, value)| self.put(&key, &value))
    }

    /// Adds the bump marker, if one is given.
    fn marker(&mut self, marker: Option<Revision>) -> Result<(), WriteError> {
        let Some(marker) = marker else { return Ok(()) };
        let (key, length) = marker.to_bytes(false);
        self.put(&key[..length], b"").map(drop)
    }

    fn measure(&mut self, head: &KeyVersionHeader<'_>) -> Result<bool, WriteError> {
        let EtcdDbExportPass::MeasuringPass(measure) = self else {
            unreachable!("only the first pass reads record heads")
        };
        let value = KeyValueView::of_stored(&BorrowedKeyVersion {
            id: head.id,
            tombstone: head.tombstone,
            key: head.key,
            create_revision: head.create_revision,
            version: head.version,
            lease: head.lease,
            value: &[],
        });
        let value_length = if head.tombstone { 0 } else { head.value_length };
        let (key, length) = Revision::new(head.id.main, head.id.sub).to_bytes(head.tombstone);
        measure.put(&key[..length], value.encoded_length_with(value_length))?;
        Ok(true)
    }

    fn record(&mut self, record: &BorrowedKeyVersion<'_>, buffer: &mut Vec<u8>) -> Result<bool, WriteError> {
        buffer.clear();
        KeyValueView::of_stored(record).encode(buffer);
        let (key, length) = Revision::new(record.id.main, record.id.sub).to_bytes(record.tombstone);
        self.put(&key[..length], buffer)
    }
}
