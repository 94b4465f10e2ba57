//! Subtle rules of keys and transactions. `random.rs` checks the common ones against a model.

use super::harness::Member;
use super::requests::*;
use crate::limits::INDEX_SLICE_ENTRIES;
use crate::mvcc::revision::Revision;
use crate::state::outcome;
use crate::state::plan::needed_by_txn;
use crate::state::read::NoPrefetchedValues;
use crate::state::{ApplyProgress, CommittedEntry, StateError};
use bytes::Bytes;
use ringd_proto::etcdserverpb::{
    self as pb, Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, TxnRequest,
    compare::TargetUnion, request_op::Request, response_op::Response,
};
use std::time::Duration;

#[test]
fn a_transaction_is_one_revision_and_sees_its_own_writes() {
    let mut member = Member::new();
    member.put(put("x", "0")).unwrap();
    let request = txn(vec![
        Request::RequestRange(range("a", "zz")),
        Request::RequestPut(put("a", "1")),
        Request::RequestRange(range("a", "zz")),
        nested(txn(vec![
            Request::RequestPut(put("b", "2")),
            Request::RequestRange(range("a", "zz")),
        ])),
        Request::RequestDeleteRange(DeleteRangeRequest {
            prev_kv: true,
            ..delete("x", "")
        }),
        Request::RequestDeleteRange(delete("nothing", "")),
    ]);
    let response = member.txn(request).unwrap();
    assert_eq!(response.header.unwrap().revision, 3);
    let revisions: Vec<_> = response.responses.iter().map(revision_of).collect();
    assert_eq!(revisions, [2, 3, 3, 0, 3, 3]);
    let counts = |operation: &pb::ResponseOp| match operation.response.as_ref().unwrap() {
        Response::ResponseRange(response) => response.count,
        _ => -1,
    };
    assert_eq!(
        response.responses.iter().map(counts).collect::<Vec<_>>(),
        [1, -1, 2, -1, -1, -1]
    );
    let subs: Vec<_> = member.history().into_keys().collect();
    assert_eq!(
        subs,
        [(2, 0), (3, 0), (3, 1), (3, 2)].map(|(main, sub)| Revision::new(main, sub))
    );
    let only_reads = txn(vec![nested(txn(vec![Request::RequestRange(range("a", ""))]))]);
    assert_eq!(member.txn(only_reads).unwrap().header.unwrap().revision, 3);
}

#[test]
fn rejected_operation_aborts_the_whole_txn() {
    let mut member = Member::new();
    member.put(put("a", "1")).unwrap();
    member.put(put("a", "2")).unwrap();
    let mut refuse = |request: Request, error: StateError| {
        let first = Request::RequestPut(put("b", "x"));
        assert_eq!(member.txn(txn(vec![first, nested(txn(vec![request]))])), Err(error));
        assert_eq!((member.view.revision, member.value("b")), (3, None));
    };
    refuse(
        Request::RequestPut(PutRequest {
            lease: 9,
            ..put("c", "")
        }),
        StateError::LeaseNotFound,
    );
    refuse(
        Request::RequestPut(PutRequest {
            ignore_value: true,
            ..put("c", "")
        }),
        StateError::KeyNotFound,
    );
    refuse(
        Request::RequestPut(PutRequest {
            ignore_lease: true,
            ..put("b", "")
        }),
        StateError::KeyNotFound,
    );
    refuse(
        Request::RequestRange(RangeRequest {
            revision: 4,
            ..range("a", "")
        }),
        StateError::FutureRevision,
    );
    member.request_compaction(3).unwrap();
    for revision in [2, -1] {
        let old = Request::RequestRange(RangeRequest {
            revision,
            ..range("a", "")
        });
        assert_eq!(
            member.txn(txn(vec![old.clone()])),
            Err(StateError::Compacted),
            "in a transaction, revision -1 also counts as compacted"
        );
        let request = TxnRequest {
            success: operations(vec![old]),
            ..Default::default()
        };
        assert_eq!(member.read_txn(&request), Err(StateError::Compacted));
    }
    assert_eq!(
        member
            .range(&RangeRequest {
                revision: -1,
                ..range("a", "")
            })
            .unwrap()
            .count,
        1
    );
}

#[test]
fn the_largest_limit_returns_every_key() {
    let mut member = Member::new();
    member.put(put("a", "1")).unwrap();
    let mut request = range("a", "\0");
    request.limit = i64::MAX;
    let response = member.range(&request).unwrap();
    assert_eq!((response.kvs.len(), response.more, response.count), (1, false, 1));
}

/// etcd allows an open-ended delete together with a put of a key in its range, and executes both in order.
#[test]
fn a_key_may_be_deleted_and_written_in_one_revision() {
    let mut member = Member::new();
    member.put(put("b", "1")).unwrap();
    let request = txn(vec![
        Request::RequestDeleteRange(delete("a", "\0")),
        Request::RequestPut(PutRequest {
            ignore_value: true,
            ..put("b", "")
        }),
        Request::RequestRange(range("b", "")),
    ]);
    let response = member.txn(request).unwrap();
    let Some(Response::ResponseRange(seen)) = &response.responses[2].response else {
        panic!()
    };
    assert_eq!(
        (seen.kvs[0].version, seen.kvs[0].create_revision, &seen.kvs[0].value[..]),
        (1, 3, &b"1"[..])
    );
    let other_way = txn(vec![
        nested(txn(vec![Request::RequestPut(put("c", "1"))])),
        nested(txn(vec![Request::RequestDeleteRange(delete("c", "d"))])),
    ]);
    member.txn(other_way).unwrap();
    assert_eq!(member.value("c"), None);
    member.checkpoint();
    member.restart();
    assert_eq!(
        (member.value("b").unwrap(), member.value("c")),
        (Bytes::from_static(b"1"), None)
    );
}

/// A large delete yields when its budget runs out, stays invisible until it completes, and is one revision.
#[test]
fn large_deletions_yield() {
    let mut member = Member::new();
    for at in 0..5000 {
        let key = format!("key{at:05}").into_bytes();
        member
            .put(PutRequest {
                key: key.into(),
                ..Default::default()
            })
            .unwrap();
    }
    let request = InternalRaftRequest {
        delete_range: Some(delete("key", "kez")),
        ..Default::default()
    };
    let entry = CommittedEntry {
        index: member.index + 1,
        term: 1,
        request: &request,
        wants_response: true,
        now: Duration::ZERO,
    };
    let mut progress = member.state.apply(&entry, &NoPrefetchedValues, 1500);
    let mut calls = 1;
    let done = loop {
        match progress {
            ApplyProgress::More => {
                assert_eq!(member.range(&range("key", "kez")).unwrap().count, 5000);
                assert!(member.state.window().view().last().sub < 1500 * calls);
                progress = member.state.resume(1500);
                calls += 1;
            }
            ApplyProgress::Done(outcome) => break outcome,
            ApplyProgress::NeedsRecords(_) => panic!(),
        }
    };
    assert!(calls >= 4);
    let Ok(outcome::ApplyResponse::Delete(deleted)) = done.result else {
        panic!()
    };
    assert_eq!((deleted.deleted, deleted.revision, done.revision), (5000, 5002, 5002));
}

#[test]
fn apply_requests_records_missing_from_the_window() {
    let mut member = Member::new();
    member.put(put("a", "1")).unwrap();
    member.checkpoint();
    member.restart();
    let request = InternalRaftRequest {
        put: Some(PutRequest {
            ignore_value: true,
            ..put("a", "")
        }),
        ..Default::default()
    };
    assert_eq!(member.state.required_records(&request), [Revision::new(2, 0)]);
    let entry = CommittedEntry {
        index: member.index + 1,
        term: 1,
        request: &request,
        wants_response: true,
        now: Duration::ZERO,
    };
    let progress = member.state.apply(&entry, &NoPrefetchedValues, 100);
    assert_eq!(progress, ApplyProgress::NeedsRecords(vec![Revision::new(2, 0)]));
    assert_eq!(member.state.applied_index(), member.index, "nothing happened");
    assert!(member.apply(&request).is_ok());
    assert_eq!(member.value("a").unwrap(), "1");
    assert!(
        member.state.required_records(&request).is_empty(),
        "the window has it now"
    );
}

/// Range compares, and ranges that must run during apply, also yield when the budget runs out.
#[test]
fn long_reads_of_a_transaction_yield() {
    let mut member = Member::new();
    let keys = 2 * INDEX_SLICE_ENTRIES + 100;
    for at in 0..keys {
        let key = format!("key{at:06}").into_bytes();
        member
            .put(PutRequest {
                key: key.into(),
                ..Default::default()
            })
            .unwrap();
    }
    let newer = Compare {
        result: 1,
        target: 2,
        key: "key".into(),
        range_end: "kez".into(),
        target_union: Some(TargetUnion::ModRevision(1)),
    };
    let mut request = txn(vec![
        Request::RequestPut(put("x", "1")),
        Request::RequestRange(range("key", "kez")),
        Request::RequestPut(put("y", "1")),
    ]);
    request.compare = vec![newer];
    member.budget = 1;
    let response = member.txn(request).unwrap();
    assert!(response.succeeded);
    let Some(Response::ResponseRange(found)) = &response.responses[1].response else {
        panic!()
    };
    assert_eq!(found.count, keys as i64);
    let [found, _, resumed] = member.seen.get();
    assert!(found == 1 && resumed > 6, "{found} {resumed}");
}

/// A value is fetched only once, however many compares cover it, and the compares yield between bounded steps.
#[test]
fn compares_of_many_values_yield() {
    let mut member = Member::new();
    let keys = INDEX_SLICE_ENTRIES + 100;
    for at in 0..keys {
        let put = PutRequest {
            key: format!("key{at:06}").into(),
            value: "2".into(),
            ..Default::default()
        };
        member.put(put).unwrap();
    }
    let greater = |range_end: &'static str, value: &'static str| Compare {
        result: 1,
        target: 3,
        key: "key".into(),
        range_end: range_end.into(),
        target_union: Some(TargetUnion::Value(value.into())),
    };
    let mut request = txn(vec![Request::RequestPut(put("x", "1"))]);
    request.compare = vec![greater("kez", "1"), greater("key0002", "1"), greater("\0", "1")];
    let needed = needed_by_txn(&request, &member.state.index().pin(), member.state.revision);
    assert_eq!(needed.len(), keys);
    member.budget = 1;
    assert!(member.txn(request.clone()).unwrap().succeeded);
    let [_, _, resumed] = member.seen.get();
    assert!(resumed > 4, "{resumed}");
    request.compare.push(greater("kez", "2"));
    assert!(!member.txn(request).unwrap().succeeded);
}
