//! Applies a transaction in slices: evaluates its range compares, plans it, then executes the steps.

use crate::limits::{APPLY_BYTES_PER_COST, APPLY_SLICE_COST};
use crate::mvcc::revision::Revision;
use crate::mvcc::window::WindowView;
use crate::proto::etcdserverpb::{RangeRequest, TxnRequest};
use crate::state::State;
use crate::state::compare::RangeCompares;
use crate::state::error::StateError;
use crate::state::outcome::{OperationOutcome, RangeOutcome, TxnOutcome};
use crate::state::plan::Step;
use crate::state::range::RangeRun;
use crate::state::read::Records;
use crate::state::run::{Deletion, Writing};
use bytes::Bytes;
use std::collections::HashMap;

/// The remaining work of a transaction.
pub(crate) enum TxnRun {
    /// Nothing is written yet, and the checks may still reject the transaction.
    Compare {
        request: Box<TxnRequest>,
        comparing: RangeCompares,
        records: CompareRecords,
    },
    /// The transaction can no longer fail.
    Execute(Executing),
}

/// The records that the compares and the plan need, held until planning is done.
pub(crate) struct CompareRecords {
    pub window: WindowView,
    /// The records that are not in the window.
    pub fetched: HashMap<Revision, Bytes>,
}

impl Records for CompareRecords {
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

/// A plan being executed.
pub(crate) struct Executing {
    steps: std::vec::IntoIter<Step>,
    /// The (nested) transactions that are not finished, outermost first.
    open: Vec<TxnOutcome>,
    current: Option<ActiveStep>,
}

/// A step that takes several slices.
enum ActiveStep {
    Deletion(Deletion),
    Range(Box<RangeRun>),
}

impl TxnRun {
    /// Starts with the range compares.
    pub fn compare(request: TxnRequest, records: CompareRecords) -> TxnRun {
        let request = Box::new(request);
        let comparing = RangeCompares::new(&request);
        TxnRun::Compare {
            request,
            comparing,
            records,
        }
    }

    /// Starts with the execution of a plan.
    pub fn execute(steps: Vec<Step>) -> TxnRun {
        TxnRun::Execute(Executing {
            steps: steps.into_iter(),
            open: Vec::new(),
            current: None,
        })
    }
}

impl State {
    pub(crate) fn run_txn(
        &mut self,
        writing: &mut Writing,
        run: &mut TxnRun,
        budget: &mut usize,
    ) -> Option<Result<TxnOutcome, StateError>> {
        if let TxnRun::Compare {
            request,
            comparing,
            records,
        } = run
        {
            while !comparing.step(self.keys(), self.revision, records) {
                *budget = budget.saturating_sub(comparing.cost());
                if *budget == 0 {
                    return None;
                }
            }
            match self.planner(records, comparing, |planner| planner.plan(request)) {
                Ok(steps) => *run = TxnRun::execute(steps),
                Err(error) => return Some(Err(error)),
            }
        }
        match run {
            TxnRun::Execute(executing) => self.run_steps(writing, executing, budget).map(Ok),
            TxnRun::Compare { .. } => None,
        }
    }

    fn run_steps(&mut self, writing: &mut Writing, run: &mut Executing, budget: &mut usize) -> Option<TxnOutcome> {
        loop {
            let outcome = match run.current.take() {
                Some(ActiveStep::Deletion(mut deletion)) => {
                    let Some(outcome) = self.run_deletion(writing, &mut deletion, budget) else {
                        run.current = Some(ActiveStep::Deletion(deletion));
                        return None;
                    };
                    OperationOutcome::Delete(outcome)
                }
                Some(ActiveStep::Range(mut range)) => {
                    while !range.step(self.keys()) {
                        *budget = budget.saturating_sub(APPLY_SLICE_COST);
                        if *budget == 0 {
                            run.current = Some(ActiveStep::Range(range));
                            return None;
                        }
                    }
                    OperationOutcome::Range(RangeOutcome::Evaluated(range))
                }
                None if *budget == 0 => return None,
                None => {
                    let step = run
                        .steps
                        .next()
                        .expect("a plan ends with the Leave of its outermost transaction");
                    match self.run_step(writing, step, &mut run.open, budget) {
                        StepResult::Operation(outcome) => outcome,
                        StepResult::Started(current) => {
                            run.current = Some(current);
                            continue;
                        }
                        StepResult::Entered => continue,
                        StepResult::Left(outcome) => return Some(outcome),
                    }
                }
            };
            let open = run.open.last_mut().expect("every operation is inside a transaction");
            open.operations.push(outcome);
        }
    }

    fn run_step(
        &mut self,
        writing: &mut Writing,
        step: Step,
        open: &mut Vec<TxnOutcome>,
        budget: &mut usize,
    ) -> StepResult {
        *budget -= 1;
        StepResult::Operation(match step {
            Step::Enter { succeeded } => {
                open.push(TxnOutcome {
                    revision: 0,
                    succeeded,
                    operations: Vec::new(),
                });
                return StepResult::Entered;
            }
            Step::Leave => {
                let left = open.pop().expect("every Leave has a matching Enter");
                if open.is_empty() {
                    return StepResult::Left(TxnOutcome {
                        revision: writing.revision(),
                        ..left
                    });
                }
                OperationOutcome::Txn(left)
            }
            Step::Delete(request) => {
                return StepResult::Started(ActiveStep::Deletion(Deletion::new(&request, writing.revision())));
            }
            Step::Range { request, writes_follow } => match begin_range(writing, &request, writes_follow) {
                Ok(outcome) => OperationOutcome::Range(outcome),
                Err(run) => return StepResult::Started(ActiveStep::Range(run)),
            },
            Step::Put { request, inherited } => {
                let before = self.window.appended_bytes();
                let outcome = self.run_put(writing, &request, inherited.as_ref());
                let bytes = self.window.appended_bytes() - before;
                *budget = budget.saturating_sub(bytes as usize / APPLY_BYTES_PER_COST);
                OperationOutcome::Put(outcome)
            }
            Step::Empty => OperationOutcome::Empty,
        })
    }
}

enum StepResult {
    Operation(OperationOutcome),
    Started(ActiveStep),
    Entered,
    Left(TxnOutcome),
}

/// A range sees the state at its position in the transaction. Between two writes no main revision identifies that
/// state, so such a range has to run now; its run is returned as `Err`.
fn begin_range(writing: &Writing, request: &RangeRequest, writes_follow: bool) -> Result<RangeOutcome, Box<RangeRun>> {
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
    Err(Box::new(RangeRun::resolved(request, revision, at_main)))
}
