//! Decodes requests with bounded recursion depth.
//!
//! prost decodes nested messages, and nested groups in unknown fields, recursively. Its recursion limit is disabled
//! because valid nested transactions may exceed it. So an untrusted message is first scanned iteratively, unless
//! `proto::plain` can decode it. etcd responds to a deeply nested transaction according to its validation rules, up to
//! the 10 000 levels at which Go's protobuf fails. Those rules never look below the level at which the operation budget
//! runs out. A transaction below that level is therefore overwritten with an unknown field of the same length before
//! prost sees it, which gives the same response on a bounded stack.
//!
//! Go's protobuf treats a known field with the wrong wire type as an unknown field, whereas prost fails. ringd must
//! accept whatever etcd accepts from a client or a peer, so such fields are renumbered to an unknown field.

use crate::etcdserverpb::TxnRequest;
use crate::limits::{MAX_GROUP_LEVELS, MAX_MESSAGE_LEVELS, MAX_TXN_LEVELS};
use crate::plain::{self, FastDecodableMessage};
use crate::schema::{Field, HasSchema, Schema};
use bytes::{Bytes, BytesMut};
use prost::Message;
use ringd_base::varint::take_varint;
use std::ops::Range;

/// Why a message cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("message is nested more than {limit} levels deep; send a flatter one")]
    NestedTooDeep { limit: usize },
    #[error("malformed protobuf message at byte {offset}: {reason}")]
    Malformed { offset: usize, reason: &'static str },
    /// A transaction is nested too deeply to decode, although `--max-txn-ops` allows its depth.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOperations,
}

/// Decodes a message. Its bytes fields share `bytes`, unless a field with the wrong wire type had to be renumbered.
pub fn decode<M: Message + Default + HasSchema>(bytes: Bytes) -> Result<M, DecodeError> {
    let mut message = M::default();
    merge(bytes, &mut message)?;
    Ok(message)
}

/// Like [`decode`], but tries the `proto::plain` fast path first.
#[inline]
pub fn decode_hot<M: Message + HasSchema + FastDecodableMessage>(bytes: &Bytes) -> Result<M, DecodeError> {
    plain::decode(bytes).map_or_else(|| decode(bytes.clone()), Ok)
}

/// Like [`decode`], but into `message`.
pub fn merge<M: Message + HasSchema>(bytes: Bytes, message: &mut M) -> Result<(), DecodeError> {
    let scanned = scan(M::SCHEMA, &bytes, usize::MAX)?;
    if scanned.txns > MAX_TXN_LEVELS {
        return Err(DecodeError::NestedTooDeep { limit: MAX_TXN_LEVELS });
    }
    merge_scanned(bytes, &scanned, message)
}

/// Decodes a `TxnRequest` from a client, for `validate::check_txn` with the same `max_txn_ops`.
///
/// Levels that the check never reaches may be missing from the result, in which case the check fails.
pub fn decode_txn(bytes: Bytes, max_txn_ops: usize) -> Result<TxnRequest, DecodeError> {
    decode_txn_reusing(&bytes, max_txn_ops, TxnRequest::default())
}

/// Like [`decode_txn`], but uses the allocations of an `empty` request.
#[inline]
pub fn decode_txn_reusing(bytes: &Bytes, max_txn_ops: usize, mut empty: TxnRequest) -> Result<TxnRequest, DecodeError> {
    match plain::fill(&mut empty, bytes) {
        Some(()) => Ok(empty),
        None => decode_any_txn(bytes.clone(), max_txn_ops),
    }
}

fn decode_any_txn(bytes: Bytes, max_txn_ops: usize) -> Result<TxnRequest, DecodeError> {
    let reached = max_txn_ops.saturating_add(1);
    let scanned = scan(TxnRequest::SCHEMA, &bytes, reached.saturating_add(1))?;
    if reached.min(scanned.txns) > MAX_TXN_LEVELS {
        return Err(DecodeError::TooManyOperations);
    }
    let mut request = TxnRequest::default();
    merge_scanned(bytes, &scanned, &mut request)?;
    Ok(request)
}

fn merge_scanned(
    mut bytes: Bytes,
    scanned: &MessageNestingDepths,
    message: &mut impl Message,
) -> Result<(), DecodeError> {
    if !scanned.mistyped.is_empty() || !scanned.unreached.is_empty() {
        let mut copy = BytesMut::from(&bytes[..]);
        for key in &scanned.mistyped {
            renumber(&mut copy[key.clone()]);
        }
        for body in &scanned.unreached {
            blank(&mut copy[body.clone()]);
        }
        bytes = copy.freeze();
    }
    let offset = bytes.len();
    message.merge(bytes).map_err(|_| DecodeError::Malformed {
        offset,
        reason: "a field does not match its declared type",
    })
}

/// A field number that none of the messages uses.
const UNKNOWN_FIELD: u8 = 15;

/// Overwrites a field's key with [`UNKNOWN_FIELD`], keeping its wire type and encoded length.
fn renumber(key: &mut [u8]) {
    let wire_type = key[0] & 7;
    key.fill(0x80);
    key[0] |= UNKNOWN_FIELD << 3 | wire_type;
    let last = key.len() - 1;
    key[last] &= 0x7f;
}

/// Overwrites a protobuf message's body with varint fields numbered [`UNKNOWN_FIELD`], which decoding skips.
fn blank(body: &mut [u8]) {
    const KEY: u8 = UNKNOWN_FIELD << 3 | VARINT;
    debug_assert!(body.len() != 1, "the scan rejects one-byte bodies");
    body.fill(0);
    let mut rest = &mut body[..];
    if rest.len() % 2 == 1 && rest.len() >= 3 {
        rest[..2].copy_from_slice(&[KEY, 0x80]);
        rest = &mut rest[3..];
    }
    for pair in rest.chunks_exact_mut(2) {
        pair[0] = KEY;
    }
}

struct MessageNestingDepths {
    /// Nesting depth of transactions: 1 for a flat transaction, 0 for a message without one.
    txns: usize,
    /// The byte ranges of the protobuf tags of known fields that have the wrong wire type.
    mistyped: Vec<Range<usize>>,
    /// The byte ranges of non-empty transactions nested so deep (`unreached_level`) that validation never reads them.
    unreached: Vec<Range<usize>>,
}

#[derive(Clone, Copy)]
struct ProtobufNestingLevel {
    /// The schema of the message; `None` inside a group, where every field is unknown.
    schema: Option<&'static Schema>,
    end: usize,
    group: Option<ProtobufGroup>,
}

/// A protobuf group. No message declares one, so all of its content is unknown.
#[derive(Clone, Copy)]
struct ProtobufGroup {
    field: u64,
    /// Whether the group uses the number of a known field, which has another wire type.
    is_mistyped: bool,
}

impl ProtobufNestingLevel {
    fn is_txn(&self) -> bool {
        self.schema.is_some_and(|schema| schema.is(TxnRequest::SCHEMA))
    }
}

/// The next item found while scanning a protobuf message.
enum ProtobufWireItem {
    /// A protobuf field value that needs no further scanning and is skipped.
    Value,
    /// A value with the wrong wire type for its field, which is skipped.
    Mistyped,
    /// A nested protobuf message or group begins.
    Begin(ProtobufNestingLevel),
    /// The protobuf group with this field number ends.
    GroupEnd(u64),
}

/// Scans the message without recursion. Fails on malformed input and on nesting beyond the limits.
fn scan(schema: &'static Schema, bytes: &[u8], unreached_level: usize) -> Result<MessageNestingDepths, DecodeError> {
    let mut frame = ProtobufNestingLevel {
        schema: Some(schema),
        end: bytes.len(),
        group: None,
    };
    let mut scanned = MessageNestingDepths {
        txns: usize::from(frame.is_txn()),
        mistyped: Vec::new(),
        unreached: Vec::new(),
    };
    let (mut txns, mut groups) = (scanned.txns, 0);
    let mut parents: Vec<ProtobufNestingLevel> = Vec::new();
    let mut input = ProtobufWireReader {
        bytes,
        at: 0,
        key: 0..0,
    };
    loop {
        if input.at == frame.end && frame.group.is_none() {
            let Some(parent) = parents.pop() else {
                return Ok(scanned);
            };
            txns -= usize::from(frame.is_txn());
            frame = parent;
            continue;
        }
        match input.item(&frame)? {
            ProtobufWireItem::Value => {}
            ProtobufWireItem::Mistyped => scanned.mistyped.push(input.key.clone()),
            ProtobufWireItem::GroupEnd(field) => {
                let group = frame.group.filter(|group| group.field == field);
                let (Some(group), Some(parent)) = (group, parents.pop()) else {
                    return input.malformed("end-group tag without a matching start-group tag");
                };
                scanned.mistyped.extend(group.is_mistyped.then(|| input.key.clone()));
                groups -= 1;
                frame = parent;
            }
            ProtobufWireItem::Begin(child) => {
                scanned
                    .mistyped
                    .extend(child.group.filter(|group| group.is_mistyped).map(|_| input.key.clone()));
                groups += usize::from(child.group.is_some());
                parents.push(frame);
                if groups > MAX_GROUP_LEVELS {
                    return input.malformed("groups are nested too deeply");
                }
                if parents.len() >= MAX_MESSAGE_LEVELS {
                    return Err(DecodeError::NestedTooDeep {
                        limit: MAX_MESSAGE_LEVELS,
                    });
                }
                frame = child;
                if child.is_txn() {
                    txns += 1;
                    scanned.txns = scanned.txns.max(txns);
                    if txns == unreached_level && input.at < child.end {
                        scanned.unreached.push(input.at..child.end);
                    }
                }
            }
        }
    }
}

// protobuf's wire types.
const VARINT: u8 = 0;
const FIXED_64: u8 = 1;
const DELIMITED: u8 = 2;
const GROUP_START: u8 = 3;
const GROUP_END: u8 = 4;
const FIXED_32: u8 = 5;

struct ProtobufWireReader<'a> {
    bytes: &'a [u8],
    at: usize,
    /// The byte range of the last protobuf tag read.
    key: Range<usize>,
}

impl ProtobufWireReader<'_> {
    fn malformed<T>(&self, reason: &'static str) -> Result<T, DecodeError> {
        Err(DecodeError::Malformed {
            offset: self.at,
            reason,
        })
    }

    /// Consumes the next protobuf tag, and also its value unless that is a nested message or group.
    fn item(&mut self, frame: &ProtobufNestingLevel) -> Result<ProtobufWireItem, DecodeError> {
        let (number, wire_type) = self.key(frame.end)?;
        let field = frame.schema.and_then(|schema| schema.field(number));
        let is_mistyped = field.is_some_and(|field| !field.accepts(wire_type));
        let length = match wire_type {
            VARINT => {
                self.varint(frame.end)?;
                0
            }
            FIXED_64 => 8,
            FIXED_32 => 4,
            DELIMITED => usize::try_from(self.varint(frame.end)?).unwrap_or(usize::MAX),
            GROUP_START => {
                let field = number;
                return Ok(ProtobufWireItem::Begin(ProtobufNestingLevel {
                    schema: None,
                    end: frame.end,
                    group: Some(ProtobufGroup { field, is_mistyped }),
                }));
            }
            GROUP_END => return Ok(ProtobufWireItem::GroupEnd(number)),
            _ => return self.malformed("unknown wire type"),
        };
        let end = self.end_of(length, frame.end)?;
        if let Some(schema) = field.and_then(Field::child).filter(|_| !is_mistyped) {
            return Ok(ProtobufWireItem::Begin(ProtobufNestingLevel {
                schema: Some(schema),
                end,
                group: None,
            }));
        }
        self.at = end;
        Ok(if is_mistyped {
            ProtobufWireItem::Mistyped
        } else {
            ProtobufWireItem::Value
        })
    }

    /// Reads a protobuf tag: field number and wire type.
    fn key(&mut self, end: usize) -> Result<(u64, u8), DecodeError> {
        let start = self.at;
        let key = self.varint(end)?;
        if key >> 3 == 0 || key > u64::from(u32::MAX) {
            return self.malformed("field number out of range");
        }
        self.key = start..self.at;
        Ok((key >> 3, (key & 7) as u8))
    }

    fn varint(&mut self, end: usize) -> Result<u64, DecodeError> {
        let mut rest = &self.bytes[self.at..end];
        let before = rest.len();
        match take_varint(&mut rest) {
            Some(value) => {
                self.at += before - rest.len();
                Ok(value)
            }
            None => self.malformed("truncated or overlong varint"),
        }
    }

    fn end_of(&self, length: usize, end: usize) -> Result<usize, DecodeError> {
        match self.at.checked_add(length) {
            Some(at) if at <= end => Ok(at),
            _ => self.malformed("field extends past the end of its message"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// prost rejects whatever the scan rejects. Whatever the scan accepts decodes, since there are no string
        /// fields.
        #[test]
        fn scan_and_prost_agree(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let decoded = TxnRequest::decode(&bytes[..]);
            let ours = decode::<TxnRequest>(Bytes::copy_from_slice(&bytes));
            prop_assert!(decoded.is_err() || ours == Ok(decoded.unwrap()));
            let scanned = scan(TxnRequest::SCHEMA, &bytes, usize::MAX);
            prop_assert_eq!(scanned.is_ok(), ours.is_ok());
        }
    }
}
