//! A single-pass fast path for decoding typical ranges, puts, deletes and flat transactions.
//!
//! A message is *plain* if all its fields are known and have the right wire type, no singular message field is
//! repeated, no list is long, and no transaction is nested. For a plain message the result equals prost's. Anything
//! else returns `None` and is left to `proto::depth` to decode or reject. Nothing here recurses.

use super::etcdserverpb::compare::TargetUnion;
use super::etcdserverpb::request_op::Request;
use super::etcdserverpb::{
    Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, RequestHeader, RequestOp, TxnRequest,
};
use crate::limits::PLAIN_LIST_MAX;
use bytes::Bytes;
use ringd_wire_format::protobuf::Value::{self, Bytes as Delimited, Number};
use ringd_wire_format::protobuf::take_field;

/// A message that the single-pass protobuf decoder in this module can decode without prost.
pub trait FastDecodableMessage: Default {
    /// Merges one protobuf field, whose bytes are a slice of `whole`. `None` if the field needs prost's full decoder.
    fn merge_plain(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()>;
}

/// Decodes a message in one pass; `None` if it needs the full decoder. Its bytes fields share memory with `bytes`.
#[inline]
pub fn decode<M: FastDecodableMessage>(bytes: &Bytes) -> Option<M> {
    let mut message = M::default();
    fill(&mut message, bytes)?;
    Some(message)
}

/// Decodes into an empty message, which may be partly filled if the result is `None`.
#[inline]
pub(crate) fn fill<M: FastDecodableMessage>(empty: &mut M, bytes: &Bytes) -> Option<()> {
    merge_all(empty, bytes, bytes)
}

/// Like [`fill`], but `empty` may have an empty transaction, whose lists are reused if the request is one.
#[inline]
pub(crate) fn fill_proposal(empty: &mut InternalRaftRequest, whole: &Bytes) -> Option<()> {
    let mut is_txn = false;
    let mut bytes = &whole[..];
    while !bytes.is_empty() {
        match take_field(&mut bytes)? {
            (6, Delimited(txn)) if !std::mem::replace(&mut is_txn, true) => {
                merge_all(empty.txn.get_or_insert_default(), txn, whole)?;
            }
            field => empty.merge_plain(field, whole)?,
        }
    }
    if !is_txn {
        empty.txn = None;
    }
    Some(())
}

#[inline]
fn merge_all<M: FastDecodableMessage>(message: &mut M, mut bytes: &[u8], whole: &Bytes) -> Option<()> {
    while !bytes.is_empty() {
        message.merge_plain(take_field(&mut bytes)?, whole)?;
    }
    Some(())
}

/// Decodes a singular message field. A second occurrence would need merging, which is left to the full decoder.
#[inline]
fn once<M: FastDecodableMessage>(field: &mut Option<M>, bytes: &[u8], whole: &Bytes) -> Option<()> {
    match field {
        Some(_) => None,
        None => merge_all(field.insert(M::default()), bytes, whole),
    }
}

/// Decodes one element of a repeated message field in place, because the messages are too large to move cheaply.
#[inline]
fn append<M: FastDecodableMessage>(field: &mut Vec<M>, bytes: &[u8], whole: &Bytes) -> Option<()> {
    if field.len() == PLAIN_LIST_MAX {
        return None;
    }
    merge_all(field.push_mut(M::default()), bytes, whole)
}

impl FastDecodableMessage for RangeRequest {
    #[inline]
    fn merge_plain(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        match field {
            (1, Delimited(key)) => self.key = whole.slice_ref(key),
            (2, Delimited(end)) => self.range_end = whole.slice_ref(end),
            (3, Number(limit)) => self.limit = limit as i64,
            (4, Number(revision)) => self.revision = revision as i64,
            (5, Number(order)) => self.sort_order = order as i32,
            (6, Number(target)) => self.sort_target = target as i32,
            (7, Number(flag)) => self.serializable = flag != 0,
            (8, Number(flag)) => self.keys_only = flag != 0,
            (9, Number(flag)) => self.count_only = flag != 0,
            _ => return None,
        }
        Some(())
    }
}

impl FastDecodableMessage for PutRequest {
    #[inline]
    fn merge_plain(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        match field {
            (1, Delimited(key)) => self.key = whole.slice_ref(key),
            (2, Delimited(value)) => self.value = whole.slice_ref(value),
            (3, Number(lease)) => self.lease = lease as i64,
            (4, Number(flag)) => self.prev_kv = flag != 0,
            (5, Number(flag)) => self.ignore_value = flag != 0,
            (6, Number(flag)) => self.ignore_lease = flag != 0,
            _ => return None,
        }
        Some(())
    }
}

impl FastDecodableMessage for DeleteRangeRequest {
    #[inline]
    fn merge_plain(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        match field {
            (1, Delimited(key)) => self.key = whole.slice_ref(key),
            (2, Delimited(end)) => self.range_end = whole.slice_ref(end),
            (3, Number(flag)) => self.prev_kv = flag != 0,
            _ => return None,
        }
        Some(())
    }
}

impl FastDecodableMessage for Compare {
    #[inline]
    fn merge_plain(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        match field {
            (1, Number(result)) => self.result = result as i32,
            (2, Number(target)) => self.target = target as i32,
            (3, Delimited(key)) => self.key = whole.slice_ref(key),
            (4, Number(version)) => self.target_union = Some(TargetUnion::Version(version as i64)),
            (5, Number(revision)) => self.target_union = Some(TargetUnion::CreateRevision(revision as i64)),
            (6, Number(revision)) => self.target_union = Some(TargetUnion::ModRevision(revision as i64)),
            (7, Delimited(value)) => self.target_union = Some(TargetUnion::Value(whole.slice_ref(value))),
            (8, Number(lease)) => self.target_union = Some(TargetUnion::Lease(lease as i64)),
            (64, Delimited(end)) => self.range_end = whole.slice_ref(end),
            _ => return None,
        }
        Some(())
    }
}

impl FastDecodableMessage for RequestOp {
    #[inline]
    fn merge_plain(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        let (None, (number, Delimited(bytes))) = (&self.request, field) else {
            return None;
        };
        let empty = match number {
            1 => Request::RequestRange(RangeRequest::default()),
            2 => Request::RequestPut(PutRequest::default()),
            3 => Request::RequestDeleteRange(DeleteRangeRequest::default()),
            _ => return None,
        };
        match self.request.insert(empty) {
            Request::RequestRange(range) => merge_all(range, bytes, whole),
            Request::RequestPut(put) => merge_all(put, bytes, whole),
            Request::RequestDeleteRange(delete) => merge_all(delete, bytes, whole),
            Request::RequestTxn(_) => None,
        }
    }
}

impl FastDecodableMessage for TxnRequest {
    #[inline]
    fn merge_plain(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        match field {
            (1, Delimited(compare)) => append(&mut self.compare, compare, whole),
            (2, Delimited(operation)) => append(&mut self.success, operation, whole),
            (3, Delimited(operation)) => append(&mut self.failure, operation, whole),
            _ => None,
        }
    }
}

impl FastDecodableMessage for RequestHeader {
    #[inline]
    fn merge_plain(&mut self, field: (u64, Value<'_>), _: &Bytes) -> Option<()> {
        match field {
            (1, Number(id)) => self.id = id,
            (2, Delimited(name)) => self.username = str::from_utf8(name).ok()?.to_string(),
            (3, Number(revision)) => self.auth_revision = revision,
            _ => return None,
        }
        Some(())
    }
}

impl FastDecodableMessage for InternalRaftRequest {
    #[inline]
    fn merge_plain(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        match field {
            (4, Delimited(put)) => once(&mut self.put, put, whole),
            (5, Delimited(delete)) => once(&mut self.delete_range, delete, whole),
            (6, Delimited(txn)) => once(&mut self.txn, txn, whole),
            (100, Delimited(header)) => once(&mut self.header, header, whole),
            _ => None,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::schema::{HasSchema, Kind, Schema};
    use prost::Message;
    use rand::rngs::StdRng;
    use rand::seq::IteratorRandom;
    use rand::{RngExt, SeedableRng};
    use ringd_wire_format::varint::put_varint;
    use std::collections::BTreeSet;
    use std::fmt::Debug;

    /// Encodes a random selection of a message's fields, in any order and possibly repeated.
    pub(crate) fn random_encoding(rng: &mut StdRng, schema: &'static Schema, depth: usize) -> Vec<u8> {
        let mut out = Vec::new();
        for _ in 0..rng.random_range(0..4usize).min(depth) {
            let early = schema.fields().take(if rng.random() { 6 } else { usize::MAX });
            let header = schema.fields().filter(|(field, _)| field.number() == 100);
            let Some((field, info)) = early.chain(header).choose(rng) else {
                break;
            };
            let content = match (field.child(), info.kind) {
                (Some(child), _) => random_encoding(rng, child, depth - 1),
                (None, Kind::Bytes | Kind::String) => vec![rng.random_range(0..160); rng.random_range(0..3)],
                _ => {
                    put_varint(&mut out, u64::from(field.number()) << 3);
                    put_varint(&mut out, rng.random::<u64>().unbounded_shr(rng.random_range(0..=64)));
                    continue;
                }
            };
            put_varint(&mut out, u64::from(field.number()) << 3 | 2);
            put_varint(&mut out, content.len() as u64);
            out.extend(content);
        }
        out
    }

    fn agrees_with_prost<M: FastDecodableMessage + Message + HasSchema + PartialEq + Debug>() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut plain = BTreeSet::new();
        for round in 0..20_000 {
            let mut bytes = random_encoding(&mut rng, M::SCHEMA, 5);
            if round % 2 == 1 && !bytes.is_empty() {
                let at = rng.random_range(0..bytes.len());
                bytes[at] ^= 1 << rng.random_range(0..8);
            }
            let bytes = Bytes::from(bytes);
            if let Some(message) = decode::<M>(&bytes) {
                assert_eq!(Ok(message), M::decode(bytes.clone()), "{bytes:?}");
                plain.insert(bytes);
            }
        }
        assert!(plain.len() > 500, "only {} different plain ones", plain.len());
    }

    #[test]
    fn fast_path_matches_prost() {
        agrees_with_prost::<RangeRequest>();
        agrees_with_prost::<PutRequest>();
        agrees_with_prost::<DeleteRangeRequest>();
        agrees_with_prost::<Compare>();
        agrees_with_prost::<RequestOp>();
        agrees_with_prost::<TxnRequest>();
        agrees_with_prost::<RequestHeader>();
        agrees_with_prost::<InternalRaftRequest>();
    }

    #[test]
    fn kubernetes_update_is_plain_but_nested_txn_is_not() {
        let key = Bytes::from_static(b"/registry/pods/default/a");
        let operation = |request| RequestOp { request: Some(request) };
        let mut txn = TxnRequest {
            compare: vec![Compare {
                target: 2,
                key: key.clone(),
                target_union: Some(TargetUnion::ModRevision(1 << 40)),
                ..Default::default()
            }],
            success: vec![operation(Request::RequestPut(PutRequest {
                key: key.clone(),
                value: vec![7; 300].into(),
                lease: -5,
                ..Default::default()
            }))],
            failure: vec![operation(Request::RequestRange(RangeRequest {
                key,
                ..Default::default()
            }))],
        };
        assert_eq!(decode(&txn.encode_to_vec().into()), Some(txn.clone()));
        txn.failure.push(operation(Request::RequestTxn(TxnRequest::default())));
        assert_eq!(decode::<TxnRequest>(&txn.encode_to_vec().into()), None);
    }
}
