//! Plans a transaction before any of it is executed.
//!
//! All compares, including nested ones, and all checks that can reject the transaction see the state before it.
//! Planning flattens the request tree into the steps of the branches taken, and executing those steps cannot fail.
//! `proto::depth` has bounded the nesting, and with it the recursion.

use crate::mvcc::index::{KeyIndexReader, KeyVersionMetadata, NEWEST};
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::state::compare::{self, TxnRangeCompareEvaluator};
use crate::state::error::StateError;
use crate::state::range::{RangeEvaluator, ReadableRevisions};
use crate::state::read::{NoPrefetchedValues, Records, for_each};
use bytes::Bytes;
use ringd_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request,
};
use ringd_proto::interval::RangeEnd;
use std::ops::ControlFlow;

/// One step of a transaction whose compares are decided and whose branches are chosen. The requests are boxed, because
/// a nested transaction of four bytes takes two steps.
pub(crate) enum TxnStep {
    /// Begins a (nested) transaction; its operations follow, up to the matching `Leave` step.
    Enter {
        succeeded: bool,
    },
    Leave,
    Range {
        request: Box<RangeRequest>,
        /// Whether a later step of the transaction may write.
        writes_follow: bool,
    },
    Put {
        request: Box<PutRequest>,
        inherited: Option<Box<InheritedPutFields>>,
    },
    Delete(Box<DeleteRangeRequest>),
    Empty,
}

/// The parts of the previous key-value that a put with `ignore_value` or `ignore_lease` inherits.
pub(crate) struct InheritedPutFields {
    pub meta: KeyVersionMetadata,
    /// The key's previous value; empty unless `ignore_value` is set. Shares the previous key-value's memory, since a
    /// transaction may inherit many large values.
    pub value: Bytes,
}

/// The value that a put writes.
pub(crate) fn value_of<'a>(request: &'a PutRequest, inherited: Option<&'a InheritedPutFields>) -> &'a Bytes {
    match inherited {
        Some(inherited) if request.ignore_value => &inherited.value,
        _ => &request.value,
    }
}

/// The store state against which a transaction's compares and checks are evaluated.
pub(crate) struct TxnPlanner<'a, K, R> {
    pub keys: &'a K,
    pub readable: ReadableRevisions,
    pub lease_exists: &'a dyn Fn(i64) -> bool,
    pub records: &'a R,
    /// The results of the range compares.
    pub comparing: &'a TxnRangeCompareEvaluator,
}

impl<K: KeyIndexReader, R: Records> TxnPlanner<'_, K, R> {
    /// Returns the steps of the transaction, or the error that rejects it.
    pub(super) fn plan(&self, request: &TxnRequest) -> Result<Vec<TxnStep>, StateError> {
        let mut steps = Vec::with_capacity(2 + request.success.len().max(request.failure.len()));
        self.plan_level(request, &mut steps)?;
        let mut follow = false;
        for step in steps.iter_mut().rev() {
            match step {
                TxnStep::Range { writes_follow, .. } => *writes_follow = follow,
                TxnStep::Put { .. } | TxnStep::Delete(_) => follow = true,
                TxnStep::Enter { .. } | TxnStep::Leave | TxnStep::Empty => {}
            }
        }
        Ok(steps)
    }

    /// The put of a transaction whose compares hold and whose success branch is that one put, as in nearly every
    /// Kubernetes write. Such a transaction needs no plan.
    pub(super) fn guarded_put<'t>(&self, request: &'t TxnRequest) -> Result<Option<&'t PutRequest>, StateError> {
        match &request.success[..] {
            [only] if let Some(Request::RequestPut(put)) = &only.request => {
                Ok(self.compares_hold(request)?.then_some(put))
            }
            _ => Ok(None),
        }
    }

    fn plan_level(&self, request: &TxnRequest, steps: &mut Vec<TxnStep>) -> Result<(), StateError> {
        let succeeded = self.compares_hold(request)?;
        steps.push(TxnStep::Enter { succeeded });
        for operation in if succeeded { &request.success } else { &request.failure } {
            self.plan_operation(operation, steps)?;
        }
        steps.push(TxnStep::Leave);
        Ok(())
    }

    fn compares_hold(&self, request: &TxnRequest) -> Result<bool, StateError> {
        for compare in &request.compare {
            let holds = match self.comparing.decided(compare) {
                Some(holds) => holds,
                None => compare::holds(compare, self.keys, self.readable.revision, self.records)?,
            };
            if !holds {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn plan_operation(&self, operation: &RequestOp, steps: &mut Vec<TxnStep>) -> Result<(), StateError> {
        let step = match &operation.request {
            Some(Request::RequestRange(range)) => {
                self.check_range(range)?;
                TxnStep::Range {
                    request: Box::new(range.clone()),
                    writes_follow: false,
                }
            }
            Some(Request::RequestPut(put)) => TxnStep::Put {
                inherited: self.check_put(put)?.map(Box::new),
                request: Box::new(put.clone()),
            },
            Some(Request::RequestDeleteRange(delete)) => TxnStep::Delete(Box::new(delete.clone())),
            Some(Request::RequestTxn(nested)) => return self.plan_level(nested, steps),
            None => TxnStep::Empty,
        };
        steps.push(step);
        Ok(())
    }

    /// Checks a range's revision. Unlike in [`ReadableRevisions::resolve`], a negative revision is compared with the
    /// compact revision.
    fn check_range(&self, request: &RangeRequest) -> Result<(), StateError> {
        match request.revision {
            0 => Ok(()),
            revision if revision > self.readable.revision => Err(StateError::FutureRevision),
            revision if revision < self.readable.compact_revision => Err(StateError::Compacted),
            _ => Ok(()),
        }
    }

    /// Checks a put and returns the fields that it inherits from the previous key-value.
    pub(super) fn check_put(&self, request: &PutRequest) -> Result<Option<InheritedPutFields>, StateError> {
        if request.lease != 0 && !(self.lease_exists)(request.lease) {
            return Err(StateError::LeaseNotFound);
        }
        if !request.ignore_value && !request.ignore_lease {
            return Ok(None);
        }
        let meta = self.keys.get(&request.key, NEWEST).ok_or(StateError::KeyNotFound)?;
        let value = if request.ignore_value {
            let missing = StateError::MissingRecord(meta.revision);
            let record = self.records.owned_record(meta.revision).ok_or(missing.clone())?;
            let value = KeyValueView::decode(&record).ok_or(missing)?.value;
            record.slice_ref(value)
        } else {
            Bytes::new()
        };
        Ok(Some(InheritedPutFields { meta, value }))
    }
}

/// Whether any branch of the transaction compares or keeps a stored value.
pub(crate) fn reads_values(request: &TxnRequest) -> bool {
    let reads = |operation: &RequestOp| match &operation.request {
        Some(Request::RequestPut(put)) => put.ignore_value,
        Some(Request::RequestTxn(nested)) => reads_values(nested),
        _ => false,
    };
    request.compare.iter().any(compare::needs_values) || request.success.iter().chain(&request.failure).any(reads)
}

/// The operations of the branches that the transaction may take, as far as lookups of single keys in the index tell.
pub(super) fn possible_operations<'a, K: KeyIndexReader>(
    request: &'a TxnRequest,
    keys: &K,
    at_main: i64,
) -> impl Iterator<Item = &'a Request> + use<'a, K> {
    let mut may_succeed = true;
    let mut may_fail = false;
    for compare in &request.compare {
        let holds = (!compare::is_sliced(compare)).then(|| compare::holds(compare, keys, at_main, &NoPrefetchedValues));
        may_succeed &= holds != Some(Ok(false));
        may_fail |= holds != Some(Ok(true));
    }
    let success = request.success.iter().filter(move |_| may_succeed);
    let failure = request.failure.iter().filter(move |_| may_fail);
    success
        .chain(failure)
        .filter_map(|operation| operation.request.as_ref())
}

/// The revisions whose values the transaction may need, without duplicates: a superset of those that
/// [`TxnPlanner::plan`] reads. `at_main` is the newest revision.
pub fn needed_by_txn(request: &TxnRequest, keys: &impl KeyIndexReader, at_main: i64) -> Vec<Revision> {
    needed_batch(request, keys, at_main, b"", usize::MAX).revisions
}

/// A part of [`needed_by_txn`]. It has all the values of single keys, and those of ranges up to its `horizon`.
pub(crate) struct NeededBatch {
    pub revisions: Vec<Revision>,
    /// The first key of the next batch, if there is one.
    pub horizon: Option<Bytes>,
}

/// The batch with the next `count` values that range compares need, from the key `from` on.
pub(crate) fn needed_batch(
    request: &TxnRequest,
    keys: &impl KeyIndexReader,
    at_main: i64,
    from: &[u8],
    count: usize,
) -> NeededBatch {
    let mut needed = KeyValuesNeededByTxn::default();
    collect_needed(request, keys, at_main, &mut needed);
    let mut revisions = needed.revisions;
    let full = revisions.len().saturating_add(count.max(1));
    let mut horizon = None;
    for (start, end) in union(needed.intervals) {
        let start = start.max(from);
        if horizon.is_some() || !end.contains(start, start) {
            continue;
        }
        for_each(keys, start, end.to_request(), at_main, |key, meta| {
            if revisions.len() == full {
                horizon = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            revisions.push(meta.revision);
            ControlFlow::Continue(())
        });
    }
    revisions.sort_unstable();
    revisions.dedup();
    NeededBatch { revisions, horizon }
}

/// The stored key-values whose values a transaction needs.
#[derive(Default)]
struct KeyValuesNeededByTxn<'a> {
    revisions: Vec<Revision>,
    /// Key ranges whose current values are all needed. They are merged first, because many compares may overlap.
    intervals: Vec<KeyInterval<'a>>,
}

pub(super) type KeyInterval<'a> = (&'a [u8], RangeEnd<'a>);

/// Merges intervals into disjoint ones that cover the same keys. An overlap would let a batch end where it began.
pub(super) fn union(mut intervals: Vec<KeyInterval<'_>>) -> Vec<KeyInterval<'_>> {
    intervals.sort_unstable_by_key(|(start, _)| *start);
    let mut disjoint: Vec<KeyInterval<'_>> = Vec::new();
    for (start, end) in intervals {
        match (disjoint.last_mut(), end) {
            (Some((_, RangeEnd::Unbounded)), _) => break,
            (Some((_, RangeEnd::Before(last))), RangeEnd::Before(end)) if start <= *last => *last = end.max(*last),
            (Some((first, last)), RangeEnd::Unbounded) if last.contains(first, start) => *last = RangeEnd::Unbounded,
            _ => disjoint.push((start, end)),
        }
    }
    disjoint
}

fn collect_needed<'a>(
    request: &'a TxnRequest,
    keys: &impl KeyIndexReader,
    at_main: i64,
    needed: &mut KeyValuesNeededByTxn<'a>,
) {
    for compare in request.compare.iter().filter(|compare| compare::needs_values(compare)) {
        match RangeEnd::from_request(&compare.range_end) {
            RangeEnd::Single => needed
                .revisions
                .extend(keys.get(&compare.key, at_main).map(|meta| meta.revision)),
            RangeEnd::Before(end) if end <= &compare.key[..] => {}
            end => needed.intervals.push((&compare.key, end)),
        }
    }
    for operation in possible_operations(request, keys, at_main) {
        match operation {
            Request::RequestPut(put) => needed.revisions.extend(needed_by_put(put, keys)),
            Request::RequestTxn(nested) => collect_needed(nested, keys, at_main, needed),
            _ => {}
        }
    }
}

/// The revision whose value a put with `ignore_value` inherits.
pub(crate) fn needed_by_put(request: &PutRequest, keys: &impl KeyIndexReader) -> Option<Revision> {
    let meta = if request.ignore_value {
        keys.get(&request.key, NEWEST)
    } else {
        None
    };
    meta.map(|meta| meta.revision)
}

/// A read-only transaction whose compares are decided: the range requests of the branch taken, to be run one by one.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadTxn {
    /// The revision in the response header.
    pub revision: i64,
    /// Whether the compares held, so that the success branch was taken.
    pub succeeded: bool,
    /// The range requests in the transaction's chosen branch, ready to be evaluated.
    pub ranges: Vec<RangeEvaluator>,
}

/// Plans a read-only transaction whose range compares are already evaluated. `comparing` must have been created from
/// this same `request` and stepped to completion at the view's revision.
pub fn decide_compared(
    request: &TxnRequest,
    comparing: &TxnRangeCompareEvaluator,
    keys: &impl KeyIndexReader,
    readable: ReadableRevisions,
    records: &impl Records,
) -> Result<ReadTxn, StateError> {
    let planner = TxnPlanner {
        keys,
        readable,
        lease_exists: &|_| false,
        records,
        comparing,
    };
    let mut decided = ReadTxn {
        revision: readable.revision,
        succeeded: false,
        ranges: Vec::new(),
    };
    for step in planner.plan(request)? {
        match step {
            TxnStep::Enter { succeeded } => decided.succeeded = succeeded,
            TxnStep::Range { request, .. } => decided.ranges.push(RangeEvaluator::new(&request, readable)?),
            TxnStep::Leave | TxnStep::Empty | TxnStep::Put { .. } | TxnStep::Delete(_) => {}
        }
    }
    Ok(decided)
}
