//! Applies a transaction with bounded work per call: evaluates its range compares, picks the branches, executes them.

use crate::limits::{APPLY_BYTES_PER_COST, APPLY_SLICE_COST, INDEX_SLICE_ENTRIES, TXN_VISITED_KEYS_MAX};
use crate::mvcc::revision::Revision;
use crate::mvcc::window::EventWindowSnapshot;
use crate::state::State;
use crate::state::compare::TxnRangeCompareEvaluator;
use crate::state::error::StateError;
use crate::state::outcome::{RangeOutcome, TxnOperationOutcome, TxnOutcome};
use crate::state::plan::{TxnStep, needed_batch};
use crate::state::range::{RangeEvaluator, RangeResultKey};
use crate::state::read::Records;
use crate::state::run::{RunningDeleteRange, WriteRevisionTracker};
use bytes::Bytes;
use ringd_proto::etcdserverpb::{RangeRequest, TxnRequest};
use smallvec::SmallVec;
use std::collections::HashMap;

/// The remaining work of a transaction.
pub(crate) enum PendingTxn {
    /// The transaction's compares are being evaluated. Nothing is written yet, and it may still be rejected.
    Compare {
        request: Box<TxnRequest>,
        comparing: TxnRangeCompareEvaluator,
        records: TxnCompareKeyValues,
    },
    /// The transaction passed all checks and can no longer fail; its operations are being executed.
    Execute(TxnExecution),
}

/// The stored key-values that a transaction's compares and checks need, held until its branches are chosen.
pub(crate) struct TxnCompareKeyValues {
    window: EventWindowSnapshot,
    /// The records that were fetched because they are not in the in-memory event window.
    fetched: HashMap<Revision, Bytes>,
    /// The records of the current batch that remain to be fetched.
    missing: Vec<Revision>,
}

impl Records for TxnCompareKeyValues {
    fn record(&self, revision: Revision) -> Option<&[u8]> {
        match self.window.get(revision) {
            Some(record) => Some(record.stored()),
            None => self.fetched.record(revision),
        }
    }

    fn owned_record(&self, revision: Revision) -> Option<Bytes> {
        self.window
            .stored_bytes(revision)
            .or_else(|| self.fetched.owned_record(revision))
    }
}

/// The state of executing a transaction's planned steps.
pub(crate) struct TxnExecution {
    steps: std::vec::IntoIter<TxnStep>,
    /// The (nested) transactions that are not finished, outermost first.
    open: OpenTxns,
    current: Option<RunningTxnOperation>,
    /// The keys that the ranges between writes have visited, and the memory of those that they have kept.
    visited_keys: usize,
    held_bytes: usize,
}

type OpenTxns = SmallVec<TxnOutcome, 1>;

/// A transaction's operation that is in progress across several apply calls.
enum RunningTxnOperation {
    Deletion(RunningDeleteRange),
    Range(Box<RangeEvaluator>),
}

impl PendingTxn {
    /// The records that must be supplied before the transaction can go on.
    pub(crate) fn missing(&self) -> &[Revision] {
        match self {
            PendingTxn::Compare { records, .. } => &records.missing,
            PendingTxn::Execute(_) => &[],
        }
    }

    /// Takes those of the missing records that `fetched` has.
    pub(crate) fn supply(&mut self, fetched: &impl Records) {
        let PendingTxn::Compare { records, .. } = self else {
            return;
        };
        records.fetched.reserve(records.missing.len());
        records.missing.retain(|&revision| {
            let Some(record) = fetched.owned_record(revision) else {
                return true;
            };
            records.fetched.insert(revision, record);
            false
        });
    }

    /// Starts applying a transaction whose branches are already chosen, by executing `steps`.
    pub(crate) fn execute(steps: Vec<TxnStep>) -> PendingTxn {
        PendingTxn::Execute(TxnExecution {
            steps: steps.into_iter(),
            open: OpenTxns::new(),
            current: None,
            visited_keys: 0,
            held_bytes: 0,
        })
    }
}

impl State {
    /// Starts applying a transaction by evaluating its range compares.
    pub(crate) fn begin_compares(&mut self, request: &TxnRequest) -> PendingTxn {
        let request = Box::new(request.clone());
        let mut comparing = TxnRangeCompareEvaluator::new(&request);
        let records = self.next_values(&request, &mut comparing);
        PendingTxn::Compare {
            request,
            comparing,
            records,
        }
    }

    /// Lists the next batch of values. They come in batches because a range compare can need all of the store's.
    fn next_values(&mut self, request: &TxnRequest, comparing: &mut TxnRangeCompareEvaluator) -> TxnCompareKeyValues {
        let from = comparing.awaited_key().unwrap_or_default();
        let batch = needed_batch(request, self.keys(), self.revision, from, self.limits.compared_values);
        comparing.set_horizon(batch.horizon);
        self.spent_work += batch.revisions.len();
        let window = self.window.view();
        let mut missing = batch.revisions;
        missing.retain(|revision| window.get(*revision).is_none());
        TxnCompareKeyValues {
            window,
            fetched: HashMap::new(),
            missing,
        }
    }

    pub(crate) fn run_txn(
        &mut self,
        writing: &mut WriteRevisionTracker,
        run: &mut PendingTxn,
        budget: &mut usize,
    ) -> Option<Result<TxnOutcome, StateError>> {
        if let PendingTxn::Compare {
            request,
            comparing,
            records,
        } = run
        {
            while !comparing.is_done() {
                if comparing.awaited_key().is_some() {
                    *records = self.next_values(request, comparing);
                }
                if *budget == 0 || !records.missing.is_empty() {
                    return None;
                }
                comparing.step(self.keys(), self.revision, records);
                *budget = budget.saturating_sub(comparing.cost());
            }
            let steps = self.planner(records, comparing, |planner| planner.plan(request));
            match steps.and_then(|steps| self.admit_steps(steps)) {
                Ok(steps) => *run = PendingTxn::execute(steps),
                Err(error) => return Some(Err(error)),
            }
        }
        match run {
            PendingTxn::Execute(executing) => self.run_steps(writing, executing, budget).map(Ok),
            PendingTxn::Compare { .. } => None,
        }
    }

    fn run_steps(
        &mut self,
        writing: &mut WriteRevisionTracker,
        run: &mut TxnExecution,
        budget: &mut usize,
    ) -> Option<TxnOutcome> {
        loop {
            let outcome = match run.current.take() {
                Some(RunningTxnOperation::Deletion(mut deletion)) => {
                    let Some(outcome) = self.run_deletion(writing, &mut deletion, budget) else {
                        run.current = Some(RunningTxnOperation::Deletion(deletion));
                        return None;
                    };
                    TxnOperationOutcome::Delete(outcome)
                }
                Some(RunningTxnOperation::Range(range)) => {
                    TxnOperationOutcome::Range(self.run_range(writing, run, range, budget)?)
                }
                None if *budget == 0 => return None,
                None => {
                    let step = run
                        .steps
                        .next()
                        .expect("a plan ends with the Leave of its outermost transaction");
                    match self.run_step(writing, step, &mut run.open, budget) {
                        TxnStepResult::Operation(outcome) => outcome,
                        TxnStepResult::Started(current) => {
                            run.current = Some(current);
                            continue;
                        }
                        TxnStepResult::Entered => continue,
                        TxnStepResult::Left(outcome) => return Some(outcome),
                    }
                }
            };
            let open = run.open.last_mut().expect("every operation is inside a transaction");
            open.operations.push(outcome);
        }
    }

    /// Continues a range between two writes. The proposer has checked its cost, but the store may have grown since,
    /// even by this transaction. Far beyond the limits, the response is given up, and the writes go on.
    fn run_range(
        &self,
        writing: &mut WriteRevisionTracker,
        run: &mut TxnExecution,
        mut range: Box<RangeEvaluator>,
        budget: &mut usize,
    ) -> Option<RangeOutcome> {
        while *budget > 0 {
            let visited_before = range.visited();
            let rows_before = range.rows().len();
            let is_done = range.step(self.keys());
            let visited = if is_done {
                range.visited() - visited_before
            } else {
                INDEX_SLICE_ENTRIES
            };
            *budget = budget.saturating_sub(visited * APPLY_SLICE_COST / INDEX_SLICE_ENTRIES);
            run.visited_keys += range.visited() - visited_before;
            run.held_bytes += range.rows()[rows_before..]
                .iter()
                .map(RangeResultKey::size)
                .sum::<usize>();
            if run.visited_keys > 2 * TXN_VISITED_KEYS_MAX || run.held_bytes > self.limits.held_bytes {
                writing.wants_response = false;
                return Some(RangeOutcome::Skipped);
            }
            if is_done {
                return Some(RangeOutcome::Evaluated(range));
            }
        }
        run.current = Some(RunningTxnOperation::Range(range));
        None
    }

    fn run_step(
        &mut self,
        writing: &mut WriteRevisionTracker,
        step: TxnStep,
        open: &mut OpenTxns,
        budget: &mut usize,
    ) -> TxnStepResult {
        *budget -= 1;
        TxnStepResult::Operation(match step {
            TxnStep::Enter { succeeded } => {
                open.push(TxnOutcome {
                    revision: 0,
                    succeeded,
                    operations: SmallVec::new(),
                });
                return TxnStepResult::Entered;
            }
            TxnStep::Leave => {
                let left = open.pop().expect("every Leave has a matching Enter");
                if open.is_empty() {
                    return TxnStepResult::Left(TxnOutcome {
                        revision: writing.revision(),
                        ..left
                    });
                }
                TxnOperationOutcome::Txn(Box::new(left))
            }
            TxnStep::Delete(request) => {
                return TxnStepResult::Started(RunningTxnOperation::Deletion(RunningDeleteRange::new(
                    &request,
                    writing.revision(),
                )));
            }
            TxnStep::Range { request, writes_follow } => match begin_range(writing, &request, writes_follow) {
                Ok(outcome) => TxnOperationOutcome::Range(outcome),
                Err(run) => return TxnStepResult::Started(RunningTxnOperation::Range(run)),
            },
            TxnStep::Put { request, inherited } => {
                let before = self.window.appended_bytes();
                let outcome = self.run_put(writing, &request, inherited.as_deref());
                let bytes = self.window.appended_bytes() - before;
                *budget = budget.saturating_sub(bytes as usize / APPLY_BYTES_PER_COST);
                TxnOperationOutcome::Put(outcome)
            }
            TxnStep::Empty => TxnOperationOutcome::Empty,
        })
    }
}

enum TxnStepResult {
    Operation(TxnOperationOutcome),
    Started(RunningTxnOperation),
    Entered,
    Left(TxnOutcome),
}

/// A range request sees the state at its position in the transaction. Between two writes no main revision identifies
/// that state, so such a range must be evaluated now; the started evaluation is returned as `Err`.
fn begin_range(
    writing: &WriteRevisionTracker,
    request: &RangeRequest,
    writes_follow: bool,
) -> Result<RangeOutcome, Box<RangeEvaluator>> {
    if !writing.wants_response {
        return Ok(RangeOutcome::Skipped);
    }
    let revision = writing.revision();
    let at_main = if request.revision > 0 {
        request.revision
    } else {
        revision
    };
    if at_main <= writing.begin || !writes_follow {
        return Ok(RangeOutcome::Deferred { revision, at_main });
    }
    Err(Box::new(RangeEvaluator::resolved(request, revision, at_main)))
}
