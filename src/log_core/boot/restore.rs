//! Rebuilds the state from the page store at startup.
//!
//! The metadata trees are read first, then all records without their values. The calling thread reads pages and builds
//! the index; scoped threads verify, decode and sort. The work in flight is bounded: one batch of leaves per thread,
//! two queued and one being read. The disk sees the same operations whatever the number of threads.

use super::BootError;
use crate::limits::RESTORE_SLICE;
use ringd_disk::disk::Disk;
use ringd_state_machine::mvcc::index::{self, IndexRebuildBatch};
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::lease::LessorConfig;
use ringd_state_machine::state::{RestoreError, State, StateRestorer};
use ringd_storage::pages::{
    Corrupt, FatalStoreError, FileFormatMigration, KeyVersionHeader, LeafDecodeOutcome, MetadataTreeScan, PageCache,
    PageStore, ReadFailure, RecordTotals, Root, StartupLeafScan, TreeId, TreeScanProgress, UnverifiedLeafPages,
};
use std::ops::ControlFlow;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::Scope;

/// At startup, a batch of records is inserted into the key index once its keys reach this size. Matters for keys that
/// are too long to be stored in a leaf page.
const RESTORE_KEY_BYTES: usize = 8 << 20;

/// Rebuilds the state from the page store's newest checkpoint. Also returns the large values that are still in the
/// uncompressed format 1, and [`PageStore::totals`].
pub(super) fn restore<D: Disk>(
    disk: &mut D,
    store: &PageStore,
    lessor: LessorConfig,
    decoders: usize,
) -> Result<(State, FileFormatMigration, RecordTotals), BootError> {
    let root = store.root().clone();
    let mut restore = StateRestorer::new(lessor, &root);
    for tree in TreeId::ALL.into_iter().filter(|tree| *tree != TreeId::Records) {
        restore_tree(disk, store, &root, tree, &mut restore)?;
    }
    let (migration, totals) = std::thread::scope(|scope| {
        let decoders = (0..decoders).map_while(|number| LeafPageDecoderThread::start(scope, number));
        let mut records = IndexRebuildPipeline {
            store,
            scan: StartupLeafScan::new(store, disk)?,
            restore: &mut restore,
            decoders: decoders.collect(),
            sent: 0,
            received: 0,
            spare: Vec::new(),
        };
        let result = records.run(disk);
        let totals = records.scan.totals();
        // Leave no disk operation in flight, even after an error.
        let migration = records.scan.stop(store, disk);
        result.map(|()| (migration, totals))
    })?;
    Ok((restore.finish(), migration, totals))
}

fn restore_tree<D: Disk>(
    disk: &mut D,
    store: &PageStore,
    root: &Root,
    tree: TreeId,
    restore: &mut StateRestorer,
) -> Result<(), BootError> {
    let page_error = |failure: ReadFailure| BootError::Page {
        path: store.path().to_path_buf(),
        reason: failure.to_string(),
    };
    let mut cache = PageCache::new(store.cache_usage().capacity);
    let mut scan = MetadataTreeScan::new(tree, b"");
    loop {
        let mut failed = None;
        let scanned = scan.step(root, &mut cache, RESTORE_SLICE, |key, value| {
            failed = restore.pair(tree, key, value).err();
            match failed {
                Some(_) => ControlFlow::Break(()),
                None => ControlFlow::Continue(()),
            }
        });
        if let Some(error) = failed {
            return Err(error.into());
        }
        match scanned {
            Ok(TreeScanProgress::End) => return Ok(()),
            Ok(TreeScanProgress::More) => {}
            Err(ReadFailure::Missing(address)) => {
                let (buffer, length) = disk.read(store.file(), address.offset(), address.length())?;
                let length = length.min(address.length());
                root.insert(&mut cache, &address, &buffer[..length])
                    .map_err(page_error)?;
            }
            Err(failure) => return Err(page_error(failure)),
        }
    }
}

/// Why a batch of leaf pages could not be decoded.
enum LeafDecodeError {
    Page(Corrupt),
    Records(index::RestoreError),
    /// Some keys are stored outside their leaf pages, so decoding needs disk reads.
    OverflowKeys,
}

/// The channels to and from one decoding thread. Each batch of leaf pages travels with its output buffer.
struct LeafPageDecoderThread {
    work: Sender<(UnverifiedLeafPages, IndexRebuildBatch)>,
    done: Receiver<(UnverifiedLeafPages, IndexRebuildBatch, Result<(), LeafDecodeError>)>,
}

impl LeafPageDecoderThread {
    /// Spawns a decoding thread; `None` if that fails.
    fn start<'scope>(scope: &'scope Scope<'scope, '_>, number: usize) -> Option<LeafPageDecoderThread> {
        let (work, batches) = channel::<(UnverifiedLeafPages, IndexRebuildBatch)>();
        let (results, done) = channel();
        let decode_all = move || {
            for (leaves, mut records) in batches {
                let result = decode(&leaves, &mut records);
                if results.send((leaves, records, result)).is_err() {
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new().name(format!("restore-{number}"));
        match thread.spawn_scoped(scope, decode_all) {
            Ok(_) => Some(LeafPageDecoderThread { work, done }),
            Err(error) => {
                tracing::warn!(%error, threads = number, "failed to spawn a key index restore thread; using fewer");
                None
            }
        }
    }
}

fn decode(leaves: &UnverifiedLeafPages, records: &mut IndexRebuildBatch) -> Result<(), LeafDecodeError> {
    records.clear();
    let mut pushed = Ok(());
    let decoded = leaves.heads(|head| {
        if pushed.is_ok() {
            pushed = push(records, &head);
        }
    });
    match decoded.map_err(LeafDecodeError::Page)? {
        LeafDecodeOutcome::OverflowKeys => return Err(LeafDecodeError::OverflowKeys),
        LeafDecodeOutcome::Complete => pushed.map_err(LeafDecodeError::Records)?,
    }
    records.sort();
    Ok(())
}

fn push(records: &mut IndexRebuildBatch, head: &KeyVersionHeader<'_>) -> Result<(), index::RestoreError> {
    let fields = KeyValueView {
        key: head.key,
        create_revision: head.create_revision,
        mod_revision: head.id.main,
        version: head.version,
        value: &[],
        lease: head.lease,
    };
    let revision = Revision::new(head.id.main, head.id.sub);
    records.push_head(revision, &fields, head.value_length, head.tombstone)
}

/// The pipeline that rebuilds the key index from all MVCC records in the page file.
struct IndexRebuildPipeline<'a> {
    store: &'a PageStore,
    scan: StartupLeafScan,
    restore: &'a mut StateRestorer,
    decoders: Vec<LeafPageDecoderThread>,
    /// The number of leaf page batches sent to the decoding threads, round-robin. Results are received in that order.
    sent: usize,
    received: usize,
    spare: Vec<IndexRebuildBatch>,
}

impl IndexRebuildPipeline<'_> {
    fn run<D: Disk>(&mut self, disk: &mut D) -> Result<(), BootError> {
        while let Some(leaves) = self.scan.next(self.store, disk)? {
            let mut records = self.spare.pop().unwrap_or_default();
            if self.decoders.is_empty() {
                let result = decode(&leaves, &mut records);
                self.add_batch(disk, leaves, records, result)?;
                continue;
            }
            let decoder = &self.decoders[self.sent % self.decoders.len()];
            // If the decoding thread has panicked, `receive` detects it.
            let _ = decoder.work.send((leaves, records));
            self.sent += 1;
            if self.sent - self.received > self.decoders.len() + 1 {
                self.receive(disk)?;
            }
        }
        while self.received < self.sent {
            self.receive(disk)?;
        }
        Ok(())
    }

    fn receive<D: Disk>(&mut self, disk: &mut D) -> Result<(), BootError> {
        let done = self.decoders[self.received % self.decoders.len()].done.recv();
        let (leaves, records, result) = done.expect("a decoding thread has panicked");
        self.received += 1;
        self.add_batch(disk, leaves, records, result)
    }

    fn add_batch<D: Disk>(
        &mut self,
        disk: &mut D,
        leaves: UnverifiedLeafPages,
        mut records: IndexRebuildBatch,
        result: Result<(), LeafDecodeError>,
    ) -> Result<(), BootError> {
        match result {
            Ok(()) => self.restore.records(&records)?,
            Err(LeafDecodeError::OverflowKeys) => self.add_batch_with_overflow_keys(disk, &leaves, &mut records)?,
            Err(LeafDecodeError::Records(error)) => return Err(RestoreError::from(error).into()),
            Err(LeafDecodeError::Page(source)) => {
                let path = self.store.path().to_path_buf();
                return Err(FatalStoreError::Corrupt { path, source }.into());
            }
        }
        self.scan.recycle(leaves);
        self.spare.push(records);
        Ok(())
    }

    /// Adds to the key index a batch of MVCC records whose keys must be read from outside the leaf pages. Such keys are
    /// long, so the batch is added in parts.
    fn add_batch_with_overflow_keys<D: Disk>(
        &mut self,
        disk: &mut D,
        leaves: &UnverifiedLeafPages,
        records: &mut IndexRebuildBatch,
    ) -> Result<(), BootError> {
        records.clear();
        let restore = &mut *self.restore;
        self.scan
            .heads(self.store, disk, leaves, |head| -> Result<(), BootError> {
                if records.key_bytes() >= RESTORE_KEY_BYTES {
                    records.sort();
                    restore.records(records)?;
                    records.clear();
                }
                push(records, &head).map_err(RestoreError::from)?;
                Ok(())
            })?;
        records.sort();
        self.restore.records(records)?;
        Ok(())
    }
}
