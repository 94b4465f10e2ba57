//! Format 2: compression, the dictionaries' lifetime, and the migration from format 1.

use super::crash::{drive_cut, recovered};
use super::*;
use crate::limits::pages::{CLASSES_MAX, PAGE_BYTES};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use ringd_disk::faulty::FaultyDisk;
use std::ops::Range;

fn compressing() -> Options {
    Options {
        compression: CompressionOptions::enabled(true),
        ..options()
    }
}

pub(super) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

/// A value that compresses to half its size alone, and about tenfold against another value of the same `family`.
pub(super) fn object(family: u64, seed: u64, length: usize) -> Bytes {
    let mut value = noise(family, length.div_ceil(2)).repeat(2);
    value.truncate(length);
    value[..length / 12].copy_from_slice(&noise(!seed, length / 12));
    value.into()
}

fn batch(mains: Range<i64>, class: &str, value: impl Fn(u64) -> Bytes) -> CheckpointBatch {
    let new = |main: i64| KeyVersionToStore {
        value: value(main as u64),
        ..record(main, &format!("/registry/{class}/{main}"), 0)
    };
    let fields = StateMachineMetadata {
        revision: mains.end - 1,
        applied_index: mains.end as u64,
        ..StateMachineMetadata::default()
    };
    CheckpointBatch {
        records: mains.map(new).collect(),
        fields,
        ..CheckpointBatch::default()
    }
}

pub(in crate::pages) fn pods(mains: Range<i64>) -> CheckpointBatch {
    batch(mains, "pods", |main| object(1, main, 10_000))
}

fn deleting(mains: impl Iterator<Item = i64>, model: &ExpectedStoreData) -> CheckpointBatch {
    CheckpointBatch {
        deletes: mains.map(|main| RecordId::new(main, 0)).collect(),
        fields: model.fields.clone(),
        ..CheckpointBatch::default()
    }
}

struct CompressionFixture {
    disk: MemoryDisk,
    store: PageStore,
    model: ExpectedStoreData,
}

impl CompressionFixture {
    fn new(options: Options) -> CompressionFixture {
        let mut disk = MemoryDisk::new();
        let store = PageStore::create(&mut disk, Path::new(PATH), options).unwrap();
        let model = ExpectedStoreData::default();
        CompressionFixture { disk, store, model }
    }

    fn commit(&mut self, batch: &CheckpointBatch) -> IntegrityReport {
        self.store.run(&mut self.disk, batch.cut()).unwrap().unwrap();
        self.model.apply(batch);
        assert_matches_model(&mut self.disk, &self.store, &self.model);
        self.store.check(&mut self.disk).unwrap()
    }

    fn reopen(&mut self, options: Options) {
        self.store = PageStore::open(&mut self.disk, Path::new(PATH), options).unwrap();
    }
}

/// The large values that a startup would find still in the uncompressed file format 1.
pub(super) fn unmigrated(disk: &mut dyn Disk, store: &PageStore) -> FileFormatMigration {
    let mut scan = StartupLeafScan::new(store, disk).unwrap();
    while let Some(leaves) = scan.next(store, disk).unwrap() {
        if leaves.heads(|_| {}).unwrap() == LeafDecodeOutcome::OverflowKeys {
            (scan.heads(store, disk, &leaves, |_| Ok::<(), FatalStoreError>(()))).unwrap();
        }
        scan.recycle(leaves);
    }
    scan.stop(store, disk)
}

#[test]
fn similar_values_are_stored_against_a_dictionary() {
    let mut setup = CompressionFixture::new(compressing());
    let check = setup.commit(&pods(2..502));
    assert_eq!(check.compressed, 500);
    assert!((1..=3).contains(&check.dictionaries), "{check:?}");
    assert!(
        setup.store.size_in_use() < 500 * 10_000 / 6,
        "{}",
        setup.store.size_in_use()
    );
    assert_eq!(setup.store.format(), 2);
    setup.reopen(compressing());
    assert_eq!(setup.commit(&pods(502..602)).dictionaries, check.dictionaries);
}

#[test]
fn a_dictionary_is_deleted_with_its_last_record_and_never_used_again() {
    let mut setup = CompressionFixture::new(compressing());
    setup.commit(&pods(2..102));
    assert_eq!(setup.commit(&deleting(2..101, &setup.model)).dictionaries, 1);
    let check = setup.commit(&deleting(101..102, &setup.model));
    assert_eq!((check.dictionaries, check.nodes, check.extents), (0, 0, 0));
    assert_eq!(setup.commit(&pods(102..104)).dictionaries, 0);
}

/// Ten pods each of `families` ReplicaSets, which have nothing in common.
fn replicas(first: i64, families: i64) -> CheckpointBatch {
    let mut batch = batch(first..first + 10 * families, "pods", |_| Bytes::new());
    for (nth, record) in batch.records.iter_mut().enumerate() {
        record.key = format!("/registry/pods/shop/web{}-{nth}", nth / 10).into();
        record.value = object(nth as u64 / 10, record.id.main as u64, 10_000);
    }
    batch
}

#[test]
fn each_family_gets_a_dictionary_that_a_restart_keeps() {
    let mut setup = CompressionFixture::new(compressing());
    let check = setup.commit(&replicas(2, 300));
    assert!((300..310).contains(&check.dictionaries), "{check:?}");
    let before = setup.store.size_in_use();
    assert!(before < 3000 * 10_000 / 4, "{before}");
    setup.reopen(compressing());
    assert_eq!(setup.commit(&replicas(3002, 300)).dictionaries, check.dictionaries);
    assert!(setup.store.size_in_use() - before < 3000 * 10_000 / 8);
    let both = (2..6002).filter(|main| (main - 2) / 10 % 3 != 0);
    assert!(setup.commit(&deleting(both, &setup.model)).dictionaries < 110);
}

#[test]
fn dictionaries_stay_within_their_limit() {
    let mut options = compressing();
    options.compression.dictionary_bytes = 100_000;
    let mut setup = CompressionFixture::new(options);
    assert_eq!(setup.commit(&replicas(2, 30)).compressed, 300);
    assert!((50_000..=100_000).contains(&setup.store.dictionary_usage().bytes));
}

#[test]
fn secrets_are_compressed_but_never_sampled() {
    let check = CompressionFixture::new(compressing())
        .commit(&batch(2..102, "cluster-a/secrets", |main| object(1, main, 10_000)));
    assert_eq!((check.compressed, check.dictionaries), (100, 0));
}

#[test]
fn incompressible_values_are_stored_as_they_are_until_they_compress_again() {
    let mut setup = CompressionFixture::new(compressing());
    let check = setup.commit(&batch(2..102, "pods", |main| noise(main, 10_000).into()));
    assert_eq!((check.compressed, check.dictionaries), (0, 0));
    assert!(unmigrated(&mut setup.disk, &setup.store).is_empty());
    assert!(setup.commit(&pods(102..202)).compressed >= 84);
}

#[test]
fn more_classes_than_the_encoder_tracks_stay_readable() {
    let mut setup = CompressionFixture::new(compressing());
    let mut all = CheckpointBatch::default();
    for round in 0..2 * (CLASSES_MAX as i64 + 8) {
        let class = round as u64 % (CLASSES_MAX as u64 + 8);
        let mains = 2 + 22 * round..24 + 22 * round;
        let next = batch(mains, &format!("kind-{class}"), |main| object(class, main, 600));
        all.records.extend(next.records);
    }
    assert!(setup.commit(&all).dictionaries > CLASSES_MAX as u64);
}

#[test]
fn a_file_stays_in_format_1_without_compression_or_large_values() {
    let mut setup = CompressionFixture::new(options());
    assert_eq!(setup.commit(&pods(2..50)).compressed, 0);
    setup.reopen(compressing());
    setup.commit(&batch(50..99, "leases", |main| object(1, main, 256)));
    assert_eq!(setup.store.format(), 1);
    setup.commit(&pods(99..100));
    setup.reopen(options());
    setup.commit(&pods(100..101));
    assert_eq!(setup.store.format(), 2, "the format never goes back");
}

#[test]
fn a_job_may_compress_records_that_the_cut_omits() {
    let mut setup = CompressionFixture::new(compressing());
    let mut batch = pods(2..202);
    let job = setup.store.compression_job(Box::new(batch.records.clone().into_iter()));
    batch.records.retain(|record| record.id.main % 3 == 0);
    let compressed = Some(job.unwrap().run(drop));
    let cut = CheckpointInput {
        compressed,
        ..batch.cut()
    };
    setup.store.run(&mut setup.disk, cut).unwrap().unwrap();
    setup.model.apply(&batch);
    assert_eq!(setup.commit(&pods(202..204)).compressed, 67 + 2);
}

#[test]
fn a_job_compresses_interleaved_families_as_well_as_the_checkpoint_itself() {
    let [mut setup, mut inline] = [(); 2].map(|()| CompressionFixture::new(compressing()));
    setup.commit(&replicas(2, 20));
    inline.commit(&replicas(2, 20));
    let mut batch = pods(202..402);
    // Every fifth record belongs to no family.
    for (nth, record) in batch.records.iter_mut().enumerate().filter(|(nth, _)| nth % 5 != 0) {
        record.key = format!("/registry/pods/shop/web{}-{nth}", nth % 20).into();
        record.value = object(nth as u64 % 20, record.id.main as u64, 10_000);
    }
    let job = setup.store.compression_job(Box::new(batch.records.clone().into_iter()));
    let cut = CheckpointInput {
        compressed: Some(job.unwrap().run(drop)),
        ..batch.cut()
    };
    setup.store.run(&mut setup.disk, cut).unwrap().unwrap();
    setup.model.apply(&batch);
    assert_matches_model(&mut setup.disk, &setup.store, &setup.model);
    let check = setup.store.check(&mut setup.disk).unwrap();
    assert_eq!(check.dictionaries, inline.commit(&batch).dictionaries);
    assert_eq!(setup.store.size_in_use(), inline.store.size_in_use());
}

#[test]
fn reused_write_buffers_leave_no_old_bytes_in_the_padding() {
    let mut setup = CompressionFixture::new(options());
    let length = |main: u64| 17_000 + main as usize * 64 % 7000 / 64 * 64;
    let batch = batch(2..602, "secrets", |main| vec![0xaa; length(main)].into());
    setup.commit(&batch);
    let volume = setup.disk.volume();
    let file = volume
        .contents(volume.resolve(Path::new(PATH)).unwrap())
        .unwrap()
        .to_vec();
    let runs = file
        .split(|byte| *byte != 0xaa)
        .map(<[u8]>::len)
        .filter(|run| *run >= 32);
    assert_eq!(runs.sum::<usize>(), (2..602).map(length).sum::<usize>());
}

#[test]
fn a_migration_survives_a_power_cut_at_every_operation() {
    let mut disk = FaultyDisk::new(7);
    let mut model = ExpectedStoreData::default();
    disk.set_delay_us(10..500);
    let mut store = PageStore::create(&mut disk, Path::new(PATH), options()).unwrap();
    let mut rng = StdRng::seed_from_u64(7);
    let mut first = pods(2..252);
    first.records[9].key = vec![b'k'; 3000].into();
    first.records[10].value = object(2, 0, 300_000);
    first.records[11].value = noise(3, 9000).into();
    first
        .records
        .iter_mut()
        .step_by(5)
        .for_each(|record| record.value.truncate(100));
    store.run(&mut disk, first.cut()).unwrap().unwrap();
    model.apply(&first);
    let before = store.size_in_use();
    let mut rounds = 0;
    let mut cuts = 0;
    loop {
        store = PageStore::open(&mut disk, Path::new(PATH), compressing()).unwrap();
        let migration = unmigrated(&mut disk, &store).head(1);
        if migration.is_empty() {
            break;
        }
        let batch = deleting((2..252).filter(|_| rng.random_bool(0.02)), &model);
        let mut next = model.clone();
        next.apply(&batch);
        let inspect_disk = |disk: &FaultyDisk, _| {
            recovered(disk.after_power_cut(rng.random()), &[&model, &next]);
            cuts += 1;
        };
        let aborted = drive_cut(
            &mut disk,
            &mut store,
            CheckpointInput {
                migration,
                ..batch.cut()
            },
            inspect_disk,
        );
        assert!(aborted.unwrap().is_none());
        (model, rounds) = (next, rounds + 1);
        assert!(rounds < 10, "each checkpoint migrates a range");
    }
    assert_matches_model(&mut disk, &store, &model);
    assert!(rounds >= 2 && cuts > 20, "{rounds} checkpoints, {cuts} power cuts");
    assert!(store.size_in_use() < before / 3, "{} of {before}", store.size_in_use());
}

#[test]
fn a_corrupt_dictionary_fails_startup_and_names_the_page() {
    let mut disk = FaultyDisk::new(1);
    let mut store = PageStore::create(&mut disk, Path::new(PATH), compressing()).unwrap();
    store.run(&mut disk, pods(2..102).cut()).unwrap().unwrap();
    let tree = store.root().inner.trees[TreeId::Dictionaries as usize];
    let page = tree.root.unwrap().page;
    disk.tamper(Path::new(PATH), |contents| {
        contents.write(u64::from(page) * PAGE_BYTES as u64 + 40, b"rot");
    });
    let failure = PageStore::open(&mut disk, Path::new(PATH), compressing()).unwrap_err();
    assert!(
        matches!(&failure, FatalStoreError::Corrupt { source, .. } if source.page == page),
        "{failure}"
    );
}
