//! Decodes requests and log entries, with bounds on their depth and width.
//!
//! A message that `proto::plain` cannot decode is first checked and counted by `proto::normalize`. prost then decodes
//! everything but the levels of a transaction, which may nest deeper than prost allows. Each of those levels is
//! counted before it is allocated, so a transaction with too many operations is refused without being built.

use crate::etcdserverpb::{InternalRaftRequest, RequestOp, TxnRequest, request_op::Request};
use crate::limits::{ELEMENT_BYTES_MIN, ELEMENTS_OF_ANY_SIZE, MAX_TXN_LEVELS};
pub use crate::normalize::{DecodeError, INVALID_UTF8};
use crate::normalize::{Grammar, measure, normalize};
use crate::plain::{self, FastDecodableMessage};
use crate::schema::HasSchema;
use bytes::Bytes;
use prost::Message;
use ringd_wire_format::bounded;
use ringd_wire_format::protobuf::{Value, take_field};

/// Field numbers of `TxnRequest`.
const COMPARE: u64 = 1;
const SUCCESS: u64 = 2;
const FAILURE: u64 = 3;
/// The field numbers of the transaction in a `RequestOp`, and in an `InternalRaftRequest`.
const OPERATION_TXN: u64 = 4;
const ENTRY_TXN: u64 = 6;

/// The bytes from which a request was decoded. Only this module makes them, and only they can be proposed.
#[derive(Debug)]
pub struct NormalForm {
    bytes: Bytes,
    unknown_bytes: usize,
}

impl NormalForm {
    #[inline]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The length that counts against `--max-request-bytes`. etcd keeps unknown fields, so it includes them.
    #[inline]
    pub fn request_length(&self) -> usize {
        self.bytes.len() + self.unknown_bytes
    }
}

/// Decodes a message. Its bytes fields share `bytes`, if those are in normal form.
pub fn decode<M: Message + Default + HasSchema>(bytes: Bytes) -> Result<M, DecodeError> {
    Ok(decode_normalized(bytes)?.0)
}

/// Like [`decode`], but tries the `proto::plain` fast path first.
#[inline]
pub fn decode_hot<M: Message + HasSchema + FastDecodableMessage>(bytes: &Bytes) -> Result<M, DecodeError> {
    plain::decode(bytes).map_or_else(|| decode(bytes.clone()), Ok)
}

/// Like [`decode_hot`], for a request that is to be proposed.
#[inline]
pub fn decode_write<M>(bytes: Bytes) -> Result<(M, NormalForm), DecodeError>
where
    M: Message + HasSchema + FastDecodableMessage,
{
    match plain::decode(&bytes) {
        Some(request) => Ok((
            request,
            NormalForm {
                bytes,
                unknown_bytes: 0,
            },
        )),
        None => decode_normalized(bytes),
    }
}

fn decode_normalized<M: Message + Default + HasSchema>(bytes: Bytes) -> Result<(M, NormalForm), DecodeError> {
    let (bytes, shape) = normalize(M::SCHEMA, bytes, Grammar::Request)?;
    let limit = elements_max(&bytes);
    if shape.elements > limit {
        return Err(DecodeError::TooManyElements { limit });
    }
    let mut message = M::default();
    merge(&bytes, &bytes, &mut message)?;
    let unknown_bytes = shape.unknown_bytes;
    Ok((message, NormalForm { bytes, unknown_bytes }))
}

fn elements_max(message: &[u8]) -> usize {
    ELEMENTS_OF_ANY_SIZE.max(message.len() / ELEMENT_BYTES_MIN)
}

/// Decodes a client's transaction. It remains to be validated with the same `max_txn_ops`.
pub fn decode_txn(bytes: Bytes, max_txn_ops: usize) -> Result<TxnRequest, DecodeError> {
    let mut request = TxnRequest::default();
    decode_txn_into(bytes, max_txn_ops, &mut request)?;
    Ok(request)
}

/// Like [`decode_txn`], with the allocations of an `empty` request. After [`DecodeError::TooManyOperations`], that
/// holds the part which etcd validates before it finds the excess.
#[inline]
pub fn decode_txn_into(bytes: Bytes, max_txn_ops: usize, empty: &mut TxnRequest) -> Result<NormalForm, DecodeError> {
    match plain::fill(empty, &bytes) {
        Some(()) => Ok(NormalForm {
            bytes,
            unknown_bytes: 0,
        }),
        None => decode_any_txn(bytes, max_txn_ops, empty),
    }
}

fn decode_any_txn(bytes: Bytes, max_txn_ops: usize, request: &mut TxnRequest) -> Result<NormalForm, DecodeError> {
    *request = TxnRequest::default();
    let (bytes, shape) = normalize(TxnRequest::SCHEMA, bytes, Grammar::Request)?;
    let mut decoder = TxnDecoder {
        whole: &bytes,
        // `--max-txn-ops` always allows a flat transaction with three full lists, however short its encoding is.
        elements_left: elements_max(&bytes).max(max_txn_ops.saturating_mul(3)),
        levels_left: MAX_TXN_LEVELS,
    };
    decoder.level(&[&bytes], max_txn_ops, request)?;
    let unknown_bytes = shape.unknown_bytes;
    Ok(NormalForm { bytes, unknown_bytes })
}

/// Decodes the request of a log entry into an `empty` one. No flag limits it, because its proposer may have had others.
/// `empty` may have an empty transaction, to reuse its lists.
/// Transactions can nest half as deep as [`MAX_MESSAGE_LEVELS`](crate::limits::MAX_MESSAGE_LEVELS).
#[inline]
pub fn decode_proposal(bytes: &Bytes, empty: &mut InternalRaftRequest) -> Result<(), DecodeError> {
    plain::fill_proposal(empty, bytes).map_or_else(|| decode_any_proposal(bytes, empty), Ok)
}

/// The encoded transaction of a log entry that etcd has written. Its encoder never repeats that field.
pub fn txn_of_entry(entry: &Bytes) -> Option<Bytes> {
    occurrences(&[entry], ENTRY_TXN).next().map(|txn| entry.slice_ref(txn))
}

/// Fails if [`decode_proposal`] would, without building the request.
pub fn check_proposal(bytes: &[u8]) -> Result<(), DecodeError> {
    measure(InternalRaftRequest::SCHEMA, bytes, Grammar::Entry).map(drop)
}

fn decode_any_proposal(bytes: &Bytes, request: &mut InternalRaftRequest) -> Result<(), DecodeError> {
    request.clear();
    let (whole, _) = &normalize(InternalRaftRequest::SCHEMA, bytes.clone(), Grammar::Entry)?;
    let mut rest = &whole[..];
    let mut start = rest;
    while let Some((number, _)) = take_field(&mut rest) {
        if number != ENTRY_TXN {
            merge(whole, &start[..start.len() - rest.len()], request)?;
        }
        start = rest;
    }
    let parts = Vec::from_iter(occurrences(&[whole], ENTRY_TXN));
    if parts.is_empty() {
        return Ok(());
    }
    let mut decoder = TxnDecoder {
        whole,
        elements_left: usize::MAX,
        levels_left: usize::MAX,
    };
    decoder.level(&parts, usize::MAX, request.txn.insert(TxnRequest::default()))
}

/// Decodes `part`, which is a slice of `whole`, with prost.
#[inline(never)]
fn merge(whole: &Bytes, part: &[u8], message: &mut impl Message) -> Result<(), DecodeError> {
    bounded::merge(whole.slice_ref(part), message).map_err(|_| DecodeError::Malformed {
        offset: whole.len(),
        reason: "a field does not match its declared type",
    })
}

/// The contents of a length-delimited field, wherever it occurs in the parts of a message in normal form.
fn occurrences<'a>(parts: &[&'a [u8]], number: u64) -> impl Iterator<Item = &'a [u8]> {
    let mut parts = parts.iter();
    let mut rest: &[u8] = &[];
    std::iter::from_fn(move || {
        loop {
            match take_field(&mut rest) {
                Some((found, Value::Bytes(content))) if found == number => return Some(content),
                Some(_) => {}
                None => rest = parts.next()?,
            }
        }
    })
}

/// Decodes a transaction in normal form, in the order in which etcd validates it.
struct TxnDecoder<'a> {
    whole: &'a Bytes,
    elements_left: usize,
    levels_left: usize,
}

impl TxnDecoder<'_> {
    /// Decodes one transaction, which has several `parts` if its field was repeated.
    fn level(&mut self, parts: &[&[u8]], width_max: usize, txn: &mut TxnRequest) -> Result<(), DecodeError> {
        let width = self.allocate(parts, width_max, txn)?;
        self.levels_left -= 1;
        for compare in occurrences(parts, COMPARE) {
            merge(self.whole, compare, txn.compare.push_mut(Default::default()))?;
        }
        for (number, branch) in [(SUCCESS, &mut txn.success), (FAILURE, &mut txn.failure)] {
            for bytes in occurrences(parts, number) {
                let operation = branch.push_mut(RequestOp::default());
                let nested_parts = Vec::from_iter(occurrences(&[bytes], OPERATION_TXN));
                if nested_parts.is_empty() {
                    merge(self.whole, bytes, operation)?;
                    continue;
                }
                let mut nested = TxnRequest::default();
                let result = self.level(&nested_parts, width_max - width, &mut nested);
                operation.request = Some(Request::RequestTxn(nested));
                result?;
            }
        }
        self.levels_left += 1;
        Ok(())
    }

    /// Allocates the lists of a transaction if they are within the limits, and returns the length of the longest.
    #[inline(never)]
    fn allocate(&mut self, parts: &[&[u8]], width_max: usize, txn: &mut TxnRequest) -> Result<usize, DecodeError> {
        let [compare, success, failure] = [COMPARE, SUCCESS, FAILURE].map(|list| occurrences(parts, list).count());
        let width = compare.max(success).max(failure);
        let elements = compare + success + failure;
        if width > width_max || elements > self.elements_left || self.levels_left == 0 {
            return Err(DecodeError::TooManyOperations);
        }
        self.elements_left -= elements;
        txn.compare.reserve_exact(compare);
        txn.success.reserve_exact(success);
        txn.failure.reserve_exact(failure);
        Ok(width)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcdserverpb::{MemberAddRequest, PutRequest, WatchRequest};
    use crate::plain::tests::random_encoding;
    use proptest::prelude::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    /// Fields in any order and number, with one bit flipped in every other message.
    fn random_messages<M: HasSchema>() -> impl Iterator<Item = Bytes> {
        let mut rng = StdRng::seed_from_u64(1);
        (0..20_000).map(move |round| {
            let mut bytes = random_encoding(&mut rng, M::SCHEMA, 8);
            if round % 2 == 1 && !bytes.is_empty() {
                let at = rng.random_range(0..bytes.len());
                bytes[at] ^= 1 << rng.random_range(0..8);
            }
            bytes.into()
        })
    }

    #[test]
    fn transaction_and_its_normal_form_decode_as_with_prost() {
        let mut rewritten = 0;
        for bytes in random_messages::<TxnRequest>() {
            let expected = bounded::decode::<TxnRequest>(bytes.clone());
            let mut request = TxnRequest::default();
            let Ok(normal) = decode_txn_into(bytes.clone(), 128, &mut request) else {
                assert!(expected.is_err(), "{bytes:?}");
                continue;
            };
            assert!(expected.is_err() || expected.as_ref() == Ok(&request), "{bytes:?}");
            assert_eq!(bounded::decode(normal.bytes.clone()), Ok(request), "{bytes:?}");
            rewritten += usize::from(normal.bytes != bytes);
        }
        assert!(rewritten > 1000, "{rewritten}");
    }

    #[test]
    fn entry_decodes_as_with_prost_exactly_if_its_check_passes() {
        for bytes in random_messages::<InternalRaftRequest>() {
            let mut request = InternalRaftRequest::default();
            let result = decode_proposal(&bytes, &mut request);
            assert_eq!(result, check_proposal(&bytes), "{bytes:?}");
            let mut reused = InternalRaftRequest::default();
            reused.txn.get_or_insert_default();
            assert_eq!(result, decode_proposal(&bytes, &mut reused), "{bytes:?}");
            assert!(result.is_err() || reused == request, "{bytes:?}");
            if let Ok(expected) = bounded::decode(bytes.clone()) {
                assert_eq!(result.map(|()| request), Ok(expected), "{bytes:?}");
            }
        }
    }

    #[test]
    fn other_oneofs_decode_as_with_prost() {
        for bytes in random_messages::<WatchRequest>() {
            if let Ok(expected) = bounded::decode::<WatchRequest>(bytes.clone()) {
                assert_eq!(decode(bytes), Ok(expected));
            }
        }
    }

    #[test]
    fn unknown_fields_are_removed_but_count_for_the_length() {
        let (_, normal) = decode_write::<PutRequest>(Bytes::from_static(b"\x7b\x7c\x0a\x01k\x10\x01")).unwrap();
        assert_eq!((&normal.bytes[..], normal.request_length()), (&b"\x0a\x01k"[..], 7));
    }

    #[test]
    fn only_many_tiny_elements_are_refused() {
        let urls = |url: &[u8], count| decode::<MemberAddRequest>(url.repeat(count).into()).map(drop);
        let limit = ELEMENTS_OF_ANY_SIZE;
        assert_eq!(urls(b"\x0a\x00", limit), Ok(()));
        assert_eq!(
            urls(b"\x0a\x00", limit + 1),
            Err(DecodeError::TooManyElements { limit })
        );
        assert_eq!(urls(b"\x0a\x0ahttp://a:1", limit + 1), Ok(()));
    }

    proptest! {
        /// prost rejects whatever the scan rejects, and whatever the scan accepts decodes.
        #[test]
        fn scan_and_prost_agree(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let decoded = bounded::decode::<TxnRequest>(&bytes[..]);
            let ours = decode::<TxnRequest>(Bytes::copy_from_slice(&bytes));
            prop_assert!(decoded.is_err() || ours == Ok(decoded.unwrap()));
            prop_assert_eq!(measure(TxnRequest::SCHEMA, &bytes, Grammar::Request).is_ok(), ours.is_ok());
        }
    }
}
