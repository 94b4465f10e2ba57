//! Decoding with bounded depth, together with the validation that follows it.

use crate::state::{StateError, entry::decode_entry, validate::check_txn};
use bytes::Bytes;
use prost::Message;
use ringd_proto::depth::*;
use ringd_proto::etcdserverpb::{
    self as pb, InternalRaftRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request,
};
use ringd_proto::limits::{MAX_GROUP_LEVELS, MAX_MESSAGE_LEVELS, MAX_TXN_LEVELS};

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
    check_txn(&decode_txn(bytes, max_txn_ops)?, max_txn_ops)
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
    assert!(decode::<TxnRequest>(nested(MAX_TXN_LEVELS)).is_ok());
    assert!(decode::<TxnRequest>(nested(MAX_TXN_LEVELS + 1)).is_err());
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
