//! The encoding of the peer endpoint `/members/key-versions`, by which a member gets the value of a delta entry.
//!
//! The request is a POST to `/members/key-versions` with the cluster's ID. Its body has three varints (the base's
//! revision, the revision that the entry would write, and the CRC-32C of the sender's base) and then the key. The
//! response has the applied index as a varint, and for each of the two revisions a presence byte, a length and the
//! value. Status 409 means that the peer has not reached the base yet.

use bytes::Bytes;
use ringd_log_core::peer_protocol::messages::{VersionQuery, VersionReply};
use ringd_wire_format::protobuf::take_bytes;
use ringd_wire_format::varint::{put_varint, take_varint};

pub const PATH: &str = "/members/key-versions";
pub(super) const REQUEST_LINE: &str = "POST /members/key-versions";
/// The HTTP status of a peer that has not reached the base.
pub const BEHIND: u16 = 409;

pub(super) fn encode_query(query: &VersionQuery) -> Vec<u8> {
    let mut body = Vec::new();
    for number in [query.base_revision, query.next_revision, query.checksum.into()] {
        put_varint(&mut body, number as u64);
    }
    body.extend_from_slice(&query.key);
    body
}

pub fn decode_query(mut body: &[u8]) -> Option<VersionQuery> {
    Some(VersionQuery {
        base_revision: take_varint(&mut body)?.try_into().ok()?,
        next_revision: take_varint(&mut body)?.try_into().ok()?,
        checksum: take_varint(&mut body)?.try_into().ok()?,
        key: Bytes::copy_from_slice(body),
    })
}

/// The body of a [`VersionReply`].
pub fn encode_found(applied_index: u64, values: [Option<&[u8]>; 2]) -> Vec<u8> {
    let mut body = Vec::new();
    put_varint(&mut body, applied_index);
    for value in values {
        body.push(value.is_some().into());
        let value = value.unwrap_or_default();
        put_varint(&mut body, value.len() as u64);
        body.extend_from_slice(value);
    }
    body
}

/// `None` for an error, after which the request is repeated.
pub(super) fn decode_reply(query: &VersionQuery, status: u16, mut body: &[u8]) -> Option<VersionReply> {
    let value = |rest: &mut &[u8]| {
        let is_present = take_varint(rest)? != 0;
        let value = take_bytes(rest)?;
        Some(is_present.then(|| Bytes::copy_from_slice(value)))
    };
    let (applied_index, base, next) = match status {
        200 => (take_varint(&mut body)?, value(&mut body)?, value(&mut body)?),
        // etcd and 0.2.0 will never send the values, like a peer that has compacted them.
        404 => (u64::MAX, None, None),
        _ => return None,
    };
    Some(VersionReply {
        query: query.clone(),
        applied_index,
        base,
        next,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn messages_round_trip_and_truncated_replies_are_rejected(
            key: Vec<u8>,
            base: Option<Vec<u8>>,
            next: Option<Vec<u8>>,
            base_revision in 0..i64::MAX,
            checksum: u32,
        ) {
            let query = VersionQuery { key: key.into(), base_revision, next_revision: 0, checksum };
            prop_assert_eq!(decode_query(&encode_query(&query)), Some(query.clone()));
            let body = encode_found(7, [base.as_deref(), next.as_deref()]);
            let base = base.map(Bytes::from);
            let next = next.map(Bytes::from);
            let reply = VersionReply { query: query.clone(), applied_index: 7, base, next };
            prop_assert_eq!(decode_reply(&query, 200, &body), Some(reply));
            prop_assert!((0..body.len()).all(|length| decode_reply(&query, 200, &body[..length]).is_none()));
        }

        #[test]
        fn random_bodies_cause_no_panic(body: Vec<u8>) {
            let query = VersionQuery { key: Bytes::new(), base_revision: 1, next_revision: 0, checksum: 0 };
            let _ = (decode_query(&body), decode_reply(&query, 200, &body));
        }
    }
}
