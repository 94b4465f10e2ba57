//! Slow reads that race with compactions: ranges that a pending transaction response still has to evaluate, and Range
//! requests that are read over several loop iterations. Both must return the state at their revision.

use super::load::range_request;
use super::model::ReferenceKvStore;
use super::observe::published;
use super::report::InjectedBug;
use ringd_disk::medium::SeededRng;
use ringd_log_core::core::LogCore;
use ringd_proto::etcdserverpb::RangeRequest;
use ringd_state_machine::mvcc::readers::{ActiveReadRevisions, CompactionGuard};
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::outcome::{ApplyResponse, Outcome, RangeOutcome, TxnOperationOutcome};
use ringd_state_machine::state::range::RangeEvaluator;

/// The maximum number of concurrent range reads that span several loop iterations.
const REGISTERED_MAX: usize = 3;
/// On average, a range read in progress advances once in this many loop iterations.
const ITERATIONS_PER_STEP: u64 = 12;

/// How a read protects its revision from compaction.
enum RevisionPin {
    RevisionHold(#[expect(dead_code, reason = "held for its destructor")] CompactionGuard),
    Registered,
    Nothing,
}

/// A range read in progress, and its expected result.
struct PendingRangeRead {
    run: RangeEvaluator,
    expected: Vec<Revision>,
    pin: RevisionPin,
}

/// The range reads in progress on a simulated member.
pub struct InProgressRangeReads {
    canary: InjectedBug,
    random: SeededRng,
    readers: ActiveReadRevisions,
    reads: Vec<PendingRangeRead>,
}

impl InProgressRangeReads {
    pub fn new(canary: InjectedBug, seed: u64, readers: ActiveReadRevisions) -> InProgressRangeReads {
        InProgressRangeReads {
            canary,
            random: SeededRng::new(seed),
            readers,
            reads: Vec::new(),
        }
    }

    /// Drops all range reads in progress, as a process exit does.
    pub fn forget(&mut self) {
        self.reads.clear();
        self.publish();
    }

    /// Queues a transaction's range reads for later evaluation. `hold` protects their revision from compaction.
    pub fn queue_ranges(
        &mut self,
        outcome: &Outcome,
        found: &[Vec<Revision>],
        requests: &[RangeRequest],
        hold: Option<CompactionGuard>,
    ) {
        let Ok(ApplyResponse::Txn(txn)) = &outcome.result else {
            return;
        };
        let ranges = txn.operations.iter().filter_map(|operation| match operation {
            TxnOperationOutcome::Range(range) => Some(range),
            _ => None,
        });
        for ((range, expected), request) in ranges.zip(found).zip(requests) {
            let run = match range {
                RangeOutcome::Deferred { revision, at_main } => RangeEvaluator::resolved(request, *revision, *at_main),
                RangeOutcome::Evaluated(run) => (**run).clone(),
                RangeOutcome::Skipped => RangeEvaluator::resolved(request, 0, 0),
            };
            let pin = match &hold {
                Some(hold) if self.canary != InjectedBug::DroppedHold => RevisionPin::RevisionHold(hold.clone()),
                _ => RevisionPin::Nothing,
            };
            let expected = expected.clone();
            self.reads.push(PendingRangeRead { run, expected, pin });
        }
    }

    /// Starts a read of all keys at a random uncompacted revision.
    pub fn begin(&mut self, core: &LogCore, model: &ReferenceKvStore) {
        let registered = self
            .reads
            .iter()
            .filter(|read| !matches!(read.pin, RevisionPin::RevisionHold(_)));
        if registered.count() >= REGISTERED_MAX {
            return;
        }
        let view = published(core);
        let lowest = view.compact_revision.max(1);
        let at_main = lowest + self.random.below((view.revision - lowest + 1) as u64) as i64;
        let run = RangeEvaluator::resolved(&range_request("key", Some("key9"), at_main), view.revision, at_main);
        let expected = model.range("key", Some("key9"), at_main);
        let pin = match self.canary {
            InjectedBug::UnregisteredRead => RevisionPin::Nothing,
            _ => RevisionPin::Registered,
        };
        self.reads.push(PendingRangeRead { run, expected, pin });
        self.publish();
    }

    /// Runs one loop iteration: advances some range reads and checks those that finish.
    pub fn iterate(&mut self, core: &LogCore) -> Result<(), String> {
        let mut at = 0;
        while at < self.reads.len() {
            if self.random.below(ITERATIONS_PER_STEP) > 0 || !self.reads[at].run.step(&core.state().index().pin()) {
                at += 1;
                continue;
            }
            let read = self.reads.swap_remove(at);
            let found: Vec<Revision> = read.run.rows().iter().map(|row| row.revision).collect();
            if found != read.expected {
                let (at_main, expected) = (read.run.at_main(), read.expected);
                return Err(format!(
                    "a slow read at revision {at_main} found {found:?}, expected {expected:?}"
                ));
            }
        }
        self.publish();
        Ok(())
    }

    /// Publishes the lowest revision that a read still needs, so that compaction keeps it.
    fn publish(&self) {
        let registered = self
            .reads
            .iter()
            .filter(|read| matches!(read.pin, RevisionPin::Registered));
        let lowest = registered.map(|read| read.run.at_main()).min();
        self.readers.set(0, lowest.unwrap_or(i64::MAX));
    }
}
