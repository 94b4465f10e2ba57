//! The libFuzzer entry point: one program for all targets; `FUZZ_ENTRY` names the one to run.

#![no_main]

mod entries;

use entries::{CANARY, ENTRIES, Entry};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::LazyLock;

static ENTRY: LazyLock<&Entry> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_ENTRY").unwrap_or_default();
    let found = ENTRIES.iter().chain([&CANARY]).find(|entry| entry.name == name);
    found.unwrap_or_else(|| panic!("FUZZ_ENTRY is {name:?}, which is no fuzzer; see fuzz/src/entries.rs"))
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    assert!(input.len() <= ENTRY.length_max, "-max_len is over the entry's bound");
    (ENTRY.run)(input)
});

// A member's inputs are lists of choices. libFuzzer lengthens them by runs of one byte, which repeat one choice, so
// half of the mutations keep a prefix and draw all later choices again.
libfuzzer_sys::fuzz_mutator!(|input: &mut [u8], length: usize, length_max: usize, seed: u32| {
    if !ENTRY.name.starts_with("member_") || seed.is_multiple_of(2) {
        return libfuzzer_sys::fuzzer_mutate(input, length, length_max);
    }
    let mut random = SmallRng::seed_from_u64(seed.into());
    // Few inputs are read to their end, so short prefixes are favoured.
    let kept = random.random_range(0..=length.min(length_max)) >> random.random_range(0..4);
    let length = length_max.min(kept + random.random_range(32..256));
    random.fill(&mut input[kept..length]);
    length
});
