//! Corrupts random places of the page file and the WAL: every key is then exact or reported.

use super::store::{PAGE, Store, base64};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use support::number_from_environment;

const SECTOR: usize = 512;
const BLOCK: usize = 4096;

/// An offset in a sector that has data. Half of them are at the start of a page, where the headers are.
fn place(random: &mut ChaCha8Rng, bytes: &[u8]) -> usize {
    let step = if random.random() { PAGE } else { SECTOR };
    let has_data = |at: &usize| bytes[*at..at + SECTOR] != [0; SECTOR];
    let sectors = Vec::from_iter((0..bytes.len()).step_by(step).filter(has_data));
    sectors.choose(random).expect("data") + random.random_range(0..SECTOR)
}

fn flip_bit(random: &mut ChaCha8Rng, bytes: &mut [u8]) {
    bytes[place(random, bytes)] ^= 1 << random.random_range(0..8);
}

fn corrupt(random: &mut ChaCha8Rng, bytes: &mut [u8]) {
    let (at, from) = (place(random, bytes), place(random, bytes) / BLOCK * BLOCK);
    match random.random_range(0..4) {
        0 => flip_bit(random, bytes),
        1 => bytes.copy_within(from..from + BLOCK, at / BLOCK * BLOCK),
        // Zeros from a frame's start to the end of the WAL look like a WAL that ends there.
        _ if bytes[(at / SECTOR + 1) * SECTOR..].iter().all(|byte| *byte == 0) => flip_bit(random, bytes),
        _ => bytes[at / SECTOR * SECTOR..][..SECTOR].fill(0),
    }
}

#[test]
fn any_single_flipped_bit_loses_nothing() {
    let store = Store::new();
    let intact = std::fs::read(&store.salvage(&[]).expect(0, "").backup).expect("the backup");
    for seed in 0..number_from_environment("RINGD_SALVAGE_SEEDS", 10) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        store.corrupt(|pages, wal| {
            flip_bit(&mut random, pages);
            flip_bit(&mut random, wal);
        });
        let salvaged = store.salvage(&[]).expect(0, "");
        let backup = std::fs::read(&salvaged.backup).expect("the backup");
        assert!(backup == intact, "seed {seed}: {salvaged:?}");
    }
}

#[test]
fn after_random_corruption_each_key_is_exact_or_reported_and_access_is_not_wider() {
    let store = Store::new();
    let intact = store.salvage(&[]).expect(0, "");
    let (history, mut wrong, mut complete) = (intact.bucket("key"), 0, 0);
    for seed in 0..number_from_environment("RINGD_SALVAGE_SEEDS", 30) {
        println!("seed {seed}");
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        store.corrupt(|pages, wal| {
            for _ in 0..random.random_range(1..6) {
                let file = if random.random_bool(0.75) {
                    &mut *pages
                } else {
                    &mut *wal
                };
                corrupt(&mut random, file);
            }
        });
        let salvaged = store.salvage(&["--root-password-file"]);
        wrong += store.check(&salvaged);
        assert!(!salvaged.users().contains(&"bob".to_string()), "{salvaged:?}");
        assert_eq!(salvaged.bucket("auth")[0]["text"], "AuthEnabled(true)");
        let records = salvaged.bucket("key");
        if salvaged.code == Some(0) {
            assert!(records == history, "{salvaged:?}");
            assert_eq!(salvaged.users(), intact.users());
            complete += 1;
            continue;
        }
        // A revision that clients may have seen still stands for the same change.
        let is_known = |record: &&serde_json::Value| record["mod_revision"].as_i64() <= Some(store.model.revision);
        for record in records
            .iter()
            .filter(is_known)
            .filter(|record| !base64(&record["key"]).is_empty())
        {
            assert!(history.contains(record), "{record}: {salvaged:?}");
        }
    }
    assert!(
        wrong > 0 && complete > 0,
        "{wrong} wrong keys, {complete} complete backups"
    );
}
