//! Executes planned writes. This is the only code that writes records to the index and the in-memory event window.
//!
//! An entry that changes anything creates one main revision, and each key that it writes gets the next sub revision.
//! Only the records of a standby cluster (`replicated`) bring their own revisions.
//! Execution pauses when the budget runs out, even within a delete range, and resumes at the same point.

pub(super) mod replicated;
pub(super) mod txn;

use crate::limits::APPLY_SLICE_COST;
use crate::mvcc::index::SharedKey;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::state::State;
use crate::state::error::StateError;
use crate::state::outcome::{ApplyResponse, DeleteOutcome, PutOutcome};
use crate::state::plan::{InheritedPutFields, value_of};
use crate::state::prefix_quotas::{QuotaCount, SizedVersion};
use crate::state::run::replicated::PendingChanges;
use crate::state::run::txn::PendingTxn;
use bytes::Bytes;
use ringd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use ringd_proto::interval::RangeEnd;
use std::ops::ControlFlow;

/// Keys that a range deletion collects per step before it deletes them.
const APPLY_SLICE_KEYS: usize = 1024;
/// A range deletion collects no more keys in one step once their copies take this many bytes.
const APPLY_SLICE_KEY_BYTES: usize = 512 << 10;

/// A log entry that is partly applied and continues in the next call of `State::resume`.
pub(crate) struct PartlyAppliedEntry {
    work: PendingApplyWork,
    writing: WriteRevisionTracker,
}

/// Tracks the main revision that an entry creates if it writes anything.
pub(crate) struct WriteRevisionTracker {
    /// The store revision before the entry.
    pub begin: i64,
    /// The number of keys that the log entry has written so far.
    changes: u32,
    /// Whether the entry writes one key and nothing else.
    is_one_put: bool,
    /// Whether a client of this member is waiting for the response.
    pub wants_response: bool,
}

/// The work that remains to apply a log entry.
pub(crate) enum PendingApplyWork {
    Delete(RunningDeleteRange),
    Txn(PendingTxn),
    CountQuota(QuotaCount),
    Replicate(Box<PendingChanges>),
    Revoke {
        id: i64,
        keys: Box<dyn Iterator<Item = SharedKey> + Send>,
    },
}

/// A delete range in progress.
pub(crate) struct RunningDeleteRange {
    /// The key at which the delete range resumes; `None` at the end of the range.
    next: Option<Bytes>,
    end: Bytes,
    /// The revision at which the keys to delete are listed.
    at_main: i64,
    with_previous: bool,
    deleted: i64,
    previous: Vec<Revision>,
}

impl RunningDeleteRange {
    pub(super) fn new(request: &DeleteRangeRequest, at_main: i64) -> RunningDeleteRange {
        RunningDeleteRange {
            next: Some(request.key.clone()),
            end: request.range_end.clone(),
            at_main,
            with_previous: request.prev_kv,
            deleted: 0,
            previous: Vec::new(),
        }
    }
}

impl PartlyAppliedEntry {
    pub(super) fn new(work: PendingApplyWork, writing: WriteRevisionTracker) -> PartlyAppliedEntry {
        PartlyAppliedEntry { work, writing }
    }

    /// The transaction, if it waits for records.
    pub(super) fn waiting_txn(&mut self) -> Option<&mut PendingTxn> {
        match &mut self.work {
            PendingApplyWork::Txn(txn) if !txn.missing().is_empty() => Some(txn),
            _ => None,
        }
    }
}

impl WriteRevisionTracker {
    pub(super) fn new(begin: i64, wants_response: bool) -> WriteRevisionTracker {
        WriteRevisionTracker {
            begin,
            changes: 0,
            is_one_put: false,
            wants_response,
        }
    }

    /// The revision that reads see and headers report at this point of the entry.
    fn revision(&self) -> i64 {
        self.begin + i64::from(self.changes > 0)
    }

    /// The number of keys that the entry has written so far.
    pub(super) fn changes(&self) -> usize {
        self.changes as usize
    }

    /// Allocates the revision of the next key that the entry writes.
    fn next_record(&mut self) -> Revision {
        let revision = Revision::new(self.begin + 1, self.changes);
        self.changes = self
            .changes
            .checked_add(1)
            .expect("neither a request nor memory can hold 2^32 keys");
        revision
    }
}

impl State {
    /// Applies the log entry's remaining writes until they are done or the work budget is exhausted.
    pub(crate) fn run(
        &mut self,
        mut running: Box<PartlyAppliedEntry>,
        mut budget: usize,
    ) -> Result<Result<ApplyResponse, StateError>, Box<PartlyAppliedEntry>> {
        let granted = budget;
        let PartlyAppliedEntry { work, writing } = &mut *running;
        let response = match work {
            PendingApplyWork::Delete(deletion) => self
                .run_deletion(writing, deletion, &mut budget)
                .map(ApplyResponse::Delete)
                .map(Ok),
            PendingApplyWork::Txn(txn) => self
                .run_txn(writing, txn, &mut budget)
                .map(|outcome| outcome.map(ApplyResponse::Txn)),
            PendingApplyWork::CountQuota(count) => {
                let is_done = self.quotas.count_some(count, self.index.tree(), budget);
                is_done.then_some(Ok(ApplyResponse::Cluster))
            }
            PendingApplyWork::Replicate(changes) => self.run_changes(changes, budget).map(|revision| {
                writing.begin = revision?;
                Ok(self.standby_response())
            }),
            PendingApplyWork::Revoke { id, keys } => self.run_revoke(writing, *id, keys, &mut budget).map(Ok),
        };
        self.spent_work += granted - budget;
        if let Some(result) = &response {
            assert!(
                result.is_ok() || writing.changes == 0,
                "rule 13: a refused entry has written nothing"
            );
            assert!(writing.revision() >= self.revision, "the revision never goes back");
            self.revision = writing.revision();
        } else {
            self.index.release_outgrown();
        }
        response.ok_or(running)
    }

    pub(super) fn standby_response(&self) -> ApplyResponse {
        let epoch = self.standby.state().epoch;
        ApplyResponse::Standby { epoch }
    }

    /// Executes a put that is the only write of its entry.
    pub(crate) fn run_one_put(
        &mut self,
        request: &PutRequest,
        inherited: Option<&InheritedPutFields>,
        wants_response: bool,
    ) -> PutOutcome {
        let mut writing = WriteRevisionTracker::new(self.revision, wants_response);
        writing.is_one_put = true;
        let outcome = self.run_put(&mut writing, request, inherited);
        self.revision = writing.revision();
        outcome
    }

    pub(crate) fn run_put(
        &mut self,
        writing: &mut WriteRevisionTracker,
        request: &PutRequest,
        inherited: Option<&InheritedPutFields>,
    ) -> PutOutcome {
        let previous_lease = inherited.map_or(0, |inherited| inherited.meta.lease);
        let lease = if request.ignore_lease {
            previous_lease
        } else {
            request.lease
        };
        let value = value_of(request, inherited);
        let revision = writing.next_record();
        let value_length = value.len();
        self.count_write(&request.key, Some(SizedVersion { revision, value_length }), writing);
        let put = self.index.put(&request.key, revision, lease, value_length);
        let previous = put.previous.map(|previous| previous.revision);
        let record = KeyValueView {
            key: &request.key,
            create_revision: put.current.create_revision,
            mod_revision: revision.main,
            version: put.current.version,
            value,
            lease,
        };
        self.window.append(revision, previous, false, &record);
        let before = put.previous.map_or(0, |previous| previous.lease);
        self.move_key(&request.key, before, lease);
        PutOutcome {
            revision: revision.main,
            previous: previous.filter(|_| request.prev_kv && writing.wants_response),
        }
    }

    /// Updates the quotas' usage for a write that is about to reach the index. `new` is `None` for a delete.
    #[inline]
    fn count_write(&mut self, key: &[u8], new: Option<SizedVersion>, writing: &WriteRevisionTracker) {
        if !self.quotas.is_empty() {
            let old = self.keys().live_value(key);
            let old = old.map(|(revision, value_length)| SizedVersion { revision, value_length });
            self.quotas.written(key, old, new, writing.is_one_put);
        }
    }

    /// Deletes a key if it exists, and returns the revision of the deleted version.
    pub(super) fn run_delete(&mut self, writing: &mut WriteRevisionTracker, key: &[u8]) -> Option<Revision> {
        let revision = Revision::new(writing.begin + 1, writing.changes);
        self.count_write(key, None, writing);
        let previous = self.index.delete(key, revision)?;
        writing.next_record();
        let share = || self.index.tree().share_with_event(key);
        self.window.append_deletion(revision, previous.revision, key, share);
        if previous.lease != 0 {
            self.lessor.detach(previous.lease, key);
        }
        Some(previous.revision)
    }

    pub(crate) fn run_deletion(
        &mut self,
        writing: &mut WriteRevisionTracker,
        deletion: &mut RunningDeleteRange,
        budget: &mut usize,
    ) -> Option<DeleteOutcome> {
        while let Some(start) = deletion.next.take() {
            if *budget == 0 {
                deletion.next = Some(start);
                return None;
            }
            let slice = APPLY_SLICE_KEYS.min(*budget);
            let mut keys: Vec<Box<[u8]>> = Vec::new();
            let mut key_bytes = 0;
            let end = RangeEnd::from_request(&deletion.end);
            let resume = self.keys().range(&start, end, deletion.at_main, |key, _| {
                keys.push(key.into());
                key_bytes += key.len();
                if keys.len() < slice && key_bytes < APPLY_SLICE_KEY_BYTES {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            });
            // Skipping over deleted keys also consumes the apply call's work budget.
            let cost = if resume.is_some() { APPLY_SLICE_COST } else { 1 };
            *budget = budget.saturating_sub(keys.len().max(cost));
            for key in keys {
                let previous = self.run_delete(writing, &key);
                deletion.deleted += i64::from(previous.is_some());
                deletion
                    .previous
                    .extend(previous.filter(|_| deletion.with_previous && writing.wants_response));
            }
            deletion.next = resume.map(Bytes::from);
        }
        Some(DeleteOutcome {
            revision: writing.revision(),
            deleted: deletion.deleted,
            previous: std::mem::take(&mut deletion.previous),
        })
    }
}
