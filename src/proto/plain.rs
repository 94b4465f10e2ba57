//! Gets, puts, deletions and flat transactions as clients write them, decoded in one pass.
//!
//! A message is plain when all its fields are known and of their own types, and no message is given twice or is a
//! transaction within another. Of such a message the result is prost's. Anything else gives `None`, and is for
//! `state::depth` to decode or to refuse. Nothing here recurses.

use super::etcdserverpb::compare::TargetUnion;
use super::etcdserverpb::request_op::Request;
use super::etcdserverpb::{
    Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, RequestHeader, RequestOp, TxnRequest,
};
use super::wire::Value::{self, Bytes as Text, Number};
use super::wire::take_field;
use bytes::Bytes;

/// A message that is read field by field.
pub trait Plain: Default {
    /// Takes a field, whose bytes lie in `whole`; `None` if it is no plain one.
    fn take(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()>;
}

/// Decodes a plain message; the bytes fields of the result share `bytes`.
#[inline]
pub fn decode<M: Plain>(bytes: &Bytes) -> Option<M> {
    part(bytes, bytes)
}

/// Decodes into an empty message. After `None` it holds some of the fields.
#[inline]
pub fn fill<M: Plain>(empty: &mut M, bytes: &Bytes) -> Option<()> {
    take_all(empty, bytes, bytes)
}

#[inline]
fn part<M: Plain>(bytes: &[u8], whole: &Bytes) -> Option<M> {
    let mut message = M::default();
    take_all(&mut message, bytes, whole)?;
    Some(message)
}

#[inline]
fn take_all<M: Plain>(message: &mut M, mut bytes: &[u8], whole: &Bytes) -> Option<()> {
    while !bytes.is_empty() {
        message.take(take_field(&mut bytes)?, whole)?;
    }
    Some(())
}

/// Decodes a field that is a message. A second one would have to be merged with the first.
#[inline]
fn once<M: Plain>(field: &mut Option<M>, bytes: &[u8], whole: &Bytes) -> Option<()> {
    match field {
        Some(_) => None,
        None => take_all(field.insert(M::default()), bytes, whole),
    }
}

impl Plain for RangeRequest {
    #[inline]
    fn take(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        match field {
            (1, Text(key)) => self.key = whole.slice_ref(key),
            (2, Text(end)) => self.range_end = whole.slice_ref(end),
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

impl Plain for PutRequest {
    #[inline]
    fn take(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        match field {
            (1, Text(key)) => self.key = whole.slice_ref(key),
            (2, Text(value)) => self.value = whole.slice_ref(value),
            (3, Number(lease)) => self.lease = lease as i64,
            (4, Number(flag)) => self.prev_kv = flag != 0,
            (5, Number(flag)) => self.ignore_value = flag != 0,
            (6, Number(flag)) => self.ignore_lease = flag != 0,
            _ => return None,
        }
        Some(())
    }
}

impl Plain for DeleteRangeRequest {
    #[inline]
    fn take(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        match field {
            (1, Text(key)) => self.key = whole.slice_ref(key),
            (2, Text(end)) => self.range_end = whole.slice_ref(end),
            (3, Number(flag)) => self.prev_kv = flag != 0,
            _ => return None,
        }
        Some(())
    }
}

impl Plain for Compare {
    #[inline]
    fn take(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        match field {
            (1, Number(result)) => self.result = result as i32,
            (2, Number(target)) => self.target = target as i32,
            (3, Text(key)) => self.key = whole.slice_ref(key),
            (4, Number(version)) => self.target_union = Some(TargetUnion::Version(version as i64)),
            (5, Number(revision)) => self.target_union = Some(TargetUnion::CreateRevision(revision as i64)),
            (6, Number(revision)) => self.target_union = Some(TargetUnion::ModRevision(revision as i64)),
            (7, Text(value)) => self.target_union = Some(TargetUnion::Value(whole.slice_ref(value))),
            (8, Number(lease)) => self.target_union = Some(TargetUnion::Lease(lease as i64)),
            (64, Text(end)) => self.range_end = whole.slice_ref(end),
            _ => return None,
        }
        Some(())
    }
}

impl Plain for RequestOp {
    #[inline]
    fn take(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        self.request = Some(match field {
            _ if self.request.is_some() => return None,
            (1, Text(range)) => Request::RequestRange(part(range, whole)?),
            (2, Text(put)) => Request::RequestPut(part(put, whole)?),
            (3, Text(delete)) => Request::RequestDeleteRange(part(delete, whole)?),
            _ => return None,
        });
        Some(())
    }
}

impl Plain for TxnRequest {
    #[inline]
    fn take(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        match field {
            (1, Text(compare)) => self.compare.push(part(compare, whole)?),
            (2, Text(operation)) => self.success.push(part(operation, whole)?),
            (3, Text(operation)) => self.failure.push(part(operation, whole)?),
            _ => return None,
        }
        Some(())
    }
}

impl Plain for RequestHeader {
    #[inline]
    fn take(&mut self, field: (u64, Value<'_>), _: &Bytes) -> Option<()> {
        match field {
            (1, Number(id)) => self.id = id,
            (2, Text(name)) => self.username = str::from_utf8(name).ok()?.to_string(),
            (3, Number(revision)) => self.auth_revision = revision,
            _ => return None,
        }
        Some(())
    }
}

impl Plain for InternalRaftRequest {
    #[inline]
    fn take(&mut self, field: (u64, Value<'_>), whole: &Bytes) -> Option<()> {
        match field {
            (4, Text(put)) => once(&mut self.put, put, whole),
            (5, Text(delete)) => once(&mut self.delete_range, delete, whole),
            (6, Text(txn)) => once(&mut self.txn, txn, whole),
            (100, Text(header)) => once(&mut self.header, header, whole),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::schema::{HasSchema, Kind, Schema};
    use crate::proto::wire::put_varint;
    use prost::Message;
    use rand::rngs::StdRng;
    use rand::seq::IteratorRandom;
    use rand::{Rng, SeedableRng};
    use std::collections::BTreeSet;
    use std::fmt::Debug;

    /// Some of a message's fields, in any order and any of them twice.
    fn drawn(rng: &mut StdRng, schema: &'static Schema, depth: usize) -> Vec<u8> {
        let mut out = Vec::new();
        for _ in 0..rng.random_range(0..4usize).min(depth) {
            let early = schema.fields().take(if rng.random() { 6 } else { usize::MAX });
            let header = schema.fields().filter(|(field, _)| field.number() == 100);
            let Some((field, info)) = early.chain(header).choose(rng) else {
                break;
            };
            let content = match (field.child(), info.kind) {
                (Some(child), _) => drawn(rng, child, depth - 1),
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

    fn agrees_with_prost<M: Plain + Message + HasSchema + PartialEq + Debug>() {
        let (mut rng, mut plain) = (StdRng::seed_from_u64(1), BTreeSet::new());
        for round in 0..20_000 {
            let mut bytes = drawn(&mut rng, M::SCHEMA, 5);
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
    fn what_is_plain_is_what_prost_decodes() {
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
    fn an_update_of_kubernetes_is_plain_and_a_nested_transaction_is_not() {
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
