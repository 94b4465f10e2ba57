//! Which keys of a view may be stale because another cluster takes their writes (safety rule 70).

use crate::state_table::{ClusterRole, Operation};
use bytes::Bytes;
use ringd_proto::etcdserverpb::{TxnRequest, request_op::Request};
use ringd_proto::interval::RangeEnd;
use std::sync::Arc;
use std::time::Duration;

/// What decides, beside the cluster's role, whether a read is current. Apply never depends on it.
#[derive(Clone, Debug, Default)]
pub struct Freshness {
    /// Until when, by the log core's clock, a standby cluster counts as following its source.
    pub(crate) follows_until: Duration,
    /// The prefixes that have moved to other clusters, if there are any.
    pub(crate) fenced_prefixes: Option<Arc<[Bytes]>>,
}

impl Freshness {
    /// Whether all keys of a cluster in `role` may be stale. Only a standby cluster reads the clock.
    #[inline]
    pub fn is_stale(&self, role: ClusterRole, now: impl FnOnce() -> Duration) -> bool {
        !role.allows(Operation::CurrentRead) || role == ClusterRole::Standby && now() >= self.follows_until
    }

    #[inline]
    pub fn has_fenced_prefixes(&self) -> bool {
        self.fenced_prefixes.is_some()
    }

    pub fn fenced_prefix_count(&self) -> usize {
        self.fenced_prefixes.as_ref().map_or(0, |prefixes| prefixes.len())
    }

    /// Whether a key of the range has a fenced prefix.
    pub fn is_fenced(&self, key: &[u8], range_end: &[u8]) -> bool {
        let end = RangeEnd::from_request(range_end);
        let overlaps = |prefix: &Bytes| key.starts_with(prefix) || end.contains(key, prefix);
        (self.fenced_prefixes.as_ref()).is_some_and(|prefixes| prefixes.iter().any(overlaps))
    }

    /// Whether a transaction compares or reads such a key. `proto::depth` has bounded the recursion.
    pub fn reads_fenced_key(&self, txn: &TxnRequest) -> bool {
        let mut operations = txn.success.iter().chain(&txn.failure);
        (txn.compare.iter()).any(|compare| self.is_fenced(&compare.key, &compare.range_end))
            || operations.any(|operation| match &operation.request {
                Some(Request::RequestRange(range)) => self.is_fenced(&range.key, &range.range_end),
                Some(Request::RequestTxn(nested)) => self.reads_fenced_key(nested),
                _ => false,
            })
    }
}
