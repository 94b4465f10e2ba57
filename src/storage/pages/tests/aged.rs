//! A file over many cycles of writes and compaction; pins and their expiry; the startup scan.

use super::model::random_batch;
use super::*;
use crate::limits::pages::{HEADROOM_PAGES, PAGE_BYTES, RESERVE_PAGES};
use crate::pages::store::checkpoint::RELOCATE_PAGES;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;

/// Runs rounds that each overwrite a fifth of the keys and delete the superseded records.
fn age(
    disk: &mut MemoryDisk,
    store: &mut PageStore,
    keys: i64,
    rounds: i64,
    length: usize,
) -> (ExpectedStoreData, Vec<u64>) {
    let mut model = ExpectedStoreData::default();
    let mut newest: Vec<RecordId> = Vec::new();
    let mut sizes = Vec::new();
    let mut rng = StdRng::seed_from_u64(3);
    let mut main = 1;
    for round in 0..rounds {
        let mut batch = CheckpointBatch::default();
        if round == 0 {
            for _ in 0..keys {
                main += 1;
                batch.records.push(record(main, "key", length));
                newest.push(RecordId::new(main, 0));
            }
        } else {
            newest.shuffle(&mut rng);
            for id in newest.iter_mut().take(keys as usize / 5) {
                main += 1;
                batch.records.push(record(main, "key", length));
                batch.deletes.push(std::mem::replace(id, RecordId::new(main, 0)));
            }
        }
        batch.deletes.sort();
        batch.fields = StateMachineMetadata {
            revision: main,
            applied_index: round as u64,
            ..StateMachineMetadata::default()
        };
        store.run(disk, batch.cut()).unwrap().unwrap();
        model.apply(&batch);
        sizes.push(store.size());
    }
    (model, sizes)
}

#[test]
fn file_size_stabilizes_under_updates() {
    for length in [200, 1500] {
        let (mut disk, mut store) = created();
        let (model, sizes) = age(&mut disk, &mut store, 2000, 60, length);
        assert_matches_model(&mut disk, &store, &model);
        let early = sizes[15..30].iter().max().unwrap();
        let late = sizes[45..].iter().max().unwrap();
        assert!(late * 10 <= early * 11, "grows: {sizes:?}");
        let live = model.records.len() as u64 * (length as u64 + 40);
        assert!(*late < 5 * live, "{late} bytes for {live}");
    }
}

/// The bytes of a store under [`churn`], as multiples of what its records need.
#[derive(Debug)]
struct Amplification {
    /// What checkpoints wrote, against the new values.
    written: f64,
    /// The peak of the file, against the peak of the stored values.
    size: f64,
    /// What is in use after the updates have ended and all history is compacted, against the current values.
    settled: f64,
}

/// Updates random keys, `percent` of them in each interval. Like Kubernetes, compacts to the revision of one interval
/// ago.
fn churn(length: usize, percent: usize) -> Amplification {
    const KEYS: usize = 2000;
    const INTERVALS: usize = 24;
    const CHECKPOINTS: usize = 4;
    let (mut disk, mut store) = created();
    let mut model = ExpectedStoreData::default();
    let mut rng = StdRng::seed_from_u64(7);
    let mut newest = vec![RecordId::ZERO; KEYS];
    // The records that each interval has superseded.
    let mut superseded: Vec<Vec<RecordId>> = Vec::new();
    let mut main = 1;
    let [mut added, mut written, mut size, mut stored] = [0; 4];
    for interval in 0..INTERVALS + 2 {
        let mut deletes = (interval.checked_sub(2)).map_or(Vec::new(), |due| superseded[due].clone());
        deletes.sort();
        superseded.push(Vec::new());
        for _ in 0..CHECKPOINTS {
            let keys = match interval {
                0 if main == 1 => Vec::from_iter(0..KEYS),
                1..INTERVALS => {
                    Vec::from_iter((0..KEYS * percent / 100 / CHECKPOINTS).map(|_| rng.random_range(0..KEYS)))
                }
                _ => Vec::new(),
            };
            let mut batch = CheckpointBatch {
                deletes: deletes.clone(),
                ..CheckpointBatch::default()
            };
            for key in keys {
                main += 1;
                batch.records.push(record(main, &key.to_string(), length));
                let previous = std::mem::replace(&mut newest[key], RecordId::new(main, 0));
                superseded[interval].extend((previous != RecordId::ZERO).then_some(previous));
            }
            let current = BTreeSet::from_iter(newest.iter().copied());
            let mut cut = batch.cut();
            cut.is_superseded = Some(Box::new(move |_, id| !current.contains(&id)));
            cut.defers_relocation = true;
            let commit = store.run(&mut disk, cut).unwrap().unwrap();
            deletes = commit.remaining_deletes;
            batch.deletes.truncate(batch.deletes.len() - deletes.len());
            model.apply(&batch);
            if (INTERVALS / 2..INTERVALS).contains(&interval) {
                added += (batch.records.len() * length) as u64;
                written += commit.written_bytes;
                size = size.max(store.size());
                stored = stored.max((model.records.len() * length) as u64);
            }
        }
        assert!(deletes.is_empty());
    }
    assert_matches_model(&mut disk, &store, &model);
    assert_eq!(model.records.len(), KEYS);
    Amplification {
        written: written as f64 / added as f64,
        size: size as f64 / stored as f64,
        settled: store.size_in_use() as f64 / (KEYS * length) as f64,
    }
}

#[test]
fn compactions_do_not_repack_values_that_are_about_to_be_deleted() {
    // The length of a value, the keys that are updated in an interval, and the bounds of the writes and of the file.
    let table = [
        (10_000, 130, 1.2, 1.7),
        (10_000, 40, 1.3, 1.9),
        (1500, 130, 1.5, 2.0),
        (1500, 40, 1.8, 2.5),
        (1500, 10, 2.7, 2.3),
    ];
    for (length, percent, written_max, size_max) in table {
        let found = churn(length, percent);
        let is_bounded = found.written < written_max && found.size < size_max && found.settled < 2.0;
        assert!(is_bounded, "{length} bytes, {percent} %: {found:.2?}");
    }
}

#[test]
fn deferred_relocation_still_shrinks_a_file_that_is_mostly_free() {
    for (deleted, shrinks) in [(500, false), (900, true)] {
        let (mut disk, mut store) = created();
        let mut batch = CheckpointBatch::default();
        batch.records.extend((0..1000).map(|at| record(at + 2, "key", 10_000)));
        store.run(&mut disk, batch.cut()).unwrap().unwrap();
        let full = store.size();
        let mut deletes = Vec::from_iter(batch.records.iter().take(deleted).map(|record| record.id));
        for _ in 0..10 {
            let cut = CheckpointInput {
                deletes: std::mem::take(&mut deletes),
                defers_relocation: true,
                ..CheckpointBatch::default().cut()
            };
            store.run(&mut disk, cut).unwrap().unwrap();
        }
        assert_eq!(store.size() < full / 4 * 3, shrinks, "{} of {full}", store.size());
    }
}

#[test]
fn space_is_released_online() {
    let (mut disk, mut store) = created();
    let mut model = ExpectedStoreData::default();
    let mut batch = CheckpointBatch::default();
    for main in 2..20_000 {
        batch.records.push(record(
            main,
            &format!("key-{main}"),
            if main % 3 == 0 { 3000 } else { 400 },
        ));
    }
    store.run(&mut disk, batch.cut()).unwrap().unwrap();
    model.apply(&batch);
    let pinned = (store.root().clone(), model.clone());
    let full = store.size();
    // One record in twenty survives. The survivors are spread over the whole file, the last ones at its very end.
    let batch = CheckpointBatch {
        deletes: model.records.keys().copied().filter(|id| id.main % 20 != 0).collect(),
        ..CheckpointBatch::default()
    };
    store.run(&mut disk, batch.cut()).unwrap().unwrap();
    model.apply(&batch);
    let idle = |store: &mut PageStore, disk: &mut MemoryDisk, rounds: u64| {
        for _ in 0..rounds {
            store.run(disk, CheckpointBatch::default().cut()).unwrap().unwrap();
        }
    };
    idle(&mut store, &mut disk, 10);
    assert_matches_model(&mut disk, &store, &model);
    assert!(
        dump(&mut disk, &store, &pinned.0).unwrap() == pinned.1,
        "the pinned root changed"
    );
    assert!(store.pins(5)[0].held_bytes * 2 > full);
    assert!(store.size() * 2 > full, "the pin keeps the pages");
    drop(pinned);
    let mut sizes = Vec::new();
    for _ in 0..30 {
        idle(&mut store, &mut disk, 1);
        assert_matches_model(&mut disk, &store, &model);
        sizes.push(store.size());
    }
    let size = store.size();
    let in_use = store.size_in_use();
    assert!(
        size < full / 5 && size < 3 * in_use,
        "{size} bytes of {full}, {in_use} in use: {sizes:?}"
    );
    let inode = disk.volume().resolve(Path::new(PATH)).unwrap();
    let contents = disk.volume().contents(inode).unwrap();
    assert!(
        contents.allocated() < full / 3,
        "{} bytes are allocated",
        contents.allocated()
    );
    let store = PageStore::open(&mut disk, Path::new(PATH), options()).unwrap();
    assert_matches_model(&mut disk, &store, &model);
}

/// Fills a file to `pages`, deletes all but the newest records, which are at its end, and lets checkpoints shrink it.
/// The disk space reserve must end up after the used pages too, so that a member can recover from a small quota.
fn assert_shrinks_to_used_size(options: Options, pages: u32) {
    let mut disk = MemoryDisk::new();
    let mut store = PageStore::create(&mut disk, Path::new(PATH), options).unwrap();
    let mut model = ExpectedStoreData::default();
    let mut main = 1;
    while store.size() < u64::from(pages) * PAGE_BYTES as u64 {
        let mut batch = CheckpointBatch::default();
        for _ in 0..100 {
            main += 1;
            batch.records.push(record(main, &format!("key-{main}"), 3000));
        }
        store.run(&mut disk, batch.cut()).unwrap().unwrap();
        model.apply(&batch);
    }
    let batch = CheckpointBatch {
        deletes: model.records.keys().copied().filter(|id| id.main < main - 50).collect(),
        ..CheckpointBatch::default()
    };
    store.run(&mut disk, batch.cut()).unwrap().unwrap();
    model.apply(&batch);
    let mut sizes = Vec::new();
    for _ in 0..20 {
        store.run(&mut disk, CheckpointBatch::default().cut()).unwrap().unwrap();
        sizes.push(store.size());
    }
    assert_matches_model(&mut disk, &store, &model);
    let in_use = store.size_in_use();
    assert!(store.size() < 2 * in_use, "{in_use} bytes are in use of {sizes:?}");
}

#[test]
fn file_smaller_than_its_reserve_shrinks_to_used_size() {
    let options = Options {
        reserve_pages: RESERVE_PAGES,
        ..options()
    };
    assert_shrinks_to_used_size(options, RESERVE_PAGES / 4);
}

#[test]
fn file_smaller_than_the_relocation_budget_shrinks_to_used_size() {
    assert_shrinks_to_used_size(options(), RELOCATE_PAGES / 4);
}

/// After a restart no free page is known to have disk blocks, and the reserve lies behind many short free runs.
#[test]
fn restarts_do_not_grow_the_file() {
    let options = Options {
        reserve_pages: RESERVE_PAGES,
        ..options()
    };
    let mut disk = MemoryDisk::new();
    let mut store = PageStore::create(&mut disk, Path::new(PATH), options.clone()).unwrap();
    let (model, _) = age(&mut disk, &mut store, 4000, 8, 5000);
    let size = store.size();
    let file_pages = store.space.file_pages;
    for _ in 0..5 {
        store = PageStore::open(&mut disk, Path::new(PATH), options.clone()).unwrap();
        let unchanged = CheckpointInput::new(model.fields.clone(), 0);
        store.run(&mut disk, unchanged).unwrap().unwrap();
        assert!(store.space.backed_pages() >= RESERVE_PAGES);
        assert!(store.space.file_pages <= file_pages + HEADROOM_PAGES);
        assert!(store.size() <= size + u64::from(HEADROOM_PAGES) * PAGE_BYTES as u64);
    }
    assert_matches_model(&mut disk, &store, &model);
}

/// The values outgrow the headroom, so the file grows past its reserve, and gets new headroom after them.
#[test]
fn headroom_does_not_count_as_size() {
    for extra_headroom in [0, 2 << 20] {
        let options = Options {
            reserve_pages: RESERVE_PAGES,
            ..options()
        };
        let mut disk = MemoryDisk::new();
        let mut store = PageStore::create(&mut disk, Path::new(PATH), options).unwrap();
        store.set_extra_headroom(1 << 20);
        store.settle(&mut disk).unwrap();
        store.set_extra_headroom(extra_headroom);
        store.settle(&mut disk).unwrap();
        age(&mut disk, &mut store, 30, 1, 260_000);
        let size = store.size();
        let in_use = store.size_in_use();
        assert!(size < in_use / 10 * 11, "{in_use} of {size} bytes are in use");
    }
}

/// Two of these values leave a third of a write buffer's pages unused. Such gaps belong to the reserve.
#[test]
fn gaps_between_the_first_large_values_do_not_count_as_size() {
    let options = Options {
        reserve_pages: RESERVE_PAGES,
        ..options()
    };
    let mut disk = MemoryDisk::new();
    let mut store = PageStore::create(&mut disk, Path::new(PATH), options).unwrap();
    age(&mut disk, &mut store, 300, 1, 90_100);
    let size = store.size();
    let in_use = store.size_in_use();
    assert!(size < in_use / 10 * 11, "{in_use} of {size} bytes are in use");
}

#[test]
fn expired_root_fails_reads_and_its_pages_are_reused() {
    let (mut disk, mut store) = created();
    let mut batch = CheckpointBatch::default();
    batch.records.extend((2..2000).map(|main| record(main, "key", 300)));
    store.run(&mut disk, batch.cut()).unwrap().unwrap();
    let held = store.root().clone();
    let mut cache = PageCache::new(1 << 20);
    load(&mut disk, &store, &held, &mut cache, |cache| {
        held.record(cache, RecordId::new(50, 0))
    })
    .unwrap()
    .unwrap();
    let mut scan = KeyVersionScan::new(RecordId::new(1500, 0));
    let Err(ReadFailure::Missing(in_flight)) = scan.step(&held, &mut cache, 1, |_| ControlFlow::Continue(())) else {
        panic!("a page of the middle is not in the cache yet");
    };
    let mut all = CheckpointBatch {
        deletes: batch.records.iter().map(|record| record.id).collect(),
        ..CheckpointBatch::default()
    };
    all.fields.applied_index = 1000;
    store.run(&mut disk, all.cut()).unwrap().unwrap();
    let pins = store.pins(1700);
    assert_eq!(
        (pins.len(), pins[0].generation, pins[0].age_ms),
        (1, held.generation(), 700)
    );
    assert!(pins[0].held_bytes > 600_000);
    store.expire(held.generation());
    assert!(held.is_expired() && store.pins(1700).is_empty());
    for main in 3..8 {
        let mut more = CheckpointBatch::default();
        more.records
            .extend((0..1000).map(|at| record(main * 1000 + at, "key", 300)));
        store.run(&mut disk, more.cut()).unwrap().unwrap();
    }
    // The read now returns another commit's page, which must be reported as expiry, not corruption.
    let (bytes, length) = disk.read(store.file(), in_flight.offset(), in_flight.length()).unwrap();
    let late = held.insert(&mut cache, &in_flight, &bytes[..length]);
    assert_eq!(late, Err(ReadFailure::Expired { revision: 0 }));
    let missing = held.record(&mut cache, RecordId::new(1500, 0));
    assert!(matches!(missing, Err(ReadFailure::Expired { .. })), "{missing:?}");
}

#[test]
fn deletes_beyond_the_budget_are_returned() {
    let (mut disk, mut store) = created();
    let mut batch = CheckpointBatch::default();
    batch.records.extend((2..4000).map(|main| record(main, "key", 300)));
    store.run(&mut disk, batch.cut()).unwrap().unwrap();
    let mut model = ExpectedStoreData::default();
    model.apply(&batch);
    let mut deletes: Vec<RecordId> = model.records.keys().copied().filter(|id| id.main % 2 == 0).collect();
    let mut rounds = 0;
    while !deletes.is_empty() {
        // An urgent checkpoint with no reserved pages has the smallest page budget for deletes.
        let batch = CheckpointBatch {
            deletes: deletes.clone(),
            urgent: true,
            ..CheckpointBatch::default()
        };
        let left = store.run(&mut disk, batch.cut()).unwrap().unwrap().remaining_deletes;
        assert!(left.len() < deletes.len() && deletes.ends_with(&left));
        deletes.truncate(deletes.len() - left.len());
        model.apply(&CheckpointBatch {
            deletes,
            ..CheckpointBatch::default()
        });
        assert_matches_model(&mut disk, &store, &model);
        deletes = left;
        rounds += 1;
    }
    assert!(rounds > 3);
}

#[test]
fn startup_scan_reads_all_heads_in_order() {
    let mut rng = StdRng::seed_from_u64(11);
    let mut with_overflow_keys = 0;
    for size in [0, 1, 30, 2500] {
        let (mut disk, mut store) = created();
        let mut model = ExpectedStoreData::default();
        for _ in 0..4 {
            let batch = random_batch(&mut rng, &model, size);
            store.run(&mut disk, batch.cut()).unwrap().unwrap();
            model.apply(&batch);
        }
        let mut scan = StartupLeafScan::new(&store, &mut disk).unwrap();
        let mut found = Vec::new();
        while let Some(batch) = scan.next(&store, &mut disk).unwrap() {
            let fields =
                |head: KeyVersionHeader<'_>| (head.id, head.key.to_vec(), head.version, head.lease, head.value_length);
            let mut of_batch = Vec::new();
            if batch.heads(|head| of_batch.push(fields(head))).unwrap() == LeafDecodeOutcome::OverflowKeys {
                of_batch.clear();
                let take = |head: KeyVersionHeader<'_>| {
                    of_batch.push(fields(head));
                    Ok::<(), FatalStoreError>(())
                };
                scan.heads(&store, &mut disk, &batch, take).unwrap();
                with_overflow_keys += 1;
            }
            found.append(&mut of_batch);
            scan.recycle(batch);
        }
        let expected = model.records.values().map(|record| {
            (
                record.id,
                record.key.to_vec(),
                record.version,
                record.lease,
                record.value.len(),
            )
        });
        assert_eq!(found, expected.collect::<Vec<_>>());
    }
    assert!(with_overflow_keys > 0, "no overflow key was generated");
}

#[test]
fn invalid_cuts_are_rejected() {
    let (mut disk, mut store) = created();
    let mut refused = |change: &dyn Fn(&mut CheckpointInput)| {
        let mut cut = CheckpointInput::new(StateMachineMetadata::default(), 0);
        change(&mut cut);
        store.begin(cut).unwrap_err()
    };
    let error = refused(&|cut| cut.fields.membership = vec![0; 4097].into());
    assert_eq!(error, CheckpointInputError::Membership { length: 4097 });
    let error = refused(&|cut| drop(cut.trees.entry(TreeId::Users).or_default().insert(vec![7; 1025], None)));
    assert_eq!(
        error,
        CheckpointInputError::Key {
            tree: TreeId::Users,
            length: 1025
        }
    );
    let error = refused(&|cut| cut.trees = [(TreeId::Records, TreeUpdates::new())].into());
    assert_eq!(error, CheckpointInputError::Records);
    let error = refused(&|cut| cut.deletes = vec![RecordId::new(2, 0), RecordId::new(2, 0)]);
    assert_eq!(error, CheckpointInputError::Order);
    store
        .run(&mut disk, CheckpointInput::new(StateMachineMetadata::default(), 0))
        .unwrap()
        .unwrap();
}

#[test]
fn file_never_exceeds_its_size_limit() {
    let mut disk = MemoryDisk::new();
    let limited = Options {
        limit_bytes: 1 << 20,
        ..options()
    };
    let mut store = PageStore::create(&mut disk, Path::new(PATH), limited).unwrap();
    let mut model = ExpectedStoreData::default();
    let mut rng = StdRng::seed_from_u64(5);
    let mut refused = 0;
    for _ in 0..40 {
        let main = model.fields.revision.max(1);
        let mut batch = CheckpointBatch::default();
        batch.records.extend((1..200).map(|at| record(main + at, "key", 400)));
        batch.fields.revision = main + 200;
        match store.run(&mut disk, batch.cut()).unwrap() {
            Ok(_) => model.apply(&batch),
            Err(CheckpointAbortReason::Limit { limit_bytes }) => {
                assert_eq!(limit_bytes, 1 << 20);
                refused += 1;
                let deletes = model.records.keys().copied().filter(|_| rng.random_bool(0.8)).collect();
                let batch = CheckpointBatch {
                    deletes,
                    urgent: true,
                    fields: model.fields.clone(),
                    ..CheckpointBatch::default()
                };
                if let Ok(commit) = store.run(&mut disk, batch.cut()).unwrap() {
                    let left = commit.remaining_deletes;
                    let deletes = batch.deletes.iter().copied().filter(|id| !left.contains(id)).collect();
                    model.apply(&CheckpointBatch { deletes, ..batch });
                }
            }
            Err(other) => panic!("{other}"),
        }
        assert!(store.size() <= 1 << 20);
        assert_matches_model(&mut disk, &store, &model);
    }
    assert!(refused > 2, "the limit was never reached");
}
