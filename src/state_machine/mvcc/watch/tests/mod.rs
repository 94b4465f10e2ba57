//! Tests of watch delivery against a store that is kept twice: as in production, and as a reference list of records.

mod backlog;
mod checker;
mod cost;
mod eager;
mod oversized;
mod progress;
mod random;
mod rules;
mod setup;

use super::batch::EventBatchLimits;
use super::*;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::view::View;
use crate::mvcc::window::EventWindow;
use crate::state::SKIP_SECRETS;
use bytes::Bytes;
use prost::Message as _;
use ringd_disk::disk::Disk;
use ringd_disk::memory::MemoryDisk;
use ringd_proto::etcdserverpb::WatchResponse;
use ringd_storage::pages::{CheckpointInput, KeyVersionToStore, Options, PageStore, RecordId, StateMachineMetadata};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::time::Duration;

const CONFIG: WatchHubConfig = WatchHubConfig {
    cluster_id: 11,
    member_id: 12,
    fragment_bytes: 300,
    progress_interval: Duration::from_secs(600),
    seed: 1,
    key_bytes_max: 10_000,
};

/// A change of one key in a transaction.
#[derive(Clone, Debug)]
enum TestKeyChange {
    Put(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
}

fn put(key: &str, value: &str) -> TestKeyChange {
    TestKeyChange::Put(key.into(), value.into())
}

fn delete(key: &str) -> TestKeyChange {
    TestKeyChange::Delete(key.into())
}

/// A test store: an in-memory event window, a page store, and a reference list of all records.
struct TestStore {
    /// Every record ever written.
    history: Vec<KeyVersionToStore>,
    window: EventWindow,
    disk: MemoryDisk,
    pages: PageStore,
    cache: PageCache,
    revision: i64,
    compact_revision: i64,
}

/// The data sources of watch delivery, borrowed from the test fixture.
struct TestHistoryReader<'a> {
    cache: &'a mut PageCache,
    history: &'a [KeyVersionToStore],
    compact_revision: i64,
    corrupt: &'a [PageAddress],
}

impl EventHistorySources for TestHistoryReader<'_> {
    fn cache(&mut self) -> &mut PageCache {
        self.cache
    }

    fn corruption(&self, address: &PageAddress) -> Option<Corrupt> {
        self.corrupt.contains(address).then(|| address.corrupt("injected"))
    }

    fn compact_revision(&self) -> i64 {
        self.compact_revision
    }

    fn revision_at(&self, key: &[u8], main: i64) -> Option<Revision> {
        newest(self.history, key, main).map(|record| Revision::new(record.id.main, record.id.sub))
    }
}

/// The live version of a key at a revision.
fn newest<'a>(history: &'a [KeyVersionToStore], key: &[u8], main: i64) -> Option<&'a KeyVersionToStore> {
    let end = history.partition_point(|record| record.id.main <= main);
    let found = history[..end].iter().rev().find(|record| record.key == key)?;
    (!found.tombstone).then_some(found)
}

impl TestStore {
    fn new() -> TestStore {
        let mut disk = MemoryDisk::new();
        let options = Options {
            reserve_pages: 0,
            ..Options::new(0..32, SKIP_SECRETS)
        };
        let pages = PageStore::create(&mut disk, Path::new("/db"), options).unwrap();
        TestStore {
            history: Vec::new(),
            window: EventWindow::new(1),
            disk,
            pages,
            cache: PageCache::new(0),
            revision: 1,
            compact_revision: -1,
        }
    }

    fn view(&self) -> View {
        View {
            permissions: None,
            marker: None,
            role: Default::default(),
            freshness: Default::default(),
            promoted_at: 0,
            revision: self.revision,
            compact_revision: self.compact_revision,
            applied_index: 0,
            term: 3,
            sole_voter: true,
            has_alarm: false,
            window: self.window.view(),
            pages: self.pages.root().clone(),
        }
    }

    /// Applies a transaction. Deletions of absent keys are skipped, as in etcd.
    fn write(&mut self, operations: &[TestKeyChange]) -> i64 {
        let main = self.revision + 1;
        let mut sub = 0;
        for operation in operations {
            let key = match operation {
                TestKeyChange::Put(key, _) | TestKeyChange::Delete(key) => key,
            };
            let previous = newest(&self.history, key, main - 1).cloned();
            let mut record = KeyVersionToStore {
                id: RecordId::new(main, sub),
                tombstone: true,
                key: key.clone().into(),
                ..KeyVersionToStore::default()
            };
            match (operation, &previous) {
                (TestKeyChange::Delete(_), None) => continue,
                (TestKeyChange::Delete(_), Some(_)) => {}
                (TestKeyChange::Put(_, value), previous) => {
                    record.tombstone = false;
                    record.create_revision = previous.as_ref().map_or(main, |record| record.create_revision);
                    record.version = previous.as_ref().map_or(1, |record| record.version + 1);
                    record.value = value.clone().into();
                }
            }
            sub += 1;
            append(&mut self.window, &record, previous.map(|record| record.id));
            self.history.push(record);
        }
        if sub > 0 {
            self.revision = main;
        }
        self.revision
    }

    fn compact(&mut self, revision: i64) {
        assert!(revision > self.compact_revision && revision <= self.revision);
        self.compact_revision = revision;
    }

    /// Writes the new records that compaction keeps to the page store; events in memory then start at `first_main`.
    fn checkpoint(&mut self, first_main: i64) {
        let fields = StateMachineMetadata {
            revision: self.revision,
            compact_revision: self.compact_revision,
            ..StateMachineMetadata::default()
        };
        let stored = self.pages.root().fields().clone();
        let mut cut = CheckpointInput::new(fields, 0);
        let start = self.history.partition_point(|record| record.id.main <= stored.revision);
        let compact = self.compact_revision;
        let kept = |record: &KeyVersionToStore| {
            record.id.main >= compact
                || newest(&self.history, &record.key, compact).is_some_and(|newest| newest.id == record.id)
        };
        cut.records = Box::new(
            self.history[start..]
                .iter()
                .filter(|record| kept(record))
                .cloned()
                .collect::<Vec<_>>()
                .into_iter(),
        );
        let was_kept = |record: &&KeyVersionToStore| {
            let compact = stored.compact_revision;
            record.id.main >= compact
                || newest(&self.history, &record.key, compact).is_some_and(|newest| newest.id == record.id)
        };
        let stored_records = self.history[..start].iter().filter(was_kept);
        cut.deletes = stored_records
            .filter(|record| !kept(record))
            .map(|record| record.id)
            .collect();
        self.pages.run(&mut self.disk, cut).unwrap().unwrap();
        self.window = EventWindow::new(first_main - 1);
        for record in self.history.iter().filter(|record| record.id.main >= first_main) {
            let previous = newest(&self.history, &record.key, record.id.main - 1);
            append(&mut self.window, record, previous.map(|record| record.id));
        }
    }

    fn load(&mut self, missing: &[PageAddress]) {
        for address in missing {
            let (bytes, length) = self
                .disk
                .read(self.pages.file(), address.offset(), address.length())
                .unwrap();
            self.pages
                .root()
                .insert(&mut self.cache, address, &bytes[..length])
                .unwrap();
        }
    }

    /// Runs one round of watch event delivery and loads the missing pages.
    fn step(&mut self, hub: &mut WatchHub, sink: &mut MockWatchStreams, now: Duration) -> bool {
        let view = self.view();
        let mut reader = TestHistoryReader {
            cache: &mut self.cache,
            history: &self.history,
            compact_revision: self.compact_revision,
            corrupt: &[],
        };
        let outcome = hub.advance(&view, &mut reader, sink, now);
        assert!(outcome.failures.is_empty(), "{:?}", outcome.failures);
        self.load(&outcome.missing);
        assert!(outcome.aborted.is_empty());
        outcome.more || !outcome.missing.is_empty()
    }

    /// Delivers watch events until no work is left.
    fn settle(&mut self, hub: &mut WatchHub, sink: &mut MockWatchStreams, now: Duration) {
        for _ in 0..100_000 {
            if !self.step(hub, sink, now) {
                return;
            }
        }
        panic!("the hub never becomes idle");
    }
}

fn append(window: &mut EventWindow, record: &KeyVersionToStore, previous: Option<RecordId>) {
    let previous = previous.map(|id| Revision::new(id.main, id.sub));
    let revision = Revision::new(record.id.main, record.id.sub);
    let fields = fields(record);
    window.append(revision, previous, record.tombstone, &fields);
}

fn fields(record: &KeyVersionToStore) -> KeyValueView<'_> {
    KeyValueView {
        key: &record.key,
        create_revision: record.create_revision,
        mod_revision: record.id.main,
        version: record.version,
        value: &record.value,
        lease: record.lease,
    }
}

/// Mock watch streams that each buffer a limited number of messages.
#[derive(Default)]
struct MockWatchStreams {
    capacity: BTreeMap<StreamId, usize>,
    queues: BTreeMap<StreamId, VecDeque<WatchResponse>>,
    /// Messages being sent in parts: the total length, and the bytes so far.
    partial: BTreeMap<StreamId, (usize, Vec<u8>)>,
    /// Streams that stall in the middle of a message.
    stalling: Vec<StreamId>,
    /// Watch streams that count as full until their output is next flushed.
    flushing: Vec<StreamId>,
}

impl MockWatchStreams {
    /// Takes the responses sent to a stream since the last call.
    fn take(&mut self, stream: StreamId) -> Vec<WatchResponse> {
        self.queues.entry(stream).or_default().drain(..).collect()
    }
}

impl WatchResponseSink for MockWatchStreams {
    fn can_send(&self, stream: StreamId) -> bool {
        let used = self.queues.get(&stream).map_or(0, VecDeque::len);
        let stalls = self.stalling.contains(&stream) && self.partial.contains_key(&stream);
        !stalls && used < self.capacity.get(&stream).copied().unwrap_or(usize::MAX)
    }

    fn is_flushing(&self, stream: StreamId) -> bool {
        self.flushing.contains(&stream) && !self.can_send(stream)
    }

    fn send(&mut self, stream: StreamId, message: Message<'_>) {
        let mut bytes = Vec::new();
        message.copy_to(&mut bytes);
        assert_eq!(message.to_parts().concat(), bytes);
        self.begin(stream, bytes.len());
        self.send_part(stream, bytes.into());
    }

    fn begin(&mut self, stream: StreamId, length: usize) {
        let unfinished = self.partial.insert(stream, (length, Vec::new()));
        assert!(unfinished.is_none(), "a message begins inside another");
    }

    fn send_part(&mut self, stream: StreamId, part: Bytes) {
        let (length, mut bytes) = self.partial.remove(&stream).unwrap();
        bytes.extend_from_slice(&part);
        assert!(bytes.len() <= length);
        if bytes.len() < length {
            self.partial.insert(stream, (length, bytes));
            return;
        }
        let response = WatchResponse::decode(Bytes::from(bytes)).unwrap();
        if response.watch_id != DISCARDED_WATCH_ID {
            self.queues.entry(stream).or_default().push_back(response);
        }
    }
}

/// A watch hub with batch limits that even a short history exceeds.
fn small_hub(revision: i64) -> WatchHub {
    let bounds = EventBatchLimits {
        records: 7,
        events: 9,
        bytes: 500,
        revisions: 5,
        deferred_bytes_min: 24,
        oversized_bytes: usize::MAX,
        oversized_events: usize::MAX,
        oversized_events_per_watch: 0,
        transfer_records: 3,
        missing_pages: 2,
        work: 11,
        round_bytes: 300,
        slice_bytes: 100,
        moves: 2,
        resumed: 1,
    };
    WatchHub::with_bounds(CONFIG, revision, bounds)
}

/// Like `small_hub`, but most revisions that change several keys are too large to buffer and are streamed.
fn streaming_hub(revision: i64) -> WatchHub {
    let bounds = EventBatchLimits {
        oversized_bytes: 70,
        oversized_events: 4,
        ..small_hub(revision).bounds
    };
    WatchHub::with_bounds(CONFIG, revision, bounds)
}
