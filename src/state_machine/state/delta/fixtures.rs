//! Guarded puts and their delta entries, for the tests of this crate and of the log core.

use super::*;
use ringd_disk::medium::SeededRng;
use ringd_proto::depth;
use ringd_proto::etcdserverpb::{PutRequest, RangeRequest, RequestHeader};

/// Random letters, which compress only against themselves.
pub fn letters(seed: u64, length: usize) -> Vec<u8> {
    let mut random = SeededRng::new(seed);
    (0..length).map(|_| b'a' + random.below(26) as u8).collect()
}

/// Kubernetes' update of `key` at `revision`.
pub fn update(key: &str, revision: i64, value: &[u8]) -> InternalRaftRequest {
    let key = Bytes::from(key.to_string());
    let operation = |request| vec![RequestOp { request: Some(request) }];
    let txn = TxnRequest {
        compare: vec![Compare {
            key: key.clone(),
            target: CompareTarget::Mod as i32,
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Default::default()
        }],
        success: operation(Request::RequestPut(PutRequest {
            key: key.clone(),
            value: value.to_vec().into(),
            ..Default::default()
        })),
        failure: operation(Request::RequestRange(RangeRequest {
            key,
            ..Default::default()
        })),
    };
    InternalRaftRequest {
        header: Some(RequestHeader::default()),
        txn: Some(txn),
        ..Default::default()
    }
}

pub(super) fn find(entry: &Bytes) -> Option<GuardedPut> {
    let request: InternalRaftRequest = depth::decode_hot(entry).expect("a request");
    GuardedPut::find_compressible(&request.txn.expect("a transaction"), entry)
}

/// The delta entry for an encoded request.
pub fn encode(entry: &Bytes, base: Option<&[u8]>) -> Option<Bytes> {
    DeltaEncoder::default().encode(entry, &find(entry)?, base)
}
