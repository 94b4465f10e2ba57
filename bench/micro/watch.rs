//! Benchmarks of event delivery to watches on one thread, with messages copied as a connection copies them.
//!
//! `fan-out-1000`: one put of 256 bytes to a key that 1000 streams watch; reported per event. `one-of-10000`: a put
//! that matches one of 10 000 watches, half of which are on ranges. `catch-up`: a watch that starts 1000 puts ago,
//! within the in-memory event window; reported per event.

use super::clock::ThreadTime;
use super::key;
use bytes::BytesMut;
use criterion::{Criterion, Throughput};
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::mvcc::watch::{
    CreateRequest, EventHistorySources, Message, StreamId, WatchHub, WatchHubConfig, WatchResponseSink,
};
use ringd_state_machine::mvcc::window::EventWindow;
use ringd_storage::pages::{Corrupt, PageAddress, PageCache, Root};
use std::hint::black_box;
use std::time::Duration;

const WINDOW_BYTES: usize = 8 << 20;
const NOW: Duration = Duration::ZERO;
const FAN_OUT: u64 = 1000;
const WATCHES: u64 = 10_000;
const BEHIND: i64 = 1000;

/// Watches on a store whose events are all in the in-memory event window, with none on disk.
struct WatchFixture {
    window: EventWindow,
    revision: i64,
    cache: PageCache,
    hub: WatchHub,
    sink: CountingWatchSink,
}

/// Counts watch responses in place of sending them to sockets.
#[derive(Default)]
struct CountingWatchSink {
    out: BytesMut,
    messages: u64,
}

impl WatchResponseSink for CountingWatchSink {
    fn can_send(&self, _stream: StreamId) -> bool {
        true
    }

    fn send(&mut self, _stream: StreamId, message: Message<'_>) {
        self.messages += 1;
        self.out.clear();
        message.copy_to(&mut self.out);
        black_box(&self.out);
    }

    fn begin(&mut self, _stream: StreamId, _length: usize) {
        self.messages += 1;
    }

    fn send_part(&mut self, _stream: StreamId, part: bytes::Bytes) {
        black_box(part);
    }
}

struct CachedWatchHistory<'a>(&'a mut PageCache);

impl EventHistorySources for CachedWatchHistory<'_> {
    fn cache(&mut self) -> &mut PageCache {
        self.0
    }

    fn corruption(&self, _address: &PageAddress) -> Option<Corrupt> {
        None
    }

    fn compact_revision(&self) -> i64 {
        -1
    }

    fn revision_at(&self, _key: &[u8], _main: i64) -> Option<Revision> {
        None
    }
}

impl WatchFixture {
    fn new() -> WatchFixture {
        let config = WatchHubConfig {
            cluster_id: 1,
            member_id: 2,
            fragment_bytes: 2 << 20,
            progress_interval: Duration::from_secs(600),
            seed: 1,
            key_bytes_max: usize::MAX,
        };
        WatchFixture {
            window: EventWindow::new(1),
            revision: 1,
            cache: PageCache::new(0),
            hub: WatchHub::new(config, 1),
            sink: CountingWatchSink::default(),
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
            compact_revision: -1,
            applied_index: 0,
            sole_voter: true,
            has_alarm: false,
            term: 1,
            window: self.window.view(),
            pages: Root::empty(Default::default()),
        }
    }

    fn watch(&mut self, stream: StreamId, key: &str, range_end: &str, start_revision: i64) {
        let request = CreateRequest {
            key: key.as_bytes(),
            range_end: range_end.as_bytes(),
            start_revision,
            ..CreateRequest::default()
        };
        let view = self.view();
        self.hub.open(stream, NOW);
        self.hub.create(stream, request, &view, NOW, &mut self.sink);
    }

    fn put(&mut self, key: &str) {
        self.revision += 1;
        let fields = KeyValueView {
            key: key.as_bytes(),
            value: &[b'v'; 256],
            create_revision: self.revision,
            mod_revision: self.revision,
            version: 1,
            lease: 0,
        };
        self.window
            .append(Revision::new(self.revision, 0), None, false, &fields);
        self.window.trim(self.revision, WINDOW_BYTES, 0);
    }

    /// Delivers all pending events. Returns the number of messages.
    fn settle(&mut self) -> u64 {
        let (view, before) = (self.view(), self.sink.messages);
        let mut reader = CachedWatchHistory(&mut self.cache);
        while self.hub.advance(&view, &mut reader, &mut self.sink, NOW).more {}
        self.sink.messages - before
    }
}

pub fn bench(criterion: &mut Criterion<ThreadTime>) {
    let mut group = criterion.benchmark_group("watch");
    group.throughput(Throughput::Elements(FAN_OUT));
    let mut world = WatchFixture::new();
    (0..FAN_OUT).for_each(|stream| world.watch(stream, &key(1), "", 0));
    group.bench_function("fan-out-1000", |bencher| {
        bencher.iter(|| {
            world.put(&key(1));
            assert_eq!(world.settle(), FAN_OUT);
        });
    });
    group.throughput(Throughput::Elements(1));
    let mut world = WatchFixture::new();
    for watch in 0..WATCHES {
        // A range that covers only this key, so that it does not overlap another watch.
        let end = key(watch) + "\0";
        let end = if watch % 2 == 0 { "" } else { &end };
        world.watch(watch, &key(watch), end, 0);
    }
    let mut number = 0;
    group.bench_function("one-of-10000", |bencher| {
        bencher.iter(|| {
            number = (number + 7919) % WATCHES;
            world.put(&key(number));
            assert_eq!(world.settle(), 1);
        });
    });
    group.throughput(Throughput::Elements(BEHIND as u64));
    let mut world = WatchFixture::new();
    (0..2 * BEHIND).for_each(|_| world.put(&key(1)));
    group.bench_function("catch-up", |bencher| {
        bencher.iter(|| {
            world.watch(1, &key(1), "", world.revision - BEHIND + 1);
            assert!(world.settle() > 0);
            world.hub.close(1);
        });
    });
    group.finish();
}
