//! Evaluates all range compares of a transaction in one pass over the index.
//!
//! A nested transaction can have a hundred thousand range compares, each over the whole store, and no later entry is
//! applied until they are done. But they all see the same state. So one pass visits each key once, and keeps the set of
//! *open* compares: those whose range has begun and not ended, and for which every key so far has passed.
//!
//! The compares are sorted by target, operator and operand. Among those of one target and operator, a key then fails
//! either a prefix and a suffix, or one run in the middle, and finds them without looking at the others. The cost is
//! O((keys + compares) log compares) whichever branches are taken, and the pass skips the keys that nothing covers.

use super::{holds_for_missing_key, is_sliced, needs_values, operand_of, order_of, satisfies, value_of};
use crate::limits::{APPLY_BYTES_PER_COST, APPLY_SLICE_COST, APPLY_SLICE_RECORDS, INDEX_SLICE_ENTRIES};
use crate::mvcc::index::{KeyIndexReader, KeyVersionMetadata};
use crate::state::read::Records;
use bytes::Bytes;
use ringd_proto::etcdserverpb::compare::{CompareResult, CompareTarget};
use ringd_proto::etcdserverpb::{Compare, TxnRequest, request_op::Request};
use ringd_proto::interval::RangeEnd;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::ops::{ControlFlow, Range};

/// The range compares of a transaction, including nested ones, which are evaluated in steps at one revision.
#[derive(Debug, Default)]
pub struct TxnRangeCompareEvaluator {
    /// `None` once all are evaluated.
    pass: Option<Box<Pass>>,
    decided: Results,
    /// The key from which on the caller has not fetched the values yet.
    horizon: Option<Bytes>,
    /// The key at or after the horizon whose value the pass waits for.
    awaited: Option<Bytes>,
    /// The cost of the last `step` call, in units of the apply budget.
    cost: usize,
}

/// Results by the compare's address, which is stable while the request lives.
type Results = HashMap<usize, bool>;

fn address(compare: &Compare) -> usize {
    std::ptr::from_ref(compare) as usize
}

impl TxnRangeCompareEvaluator {
    /// Collects the range compares. `request` must outlive the planning of the transaction.
    pub fn new(request: &TxnRequest) -> TxnRangeCompareEvaluator {
        TxnRangeCompareEvaluator::of(request, is_sliced)
    }

    /// Like [`Self::new`], for a caller that evaluates the compares of values itself, and so need not hold them.
    pub fn without_values(request: &TxnRequest) -> TxnRangeCompareEvaluator {
        TxnRangeCompareEvaluator::of(request, |compare| is_sliced(compare) && !needs_values(compare))
    }

    fn of(request: &TxnRequest, is_wanted: fn(&Compare) -> bool) -> TxnRangeCompareEvaluator {
        let mut compares = Vec::new();
        collect(request, is_wanted, &mut compares);
        TxnRangeCompareEvaluator {
            pass: (!compares.is_empty()).then(|| Box::new(Pass::new(compares))),
            ..Default::default()
        }
    }

    /// Whether all range compares of the transaction are evaluated.
    pub fn is_done(&self) -> bool {
        self.pass.is_none()
    }

    /// Does a bounded amount of work and returns true when all compares are evaluated. `records` must hold the result
    /// of [`needed_by_txn`](crate::state::plan::needed_by_txn). A compare that needs any other value is in a branch
    /// that is not taken, and gets no result.
    pub fn step(&mut self, keys: &impl KeyIndexReader, at_main: i64, records: &impl Records) -> bool {
        let Some(pass) = &mut self.pass else { return true };
        let start = pass.next_start().expect("a complete pass is dropped");
        let end = pass.end.clone();
        let mut seen = 0;
        self.cost = 1;
        let resume = keys.range(&start, RangeEnd::from_request(&end), at_main, &mut |key, meta| {
            seen += 1;
            pass.advance(Some(key), &mut self.decided);
            if self.horizon.as_ref().is_some_and(|horizon| horizon[..] <= *key) && pass.compares_values() {
                self.awaited = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            self.cost += pass.check(&meta, records, &mut self.decided);
            if pass.has_open() && self.cost < APPLY_SLICE_RECORDS {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        self.cost += seen * pass.groups.len() * APPLY_SLICE_COST / INDEX_SLICE_ENTRIES;
        match self.awaited.clone().or(resume.map(Bytes::from)) {
            Some(key) => pass.resume = key,
            None => pass.advance(None, &mut self.decided),
        }
        self.pass.take_if(|pass| pass.next_start().is_none());
        self.is_done()
    }

    /// Announces that the following steps get only the values of the keys before `horizon`.
    pub(crate) fn set_horizon(&mut self, horizon: Option<Bytes>) {
        self.horizon = horizon;
        self.awaited = None;
    }

    /// The key at which the next batch of values must begin, once the pass cannot go on without it.
    pub(crate) fn awaited_key(&self) -> Option<&[u8]> {
        self.awaited.as_deref()
    }

    /// Records the result of a compare that the caller has evaluated.
    pub fn decide(&mut self, compare: &Compare, holds: bool) {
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

fn collect<'a>(request: &'a TxnRequest, is_wanted: fn(&Compare) -> bool, found: &mut Vec<&'a Compare>) {
    found.extend(request.compare.iter().filter(|compare| is_wanted(compare)));
    for operation in request.success.iter().chain(&request.failure) {
        if let Some(Request::RequestTxn(nested)) = &operation.request {
            collect(nested, is_wanted, found);
        }
    }
}

/// The pass over the index. It refers to compares by their position in `compares`.
#[derive(Debug)]
struct Pass {
    /// Each compare, with its address in the request.
    compares: Vec<(Compare, usize)>,
    groups: Vec<Group>,
    /// The compares whose range has not begun, and those whose range has not ended. The next of each is last.
    starts: Vec<usize>,
    ends: Vec<usize>,
    resume: Bytes,
    /// The `range_end` that reaches furthest.
    end: Bytes,
}

/// The compares of one target and one operator.
#[derive(Debug)]
struct Group {
    positions: Range<usize>,
    open: BTreeSet<usize>,
}

/// All unknown targets behave alike, and so do all unknown operators. That bounds the number of groups.
fn group_of(compare: &Compare) -> (Option<CompareTarget>, Option<CompareResult>) {
    (compare.target.try_into().ok(), compare.result.try_into().ok())
}

/// The end of a compare's range, in a form in which an unbounded one sorts last.
fn end_of(compare: &Compare) -> (bool, &[u8]) {
    (
        RangeEnd::from_request(&compare.range_end) == RangeEnd::Unbounded,
        &compare.range_end,
    )
}

impl Pass {
    fn new(mut compares: Vec<&Compare>) -> Pass {
        compares.sort_unstable_by_key(|compare| (group_of(compare), operand_of(compare)));
        let mut groups: Vec<Group> = Vec::new();
        for alike in compares.chunk_by(|left, right| group_of(left) == group_of(right)) {
            let start = groups.last().map_or(0, |group| group.positions.end);
            groups.push(Group {
                positions: start..start + alike.len(),
                open: BTreeSet::new(),
            });
        }
        let mut starts = Vec::from_iter(0..compares.len());
        let mut ends = starts.clone();
        starts.sort_unstable_by_key(|&at| Reverse(&compares[at].key));
        ends.sort_unstable_by_key(|&at| Reverse(end_of(compares[at])));
        Pass {
            end: compares[ends[0]].range_end.clone(),
            compares: Vec::from_iter(compares.into_iter().map(|compare| (compare.clone(), address(compare)))),
            groups,
            starts,
            ends,
            resume: Bytes::new(),
        }
    }

    fn has_open(&self) -> bool {
        self.groups.iter().any(|group| !group.open.is_empty())
    }

    fn compares_values(&self) -> bool {
        let mut open = self.groups.iter().filter_map(|group| group.open.first());
        open.any(|&at| needs_values(&self.compares[at].0))
    }

    /// The next key that can matter; `None` if the pass is complete.
    fn next_start(&self) -> Option<Bytes> {
        if self.has_open() {
            return Some(self.resume.clone());
        }
        Some((&self.compares[*self.starts.last()?].0.key).max(&self.resume).clone())
    }

    /// Opens the compares whose first key is `key`, and ends those that lie before it. `None` follows all keys.
    fn advance(&mut self, key: Option<&[u8]>, decided: &mut Results) {
        let Pass { compares, groups, .. } = self;
        let has_begun = |at: &mut usize| key.is_none_or(|key| compares[*at].0.key[..] <= *key);
        let has_ended = |at: usize| key.is_none_or(|key| end_of(&compares[at].0) <= (false, key));
        let group_at = |groups: &[Group], at| groups.partition_point(|group| group.positions.end <= at);
        while let Some(at) = self.ends.pop_if(|at| has_ended(*at)) {
            let group = group_at(groups, at);
            if groups[group].open.remove(&at) {
                decided.insert(compares[at].1, true);
            }
        }
        while let Some(at) = self.starts.pop_if(has_begun) {
            if has_ended(at) {
                decided.insert(compares[at].1, holds_for_missing_key(&compares[at].0));
            } else {
                let group = group_at(groups, at);
                groups[group].open.insert(at);
            }
        }
    }

    /// Ends the open compares that a key fails. Returns the cost of comparing its value.
    fn check(&mut self, meta: &KeyVersionMetadata, records: &impl Records, decided: &mut Results) -> usize {
        let compares = &self.compares;
        let mut cost = 0;
        for Group { positions, open } in self.groups.iter_mut().filter(|group| !group.open.is_empty()) {
            let group = &compares[positions.clone()];
            let mut value = &[][..];
            if needs_values(&group[0].0) {
                let Ok(found) = value_of(records, meta.revision) else {
                    open.clear();
                    continue;
                };
                value = found;
                cost += 1 + value.len() / APPLY_BYTES_PER_COST;
            }
            let order = |compare: &Compare| order_of(compare, Some(meta), value);
            let fails = |at: &&usize| !satisfies(&compares[**at].0, order(&compares[**at].0));
            let mut from = positions.start;
            if group[0].0.result == CompareResult::NotEqual as i32 {
                from += group.partition_point(|(compare, _)| order(compare).is_gt());
            }
            while let Some(&at) = (open.range(from..).next().filter(fails)).or_else(|| open.last().filter(fails)) {
                open.remove(&at);
                decided.insert(compares[at].1, false);
            }
        }
        cost
    }
}
