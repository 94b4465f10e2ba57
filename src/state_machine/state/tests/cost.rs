//! The work and memory that a transaction can ask of apply.

use super::harness::Member;
use super::requests::*;
use crate::limits::INDEX_SLICE_ENTRIES;
use crate::mvcc::revision::Revision;
use crate::state::compare::{self, TxnRangeCompareEvaluator};
use crate::state::cost;
use crate::state::outcome::ApplyResponse;
use bytes::Bytes;
use proptest::prelude::*;
use ringd_proto::etcdserverpb::{
    Compare, InternalRaftRequest, PutRequest, RangeRequest, TxnRequest, compare::TargetUnion, request_op::Request,
};
use std::collections::HashMap;

fn puts(count: usize) -> Vec<Request> {
    let numbered = |at| PutRequest {
        key: format!("key{at:06}").into(),
        ..put("", "v")
    };
    (0..count).map(numbered).map(Request::RequestPut).collect()
}

fn entry(txn: TxnRequest) -> InternalRaftRequest {
    InternalRaftRequest {
        txn: Some(txn),
        ..Default::default()
    }
}

/// How often apply yields within a request, with the smallest budget.
fn slices(member: &mut Member, request: TxnRequest) -> usize {
    member.budget = 1;
    let before = member.seen.get()[2];
    member.apply_raw(&entry(request)).result.unwrap();
    member.seen.get()[2] - before
}

#[test]
fn range_compares_of_both_branches_share_one_pass() {
    let mut member = Member::new();
    member.txn(txn(puts(3 * INDEX_SLICE_ENTRIES))).unwrap();
    let holding = |at: i64| Compare {
        result: 3,
        target: 2,
        key: format!("key{at:06}").into(),
        range_end: "kez".into(),
        target_union: Some(TargetUnion::ModRevision(100 + at)),
    };
    let request = |count| {
        let inner = TxnRequest {
            compare: (0..count).map(holding).collect(),
            ..Default::default()
        };
        let branch = operations(vec![nested(inner)]);
        TxnRequest {
            compare: vec![],
            success: branch.clone(),
            failure: branch,
        }
    };
    assert_eq!(slices(&mut member, request(1000)), slices(&mut member, request(1)));
}

#[test]
fn short_ranges_between_writes_use_up_the_budget() {
    let mut member = Member::new();
    member.txn(txn(puts(INDEX_SLICE_ENTRIES - 1))).unwrap();
    let filtered = Request::RequestRange(RangeRequest {
        min_mod_revision: 100,
        ..range("key", "kez")
    });
    let request = [puts(1), vec![filtered; 100], vec![Request::RequestPut(put("x", ""))]].concat();
    let before = member.state.spent_work();
    member.txn(txn(request)).unwrap();
    assert!(member.state.spent_work() - before > 100 * 100);
}

/// No estimate from the store can see the keys that the transaction itself creates.
#[test]
fn ranges_over_a_transactions_own_puts_give_up_the_response_but_not_the_writes() {
    for (ranges, is_complete) in [(10, true), (1000, false)] {
        let mut member = Member::new();
        member.state.limits.held_bytes = 1 << 20;
        let reads = vec![Request::RequestRange(range("key", "kez")); ranges];
        let request = [puts(1000), reads, vec![Request::RequestPut(put("last", "1"))]].concat();
        let Ok(ApplyResponse::Txn(outcome)) = member.apply_raw(&entry(txn(request))).result else {
            panic!()
        };
        assert_eq!(outcome.is_complete(), is_complete);
        assert_eq!(member.value("last").unwrap(), "1");
    }
}

#[test]
fn refused_transaction_reads_no_values() {
    let mut member = Member::new();
    member.txn(txn(puts(10))).unwrap();
    member.checkpoint();
    member.restart();
    let compare = vec![Compare {
        target: 3,
        key: "key".into(),
        range_end: "kez".into(),
        ..Default::default()
    }];
    let request = entry(TxnRequest {
        compare,
        ..txn(puts(1))
    });
    assert_eq!(member.state.required_records(&request).len(), 10);
    member.alarm(1, 1, 1);
    assert_eq!(member.state.required_records(&request), []);
}

fn estimate(member: &Member, request: TxnRequest) -> ringd_flow::WriteCost {
    cost::of_entry(&entry(request), member.state.keys())
}

fn compare_prefix(target: i32) -> TxnRequest {
    let compare = vec![Compare {
        target,
        key: "key".into(),
        range_end: "kez".into(),
        ..Default::default()
    }];
    TxnRequest {
        compare,
        ..txn(vec![Request::RequestPut(put("x", ""))])
    }
}

#[test]
fn rule_71_estimate_has_the_bytes_that_apply_stores() {
    let mut member = Member::new();
    let value = Bytes::from(vec![0; 100_000]);
    member.put(PutRequest { value, ..put("a", "") }).unwrap();
    let request = txn(vec![Request::RequestPut(PutRequest {
        ignore_value: true,
        ..put("a", "")
    })]);
    let estimated = estimate(&member, request.clone()).stored_bytes as u64;
    let before = member.state.window().appended_bytes();
    member.txn(request).unwrap();
    let stored = member.state.window().appended_bytes() - before;
    assert!((stored..stored + 300).contains(&estimated), "{estimated} for {stored}");
}

#[test]
fn rule_71_estimate_follows_the_live_keys_and_counts_each_once() {
    let delete = || {
        Request::RequestDeleteRange(ringd_proto::etcdserverpb::DeleteRangeRequest {
            key: "key".into(),
            range_end: "kez".into(),
            prev_kv: false,
        })
    };
    let between_writes = [
        puts(1),
        vec![
            Request::RequestRange(range("key", "kez")),
            Request::RequestPut(put("x", "")),
        ],
    ];
    let requests = [
        compare_prefix(2),
        compare_prefix(3),
        txn(between_writes.concat()),
        txn(vec![delete()]),
    ];
    let mut member = Member::new();
    member.txn(txn(puts(5000))).unwrap();
    let [revisions, values, range, deletion] = requests.clone().map(|request| estimate(&member, request));
    assert!(
        [revisions, values, range, deletion]
            .iter()
            .all(|cost| cost.is_costly(100))
    );
    assert!(values.work_bytes > 5 * revisions.work_bytes);
    assert_eq!(deletion.stored_bytes, 0, "the quota refuses no deletion");
    assert!(estimate(&member, txn(vec![delete(); 10])).work_bytes < deletion.work_bytes / 10 * 11);
    member.txn(txn(vec![delete()])).unwrap();
    for request in requests {
        let cost = estimate(&member, request);
        assert!(cost.is_variable && !cost.is_costly(100), "{cost:?}");
    }
}

fn letter(number: u8) -> Bytes {
    vec![number].into()
}

/// Any target and operator, also unknown ones, over empty, reversed and unbounded ranges too.
fn any_compare() -> impl Strategy<Value = Compare> {
    (0..6, 0..7, 0..14u8, 0..14u8, 0..8i64, 0..10).prop_map(|(result, target, key, end, wanted, mismatch)| {
        let target_union = Some(match target + i32::from(mismatch == 0) {
            0 => TargetUnion::Version(wanted),
            1 => TargetUnion::CreateRevision(wanted),
            2 => TargetUnion::ModRevision(wanted),
            3 => TargetUnion::Value(letter(wanted as u8)),
            _ => TargetUnion::Lease(wanted - 1),
        });
        Compare {
            result,
            target,
            key: letter(key),
            range_end: letter(end),
            target_union,
        }
    })
}

proptest! {
    /// The harness fetches as many values at a time as its budget says.
    #[test]
    fn batches_of_values_give_the_same_outcome_as_one_fetch(
        writes in prop::collection::vec((1..12u8, 0..5u8), 0..20),
        compares in prop::collection::vec(any_compare(), 1..100),
        batch in 1..5usize,
    ) {
        let guarded = |compare: &[Compare]| nested(TxnRequest { compare: compare.to_vec(), ..Default::default() });
        let mut request = txn(compares.chunks(1).map(guarded).collect());
        request.failure = request.success.split_off(compares.len() / 2);
        let [whole, batched] = [usize::MAX, batch].map(|budget| {
            let mut member = Member::new();
            for &(key, value) in &writes {
                member.put(PutRequest { key: letter(key), value: letter(value), ..Default::default() }).unwrap();
            }
            member.checkpoint();
            member.restart();
            member.budget = budget;
            member.txn(request.clone()).unwrap()
        });
        prop_assert_eq!(whole, batched);
    }

    #[test]
    fn shared_pass_gives_each_compare_its_own_result(
        writes in prop::collection::vec((1..12u8, 0..5u8), 0..12),
        compare in prop_oneof![prop::collection::vec(any_compare(), 1..5), prop::collection::vec(any_compare(), 400)],
    ) {
        let mut member = Member::new();
        for (key, value) in writes {
            member.put(PutRequest { key: letter(key), value: letter(value), ..Default::default() }).unwrap();
        }
        let keys = member.state.keys();
        let at_main = member.state.revision;
        let window = member.state.window().view();
        let revisions = (2..=at_main).map(|main| Revision::new(main, 0));
        let records: HashMap<_, _> = revisions.map(|at| (at, window.stored_bytes(at).unwrap())).collect();
        let request = TxnRequest { compare, ..Default::default() };
        let mut comparing = TxnRangeCompareEvaluator::new(&request);
        while !comparing.step(keys, at_main, &records) {}
        for compare in &request.compare {
            let alone = compare::holds(compare, keys, at_main, &records).unwrap();
            prop_assert_eq!(comparing.decided(compare), Some(alone), "{:?}", compare);
        }
    }
}
