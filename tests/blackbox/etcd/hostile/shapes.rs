//! Requests of extreme shapes. They are built as bytes, because prost recurses and writes each field only once.

use prost::Message;
use prost::encoding::{WireType, encode_key};
use ringd_proto::etcdserverpb as pb;
use support::etcd;

use super::protobuf::delimited;
use super::store::BULK;

// The fields of a `TxnRequest`.
pub const COMPARE: u32 = 1;
pub const SUCCESS: u32 = 2;
pub const FAILURE: u32 = 3;
// The fields of a `RequestOp`.
const RANGE: u32 = 1;
const PUT: u32 = 2;
const TXN: u32 = 4;
/// A field that no request has.
const UNKNOWN: u32 = 15;

fn put_operation(key: &str) -> Vec<u8> {
    delimited(PUT, &etcd::put(key, "value").encode_to_vec())
}

/// A transaction that puts `key`.
pub fn putting(key: &str) -> Vec<u8> {
    delimited(SUCCESS, &put_operation(key))
}

/// Wraps a transaction in one level for each width, which holds that many copies of the level below.
pub fn tree(widths: &[usize], leaf: Vec<u8>) -> Vec<u8> {
    let wrap = |inner: Vec<u8>, width: &usize| delimited(SUCCESS, &delimited(TXN, &inner)).repeat(*width);
    widths.iter().fold(leaf, wrap)
}

/// A transaction of `depth` levels.
pub fn nested(depth: usize, innermost: Vec<u8>) -> Vec<u8> {
    tree(&vec![1; depth - 1], innermost)
}

/// Unknown groups of `depth` levels, which can be appended to any request.
pub fn groups(depth: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for wire_type in [WireType::StartGroup, WireType::EndGroup] {
        (0..depth).for_each(|_| encode_key(UNKNOWN, wire_type, &mut bytes));
    }
    bytes
}

/// A transaction whose operation holds the transaction `loser`, and then a put of `key`, which wins the oneof.
pub fn overridden_by_put(loser: &[u8], key: &str) -> Vec<u8> {
    delimited(SUCCESS, &[delimited(TXN, loser), put_operation(key)].concat())
}

/// As [`overridden_by_put`], but an empty transaction wins, which needs no permission. The range between the two
/// keeps them from being merged.
pub fn overridden_by_nothing(loser: &[u8]) -> Vec<u8> {
    delimited(
        SUCCESS,
        &[delimited(TXN, loser), delimited(RANGE, &[]), delimited(TXN, &[])].concat(),
    )
}

/// 21 000 ranges between two puts. Each visits all bulk keys, and its filter passes none.
pub fn filtered_ranges_between_puts() -> Vec<u8> {
    let range = pb::RangeRequest {
        keys_only: true,
        min_mod_revision: 1 << 40,
        ..etcd::get_prefix(BULK)
    };
    let ranges = delimited(SUCCESS, &delimited(RANGE, &range.encode_to_vec())).repeat(25);
    let [first, last] = ["first", "last"].map(|name| putting(&format!("{BULK}{name}")));
    [first, tree(&[28, 30], ranges), last].concat()
}

/// A put of `key`, and 74 088 compares in the other branch. Each holds for all bulk keys, so it would visit them all.
pub fn range_compares_not_taken(key: &str) -> Vec<u8> {
    let compare = pb::Compare {
        result: pb::compare::CompareResult::Greater as i32,
        key: BULK.into(),
        range_end: etcd::prefix_end(BULK.as_bytes()).into(),
        ..Default::default()
    };
    let compares = tree(&[42, 42], delimited(COMPARE, &compare.encode_to_vec()).repeat(42));
    [putting(key), delimited(FAILURE, &delimited(TXN, &compares))].concat()
}

/// A transaction of 2 MB, with a million empty elements in `list`.
pub fn too_many(list: u32) -> Vec<u8> {
    delimited(list, &[]).repeat(1_000_000)
}

/// Trees of empty transactions, which need no permission. The first has 350 000, nearly all that fit into a request.
/// The others have 110 000, nearly all that ringd decodes, in the branch that is taken and in the other one.
pub fn widest() -> [Vec<u8>; 3] {
    let decoded = tree(&[18; 4], Vec::new());
    let not_taken = delimited(FAILURE, &delimited(TXN, &decoded));
    [tree(&[24; 4], Vec::new()), decoded, not_taken]
}
