//! Power cuts, full disks and failing disks at every operation of a checkpoint.

use super::super::meta::{MetaPageState, inspect};
use super::model::{random_batch, random_options};
use super::*;
use crate::limits::pages::{CATCH_UP_WRITING_BYTES, PAGE_BYTES};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ringd_disk::disk::DiskCompletion;
use ringd_disk::faulty::{DiskFaultRule, FaultyDisk};
use rustix::io::Errno;

fn created(seed: u64) -> (FaultyDisk, PageStore) {
    let mut disk = FaultyDisk::new(seed);
    disk.set_delay_us(10..500);
    let store = PageStore::create(&mut disk, Path::new(PATH), options()).unwrap();
    (disk, store)
}

fn open(disk: &mut FaultyDisk) -> PageStore {
    let mut store = PageStore::open(disk, Path::new(PATH), options()).unwrap();
    store.settle(disk).unwrap();
    store
}

/// Opens the disk after a power cut and asserts that it matches one of the models exactly. Returns that model's index.
pub(super) fn recovered(mut disk: FaultyDisk, models: &[&ExpectedStoreData]) -> usize {
    let store = open(&mut disk);
    let held = dump(&mut disk, &store, store.root()).unwrap();
    let found = models.iter().position(|model| **model == held);
    let found = found.unwrap_or_else(|| panic!("after a power cut: commit {}, no model", store.root().generation()));
    assert_matches_model(&mut disk, &store, models[found]);
    found
}

/// Drives a checkpoint. Before each wait, `inspect_disk` gets the disk and whether the checkpoint has committed.
fn drive(
    disk: &mut FaultyDisk,
    store: &mut PageStore,
    batch: &CheckpointBatch,
    inspect_disk: impl FnMut(&FaultyDisk, bool),
) -> Result<Option<CheckpointAbortReason>, FatalStoreError> {
    drive_cut(disk, store, batch.cut(), inspect_disk)
}

pub(super) fn drive_cut(
    disk: &mut FaultyDisk,
    store: &mut PageStore,
    cut: CheckpointInput,
    inspect_disk: impl FnMut(&FaultyDisk, bool),
) -> Result<Option<CheckpointAbortReason>, FatalStoreError> {
    store.begin(cut).unwrap();
    drive_running(disk, store, inspect_disk)
}

pub(super) fn drive_running(
    disk: &mut FaultyDisk,
    store: &mut PageStore,
    mut inspect_disk: impl FnMut(&FaultyDisk, bool),
) -> Result<Option<CheckpointAbortReason>, FatalStoreError> {
    let mut completions: Vec<DiskCompletion> = Vec::new();
    let mut committed = false;
    let mut aborted = None;
    loop {
        match store.step(disk)? {
            CheckpointProgress::Idle => return Ok(aborted),
            CheckpointProgress::Busy => {}
            CheckpointProgress::Committed(_) => committed = true,
            CheckpointProgress::Aborted(reason) => aborted = Some(reason),
            CheckpointProgress::Waiting => {
                inspect_disk(disk, committed);
                disk.wait(&mut completions);
                for completion in completions.drain(..) {
                    store.completed(completion)?;
                }
            }
        }
    }
}

#[test]
fn a_power_cut_at_any_moment_leaves_the_last_or_the_new_state() {
    let mut outcomes = [0, 0];
    let mut points = 0;
    for seed in 0..6 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut disk, _) = created(seed);
        let mut store = PageStore::open(&mut disk, Path::new(PATH), random_options(&mut rng)).unwrap();
        let mut model = ExpectedStoreData::default();
        for _ in 0..6 {
            let batch = random_batch(&mut rng, &model, 40);
            let mut next = model.clone();
            next.apply(&batch);
            let mut left = None;
            drive(&mut disk, &mut store, &batch, |disk, committed| {
                for _ in 0..2 {
                    let cut = disk.after_power_cut(rng.random());
                    let found = recovered(cut.clone(), &[&model, &next]);
                    assert!(found == 1 || !committed, "a durable commit was lost");
                    outcomes[found] += 1;
                    points += 1;
                    if rng.random_bool(0.02) {
                        left = Some((cut, found));
                    }
                }
            })
            .unwrap();
            // Occasionally continue from the state after the power cut.
            if let Some((cut, found)) = left {
                disk = cut;
                store = open(&mut disk);
                if found == 0 {
                    continue;
                }
            }
            model = next;
        }
        assert!(disk.violations().is_empty());
    }
    assert!(
        outcomes.iter().all(|&count| count > 20),
        "{outcomes:?} at {points} points"
    );
}

/// Tears the newer meta page, if both are valid. Returns the generation of the older one.
fn tear_newer_meta(disk: &mut FaultyDisk) -> Option<u64> {
    let mut older_generation = None;
    disk.tamper(Path::new(PATH), |contents| {
        let mut pages = [vec![0; PAGE_BYTES], vec![0; PAGE_BYTES]];
        contents.read(0, &mut pages[0]);
        contents.read(PAGE_BYTES as u64, &mut pages[1]);
        let [MetaPageState::Valid(first), MetaPageState::Valid(second)] = [inspect(&pages[0]), inspect(&pages[1])]
        else {
            return;
        };
        let newer = usize::from(second.generation > first.generation);
        older_generation = Some(first.generation.min(second.generation));
        // Fill the meta page's second half with sectors of an earlier commit.
        let half = PAGE_BYTES / 2;
        contents.write((newer * PAGE_BYTES + half) as u64, &pages[1 - newer][half..]);
    });
    older_generation
}

#[test]
fn the_older_of_the_two_metas_stays_readable_until_it_is_replaced() {
    let mut inspections = 0;
    for seed in 0..4 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut disk, mut store) = created(seed);
        let mut models = std::collections::BTreeMap::from([(1, ExpectedStoreData::default())]);
        for _ in 0..8 {
            let model = models[&store.root().generation()].clone();
            let batch = random_batch(&mut rng, &model, 30);
            drive(&mut disk, &mut store, &batch, |disk, committed| {
                let mut cut = disk.after_power_cut(rng.random());
                // If the newer meta page is torn, the store must fall back to the commit of the older one.
                if let Some(older) = tear_newer_meta(&mut cut).filter(|older| !committed && models.contains_key(older))
                {
                    let mut store = open(&mut cut);
                    assert_eq!(store.root().generation(), older);
                    assert_eq!(store.log_needed_after(), 0);
                    assert_eq!(store.take_warnings().len(), 1);
                    assert_matches_model(&mut cut, &store, &models[&older]);
                    inspections += 1;
                }
            })
            .unwrap();
            assert_eq!(store.log_needed_after(), model.fields.applied_index);
            let reopened = PageStore::open(&mut disk, Path::new(PATH), options()).unwrap();
            assert_eq!(reopened.log_needed_after(), model.fields.applied_index);
            let mut next = model;
            next.apply(&batch);
            models.insert(store.root().generation(), next);
        }
    }
    assert!(inspections > 40, "{inspections} inspections");
}

#[test]
fn rule_1_the_page_file_and_its_name_are_synced_before_anything_is_read() {
    let (mut disk, store) = created(1);
    drop(store);
    disk.kill(2);
    disk.clear_events();
    let store = open(&mut disk);
    let done: Vec<_> = disk.events().iter().map(|event| event.operation).collect();
    assert_eq!(done[..4], ["open", "sync", "sync directory", "read"], "{done:?}");
    assert!(disk.events().iter().all(|event| event.error.is_none()));
    assert_matches_model(&mut disk, &store, &ExpectedStoreData::default());
}

/// Simulates a process that exits on a failed sync during open. The dropped data stays visible in the cache.
fn fail_sync_during_open(disk: &mut FaultyDisk, seed: u64) {
    disk.add_fault(DiskFaultRule {
        operation: "sync",
        path: String::new(),
        skip: 0,
        times: 1,
        errno: Errno::IO,
    });
    let died = PageStore::open(disk, Path::new(PATH), options());
    assert!(matches!(died, Err(FatalStoreError::Disk { .. })));
    disk.clear_faults();
    disk.kill(seed);
}

#[test]
fn open_rewrites_a_meta_page_dropped_by_a_failed_sync() {
    let mut adopted = 0;
    let mut inspections = 0;
    for seed in 0..4 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut disk, mut store) = created(seed);
        let mut model = ExpectedStoreData::default();
        for _ in 0..5 {
            let batch = random_batch(&mut rng, &model, 20);
            let mut next = model.clone();
            next.apply(&batch);
            drive(&mut disk, &mut store, &batch, |disk, committed| {
                // Mostly kill the process after the data sync, while the meta page is being written.
                let synced = disk.events().back().is_some_and(|event| event.operation == "sync");
                if !synced && rng.random_bool(0.9) {
                    return;
                }
                let mut disk = disk.clone();
                disk.kill(rng.random());
                fail_sync_during_open(&mut disk, rng.random());
                let mut store = open(&mut disk);
                let held = dump(&mut disk, &store, store.root()).unwrap();
                assert!(held == next || held == model);
                adopted += usize::from(held == next && !committed);
                inspections += 1;
                // Check recovery from a power cut immediately, and again after a further checkpoint.
                assert_eq!(recovered(disk.after_power_cut(rng.random()), &[&held]), 0);
                let batch = random_batch(&mut rng, &held, 20);
                let mut last = held;
                last.apply(&batch);
                drive(&mut disk, &mut store, &batch, |_, _| {}).unwrap();
                assert_eq!(recovered(disk.after_power_cut(rng.random()), &[&last]), 0);
            })
            .unwrap();
            model = next;
        }
    }
    assert!(adopted > 4, "{adopted} of {inspections}");
}

#[test]
fn creation_is_atomic() {
    for seed in 0..60 {
        let mut disk = FaultyDisk::new(seed);
        disk.add_fault(DiskFaultRule {
            operation: "",
            path: String::new(),
            skip: seed % 8,
            times: 1,
            errno: Errno::IO,
        });
        let created = PageStore::create(&mut disk, Path::new(PATH), options());
        let acknowledged = created.is_ok();
        let mut disk = disk.after_power_cut(seed);
        disk.clear_faults();
        match PageStore::open(&mut disk, Path::new(PATH), options()) {
            Ok(store) => assert_matches_model(&mut disk, &store, &ExpectedStoreData::default()),
            Err(FatalStoreError::Disk { source, .. }) => assert!(source.is_not_found() && !acknowledged),
            Err(other) => panic!("{other}"),
        }
    }
}

#[test]
fn a_lagging_checkpoint_grows_the_file_in_few_writes_and_survives_faults() {
    // The sizes leave different parts of the last run unused.
    for (seed, records) in [(0, 600), (1, 700)] {
        let (mut disk, mut store, model, mut batch) = prepared(seed);
        let first = batch.records.last().unwrap().id.main + 1;
        batch.records = (first..first + records)
            .map(|main| record(main, "pod", 10_000))
            .collect();
        batch.fields.revision = first + records;
        batch.deletes.clear();
        let mut next = model.clone();
        next.apply(&batch);
        let mut waits = 0;
        for fails in [true, false] {
            // The first long write fits, and the second does not.
            disk.set_capacity(fails.then_some(disk.volume().allocated() + (3 << 20)));
            disk.clear_events();
            store.begin(batch.cut()).unwrap();
            store.speed_up_checkpoint();
            let aborted = drive_running(&mut disk, &mut store, |disk, committed| {
                waits += u64::from(!fails);
                let found = recovered(disk.after_power_cut(waits), &[&model, &next]);
                assert!(found == 1 || !committed, "a durable commit was lost");
            });
            assert_eq!(aborted.unwrap().is_some(), fails);
            assert_matches_model(&mut disk, &store, if fails { &model } else { &next });
        }
        let writes = disk.events().iter().filter(|event| event.operation == "write");
        let is_long = |length: &u64| *length == CATCH_UP_WRITING_BYTES as u64;
        assert!(writes.map(|write| write.length).filter(is_long).count() >= 2);
        assert_eq!(recovered(disk.after_power_cut(seed), &[&next]), 0);
    }
}

/// A store with some commits, ready for one more checkpoint.
fn prepared(seed: u64) -> (FaultyDisk, PageStore, ExpectedStoreData, CheckpointBatch) {
    let mut rng = StdRng::seed_from_u64(seed);
    let (mut disk, mut store) = created(seed);
    let mut model = ExpectedStoreData::default();
    for _ in 0..4 {
        let batch = random_batch(&mut rng, &model, 60);
        store.run(&mut disk, batch.cut()).unwrap().unwrap();
        model.apply(&batch);
    }
    let mut batch = random_batch(&mut rng, &model, 200);
    batch.deletes = model.records.keys().copied().filter(|_| rng.random_bool(0.5)).collect();
    (disk, store, model, batch)
}

#[test]
fn enospc_at_any_write_aborts_the_checkpoint_and_a_retry_succeeds() {
    for seed in 0..3 {
        let mut skip = 0;
        loop {
            let (mut disk, mut store, mut model, batch) = prepared(seed);
            disk.add_fault(DiskFaultRule {
                operation: "write",
                path: PATH.into(),
                skip,
                times: 3,
                errno: Errno::NOSPC,
            });
            match drive(&mut disk, &mut store, &batch, |_, _| {}) {
                Ok(None) => break,
                Ok(Some(CheckpointAbortReason::DiskFull(_))) => {}
                // The write of the meta page cannot be rolled back, so its failure is fatal.
                Err(FatalStoreError::Disk {
                    doing: "writing a meta page",
                    ..
                }) => {
                    assert!(matches!(store.step(&mut disk), Err(FatalStoreError::Dead)));
                    skip += 1;
                    continue;
                }
                other => panic!("{other:?}"),
            }
            disk.clear_faults();
            assert_matches_model(&mut disk, &store, &model);
            assert_eq!(recovered(disk.after_power_cut(seed), &[&model]), 0);
            assert!(drive(&mut disk, &mut store, &batch, |_, _| {}).unwrap().is_none());
            model.apply(&batch);
            assert_matches_model(&mut disk, &store, &model);
            skip += 1;
        }
        assert!(skip > 3, "{skip} writes");
    }
}

#[test]
fn disk_errors_are_typed_and_never_retried() {
    for operation in ["write", "sync", "read", "allocate", "truncate", "punch hole"] {
        for skip in 0.. {
            let (mut disk, mut store, model, batch) = prepared(7);
            let mut next = model.clone();
            next.apply(&batch);
            disk.add_fault(DiskFaultRule {
                operation,
                path: PATH.into(),
                skip,
                times: 1,
                errno: Errno::IO,
            });
            match drive(&mut disk, &mut store, &batch, |_, _| {}) {
                Ok(None) if !store.take_warnings().is_empty() => assert_matches_model(&mut disk, &store, &next),
                Ok(None) => {
                    assert!(
                        skip > 0 || !matches!(operation, "write" | "sync" | "read"),
                        "{operation} is never used"
                    );
                    break;
                }
                Ok(Some(CheckpointAbortReason::Read(_))) => {
                    assert_eq!(operation, "read");
                    assert_matches_model(&mut disk, &store, &model);
                }
                Err(FatalStoreError::Disk { source, .. }) => {
                    assert_eq!(Errno::from_io_error(&source.source), Some(Errno::IO));
                    assert!(matches!(store.step(&mut disk), Err(FatalStoreError::Dead)));
                }
                other => panic!("{operation}: {other:?}"),
            }
            assert!(disk.violations().is_empty(), "{operation}: {:?}", disk.violations());
            disk.clear_faults();
            recovered(disk.after_power_cut(skip), &[&model, &next]);
        }
    }
}

/// Commits the rejected batch from the disk space reserve, then frees space by compacting in batches.
fn compact_urgently(
    disk: &mut FaultyDisk,
    store: &mut PageStore,
    model: &mut ExpectedStoreData,
    refused: CheckpointBatch,
) {
    let mut urgent = CheckpointBatch {
        urgent: true,
        ..refused
    };
    urgent.deletes = model.records.keys().copied().collect();
    for round in 0.. {
        assert!(round < 60, "compaction makes no progress: {:?}", urgent.deletes);
        let left = store.run(disk, urgent.cut()).unwrap().unwrap().remaining_deletes;
        urgent.deletes.retain(|id| !left.contains(id));
        model.apply(&urgent);
        if left.is_empty() {
            break;
        }
        urgent = CheckpointBatch {
            urgent: true,
            deletes: left,
            fields: model.fields.clone(),
            ..CheckpointBatch::default()
        };
    }
}

#[test]
fn on_a_full_disk_the_reserve_lets_a_compaction_through() {
    let mut disk = FaultyDisk::new(1);
    let options = Options {
        reserve_pages: 300,
        compression: CompressionOptions::enabled(false),
        ..Options::new(0..64, SamplingPolicy::ALL_KEYS)
    };
    let mut store = PageStore::create(&mut disk, Path::new(PATH), options).unwrap();
    let mut model = ExpectedStoreData::default();
    let mut main = 1;
    let mut next_batch = |model: &ExpectedStoreData, count: i64| {
        let mut batch = CheckpointBatch::default();
        for _ in 0..count {
            main += 1;
            batch.records.push(record(main, &format!("key-{main}"), 700));
        }
        batch.fields = StateMachineMetadata {
            revision: main,
            applied_index: model.fields.applied_index + 1,
            ..model.fields.clone()
        };
        batch
    };
    let first = next_batch(&model, 500);
    store.run(&mut disk, first.cut()).unwrap().unwrap();
    model.apply(&first);
    disk.set_capacity(Some(disk.volume().allocated() + (2 << 20)));
    let mut filled = 0;
    let refused = loop {
        let batch = next_batch(&model, 500);
        match store.run(&mut disk, batch.cut()).unwrap() {
            Ok(_) => model.apply(&batch),
            Err(CheckpointAbortReason::DiskFull(_)) => break batch,
            Err(other) => panic!("{other}"),
        }
        filled += 1;
        assert!(filled < 50, "the disk never got full");
    };
    assert_matches_model(&mut disk, &store, &model);
    compact_urgently(&mut disk, &mut store, &mut model, refused);
    assert_matches_model(&mut disk, &store, &model);
    // Freed pages are usable two commits later; until then only urgent checkpoints succeed.
    for _ in 0..2 {
        let nothing = CheckpointBatch {
            urgent: true,
            fields: model.fields.clone(),
            ..CheckpointBatch::default()
        };
        store.run(&mut disk, nothing.cut()).unwrap().unwrap();
    }
    for _ in 0..4 {
        let batch = next_batch(&model, 100);
        store.run(&mut disk, batch.cut()).unwrap().unwrap();
        model.apply(&batch);
    }
    assert_matches_model(&mut disk, &store, &model);
}

#[test]
fn full_flag_clears_once_the_disk_has_space() {
    for limit_bytes in [u64::MAX, 4 << 20] {
        let (mut disk, _) = created(1);
        let options = Options {
            reserve_pages: 20,
            limit_bytes,
            compression: CompressionOptions::enabled(false),
            ..Options::new(0..64, SamplingPolicy::ALL_KEYS)
        };
        let mut store = PageStore::open(&mut disk, Path::new(PATH), options).unwrap();
        let mut model = ExpectedStoreData::default();
        for round in 0..6 {
            let mut batch = CheckpointBatch {
                deletes: model.records.keys().copied().collect(),
                ..CheckpointBatch::default()
            };
            batch
                .records
                .extend((0..300).map(|at| record(2 + round * 300 + at, "key", 400)));
            if round == 3 {
                disk.add_fault(DiskFaultRule {
                    operation: "write",
                    path: PATH.into(),
                    skip: 1,
                    times: 1,
                    errno: Errno::NOSPC,
                });
                disk.add_fault(DiskFaultRule {
                    operation: "allocate",
                    path: PATH.into(),
                    skip: 0,
                    times: 1,
                    errno: Errno::NOSPC,
                });
                let refused = store.run(&mut disk, batch.cut()).unwrap();
                assert!(
                    matches!(refused, Err(CheckpointAbortReason::DiskFull(_))),
                    "{refused:?}"
                );
                disk.clear_faults();
            }
            store.run(&mut disk, batch.cut()).unwrap().unwrap();
            model.apply(&batch);
            assert_matches_model(&mut disk, &store, &model);
        }
        assert!(!store.space().full, "limit {limit_bytes}");
    }
}

/// A disk that ignores barriers, so a meta page can be durable before the data it references.
struct BarrierIgnoringDisk<'a>(&'a mut FaultyDisk, Vec<DiskCompletion>);

impl Disk for BarrierIgnoringDisk<'_> {
    fn submit(&mut self, token: u64, operation: ringd_disk::disk::Operation) {
        match operation {
            ringd_disk::disk::Operation::Sync { .. } => {
                let result = Ok(ringd_disk::disk::DiskOpOutcome::Done);
                self.1.push(DiskCompletion { token, result });
            }
            other => self.0.submit(token, other),
        }
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        completions.append(&mut self.1);
        self.0.poll(completions);
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.poll(completions);
        if completions.is_empty() {
            self.0.wait(completions);
        }
    }
}

/// Whether a power cut after a commit causes a detected failure on a misbehaving disk.
fn breaks(sabotage: impl Fn(&mut FaultyDisk), barriers: bool) -> bool {
    (0..40).any(|seed| {
        let (mut disk, mut store, mut model, batch) = prepared(seed);
        sabotage(&mut disk);
        let commit = if barriers {
            store.run(&mut disk, batch.cut())
        } else {
            store.run(&mut BarrierIgnoringDisk(&mut disk, Vec::new()), batch.cut())
        };
        commit.unwrap().unwrap();
        model.apply(&batch);
        let mut disk = disk.after_power_cut(seed);
        let Ok(store) = PageStore::open(&mut disk, Path::new(PATH), options()) else {
            return true;
        };
        store.check(&mut disk).is_err() || !dump(&mut disk, &store, store.root()).is_ok_and(|found| found == model)
    })
}

#[test]
fn crash_checks_detect_ignored_syncs_and_barriers() {
    assert!(!breaks(|_| {}, true), "a correct disk must pass");
    assert!(
        breaks(|disk| disk.set_syncs_lie(true), true),
        "syncs that do nothing are not detected"
    );
    assert!(breaks(|_| {}, false), "meta pages before their data are not detected");
}
