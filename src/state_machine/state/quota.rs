//! The quota cost of a request: etcd's estimate of how much it adds to the database.
//!
//! The log core compares size plus cost with the quota and raises the alarm. The state machine only sees the alarm, so
//! members stay consistent even if their file sizes differ.

use crate::auth;
use ringd_proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestOp, TxnRequest, request_op::Request};

/// The quota cost of a lease, in bytes.
pub const LEASE_BYTES: usize = 64;
/// The quota cost of a key's metadata, in bytes.
const KEY_BYTES: usize = 256;

/// The quota cost of a log entry, in bytes; 0 for requests that are exempt from the quota.
pub fn entry_bytes(request: &InternalRaftRequest) -> usize {
    match (&request.put, &request.txn, &request.lease_grant) {
        (Some(put), ..) => put_bytes(put),
        (None, Some(txn), _) => txn_bytes(txn),
        (None, None, Some(_)) => LEASE_BYTES,
        (None, None, None) => {
            let append = request.standby.as_ref().and_then(|standby| standby.append.as_ref());
            append.map_or(0, |append| append.changes.len())
        }
    }
}

/// Whether an entry that succeeds stores its content in another form than MVCC records.
pub fn stores_metadata(request: &InternalRaftRequest) -> bool {
    let append = request.standby.as_ref().and_then(|standby| standby.append.as_ref());
    request.lease_grant.is_some() || append.is_some_and(|append| append.is_partial) || auth::is_change(request)
}

/// The quota cost of a put, in bytes.
pub fn put_bytes(request: &PutRequest) -> usize {
    KEY_BYTES + request.key.len() + request.value.len()
}

/// The quota cost of a transaction's more expensive branch, with nested ones, in bytes. 0 if no branch has a put.
pub fn txn_bytes(request: &TxnRequest) -> usize {
    let branch = |operations: &[RequestOp]| operations.iter().map(operation_bytes).sum::<usize>();
    branch(&request.success).max(branch(&request.failure))
}

fn operation_bytes(operation: &RequestOp) -> usize {
    match &operation.request {
        Some(Request::RequestPut(put)) => put_bytes(put),
        Some(Request::RequestTxn(nested)) => txn_bytes(nested),
        _ => 0,
    }
}
