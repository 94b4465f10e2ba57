//! Generates malformed requests, and filters out requests that would break etcd itself.
//!
//! Some valid requests crash etcd 3.7.5 or make it lose data. Random runs skip them; separate tests send them to ringd
//! only.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use rand::RngExt;
use ringd_proto::schema::HasSchema;
use ringd_proto::{depth, etcdserverpb as pb};

use super::requests::{GeneratedAction, RequestGenerator};
use support::{etcd, grpc};

/// The minimum lease TTL: a lease that expired during a test would make the responses timing-dependent.
const SHORTEST_LEASE_S: i64 = 10_000;

/// Decodes as etcd does: a field with the wrong wire type counts as unknown.
pub fn decode<M: Message + Default + HasSchema>(request: &[u8]) -> Option<M> {
    depth::decode(Bytes::copy_from_slice(request)).ok()
}

/// Like [`decode`], for a transaction of any depth that a server accepts.
pub fn decode_txn(request: &[u8]) -> Option<pb::TxnRequest> {
    depth::decode_txn(Bytes::copy_from_slice(request), usize::MAX).ok()
}

impl RequestGenerator {
    /// A request with truncated, changed or added bytes.
    pub(super) fn malformed(&mut self) -> GeneratedAction {
        loop {
            let (method, mut request) = self.valid_request();
            self.corrupt(&mut request);
            if !is_dangerous(method, &request, &self.double_write_revisions) {
                return GeneratedAction::Call {
                    method,
                    request: request.into(),
                };
            }
        }
    }

    /// A valid request, which the caller then corrupts.
    fn valid_request(&mut self) -> (&'static str, Vec<u8>) {
        match self.below(16) {
            0..3 => (etcd::PUT, self.put().encode_to_vec()),
            3..5 => (etcd::DELETE_RANGE, self.delete().encode_to_vec()),
            5..7 => (etcd::RANGE, self.range().encode_to_vec()),
            7..10 => (etcd::TXN, self.txn().encode_to_vec()),
            10 => (etcd::RANGE_STREAM, self.range_for_stream().encode_to_vec()),
            11 => (etcd::COMPACT, self.compaction().encode_to_vec()),
            12 => (etcd::HASH_KV, self.hash_kv().encode_to_vec()),
            _ => match self.lease() {
                GeneratedAction::Call { method, request } => (method, request.to_vec()),
                _ => (etcd::STATUS, Vec::new()),
            },
        }
    }

    fn corrupt(&mut self, request: &mut Vec<u8>) {
        match self.below(6) {
            0 if !request.is_empty() => request.truncate(self.random.random_range(0..request.len())),
            1 => request.extend((0..self.below(4) + 1).map(|_| self.random.random::<u8>())),
            2 => request.extend([0xf8, 0x7f, 1]),
            // Duplicate the request's bytes: a field occurs twice, or two messages are merged.
            3 => request.extend_from_within(..),
            4 if !request.is_empty() => {
                let index = self.below(request.len());
                request.insert(index, self.random.random());
            }
            _ if !request.is_empty() => {
                let index = self.below(request.len());
                request[index] = self.random.random();
            }
            _ => {}
        }
    }

    /// A call with an unknown method path or a malformed gRPC frame.
    pub(super) fn unknown(&mut self) -> GeneratedAction {
        let method = self.pick(&[
            "/etcdserverpb.KV/Nothing",
            "/etcdserverpb.Nothing/Range",
            "/nothing",
            "/",
            "//",
            "/etcdserverpb.KV/",
            "/etcdserverpb.KV/Range/",
            "/etcdserverpb.kv/Range",
            etcd::RANGE,
            etcd::RANGE_STREAM,
            etcd::LEASE_LEASES,
            etcd::STATUS,
        ]);
        GeneratedAction::Framed {
            method: method.into(),
            body: self.malformed_body(),
        }
    }

    fn malformed_body(&mut self) -> Bytes {
        let request = self.range().encode_to_vec();
        let mut body = grpc::frame(&request).to_vec();
        match self.below(7) {
            0 => body.clear(),
            1 => body.truncate(self.below(5)),
            2 => body.truncate(body.len() - self.below(request.len().max(1))),
            3 => body[0] = self.random.random(),
            4 => body.extend_from_slice(&grpc::frame(&request)),
            5 => body.extend_from_slice(&grpc::frame(b"")[..self.random.random_range(1..5)]),
            _ => {}
        }
        body.into()
    }
}

/// True for a request that would break etcd or has a nondeterministic outcome. `double_write_revisions` are the
/// revisions that changed a key twice.
fn is_dangerous(method: &str, request: &[u8], double_write_revisions: &BTreeSet<i64>) -> bool {
    match method {
        etcd::TXN => decode_txn(request).is_some_and(|txn| deletes(&txn)),
        etcd::COMPACT => decode::<pb::CompactionRequest>(request)
            .is_some_and(|request| double_write_revisions.contains(&request.revision)),
        // Server-chosen lease ids differ between the servers.
        etcd::LEASE_GRANT => decode::<pb::LeaseGrantRequest>(request)
            .is_some_and(|request| request.ttl < SHORTEST_LEASE_S || request.id == 0),
        _ => false,
    }
}

/// Whether a txn, or one nested in it, contains a delete.
pub fn deletes(txn: &pb::TxnRequest) -> bool {
    use pb::request_op::Request;
    txn.success
        .iter()
        .chain(&txn.failure)
        .any(|operation| match &operation.request {
            Some(Request::RequestDeleteRange(_)) => true,
            Some(Request::RequestTxn(txn)) => deletes(txn),
            _ => false,
        })
}

/// Avoids a panic in etcd 3.7.5 that leaves the offending entry in its WAL: a put with `ignore_value` or `ignore_lease`
/// of a key that the same txn deleted earlier. etcd's duplicate-key check misses this for a from-key delete, because it
/// treats the range end `\0` as a literal byte, which makes the range empty.
pub fn avoid_panics(txn: &mut pb::TxnRequest) {
    if deletes(txn) {
        forbid_ignoring(txn);
    }
}

fn forbid_ignoring(txn: &mut pb::TxnRequest) {
    use pb::request_op::Request;
    for operation in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut operation.request {
            Some(Request::RequestPut(put)) => (put.ignore_value, put.ignore_lease) = (false, false),
            Some(Request::RequestTxn(txn)) => forbid_ignoring(txn),
            _ => {}
        }
    }
}
