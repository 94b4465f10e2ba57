//! Housekeeping finishes without further writes.

use super::backlog::{keys_entry, slow_entry};
use super::*;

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
