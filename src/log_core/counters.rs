//! The log core's counters for the metrics. Other threads get a copy in the `Status` reply.

use crate::consensus::group_commit::{WalGroupCommitStats, disk_times};
use ringd_metrics::{Histogram, exponential};
use ringd_proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestOp, TxnRequest, request_op};
use ringd_state_machine::state::outcome::{ApplyResponse, Outcome, TxnOperationOutcome, TxnOutcome};
use std::collections::BTreeMap;
use std::time::Duration;

/// etcd's histogram buckets for lease TTLs, in seconds.
static TTL_BOUNDS: [f64; 24] = exponential(1.0, 2.0);

/// etcd's histogram buckets for compaction durations, in milliseconds.
static COMPACTION_BOUNDS_MS: [f64; 14] = exponential(100.0, 2.0);

/// Why the leader changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderChangeCause {
    /// The new leader is the first since this member started.
    Startup,
    /// The previous leader handed over.
    Transfer,
    /// The previous leader's process is gone.
    Gone,
    /// The previous leader was silent for an election timeout.
    Timeout,
}

impl LeaderChangeCause {
    pub const ALL: [LeaderChangeCause; 4] = [Self::Startup, Self::Transfer, Self::Gone, Self::Timeout];

    /// The cause's name in logs and metrics.
    pub fn name(self) -> &'static str {
        ["startup", "transfer", "gone", "timeout"][self as usize]
    }
}

/// Why a checkpoint begins. The first three reasons are those of a flush, and the others the reclaimer's debts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CheckpointReason {
    /// Something waits for the checkpoint.
    #[default]
    Request,
    /// The changes have reached their limit in memory, in the WAL, in the headroom or below the quota.
    Bytes,
    /// The changes have waited for an interval.
    Age,
    /// The page file has records that a compaction has removed.
    Records,
    /// The page file has values in the uncompressed format 1.
    Format,
    /// The page file or the WAL takes disk space that it no longer needs, or the disk is full.
    Space,
    /// Dictionaries may have samples of deleted values. It begins a whole defragmentation.
    Samples,
}

impl CheckpointReason {
    /// The kinds and the reasons in metrics, by discriminant.
    pub const NAMES: [(&str, &str); 7] = [
        ("flush", "request"),
        ("flush", "bytes"),
        ("flush", "age"),
        ("reclaim", "records"),
        ("reclaim", "format"),
        ("reclaim", "space"),
        ("reclaim", "samples"),
    ];

    pub(crate) fn is_flush(self) -> bool {
        matches!(self, Self::Request | Self::Bytes | Self::Age)
    }
}

/// Why a write is refused for lack of capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The pending proposals have taken their memory.
    Memory,
    /// The write deletes more keys than memory can hold until their checkpoint.
    Deletion,
    Disk,
    Quota,
    Index,
    /// The write creates a key, and live data is near the quota.
    Creation,
}

impl Refusal {
    /// The names in metrics, by discriminant.
    pub const NAMES: [&str; 6] = ["memory", "deletion", "disk", "quota", "index", "creation"];
}

/// The log core's metrics counters, as totals since the process started.
#[derive(Clone, Debug, PartialEq)]
pub struct LogCoreCounters {
    /// Leader changes seen.
    pub leader_changes: u64,
    /// New leaders seen, indexed by [`LeaderChangeCause`].
    pub leader_changes_by_cause: [u64; 4],
    /// When the latest new leaders were seen, apart from the first since startup.
    pub leader_change_times: [Option<Duration>; crate::limits::LEADER_CHANGES_KEPT],
    /// ReadIndex rounds in which a waiter timed out.
    pub reads_timed_out: u64,
    /// ReadIndex rounds abandoned because the leader changed.
    pub reads_failed: u64,
    /// Heartbeats sent more than two intervals after the previous one to the same member.
    pub heartbeats_late: u64,
    /// Learners promoted while this member was the leader.
    pub promotions: u64,
    /// Promotions refused while this member was the leader, by etcd's reason.
    pub promotions_refused: BTreeMap<&'static str, u64>,
    /// Puts applied.
    pub puts: u64,
    /// Bytes of the keys and values of applied puts.
    pub put_bytes: u64,
    /// Delete operations applied, regardless of how many keys they deleted.
    pub deletes: u64,
    /// Reads made by entries: ranges and compares of transactions, and previous values of puts. All compares are
    /// counted, whereas etcd stops at the first false one.
    pub ranges: u64,
    /// Entries with more than one put, delete or range, plus entries with more than one compare.
    pub txns: u64,
    /// Leases granted.
    pub leases_granted: u64,
    /// Leases revoked.
    pub leases_revoked: u64,
    /// Leases renewed.
    pub leases_renewed: u64,
    /// Leases expired.
    pub leases_expired: u64,
    /// Records removed by compactions.
    pub records_compacted: u64,
    /// When the running compaction started.
    pub compaction_began: Option<Duration>,
    /// When the last compaction was done.
    pub compacted_at: Option<Duration>,
    /// Compaction durations from the first removal step to the end, in milliseconds.
    pub compactions_ms: Histogram,
    /// Bytes written to the WAL.
    pub log_bytes: u64,
    /// Delta entries applied.
    pub delta_entries: u64,
    /// The bytes by which those delta entries were shorter than the originals.
    pub delta_saved_bytes: u64,
    /// Batches written to the WAL.
    pub group_commits: WalGroupCommitStats,
    /// Per checkpoint, the duration of its final write plus the time that writes were blocked by it.
    pub commits: Histogram,
    /// Checkpoints begun, indexed by [`CheckpointReason`].
    pub checkpoints: [u64; CheckpointReason::NAMES.len()],
    /// Writes refused, indexed by [`Refusal`].
    pub refusals: [u64; Refusal::NAMES.len()],
    /// Early compactions applied.
    pub early_compactions: u64,
    /// When the last of them was applied.
    pub early_compacted_at: Option<Duration>,
    /// Times that corrupt WAL segments were retired.
    pub segments_retired: u64,
    /// Times that the only WAL segment was recycled on a full disk.
    pub segments_recycled: u64,
    /// Times that a corrupt meta page or free list was rewritten.
    pub metadata_rewrites: u64,
    /// TTLs of granted leases, in seconds.
    pub lease_ttls: Histogram,
}

impl Default for LogCoreCounters {
    fn default() -> LogCoreCounters {
        LogCoreCounters {
            leader_changes: 0,
            leader_changes_by_cause: [0; 4],
            leader_change_times: Default::default(),
            reads_timed_out: 0,
            reads_failed: 0,
            heartbeats_late: 0,
            promotions: 0,
            promotions_refused: BTreeMap::new(),
            puts: 0,
            put_bytes: 0,
            deletes: 0,
            ranges: 0,
            txns: 0,
            leases_granted: 0,
            leases_revoked: 0,
            leases_renewed: 0,
            leases_expired: 0,
            records_compacted: 0,
            compaction_began: None,
            compacted_at: None,
            compactions_ms: Histogram::new(&COMPACTION_BOUNDS_MS),
            log_bytes: 0,
            delta_entries: 0,
            delta_saved_bytes: 0,
            group_commits: WalGroupCommitStats::default(),
            commits: disk_times(),
            checkpoints: [0; _],
            refusals: [0; _],
            early_compactions: 0,
            early_compacted_at: None,
            segments_retired: 0,
            segments_recycled: 0,
            metadata_rewrites: 0,
            lease_ttls: Histogram::new(&TTL_BOUNDS),
        }
    }
}

/// The operation counts of one log entry.
#[derive(Default)]
struct EntryOperationCounts {
    puts: u64,
    put_bytes: u64,
    deletes: u64,
    ranges: u64,
    compares: u64,
}

impl EntryOperationCounts {
    fn put(&mut self, put: &PutRequest) {
        self.puts += 1;
        self.put_bytes += (put.key.len() + put.value.len()) as u64;
        self.ranges += u64::from(put.prev_kv || put.ignore_value || put.ignore_lease);
    }

    fn txn(&mut self, request: &TxnRequest, outcome: &TxnOutcome) {
        self.compares += request.compare.len() as u64;
        let branch = match outcome.succeeded {
            true => &request.success,
            false => &request.failure,
        };
        for (operation, outcome) in branch.iter().zip(&outcome.operations) {
            self.operation(operation, outcome);
        }
    }

    fn operation(&mut self, operation: &RequestOp, outcome: &TxnOperationOutcome) {
        match (&operation.request, outcome) {
            (Some(request_op::Request::RequestRange(_)), _) => self.ranges += 1,
            (Some(request_op::Request::RequestPut(put)), _) => self.put(put),
            (Some(request_op::Request::RequestDeleteRange(delete)), _) => {
                self.deletes += 1;
                self.ranges += u64::from(delete.prev_kv);
            }
            (Some(request_op::Request::RequestTxn(request)), TxnOperationOutcome::Txn(outcome)) => {
                self.txn(request, outcome);
            }
            _ => {}
        }
    }
}

impl LogCoreCounters {
    /// Counts a delta entry of `length` bytes that apply has expanded.
    pub(super) fn count_delta(&mut self, length: usize, expanded_length: usize) {
        self.delta_entries += 1;
        self.delta_saved_bytes += expanded_length.saturating_sub(length) as u64;
    }

    /// Records the start time of the running compaction, unless it is already recorded.
    pub(super) fn compacting(&mut self, now: Duration) {
        self.compaction_began.get_or_insert(now);
    }

    /// Records the end of a compaction, and returns its duration.
    pub(super) fn compacted(&mut self, now: Duration) -> Duration {
        let took = now.saturating_sub(self.compaction_began.take().unwrap_or(now));
        self.compactions_ms.observe(took.as_millis() as f64);
        self.compacted_at = Some(now);
        took
    }

    /// Counts an entry that was applied.
    pub(super) fn applied(&mut self, request: &InternalRaftRequest, outcome: &Outcome) {
        let Ok(answer) = &outcome.result else { return };
        let mut counts = EntryOperationCounts::default();
        match answer {
            ApplyResponse::Put(_) => request.put.iter().for_each(|put| counts.put(put)),
            ApplyResponse::Delete(_) => {
                counts.deletes = 1;
                counts.ranges = u64::from(request.delete_range.as_ref().is_some_and(|delete| delete.prev_kv));
            }
            ApplyResponse::Txn(outcome) => request.txn.iter().for_each(|txn| counts.txn(txn, outcome)),
            ApplyResponse::Range(_) => counts.ranges = 1,
            ApplyResponse::LeaseGrant { ttl_s, .. } => {
                self.leases_granted += 1;
                self.lease_ttls.observe(*ttl_s as f64);
            }
            ApplyResponse::LeaseRevoke { deleted, .. } => {
                self.leases_revoked += 1;
                counts.deletes = *deleted as u64;
            }
            // etcd reads the revision for its response.
            ApplyResponse::Compaction => counts.ranges = 1,
            ApplyResponse::LeaseCheckpoint
            | ApplyResponse::Alarm(_)
            | ApplyResponse::Cluster
            | ApplyResponse::Standby { .. }
            | ApplyResponse::Access(_) => {}
        }
        self.puts += counts.puts;
        self.put_bytes += counts.put_bytes;
        self.deletes += counts.deletes;
        self.ranges += counts.ranges + counts.compares;
        self.txns += u64::from(counts.puts + counts.deletes + counts.ranges > 1) + u64::from(counts.compares > 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_proto::etcdserverpb::DeleteRangeRequest;
    use ringd_state_machine::state::StateError;
    use ringd_state_machine::state::outcome::{DeleteOutcome, PutOutcome};

    fn put(prev_kv: bool) -> PutRequest {
        PutRequest {
            key: "key".into(),
            value: "value".into(),
            prev_kv,
            ..Default::default()
        }
    }

    fn operation(request: request_op::Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    const PUT: PutOutcome = PutOutcome {
        revision: 2,
        previous: None,
    };

    fn outcome(answer: ApplyResponse) -> Outcome {
        Outcome {
            revision: 2,
            result: Ok(answer),
        }
    }

    fn numbers(counters: &LogCoreCounters) -> [u64; 5] {
        [
            counters.puts,
            counters.put_bytes,
            counters.deletes,
            counters.ranges,
            counters.txns,
        ]
    }

    #[test]
    fn only_successful_operations_are_counted() {
        let mut counters = LogCoreCounters::default();
        let entry = InternalRaftRequest {
            put: Some(put(false)),
            ..Default::default()
        };
        counters.applied(&entry, &outcome(ApplyResponse::Put(PUT)));
        assert_eq!(numbers(&counters), [1, 8, 0, 0, 0]);
        let failed = Outcome {
            revision: 2,
            result: Err(StateError::NoSpace),
        };
        counters.applied(&entry, &failed);
        assert_eq!(numbers(&counters), [1, 8, 0, 0, 0]);
        let entry = InternalRaftRequest {
            put: Some(put(true)),
            ..Default::default()
        };
        counters.applied(&entry, &outcome(ApplyResponse::Put(PUT)));
        assert_eq!(numbers(&counters), [2, 16, 0, 1, 1]);
    }

    #[test]
    fn a_transaction_counts_for_the_branch_that_was_taken() {
        let nested = TxnRequest {
            success: vec![operation(request_op::Request::RequestPut(put(false)))],
            ..Default::default()
        };
        let delete = DeleteRangeRequest {
            key: "key".into(),
            ..Default::default()
        };
        let mut request = TxnRequest {
            success: vec![operation(request_op::Request::RequestPut(put(false)))],
            failure: vec![
                operation(request_op::Request::RequestDeleteRange(delete)),
                operation(request_op::Request::RequestTxn(nested)),
            ],
            ..Default::default()
        };
        let taken = TxnOutcome {
            revision: 2,
            succeeded: false,
            operations: smallvec::SmallVec::from([
                TxnOperationOutcome::Delete(DeleteOutcome {
                    revision: 2,
                    deleted: 7,
                    previous: Vec::new(),
                }),
                TxnOperationOutcome::Txn(Box::new(TxnOutcome {
                    revision: 0,
                    succeeded: true,
                    operations: [TxnOperationOutcome::Put(PUT)].into(),
                })),
            ]),
        };
        request.compare.resize_with(3, Default::default);
        let entry = InternalRaftRequest {
            txn: Some(request),
            ..Default::default()
        };
        let mut counters = LogCoreCounters::default();
        counters.applied(&entry, &outcome(ApplyResponse::Txn(taken)));
        assert_eq!(numbers(&counters), [1, 8, 1, 3, 2]);
        let mut revoked = LogCoreCounters::default();
        revoked.applied(&entry, &outcome(ApplyResponse::LeaseGrant { id: 1, ttl_s: 60 }));
        revoked.applied(&entry, &outcome(ApplyResponse::LeaseRevoke { id: 1, deleted: 2 }));
        assert_eq!((revoked.leases_granted, revoked.leases_revoked), (1, 1));
        assert_eq!(numbers(&revoked), [0, 0, 2, 0, 1]);
        assert_eq!(revoked.lease_ttls.buckets().sum, 60.0);
    }
}
