//! The requests that the tests propose.

use super::*;
use bytes::Bytes;

pub(super) fn put_request(key: impl Into<Bytes>, value: impl Into<Bytes>) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: value.into(),
        ..Default::default()
    }
}

pub(super) fn put_entry(put: PutRequest) -> InternalRaftRequest {
    InternalRaftRequest {
        put: Some(put),
        ..Default::default()
    }
}

pub(super) fn delete_entry(key: impl Into<Bytes>, range_end: impl Into<Bytes>) -> InternalRaftRequest {
    let delete_range = Some(DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..Default::default()
    });
    InternalRaftRequest {
        delete_range,
        ..Default::default()
    }
}

/// A transaction that makes `puts` if all of `compare` hold.
pub(super) fn txn_entry(compare: Vec<Compare>, puts: impl IntoIterator<Item = PutRequest>) -> InternalRaftRequest {
    let success = puts.into_iter().map(|put| RequestOp {
        request: Some(request_op::Request::RequestPut(put)),
    });
    let txn = Some(TxnRequest {
        compare,
        success: success.collect(),
        failure: Vec::new(),
    });
    InternalRaftRequest {
        txn,
        ..Default::default()
    }
}

pub(super) fn compaction_entry(revision: i64, physical: bool) -> InternalRaftRequest {
    InternalRaftRequest {
        compaction: Some(CompactionRequest { revision, physical }),
        ..Default::default()
    }
}

pub(super) fn grant_entry(id: i64, ttl: i64) -> InternalRaftRequest {
    InternalRaftRequest {
        lease_grant: Some(LeaseGrantRequest { id, ttl }),
        ..Default::default()
    }
}

/// A proposal that bypasses flow control, with `token` as its ID.
pub(super) fn proposal(token: u64, request: &InternalRaftRequest, stored_bytes: usize) -> Request {
    Request::Propose {
        token,
        id: token,
        payload: request.encode_to_vec().into(),
        delta: None,
        cost: ringd_flow::WriteCost {
            stored_bytes,
            ..ringd_state_machine::state::cost::of_fixed(request)
        },
        deadline: None,
        flow: None,
        based_on: None,
    }
}
