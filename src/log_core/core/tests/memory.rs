//! Tests that the raft log, apply and checkpoints stay within their memory limits.

use super::*;
use crate::checkpoint::schedule::CHECKPOINT_INTERVAL;
use crate::limits::{APPLY_SLICE_BYTES, LOADER_READS};
use ringd_disk::disk::{DiskCompletion, Operation};
use std::collections::HashSet;

fn put(key: &str, value: usize) -> InternalRaftRequest {
    put_entry(put_request(key.to_string(), vec![b'v'; value]))
}

fn propose(harness: &mut LogCoreHarness, token: u64, request: &InternalRaftRequest, quota_bytes: usize) {
    harness
        .core
        .handle(0, proposal(token, request, quota_bytes), harness.now);
}

fn applied(replies: &[Reply]) -> usize {
    replies
        .iter()
        .filter(|reply| matches!(reply, Reply::Applied { .. }))
        .count()
}

/// Safety rule 19: apply waits for a checkpoint when too much is uncheckpointed, while other requests are still served.
#[test]
fn apply_waits_when_too_much_is_not_stored() {
    let mut boot = boot();
    (boot.options.memory.checkpoint_at, boot.options.memory.unstored_max) = (1 << 30, 10_000);
    let mut harness = LogCoreHarness::new(boot);
    for token in 1..=9 {
        propose(&mut harness, token, &put(&format!("key {token}"), 4000), 1);
    }
    let mut replied = applied(&harness.settle());
    assert_eq!(replied, 3, "the third goes beyond 10 000 bytes");
    for round in 2..=3 {
        harness.core.handle(0, Request::Status { token: 100 }, harness.now);
        let replies = harness.settle();
        let recorded = |reply: &Reply| matches!(reply, Reply::Status { status, .. } if status.pending == 9 - replied);
        assert!(replies.iter().any(recorded), "{replies:?}");
        assert_eq!(applied(&replies), 0);
        harness.now += CHECKPOINT_INTERVAL;
        replied += applied(&harness.settle());
        assert_eq!(replied, 3 * round, "a checkpoint unblocks as many bytes again");
    }
    assert_eq!(harness.revision_of("key 9"), Some(10));
    let waited = (2 * CHECKPOINT_INTERVAL).as_secs_f64();
    assert_eq!(
        harness.core.cx.counters.commits.buckets().sum,
        waited,
        "writes waited for two commits"
    );
}

/// The commit latency metric must reflect the disk, not the size of the checkpoint.
#[test]
fn a_commit_is_as_slow_as_its_last_write() {
    let iteration = Duration::from_millis(10);
    for slow in [false, true] {
        let mut harness = LogCoreHarness::new(boot());
        for key in 0..300 {
            harness.put(&format!("key {key}"), &[b'v'; 100_000]);
        }
        harness.now += CHECKPOINT_INTERVAL;
        let began = harness.now;
        while harness.core.cx.counters.commits.buckets().count == 0 {
            harness.core.iterate(&mut harness.disk, harness.now).unwrap();
            harness.now += match slow && harness.core.pages().is_committing() {
                true => 30 * iteration,
                false => iteration,
            };
            harness.complete_io();
        }
        let whole = harness.now - began;
        let commit = harness.core.cx.counters.commits.buckets().sum;
        assert!(whole > 30 * iteration, "{whole:?}");
        assert_eq!(commit, if slow { 0.3 } else { 0.01 }, "of {whole:?}");
    }
}

/// A copy of the page file is a backup, so it must not lag for long.
#[test]
fn lone_write_is_stored_within_seconds_and_an_idle_member_stores_nothing() {
    let mut harness = LogCoreHarness::new(boot());
    for revision in 2..5 {
        harness.put("key", b"value");
        harness.pass(Duration::from_secs(6));
        assert_eq!(harness.core.pages().root().fields().revision, revision);
    }
    let generation = harness.core.pages().root().generation();
    harness.pass(2 * CHECKPOINT_INTERVAL);
    assert_eq!(harness.core.pages().root().generation(), generation);
}

/// An early checkpoint happens once per request.
#[test]
fn requested_checkpoint_stores_changes_early() {
    let mut harness = LogCoreHarness::new(boot());
    harness.settle();
    let stored = |harness: &LogCoreHarness| harness.core.pages().root().fields().revision;
    harness.put("key", b"value");
    harness.settle();
    assert_eq!(stored(&harness), 0);
    harness.core.request_checkpoint();
    assert!(!harness.core.is_checkpoint_done());
    harness.settle();
    assert_eq!(stored(&harness), 2);
    harness.core.request_checkpoint();
    assert!(harness.core.is_checkpoint_done(), "nothing was left to store");
    harness.put("key", b"value");
    harness.settle();
    assert_eq!(stored(&harness), 2);
}

/// An `ignore_value` put: a few bytes in the WAL, but a whole record in the in-memory event window.
fn keep(key: &str) -> PutRequest {
    PutRequest {
        key: key.to_string().into(),
        ignore_value: true,
        ..Default::default()
    }
}

/// Uncheckpointed bytes count the records written, however short the entries are, both live and during WAL replay.
#[test]
fn ignore_value_puts_count_their_record_size() {
    const VALUE: usize = 4000;
    let small = |checkpoint_at| {
        let mut boot = boot();
        let memory = &mut boot.options.memory;
        (memory.checkpoint_at, memory.unstored_max) = (checkpoint_at, 10_000);
        boot
    };
    let mut harness = LogCoreHarness::new(small(1 << 30));
    harness.put("key", &[b'v'; VALUE]);
    harness.pass(CHECKPOINT_INTERVAL);
    for token in 11..20 {
        propose(&mut harness, token, &put_entry(keep("key")), 1);
    }
    assert_eq!(applied(&harness.settle()), 3, "the third goes beyond 10 000 bytes");
    let stored = harness.core.pages().root().fields().revision;
    let harness = harness.restart(small(5_000));
    assert_eq!(harness.revision_of("key"), Some(11), "all is replayed");
    let fields = harness.core.pages().root().fields().clone();
    assert!(
        fields.revision >= stored + 6,
        "replay checkpoints most of it: {fields:?}"
    );
}

/// A small transaction that writes large values is applied in steps of bounded size, each counted as it is applied.
#[test]
fn transaction_of_ignore_value_puts_is_applied_in_slices() {
    const VALUE: usize = 1 << 20;
    const KEYS: usize = 24;
    let mut harness = LogCoreHarness::new(boot());
    let key = |number: usize| format!("key{number:02}");
    for number in 0..KEYS {
        harness.apply(put(&key(number), VALUE));
    }
    harness.pass(CHECKPOINT_INTERVAL);
    let appended = |harness: &LogCoreHarness| harness.core.state().window().appended_bytes();
    let begun = appended(&harness);
    let request = txn_entry(Vec::new(), (0..KEYS).map(|number| keep(&key(number))));
    assert!(request.encoded_len() < 1000);
    propose(&mut harness, 100, &request, 1);
    let mut replied = 0;
    while replied == 0 {
        let before = appended(&harness);
        harness.core.iterate(&mut harness.disk, harness.now).unwrap();
        let written = appended(&harness) - before;
        assert!(
            written <= APPLY_SLICE_BYTES + 2 * VALUE as u64,
            "{written} bytes in one iteration"
        );
        let unstored = harness.core.storage.checkpoints().unstored_bytes();
        assert!(unstored >= appended(&harness) - begun, "{unstored} bytes are counted");
        let replies: Vec<Reply> = harness.core.take_replies().map(|(_, reply)| reply).collect();
        replied += applied(&replies);
        harness.complete_io();
    }
    assert!(appended(&harness) - begun > (KEYS * VALUE) as u64);
}

/// Entries that each write a large value are applied a few at a time.
#[test]
fn ignore_value_puts_are_batched_by_record_size() {
    const VALUE: usize = 1 << 20;
    let mut harness = LogCoreHarness::new(boot());
    harness.put("key", &vec![b'v'; VALUE]);
    harness.pass(CHECKPOINT_INTERVAL);
    for token in 11..31 {
        propose(&mut harness, token, &put_entry(keep("key")), 1);
    }
    let mut replied = 0;
    while replied < 20 {
        let before = harness.core.state().window().appended_bytes();
        harness.core.iterate(&mut harness.disk, harness.now).unwrap();
        let written = harness.core.state().window().appended_bytes() - before;
        assert!(
            written <= APPLY_SLICE_BYTES + 2 * VALUE as u64,
            "{written} bytes in one iteration"
        );
        let replies: Vec<Reply> = harness.core.take_replies().map(|(_, reply)| reply).collect();
        replied += applied(&replies);
        harness.complete_io();
    }
}

/// The quota immediately counts the large key-values written by small requests.
#[test]
fn ignore_value_puts_count_toward_the_quota() {
    let mut boot = boot();
    boot.options.quota_bytes = Some(8 << 20);
    let mut harness = LogCoreHarness::new(boot);
    harness.put("key", &vec![b'v'; 1 << 20]);
    let mut taken = 0;
    let refused = |reply: &Reply| {
        matches!(
            reply,
            Reply::Dropped {
                reason: RequestDropReason::NoSpace,
                ..
            }
        )
    };
    loop {
        propose(&mut harness, 100 + taken, &put_entry(keep("key")), 1);
        if harness.settle().iter().any(refused) {
            break;
        }
        taken += 1;
        assert!(taken < 8, "{taken} MiB were accepted after the first");
    }
}

#[test]
fn an_index_that_fills_its_share_refuses_what_adds_to_it() {
    let mut boot = boot();
    boot.options.memory.index_max = 30_000;
    let mut harness = LogCoreHarness::new(boot);
    let mut added = 0;
    let refused = loop {
        propose(
            &mut harness,
            added,
            &put(&format!("a key of some length, number {added}"), 0),
            1,
        );
        let replies = harness.settle();
        if applied(&replies) == 0 {
            break replies;
        }
        added += 1;
        assert!(added < 1000, "nothing is refused");
    };
    assert!(added > 50, "{added} keys");
    let no_space = |reply: &Reply| {
        matches!(
            reply,
            Reply::Dropped {
                reason: RequestDropReason::NoSpace,
                ..
            }
        )
    };
    assert!(refused.iter().any(no_space), "{refused:?}");
    assert_eq!(harness.core.state().alarms().list(0).len(), 1);
    propose(&mut harness, 2000, &delete_entry("a", "b"), 0);
    assert_eq!(applied(&harness.settle()), 1, "deletions are still accepted");
}

#[test]
fn pending_proposals_are_bounded_but_one_is_always_accepted() {
    let mut boot = boot();
    boot.options.memory.pending_max = 1000;
    let mut harness = LogCoreHarness::new(boot);
    for token in 1..=3 {
        propose(
            &mut harness,
            token,
            &put("key", [5000, 900, 900][token as usize - 1]),
            1,
        );
    }
    let replies = harness.settle();
    let dropped = |reply: &&Reply| {
        matches!(
            reply,
            Reply::Dropped {
                reason: RequestDropReason::TooManyRequests,
                ..
            }
        )
    };
    assert_eq!((applied(&replies), replies.iter().filter(dropped).count()), (1, 2));
    propose(&mut harness, 4, &put("key", 900), 1);
    assert_eq!(applied(&harness.settle()), 1);
}

/// Values that a transaction only compares are not kept in memory; a key that it rewrites keeps its value.
#[test]
fn a_compare_of_all_values_holds_none_of_them() {
    const KEYS: usize = 60;
    const VALUE: usize = 100_000;
    let mut boot = boot();
    boot.options.memory.window = 1;
    let mut harness = LogCoreHarness::new(boot);
    for key in 0..KEYS {
        harness.apply(put(&format!("key{key:03}"), VALUE));
    }
    for _ in 0..3 {
        harness.now += CHECKPOINT_INTERVAL;
        harness.put("other", b"1");
    }
    let compare = |result: compare::CompareResult, value: Vec<u8>| Compare {
        key: "key".into(),
        range_end: "kez".into(),
        result: result as i32,
        target: compare::CompareTarget::Value as i32,
        target_union: Some(compare::TargetUnion::Value(value.into())),
    };
    let mut compares = vec![
        compare(compare::CompareResult::Equal, vec![b'v'; VALUE]),
        compare(compare::CompareResult::Less, b"w".to_vec()),
        compare(compare::CompareResult::Greater, b"u".to_vec()),
    ];
    for holds in [true, false] {
        let (outcome, _) = harness.apply(txn_entry(compares.clone(), [keep("key007")]));
        assert!(
            matches!(outcome.result, Ok(ApplyResponse::Txn(ref txn)) if txn.succeeded == holds),
            "{outcome:?}"
        );
        let found = harness.core.storage.loader().found();
        assert!(
            found.len() >= KEYS / 2,
            "{} records were not in the window",
            found.len()
        );
        let large: HashSet<*const u8> = found
            .values()
            .filter(|record| record.len() > VALUE / 2)
            .map(|record| record.as_ptr())
            .collect();
        assert!(large.len() <= 2, "{} values are held", large.len());
        compares.push(compare(compare::CompareResult::NotEqual, vec![b'v'; VALUE]));
    }
    assert_eq!(harness.core.state().readable().revision, KEYS as i64 + 5);
}

/// A disk that counts the reads submitted between two polls.
#[derive(Default)]
struct ReadCountingDisk {
    disk: MemoryDisk,
    batch: usize,
    most: usize,
}

impl Disk for ReadCountingDisk {
    fn submit(&mut self, token: u64, operation: Operation) {
        if matches!(operation, Operation::Read { .. }) {
            self.batch += 1;
            self.most = self.most.max(self.batch);
        }
        self.disk.submit(token, operation);
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.batch = 0;
        self.disk.poll(completions);
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.batch = 0;
        self.disk.wait(completions);
    }
}

/// The key-values for a compare are read in batches as large as the page cache holds. With a cache too small for any,
/// they are read one by one and the result is the same.
#[test]
fn records_for_a_compare_are_read_in_batches() {
    const KEYS: usize = 150;
    const VALUE: usize = 8000;
    for (cache, batch) in [(8 << 20, LOADER_READS as usize..=LOADER_READS as usize), (1, 1..=1)] {
        let mut boot = boot();
        (boot.options.memory.window, boot.options.memory.cache) = (1, cache);
        let mut harness = LogCoreHarness::start(ReadCountingDisk::default(), boot);
        for key in 0..KEYS {
            harness.apply(put(&format!("key{key:03}"), VALUE));
        }
        for _ in 0..3 {
            harness.now += CHECKPOINT_INTERVAL;
            harness.put("other", b"1");
        }
        harness.disk.most = 0;
        let equal = Compare {
            key: "key".into(),
            range_end: "kez".into(),
            target: compare::CompareTarget::Value as i32,
            target_union: Some(compare::TargetUnion::Value(vec![b'v'; VALUE].into())),
            ..Default::default()
        };
        let (outcome, _) = harness.apply(txn_entry(vec![equal], []));
        assert!(
            matches!(outcome.result, Ok(ApplyResponse::Txn(ref txn)) if txn.succeeded),
            "{outcome:?}"
        );
        assert!(
            harness.core.storage.loader().found().len() > KEYS / 2,
            "most are not in the window"
        );
        assert!(
            batch.contains(&harness.disk.most),
            "{} reads together",
            harness.disk.most
        );
    }
}

#[test]
fn compare_of_many_values_fetches_them_in_bounded_batches() {
    const KEYS: usize = 3000;
    let mut boot = boot();
    boot.options.memory.window = 1;
    boot.options.memory.pool = ringd_memory::pool::PoolBounds::fixed(|_| 256 << 10);
    let mut harness = LogCoreHarness::new(boot);
    for key in 0..KEYS {
        harness.apply(put(&format!("key{key:04}"), if key == KEYS - 1 { 1001 } else { 1000 }));
    }
    for _ in 0..3 {
        harness.now += CHECKPOINT_INTERVAL;
        harness.put("other", b"1");
    }
    for (range_end, holds) in [("key2999", true), ("kez", false)] {
        let equal = Compare {
            key: "key".into(),
            range_end: range_end.into(),
            target: compare::CompareTarget::Value as i32,
            target_union: Some(compare::TargetUnion::Value(vec![b'v'; 1000].into())),
            ..Default::default()
        };
        let (outcome, _) = harness.apply(txn_entry(vec![equal], [keep("key0007")]));
        assert!(
            matches!(outcome.result, Ok(ApplyResponse::Txn(ref txn)) if txn.succeeded == holds),
            "{outcome:?}"
        );
        let held = harness.core.storage.loader().found().len();
        assert!((1..KEYS / 2).contains(&held), "{held}");
    }
}
