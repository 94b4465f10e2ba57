//! Housekeeping finishes without further writes.

use super::backlog::{keys_entry, slow_entry};
use super::defragment::{SECRET, has_secret};
use super::*;
use crate::counters::CheckpointReason;
use ringd_disk::faulty::FaultyDisk;
use ringd_state_machine::state::delta::fixtures::letters;

const MIB: u64 = 1 << 20;

/// Returns the number of checkpoints in two minutes.
fn idle(harness: &mut LogCoreHarness) -> u64 {
    let before = harness.core.pages().root().generation();
    (0..1200).for_each(|_| harness.pass(TICK));
    harness.core.pages().root().generation() - before
}

#[test]
fn page_file_shrinks_after_the_last_compaction_once_its_reader_is_gone() {
    let mut harness = LogCoreHarness::new(boot());
    for key in 0..400 {
        harness.put(&format!("key{key:03}"), &[b'v'; 100_000]);
    }
    idle(&mut harness);
    let reader = harness.core.pages().root().clone();
    harness.apply(delete_entry("key000", "key300"));
    let revision = harness.put("last", b"");
    harness.apply(compaction_entry(revision, true));
    idle(&mut harness);
    assert!(harness.core.pages().size() > 35 * MIB);
    drop(reader);
    idle(&mut harness);
    let size = harness.core.pages().size();
    assert!(size < 14 * MIB, "{size}");
    assert_eq!(idle(&mut harness), 0, "the member never rests");
}

#[test]
fn values_that_the_last_entry_has_fetched_are_freed() {
    let mut harness = LogCoreHarness::new(boot());
    harness.apply(keys_entry("key", 100));
    idle(&mut harness);
    let mut harness = harness.restart(boot());
    harness.apply(slow_entry("slow"));
    assert_eq!(harness.core.storage.loader().found().len(), 100);
    harness.pass(TICK);
    assert_eq!(harness.core.storage.loader().found().capacity(), 0);
}

fn compressing() -> BootOptions {
    let mut boot = boot();
    boot.pages.compression = pages::CompressionOptions::enabled(true);
    boot.options.started_at = Duration::from_secs(1_800_000_000);
    boot
}

/// An object of 10 kB, which differs from the others in its name and its last bytes.
fn object(number: usize, end: &[u8]) -> Vec<u8> {
    [&letters(0, 5000).repeat(2), format!("name-{number}").as_bytes(), end].concat()
}

fn begun(harness: &LogCoreHarness<FaultyDisk>, reason: CheckpointReason) -> u64 {
    harness.core.cx.counters.checkpoints[reason as usize]
}

/// The object that is never written again keeps the dictionary of the first versions in use.
#[test]
fn compacted_sample_leaves_the_dictionaries_after_six_hours_whatever_the_restarts() {
    let mut harness = LogCoreHarness::start(FaultyDisk::new(1), compressing());
    let put_all = |harness: &mut LogCoreHarness<FaultyDisk>, end: &[u8]| {
        (0..40).for_each(|number| _ = harness.put(&format!("/registry/configmaps/db-{number}"), &object(number, end)));
        harness.pass(Duration::from_mins(1));
    };
    let pass_hours = |harness: &mut LogCoreHarness<FaultyDisk>, hours: u32| {
        (0..360 * hours).for_each(|_| harness.pass(Duration::from_secs(10)));
    };
    put_all(&mut harness, SECRET);
    harness.put("/registry/configmaps/db-static", &object(40, b""));
    put_all(&mut harness, b"");
    harness.compact().unwrap();
    pass_hours(&mut harness, 4);
    assert!(harness.core.pages().dictionary_usage().bytes > 0);
    let mut later = compressing();
    later.options.started_at += harness.now;
    let mut harness = harness.restart(later);
    pass_hours(&mut harness, 2);
    assert!(has_secret(&mut harness));
    pass_hours(&mut harness, 1);
    assert_eq!(begun(&harness, CheckpointReason::Samples), 1);
    assert!(!has_secret(&mut harness));

    // No value is deleted that could have been a sample.
    for _ in 0..2 {
        harness.put("small", b"value");
        pass_hours(&mut harness, 1);
    }
    harness.compact().unwrap();
    pass_hours(&mut harness, 7);
    assert_eq!(begun(&harness, CheckpointReason::Samples), 1);
}

#[test]
fn one_put_a_second_is_flushed_every_five_seconds() {
    let mut harness = LogCoreHarness::start(FaultyDisk::new(1), compressing());
    for second in 0..300 {
        let revision = harness.put("/registry/pods/web", &object(second, b""));
        (0..10).for_each(|_| harness.pass(TICK));
        let lag = revision - harness.core.pages().root().fields().revision;
        assert!(lag <= if second < 10 { 0 } else { 5 }, "{lag} puts in second {second}");
    }
    let flushes = begun(&harness, CheckpointReason::Age);
    assert!((60..=75).contains(&flushes), "{flushes}");
}
