//! Applies a log entry: checks alarms and permissions, then dispatches on the request type.

use crate::auth::AuthError;
use crate::limits::{COMPARED_VALUES_MAX, COMPARED_VALUES_MIN};
use crate::mvcc::index::KeyIndexTree;
use crate::mvcc::revision::Revision;
use crate::mvcc::window::EventWindowSnapshot;
use crate::state::State;
use crate::state::authz;
use crate::state::compare::{TxnRangeCompareEvaluator, has_sliced};
use crate::state::error::StateError;
use crate::state::outcome::{ApplyResponse, Outcome, PutOutcome, RangeOutcome, TxnOperationOutcome, TxnOutcome};
use crate::state::placeholder::PlaceholderKeyValues;
use crate::state::plan::{TxnPlanner, needed_batch, needed_by_put, reads_values};
use crate::state::quota;
use crate::state::read::Records;
use crate::state::run::txn::PendingTxn;
use crate::state::run::{PartlyAppliedEntry, PendingApplyWork, RunningDeleteRange, WriteRevisionTracker};
use bytes::Bytes;
use ringd_proto::etcdserverpb::{
    AlarmType, CompactionRequest, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, TxnRequest,
};
use smallvec::SmallVec;
use std::time::Duration;

/// The memory for each value that a range compare has fetched. The value itself is replaced by a placeholder.
const COMPARED_VALUE_BYTES: usize = 256;

/// A committed raft entry with its decoded request.
#[derive(Clone, Copy, Debug)]
pub struct CommittedEntry<'e> {
    /// The entry's raft index, which must be greater than that of the previous entry.
    pub index: u64,
    /// The entry's raft term.
    pub term: u64,
    /// The request, which `validate` checked before it was proposed.
    pub request: &'e InternalRaftRequest,
    /// Whether a client of this member is waiting for the response. If not, work that only the response needs is
    /// skipped.
    pub wants_response: bool,
    /// The current time. Only the leader's lease deadlines depend on it.
    pub now: Duration,
}

/// The result of one call of [`State::apply`] or [`State::resume`].
#[derive(Debug, PartialEq)]
pub enum ApplyProgress {
    /// The entry is fully applied.
    Done(Outcome),
    /// The work budget ran out mid-entry. Call [`State::resume`] before applying, publishing or checkpointing anything.
    More,
    /// Nothing was written: the caller must fetch the key-values at these revisions, and pass them to [`State::apply`]
    /// with the same entry. Only with [`ApplyLimits`] can this happen again in mid-entry.
    NeedsRecords(Vec<Revision>),
}

/// The memory that apply may use for a transaction's reads, by default without limit. Nothing replicated depends on it.
#[derive(Clone, Copy, Debug)]
pub struct ApplyLimits {
    /// The response is given up once the results of the ranges between a transaction's writes take this many bytes.
    pub(crate) held_bytes: usize,
    /// The values that range compares fetch at a time.
    pub(crate) compared_values: usize,
}

impl ApplyLimits {
    pub fn within(bytes: usize) -> ApplyLimits {
        ApplyLimits {
            held_bytes: bytes,
            compared_values: (bytes / COMPARED_VALUE_BYTES).clamp(COMPARED_VALUES_MIN, COMPARED_VALUES_MAX),
        }
    }
}

impl Default for ApplyLimits {
    fn default() -> ApplyLimits {
        ApplyLimits {
            held_bytes: usize::MAX,
            compared_values: usize::MAX,
        }
    }
}

/// Looks up records in the in-memory event window first, then among those that the caller fetched.
struct CachedOrFetchedKeyValues<'a, R> {
    window: &'a EventWindowSnapshot,
    fetched: &'a R,
}

impl<R: Records> Records for CachedOrFetchedKeyValues<'_, R> {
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

impl State {
    /// The revisions whose key-values must be read from disk before `request` can be applied as the next entry.
    pub fn required_records(&self, request: &InternalRaftRequest) -> Vec<Revision> {
        // A request that will be refused reads nothing.
        let is_admitted = || self.check_alarms(request).is_ok() && self.check_permission(request).is_ok();
        let mut needed = match (&request.put, &request.txn) {
            (Some(put), _) if put.ignore_value && is_admitted() => Vec::from_iter(needed_by_put(put, self.keys())),
            (None, Some(txn)) if reads_values(txn) && is_admitted() => {
                needed_batch(txn, self.keys(), self.revision, b"", self.limits.compared_values).revisions
            }
            _ => return Vec::new(),
        };
        if !needed.is_empty() {
            let window = self.window.view();
            needed.retain(|revision| window.get(*revision).is_none());
        }
        needed
    }

    /// Small stand-ins, which save memory, for the stored key-values whose values the request only compares.
    pub fn placeholders(&self, request: &InternalRaftRequest) -> PlaceholderKeyValues {
        PlaceholderKeyValues::new(request, self.keys())
    }

    /// Applies an entry. `fetched` must hold the [`State::required_records`]. `budget` bounds the work of this call, in
    /// units of about a microsecond; at least one record is processed.
    ///
    /// # Panics
    /// If the entry does not come after the last one, or the last one is still in progress.
    pub fn apply(&mut self, entry: &CommittedEntry<'_>, fetched: &impl Records, budget: usize) -> ApplyProgress {
        if let Some(txn) = self.running.as_mut().and_then(|running| running.waiting_txn()) {
            assert_eq!(entry.index, self.applied_index, "the last entry is still in progress");
            txn.supply(fetched);
            return self.resume(budget);
        }
        self.assert_follows(entry.index, entry.term);
        self.metadata_log.begin(entry.request, entry.index, entry.now);
        let started = self.begin(entry, fetched);
        if let Err(StateError::MissingRecord(_)) = started {
            return ApplyProgress::NeedsRecords(self.required_records(entry.request));
        }
        (self.applied_index, self.applied_term) = (entry.index, entry.term);
        match started {
            Ok(ApplyStartResult::Done(response)) => self.done(Ok(response)),
            Ok(ApplyStartResult::Work(work)) => self.run_slice(
                Box::new(PartlyAppliedEntry::new(
                    work,
                    WriteRevisionTracker::new(self.revision, entry.wants_response),
                )),
                budget,
            ),
            Err(error) => self.done(Err(error)),
        }
    }

    /// Continues the entry whose last call returned [`ApplyProgress::More`].
    ///
    /// # Panics
    /// If no entry is in progress.
    pub fn resume(&mut self, budget: usize) -> ApplyProgress {
        let running = self.running.take().expect("an entry to resume");
        self.run_slice(running, budget)
    }

    /// The work that entries other than single puts have taken since startup, in the units of the budget.
    pub fn spent_work(&self) -> usize {
        self.spent_work
    }

    pub fn set_limits(&mut self, limits: ApplyLimits) {
        self.limits = limits;
    }

    fn run_slice(&mut self, running: Box<PartlyAppliedEntry>, budget: usize) -> ApplyProgress {
        match self.run(running, budget.max(1)) {
            Ok(response) => self.done(response),
            Err(running) => match self.running.insert(running).waiting_txn() {
                Some(txn) => ApplyProgress::NeedsRecords(txn.missing().to_vec()),
                None => ApplyProgress::More,
            },
        }
    }

    fn done(&mut self, result: Result<ApplyResponse, StateError>) -> ApplyProgress {
        self.log_metadata();
        ApplyProgress::Done(Outcome {
            revision: self.revision,
            result,
        })
    }

    /// Starts applying an entry. If it holds more than one request, the first in etcd's dispatch order wins.
    fn begin(&mut self, entry: &CommittedEntry<'_>, fetched: &impl Records) -> Result<ApplyStartResult, StateError> {
        let request = entry.request;
        if let Some(started) = self.begin_cluster(request) {
            return started;
        }
        if self.standby.is_active() {
            self.standby.admit(request, &self.lessor)?;
        }
        if let Some(response) = self.accounts.apply(request, self.applied_index, entry.now) {
            return Ok(ApplyStartResult::Done(ApplyResponse::Access(response?)));
        }
        if let Some(change) = &request.prefix_quota {
            return Ok(match self.change_quotas(request, change, entry.index)? {
                Some(count) => ApplyStartResult::Work(PendingApplyWork::CountQuota(count)),
                None => ApplyStartResult::Done(ApplyResponse::Cluster),
            });
        }
        if let Some(standby) = &request.standby {
            return Ok(match self.begin_standby(request, standby, entry.index, entry.now)? {
                Some(changes) => ApplyStartResult::Work(PendingApplyWork::Replicate(changes)),
                None => ApplyStartResult::Done(self.standby_response()),
            });
        }
        self.check_alarms(request)?;
        self.check_permission(request)?;
        if let Some(range) = &request.range {
            return self.begin_range(range);
        }
        if let Some(put) = &request.put {
            let outcome = self.apply_put(put, fetched, entry.wants_response)?;
            return Ok(ApplyStartResult::Done(ApplyResponse::Put(outcome)));
        }
        if let Some(delete) = &request.delete_range {
            return Ok(self.begin_delete(delete));
        }
        if let Some(txn) = &request.txn {
            return self.begin_txn(txn, fetched, entry.wants_response);
        }
        if let Some(compaction) = &request.compaction {
            return self.begin_compaction(compaction);
        }
        if let Some(started) = self.begin_lease(request, entry.now) {
            return started;
        }
        if let Some(alarm) = &request.alarm {
            return Ok(ApplyStartResult::Done(ApplyResponse::Alarm(self.alarms.apply(alarm))));
        }
        Err(StateError::EmptyRequest { index: entry.index })
    }

    fn begin_cluster(&mut self, request: &InternalRaftRequest) -> Option<Result<ApplyStartResult, StateError>> {
        let result = if let Some(version) = &request.cluster_version_set {
            self.members.set_version(version)
        } else if let Some(attributes) = &request.cluster_member_attr_set {
            self.members.set_attributes(attributes)
        } else if let Some(downgrade) = &request.downgrade_info_set {
            self.members.set_downgrade(downgrade);
            Ok(())
        } else {
            request.downgrade_version_test.as_ref()?;
            Ok(())
        };
        Some(result.map(|()| ApplyStartResult::Done(ApplyResponse::Cluster)))
    }

    /// Rejects requests that an active alarm forbids. CORRUPT takes precedence over NOSPACE.
    pub(super) fn check_alarms(&self, request: &InternalRaftRequest) -> Result<(), StateError> {
        let writes = request.put.is_some() || request.lease_grant.is_some() || request.txn.is_some();
        let others = request.range.is_some()
            || request.delete_range.is_some()
            || request.compaction.is_some()
            || request.lease_revoke.is_some();
        if (writes || others) && self.alarms.is_raised(AlarmType::Corrupt) {
            return Err(StateError::Corrupt);
        }
        if writes && self.alarms.is_raised(AlarmType::Nospace) {
            let puts_nothing = request.txn.as_ref().is_some_and(|txn| quota::txn_bytes(txn) == 0);
            if !puts_nothing {
                return Err(StateError::NoSpace);
            }
        }
        Ok(())
    }

    /// Checks the permissions of the user who proposed the request.
    pub(super) fn check_permission(&self, request: &InternalRaftRequest) -> Result<(), AuthError> {
        let Some(permissions) = self.accounts.permissions() else {
            return Ok(());
        };
        authz::check_entry(permissions.proposer(request), request, &self.lessor)
    }

    fn begin_range(&self, range: &RangeRequest) -> Result<ApplyStartResult, StateError> {
        let at_main = self.readable().resolve(range.revision)?;
        let deferred = RangeOutcome::Deferred {
            revision: self.revision,
            at_main,
        };
        Ok(ApplyStartResult::Done(ApplyResponse::Range(deferred)))
    }

    fn apply_put(
        &mut self,
        put: &PutRequest,
        fetched: &impl Records,
        wants_response: bool,
    ) -> Result<PutOutcome, StateError> {
        let window = self.window.view();
        let records = CachedOrFetchedKeyValues {
            window: &window,
            fetched,
        };
        let inherited = self.planner(&records, &TxnRangeCompareEvaluator::default(), |planner| {
            planner.check_put(put)
        })?;
        self.admit_put(put, inherited.as_ref())?;
        Ok(self.run_one_put(put, inherited.as_ref(), wants_response))
    }

    fn begin_delete(&self, delete: &DeleteRangeRequest) -> ApplyStartResult {
        ApplyStartResult::Work(PendingApplyWork::Delete(RunningDeleteRange::new(delete, self.revision)))
    }

    fn begin_txn(
        &mut self,
        txn: &TxnRequest,
        fetched: &impl Records,
        wants_response: bool,
    ) -> Result<ApplyStartResult, StateError> {
        let window = self.window.view();
        let records = CachedOrFetchedKeyValues {
            window: &window,
            fetched,
        };
        if !has_sliced(txn) {
            let comparing = TxnRangeCompareEvaluator::default();
            if let Some(put) = self.planner(&records, &comparing, |planner| planner.guarded_put(txn))? {
                let inherited = self.planner(&records, &comparing, |planner| planner.check_put(put))?;
                self.admit_put(put, inherited.as_ref())?;
                let outcome = self.run_one_put(put, inherited.as_ref(), wants_response);
                return Ok(ApplyStartResult::Done(ApplyResponse::Txn(TxnOutcome {
                    revision: self.revision,
                    succeeded: true,
                    operations: SmallVec::from([TxnOperationOutcome::Put(outcome)]),
                })));
            }
            let steps = self.planner(&records, &comparing, |planner| planner.plan(txn))?;
            let steps = self.admit_steps(steps)?;
            return Ok(ApplyStartResult::Work(PendingApplyWork::Txn(PendingTxn::execute(
                steps,
            ))));
        }
        let mut pending = self.begin_compares(txn);
        pending.supply(fetched);
        match pending.missing().first() {
            Some(&revision) => Err(StateError::MissingRecord(revision)),
            None => Ok(ApplyStartResult::Work(PendingApplyWork::Txn(pending))),
        }
    }

    pub(crate) fn planner<R: Records, T>(
        &self,
        records: &R,
        comparing: &TxnRangeCompareEvaluator,
        decide: impl FnOnce(TxnPlanner<'_, KeyIndexTree, R>) -> T,
    ) -> T {
        let lease_exists = |id| self.lessor.contains(id);
        decide(TxnPlanner {
            keys: self.keys(),
            readable: self.readable(),
            lease_exists: &lease_exists,
            records,
            comparing,
        })
    }

    fn begin_compaction(&mut self, request: &CompactionRequest) -> Result<ApplyStartResult, StateError> {
        self.compaction.schedule(request.revision, self.revision)?;
        Ok(ApplyStartResult::Done(ApplyResponse::Compaction))
    }
}

/// The first step of applying an entry: its response, or the work that remains to be run in slices.
pub(super) enum ApplyStartResult {
    Done(ApplyResponse),
    Work(PendingApplyWork),
}
