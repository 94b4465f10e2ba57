//! The result of applying an entry. It refers to key-values by revision instead of copying them.
//!
//! On the member with the waiting client, the thread that owns the connection encodes the response from the view that
//! accompanies the outcome, and fills in the header fields other than the revision. Other members discard the outcome.

use crate::auth;
use crate::mvcc::revision::Revision;
use crate::state::error::StateError;
use crate::state::range::RangeEvaluator;
use ringd_proto::etcdserverpb::AlarmMember;
use smallvec::SmallVec;

/// The result of applying one log entry.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    /// The store's revision after the entry.
    pub revision: i64,
    /// The response, or the reason why the request had no effect.
    pub result: Result<ApplyResponse, StateError>,
}

impl Outcome {
    /// See [`ApplyResponse::reads_at`].
    pub fn reads_at(&self) -> Option<i64> {
        self.result.as_ref().ok()?.reads_at()
    }
}

impl ApplyResponse {
    /// The lowest main revision whose key-values the response returns; `None` when it returns none.
    pub fn reads_at(&self) -> Option<i64> {
        match self {
            ApplyResponse::Range(range) => range.reads_at(),
            ApplyResponse::Put(put) => put.reads_at(),
            ApplyResponse::Delete(delete) => delete.reads_at(),
            ApplyResponse::Txn(txn) => txn.reads_at(),
            _ => None,
        }
    }
}

impl PutOutcome {
    fn reads_at(&self) -> Option<i64> {
        self.previous.map(|_| self.revision - 1)
    }
}

impl DeleteOutcome {
    fn reads_at(&self) -> Option<i64> {
        self.previous.first().map(|_| self.revision - 1)
    }
}

impl TxnOutcome {
    /// Whether a response can be built from this outcome, which requires the results of all its ranges.
    pub fn is_complete(&self) -> bool {
        self.operations.iter().all(|operation| match operation {
            TxnOperationOutcome::Range(RangeOutcome::Skipped) => false,
            TxnOperationOutcome::Txn(nested) => nested.is_complete(),
            _ => true,
        })
    }

    fn reads_at(&self) -> Option<i64> {
        let of_operation = |operation: &TxnOperationOutcome| match operation {
            TxnOperationOutcome::Range(range) => range.reads_at(),
            TxnOperationOutcome::Txn(nested) => nested.reads_at(),
            TxnOperationOutcome::Put(put) => put.reads_at(),
            TxnOperationOutcome::Delete(delete) => delete.reads_at(),
            TxnOperationOutcome::Empty => None,
        };
        self.operations.iter().filter_map(of_operation).min()
    }
}

impl RangeOutcome {
    fn reads_at(&self) -> Option<i64> {
        match self {
            RangeOutcome::Deferred { at_main, .. } => Some(*at_main),
            // Read from one revision earlier: later writes of the transaction may have replaced the key-values.
            RangeOutcome::Evaluated(run) => Some(run.at_main() - 1),
            RangeOutcome::Skipped => None,
        }
    }
}

/// The response to an applied request, by request type.
#[derive(Clone, Debug, PartialEq)]
pub enum ApplyResponse {
    /// The response to a `Range` that went through the log.
    Range(RangeOutcome),
    /// The response to a `Put`.
    Put(PutOutcome),
    /// The response to a `DeleteRange`.
    Delete(DeleteOutcome),
    /// The response to a `Txn`.
    Txn(TxnOutcome),
    /// The response to a `Compact`. Physical removal continues afterwards.
    Compaction,
    /// The response to a `LeaseGrant`.
    LeaseGrant {
        id: i64,
        /// The time to live granted, in seconds.
        ttl_s: i64,
    },
    /// The response to a `LeaseRevoke`.
    LeaseRevoke {
        /// The lease ID, for requests that are waiting for this revocation.
        id: i64,
        /// The number of keys deleted.
        deleted: usize,
    },
    /// The response to a `LeaseCheckpoint`.
    LeaseCheckpoint,
    /// `Alarm`: the alarms of the response. `None` for an unknown action, for which etcd returns nothing.
    Alarm(Option<Vec<AlarmMember>>),
    /// The response to a cluster version, member attribute, downgrade or quota request.
    Cluster,
    /// The response to a change of a standby cluster or of a fence, or to a replicator's batch.
    Standby {
        /// The epoch after the request.
        epoch: u64,
    },
    /// The response to an auth request.
    Access(auth::AuthResponse),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PutOutcome {
    /// The revision in the response header.
    pub revision: i64,
    /// The revision of the previous key-value, if `prev_kv` was set and the key existed.
    pub previous: Option<Revision>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteOutcome {
    /// The revision in the response header.
    pub revision: i64,
    /// How many keys were deleted.
    pub deleted: i64,
    /// The revisions of the deleted key-values in key order, if `prev_kv` was set.
    pub previous: Vec<Revision>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct TxnOutcome {
    /// The revision in the response header; 0 in a nested transaction, whose header is empty.
    pub revision: i64,
    /// Whether the compares held, so that the success branch was taken.
    pub succeeded: bool,
    /// The result of each operation of the branch taken. Kubernetes' single operation is inline, because memory that
    /// the log core allocates and a serve core frees costs both of them cache misses.
    pub operations: SmallVec<TxnOperationOutcome, 1>,
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum TxnOperationOutcome {
    /// The result of a range.
    Range(RangeOutcome),
    /// The result of a put.
    Put(PutOutcome),
    /// The result of a delete range.
    Delete(DeleteOutcome),
    /// The result of a nested transaction.
    Txn(Box<TxnOutcome>),
    /// A transaction operation that holds no request.
    Empty,
}

/// The result of a range that went through the log.
#[derive(Clone, Debug, PartialEq)]
pub enum RangeOutcome {
    /// The range is not evaluated yet. The caller runs it at revision `at_main` on the view that accompanies the
    /// outcome (`RangeEvaluator::resolved`), even if that view reports the revision as compacted.
    Deferred {
        /// The revision in the response header.
        revision: i64,
        /// The revision to read at.
        at_main: i64,
    },
    /// The range request lies between two writes of its transaction, so apply had to evaluate it. All key-values are
    /// collected; the caller sorts and limits them with `finish`.
    Evaluated(Box<RangeEvaluator>),
    /// The range was not evaluated, because no client of this member is waiting, or the response has grown too large.
    Skipped,
}
