//! Tests of the pages kept in memory for all threads (the resident set), and of preloading them after startup.

use super::compression::pods;
use super::*;
use std::sync::atomic::{AtomicBool, Ordering};

fn with_capacity(resident_bytes: usize) -> Options {
    Options {
        resident_bytes,
        ..options()
    }
}

fn filled(resident_bytes: usize) -> (MemoryDisk, PageStore) {
    let mut disk = MemoryDisk::new();
    let mut store = PageStore::create(&mut disk, Path::new(PATH), with_capacity(resident_bytes)).unwrap();
    store.run(&mut disk, pods(2..1002).cut()).unwrap().unwrap();
    (disk, store)
}

/// The revisions among `mains` that can be read without the disk.
fn in_memory(root: &Root, mains: impl Iterator<Item = i64>) -> Vec<i64> {
    let mut cache = PageCache::new(0);
    let is_here = |main: &i64| matches!(root.record(&mut cache, RecordId::new(*main, 0)), Ok(Some(_)));
    mains.filter(is_here).collect()
}

pub(super) fn preload(disk: &mut dyn Disk, store: &PageStore) -> usize {
    let mut preload = PagePreloadProgress::default();
    let mut count = 0;
    while let Some(reads) = preload.step(store.root()) {
        for read in reads {
            let (bytes, length) = disk.read(store.file(), read.offset(), read.length()).unwrap();
            preload.insert(store.root(), &read, &bytes[..length]);
            count += 1;
        }
    }
    count
}

#[test]
fn prefetched_leaves_lead_to_the_same_records_as_a_descent() {
    const END: i64 = 9000;
    let mut disk = MemoryDisk::new();
    let mut store = PageStore::create(&mut disk, Path::new(PATH), with_capacity(64 << 20)).unwrap();
    let is_stored = |main: &i64| (2..END).contains(main) && main % 5 != 0;
    // Sixteen of these fill a leaf, so that the tree has three levels.
    let records = (0..END).filter(is_stored).map(|main| record(main, "key", 480));
    let batch = CheckpointBatch {
        records: records.collect(),
        ..CheckpointBatch::default()
    };
    store.run(&mut disk, batch.cut()).unwrap().unwrap();
    let root = store.root();
    let cache = &mut PageCache::new(0);
    // Batches within one leaf, across leaves and across inner nodes, in no order.
    for step in [0, 1, 20, 1500] {
        for first in (0..END + 10).step_by(7) {
            let ids = [2, 5, 0, 3].map(|nth| RecordId::new(first + nth * step, 0));
            let leaves = root.prefetch(cache, &ids);
            for id in ids {
                assert!(leaves.of(id).is_some(), "{id:?} of {ids:?}");
                let found = root.record_in(cache, &leaves, id).unwrap();
                assert_eq!(found.map(|record| record.view().id), is_stored(&id.main).then_some(id));
            }
        }
    }
}

#[test]
fn written_pages_are_resident_until_they_are_freed() {
    let (mut disk, mut store) = filled(64 << 20);
    assert_eq!(in_memory(store.root(), 2..1002).len(), 1000);
    let mut cut = CheckpointInput::new(store.root().fields().clone(), 0);
    cut.deletes = (2..1002)
        .filter(|main| main % 10 != 0)
        .map(|main| RecordId::new(main, 0))
        .collect();
    store.run(&mut disk, cut).unwrap().unwrap();
    assert_eq!(in_memory(store.root(), 2..1002).len(), 100);
    assert_eq!(
        store.cache_usage().misses,
        0,
        "the checkpoint read nothing from the disk"
    );
    assert!(store.resident_usage().bytes as u64 <= store.size_in_use());
}

#[test]
fn the_resident_set_stays_within_its_capacity() {
    let (_, store) = filled(1 << 20);
    assert!((1 << 19..=1 << 20).contains(&store.resident_usage().bytes));
}

#[test]
fn checkpoint_copies_no_more_values_than_the_capacity_holds() {
    let (_, store) = filled(1 << 20);
    assert!(!in_memory(store.root(), 2..502).is_empty());
    assert_eq!(in_memory(store.root(), 902..1002), [0; 0]);
}

#[test]
fn leaves_stay_resident_while_values_are_evicted() {
    let (mut disk, mut store) = filled(2 << 20);
    store.run(&mut disk, pods(1002..2002).cut()).unwrap().unwrap();
    assert!(in_memory(store.root(), 2..2002).len() < 1000);
    let mut scan = KeyVersionScan::new(RecordId::ZERO);
    let mut cache = PageCache::new(0);
    let mut records = 0;
    let count = |_: KeyVersionHeader<'_>| {
        records += 1;
        std::ops::ControlFlow::Continue(())
    };
    let progress = scan.step_heads(store.root(), &mut cache, usize::MAX, count);
    assert!(matches!(progress, Ok(TreeScanProgress::End)));
    assert_eq!(records, 2000);
}

/// Resizes the resident set with a floor of 1 MiB, and returns its size.
fn resize(store: &PageStore, limit: usize, ends_period: bool) -> usize {
    store.resize_resident_set(ResidentSetSize {
        floor: 1 << 20,
        limit,
        ends_period,
    });
    store.resident_usage().bytes
}

fn read_from(disk: &mut MemoryDisk, store: &PageStore, root: &Root, mut cache: PageCache, main: i64) {
    load(disk, store, root, &mut cache, |cache| {
        root.record(cache, RecordId::new(main, 0))
    })
    .unwrap();
}

#[test]
fn a_lower_limit_evicts_pages_that_are_in_use() {
    let (_, store) = filled(64 << 20);
    assert_eq!(in_memory(store.root(), 2..1002).len(), 1000);
    for limit in [4 << 20, 1 << 20, 1 << 19] {
        assert!((limit / 2..=limit).contains(&resize(&store, limit, false)));
    }
}

#[test]
fn the_resident_set_grows_with_reads_and_shrinks_when_they_end() {
    let (mut disk, mut store) = filled(64 << 20);
    resize(&store, usize::MAX, false);
    store.run(&mut disk, pods(1002..2002).cut()).unwrap().unwrap();
    assert!(store.resident_usage().bytes <= 1 << 20, "writes made it grow");
    // The first reads may evict each other.
    for main in (2..2002).chain(2..2002) {
        read_from(&mut disk, &store, store.root(), PageCache::for_requests(0), main);
    }
    for _ in 0..5 {
        resize(&store, usize::MAX, true);
        assert_eq!(in_memory(store.root(), 2..2002).len(), 2000);
    }
    let sizes = [(); 7].map(|()| resize(&store, usize::MAX, true));
    assert!(sizes[1] <= sizes[0] / 2 && sizes[6] <= 1 << 20, "{sizes:?}");
}

#[test]
fn an_aborted_checkpoint_leaves_nothing_resident() {
    let mut disk = MemoryDisk::new();
    let options = Options {
        limit_bytes: 2 << 20,
        ..with_capacity(64 << 20)
    };
    let mut store = PageStore::create(&mut disk, Path::new(PATH), options).unwrap();
    assert!(store.run(&mut disk, pods(2..1002).cut()).unwrap().is_err());
    assert_eq!(store.resident_usage().bytes, 0);
}

#[test]
fn a_preload_reads_the_store_with_few_reads_or_its_newest_part() {
    let (mut disk, _) = filled(0);
    let store = PageStore::open(&mut disk, Path::new(PATH), with_capacity(64 << 20)).unwrap();
    assert!(preload(&mut disk, &store) < 50);
    assert_eq!(in_memory(store.root(), 2..1002).len(), 1000);

    let store = PageStore::open(&mut disk, Path::new(PATH), with_capacity(4 << 20)).unwrap();
    preload(&mut disk, &store);
    let loaded = in_memory(store.root(), 2..1002);
    assert!(loaded.len() > 300 && loaded[0] > 500, "{loaded:?}");
    assert!(store.resident_usage().bytes <= 4 << 20);
}

#[test]
fn a_preload_fills_the_resident_set_although_the_newest_revisions_hold_little_data() {
    const CAPACITY: usize = 4 << 20;
    let (mut disk, mut store) = filled(0);
    // Like pods followed by many heartbeats, of which compaction left few.
    store.run(&mut disk, pods(100_000..100_010).cut()).unwrap().unwrap();
    let store = PageStore::open(&mut disk, Path::new(PATH), with_capacity(CAPACITY)).unwrap();
    preload(&mut disk, &store);
    assert_eq!(in_memory(store.root(), 100_000..100_010).len(), 10);
    assert!((CAPACITY / 4 * 3..=CAPACITY).contains(&store.resident_usage().bytes));
}

#[test]
fn readers_see_whole_records_while_pages_are_evicted() {
    let (mut disk, mut store) = filled(16 << 20);
    let root = store.root().clone();
    let expected = pods(2..1002);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut cache = PageCache::new(0);
            for new in expected
                .records
                .iter()
                .cycle()
                .take_while(|_| !done.load(Ordering::Relaxed))
            {
                match root.record(&mut cache, new.id) {
                    Ok(found) => assert_eq!(found.unwrap().view(), new.view()),
                    Err(failure) => assert!(matches!(failure, ReadFailure::Missing(_))),
                }
            }
        });
        for round in 1..4 {
            let batch = pods(2 + 1000 * round..1002 + 1000 * round);
            store.run(&mut disk, batch.cut()).unwrap().unwrap();
        }
        done.store(true, Ordering::Relaxed);
    });
    assert!(store.resident_usage().bytes <= 16 << 20);
}

#[test]
fn pages_of_scans_and_of_old_commits_do_not_become_resident() {
    let (mut disk, _) = filled(0);
    let mut store = PageStore::open(&mut disk, Path::new(PATH), with_capacity(64 << 20)).unwrap();
    let old = store.root().clone();
    store.run(&mut disk, pods(1002..1003).cut()).unwrap().unwrap();
    read_from(&mut disk, &store, store.root(), PageCache::for_requests(0), 100);
    read_from(&mut disk, &store, store.root(), PageCache::new(0), 500);
    read_from(&mut disk, &store, &old, PageCache::for_requests(0), 900);
    assert_eq!(in_memory(store.root(), [100, 500, 900].into_iter()), [100]);
}

#[test]
fn request_to_a_large_store_reads_only_the_blocks_of_its_value() {
    use rand::{Rng, SeedableRng};
    let mut rng = rand::rngs::StdRng::seed_from_u64(1);
    let mut disk = MemoryDisk::new();
    // Without compression, records have no checksums.
    let options = Options {
        compression: CompressionOptions::enabled(true),
        ..with_capacity(0)
    };
    let mut store = PageStore::create(&mut disk, Path::new(PATH), options).unwrap();
    let mut batch = CheckpointBatch::default();
    for main in 2..302 {
        let mut value = vec![0; 9_850 + main as usize];
        rng.fill_bytes(&mut value);
        let value = value.into();
        batch.records.push(KeyVersionToStore {
            value,
            ..record(main, "key", 0)
        });
    }
    let root = store.run(&mut disk, batch.cut()).unwrap().unwrap().root;
    for expected in &batch.records {
        let cache = &mut PageCache::for_requests(1 << 20);
        let mut last = None;
        let found = load(&mut disk, &store, &root, cache, |cache| {
            last = root.missing_page(cache, expected.id, true).or(last);
            root.record(cache, expected.id)
        });
        assert_eq!(found.unwrap().unwrap().view(), expected.view());
        let again = LeafCursor::default().record(&root, cache, expected.id);
        assert_eq!(again.unwrap().unwrap().view(), expected.view());
        let value = last.unwrap();
        assert!(value.length() <= 16 << 10, "{value:?}");
        let (mut bytes, _) = disk.read(store.file(), value.offset(), value.length()).unwrap();
        bytes[5000] ^= 1;
        assert!(matches!(
            root.insert(cache, &value, &bytes),
            Err(ReadFailure::Corrupt(_))
        ));
    }
}
