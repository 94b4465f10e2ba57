//! Rejects transactions that write the same key twice.
//!
//! This follows etcd's rule exactly. A put conflicts with another put of the same key and with a delete range that
//! contains its key; deletes never conflict with each other. Each branch of a nested transaction is first checked on
//! its own. Then the puts of both its branches are checked against this level's deletes and against the puts and
//! deletes of earlier siblings; its deletes only affect what follows. As in etcd, a delete's `range_end` is compared as
//! plain bytes, so an open-ended delete (`range_end` is one zero byte) contains no key here and conflicts with no put.

use crate::state::error::StateError;
use ringd_proto::etcdserverpb::{RequestOp, TxnRequest, request_op::Request};
use std::collections::{BTreeMap, BTreeSet};

/// Fails if a branch of the transaction writes a key twice.
///
/// `proto::depth` has bounded the nesting, and with it the recursion. The cost is O(n log² n) in the number of
/// operations.
pub(super) fn check_duplicate_keys(request: &TxnRequest) -> Result<(), StateError> {
    for branch in [&request.success, &request.failure] {
        let is_single = matches!(&branch[..], [only] if !matches!(only.request, Some(Request::RequestTxn(_))));
        if !is_single {
            WriteSet::of(branch)?;
        }
    }
    Ok(())
}

/// The keys that a list of operations writes.
#[derive(Default)]
struct WriteSet<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: KeyIntervalSet<'a>,
}

impl<'a> WriteSet<'a> {
    fn of(operations: &'a [RequestOp]) -> Result<WriteSet<'a>, StateError> {
        let mut level = WriteSet::default();
        for operation in operations {
            if let Some(Request::RequestDeleteRange(delete)) = &operation.request {
                level.deletes.insert(&delete.key, &delete.range_end);
            }
        }
        for operation in operations {
            if let Some(Request::RequestTxn(nested)) = &operation.request {
                let mut branches = WriteSet::of(&nested.success)?;
                branches.merge(WriteSet::of(&nested.failure)?);
                level.absorb(branches)?;
            }
        }
        for operation in operations {
            if let Some(Request::RequestPut(put)) = &operation.request {
                let key = &put.key[..];
                if level.deletes.contains(key) || !level.puts.insert(key) {
                    return Err(StateError::DuplicateKey);
                }
            }
        }
        Ok(level)
    }

    /// Adds the writes of a nested transaction. Fails if it puts a key that the enclosing transaction already writes.
    fn absorb(&mut self, nested: WriteSet<'a>) -> Result<(), StateError> {
        let (small, large) = by_size(&self.puts, &nested.puts);
        let twice = small.iter().any(|key| large.contains(key));
        if twice || self.deletes.any_in(&nested.puts) {
            return Err(StateError::DuplicateKey);
        }
        self.merge(nested);
        Ok(())
    }

    /// Adds the writes of `other`. Merges the smaller set into the larger, so that a key moves at most log n times.
    fn merge(&mut self, mut other: WriteSet<'a>) {
        if self.puts.len() < other.puts.len() {
            std::mem::swap(&mut self.puts, &mut other.puts);
        }
        self.puts.extend(other.puts);
        if self.deletes.len() < other.deletes.len() {
            std::mem::swap(&mut self.deletes, &mut other.deletes);
        }
        self.deletes.merge(other.deletes);
    }
}

fn by_size<'s, 'a>(
    a: &'s BTreeSet<&'a [u8]>,
    b: &'s BTreeSet<&'a [u8]>,
) -> (&'s BTreeSet<&'a [u8]>, &'s BTreeSet<&'a [u8]>) {
    if a.len() <= b.len() { (a, b) } else { (b, a) }
}

/// A set of keys, stored as single keys and disjoint half-open intervals.
#[derive(Default)]
struct KeyIntervalSet<'a> {
    points: BTreeSet<&'a [u8]>,
    /// Maps the start of each non-empty interval to its exclusive end.
    ranges: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> KeyIntervalSet<'a> {
    fn len(&self) -> usize {
        self.points.len() + self.ranges.len()
    }

    fn insert(&mut self, key: &'a [u8], range_end: &'a [u8]) {
        if range_end.is_empty() {
            self.points.insert(key);
        } else if key < range_end {
            self.insert_range(key, range_end);
        }
    }

    fn insert_range(&mut self, mut start: &'a [u8], mut end: &'a [u8]) {
        if let Some((&before, &its_end)) = self.ranges.range(..start).next_back()
            && its_end >= start
        {
            start = before;
            end = end.max(its_end);
        }
        while let Some((&after, &its_end)) = self.ranges.range(start..=end).next() {
            self.ranges.remove(after);
            end = end.max(its_end);
        }
        self.ranges.insert(start, end);
    }

    fn contains(&self, key: &[u8]) -> bool {
        let range = || self.ranges.range(..=key).next_back().is_some_and(|(_, &end)| key < end);
        self.points.contains(key) || range()
    }

    /// Whether any of `keys` is in the set; costs in proportion to the smaller of the two.
    fn any_in(&self, keys: &BTreeSet<&'a [u8]>) -> bool {
        if keys.len() <= self.len() {
            return keys.iter().any(|key| self.contains(key));
        }
        let in_range = |(&start, &end): (&&'a [u8], &&'a [u8])| keys.range(start..end).next().is_some();
        self.points.iter().any(|key| keys.contains(key)) || self.ranges.iter().any(in_range)
    }

    fn merge(&mut self, other: KeyIntervalSet<'a>) {
        self.points.extend(other.points);
        for (start, end) in other.ranges {
            self.insert_range(start, end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::prelude::*;
    use ringd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
    use std::collections::HashSet;

    fn bytes(text: &str) -> Bytes {
        Bytes::copy_from_slice(text.as_bytes())
    }

    fn put(key: &str) -> RequestOp {
        let put = PutRequest {
            key: bytes(key),
            ..Default::default()
        };
        RequestOp {
            request: Some(Request::RequestPut(put)),
        }
    }

    fn delete(key: &str, end: &str) -> RequestOp {
        let delete = DeleteRangeRequest {
            key: bytes(key),
            range_end: bytes(end),
            prev_kv: false,
        };
        RequestOp {
            request: Some(Request::RequestDeleteRange(delete)),
        }
    }

    fn txn(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        RequestOp {
            request: Some(Request::RequestTxn(TxnRequest {
                compare: vec![],
                success,
                failure,
            })),
        }
    }

    fn accepts(success: Vec<RequestOp>) -> bool {
        check_duplicate_keys(&TxnRequest {
            success,
            ..Default::default()
        })
        .is_ok()
    }

    #[test]
    fn puts_and_deletes_of_one_level() {
        assert!(accepts(vec![put("a"), put("b"), delete("c", "")]));
        assert!(!accepts(vec![put("a"), put("a")]));
        assert!(!accepts(vec![put("a"), delete("a", "")]));
        assert!(!accepts(vec![delete("a", "c"), put("b")]));
        assert!(accepts(vec![delete("a", "c"), put("c")]));
        assert!(accepts(vec![delete("a", "c"), delete("b", "d"), delete("b", "")]));
        assert!(
            accepts(vec![delete("a", "\0"), put("b")]),
            "an open-ended delete contains no key in this check"
        );
        assert!(accepts(vec![delete("c", "a"), put("b")]));
        let both = TxnRequest {
            success: vec![put("a")],
            failure: vec![put("a")],
            ..Default::default()
        };
        assert!(check_duplicate_keys(&both).is_ok());
        let failure = TxnRequest {
            failure: vec![put("a"), put("a")],
            ..Default::default()
        };
        assert_eq!(check_duplicate_keys(&failure), Err(StateError::DuplicateKey));
    }

    #[test]
    fn nested_levels() {
        assert!(
            accepts(vec![txn(vec![put("a")], vec![put("a")])]),
            "branches exclude each other"
        );
        assert!(!accepts(vec![txn(vec![put("a")], vec![]), put("a")]));
        assert!(!accepts(vec![txn(vec![put("a")], vec![]), txn(vec![], vec![put("a")])]));
        assert!(
            !accepts(vec![txn(vec![put("b")], vec![]), delete("a", "c")]),
            "this level's deletes come first"
        );
        assert!(
            accepts(vec![txn(vec![put("b")], vec![]), txn(vec![delete("a", "c")], vec![])]),
            "a later sibling's deletes do not conflict"
        );
        assert!(!accepts(vec![
            txn(vec![delete("a", "c")], vec![]),
            txn(vec![put("b")], vec![])
        ]));
        assert!(!accepts(vec![txn(vec![delete("a", "c")], vec![]), put("b")]));
        assert!(accepts(vec![txn(vec![put("b")], vec![delete("b", "")])]));
        assert!(!accepts(vec![txn(vec![txn(vec![put("x"), put("x")], vec![])], vec![])]));
    }

    type NaiveWrites = Result<(HashSet<Bytes>, Vec<(Bytes, Bytes)>), ()>;

    /// A naive implementation of the duplicate-key rule.
    fn naive(operations: &[RequestOp]) -> NaiveWrites {
        let holds = |deletes: &[(Bytes, Bytes)], key: &Bytes| {
            deletes.iter().any(|(start, end)| {
                if end.is_empty() {
                    start == key
                } else {
                    start <= key && key < end
                }
            })
        };
        let mut puts = HashSet::new();
        let mut deletes = Vec::new();
        for operation in operations {
            if let Some(Request::RequestDeleteRange(delete)) = &operation.request {
                deletes.push((delete.key.clone(), delete.range_end.clone()));
            }
        }
        for operation in operations {
            if let Some(Request::RequestTxn(nested)) = &operation.request {
                let (then_puts, then_deletes) = naive(&nested.success)?;
                let (else_puts, else_deletes) = naive(&nested.failure)?;
                for key in then_puts.iter().chain(&else_puts) {
                    if puts.contains(key) || holds(&deletes, key) {
                        return Err(());
                    }
                }
                puts.extend(then_puts.into_iter().chain(else_puts));
                deletes.extend(then_deletes.into_iter().chain(else_deletes));
            }
        }
        for operation in operations {
            if let Some(Request::RequestPut(put)) = &operation.request
                && (holds(&deletes, &put.key) || !puts.insert(put.key.clone()))
            {
                return Err(());
            }
        }
        Ok((puts, deletes))
    }

    fn operation() -> impl Strategy<Value = RequestOp> {
        let key = "[a-z]{1,2}";
        let leaf = prop_oneof![
            4 => key.prop_map(|key| put(&key)),
            1 => (key, prop_oneof![Just(String::new()), Just("\0".into()), key.prop_map(String::from)])
                .prop_map(|(key, end)| delete(&key, &end)),
        ];
        leaf.prop_recursive(4, 24, 4, |inner| {
            let list = || prop::collection::vec(inner.clone(), 0..4);
            (list(), list()).prop_map(|(success, failure)| txn(success, failure))
        })
    }

    proptest! {
        #[test]
        fn matches_naive_implementation(operations in prop::collection::vec(operation(), 0..6)) {
            prop_assert_eq!(accepts(operations.clone()), naive(&operations).is_ok());
        }
    }
}
