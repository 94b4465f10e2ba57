//! Decodes the request in a log entry.

use crate::state::legacy::V2Request;
use bytes::Bytes;
use ringd_proto::depth::{self, DecodeError};
use ringd_proto::etcdserverpb::InternalRaftRequest;

/// Decodes in place, because the type is too large to move cheaply. Also accepts the v2 API requests that etcd 3.5
/// members write. One that concerns only the v2 store leaves the request empty, so that applying it changes nothing.
pub fn decode_entry(bytes: &Bytes, empty: &mut InternalRaftRequest) -> Result<(), DecodeError> {
    if let Some(request) = V2Request::decode(bytes) {
        *empty = request.translate().unwrap_or_default();
        return Ok(());
    }
    depth::decode_proposal(bytes, empty)
}

/// Fails if [`decode_entry`] would, without building the request.
pub fn check_entry(bytes: &[u8]) -> Result<(), DecodeError> {
    V2Request::decode(bytes).map_or_else(|| depth::check_proposal(bytes), |_| Ok(()))
}
