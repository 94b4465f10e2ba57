//! Tests of encoding and expanding delta entries.

use super::fixtures::*;
use super::*;
use crate::state::prefetch::likely_key;
use proptest::prelude::*;
use prost::Message;
use ringd_disk::medium::SeededRng;
use ringd_proto::delta::{expanded_length, is_delta};

const KEY: &str = "/registry/pods/default/web";

fn entry_of(revision: i64, value: &[u8]) -> Bytes {
    update(KEY, revision, value).encode_to_vec().into()
}

fn expand(delta: &[u8], base: Option<&[u8]>) -> Result<Bytes, DeltaError> {
    DeltaDecoder::default().expand(&DeltaEntry::parse(delta).ok_or(DeltaError::Malformed)?, base)
}

#[test]
fn small_change_of_a_value_of_any_size_gives_a_small_entry() {
    for length in [DELTA_VALUE_BYTES_MIN, 10_000, 50_000, 1_000_000] {
        let base = letters(1, length);
        let value = [&base[..length / 3], b"inserted", &base[length / 3 + 2..]].concat();
        let entry = entry_of(7, &value);
        let delta = encode(&entry, Some(&base)).unwrap();
        assert!(delta.len() < 200 + length / 50, "{} for {length}", delta.len());
        assert_eq!(expand(&delta, Some(&base)), Ok(entry.clone()));
        assert_eq!(expanded_length(&delta), entry.len());
        assert_eq!(likely_key(&delta), Some(KEY.as_bytes()));
    }
}

#[test]
fn value_without_a_base_is_compressed_by_itself() {
    for revision in [0, 7] {
        let entry = entry_of(revision, &letters(1, 500).repeat(8));
        let delta = encode(&entry, None).unwrap();
        assert!(delta.len() < 800);
        assert_eq!(expand(&delta, None), Ok(entry));
    }
    assert_eq!(encode(&entry_of(0, &letters(1, 4000)), None), None, "it saves nothing");
}

#[test]
fn rule_45_superseded_base_gives_zeros_and_another_base_is_a_mismatch() {
    let mut base = letters(1, 4000);
    let delta = encode(&entry_of(7, &base), Some(&base)).unwrap();
    assert_eq!(expand(&delta, None), Ok(entry_of(7, &[0; 4000])));
    assert_eq!(expand(&delta, Some(&base[..3000])), Err(DeltaError::Mismatch));
    base[2000] ^= 1;
    assert_eq!(expand(&delta, Some(&base)), Err(DeltaError::Mismatch));
}

#[test]
fn rule_45_zeros_are_refused_unless_the_compare_requires_the_base() {
    let base = letters(1, 4000);
    let entry = entry_of(7, &base);
    let found = find(&entry).unwrap();
    let shorter_key = found.key.start..found.key.end - 1;
    let claims = [
        GuardedPut {
            revision: 8,
            ..found.clone()
        },
        GuardedPut {
            key: shorter_key,
            ..found.clone()
        },
    ];
    for claimed in claims {
        let delta = DeltaEncoder::default().encode(&entry, &claimed, Some(&base)).unwrap();
        assert_eq!(expand(&delta, None), Err(DeltaError::Unguarded));
    }
}

#[test]
fn only_one_put_under_an_equal_mod_revision_of_its_key_is_guarded() {
    let changes: [fn(&mut TxnRequest); 7] = [
        |txn| txn.compare[0].result = CompareResult::Greater as i32,
        |txn| txn.compare[0].target = CompareTarget::Version as i32,
        |txn| txn.compare[0].target_union = Some(TargetUnion::Version(7)),
        |txn| txn.compare[0].key = "other".into(),
        |txn| txn.compare[0].range_end = "z".into(),
        |txn| txn.success.push(txn.failure[0].clone()),
        |txn| std::mem::swap(&mut txn.success, &mut txn.failure),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut request = update(KEY, 7, &letters(1, 4000));
        change(request.txn.as_mut().unwrap());
        assert_eq!(find(&request.encode_to_vec().into()), None, "change {number}");
    }
}

#[test]
fn short_encrypted_and_oversized_values_are_left_alone() {
    assert_eq!(find(&entry_of(7, &letters(1, DELTA_VALUE_BYTES_MIN - 1))), None);
    for seed in 0..100 {
        let mut random = SeededRng::new(seed);
        let ciphertext = (0..2000).map(|_| random.bits() as u8);
        let value: Vec<u8> = b"k8s:enc:aescbc:v1:key1:".iter().copied().chain(ciphertext).collect();
        assert_eq!(find(&entry_of(7, &value)), None, "seed {seed}");
    }
    assert_eq!(encode(&entry_of(0, &vec![1; DELTA_EXPANDED_BYTES_MAX]), None), None);
}

#[test]
fn entry_that_claims_too_long_a_value_is_malformed() {
    let delta = encode(&entry_of(0, &[1; 4000]), None).unwrap();
    let mut claim = DeltaEntry::parse(&delta).unwrap();
    let mut oversized = Vec::new();
    claim.value_length = DELTA_EXPANDED_BYTES_MAX;
    claim.encode(&mut oversized);
    assert_eq!(DeltaEntry::parse(&oversized), None);
    assert_eq!(expanded_length(&oversized), DELTA_EXPANDED_BYTES_MAX);
}

#[test]
fn delta_entry_is_no_request_to_a_program_that_does_not_know_it() {
    let delta = encode(&entry_of(0, &[1; 4000]), None).unwrap();
    assert!(is_delta(&delta));
    assert!(InternalRaftRequest::decode(delta.clone()).is_err());
    assert!(decode_entry(&delta, &mut InternalRaftRequest::default()).is_err());
}

proptest! {
    #[test]
    fn any_edits_round_trip(
        length in DELTA_VALUE_BYTES_MIN..100_000,
        edits in prop::collection::vec((any::<prop::sample::Index>(), 0..300usize, 0..300usize), 0..6),
    ) {
        let base = letters(1, 700).repeat(length.div_ceil(700));
        let mut value = [&base[..], &base[..2000.min(base.len())]].concat();
        for (at, removed, inserted) in edits {
            let at = at.index(value.len());
            value.splice(at..value.len().min(at + removed), letters(at as u64, inserted));
        }
        let entry = entry_of(7, &value);
        if let Some(delta) = encode(&entry, Some(&base)) {
            prop_assert_eq!(expand(&delta, Some(&base)), Ok(entry));
        }
    }

    #[test]
    fn altered_entry_never_yields_another_value(at in any::<prop::sample::Index>(), bits in 1..=255u8) {
        let base = letters(1, 2000);
        let value = [&base[..900], b"changed", &base[900..]].concat();
        let mut delta = encode(&entry_of(7, &value), Some(&base)).unwrap().to_vec();
        *at.get_mut(&mut delta) ^= bits;
        if let Ok(entry) = expand(&delta, Some(&base)) {
            prop_assert_eq!(&entry[DeltaEntry::parse(&delta).unwrap().value()], &value[..]);
        }
    }
}
