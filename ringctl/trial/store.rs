//! ringd's state machine on a page file in the spool, without raft, a transport or a clock.
//!
//! Checkpoints keep the memory bounded, as in a member. Unlike a member's, they delete no compacted record: etcd may
//! still have it, and then it can be compared.

use super::log::Position;
use super::metadata::Metadata;
use super::spool::{Spool, UnnamedFileDisk};
use bytes::Bytes;
use ringctl_data_files::data_file::DataFile;
use ringctl_data_files::pages::BlockingPageReader;
use ringctl_data_files::ringd_buckets::RingdBuckets;
use ringd_log_core::boot::read_state;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::limits::APPLY_SLICE_RECORDS;
use ringd_state_machine::mvcc::index::KeyIndexTree;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state::backend::{PageFileBuilder, Row, names};
use ringd_state_machine::state::outcome::Outcome;
use ringd_state_machine::state::{ApplyProgress, CommittedEntry, CompactionProgress, State};
use ringd_storage::limits::pages::OPERATIONS;
use ringd_storage::pages::{
    CheckpointInput, CompressionOptions, KeyVersionScan, KeyVersionToStore, Options, PageStore, RecordId,
    StateMachineMetadata, TreeScanProgress,
};
use ringd_storage::wal::Entry;
use std::collections::{HashMap, VecDeque};
use std::error::Error;
use std::ops::ControlFlow;
use std::time::Duration;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The size of the event window at which a checkpoint is written.
const CHECKPOINT_BYTES: usize = 32 << 20;
/// The records of one step of a scan.
const SCAN_RECORDS: usize = 1024;

pub struct Store<'a> {
    pub state: State,
    pages: RingdBuckets,
    disk: UnnamedFileDisk,
    spool: &'a Spool,
}

impl<'a> Store<'a> {
    /// Imports a snapshot, as the state after the entry at `applied`.
    pub fn import(
        snapshot: &DataFile,
        applied: Position,
        spool: &'a Spool,
        compression: CompressionOptions,
    ) -> Result<Store<'a>> {
        spool.require(snapshot.sizes().0)?;
        let (mut disk, path) = spool.disk()?;
        let options = Options {
            compression,
            reserve_pages: 0,
            ..Options::new(0..OPERATIONS as u64, SKIP_SECRETS)
        };
        let mut builder = PageFileBuilder::new(&mut disk, &snapshot.path, &path, options.clone())?;
        builder.set_membership(std::iter::empty(), (applied.index, applied.term), Bytes::new())?;
        builder.choose_dictionaries(|visit| {
            snapshot.for_each_pair(names::KEY, &mut |_, value| {
                visit(value);
                Ok(())
            })
        })?;
        for bucket in names::BUCKETS {
            let mut failure = None;
            let visited = snapshot.for_each_pair(bucket, &mut |key, value| {
                failure = builder.put(&mut disk, bucket, key, value).err();
                failure.as_ref().map_or(Ok(()), |error| Err(error.to_string().into()))
            });
            // The iteration's own error would blame a pair of the snapshot for a failed write.
            failure.map_or(visited, |failure| Err(failure.into()))?;
        }
        builder.finish(&mut disk)?;
        let store = PageStore::open(&mut disk, &path, options)?;
        Ok(Store {
            state: read_state(&mut disk, &store)?,
            pages: RingdBuckets::new(store, None),
            disk,
            spool,
        })
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.pages.store.size()
    }

    /// Applies the request of the next entry.
    pub fn apply(&mut self, entry: &Entry, request: &InternalRaftRequest) -> Result<Outcome> {
        let fetched = self.fetch(request)?;
        let committed = CommittedEntry {
            index: entry.index,
            term: entry.term,
            request,
            wants_response: false,
            now: Duration::ZERO,
        };
        let mut progress = self.state.apply(&committed, &fetched, APPLY_SLICE_RECORDS);
        let outcome = loop {
            progress = match progress {
                ApplyProgress::Done(outcome) => break outcome,
                ApplyProgress::More => self.state.resume(APPLY_SLICE_RECORDS),
                ApplyProgress::NeedsRecords(_) => return Err("apply needs a record that was not read".into()),
            }
        };
        self.compact()?;
        if self.state.window().bytes() >= CHECKPOINT_BYTES {
            self.checkpoint()?;
        }
        Ok(outcome)
    }

    /// The stored key-values that a request needs.
    fn fetch(&mut self, request: &InternalRaftRequest) -> Result<HashMap<Revision, Bytes>> {
        let (required, mut fetched) = (self.state.required_records(request), HashMap::new());
        if required.is_empty() {
            return Ok(fetched);
        }
        let placeholders = self.state.placeholders(request);
        let mut pages = BlockingPageReader::new(&self.pages.store, &mut self.disk);
        for revision in required {
            let record = pages.read(|root, cache| root.record(cache, RecordId::new(revision.main, revision.sub)))?;
            let record = record.ok_or_else(|| format!("the page file lacks revision {}", revision.main))?;
            let stored = placeholders.of(revision, record.view().value).unwrap_or_else(|| {
                let mut stored = Vec::new();
                KeyValueView::of_stored(&record.view()).encode(&mut stored);
                stored.into()
            });
            fetched.insert(revision, stored);
        }
        Ok(fetched)
    }

    /// Removes from the index what the pending compactions have made unreadable.
    fn compact(&mut self) -> Result<()> {
        if self.state.pending_compactions() == 0 {
            return Ok(());
        }
        let mut pages = BlockingPageReader::new(&self.pages.store, &mut self.disk);
        loop {
            let (from, through) = match self.state.compaction_step(SCAN_RECORDS) {
                CompactionProgress::Idle => return Ok(()),
                CompactionProgress::More | CompactionProgress::Finished(_) => continue,
                CompactionProgress::NeedsRecords { from, through } => (from, through),
            };
            let (mut scan, mut keys) = (KeyVersionScan::new(RecordId::new(from.main, from.sub)), Vec::new());
            let progress = pages.read(|root, cache| {
                scan.step_heads(root, cache, SCAN_RECORDS.saturating_sub(keys.len()), |head| {
                    if head.id.main > through {
                        return ControlFlow::Break(());
                    }
                    keys.push(head.key.to_vec());
                    ControlFlow::Continue(())
                })
            })?;
            let (RecordId { main, sub }, end) = (scan.position(), Revision::new(through + 1, 0));
            let is_end = progress == TreeScanProgress::End;
            (self.state).compact_records(&keys, if is_end { end } else { end.min(Revision::new(main, sub)) });
        }
    }

    /// Writes all changes to the page file, and frees their memory.
    pub(super) fn checkpoint(&mut self) -> Result<()> {
        self.spool.require(self.state.window().bytes() as u64)?;
        let changes = self.state.take_changes();
        let stored_revision = self.pages.store.root().fields().revision;
        let fields = StateMachineMetadata {
            revision: changes.revision,
            compact_revision: changes.compact_revision,
            applied_index: changes.applied_index,
            term: changes.applied_term,
            membership: Bytes::new(),
        };
        let mut input = CheckpointInput::new(fields, 0);
        let records = changes
            .window
            .scan(Revision::new(stored_revision + 1, 0))
            .map(|record| {
                let Revision { main, sub } = record.revision;
                to_record(RecordId::new(main, sub), record.tombstone, &record.fields())
            });
        input.records = Box::new(Vec::from_iter(records).into_iter());
        for update in changes.updates {
            let tree = input.trees.entry(update.tree).or_default();
            tree.insert(update.key, update.value.map(Bytes::from));
        }
        let committed = self.pages.store.run(&mut self.disk, input)?;
        let root = committed
            .map_err(|reason| format!("failed to write the trial's page file: {reason}"))?
            .root;
        self.state.window_mut().trim(changes.revision, 0, 0);
        self.state.take_compactions();
        // The index frees replaced nodes only once a newer view is published.
        self.state.publish(changes.applied_term, false, root);
        while self.state.collect() {}
        Ok(())
    }

    /// The leases, users, roles and alarms of the last checkpoint.
    pub(super) fn metadata(&mut self) -> Result<Metadata> {
        let mut metadata = Metadata::default();
        for bucket in Metadata::BUCKETS {
            let mut rows = Vec::new();
            self.pages.for_each(&mut self.disk, bucket, |key, value| {
                rows.push(Row::decode(bucket, key, value));
                ControlFlow::Continue(())
            })?;
            for row in rows {
                row?.into_iter().for_each(|row| metadata.add(row));
            }
        }
        Ok(metadata)
    }

    /// The index, and the records of the last checkpoint in revision order.
    pub(super) fn keys(&mut self) -> (&KeyIndexTree, StoredRecords<'_>) {
        let records = StoredRecords {
            pages: BlockingPageReader::new(&self.pages.store, &mut self.disk),
            scan: KeyVersionScan::new(RecordId::ZERO),
            progress: TreeScanProgress::More,
            queue: VecDeque::new(),
        };
        (self.state.keys(), records)
    }
}

fn to_record(id: RecordId, tombstone: bool, fields: &KeyValueView<'_>) -> KeyVersionToStore {
    KeyVersionToStore {
        id,
        tombstone,
        key: Bytes::copy_from_slice(fields.key),
        create_revision: fields.create_revision,
        version: fields.version,
        lease: fields.lease,
        value: Bytes::copy_from_slice(fields.value),
    }
}

pub(crate) struct StoredRecords<'a> {
    pages: BlockingPageReader<'a>,
    scan: KeyVersionScan,
    progress: TreeScanProgress,
    queue: VecDeque<KeyVersionToStore>,
}

impl Iterator for StoredRecords<'_> {
    type Item = Result<KeyVersionToStore>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.queue.is_empty() && self.progress == TreeScanProgress::More {
            let stepped = self.pages.read(|root, cache| {
                // A step is repeated after each missing page, so this is what bounds the queue.
                if !self.queue.is_empty() {
                    return Ok(TreeScanProgress::More);
                }
                self.scan.step(root, cache, SCAN_RECORDS, |record| {
                    let fields = KeyValueView::of_stored(&record);
                    self.queue.push_back(to_record(record.id, record.tombstone, &fields));
                    ControlFlow::Continue(())
                })
            });
            match stepped {
                Ok(progress) => self.progress = progress,
                Err(error) => return Some(Err(error.into())),
            }
        }
        self.queue.pop_front().map(Ok)
    }
}
