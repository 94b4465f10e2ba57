//! Peeks into an encoded request before it is applied, to find the key to prefetch.
//!
//! The result is only a hint. A malformed request has no key here and is rejected later, when it is decoded.

use ringd_proto::delta::{DeltaEntry, is_delta};
use ringd_wire_format::protobuf::{Value, take_field};
use std::ops::RangeInclusive;

/// Field numbers of `InternalRaftRequest`. `delete_range` is field 5, between `put` and `txn`.
const PUT: u64 = 4;
const TXN: u64 = 6;

/// The key of a put or delete, or of a transaction's first compare or operation.
pub fn likely_key(entry: &[u8]) -> Option<&[u8]> {
    if is_delta(entry) {
        return DeltaEntry::parse(entry).map(|delta| delta.key());
    }
    let (number, request) = first(entry, PUT..=TXN)?;
    let (_, key) = match number {
        TXN => match first(request, 1..=2)? {
            // `Compare` has its key in field 3.
            (1, compare) => first(compare, 3..=3)?,
            (_, operation) => first(first(operation, 1..=3)?.1, 1..=1)?,
        },
        _ => first(request, 1..=1)?,
    };
    Some(key)
}

/// The first length-delimited field whose number is in `numbers`.
#[inline]
fn first(mut message: &[u8], numbers: RangeInclusive<u64>) -> Option<(u64, &[u8])> {
    loop {
        if let (number, Value::Bytes(bytes)) = take_field(&mut message)?
            && numbers.contains(&number)
        {
            return Some((number, bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use ringd_proto::etcdserverpb::{
        Compare, DeleteRangeRequest, InternalRaftRequest, LeaseRevokeRequest, PutRequest, RequestHeader, RequestOp,
        TxnRequest, request_op::Request,
    };

    #[test]
    fn finds_key_of_each_write_and_tolerates_corrupt_input() {
        let put = PutRequest {
            key: "a".into(),
            value: "v".into(),
            lease: 5,
            ..Default::default()
        };
        let compare = Compare {
            result: 2,
            key: "ccc".into(),
            ..Default::default()
        };
        let mut requests: [InternalRaftRequest; 5] = Default::default();
        requests[0].put = Some(put.clone());
        requests[1].delete_range = Some(DeleteRangeRequest {
            key: "bb".into(),
            range_end: "c".into(),
            prev_kv: true,
        });
        requests[2].txn = Some(TxnRequest {
            compare: vec![compare],
            ..Default::default()
        });
        let request = Some(Request::RequestPut(put));
        requests[3].txn = Some(TxnRequest {
            success: vec![RequestOp { request }],
            ..Default::default()
        });
        requests[4].lease_revoke = Some(LeaseRevokeRequest { id: 7 });
        let keys = [Some("a"), Some("bb"), Some("ccc"), Some("a"), None];
        for (mut request, key) in requests.into_iter().zip(keys) {
            assert_eq!(likely_key(&request.encode_to_vec()), key.map(str::as_bytes));
            request.header = Some(RequestHeader {
                id: 1 << 60,
                ..Default::default()
            });
            let bytes = request.encode_to_vec();
            assert_eq!(likely_key(&bytes), key.map(str::as_bytes));
            for end in 0..bytes.len() {
                let _ = likely_key(&bytes[..end]);
                let mut corrupt = bytes.clone();
                corrupt[end] ^= 0xff;
                let _ = likely_key(&corrupt);
            }
        }
    }
}
