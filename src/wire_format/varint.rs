//! Protobuf's variable-length integers, which the WAL and the page file use too.

use bytes::BufMut;

/// The length of the longest varint.
pub const VARINT_BYTES: usize = 10;

/// Bytes that `put_varint` writes for `value`: 1 to 10.
#[inline]
pub fn varint_length(value: u64) -> usize {
    // A varint has seven bits per byte; this computes the length without dividing by seven.
    ((value | 1).ilog2() as usize * 9 + 73) / 64
}

/// Appends a varint.
#[inline]
pub fn put_varint(out: &mut impl BufMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// Consumes a varint. `None` if it is truncated or has more than 64 bits.
#[inline]
pub fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let (value, length) = match **bytes {
        [low @ ..0x80, ..] => (u64::from(low), 1),
        [low, high @ ..0x80, ..] => (u64::from(low & 0x7f) | u64::from(high) << 7, 2),
        _ => long_varint(bytes)?,
    };
    *bytes = &bytes[length..];
    Some(value)
}

/// The varint at the start of `bytes`, and its length.
fn long_varint(bytes: &[u8]) -> Option<(u64, usize)> {
    let mut value = 0;
    for (at, &byte) in bytes.iter().take(VARINT_BYTES).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            return (at < VARINT_BYTES - 1 || byte <= 1).then_some((value, at + 1));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use prost::encoding::{decode_varint, encode_varint};

    #[test]
    fn varints_of_every_length_match_prost() {
        for value in (0..64).flat_map(|bits| [(1 << bits) - 1, 1 << bits, u64::MAX >> bits]) {
            let mut ours = Vec::new();
            let mut prosts = Vec::new();
            put_varint(&mut ours, value);
            encode_varint(value, &mut prosts);
            assert_eq!((&ours, varint_length(value)), (&prosts, prosts.len()));
            assert_eq!(take_varint(&mut &ours[..]), Some(value));
            assert_eq!(take_varint(&mut &ours[..ours.len() - 1]), None);
        }
    }

    proptest! {
        #[test]
        fn varint_decoding_matches_prost_on_any_bytes(
            continuation in prop::collection::vec(0x80..=0xffu8, 0..12),
            rest in prop::collection::vec(prop_oneof![0..3u8, any::<u8>()], 0..3),
        ) {
            let bytes = [continuation, rest].concat();
            let mut ours = &bytes[..];
            let mut prosts = &bytes[..];
            let taken = take_varint(&mut ours).map(|value| (value, ours));
            prop_assert_eq!(taken, decode_varint(&mut prosts).ok().map(|value| (value, prosts)));
        }
    }
}
