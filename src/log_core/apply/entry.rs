//! Applies one entry at a time: loads the stored MVCC records that it depends on, then runs it on the state machine.
//!
//! Apply never blocks the log core (safety rule 18). An entry that uses up its work budget resumes in the next loop
//! iteration, and one whose records are not in memory waits while everything else continues.

use super::loader::{ApplyPageLoader, KeyValueFetchProgress};
use crate::checkpoint::CheckpointScheduler;
use crate::consensus::position::EntryIndexAndTerm;
use crate::consensus::replica::Replica;
use crate::fatal::FatalError;
use crate::limits::LEASE_BYTES;
use crate::mailbox::replies::Waiter;
use prost::Message;
use raft::eraftpb::EntryType;
use ringd_disk::disk::Disk;
use ringd_proto::etcdserverpb::{Compare, InternalRaftRequest, RequestOp, TxnRequest, request_op::Request};
use ringd_proto::ringdpb::StandbyChangeRequest;
use ringd_state_machine::limits::APPLY_SLICE_RECORDS;
use ringd_state_machine::state::compare::needs_values;
use ringd_state_machine::state::outcome::Outcome;
use ringd_state_machine::state::prefetch::likely_key;
use ringd_state_machine::state::standby::ClusterIdPrefix;
use ringd_state_machine::state::{self, ApplyProgress, State, legacy, quota};
use ringd_storage::pages::prefetch::{LINE_BYTES, PREFETCH_BATCH, prefetch_all};
use ringd_storage::wal::AppendDurabilityTicket;
use std::time::Duration;

/// The most compares and operations for which the lists of a transaction are kept for the next entry.
const SPARE_TXN_CAPACITY_MAX: usize = 32;

/// Applies one raft entry at a time, and holds its progress between loop iterations.
#[derive(Default)]
pub(crate) struct EntryApplier {
    /// The partly applied entry: it waits for key-values from disk or has used up its work budget.
    current: Option<EntryBeingApplied>,
    /// The WAL ticket of the commit index that must be durable before the next entry, a membership change, is applied.
    commit_ticket: Option<AppendDurabilityTicket>,
    /// Reused across entries: this saves allocating and initializing a large struct for each.
    spare: Option<Box<InternalRaftRequest>>,
    has_warned_of_v2_write: bool,
}

/// A decoded log entry.
pub(crate) struct DecodedEntry {
    /// The entry's index and term.
    pub position: EntryIndexAndTerm,
    /// The entry's request, boxed because it is large and this struct is moved.
    pub request: Box<InternalRaftRequest>,
    /// The length of the entry's payload, in bytes.
    pub length: usize,
    /// The client request that waits for the entry's outcome.
    pub waiter: Option<Waiter>,
}

struct EntryBeingApplied {
    entry: DecodedEntry,
    /// Bytes of the MVCC records that the entry has written so far.
    record_bytes: u64,
    /// The entry's bytes that were already counted toward the next checkpoint.
    counted_bytes: u64,
    stage: EntryApplyStage,
}

enum EntryApplyStage {
    /// The stored key-values that the entry depends on are being read from disk.
    Loading,
    /// The entry is partly applied, and paused because its work budget is used up.
    Begun,
}

impl EntryApplier {
    /// Whether no entry is partly applied.
    pub(crate) fn is_idle(&self) -> bool {
        self.current.is_none()
    }

    /// Takes the waiter of the partly applied entry.
    pub(crate) fn take_waiter(&mut self) -> Option<Waiter> {
        self.current.as_mut()?.entry.waiter.take()
    }

    /// Whether the next entry may be applied. A membership change waits until its commit index is durable in the WAL: a
    /// member that forgot the commit after a crash would need the votes of members that have since been removed.
    pub(crate) fn may_begin_next(&mut self, replica: &mut Replica) -> bool {
        let next = replica.node_ref().committed().next();
        if next.is_none_or(|next| next.get_entry_type() == EntryType::EntryNormal) {
            return true;
        }
        let ticket = match self.commit_ticket {
            Some(ticket) => ticket,
            None => *self.commit_ticket.insert(replica.save_commit()),
        };
        replica.wal().durable() >= ticket
    }

    /// Call when a membership change is applied: the next one must wait until its own commit index is durable.
    pub(crate) fn reset_commit_ticket(&mut self) {
        self.commit_ticket = None;
    }

    /// A request to decode the next entry into. It is empty, apart from an empty transaction.
    pub(crate) fn empty_request(&mut self) -> Box<InternalRaftRequest> {
        self.spare.take().unwrap_or_default()
    }

    /// Keeps an applied request's allocations for the next entry.
    pub(crate) fn reuse(&mut self, mut request: Box<InternalRaftRequest>) {
        let capacity = |txn: &TxnRequest| txn.compare.capacity() + txn.success.capacity() + txn.failure.capacity();
        let mut txn = request.txn.take().filter(|txn| capacity(txn) <= SPARE_TXN_CAPACITY_MAX);
        request.clear();
        txn.iter_mut().for_each(TxnRequest::clear);
        request.txn = txn;
        self.spare = Some(request);
    }

    /// Warns of the first entry since startup that writes a v2 key.
    pub(crate) fn warn_of_v2_write(&mut self, index: u64, entry: &[u8]) {
        if legacy::is_key_write(entry) && !std::mem::replace(&mut self.has_warned_of_v2_write, true) {
            tracing::warn!(
                index,
                "skipping writes to the v2 store; only etcd 3.5 members keep v2 keys, and a snapshot from ringd \
                 erases them"
            );
        }
    }

    /// Starts applying an entry.
    pub(crate) fn begin(
        &mut self,
        entry: DecodedEntry,
        state: &State,
        checkpoints: &CheckpointScheduler,
        loader: &mut ApplyPageLoader,
    ) {
        debug_assert!(self.is_idle(), "one entry at a time");
        let needed = state.required_records(&entry.request);
        if !needed.is_empty() {
            let root = checkpoints.store().root().clone();
            loader.start(root, needed, state.placeholders(&entry.request));
        }
        self.current = Some(EntryBeingApplied {
            entry,
            record_bytes: 0,
            counted_bytes: 0,
            stage: EntryApplyStage::Loading,
        });
    }

    /// Continues applying the current entry. Returns `None` if it waits for key-values from disk or has used up its
    /// work budget.
    pub(crate) fn step<D: Disk>(
        &mut self,
        disk: &mut D,
        state: &mut State,
        checkpoints: &mut CheckpointScheduler,
        loader: &mut ApplyPageLoader,
        now: Duration,
    ) -> Result<Option<(DecodedEntry, Outcome)>, FatalError> {
        let current = self.current.as_mut().expect("an entry is being applied");
        let written = state.window().appended_bytes();
        let put = state.window().put_bytes();
        let progress = match current.stage {
            EntryApplyStage::Loading => {
                if loader.step(disk)? != KeyValueFetchProgress::Done {
                    return Ok(None);
                }
                let entry = state::CommittedEntry {
                    index: current.entry.position.index,
                    term: current.entry.position.term,
                    request: &current.entry.request,
                    wants_response: current.entry.waiter.is_some(),
                    now,
                };
                let progress = state.apply(&entry, loader.found(), APPLY_SLICE_RECORDS);
                loader.release_if_large();
                progress
            }
            EntryApplyStage::Begun => state.resume(APPLY_SLICE_RECORDS),
        };
        // An entry can be longer than the MVCC records that it writes, or far shorter, as with `ignore_value` puts.
        let appended = state.window().appended_bytes() - written;
        checkpoints.count_growth(appended);
        checkpoints.count_puts(state.window().put_bytes() - put);
        current.record_bytes += appended;
        // A checkpoint holds far more for a changed lease than the few bytes of its entry.
        let request = &current.entry.request;
        let leases = usize::from(request.lease_grant.is_some() || request.lease_revoke.is_some());
        let unstored = current.record_bytes.max(current.entry.length as u64) + (leases * LEASE_BYTES) as u64;
        checkpoints.count_applied(unstored - std::mem::replace(&mut current.counted_bytes, unstored));
        match progress {
            ApplyProgress::More => {
                current.stage = EntryApplyStage::Begun;
                Ok(None)
            }
            ApplyProgress::NeedsRecords(revisions) => {
                let root = checkpoints.store().root().clone();
                loader.start(root, revisions, state.placeholders(&current.entry.request));
                current.stage = EntryApplyStage::Loading;
                Ok(None)
            }
            ApplyProgress::Done(outcome) => {
                let current = self.current.take().expect("an entry is being applied");
                if outcome.result.is_ok() && quota::stores_metadata(&current.entry.request) {
                    checkpoints.count_growth(current.entry.length as u64);
                }
                Ok(Some((current.entry, outcome)))
            }
        }
    }

    /// Whether more entries can be applied without waiting for the disk.
    pub(crate) fn has_more(&mut self, replica: &mut Replica, loader: &ApplyPageLoader) -> bool {
        match &self.current {
            Some(current) => matches!(current.stage, EntryApplyStage::Begun) || !loader.is_reading(),
            None => {
                let has_next = replica.node().has_committed() && self.may_begin_next(replica);
                has_next && !loader.is_reading()
            }
        }
    }
}

/// Whether `request` may need several slices, or stored records. None of Kubernetes' writes to objects does.
pub(crate) fn may_take_long(request: &InternalRaftRequest, state: &State) -> bool {
    let is_long_revoke = |id| state.lessor().key_count(id) >= APPLY_SLICE_RECORDS;
    request.put.as_ref().is_some_and(|put| put.ignore_value)
        || (request.delete_range.as_ref()).is_some_and(|delete| !delete.range_end.is_empty())
        || request.txn.as_ref().is_some_and(txn_may_take_long)
        || request.lease_revoke.is_some_and(|revoke| is_long_revoke(revoke.id))
        || request.standby.is_some()
        || request.prefix_quota.is_some()
}

fn txn_may_take_long(txn: &TxnRequest) -> bool {
    let is_long = |branch: &[RequestOp]| {
        branch.iter().any(|operation| match &operation.request {
            Some(Request::RequestPut(put)) => put.ignore_value,
            Some(Request::RequestDeleteRange(delete)) => !delete.range_end.is_empty(),
            Some(Request::RequestRange(range)) => !range.range_end.is_empty() && branch.len() > 1,
            Some(Request::RequestTxn(_)) => true,
            None => false,
        })
    };
    let reads_much = |compare: &Compare| !compare.range_end.is_empty() || needs_values(compare);
    txn.compare.iter().any(reads_much) || is_long(&txn.success) || is_long(&txn.failure)
}

/// Logs a change that has been applied to `state`.
pub(crate) fn log_standby_change(change: &StandbyChangeRequest, state: &State) {
    tracing::info!(
        action = change.action().as_str_name(),
        "other-cluster-id" = %ClusterIdPrefix::of(change.cluster_id),
        role = state.standby().role().name(),
        revision = state.readable().revision,
        "applied a change of the cluster's role or fences"
    );
}

/// The cache lines at the start of an entry that hold its header, compare and key, and most of a heartbeat's value.
const ENTRY_HEAD_LINES: usize = 9;
/// The cache lines at the end of an entry that hold the failure branch, which follows the value.
const ENTRY_TAIL_LINES: usize = 2;

/// Prefetches the next committed entries, and the index nodes for their keys.
pub(crate) fn prefetch_committed_keys(replica: &Replica, state: &mut State) {
    let mut keys: [&[u8]; PREFETCH_BATCH] = [&[]; PREFETCH_BATCH];
    let mut count = 0;
    let entries = || replica.node_ref().committed().take(PREFETCH_BATCH);
    prefetch_all(entries().map(|entry| entry.data.as_ptr()), ENTRY_HEAD_LINES);
    let tails = entries().map(|entry| entry.data.as_ptr_range().end);
    let tails = tails.map(|end| end.wrapping_sub(1 + (ENTRY_TAIL_LINES - 1) * LINE_BYTES));
    prefetch_all(tails, ENTRY_TAIL_LINES);
    for key in entries().filter_map(|entry| likely_key(&entry.data)) {
        keys[count] = key;
        count += 1;
    }
    if count > 0 {
        state.prefetch(&keys[..count]);
    }
}
