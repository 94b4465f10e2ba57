//! The leases of a standby cluster, which a replicator copies from the source cluster.

use super::Lessor;
use ringd_proto::ringdpb::ReplicatedLease;
use std::time::Duration;

/// The TTL, in seconds, of a lease that a record names before the replicator has looked the lease up.
pub(crate) const STANDBY_UNKNOWN_LEASE_TTL_S: i64 = 60;

impl Lessor {
    /// Grants, changes or, with a TTL of 0, revokes a lease that a replicator's batch lists.
    pub(in crate::state) fn apply_replicated(&mut self, lease: &ReplicatedLease, now: Duration) {
        match lease.ttl {
            // The source has granted the ID again, and the records are ahead of the list of leases.
            0 if self.keys(lease.id).next().is_some() => {}
            0 => self.revoke(lease.id),
            ttl_s => self.set_ttl(lease.id, ttl_s, now),
        }
    }

    /// Grants the lease that a replicated record names, with a provisional TTL, unless it exists or `id` is 0.
    pub(in crate::state) fn grant_if_unknown(&mut self, id: i64, now: Duration) {
        if id != 0 && !self.contains(id) {
            self.set_ttl(id, STANDBY_UNKNOWN_LEASE_TTL_S, now);
        }
    }

    /// Grants a lease of a standby cluster's source, or changes its TTL. The ID and the TTL must be valid.
    pub(super) fn set_ttl(&mut self, id: i64, ttl_s: i64, now: Duration) {
        let Some(lease) = self.leases.get_mut(&id) else {
            let granted = self.grant(id, ttl_s, now);
            return debug_assert!(granted.is_ok(), "the lease was verified");
        };
        lease.reclaim();
        (lease.ttl_s, lease.remaining_ttl_s, lease.delegation) = (ttl_s.max(self.config.min_ttl_s), 0, None);
        self.changed.insert(id);
        self.unlogged.push(ReplicatedLease { id, ttl: lease.ttl_s });
    }
}
