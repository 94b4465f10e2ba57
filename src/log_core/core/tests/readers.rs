//! Compaction concurrent with reads of the revisions that it would remove.

use super::*;
use ringd_proto::etcdserverpb::RangeRequest;
use ringd_state_machine::mvcc::readers::CompactionGuard;
use ringd_state_machine::state::outcome::{RangeOutcome, TxnOperationOutcome};

/// How many versions of the one key each test has: main revisions 2 to 11.
const VERSIONS: i64 = 10;

/// A test member with several versions of one key, and its registry of the revisions being read.
fn harness_with_history() -> (LogCoreHarness, ActiveReadRevisions) {
    let boot = boot();
    let readers = boot.readers.clone();
    let mut harness = LogCoreHarness::new(boot);
    for version in 0..VERSIONS {
        assert_eq!(harness.put("key", b"value"), 2 + version);
    }
    (harness, readers)
}

impl LogCoreHarness {
    /// Advances one tick, since nothing notifies the log core when a reader finishes.
    fn pass_tick(&mut self) -> Vec<Reply> {
        self.now += TICK;
        self.settle()
    }

    /// The main revision of the key as a read at `at_main` finds it in the index that is published now.
    fn read_at(&self, at_main: i64) -> Option<i64> {
        let index = self.core.state().index().clone();
        let pinned = index.pin();
        pinned.get(b"key", at_main).map(|meta| meta.revision.main)
    }
}

fn has_reply(replies: &[Reply], wanted: u64) -> bool {
    replies
        .iter()
        .any(|reply| matches!(reply, Reply::Applied { token, .. } if *token == wanted))
}

/// A transaction that ranges over the key as of a revision, and puts another.
fn range_in_txn(revision: i64) -> InternalRaftRequest {
    let range = RangeRequest {
        key: "key".into(),
        revision,
        ..Default::default()
    };
    let success = [
        request_op::Request::RequestRange(range),
        request_op::Request::RequestPut(put_request("other", "")),
    ];
    let txn = Some(TxnRequest {
        success: success.map(|request| RequestOp { request: Some(request) }).to_vec(),
        ..Default::default()
    });
    InternalRaftRequest {
        txn,
        ..Default::default()
    }
}

/// The compaction guard of the reply with token `wanted`, and the revision at which its range will be read.
fn late_range(replies: Vec<Reply>, wanted: u64) -> (Option<CompactionGuard>, i64) {
    let answer = replies.into_iter().find_map(|reply| match reply {
        Reply::Applied {
            token, outcome, hold, ..
        } if token == wanted => Some((outcome, hold)),
        _ => None,
    });
    let (outcome, hold) = answer.expect("a reply");
    let Ok(ApplyResponse::Txn(txn)) = outcome.result else {
        panic!("{outcome:?}")
    };
    let TxnOperationOutcome::Range(RangeOutcome::Deferred { at_main, .. }) = txn.operations[0] else {
        panic!("{txn:?}")
    };
    (hold, at_main)
}

#[test]
fn rule_10_a_compaction_waits_for_readers_below_it() {
    let (mut harness, readers) = harness_with_history();
    readers.set(0, 5);
    let compaction = harness.propose(&compaction_entry(10, true), 0);
    let replies = harness.settle();
    assert!(!has_reply(&replies, compaction), "the compaction ran despite a reader");
    assert_eq!(
        harness.core.state().readable().compact_revision,
        10,
        "new reads below it are refused"
    );
    for _ in 0..50 {
        assert!(!has_reply(&harness.pass_tick(), compaction));
        assert_eq!(
            harness.read_at(5),
            Some(5),
            "each slice seeks again, in the newest root"
        );
    }
    // A reader at the compact revision itself does not block the compaction.
    readers.set(0, 10);
    assert!(has_reply(&harness.pass_tick(), compaction));
    assert_eq!(harness.read_at(5), None);
    assert_eq!(harness.read_at(10), Some(10));
}

#[test]
fn rule_13_compaction_waits_for_ranges_of_in_flight_replies() {
    let (mut harness, _) = harness_with_history();
    // These proposals may be applied in one batch, so the compaction is due before the range response is built.
    let txn = harness.propose(&range_in_txn(6), 0);
    for version in 0..VERSIONS {
        harness.propose(&put_entry(put_request("key", vec![version as u8])), 0);
    }
    let harmless = harness.propose(&compaction_entry(6, true), 0);
    let compaction = harness.propose(&compaction_entry(20, true), 0);
    let replies = harness.settle();
    assert!(has_reply(&replies, harmless), "records at the compact revision stay");
    assert!(
        !has_reply(&replies, compaction),
        "the compaction ran despite an in-flight reply"
    );
    let (hold, at_main) = late_range(replies, txn);
    assert_eq!((hold.is_some(), at_main), (true, 6));
    for _ in 0..5 {
        harness.pass_tick();
        assert_eq!(harness.read_at(at_main), Some(6), "the range's record must stay");
    }
    drop(hold);
    assert!(has_reply(&harness.pass_tick(), compaction));
    assert_eq!(harness.read_at(at_main), None);
}
