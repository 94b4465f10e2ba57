//! Decoding with bounded depth, together with the validation that follows it.

use crate::state::{StateError, entry::decode_entry, validate};
use bytes::Bytes;
use prost::Message;
use ringd_proto::depth::*;
use ringd_proto::etcdserverpb::{
    self as pb, InternalRaftRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request,
};
use ringd_proto::limits::{ELEMENTS_OF_ANY_SIZE, MAX_GROUP_LEVELS, MAX_MESSAGE_LEVELS, MAX_TXN_LEVELS};

fn request_of(entry: Bytes) -> Result<InternalRaftRequest, DecodeError> {
    let mut request = InternalRaftRequest::default();
    decode_entry(&entry, &mut request).map(|()| request)
}

const LARGEST: usize = MAX_TXN_LEVELS - 1;

fn nested(levels: usize) -> Bytes {
    let mut body = Vec::new();
    for _ in 1..levels {
        let mut operation = vec![4 << 3 | 2];
        prost::encoding::encode_varint(body.len() as u64, &mut operation);
        operation.extend(body);
        body = vec![2 << 3 | 2];
        prost::encoding::encode_varint(operation.len() as u64, &mut body);
        body.extend(operation);
    }
    body.into()
}

fn decode_and_check(bytes: Bytes, max_txn_ops: usize) -> Result<(), StateError> {
    let mut request = TxnRequest::default();
    validate::decode_txn(bytes, max_txn_ops, &mut request)?;
    validate::check_txn(&request, max_txn_ops)
}

/// Encodes a length-delimited field.
fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::bytes::encode(number, &content.to_vec(), &mut bytes);
    bytes
}

#[test]
fn deep_txns_get_the_validation_result() {
    for max in [1, 3, 128, LARGEST] {
        assert_eq!(
            decode_and_check(nested(max + 1), max),
            Ok(()),
            "an empty transaction needs no budget"
        );
        assert_eq!(
            decode_and_check(nested(max + 2), max),
            Err(StateError::TooManyOperations)
        );
        assert_eq!(
            decode_and_check(nested(max + 3), max),
            Err(StateError::TooManyOperations)
        );
        assert_eq!(decode_and_check(nested(5000), max), Err(StateError::TooManyOperations));
    }
    assert_eq!(
        decode_and_check(nested(5001), 128),
        Err(StateError::Decode(DecodeError::NestedTooDeep {
            limit: MAX_MESSAGE_LEVELS
        }))
    );
    assert_eq!(
        decode_and_check(nested(100_000), 128),
        Err(StateError::Decode(DecodeError::NestedTooDeep {
            limit: MAX_MESSAGE_LEVELS
        }))
    );
    assert_eq!(
        decode_and_check(nested(LARGEST + 2), 1 << 40),
        Err(StateError::TooManyOperations)
    );
    assert!(decode_txn(nested(MAX_TXN_LEVELS), usize::MAX).is_ok());
    assert!(decode_txn(nested(MAX_TXN_LEVELS + 1), usize::MAX).is_err());
}

/// An error that comes earlier in the request takes precedence over the depth error.
#[test]
fn earlier_error_takes_precedence_over_depth() {
    let range = |key: &'static [u8]| RequestOp {
        request: Some(Request::RequestRange(RangeRequest {
            key: Bytes::from_static(key),
            ..Default::default()
        })),
    };
    for (key, expected) in [(&b""[..], StateError::EmptyKey), (b"k", StateError::TooManyOperations)] {
        let mut bytes = TxnRequest {
            success: vec![range(key)],
            ..Default::default()
        }
        .encode_to_vec();
        bytes.extend(nested(1000));
        assert_eq!(decode_and_check(bytes.into(), 128), Err(expected));
    }
}

#[test]
fn group_nesting_is_bounded() {
    let group = vec![15 << 3 | 3; 1_000_000];
    let deep = decode::<RangeRequest>(group.clone().into());
    assert!(matches!(deep, Err(DecodeError::Malformed { offset, .. }) if offset == MAX_GROUP_LEVELS + 1));
    let mut operation = vec![1 << 3 | 2];
    prost::encoding::encode_varint(group.len() as u64, &mut operation);
    operation.extend(&group);
    assert!(decode::<RequestOp>(operation.into()).is_err());
    let shallow = [15 << 3 | 3, 14 << 3, 1, 15 << 3 | 4, 0x0a, 1, b'k'];
    let range = decode::<RangeRequest>(Bytes::copy_from_slice(&shallow)).unwrap();
    assert_eq!(range.key, "k");
    for bad in [
        &[15 << 3 | 4][..],
        &[15 << 3 | 3],
        &[15 << 3 | 3, 14 << 3 | 4],
        &[0x0a, 2, b'k'],
        &[0x0f],
        &[0],
    ] {
        assert!(decode::<RangeRequest>(Bytes::copy_from_slice(bad)).is_err(), "{bad:?}");
    }
}

#[test]
fn entries_decode() {
    let put = PutRequest {
        key: "k".into(),
        value: "v".into(),
        ..Default::default()
    };
    let entry = pb::InternalRaftRequest {
        put: Some(put),
        ..Default::default()
    };
    assert_eq!(request_of(entry.encode_to_vec().into()), Ok(entry));
    let grant = pb::AuthRoleGrantPermissionRequest {
        name: "r".into(),
        perm: Some(Default::default()),
    };
    let entry = pb::InternalRaftRequest {
        auth_role_grant_permission: Some(grant.into()),
        ..Default::default()
    };
    assert_eq!(request_of(entry.encode_to_vec().into()), Ok(entry));
}

/// Fields that the fast path decoded before it bailed out must not be duplicated.
#[test]
fn fast_path_fallback_does_not_duplicate_fields() {
    let request = Some(Request::RequestPut(PutRequest::default()));
    let entry = InternalRaftRequest {
        txn: Some(TxnRequest {
            success: vec![RequestOp { request }],
            ..Default::default()
        }),
        ..Default::default()
    };
    let bytes = [&entry.encode_to_vec()[..], &[15 << 3, 1]].concat();
    assert_eq!(request_of(bytes.into()), Ok(entry));
}

/// At every level, a known field with the wrong wire type is an unknown field. Repeated numbers may be packed.
#[test]
fn fields_with_wrong_wire_type_are_skipped() {
    let put: PutRequest = decode(Bytes::from_static(b"\x08\x01\x1a\x01x\x12\x01v\x0d1234\x0912345678")).unwrap();
    assert_eq!(
        put,
        PutRequest {
            value: "v".into(),
            ..Default::default()
        }
    );
    // A group in the `key` field that contains a `key` field, then a field key encoded in two bytes.
    let put: PutRequest = decode(Bytes::from_static(b"\x0b\x0a\x01k\x0c\x8b\x00\x8c\x00\x12\x01v")).unwrap();
    assert_eq!(
        put,
        PutRequest {
            value: "v".into(),
            ..Default::default()
        }
    );
    let txn = decode_txn(Bytes::from_static(b"\x10\x05\x12\x06\x12\x04\x08\x07\x12\x00"), 128).unwrap();
    let empty_put = Some(Request::RequestPut(PutRequest::default()));
    assert_eq!(txn.success, [RequestOp { request: empty_put }]);
    let entry = request_of(Bytes::from_static(b"\x22\x04\x08\x01\x12\x00\x28\x07")).unwrap();
    assert_eq!((entry.put, entry.delete_range), (Some(PutRequest::default()), None));
    for filters in [&b"\x2a\x02\x00\x01"[..], b"\x28\x00\x28\x01"] {
        let watch: pb::WatchCreateRequest = decode(Bytes::copy_from_slice(filters)).unwrap();
        assert_eq!(watch.filters, [0, 1]);
    }
}

#[test]
fn replaced_operation_is_neither_proposed_nor_applied() {
    for replaced in [nested(300), nested(4999), field(2, b"").repeat(500_000).into()] {
        let bytes = field(2, &[field(4, &replaced), field(1, b""), field(4, b"")].concat());
        let mut request = TxnRequest::default();
        let proposed = validate::decode_txn(bytes.clone().into(), 128, &mut request).unwrap();
        assert_eq!(request.encode_to_vec(), nested(2));
        assert!(proposed.bytes().len() <= 6, "{proposed:?}");
        // Versions up to 0.4 proposed the client's bytes.
        for txn in [&proposed.bytes()[..], &bytes] {
            assert_eq!(request_of(field(6, txn).into()).unwrap().txn.as_ref(), Some(&request));
        }
    }
}

#[test]
fn operations_are_counted_before_they_are_allocated() {
    let mut request = TxnRequest::default();
    let flat = field(2, b"").repeat(1_000_000);
    let refused = validate::decode_txn(flat.into(), 128, &mut request);
    assert_eq!(refused.err(), Some(StateError::TooManyOperations));
    assert_eq!(request.success.capacity(), 0);
    // The occurrences of a nested transaction are merged, so their widths add up.
    let merged = |count| field(2, &field(4, &nested(2)).repeat(count));
    assert_eq!(decode_and_check(merged(127).into(), 128), Ok(()));
    assert_eq!(decode_txn(merged(128).into(), 128), Err(DecodeError::TooManyOperations));
    // A binary tree stays far within `--max-txn-ops`.
    let tree = |levels| (0..levels).fold(Vec::new(), |inner, _| field(2, &field(4, &inner)).repeat(2));
    let levels = ELEMENTS_OF_ANY_SIZE.ilog2();
    assert_eq!(decode_and_check(tree(levels - 1).into(), 128), Ok(()));
    assert_eq!(
        decode_and_check(tree(levels).into(), 128),
        Err(StateError::TooManyOperations)
    );
    assert!(request_of(field(6, &tree(levels)).into()).is_ok(), "etcd proposes it");
}

/// The offline tools apply entries on their main thread, which has less stack than the log core.
#[test]
fn deepest_entry_is_applied_on_the_stack_of_a_main_thread() {
    let apply = || {
        let range_compare = field(1, &[field(3, b"a"), field(64, b"z")].concat());
        let txn = [&range_compare[..], &nested(MAX_MESSAGE_LEVELS / 2)].concat();
        let request = request_of(field(6, &txn).into()).unwrap();
        assert!(super::harness::Member::new().apply_raw(&request).result.is_ok());
    };
    let thread = std::thread::Builder::new().stack_size(8 << 20).spawn(apply);
    thread.unwrap().join().unwrap();
}

#[test]
fn entries_that_only_older_etcd_proposes_decode() {
    let deep = [vec![0x7b; 500_000], vec![0x7c; 500_000]].concat();
    let overlong = [&[0x78][..], &[0xff; 9], &[0x7f]].concat();
    for unknown in [&deep[..], b"\x7b\x74", b"\x7b\x00\x00\x7c", &overlong] {
        let put = [unknown, b"\x0a\x01k"].concat();
        assert_eq!(request_of(field(4, &put).into()).unwrap().put.unwrap().key, "k");
        assert!(decode::<PutRequest>(put.into()).is_err());
    }
}

#[test]
fn names_that_are_not_utf8_stay_distinct_and_match_their_proposer() {
    for byte in 0x80..=0xff {
        let name = [&b"a"[..], &[byte; 100]].concat();
        let entry = [field(100, &field(2, &name)), field(1102, &field(1, &name))].concat();
        let request = request_of(entry.into()).unwrap();
        let escape = char::from_u32(0x10fe00 + u32::from(byte)).unwrap();
        let expected = format!("a{}", escape.to_string().repeat(100));
        assert_eq!(request.auth_user_get.unwrap().name, expected);
        assert_eq!(request.header.unwrap().username, expected);
    }
}
