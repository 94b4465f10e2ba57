//! The size of a copy of a store, whose dictionaries a scan chooses.

use super::compression::noise;
use super::*;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

/// A store's keys and values.
#[derive(Clone, Copy, Debug)]
struct Shape {
    classes: u64,
    families: u64,
    members: u64,
    length: usize,
    /// Whether the members of a family are at different stages of their lives, and so have different lengths.
    has_stages: bool,
    dictionary_bytes: usize,
}

const PODS: Shape = Shape {
    classes: 1,
    families: 200,
    members: 10,
    length: 3000,
    has_stages: false,
    dictionary_bytes: 64 << 20,
};

impl Shape {
    /// A fifth of a value is common to all, and a thirtieth is its own. The rest is its family's.
    fn object(&self, number: u64, rng: &mut StdRng) -> (Bytes, Bytes) {
        let family = number / self.members;
        let length = self.length;
        let key = format!("/registry/kind{}/shop/web{family}-{number}", family % self.classes);
        let own = noise(rng.random(), length / 30);
        let mut value = [own, noise(u64::MAX, length / 5), noise(family, length)].concat();
        let stage = if self.has_stages { rng.random_range(0..4) } else { 0 };
        value.truncate(length - stage * length / 10);
        (key.into(), value.into())
    }

    fn create(&self, disk: &mut MemoryDisk) -> PageStore {
        let mut options = options();
        options.sampling = SamplingPolicy::excluding(|key| key.starts_with(b"/registry/secrets/"));
        options.compression = CompressionOptions {
            is_enabled: true,
            dictionary_bytes: self.dictionary_bytes,
        };
        PageStore::create(disk, Path::new(PATH), options).unwrap()
    }

    /// Creates the objects family by family, updates them in random order, and compacts. Returns the size in use, and
    /// the remaining records.
    fn source(&self) -> (u64, Vec<KeyVersionToStore>) {
        let mut disk = MemoryDisk::new();
        let mut rng = StdRng::seed_from_u64(1);
        let mut store = self.create(&mut disk);
        let count = self.families * self.members;
        let mut order: Vec<u64> = (0..count).chain(0..count).collect();
        order[count as usize..].shuffle(&mut rng);
        let new = |(number, main)| {
            let (key, value) = self.object(number, &mut rng);
            let empty = record(main, "", 0);
            KeyVersionToStore { key, value, ..empty }
        };
        let mut created: Vec<_> = order.into_iter().zip(2..).map(new).collect();
        let updated = created.split_off(count as usize);
        write(&mut disk, &mut store, &created);
        write(&mut disk, &mut store, &updated);
        let mut compaction = CheckpointInput::new(StateMachineMetadata::default(), 0);
        compaction.deletes = created.iter().map(|record| record.id).collect();
        compaction.deletes_all = true;
        store.run(&mut disk, compaction).unwrap().unwrap();
        (store.size_in_use(), updated)
    }

    /// A verified copy that has `records`, and the number of passes that its scan took.
    fn copy(&self, records: &[KeyVersionToStore]) -> (PageStore, usize) {
        let mut disk = MemoryDisk::new();
        let mut store = self.create(&mut disk);
        let mut scan = store.dictionary_scan().unwrap();
        let mut passes = 0;
        while passes == 0 || scan.end_pass() {
            records
                .iter()
                .for_each(|record| scan.observe(&record.key, &record.value));
            passes += 1;
        }
        store.use_dictionary_scan(scan);
        write(&mut disk, &mut store, records);
        assert_eq!(store.check(&mut disk).unwrap().records, records.len() as u64);
        assert!(store.dictionary_usage().bytes <= self.dictionary_bytes);
        (store, passes)
    }

    /// Returns the number of passes.
    fn assert_copy_is_small(&self) -> usize {
        let (source, records) = self.source();
        let (copy, passes) = self.copy(&records);
        let copy = copy.size_in_use();
        assert!(copy <= source + source / 10, "{self:?}: {copy} for {source}");
        passes
    }
}

fn write(disk: &mut MemoryDisk, store: &mut PageStore, records: &[KeyVersionToStore]) {
    for records in records.chunks(1000).map(<[_]>::to_vec) {
        let mut cut = CheckpointInput::new(StateMachineMetadata::default(), 0);
        cut.records = Box::new(records.into_iter());
        store.run(disk, cut).unwrap().unwrap();
    }
}

#[test]
fn a_copy_is_as_small_as_its_source_for_families_of_any_size() {
    for (families, members) in [(200, 10), (500, 3), (500, 2), (1000, 1), (10, 200)] {
        for has_stages in [false, true] {
            let shape = Shape {
                families,
                members,
                has_stages,
                ..PODS
            };
            assert_eq!(shape.assert_copy_is_small(), 1, "{shape:?}");
        }
    }
}

#[test]
fn split_scan_gives_a_copy_of_the_same_size() {
    let (_, records) = PODS.source();
    let mut disk = MemoryDisk::new();
    let mut store = PODS.create(&mut disk);
    let mut parts = store.dictionary_scan().unwrap().split(3);
    assert_eq!(parts.len(), 3);
    for part in &mut parts {
        (records.iter()).for_each(|record| part.observe(&record.key, &record.value));
        assert!(!part.end_pass());
    }
    let mut merged = parts.remove(0);
    parts.into_iter().for_each(|part| merged.merge(part));
    store.use_dictionary_scan(merged);
    write(&mut disk, &mut store, &records);
    assert_eq!(store.size_in_use(), PODS.copy(&records).0.size_in_use());
}

#[test]
fn a_copy_of_values_too_short_for_family_dictionaries_is_as_small_as_its_source() {
    for (classes, families, members) in [(1, 20, 150), (150, 150, 50)] {
        Shape {
            classes,
            families,
            members,
            length: 1000,
            ..PODS
        }
        .assert_copy_is_small();
    }
}

#[test]
fn a_copy_is_as_small_as_its_source_when_not_all_dictionaries_fit_in_memory() {
    Shape {
        dictionary_bytes: 300_000,
        ..PODS
    }
    .assert_copy_is_small();
}

#[test]
fn further_samples_of_one_family_do_not_displace_the_dictionary_of_another() {
    let shape = Shape {
        families: 40,
        members: 40,
        dictionary_bytes: 170_000,
        ..PODS
    };
    let mut rng = StdRng::seed_from_u64(1);
    let new = |number: u64| {
        let (key, value) = shape.object(number, &mut rng);
        // Each half of a family shares a further part, for which a second sample would pay.
        let value = [&value[..2700], &noise(!(number / 20) - 1, 300)].concat().into();
        let empty = record(number as i64 + 2, "", 0);
        KeyVersionToStore { key, value, ..empty }
    };
    let records: Vec<_> = (0..1600).map(new).collect();
    let size = shape.copy(&records).0.size_in_use();
    assert!(size < 1600 * 600, "{size}");
}

#[test]
fn a_family_whose_samples_found_no_memory_is_sampled_in_another_pass() {
    let shape = Shape {
        length: 16_000,
        dictionary_bytes: 1 << 20,
        ..PODS
    };
    let mut rng = StdRng::seed_from_u64(1);
    let lone = (20..270).map(|family| family * shape.members);
    let new = |(number, main)| {
        let (key, value) = shape.object(number, &mut rng);
        let empty = record(main, "", 0);
        KeyVersionToStore { key, value, ..empty }
    };
    let records: Vec<_> = lone.chain(0..20 * shape.members).zip(2..).map(new).collect();
    let (copy, passes) = shape.copy(&records);
    assert_eq!(passes, 2);
    assert!(copy.size_in_use() < (250 + 40) * 16_000, "{}", copy.size_in_use());
}

#[test]
fn a_scan_samples_no_secrets() {
    let secret = |main| record(main, &format!("/registry/secrets/shop/token-{main}"), 3000);
    let records: Vec<_> = (2..102).map(secret).collect();
    assert_eq!(PODS.copy(&records).0.dictionary_usage().bytes, 0);
}
