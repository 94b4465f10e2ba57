//! Encodes a response header without prost.

use super::etcdserverpb::ResponseHeader;
use ringd_wire_format::varint::{VARINT_BYTES, varint_length};
use std::ops::Deref;

/// Bytes of the longest [`EncodedResponseHeader`]: its tag and length, and four numbers with their tags.
const HEADER_FIELD_BYTES: usize = 2 + 4 * (1 + VARINT_BYTES);

/// The 7-bit groups of `number`, each with its continuation bit set. It needs no loop, which matters for the two
/// 64-bit IDs in every response.
#[inline]
fn padded_varint(number: u64) -> [u8; VARINT_BYTES] {
    let halves = (number & 0x0fff_ffff) | ((number << 4) & 0x0fff_ffff_0000_0000);
    let quarters = (halves & 0x0000_3fff_0000_3fff) | ((halves << 2) & 0x3fff_0000_3fff_0000);
    let groups = (quarters & 0x007f_007f_007f_007f) | ((quarters << 1) & 0x7f00_7f00_7f00_7f00);
    let mut bytes = [0; VARINT_BYTES];
    bytes[..8].copy_from_slice(&(groups | 0x8080_8080_8080_8080).to_le_bytes());
    (bytes[8], bytes[9]) = ((number >> 56) as u8 | 0x80, (number >> 63) as u8 | 0x80);
    bytes
}

/// A response header, encoded as field 1. Built on the stack, because a heap buffer checks its capacity for each byte.
#[derive(Clone, Copy, Debug)]
pub struct EncodedResponseHeader {
    bytes: [u8; HEADER_FIELD_BYTES],
    length: usize,
}

impl EncodedResponseHeader {
    /// Encodes a response header.
    pub fn new(header: &ResponseHeader) -> EncodedResponseHeader {
        let numbers = [
            header.cluster_id,
            header.member_id,
            header.revision as u64,
            header.raft_term,
        ];
        let mut bytes = [0; HEADER_FIELD_BYTES];
        let mut length = 2;
        for (field, number) in (1..).zip(numbers).filter(|(_, number)| *number != 0) {
            let encoded = &mut bytes[length..][..1 + VARINT_BYTES];
            encoded[0] = field << 3;
            let last = varint_length(number).min(VARINT_BYTES);
            encoded[1..].copy_from_slice(&padded_varint(number));
            encoded[last] &= 0x7f;
            length += 1 + last;
        }
        (bytes[0], bytes[1]) = (1 << 3 | 2, length as u8 - 2);
        EncodedResponseHeader { bytes, length }
    }
}

impl Deref for EncodedResponseHeader {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcdserverpb::PutResponse;
    use proptest::prelude::*;
    use prost::Message;

    /// Generates 0 and numbers of every varint length.
    fn number() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..=64u32).prop_map(|(number, shift)| number.unbounded_shr(shift))
    }

    #[test]
    fn longest_header_fits_the_buffer() {
        let header = ResponseHeader {
            cluster_id: u64::MAX,
            member_id: u64::MAX,
            revision: -1,
            raft_term: u64::MAX,
        };
        assert_eq!(EncodedResponseHeader::new(&header).len(), HEADER_FIELD_BYTES);
    }

    proptest! {
        #[test]
        fn header_encoding_matches_prost(numbers in prop::array::uniform4(number())) {
            let [cluster_id, member_id, revision, raft_term] = numbers;
            let header = ResponseHeader { cluster_id, member_id, revision: revision as i64, raft_term };
            let expected = PutResponse { header: Some(header), prev_kv: None }.encode_to_vec();
            prop_assert_eq!(&EncodedResponseHeader::new(&header)[..], &expected[..]);
        }
    }
}
