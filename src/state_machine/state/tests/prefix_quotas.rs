//! Quotas by prefix: their rules one by one, and random requests against a naive recount.

use super::harness::Member;
use super::requests::{delete, nested, put, range, txn};
use crate::limits::quotas::{QUOTA_KEY_GROWTH_BYTES, QUOTAS_MAX};
use crate::state::StateError;
use crate::state::members::{self, RecordedSupport};
use crate::state::prefix_quotas::{self, QuotaChangeError, QuotaLimit};
use proptest::prelude::*;
use ringd_proto::etcdserverpb::{Compare, InternalRaftRequest, PutRequest, request_op::Request};
use ringd_proto::ringdpb::Quota;
use std::collections::BTreeMap;

const ALLOWANCE: usize = QUOTA_KEY_GROWTH_BYTES as usize;

fn quota_entry(prefix: &str, max_bytes: u64, max_keys: u64, supporters: &[u64]) -> InternalRaftRequest {
    let quota = Quota {
        prefix: prefix.to_string().into(),
        max_bytes,
        max_keys,
    };
    prefix_quotas::entry(Some(quota), supporters.to_vec())
}

fn sized(key: &str, length: usize) -> PutRequest {
    PutRequest {
        key: key.to_string().into(),
        value: vec![b'v'; length].into(),
        ..Default::default()
    }
}

fn put_op(key: &str, length: usize) -> Request {
    Request::RequestPut(sized(key, length))
}

fn delete_op(key: &'static str, end: &'static str) -> Request {
    Request::RequestDeleteRange(delete(key, end))
}

/// The prefix and limit that have refused a write.
fn refusal<T>(result: Result<T, StateError>) -> Option<(String, QuotaLimit)> {
    match result.err()? {
        StateError::QuotaExceeded(exceeded) => Some((exceeded.prefix, exceeded.limit)),
        other => panic!("{other}"),
    }
}

/// Bytes and keys by quota and matching prefix.
type Usages = BTreeMap<(String, String), (u64, u64)>;

impl Member {
    fn set_quota(&mut self, prefix: &str, max_bytes: u64, max_keys: u64) {
        let outcome = self.apply_raw(&quota_entry(prefix, max_bytes, max_keys, &[]));
        outcome.result.unwrap();
    }

    fn usages(&self) -> Usages {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let mut usages = Usages::new();
        for status in self.state.quotas().report(b"", usize::MAX) {
            let quota = text(&status.quota.unwrap().prefix);
            let used = status.fullest.iter().filter(|usage| usage.keys > 0);
            usages.extend(used.map(|usage| ((quota.clone(), text(&usage.prefix)), (usage.bytes, usage.keys))));
        }
        usages
    }

    fn value_lengths(&self) -> BTreeMap<String, usize> {
        let all = self.range(&range("\0", "\0")).unwrap().kvs.into_iter();
        all.map(|kv| (String::from_utf8(kv.key.to_vec()).unwrap(), kv.value.len()))
            .collect()
    }
}

#[test]
fn only_growing_writes_of_the_full_prefix_fail_and_take_no_revision() {
    let mut member = Member::new();
    member.put(sized("/a/1", 6)).unwrap();
    member.set_quota("/a/", 20, 0);
    member.put(sized("/a/2", 6)).unwrap();
    let error = member.put(sized("/a/3", 0)).unwrap_err();
    assert_eq!(
        error.to_string(),
        "etcdserver: mvcc: database space exceeded: prefix \"/a/\" would exceed its quota of 20 bytes"
    );
    assert!(refusal(member.txn(txn(vec![put_op("/b", 1), put_op("/a/3", 1)]))).is_some());
    assert_eq!((member.view.revision, member.value("/b")), (3, None));
    member.put(sized("/b", 100)).unwrap();
    member.set_quota("/a/", 1, 1);
    member.put(sized("/a/1", 6)).unwrap();
    assert_eq!(member.delete(delete("/a/2", "")).deleted, 1);
    member.set_quota("/a/", 0, 0);
    member.put(sized("/a/3", 100)).unwrap();
    assert_eq!(member.state.quotas().bytes(), 0);
}

#[test]
fn wildcard_gives_each_match_a_quota_unless_it_has_its_own() {
    let mut member = Member::new();
    member.set_quota("/t/*", 0, 1);
    member.set_quota("/t/big/", 0, 2);
    member.set_quota("/t/", 0, 4);
    for key in ["/t/a/1", "/t/big/1", "/t/big/2", "/t/b/1"] {
        member.put(sized(key, 1)).unwrap();
    }
    member.set_quota("/t/", 0, 5);
    for (key, prefix, keys) in [("/t/a/2", "/t/a/", 1), ("/t/big/3", "/t/big/", 2)] {
        let expected = (prefix.to_string(), QuotaLimit::Keys(keys));
        assert_eq!(refusal(member.put(sized(key, 1))), Some(expected));
    }
    member.put(sized("/t/c/1", 1)).unwrap();
    assert_eq!(refusal(member.put(sized("/t/d/1", 1))).unwrap().0, "/t/");
    let report = member.state.quotas().report(b"/t/a/", 1);
    let counts = Vec::from_iter(report.iter().map(|status| (status.prefixes, status.fullest.len())));
    assert_eq!(counts, [(1, 1), (1, 1), (0, 0)]);
}

#[test]
fn transaction_is_judged_by_the_net_effect_of_its_branch() {
    let mut member = Member::new();
    member.set_quota("/a/", 0, 2);
    member.txn(txn(vec![put_op("/a/1", 1), put_op("/a/2", 1)])).unwrap();
    let twice = vec![delete_op("/", "/a/2"), delete_op("/a/1", "")];
    let swap = |puts: Vec<Request>| txn([vec![nested(txn(puts))], twice.clone()].concat());
    assert!(refusal(member.txn(swap(vec![put_op("/a/3", 1), put_op("/a/4", 1)]))).is_some());
    member.txn(swap(vec![put_op("/a/3", 1)])).unwrap();

    // A compare over a range takes another path through apply.
    let mut guarded = txn(vec![put_op("/a/5", 1)]);
    guarded.compare.push(Compare {
        key: "/x".into(),
        range_end: "/y".into(),
        ..Default::default()
    });
    assert!(refusal(member.txn(guarded.clone())).is_some());
    guarded.compare[0].key = "/a/".into();
    assert!(!member.txn(guarded).unwrap().succeeded);
}

#[test]
fn each_key_may_grow_a_little_over_the_quota_also_after_a_restart() {
    let mut member = Member::new();
    member.txn(txn(vec![put_op("/a/1", 10), put_op("/a/2", 10)])).unwrap();
    member.set_quota("/a/", 1, 0);
    assert!(refusal(member.put(sized("/a/1", 11 + ALLOWANCE))).is_some());
    let accepted = (11..2 * ALLOWANCE).take_while(|length| member.put(sized("/a/1", *length)).is_ok());
    assert_eq!(accepted.last(), Some(10 + ALLOWANCE));
    member.checkpoint();
    member.restart();
    assert!(refusal(member.put(sized("/a/1", 11 + ALLOWANCE))).is_some());
    member.put(sized("/a/1", ALLOWANCE)).unwrap();
    member.put(sized("/a/1", 10 + ALLOWANCE)).unwrap();
    member.put(sized("/a/2", 100)).unwrap();

    // Neither a new name nor a move of the bytes to another key renews the allowance.
    let rename = vec![put_op("/a/3", 10 + ALLOWANCE), delete_op("/a/1", "")];
    member.txn(txn(rename)).unwrap();
    assert!(refusal(member.put(sized("/a/3", 11 + ALLOWANCE))).is_some());
    let shift = vec![put_op("/a/3", 10), put_op("/a/2", 100 + ALLOWANCE)];
    member.txn(txn(shift)).unwrap();
    assert!(refusal(member.put(sized("/a/3", 11))).is_some());
}

#[test]
fn key_that_has_used_its_allowance_can_still_be_marked_for_deletion() {
    let marked = |key: &str, length: usize| PutRequest {
        value: format!("{:length$}", r#"{"deletionTimestamp":"2026-01-01T00:00:00Z"}"#).into(),
        ..sized(key, 0)
    };
    let mut member = Member::new();
    member.put(sized("/a/1", 0)).unwrap();
    member.set_quota("/a/", 1, 0);
    member.put(sized("/a/1", ALLOWANCE)).unwrap();
    assert!(refusal(member.put(sized("/a/1", ALLOWANCE + 1))).is_some());
    member.put(marked("/a/1", ALLOWANCE + 80)).unwrap();
    member.checkpoint();
    member.restart();
    assert!(refusal(member.put(marked("/a/1", 2 * ALLOWANCE + 1))).is_some());
    member.put(marked("/a/1", 2 * ALLOWANCE)).unwrap();
    assert!(refusal(member.put(marked("/a/2", 80))).is_some());

    // A new name does not renew the reserve.
    let rename = vec![put_op("/a/3", 2 * ALLOWANCE), delete_op("/a/1", "")];
    member.txn(txn(rename)).unwrap();
    assert!(refusal(member.put(marked("/a/3", 2 * ALLOWANCE + 1))).is_some());
}

#[test]
fn new_quota_is_counted_in_slices() {
    let mut member = Member::new();
    for number in 0..2000 {
        member.put(sized(&format!("/a/{number:04}"), 3)).unwrap();
    }
    member.budget = 300;
    member.set_quota("/a/", 0, 1);
    assert!(member.seen.get()[2] >= 3, "{:?}", member.seen);
    assert_eq!(Vec::from_iter(member.usages().into_values()), [(20_000, 2000)]);
}

#[test]
fn first_quota_needs_every_member_and_later_members_start_unknown() {
    let mut member = Member::new();
    let add = |member: &mut Member, id| {
        let record = members::Member {
            id,
            ..Default::default()
        };
        member.state.members_mut().add(record);
    };
    let support = |member: &Member| Vec::from_iter(member.state.members().iter().map(|member| member.quotas));
    (1..=2).for_each(|id| add(&mut member, id));
    let refused = member.apply_raw(&quota_entry("/a", 1, 0, &[1])).result;
    assert_eq!(refused, Err(QuotaChangeError::Unconfirmed(2).into()));
    assert_eq!(support(&member), [None, None]);
    member.apply_raw(&quota_entry("/a", 1, 0, &[1, 2])).result.unwrap();
    add(&mut member, 3);
    assert_eq!(
        support(&member)[1..],
        [RecordedSupport::Confirmed, RecordedSupport::Unknown].map(Some)
    );
    member.apply_raw(&prefix_quotas::entry(None, vec![3])).result.unwrap();
    assert_eq!(support(&member), [Some(RecordedSupport::Confirmed); 3]);
    member.set_quota("/a", 0, 0);
    member.checkpoint();
    member.restart();
    assert_eq!((support(&member), member.state.quotas().ended_at()), (vec![None; 3], 4));
}

#[test]
fn number_of_quotas_is_bounded() {
    let mut member = Member::new();
    (0..QUOTAS_MAX).for_each(|number| member.set_quota(&format!("/{number}"), 1, 0));
    let refused = member.apply_raw(&quota_entry("/more", 1, 0, &[])).result;
    assert_eq!(refused, Err(QuotaChangeError::TooMany.into()));
    member.set_quota("/7", 2, 0);
}

/// Later releases must read these rows.
#[test]
fn rows_keep_their_stored_form() {
    let mut member = Member::new();
    member.put(put("/a", "")).unwrap();
    member.set_quota("/a", 1, 2);
    member.put(put("/a", "abc")).unwrap();
    let updates = member.state.take_changes().updates.into_iter();
    let rows = Vec::from_iter(updates.filter_map(|update| Some((update.key, update.value?))));
    let expected: [(&[u8], &[u8]); 3] = [
        (b"ringdQuotas", b"\x0a\x08\x0a\x02/a\x10\x01\x18\x02"),
        (b"ringdQuotasEnded", &[0; 8]),
        (b"ringdQuotas/\0\0\0\0\0\0\0\x03_\0\0\0\0\0\0\0\0", &[0, 0, 0, 3]),
    ];
    assert_eq!(rows, expected.map(|(key, value)| (key.to_vec(), value.to_vec())));
}

const PATTERNS: [&str; 6] = ["/", "/a", "/a/", "/*/", "/*/x/", "/*/*/"];
const BOUNDS: [&str; 6] = ["/", "/a/x/1", "/a/y", "/ab/", "/b/y/0", "\0"];

#[derive(Clone, Debug)]
enum Step {
    Quota(&'static str, u64, u64),
    Writes(Vec<Request>),
    Put(PutRequest),
    Revoke,
    CompactAndRestart,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let put = || {
        ("/(a|ab|b)/(x/|y/)?[01]", 0..3 * ALLOWANCE, 0..8).prop_map(|(key, length, kind)| PutRequest {
            lease: i64::from(kind == 0),
            ignore_value: kind == 1,
            ..sized(&key, if kind == 1 { 0 } else { length >> (kind / 3 * 3) })
        })
    };
    let bound = || prop::sample::select(&BOUNDS[..]);
    let write = prop_oneof![
        4 => put().prop_map(Request::RequestPut),
        1 => (bound(), bound()).prop_map(|(key, end)| delete_op(key, end)),
        1 => bound().prop_map(|key| delete_op(key, "")),
    ];
    let limits = prop_oneof![Just((0, 0)), (1..20_000u64, 0..6u64)];
    let quota = (prop::sample::select(&PATTERNS[..]), limits);
    let step = prop_oneof![
        2 => quota.prop_map(|(text, (bytes, keys))| Step::Quota(text, bytes, keys)),
        5 => prop::collection::vec(write, 1..5).prop_map(Step::Writes),
        10 => put().prop_map(Step::Put),
        1 => Just(Step::Revoke),
        1 => Just(Step::CompactAndRestart),
    ];
    prop::collection::vec(step, 1..80)
}

fn recount(quotas: &BTreeMap<&str, (u64, u64)>, lengths: &BTreeMap<String, usize>) -> Usages {
    let mut usages = Usages::new();
    for (pattern, (key, length)) in quotas
        .keys()
        .flat_map(|pattern| lengths.iter().map(move |row| (pattern, row)))
    {
        let mut segments = key.split('/');
        let filled = pattern.split('/').map(|part| (part, segments.next().unwrap_or("?")));
        let prefix = Vec::from_iter(filled.map(|(part, segment)| if part == "*" { segment } else { part })).join("/");
        if key.starts_with(&prefix) && (prefix == *pattern || !quotas.contains_key(&prefix[..])) {
            let usage = usages.entry((pattern.to_string(), prefix)).or_default();
            *usage = (usage.0 + (key.len() + length) as u64, usage.1 + 1);
        }
    }
    usages
}

/// Whether the change raises a prefix's keys above its limit, and whether it raises its bytes.
fn excesses(quotas: &BTreeMap<&str, (u64, u64)>, before: &Usages, after: &Usages) -> Vec<(String, bool)> {
    let excess = |(name, new): (&(String, String), &(u64, u64))| {
        let old = before.get(name).copied().unwrap_or_default();
        let max = quotas[&name.0[..]];
        let bytes = max.0 > 0 && new.0 > old.0.max(max.0);
        let keys = max.1 > 0 && new.1 > old.1.max(max.1);
        (bytes || keys).then(|| (name.1.clone(), keys))
    };
    after.iter().filter_map(excess).collect()
}

/// Applies a write to the member, and checks the decision against what the write does in a store without quotas.
fn check_write(member: &mut Member, quotas: &BTreeMap<&str, (u64, u64)>, request: &InternalRaftRequest) -> bool {
    let before = member.value_lengths();
    let revision = member.view.revision;
    let mut free = Member::new();
    free.grant(1, 60).unwrap();
    for (key, length) in &before {
        free.put(sized(key, *length)).unwrap();
    }
    let result = member.apply_raw(request).result;
    let expected = free.apply_raw(request).result;
    if expected.is_err() {
        assert_eq!(result, expected);
        return false;
    }
    let after = free.value_lengths();
    let excesses = excesses(quotas, &recount(quotas, &before), &recount(quotas, &after));
    if let Some((prefix, _)) = refusal(result) {
        assert!(excesses.iter().any(|(exceeded, _)| *exceeded == prefix), "{prefix}");
        assert_eq!((member.value_lengths(), member.view.revision), (before, revision));
        return false;
    }
    for (prefix, has_too_many_keys) in excesses {
        let mut within = after.iter().filter(|(key, _)| key.starts_with(&prefix));
        let are_small = within.all(|(key, length)| before.get(key).is_some_and(|old| *length <= old + ALLOWANCE));
        assert!(are_small && !has_too_many_keys, "{prefix}");
    }
    true
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    /// The twin never compacts or restarts, and applies every entry in one step.
    #[test]
    fn usage_equals_a_recount_and_decisions_follow_from_it(steps in steps()) {
        let mut member = Member::new();
        let mut twin = Member::new();
        let mut quotas = BTreeMap::new();
        member.budget = 1;
        for step in [Step::Revoke].into_iter().chain(steps) {
            let write = match step {
                Step::Put(put) => Some(InternalRaftRequest { put: Some(put), ..Default::default() }),
                Step::Writes(writes) => Some(InternalRaftRequest { txn: Some(txn(writes)), ..Default::default() }),
                Step::Quota(pattern, bytes, keys) => {
                    let entry = quota_entry(pattern, bytes, keys, &[]);
                    let results = [&mut member, &mut twin].map(|each| each.apply_raw(&entry));
                    prop_assert_eq!(results[0].result.is_ok(), quotas.remove(pattern).is_some() || bytes > 0);
                    quotas.extend((bytes > 0).then_some((pattern, (bytes, keys))));
                    None
                }
                Step::Revoke => {
                    for each in [&mut member, &mut twin] {
                        let _ = each.revoke(1);
                        each.grant(1, 60).unwrap();
                    }
                    None
                }
                Step::CompactAndRestart => {
                    member.checkpoint();
                    let _ = member.request_compaction(member.view.revision);
                    member.compact(7);
                    prop_assert_eq!(member.usages(), twin.usages());
                    member.checkpoint();
                    member.restart();
                    None
                }
            };
            if let Some(write) = write {
                prop_assert_eq!(check_write(&mut member, &quotas, &write), twin.apply_raw(&write).result.is_ok());
            }
            prop_assert_eq!(member.usages(), recount(&quotas, &member.value_lengths()));
            prop_assert_eq!(member.state.quotas().bytes(), twin.state.quotas().bytes());
        }
    }
}
