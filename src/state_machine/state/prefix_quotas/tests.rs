//! The index over the patterns: it agrees with a scan, and its work does not depend on the number of quotas.

use super::pattern::STEPS;
use super::*;
use crate::state::backend::names::QUOTAS;
use proptest::prelude::*;

fn set(quotas: &mut PrefixQuotas, prefix: &str) -> Result<Option<QuotaCount>, QuotaChangeError> {
    quotas.set(&Quota {
        prefix: prefix.to_string().into(),
        max_bytes: 1 << 30,
        max_keys: 0,
    })
}

fn assert_equals_scan(quotas: &PrefixQuotas, key: &str) {
    let is_match = |at: &usize| quotas.quotas[*at].pattern.matching(key.as_bytes()).is_some();
    let scanned = Vec::from_iter((0..quotas.quotas.len()).rev().filter(is_match));
    assert_eq!(quotas.index.matching(key.as_bytes())[..], scanned, "{key}");
}

fn path(segments_max: usize) -> impl Strategy<Value = String> {
    let segment = prop::sample::select(vec!["", "*", "*", "a", "a", "ab", "aba", "b", "a.", "a0"]);
    prop::collection::vec(segment, 1..=segments_max).prop_map(|segments| segments.join("/"))
}

proptest! {
    #[test]
    fn index_finds_what_a_scan_finds_in_the_same_order(
        changes in prop::collection::vec((path(4), prop::bool::weighted(0.85)), 0..200),
        keys in prop::collection::vec(path(5), 40),
    ) {
        let mut quotas = PrefixQuotas::default();
        for (prefix, is_set) in &changes {
            let _ = match is_set {
                true => set(&mut quotas, prefix).map(drop),
                false => quotas.delete(prefix.as_bytes(), 1),
            };
        }
        for key in keys.iter().chain(changes.iter().map(|(prefix, _)| prefix)) {
            assert_equals_scan(&quotas, key);
        }
    }
}

const KEYS: usize = 2000;

/// The steps of a put of each key, and those of a restart.
fn steps(pattern: fn(usize) -> String, count: usize, key: fn(usize) -> String) -> [usize; 2] {
    let mut quotas = PrefixQuotas::default();
    let mut keys = KeyIndexTree::new();
    (0..count).for_each(|number| drop(set(&mut quotas, &pattern(number)).unwrap()));
    assert_eq!(quotas.quotas.len(), count);
    STEPS.set(0);
    for number in 0..KEYS {
        let key = key(number);
        let revision = Revision::new(2 + number as i64, 0);
        let value_length = 1;
        quotas.admit_put(&keys, (key.as_bytes(), b"v")).unwrap();
        keys.put(key.as_bytes(), revision, 0, value_length);
        quotas.written(
            key.as_bytes(),
            None,
            Some(SizedVersion { revision, value_length }),
            true,
        );
    }
    let puts = STEPS.replace(0);
    let stored = quotas.take_changes().into_iter().find(|(key, _)| key == QUOTAS);
    let mut restarted = PrefixQuotas::default();
    restarted.restore(QUOTAS, &stored.unwrap().1.unwrap()).unwrap();
    restarted.restored(&keys);
    let restart = STEPS.get();
    assert_eq!(restarted.report(b"", KEYS), quotas.report(b"", KEYS));
    assert_equals_scan(&restarted, &format!("{}/", pattern(count - 1).replace('*', "a")));
    [puts, restart]
}

#[test]
fn work_of_puts_and_restarts_does_not_grow_with_the_number_of_quotas() {
    type Text = fn(usize) -> String;
    let mixed: Text = |n| (0..10).map(|bit| ["/a", "/*"][(n >> bit) & 1]).collect::<String>() + "/end";
    let shapes: [(Text, Text); 7] = [
        (|n| format!("/t/*/name{n}/"), |n| format!("/t/{n}/other/key")),
        (|n| format!("/t/*/name{n}/"), |n| format!("/t/{n}/name0/key")),
        (|n| format!("/t/*/name{n}"), |n| format!("/t/{n}/name_")),
        (|n| format!("*/*/*/{n}/*/"), |n| format!("/t/{n}/other/key/")),
        (|n| format!("/t/{n:04}/"), |n| format!("/t/0000/{n}")),
        (|n| format!("/t/{}{}", "a".repeat(n / 4), n % 4), |n| format!("/t/b{n}")),
        (mixed, |n| format!("/a/a/a/a/a/a/a/a/a/a/{n}")),
    ];
    for (pattern, key) in shapes {
        let one = steps(pattern, 1, key);
        let most = steps(pattern, QUOTAS_MAX, key);
        assert!(one[0] >= KEYS, "steps are counted");
        let is_flat = most[0] <= 2 * one[0] && most[1] <= 2 * one[1].max(one[0]);
        assert!(is_flat, "{}: {one:?} steps with one, {most:?} with all", pattern(1));
    }
}

#[test]
fn restart_counts_prefixes_that_are_far_apart_or_nested() {
    let mut keys = KeyIndexTree::new();
    for number in 0..10_000 {
        keys.put(format!("/{number:04}").as_bytes(), Revision::new(2 + number, 0), 0, 1);
    }
    let mut quotas = PrefixQuotas::default();
    let expected = [
        ("/0000", 1),
        ("/1", 1000),
        ("/10", 100),
        ("/2x", 0),
        ("/500", 10),
        ("/9999", 1),
    ];
    for (prefix, _) in expected {
        set(&mut quotas, prefix).unwrap();
    }
    quotas.restored(&keys);
    for (quota, (prefix, count)) in quotas.quotas.iter().zip(expected) {
        assert_eq!(quota.usage_of(prefix.as_bytes()).keys, count, "{prefix}");
    }
}
