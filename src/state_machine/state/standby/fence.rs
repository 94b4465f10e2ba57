//! Decides which of the clients' requests a standby cluster or a fence refuses (safety rule 49).

use super::StandbyTracker;
use super::error::StandbyError;
use crate::auth;
use crate::limits::standby::{STANDBY_PREFIX_BYTES_MAX, STANDBY_PREFIXES_MAX};
use crate::state::lease::Lessor;
use crate::state_table::Operation;
use bytes::Bytes;
use ringd_injected_bugs::is_injected;
use ringd_proto::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest, TxnRequest, request_op::Request};
use ringd_proto::interval::RangeEnd;

/// Whether `key` has one of `prefixes`. No prefix stands for all keys.
pub fn covers(prefixes: &[Bytes], key: &[u8]) -> bool {
    prefixes.is_empty() || prefixes.iter().any(|prefix| key.starts_with(prefix))
}

/// Sorts prefixes, and drops those that another one covers.
pub fn normalize_prefixes(prefixes: &[Bytes]) -> Result<Vec<Bytes>, StandbyError> {
    let is_valid = |prefix: &Bytes| (1..=STANDBY_PREFIX_BYTES_MAX).contains(&prefix.len());
    if prefixes.len() > STANDBY_PREFIXES_MAX || !prefixes.iter().all(is_valid) {
        const { assert!(STANDBY_PREFIXES_MAX == 64 && STANDBY_PREFIX_BYTES_MAX == 512) };
        return Err(StandbyError::Invalid("expected at most 64 prefixes of 1 to 512 bytes"));
    }
    // Copied, because the request may be a slice of a much larger buffer.
    let mut sorted = Vec::from_iter(prefixes.iter().map(|prefix| Bytes::copy_from_slice(prefix)));
    sorted.sort_unstable();
    sorted.dedup_by(|next, kept| next.starts_with(kept));
    Ok(sorted)
}

impl StandbyTracker {
    /// The destination of the recovery fence, which a restored or recovered cluster has until its revision is raised.
    pub const RECOVERY_DESTINATION: u64 = u64::MAX;

    pub fn has_recovery_fence(&self) -> bool {
        let fence = self.whole_fence();
        fence.is_some_and(|fence| fence.destination_id == Self::RECOVERY_DESTINATION)
    }

    /// Fails if the cluster refuses a client's request. As with permissions, both branches of a transaction count.
    pub(in crate::state) fn admit(&self, request: &InternalRaftRequest, lessor: &Lessor) -> Result<(), StandbyError> {
        let role = self.role();
        if !role.allows(Operation::Read) && (request.range.is_some() || request.txn.is_some()) {
            return Err(StandbyError::Copying);
        }
        let writes = FencedWrites { tracker: self, lessor };
        let is_global = || request.compaction.is_some() || request.lease_grant.is_some() || auth::is_change(request);
        let is_refused = request.put.as_ref().is_some_and(|put| writes.has_put(put))
            || (request.delete_range.as_ref()).is_some_and(|delete| writes.has_delete(delete))
            || request.txn.as_ref().is_some_and(|txn| writes.has_any(txn))
            || (request.lease_revoke.as_ref()).is_some_and(|revoke| self.freezes_lease(revoke.id, lessor))
            || !role.allows(Operation::Write) && is_global();
        if is_refused && !is_injected!(IgnoresFences) {
            return Err(StandbyError::of_write_in(role));
        }
        Ok(())
    }

    /// Whether a lease belongs to another cluster, so that this one neither renews nor revokes it.
    pub fn freezes_lease(&self, id: i64, lessor: &Lessor) -> bool {
        let has_fenced_key = || self.fenced_prefixes().any(|prefix| lessor.has_key_under(id, prefix));
        self.is_active() && (!self.role().allows(Operation::Write) || has_fenced_key())
    }

    pub(super) fn fenced_prefixes(&self) -> impl Iterator<Item = &Bytes> {
        self.state.fences.iter().flat_map(|fence| &fence.prefixes)
    }
}

/// Finds the writes that a standby cluster or a fence refuses.
struct FencedWrites<'a> {
    tracker: &'a StandbyTracker,
    lessor: &'a Lessor,
}

impl FencedWrites<'_> {
    fn has_range(&self, key: &[u8], end: RangeEnd<'_>) -> bool {
        let overlaps = |prefix: &Bytes| key.starts_with(prefix) || end.contains(key, prefix);
        !self.tracker.role().allows(Operation::Write) || self.tracker.fenced_prefixes().any(overlaps)
    }

    /// A key that joined a frozen lease would never expire.
    fn has_put(&self, put: &PutRequest) -> bool {
        self.has_range(&put.key, RangeEnd::Single) || self.tracker.freezes_lease(put.lease, self.lessor)
    }

    fn has_delete(&self, delete: &DeleteRangeRequest) -> bool {
        self.has_range(&delete.key, RangeEnd::from_request(&delete.range_end))
    }

    /// `proto::depth` has bounded the nesting, and with it the recursion.
    fn has_any(&self, txn: &TxnRequest) -> bool {
        let mut operations = txn.success.iter().chain(&txn.failure);
        operations.any(|operation| match &operation.request {
            Some(Request::RequestPut(put)) => self.has_put(put),
            Some(Request::RequestDeleteRange(delete)) => self.has_delete(delete),
            Some(Request::RequestTxn(nested)) => self.has_any(nested),
            Some(Request::RequestRange(_)) | None => false,
        })
    }
}
