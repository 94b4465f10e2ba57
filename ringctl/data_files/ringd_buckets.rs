//! Presents ringd's data as etcd's buckets, with the same pairs that a backup of it has.

use super::disk::ReadOnlyDisk;
use super::pages::{BlockingPageReader, PageError};
use ringd_disk::disk::Disk;
use ringd_state_machine::auth::full_name;
use ringd_state_machine::mvcc::marker::PendingMarker;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::usage::KeyVersionSizes;
use ringd_state_machine::state::CheckpointChanges;
use ringd_state_machine::state::backend::{EtcdDbExportError, decode_marker, fixed_rows, names};
use ringd_state_machine::state::standby::stored_role;
use ringd_state_machine::state_table::ClusterRole;
use ringd_storage::pages::{
    KeyVersionScan, MetadataTreeScan, PageCache, PageStore, RecordId, StateMachineMetadata, TreeId, TreeScanProgress,
};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::PathBuf;

/// The number of key-value pairs visited per step of a scan.
const STEP: usize = 4096;

/// Why ringd's data can't be read.
#[derive(Debug, thiserror::Error)]
pub enum BucketError {
    /// A page can't be read.
    #[error(transparent)]
    Page(#[from] PageError),
    /// The page file's metadata is invalid.
    #[error("{}: {source}", path.display())]
    Metadata {
        /// The path of the page file.
        path: PathBuf,
        /// What is invalid.
        source: EtcdDbExportError,
    },
}

/// A page file's last checkpoint, and the changes after it if the WAL was replayed.
pub struct RingdBuckets {
    pub store: PageStore,
    pub(crate) later: Option<CheckpointChanges>,
    /// The pages that earlier calls of [`Self::value`] have read.
    value_cache: Option<PageCache>,
}

impl RingdBuckets {
    pub fn new(store: PageStore, later: Option<CheckpointChanges>) -> RingdBuckets {
        RingdBuckets {
            store,
            later,
            value_cache: None,
        }
    }

    /// Visits a bucket's pairs in key order, until `visit` breaks.
    pub fn for_each(
        &self,
        disk: &mut dyn Disk,
        bucket: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), BucketError> {
        let mut pages = BlockingPageReader::new(&self.store, disk);
        let invalid = |source| BucketError::Metadata {
            path: self.store.path().to_path_buf(),
            source,
        };
        let tree = tree(bucket);
        let mut pairs = self.read_tree(&mut pages, tree)?;
        if bucket == names::KEY {
            let marker = pairs.get(names::BUMP_MARKER).map(|value| decode_marker(value));
            let marker = marker.transpose().map_err(EtcdDbExportError::Metadata);
            return Ok(self.for_each_record(&mut pages, marker.map_err(invalid)?, visit)?);
        }
        if tree == TreeId::Meta {
            let rows = fixed_rows(bucket, &self.fields(), |key| Ok(pairs.get(key).cloned()));
            pairs = rows.map_err(invalid)?.into_iter().collect();
        } else if tree == TreeId::Members {
            pairs.retain(|_, value| (value == names::REMOVED) == (bucket == names::MEMBERS_REMOVED));
        } else if matches!(tree, TreeId::Users | TreeId::Roles) {
            use_full_names(&mut pairs);
        }
        let _ = pairs.iter().try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }

    /// Visits the main revision, key and sizes of each record in the page file. Large values are not read.
    pub(super) fn for_each_size(
        &self,
        disk: &mut ReadOnlyDisk,
        visit: &mut dyn FnMut(i64, &[u8], KeyVersionSizes),
    ) -> Result<(), BucketError> {
        let (mut pages, mut scan) = (
            BlockingPageReader::new(&self.store, disk),
            KeyVersionScan::new(RecordId::ZERO),
        );
        let mut progress = TreeScanProgress::More;
        while progress == TreeScanProgress::More {
            progress = pages.read(|root, cache| {
                scan.step_heads(root, cache, STEP, |head| {
                    let sizes = KeyVersionSizes {
                        value_bytes: head.value_length,
                        stored_value_bytes: head.stored_length,
                        live_version: (!head.tombstone).then_some(head.version),
                    };
                    visit(head.id.main, head.key, sizes);
                    ControlFlow::Continue(())
                })
            })?;
        }
        Ok(())
    }

    /// The value that was put at `revision`.
    pub(super) fn value(
        &mut self,
        disk: &mut ReadOnlyDisk,
        revision: Revision,
    ) -> Result<Option<Vec<u8>>, BucketError> {
        if let Some(record) = self.later.as_ref().and_then(|later| later.window.get(revision)) {
            return Ok(Some(record.fields().value.to_vec()));
        }
        let Revision { main, sub } = revision;
        let mut pages = BlockingPageReader::with_cache(&self.store, disk, self.value_cache.take());
        let record = pages.read(|root, cache| root.record(cache, RecordId { main, sub }))?;
        self.value_cache = Some(pages.into_cache());
        Ok(record.map(|record| record.view().value.to_vec()))
    }

    /// The role of the member's cluster.
    pub(super) fn role(&self, disk: &mut ReadOnlyDisk) -> Result<ClusterRole, BucketError> {
        let pairs = self.read_tree(&mut BlockingPageReader::new(&self.store, disk), TreeId::Meta)?;
        stored_role(pairs.get(names::STANDBY).map(Vec::as_slice)).map_err(|problem| BucketError::Metadata {
            path: self.store.path().to_path_buf(),
            source: EtcdDbExportError::Metadata(problem),
        })
    }

    /// The encoded role and fences, which no bucket shows.
    pub(super) fn standby_row(&self, disk: &mut ReadOnlyDisk) -> Result<Option<Vec<u8>>, BucketError> {
        let mut pairs = self.read_tree(&mut BlockingPageReader::new(&self.store, disk), TreeId::Meta)?;
        Ok(pairs.remove(names::STANDBY))
    }

    /// The commit fields that a checkpoint of all the data would have.
    pub(super) fn fields(&self) -> StateMachineMetadata {
        let stored = self.store.root().fields().clone();
        match &self.later {
            None => stored,
            Some(later) => StateMachineMetadata {
                revision: later.revision,
                compact_revision: later.compact_revision,
                applied_index: later.applied_index,
                term: later.applied_term,
                membership: stored.membership,
            },
        }
    }

    /// All pairs of a metadata tree. A member holds as much in memory.
    fn read_tree(
        &self,
        pages: &mut BlockingPageReader<'_>,
        tree: TreeId,
    ) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, PageError> {
        let (mut pairs, mut scan) = (BTreeMap::new(), MetadataTreeScan::new(tree, b""));
        let mut progress = TreeScanProgress::More;
        while progress == TreeScanProgress::More {
            progress = pages.read(|root, cache| {
                scan.step(root, cache, STEP, |key, value| {
                    pairs.insert(key.to_vec(), value.to_vec());
                    ControlFlow::Continue(())
                })
            })?;
        }
        let updates = self.later.iter().flat_map(|later| &later.updates);
        for update in updates.filter(|update| update.tree == tree) {
            match &update.value {
                Some(value) => pairs.insert(update.key.clone(), value.clone()),
                None => pairs.remove(&update.key),
            };
        }
        Ok(pairs)
    }

    fn for_each_record(
        &self,
        pages: &mut BlockingPageReader<'_>,
        marker: Option<Revision>,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), PageError> {
        let mut visit_one = |revision: Revision, tombstone, stored: &[u8]| {
            let (key, length) = revision.to_bytes(tombstone);
            visit(&key[..length], stored)
        };
        let mut marker = PendingMarker(marker);
        let mut merge = |revision, tombstone, stored: &[u8]| {
            if let Some(marker) = marker.take_before(revision) {
                visit_one(marker, false, b"")?;
            }
            visit_one(revision, tombstone, stored)
        };
        let (mut scan, mut stored) = (KeyVersionScan::new(RecordId::ZERO), Vec::new());
        let (mut progress, mut flow) = (TreeScanProgress::More, ControlFlow::Continue(()));
        while progress == TreeScanProgress::More && flow.is_continue() {
            progress = pages.read(|root, cache| {
                scan.step(root, cache, STEP, |record| {
                    stored.clear();
                    KeyValueView::of_stored(&record).encode(&mut stored);
                    flow = merge(Revision::new(record.id.main, record.id.sub), record.tombstone, &stored);
                    flow
                })
            })?;
        }
        if let Some(later) = self.later.as_ref().filter(|_| flow.is_continue()) {
            let mut records = later.window.scan(Revision::ZERO);
            let mut encoded = Vec::new();
            flow =
                records.try_for_each(|record| merge(record.revision, record.tombstone, record.stored_in(&mut encoded)));
        }
        if let Some(marker) = marker.take_at_end().filter(|_| flow.is_continue()) {
            let _ = visit_one(marker, false, b"");
        }
        Ok(())
    }
}

/// Replaces the page file's keys of users or roles with etcd's.
pub fn use_full_names(pairs: &mut BTreeMap<Vec<u8>, Vec<u8>>) {
    let stored = std::mem::take(pairs).into_iter();
    pairs.extend(stored.map(|(key, value)| (full_name(&key, &value), value)));
}

/// The metadata tree that holds the pairs of one of etcd's buckets; for `key`, the one with the bump marker.
pub fn tree(bucket: &[u8]) -> TreeId {
    match bucket {
        names::ALARM => TreeId::Alarms,
        names::AUTH_ROLES => TreeId::Roles,
        names::AUTH_USERS => TreeId::Users,
        names::LEASE => TreeId::Leases,
        names::MEMBERS | names::MEMBERS_REMOVED => TreeId::Members,
        _ => TreeId::Meta,
    }
}
