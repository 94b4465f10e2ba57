//! Evaluates the compares of a transaction against the state before it.
//!
//! A single-key compare is one lookup. A range compare may visit every key of the store, so range compares are
//! evaluated first, in steps of bounded work ([`TxnRangeCompareEvaluator`]).

use crate::limits::{APPLY_SLICE_COST, INDEX_SLICE_ENTRIES};
use crate::mvcc::index::{KeyIndexReader, KeyVersionMetadata};
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::state::error::StateError;
use crate::state::read::{Records, for_each};
use bytes::Bytes;
use ringd_proto::etcdserverpb::{
    Compare, TxnRequest,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
};
use ringd_proto::interval::RangeEnd;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::ops::ControlFlow;

/// Evaluates all range compares of a transaction, including those of nested transactions in both branches, in steps of
/// bounded work at one revision.
#[derive(Clone, Debug, Default)]
pub struct TxnRangeCompareEvaluator {
    /// The compares left to evaluate; the next one is last.
    pending: Vec<PendingTxnRangeCompare>,
    /// Results, keyed by the compare's address, which is stable while the request lives.
    decided: HashMap<usize, bool>,
    /// The cost of the last `step` call, in units of the apply budget.
    cost: usize,
}

/// A transaction's compare over a key range, whose evaluation is in progress.
#[derive(Clone, Debug)]
struct PendingTxnRangeCompare {
    address: usize,
    compare: Compare,
    next: Bytes,
    /// The number of keys compared so far.
    seen: usize,
}

impl TxnRangeCompareEvaluator {
    /// Collects the range compares. `request` must outlive the planning of the transaction.
    pub fn new(request: &TxnRequest) -> TxnRangeCompareEvaluator {
        let mut comparing = TxnRangeCompareEvaluator::default();
        comparing.collect(request);
        comparing
    }

    fn collect(&mut self, request: &TxnRequest) {
        for compare in request.compare.iter().filter(|compare| is_sliced(compare)) {
            let next = compare.key.clone();
            let address = address(compare);
            self.pending.push(PendingTxnRangeCompare {
                address,
                compare: compare.clone(),
                next,
                seen: 0,
            });
        }
        for operation in request.success.iter().chain(&request.failure) {
            if let Some(Request::RequestTxn(nested)) = &operation.request {
                self.collect(nested);
            }
        }
    }

    /// Whether all range compares of the transaction are evaluated.
    pub fn is_done(&self) -> bool {
        self.pending.is_empty()
    }

    /// Does a bounded amount of work and returns true when all compares are evaluated. `records` must hold the result
    /// of [`needed_by_txn`](crate::state::plan::needed_by_txn). A compare that needs any other value is in a branch
    /// that is not taken, and is skipped.
    pub fn step(&mut self, keys: &impl KeyIndexReader, at_main: i64, records: &impl Records) -> bool {
        if let Some(current) = self.pending.last_mut() {
            let before = current.seen;
            let decided = current.step(keys, at_main, records);
            let is_last = !matches!(decided, Ok(None));
            self.cost = slice_cost(&current.compare, current.seen - before, is_last);
            if let Ok(Some(holds)) = decided {
                self.decided.insert(current.address, holds);
            }
            if is_last {
                self.pending.pop();
            }
        }
        self.is_done()
    }

    /// Records the result of a compare that the caller has evaluated, so that its values need not be held.
    pub fn decide(&mut self, compare: &Compare, holds: bool) {
        self.pending.retain(|pending| pending.address != address(compare));
        self.decided.insert(address(compare), holds);
    }

    /// The cost of the last `step` call, in units of the apply budget.
    pub(crate) fn cost(&self) -> usize {
        self.cost
    }

    /// The result of `compare`, if it has been evaluated.
    pub(crate) fn decided(&self, compare: &Compare) -> Option<bool> {
        self.decided.get(&address(compare)).copied()
    }
}

impl PendingTxnRangeCompare {
    /// Compares a bounded number of keys. Returns the compare's result once it is known.
    fn step(
        &mut self,
        keys: &impl KeyIndexReader,
        at_main: i64,
        records: &impl Records,
    ) -> Result<Option<bool>, StateError> {
        let mut holds = Ok(true);
        let (compare, seen) = (&self.compare, &mut self.seen);
        let end = RangeEnd::from_request(&compare.range_end);
        let resume = keys.range(&self.next, end, at_main, &mut |_, meta| {
            *seen += 1;
            holds = holds_for_key(compare, &meta, records);
            if holds == Ok(true) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        Ok(match resume {
            _ if !holds? => Some(false),
            None if self.seen == 0 => Some(holds_for_missing_key(&self.compare)),
            None => Some(true),
            Some(key) => {
                self.next = key.into();
                None
            }
        })
    }
}

/// The work budget that comparing `seen` keys consumes. Comparing a value costs as much as writing a key.
fn slice_cost(compare: &Compare, seen: usize, is_last: bool) -> usize {
    match (needs_values(compare), is_last) {
        (true, _) => seen.max(1),
        (false, true) => seen * APPLY_SLICE_COST / INDEX_SLICE_ENTRIES + 1,
        (false, false) => APPLY_SLICE_COST,
    }
}

/// Whether this is a range compare, which [`TxnRangeCompareEvaluator`] evaluates.
pub(crate) fn is_sliced(compare: &Compare) -> bool {
    !compare.range_end.is_empty()
}

fn address(compare: &Compare) -> usize {
    std::ptr::from_ref(compare) as usize
}

/// Whether the compare targets values, which the key index does not hold.
pub fn needs_values(compare: &Compare) -> bool {
    compare.target == CompareTarget::Value as i32
}

/// Whether `compare` holds at `at_main` for every key in its range or, if the range is empty, for a missing key.
pub(crate) fn holds(
    compare: &Compare,
    keys: &impl KeyIndexReader,
    at_main: i64,
    records: &impl Records,
) -> Result<bool, StateError> {
    let mut result = Ok(true);
    let mut empty = true;
    for_each(keys, &compare.key, &compare.range_end, at_main, |_, meta| {
        empty = false;
        result = holds_for_key(compare, &meta, records);
        if result == Ok(true) {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    if empty {
        return Ok(holds_for_missing_key(compare));
    }
    result
}

/// The result for a missing key: its numeric fields are 0, and every value compare is false.
fn holds_for_missing_key(compare: &Compare) -> bool {
    !needs_values(compare) && satisfies(compare, compare_number(compare, None))
}

fn holds_for_key(compare: &Compare, meta: &KeyVersionMetadata, records: &impl Records) -> Result<bool, StateError> {
    if !needs_values(compare) {
        return Ok(satisfies(compare, compare_number(compare, Some(meta))));
    }
    Ok(holds_for_value(compare, value_of(records, meta.revision)?))
}

/// Whether a compare that targets values holds for a key with this value.
pub fn holds_for_value(compare: &Compare, value: &[u8]) -> bool {
    satisfies(compare, value.cmp(wanted_value(compare)))
}

/// The value that the compare expects.
pub(crate) fn wanted_value(compare: &Compare) -> &[u8] {
    match &compare.target_union {
        Some(TargetUnion::Value(value)) => value,
        _ => b"",
    }
}

/// The value of the prefetched key-value at `revision`.
pub(crate) fn value_of(records: &impl Records, revision: Revision) -> Result<&[u8], StateError> {
    let record = records.record(revision).and_then(KeyValueView::decode);
    record
        .map(|record| record.value)
        .ok_or(StateError::MissingRecord(revision))
}

/// Compares the key's numeric field with the expected one, which is 0 if `target_union` does not match `target`.
fn compare_number(compare: &Compare, meta: Option<&KeyVersionMetadata>) -> Ordering {
    let of = |field: fn(&KeyVersionMetadata) -> i64| meta.map_or(0, field);
    let (actual, wanted) = match (CompareTarget::try_from(compare.target), &compare.target_union) {
        (Ok(CompareTarget::Version), union) => (
            of(|meta| meta.version),
            if let Some(TargetUnion::Version(wanted)) = union {
                *wanted
            } else {
                0
            },
        ),
        (Ok(CompareTarget::Create), union) => (
            of(|meta| meta.create_revision),
            if let Some(TargetUnion::CreateRevision(wanted)) = union {
                *wanted
            } else {
                0
            },
        ),
        (Ok(CompareTarget::Mod), union) => (
            of(|meta| meta.revision.main),
            if let Some(TargetUnion::ModRevision(wanted)) = union {
                *wanted
            } else {
                0
            },
        ),
        (Ok(CompareTarget::Lease), union) => (
            of(|meta| meta.lease),
            if let Some(TargetUnion::Lease(wanted)) = union {
                *wanted
            } else {
                0
            },
        ),
        // An unknown compare target counts as equal.
        (Ok(CompareTarget::Value) | Err(_), _) => (0, 0),
    };
    actual.cmp(&wanted)
}

fn satisfies(compare: &Compare, order: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        // A compare with an unknown operator always holds.
        Err(_) => true,
    }
}
