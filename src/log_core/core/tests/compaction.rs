//! Tests that a large compaction is spread over time while writes arrive.

use super::*;
use crate::checkpoint::schedule::CHECKPOINT_INTERVAL;
use crate::limits::CHECKPOINT_DELETES_MAX;

const KEYS: usize = 5000;

/// A member whose page file has `versions` versions of each key.
fn with_history(versions: usize) -> LogCoreHarness {
    let mut harness = LogCoreHarness::new(boot());
    for first in (0..versions * KEYS).step_by(100) {
        let puts = (first..first + 100).map(|key| put_request((key % KEYS).to_string(), ""));
        harness.apply(txn_entry(Vec::new(), puts));
    }
    harness.pass(CHECKPOINT_INTERVAL);
    harness
}

fn compaction(harness: &LogCoreHarness) -> InternalRaftRequest {
    compaction_entry(harness.core.state().readable().revision, false)
}

#[test]
fn removal_pauses_only_on_a_busy_member() {
    use ringd_flow::limits::LOAD_INTERVAL;
    for (puts, pauses) in [(1, false), (2000, true)] {
        let mut harness = with_history(2);
        (0..10).for_each(|_| harness.pass(LOAD_INTERVAL));
        for _ in 0..puts {
            harness.propose(&put_entry(put_request("new", "")), 1);
        }
        harness.settle();
        harness.pass(LOAD_INTERVAL);
        harness.propose(&compaction(&harness), 1);
        harness.settle();
        assert_eq!(harness.core.state().compaction_target().is_some(), pauses);
        (0..10).for_each(|_| harness.pass(LOAD_INTERVAL));
        assert_eq!(harness.core.state().compaction_target(), None);
    }
}

#[test]
fn checkpoint_that_was_cut_during_a_removal_is_not_current_after_it() {
    let mut boot = boot();
    boot.options.compaction_pace.pause = Duration::from_secs(1);
    let mut harness = with_history(2).restart(boot);
    harness.core.hold_checkpoints(true);
    harness.apply(compaction(&harness));
    let checkpoint = |harness: &mut LogCoreHarness| {
        harness.core.handle(0, Request::Checkpoint { token: 0 }, harness.now);
        harness.core.iterate(&mut harness.disk, harness.now).unwrap();
        assert!(!harness.core.status(harness.now).is_checkpoint_current);
        harness.settle();
        assert!(harness.core.status(harness.now).is_checkpoint_current);
    };
    checkpoint(&mut harness);
    assert!(harness.core.has_background_work());
    while harness.core.state().compaction_target().is_some() {
        harness.pass(Duration::from_secs(1));
    }
    assert!(!harness.core.has_background_work());
    let stored = harness.core.pages().root().fields().applied_index;
    assert_eq!(stored, harness.core.state().applied_index());
    assert!(!harness.core.status(harness.now).is_checkpoint_current);
    checkpoint(&mut harness);
}

#[test]
fn sparse_extents_are_repacked_unless_their_values_are_superseded() {
    const VALUE: [u8; 10_000] = [7; _];
    for is_superseded in [false, true] {
        // Three values share an extent, and the compaction deletes two of them.
        let mut harness = LogCoreHarness::new(boot());
        let put_all = |harness: &mut LogCoreHarness, keys: &mut dyn Iterator<Item = usize>, value: &[u8]| {
            let puts = keys.map(|key| put_request(key.to_string(), value.to_vec()));
            harness.apply(txn_entry(Vec::new(), puts));
            harness.pass(CHECKPOINT_INTERVAL);
        };
        put_all(&mut harness, &mut (0..90), &VALUE);
        put_all(&mut harness, &mut (0..90).filter(|key| key % 3 != 0), b"");
        let request = compaction(&harness);
        if is_superseded {
            put_all(&mut harness, &mut (0..90).step_by(3), b"");
        }
        harness.apply(request);
        harness.pass(CHECKPOINT_INTERVAL);
        let dead_values =
            |store: &pages::PageStore| (store.size_in_use() - store.totals.stored_bytes) as usize / VALUE.len();
        assert_eq!(dead_values(harness.core.pages()) >= 60, is_superseded);
        harness.put("later", b"");
        harness.apply(compaction(&harness));
        harness.pass(CHECKPOINT_INTERVAL);
        assert!(dead_values(harness.core.pages()) < 15);
    }
}

#[test]
fn deletions_are_spread_over_checkpoints_and_resume_after_a_restart() {
    let versions = 3 * CHECKPOINT_DELETES_MAX / KEYS;
    let mut harness = with_history(versions);
    let stored = |harness: &mut LogCoreHarness| harness.core.pages().check(&mut harness.disk).unwrap().records as usize;
    let request = compaction(&harness);
    harness.apply(request);
    harness.now += CHECKPOINT_INTERVAL;
    let generation = harness.core.pages().root().generation();
    while harness.core.pages().root().generation() == generation || !harness.core.pages().is_idle() {
        harness.core.iterate(&mut harness.disk, harness.now).unwrap();
        harness.complete_io();
    }
    assert_eq!(stored(&mut harness), versions * KEYS - CHECKPOINT_DELETES_MAX);
    let mut harness = harness.restart(boot());
    // Startup begins the second checkpoint, and the third follows after a pause.
    for _ in 0..2 {
        harness.pass(CHECKPOINT_INTERVAL);
    }
    assert_eq!(stored(&mut harness), KEYS);
    assert!(!harness.core.has_removed());
}
