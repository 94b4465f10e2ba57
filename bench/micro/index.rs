//! Benchmarks of the in-memory key index with 200 000 keys, which exceeds the CPU caches.
//!
//! `get` reads one key at the newest revision, with a new pin each time. `range-100` reads 100 keys from a random
//! start. `count` counts all keys. `put` adds a version of a random key, publishing after every 64. `create-delete`
//! creates a key and deletes it.

use super::clock::ThreadTime;
use super::{Random, key};
use criterion::{Criterion, Throughput};
use ringd_proto::interval::RangeEnd;
use ringd_state_machine::mvcc::index::{IndexWriter, KeyIndexTree, NEWEST};
use ringd_state_machine::mvcc::revision::Revision;
use std::hint::black_box;
use std::ops::ControlFlow;

const KEYS: u64 = 200_000;
/// The number of key changes between two publications of the index to readers, as under load.
const BATCH: i64 = 64;
const ROWS: u64 = 100;

/// An index writer in which every key has been put once.
struct PrefilledKeyIndex {
    writer: IndexWriter<()>,
    main: i64,
}

impl PrefilledKeyIndex {
    fn new() -> PrefilledKeyIndex {
        let mut filled = PrefilledKeyIndex {
            writer: IndexWriter::new(KeyIndexTree::new(), ()),
            main: 1,
        };
        (0..KEYS).for_each(|number| {
            filled.put(&key(number));
        });
        filled.writer.publish(());
        filled
    }

    fn next(&mut self) -> Revision {
        if self.main % BATCH == 0 {
            self.writer.publish(());
        }
        self.main += 1;
        Revision::new(self.main, 0)
    }

    fn put(&mut self, key: &str) {
        let revision = self.next();
        black_box(self.writer.put(key.as_bytes(), revision, 0, 0));
    }

    fn delete(&mut self, key: &str) {
        let revision = self.next();
        assert!(self.writer.delete(key.as_bytes(), revision).is_some());
    }
}

pub fn bench(criterion: &mut Criterion<ThreadTime>) {
    let mut group = criterion.benchmark_group("index");
    let mut filled = PrefilledKeyIndex::new();
    let keys: Vec<String> = (0..KEYS).map(key).collect();
    let mut random = Random(1);
    let index = filled.writer.index().clone();
    group.bench_function("get", |bencher| {
        bencher.iter(|| {
            let key = &keys[random.below(KEYS) as usize];
            let found = index.pin().get(key.as_bytes(), NEWEST);
            assert!(found.is_some());
            found
        });
    });
    group.throughput(Throughput::Elements(ROWS));
    group.bench_function("range-100", |bencher| {
        bencher.iter(|| {
            let start = &keys[random.below(KEYS) as usize];
            let mut rows = 0;
            index
                .pin()
                .range(start.as_bytes(), RangeEnd::Unbounded, NEWEST, |key, meta| {
                    black_box((key, meta));
                    rows += 1;
                    match rows < ROWS {
                        true => ControlFlow::Continue(()),
                        false => ControlFlow::Break(()),
                    }
                })
        });
    });
    group.throughput(Throughput::Elements(1));
    group.bench_function("count", |bencher| {
        bencher.iter(|| {
            let (count, rest) = index
                .pin()
                .count(b"/registry/", RangeEnd::Before(b"/registry0"), NEWEST);
            assert_eq!((count, rest), (KEYS, None));
        });
    });
    group.bench_function("create-delete", |bencher| {
        bencher.iter(|| {
            let new = key(KEYS + random.below(KEYS));
            filled.put(&new);
            filled.delete(&new);
        });
    });
    group.bench_function("put", |bencher| {
        bencher.iter(|| filled.put(&keys[random.below(KEYS) as usize]));
    });
    group.finish();
}
