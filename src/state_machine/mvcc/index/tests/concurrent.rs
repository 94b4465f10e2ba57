//! One writer and concurrent readers: every pinned state must be one state of the planned history, and stay unchanged.

use super::check::{IndexRangeReader, check_invariants};
use crate::mvcc::index::{IndexWriter, KeyIndexTree, KeyVersionMetadata, NEWEST, SharedKeyIndex};
use crate::mvcc::revision::Revision;
use rand::prelude::*;
use rand_chacha::ChaCha8Rng;
use ringd_proto::interval::RangeEnd;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

const KEYS: usize = 600;
const READERS: usize = 3;

/// The value published with each index state: the readable revisions. Also counts its live instances.
struct CountedRevisions {
    main: i64,
    compact_main: i64,
    alive: Arc<AtomicUsize>,
}

impl CountedRevisions {
    fn new(main: i64, compact_main: i64, alive: &Arc<AtomicUsize>) -> CountedRevisions {
        alive.fetch_add(1, Ordering::Relaxed);
        CountedRevisions {
            main,
            compact_main,
            alive: Arc::clone(alive),
        }
    }
}

impl Drop for CountedRevisions {
    fn drop(&mut self) {
        self.alive.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A precomputed history, so that readers can check every state without synchronizing with the writer.
struct PrecomputedKeyHistory {
    /// Per main revision the changes: key, and the version or `None` for a deletion.
    changes: Vec<Vec<(usize, Option<KeyVersionMetadata>)>>,
    /// Per key its revisions in order.
    histories: Vec<Vec<(i64, Option<KeyVersionMetadata>)>>,
    /// Live keys per main revision.
    counts: Vec<u64>,
}

fn key(number: usize) -> Vec<u8> {
    format!("/registry/{}/namespace-{}/{number:04}", number % 3, number % 11).into_bytes()
}

impl PrecomputedKeyHistory {
    fn new(seed: u64, mains: usize) -> PrecomputedKeyHistory {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut live: Vec<Option<KeyVersionMetadata>> = vec![None; KEYS];
        let mut plan = PrecomputedKeyHistory {
            changes: vec![Vec::new(); 2],
            histories: vec![Vec::new(); KEYS],
            counts: vec![0; 2],
        };
        for main in 2..mains as i64 {
            let mut numbers: Vec<usize> = (0..KEYS).sample(&mut random, 4);
            // One key is written all the time, so that its list grows while it is read.
            numbers.retain(|number| *number != 0);
            numbers.push(0);
            let mut changes: Vec<(usize, Option<KeyVersionMetadata>)> = Vec::new();
            for number in numbers {
                let revision = Revision::new(main, changes.len() as u32);
                let before = live[number];
                let deletes = before.is_some() && random.random_ratio(2, 5) && number != 0;
                live[number] = (!deletes).then(|| KeyVersionMetadata {
                    revision,
                    create_revision: before.map_or(main, |meta| meta.create_revision),
                    version: before.map_or(0, |meta| meta.version) + 1,
                    lease: random.random_range(0..2),
                });
                changes.push((number, live[number]));
                plan.histories[number].push((main, live[number]));
            }
            plan.changes.push(changes);
            plan.counts.push(live.iter().flatten().count() as u64);
        }
        plan
    }

    fn get(&self, number: usize, at_main: i64) -> Option<KeyVersionMetadata> {
        let history = &self.histories[number];
        history[..history.partition_point(|(main, _)| *main <= at_main)]
            .last()?
            .1
    }
}

fn write(
    plan: &PrecomputedKeyHistory,
    writer: &mut IndexWriter<CountedRevisions>,
    alive: &Arc<AtomicUsize>,
    random: &mut ChaCha8Rng,
) {
    let mut compact_main = 0;
    let mut removed = Vec::new();
    for (main, changes) in plan.changes.iter().enumerate().skip(2) {
        let main = main as i64;
        for (sub, (number, meta)) in changes.iter().enumerate() {
            let revision = Revision::new(main, sub as u32);
            match meta {
                Some(meta) => assert_eq!(writer.put(&key(*number), revision, meta.lease, 0).current, *meta),
                None => assert!(writer.delete(&key(*number), revision).is_some()),
            }
        }
        if random.random_ratio(1, 3) {
            writer.publish(CountedRevisions::new(main, compact_main, alive));
        }
        if main % 150 == 0 {
            compact_main = main - random.random_range(1..100);
            // Publish the compact revision before pruning, and spread the pruning over several publications.
            for number in 0..KEYS {
                if number % 100 == 0 {
                    writer.publish(CountedRevisions::new(main, compact_main, alive));
                }
                writer.prune(&key(number), compact_main, &mut removed);
            }
            check_invariants(writer.tree());
        }
    }
    let last = plan.changes.len() as i64 - 1;
    writer.publish(CountedRevisions::new(last, compact_main, alive));
}

/// Checks one pinned state at one revision, in one of several ways.
fn check_read(
    plan: &PrecomputedKeyHistory,
    index: &SharedKeyIndex<CountedRevisions>,
    random: &mut ChaCha8Rng,
    seen: &mut i64,
) {
    let pinned = index.pin();
    let CountedRevisions { main, compact_main, .. } = *pinned.view();
    assert!(main >= *seen, "the view went back from {seen} to {main}");
    *seen = main;
    let newest = random.random_ratio(1, 3);
    let at_main = if newest {
        main
    } else {
        random.random_range(compact_main..=main)
    };
    let requested = if newest { NEWEST } else { at_main };
    match random.random_range(0..4) {
        0 => {
            let number = random.random_range(0..KEYS);
            assert_eq!(
                pinned.get(&key(number), requested),
                plan.get(number, at_main),
                "{number} at {at_main} of {main}"
            );
        }
        1 => assert_eq!(
            pinned.get(&key(0), requested),
            plan.get(0, at_main),
            "busy key at {at_main} of {main}"
        ),
        2 => {
            let (counted, resume) = pinned.count(b"", RangeEnd::Unbounded, requested);
            assert_eq!(
                (counted, resume),
                (plan.counts[at_main as usize], None),
                "count at {at_main} of {main}"
            );
        }
        _ => {
            let start = key(random.random_range(0..KEYS));
            let end = key(random.random_range(0..KEYS));
            let mut expected: BTreeMap<Vec<u8>, KeyVersionMetadata> = BTreeMap::new();
            for number in 0..KEYS {
                let key = key(number);
                if let Some(meta) = plan.get(number, at_main).filter(|_| start <= key && key < end) {
                    expected.insert(key, meta);
                }
            }
            let mut visited = BTreeMap::new();
            let resume = pinned.range(&start, RangeEnd::Before(&end), requested, |key, meta| {
                visited.insert(key.to_vec(), meta);
                std::ops::ControlFlow::Continue(())
            });
            assert_eq!((visited, resume), (expected, None), "range at {at_main} of {main}");
        }
    }
}

fn stress(seed: u64, mains: usize) {
    let plan = PrecomputedKeyHistory::new(seed, mains);
    let alive = Arc::new(AtomicUsize::new(0));
    let mut writer = IndexWriter::new(KeyIndexTree::new(), CountedRevisions::new(1, 0, &alive));
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for reader in 0..READERS {
            let plan = &plan;
            let done = &done;
            let index = Arc::clone(writer.index());
            scope.spawn(move || {
                let mut random = ChaCha8Rng::seed_from_u64(seed + 1 + reader as u64);
                let mut seen = 0;
                let mut reads = 0;
                while !done.load(Ordering::Acquire) || reads < 10 {
                    check_read(plan, &index, &mut random, &mut seen);
                    reads += 1;
                }
            });
        }
        // Stops the reader threads even if the writer panics.
        struct StopReadersGuard<'a>(&'a AtomicBool);
        impl Drop for StopReadersGuard<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Release);
            }
        }
        let _done = StopReadersGuard(&done);
        write(&plan, &mut writer, &alive, &mut ChaCha8Rng::seed_from_u64(seed));
    });
    drop(writer);
    eventually(|| {
        crossbeam_epoch::pin().flush();
        alive.load(Ordering::Relaxed) == 0
    });
}

/// Waits for deferred frees, which guards of other tests on the global epoch can delay.
fn eventually(mut done: impl FnMut() -> bool) {
    for _ in 0..30_000 {
        if done() {
            return;
        }
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    panic!("retired memory was never released");
}

#[test]
fn writer_frees_views_and_replaced_trees_incrementally() {
    let alive = Arc::new(AtomicUsize::new(0));
    let mut tree = KeyIndexTree::new();
    for number in 0..120_000 {
        tree.put(&key(number), Revision::new(2, number as u32), 0, 0);
    }
    let mut writer = IndexWriter::new(tree, CountedRevisions::new(2, 0, &alive));
    let index = Arc::clone(writer.index());
    let pinned = index.pin();
    writer.replace(KeyIndexTree::new());
    writer.publish(CountedRevisions::new(2, 0, &alive));
    for _ in 0..1000 {
        assert!(!writer.collect(), "nothing is freed while it is pinned");
    }
    assert_eq!(alive.load(Ordering::Relaxed), 2);
    assert!(pinned.get(&key(7), NEWEST).is_some());
    drop(pinned);
    eventually(|| writer.collect());
    assert_eq!(
        alive.load(Ordering::Relaxed),
        1,
        "the view is dropped before the tree is freed"
    );
    let mut steps = 1;
    while writer.collect() {
        steps += 1;
    }
    assert!(steps > 1, "120 000 keys are more than one step");
}

#[test]
fn readers_see_planned_states_only() {
    let mains = if cfg!(miri) { 400 } else { 4000 };
    (0..2).for_each(|seed| stress(seed * 100, mains));
}

#[test]
fn slices_in_new_pins_show_one_revision() {
    let mut writer = IndexWriter::new(KeyIndexTree::new(), 1);
    for number in 0..2000 {
        writer.put(&key(number), Revision::new(2, number as u32), 0, 0);
    }
    writer.publish(2);
    let mut next = Some(Vec::new());
    let mut seen = Vec::new();
    let mut main = 2;
    while let Some(start) = next {
        let pinned = writer.index().pin();
        next = pinned.range(&start, RangeEnd::Unbounded, 2, |key, meta| {
            seen.push((key.to_vec(), meta.revision.main));
            if seen.len() % 50 == 0 {
                std::ops::ControlFlow::Break(())
            } else {
                std::ops::ControlFlow::Continue(())
            }
        });
        drop(pinned);
        main += 1;
        for (sub, number) in (0..3000).step_by(7).enumerate() {
            let key = key(number);
            let revision = Revision::new(main, sub as u32);
            match main % 3 {
                0 => drop(writer.delete(&key, revision)),
                _ => drop(writer.put(&key, revision, 0, 0)),
            }
        }
        writer.publish(main);
    }
    assert_eq!(seen.len(), 2000);
    assert!(seen.is_sorted() && seen.iter().all(|(_, main)| *main == 2));
    assert!(writer.index().pin().count_all(b"", RangeEnd::Unbounded, 2) == 2000);
}
