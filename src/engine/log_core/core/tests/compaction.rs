//! Tests that a large compaction is spread over time while writes arrive.

use super::*;
use crate::limits::{CHECKPOINT_DELETES_MAX, CHECKPOINT_INTERVAL};

const KEYS: usize = 5000;

/// A member whose page file has `versions` versions of each key.
fn with_history(versions: usize) -> LogCoreHarness {
    let mut harness = LogCoreHarness::new(boot());
    for first in (0..versions * KEYS).step_by(100) {
        let puts = (first..first + 100).map(|key| RequestOp {
            request: Some(request_op::Request::RequestPut(PutRequest {
                key: (key % KEYS).to_string().into(),
                ..Default::default()
            })),
        });
        let txn = Some(TxnRequest {
            success: puts.collect(),
            ..Default::default()
        });
        harness.apply(InternalRaftRequest {
            txn,
            ..Default::default()
        });
    }
    harness.now += CHECKPOINT_INTERVAL;
    harness.settle();
    harness
}

/// Proposes a request without waiting for it.
fn propose(harness: &mut LogCoreHarness, request: InternalRaftRequest) {
    harness.next_token += 1;
    let request = Request::Propose {
        token: harness.next_token,
        id: harness.next_token,
        payload: request.encode_to_vec().into(),
        delta: None,
        quota_bytes: 1,
        deadline: None,
        flow: None,
    };
    harness.core.handle(0, request, harness.now);
}

fn compaction(harness: &LogCoreHarness) -> InternalRaftRequest {
    let compaction = Some(CompactionRequest {
        revision: harness.core.state().readable().revision,
        physical: false,
    });
    InternalRaftRequest {
        compaction,
        ..Default::default()
    }
}

fn iterate(harness: &mut LogCoreHarness) {
    let mut completions = Vec::new();
    harness.core.iterate(&mut harness.disk, harness.now).unwrap();
    harness.disk.poll(&mut completions);
    (completions.into_iter()).for_each(|completion| harness.core.completed(completion).unwrap());
}

fn pass(harness: &mut LogCoreHarness, time: Duration) {
    harness.now += time;
    harness.settle();
}

fn propose_put(harness: &mut LogCoreHarness) {
    let put = Some(PutRequest {
        key: "new".into(),
        ..Default::default()
    });
    let request = InternalRaftRequest {
        put,
        ..Default::default()
    };
    propose(harness, request);
}

#[test]
fn removal_pauses_only_on_a_busy_member() {
    use ringd_flow::limits::LOAD_INTERVAL;
    for (puts, pauses) in [(1, false), (2000, true)] {
        let mut harness = with_history(2);
        (0..10).for_each(|_| pass(&mut harness, LOAD_INTERVAL));
        (0..puts).for_each(|_| propose_put(&mut harness));
        harness.settle();
        pass(&mut harness, LOAD_INTERVAL);
        let request = compaction(&harness);
        propose(&mut harness, request);
        harness.settle();
        assert_eq!(harness.core.state().compaction_target().is_some(), pauses);
        (0..10).for_each(|_| pass(&mut harness, LOAD_INTERVAL));
        assert_eq!(harness.core.state().compaction_target(), None);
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
        iterate(&mut harness);
    }
    assert_eq!(stored(&mut harness), versions * KEYS - CHECKPOINT_DELETES_MAX);
    let mut harness = harness.restart(boot());
    // Startup begins the second checkpoint, and the third follows after a pause.
    for _ in 0..2 {
        harness.now += CHECKPOINT_INTERVAL;
        harness.settle();
    }
    assert_eq!(stored(&mut harness), KEYS);
    assert!(!harness.core.has_removed());
}
