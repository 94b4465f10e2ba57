//! The history of a large cluster, in which a few large values lie between many small ones, and its deletion.

use super::compression::noise;
use super::*;
use crate::limits::pages::{DELETE_READS, PAGE_BYTES};
use ringd_disk::disk::{DiskCompletion, Operation};
use std::ops::Range;

const POD_INTERVAL: i64 = 10;
const POD_BYTES: usize = 1000;

fn heartbeats_and_pods(mains: Range<i64>) -> CheckpointBatch {
    let new = |main: i64| match main % POD_INTERVAL {
        0 => record(main, "pod", POD_BYTES),
        _ => record(main, "lease", 460),
    };
    CheckpointBatch {
        records: mains.map(new).collect(),
        ..CheckpointBatch::default()
    }
}

fn deleting(mains: impl Iterator<Item = i64>) -> CheckpointBatch {
    CheckpointBatch {
        deletes: mains.map(|main| RecordId::new(main, 0)).collect(),
        ..CheckpointBatch::default()
    }
}

/// Runs a checkpoint. Returns the deletes that it left, and its number of disk reads and of punched holes.
fn run_counted(disk: &mut MemoryDisk, store: &mut PageStore, cut: CheckpointInput) -> (Vec<RecordId>, usize, usize) {
    let mut counting = CountingDisk {
        disk,
        reads: 0,
        punches: 0,
    };
    let commit = store.run(&mut counting, cut).unwrap().unwrap();
    (commit.remaining_deletes, counting.reads, counting.punches)
}

struct CountingDisk<'a> {
    disk: &'a mut MemoryDisk,
    reads: usize,
    punches: usize,
}

impl Disk for CountingDisk<'_> {
    fn submit(&mut self, token: u64, operation: Operation) {
        self.reads += usize::from(matches!(operation, Operation::Read { .. }));
        self.punches += usize::from(matches!(operation, Operation::PunchHole { .. }));
        self.disk.submit(token, operation);
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.disk.poll(completions);
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.disk.wait(completions);
    }
}

#[test]
fn values_share_pages_once_the_records_between_them_are_deleted() {
    let (mut disk, mut store) = created();
    let mut model = ExpectedStoreData::default();
    let history = heartbeats_and_pods(2..10_002);
    let leases = (2..10_002).filter(|main| main % POD_INTERVAL != 0);
    store.run(&mut disk, history.cut()).unwrap().unwrap();
    let pages = store.size_in_use() as usize / PAGE_BYTES;
    let deletion = deleting(leases);
    let (remaining, reads, _) = run_counted(&mut disk, &mut store, deletion.cut());
    model.apply(&history);
    model.apply(&deletion);
    assert_eq!(remaining, []);
    assert_matches_model(&mut disk, &store, &model);
    assert!(
        store.size_in_use() < 1000 * POD_BYTES as u64 * 3 / 2,
        "{}",
        store.size_in_use()
    );
    assert!(reads * 10 < pages, "{reads} reads for {pages} pages");
}

#[test]
fn a_checkpoint_stops_deleting_after_a_bounded_number_of_reads() {
    let (mut disk, mut store) = created();
    let records = 4 * DELETE_READS as i64 * 100;
    store
        .run(&mut disk, heartbeats_and_pods(1..records).cut())
        .unwrap()
        .unwrap();
    // Too far apart for merged reads.
    let mut deletion = deleting((1..records).step_by(200));
    let mut checkpoints = 0;
    while !deletion.deletes.is_empty() {
        let mut cut = deletion.cut();
        cut.delete_reads_max = Some(DELETE_READS);
        let (remaining, reads, _) = run_counted(&mut disk, &mut store, cut);
        assert!(
            reads <= DELETE_READS * 5 / 4 && remaining.len() < deletion.deletes.len(),
            "{reads}"
        );
        (deletion.deletes, checkpoints) = (remaining, checkpoints + 1);
    }
    assert!(checkpoints > 1);
    assert_eq!(
        store.check(&mut disk).unwrap().records as i64,
        records - 1 - records / 200
    );
}

#[test]
fn no_holes_are_punched_until_heavy_writes_end() {
    let (mut disk, mut store) = created();
    let end = (64 << 20) / 500;
    store
        .run(&mut disk, heartbeats_and_pods(2..end).cut())
        .unwrap()
        .unwrap();
    let mut main = end;
    let mut checkpoint = |keeps_free_pages: bool| {
        main += 1;
        let mut cut = heartbeats_and_pods(main..main + 1).cut();
        (cut.deletes, cut.keeps_free_pages) = (deleting(2..end / 2).deletes, keeps_free_pages);
        let (_, _, punches) = run_counted(&mut disk, &mut store, cut);
        (punches > 0, store.kept_bytes() >= 1 << 20)
    };
    assert!((0..3).all(|_| !checkpoint(true).0));
    assert_eq!(checkpoint(true), (false, true));
    assert_eq!(checkpoint(false), (true, false));
}

#[test]
fn values_as_small_as_a_lease_object_are_compressed() {
    let options = Options {
        compression: CompressionOptions::enabled(true),
        ..options()
    };
    let mut disk = MemoryDisk::new();
    let mut model = ExpectedStoreData::default();
    let mut store = PageStore::create(&mut disk, Path::new(PATH), options).unwrap();
    let mut batch = heartbeats_and_pods(2..5002);
    // No value compresses on its own.
    let lease = |main: i64| [noise(0, 420), noise(main as u64, 40)].concat().into();
    (batch.records.iter_mut()).for_each(|record| record.value = lease(record.id.main));
    store.run(&mut disk, batch.cut()).unwrap().unwrap();
    model.apply(&batch);
    assert_matches_model(&mut disk, &store, &model);
    assert!(store.size_in_use() < 5000 * 460 / 3, "{}", store.size_in_use());
}
