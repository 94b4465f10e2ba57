//! Defragmentation: what it erases, how far it shrinks the file, and how it copes with readers and failures.

use super::compression::{noise, object};
use super::crash::{drive_running, recovered};
use super::model::{random_batch, random_options};
use super::*;
use crate::limits::pages::PAGE_BYTES;
use crate::pages::store::defragment::DEFRAGMENT_READER_WAIT_MS;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use ringd_disk::buffer::is_zero;
use ringd_disk::faulty::{DiskFaultRule, FaultyDisk};
use rustix::io::Errno;
use std::collections::BTreeSet;

const MIB: u64 = 1 << 20;

struct Fixture<D: Disk> {
    disk: D,
    store: PageStore,
    model: ExpectedStoreData,
}

impl<D: Disk> Fixture<D> {
    fn new(mut disk: D, options: Options) -> Fixture<D> {
        let store = PageStore::create(&mut disk, Path::new(PATH), options).unwrap();
        let model = ExpectedStoreData::default();
        Fixture { disk, store, model }
    }

    fn commit(&mut self, batch: &CheckpointBatch) {
        let mut cut = batch.cut();
        cut.deletes_all = true;
        self.store.run(&mut self.disk, cut).unwrap().unwrap();
        self.model.apply(batch);
    }

    fn unchanged(&self) -> CheckpointBatch {
        CheckpointBatch {
            fields: self.model.fields.clone(),
            ..CheckpointBatch::default()
        }
    }

    fn put(&mut self, pairs: impl IntoIterator<Item = (String, Bytes)>) {
        let mut batch = self.unchanged();
        for (key, value) in pairs {
            batch.fields.revision += 1;
            let record = record(batch.fields.revision, &key, 0);
            batch.records.push(KeyVersionToStore { value, ..record });
        }
        self.commit(&batch);
    }

    fn put_lengths(&mut self, lengths: impl IntoIterator<Item = usize>) {
        self.put((lengths.into_iter()).map(|length| ("key".to_string(), vec![7; length].into())));
    }

    fn delete(&mut self, mut is_deleted: impl FnMut(&KeyVersionToStore) -> bool) {
        let deleted = self.model.records.values().filter(|record| is_deleted(record));
        let deletes = deleted.map(|record| record.id).collect();
        self.commit(&CheckpointBatch {
            deletes,
            ..self.unchanged()
        });
    }

    /// Runs a defragmentation, and calls `between` after each step.
    fn defragment(&mut self, mut between: impl FnMut(&mut Self)) -> Result<(), DefragmentationError> {
        for _ in 0..5000 {
            match self.store.defragment(0, false) {
                DefragmentationProgress::Checkpoint => drop(self.store.finish_checkpoint(&mut self.disk).unwrap()),
                DefragmentationProgress::FreePages => self.store.settle(&mut self.disk).unwrap(),
                DefragmentationProgress::WaitsForReaders => panic!("there is no reader"),
                DefragmentationProgress::Finished(result) => {
                    assert_matches_model(&mut self.disk, &self.store, &self.model);
                    return result;
                }
            }
            between(self);
        }
        panic!("the defragmentation does not end");
    }

    fn file(&mut self) -> Vec<u8> {
        let length = (self.store.space.file_pages as usize + 1) * PAGE_BYTES;
        let (bytes, filled) = self.disk.read(self.store.file(), 0, length).unwrap();
        assert!(filled < length, "the file is longer than the store knows");
        bytes[..filled].to_vec()
    }

    /// How often `secrets` are in the file's bytes, and how often in its decoded dictionaries.
    fn find(&mut self, secrets: &BTreeSet<Vec<u8>>) -> (usize, usize) {
        let count = |bytes: &[u8]| {
            let texts = memchr::memchr_iter(b'#', bytes).filter_map(|at| bytes.get(at..at + 32));
            texts.filter(|text| secrets.contains(*text)).count()
        };
        let reopened = PageStore::open(&mut self.disk, Path::new(PATH), options()).unwrap();
        let dictionaries = reopened.dictionaries.dictionaries.sorted();
        let contents: Vec<&[u8]> = dictionaries.iter().map(|dictionary| &*dictionary.content).collect();
        (count(&self.file()), count(&contents.concat()))
    }

    fn assert_packed(&self, case: impl std::fmt::Debug) {
        let size = self.store.size();
        let in_use = self.store.size_in_use();
        assert!(size <= in_use + in_use / 10, "{case:?}: {size} bytes for {in_use}");
    }
}

fn compressing() -> Options {
    Options {
        compression: CompressionOptions::enabled(true),
        ..options()
    }
}

/// Half of 40 KB values deleted, and 1 MB values after them, which fit into none of the holes.
fn with_short_holes<D: Disk>(disk: D, options: Options, megabytes: usize) -> Fixture<D> {
    let mut fixture = Fixture::new(disk, options);
    fixture.put_lengths(vec![40_000; 25 * megabytes]);
    fixture.put_lengths(vec![1_000_000; megabytes / 2]);
    fixture.delete(|record| record.value.len() == 40_000 && record.id.main % 2 == 0);
    fixture
}

/// `RINGD_DEFRAGMENT_SEEDS` sets the number of random stores.
#[test]
fn any_mix_of_sizes_is_packed_within_a_tenth_using_little_extra_space() {
    let seeds = std::env::var("RINGD_DEFRAGMENT_SEEDS").map_or(16, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut fixture = Fixture::new(MemoryDisk::new(), options());
        // Evenly spread between 300 bytes and 1.5 MB on a logarithmic scale.
        let length = |rng: &mut StdRng| (300.0 * 5000f64.powf(rng.random())) as usize;
        let lengths: Vec<usize> = (0..rng.random_range(1..5)).map(|_| length(&mut rng)).collect();
        for _ in 0..rng.random_range(2..7) {
            let is_mixed = rng.random_bool(0.5);
            let mut bytes = rng.random_range(MIB..5 * MIB) as usize;
            let mut length = *lengths.choose(&mut rng).unwrap();
            fixture.put_lengths(std::iter::from_fn(|| {
                length = *lengths.choose(&mut rng).filter(|_| is_mixed).unwrap_or(&length);
                (bytes > 0).then(|| bytes = bytes.saturating_sub(length.max(1000)))?;
                Some(length)
            }));
            if rng.random_bool(0.5) {
                let share = rng.random_range(0.1..0.7);
                let below = *lengths.choose(&mut rng).unwrap();
                fixture.delete(|record| record.value.len() <= below && rng.random_bool(share));
            }
        }
        fixture.delete(|record| record.id.main % 3 == 0);
        let end = |store: &PageStore| u64::from(store.space.file_pages) * PAGE_BYTES as u64;
        let data = fixture.store.totals.stored_bytes;
        let before = end(&fixture.store);
        let between = |fixture: &mut Fixture<MemoryDisk>| {
            assert!(end(&fixture.store) <= before + 8 * MIB, "seed {seed}: the file grew");
            assert!(
                fixture.store.totals.stored_bytes <= data,
                "seed {seed}: the quota counts more"
            );
        };
        fixture.defragment(between).unwrap();
        fixture.assert_packed((seed, lengths));
    }
}

#[test]
fn holes_that_are_shorter_than_every_value_are_closed() {
    let mut fixture = Fixture::new(MemoryDisk::new(), options());
    fixture.put_lengths([900_000, 1_000_000].repeat(8));
    fixture.delete(|record| record.value.len() == 900_000);
    fixture.defragment(|_| ()).unwrap();
    fixture.assert_packed(());
}

/// Writes and deletes secrets of all sizes and in all places, between values that stay. Returns the deleted ones.
fn delete_secrets<D: Disk>(fixture: &mut Fixture<D>, rng: &mut StdRng) -> BTreeSet<Vec<u8>> {
    let mut secrets = BTreeSet::new();
    let mut secret = |rng: &mut StdRng| {
        let text = format!("#{:031x}", rng.random::<u128>() >> 4);
        secrets.insert(text.clone().into_bytes());
        text
    };
    let mut pairs = Vec::new();
    for number in 0..240 {
        let length = [40, 500, 1000, 3000, 9000, 20_000, 70_000][number % 7];
        let family = number as u64 % 3;
        let mut value = object(family, rng.random(), length).to_vec();
        let mut key = format!("/registry/pods/{family}-{length}-");
        // The first values are those that become dictionaries.
        if number < 100 && number % 5 != 0 {
            value[length - 32..].copy_from_slice(secret(rng).as_bytes());
            key += &["x".repeat(number % 2 * 2000), secret(rng), "gone".into()].concat();
        }
        pairs.push((key, value.into()));
    }
    pairs.chunks(60).for_each(|pairs| fixture.put(pairs.to_vec()));
    // Long names make inner nodes, whose separators outlive their keys.
    let name = |secret: String| [secret, "x".repeat(900)].concat().into_bytes();
    let users: Vec<_> = (0..30).map(|_| name(secret(rng))).collect();
    let kept = (0..60).map(|_| name(format!("#{:031x}", rng.random::<u128>() >> 4)));
    let mut batch = fixture.unchanged();
    let added = users.iter().cloned().chain(kept);
    batch.trees = added.map(|name| (TreeId::Users, name, Some("hash".into()))).collect();
    fixture.commit(&batch);
    batch.trees = users.into_iter().map(|name| (TreeId::Users, name, None)).collect();
    fixture.commit(&batch);
    fixture.delete(|record| record.key.ends_with(b"gone"));
    secrets
}

#[test]
fn deleted_keys_values_and_samples_are_erased_while_other_checkpoints_run() {
    for seed in 0..4 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut fixture = Fixture::new(MemoryDisk::new(), compressing());
        let secrets = delete_secrets(&mut fixture, &mut rng);
        let (in_file, in_dictionaries) = fixture.find(&secrets);
        assert!(in_file > 50 && in_dictionaries > 0, "{in_file}, {in_dictionaries}");
        let reopened = Options {
            reserve_pages: 100,
            compression: CompressionOptions::enabled(seed != 1),
            ..random_options(&mut rng)
        };
        fixture.store = PageStore::open(&mut fixture.disk, Path::new(PATH), reopened).unwrap();
        let between = |fixture: &mut Fixture<MemoryDisk>| {
            if seed >= 2 {
                fixture.put([("/registry/pods/0-9000-new".into(), object(0, rng.random(), 9000))]);
                fixture.delete(|_| rng.random_bool(0.01));
            }
        };
        fixture.defragment(between).unwrap();
        assert_eq!(fixture.find(&secrets), (0, 0), "seed {seed}");
        let file = fixture.file();
        for (start, length) in fixture.store.space.available.iter().filter(|_| seed < 2) {
            assert!(is_zero(
                &file[start as usize * PAGE_BYTES..][..length as usize * PAGE_BYTES]
            ));
        }
    }
}

#[test]
fn random_checkpoints_between_the_steps_match_the_model() {
    for seed in 0..6 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut fixture = Fixture::new(MemoryDisk::new(), random_options(&mut rng));
        for _ in 0..4 {
            fixture.commit(&random_batch(&mut rng, &fixture.model, 300));
        }
        let between = |fixture: &mut Fixture<MemoryDisk>| {
            if rng.random_bool(0.5) {
                fixture.commit(&random_batch(&mut rng, &fixture.model, 10));
            }
        };
        fixture.defragment(between).unwrap();
    }
}

#[test]
fn interleaved_families_keep_their_compression_at_the_dictionary_limit() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut options = compressing();
    options.compression.dictionary_bytes = 1 << 20;
    let mut fixture = Fixture::new(MemoryDisk::new(), options);
    let pod = |(family, seed): (u64, u64)| (format!("/registry/pods/{family}-{seed}"), object(family, seed, 3000));
    let mut pods: Vec<_> = (0..3000).map(|number| (number / 10, number)).collect();
    fixture.put(pods.iter().copied().map(pod));
    pods.shuffle(&mut rng);
    fixture.put(pods.iter().map(|(family, seed)| pod((*family, seed + 3000))));
    fixture.delete(|record| record.id.main <= 3000);
    let before = fixture.store.size_in_use();
    fixture.defragment(|_| ()).unwrap();
    let after = fixture.store.size_in_use();
    let dictionaries = fixture.store.dictionary_usage();
    assert!(after <= before + before / 10, "{after} bytes, {before} before");
    assert!(
        (800 << 10..=dictionaries.capacity).contains(&dictionaries.bytes),
        "{dictionaries:?}"
    );
}

/// Creates `members` objects in each of 200 groups, updates them in random order, and deletes the first versions.
fn with_interleaved_groups(members: u64, length: usize, key: impl Fn(u64, u64) -> String) -> Fixture<MemoryDisk> {
    let mut fixture = Fixture::new(MemoryDisk::new(), compressing());
    let pair = |number: u64, seed: u64| (key(number / members, number), object(number / members, seed, length));
    let mut numbers: Vec<u64> = (0..200 * members).collect();
    fixture.put(numbers.iter().map(|number| pair(*number, *number)));
    let created = fixture.model.fields.revision;
    numbers.shuffle(&mut StdRng::seed_from_u64(1));
    fixture.put(numbers.iter().map(|number| pair(*number, *number + 100_000)));
    fixture.delete(|record| record.id.main <= created);
    fixture
}

fn assert_compression_is_kept(mut fixture: Fixture<MemoryDisk>) {
    let before = fixture.store.size_in_use();
    fixture.defragment(|_| ()).unwrap();
    let after = fixture.store.size_in_use();
    assert!(after <= before + before / 10, "{after} bytes, {before} before");
}

#[test]
fn more_interleaved_classes_than_the_encoder_tracks_keep_their_compression() {
    let key = |class: u64, number: u64| format!("/tenants/{class}/{number}");
    assert_compression_is_kept(with_interleaved_groups(30, 1500, key));
}

#[test]
fn families_keep_their_compression_when_their_dictionaries_exceed_the_limit() {
    let key = |family: u64, number: u64| format!("/registry/pods/{family}-{number}");
    let mut fixture = with_interleaved_groups(10, 3000, key);
    let mut options = compressing();
    options.compression.dictionary_bytes = 100_000;
    fixture.store = PageStore::open(&mut fixture.disk, Path::new(PATH), options).unwrap();
    assert_compression_is_kept(fixture);
}

#[test]
fn a_power_cut_at_any_moment_keeps_the_state_and_afterwards_the_erasure() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut disk = FaultyDisk::new(1);
    disk.set_delay_us(10..500);
    let mut fixture = Fixture::new(disk, compressing());
    fixture.put((0..30).map(|number| ("large".to_string(), noise(number, 40_000).into())));
    let secrets = delete_secrets(&mut fixture, &mut rng);
    fixture.delete(|record| record.key == "large" && record.id.main % 2 == 0);
    let mut cuts = 0;
    while !matches!(
        fixture.store.defragment(0, false),
        DefragmentationProgress::Finished(Ok(()))
    ) {
        let inspect = |disk: &FaultyDisk, _| {
            if rng.random_bool(0.15) {
                recovered(disk.after_power_cut(rng.random()), &[&fixture.model]);
                cuts += 1;
            }
        };
        assert!(
            drive_running(&mut fixture.disk, &mut fixture.store, inspect)
                .unwrap()
                .is_none()
        );
    }
    assert!(cuts > 10 && fixture.disk.violations().is_empty(), "{cuts}");
    fixture.disk.power_cut(1);
    fixture.store = PageStore::open(&mut fixture.disk, Path::new(PATH), options()).unwrap();
    assert_eq!(fixture.find(&secrets), (0, 0));
}

#[test]
fn a_full_disk_is_erased_and_packed() {
    for reserve_pages in [0, 512] {
        let options = Options {
            reserve_pages,
            ..compressing()
        };
        let mut fixture = with_short_holes(
            FaultyDisk::new(1),
            Options {
                reserve_pages,
                ..super::options()
            },
            8,
        );
        fixture.store = PageStore::open(&mut fixture.disk, Path::new(PATH), options.clone()).unwrap();
        let secrets = delete_secrets(&mut fixture, &mut StdRng::seed_from_u64(1));
        fixture.disk.set_capacity(Some(fixture.disk.volume().allocated()));
        fixture.store = PageStore::open(&mut fixture.disk, Path::new(PATH), options).unwrap();
        fixture.defragment(|_| ()).unwrap();
        assert_eq!(fixture.find(&secrets), (0, 0));
        let warnings = fixture.store.take_warnings();
        fixture.assert_packed((reserve_pages, warnings));
    }
}

#[test]
fn a_reader_of_an_old_commit_keeps_its_pages_and_delays_the_defragmentation() {
    let mut fixture = with_short_holes(MemoryDisk::new(), options(), 4);
    let pinned = fixture.store.root().clone();
    while let DefragmentationProgress::Checkpoint = fixture.store.defragment(5, false) {
        fixture.store.finish_checkpoint(&mut fixture.disk).unwrap().unwrap();
    }
    let waiting = fixture.store.defragment(DEFRAGMENT_READER_WAIT_MS, false);
    assert!(matches!(waiting, DefragmentationProgress::WaitsForReaders));
    let ended = fixture.store.defragment(5 + DEFRAGMENT_READER_WAIT_MS, false);
    assert!(matches!(
        ended,
        DefragmentationProgress::Finished(Err(DefragmentationError::Readers))
    ));
    assert!(dump(&mut fixture.disk, &fixture.store, &pinned).unwrap() == fixture.model);
    drop(pinned);
    fixture.defragment(|_| ()).unwrap();
    fixture.assert_packed(());
}

#[test]
fn a_failed_write_or_sync_stops_the_store_in_every_phase() {
    let mut failed_steps = BTreeSet::new();
    for operation in ["write", "sync"] {
        for skip in 0.. {
            let mut fixture = Fixture::new(FaultyDisk::new(skip), options());
            fixture.put((0..50).map(|number| ("key".to_string(), noise(number, 5000).into())));
            fixture.delete(|record| record.id.main % 2 == 0);
            fixture.disk.add_fault(DiskFaultRule {
                operation,
                path: PATH.into(),
                skip,
                times: 1,
                errno: Errno::IO,
            });
            let result = fixture.store.run_defragmentation(&mut fixture.disk, drop);
            if fixture.disk.events().iter().all(|event| event.error != Some(Errno::IO)) {
                break;
            }
            let Err(FatalStoreError::Disk { doing, .. }) = result else {
                panic!("{operation} {skip}: {result:?}");
            };
            failed_steps.insert(doing);
            assert!(matches!(
                fixture.store.step(&mut fixture.disk),
                Err(FatalStoreError::Dead)
            ));
            assert_eq!(fixture.disk.violations(), []);
            recovered(fixture.disk.after_power_cut(skip), &[&fixture.model]);
        }
    }
    assert!(failed_steps.contains("erasing free pages"), "{failed_steps:?}");
}

#[test]
fn a_corrupt_page_ends_the_defragmentation_but_not_the_store() {
    let mut fixture = Fixture::new(FaultyDisk::new(1), options());
    fixture.put((0..50).map(|number| ("key".to_string(), noise(number, 1000).into())));
    let offset = memchr::memmem::find(&fixture.file(), &noise(7, 1000)).unwrap();
    fixture
        .disk
        .tamper(Path::new(PATH), |contents| contents.write(offset as u64, b"rot"));
    let result = fixture.store.run_defragmentation(&mut fixture.disk, drop).unwrap();
    assert!(
        matches!(&result, Err(DefragmentationError::Io(reason)) if reason.contains("corrupt")),
        "{result:?}"
    );
    fixture.put_lengths([10]);
}
