//! Tracks the destination's leases, because no watch reports grants and revocations.
//!
//! An ID can be revoked and granted again, with another TTL, between two lists of the leases. So a TTL is looked up
//! again whenever a record names the lease, and a few others are in every poll.

use ringd_client::proto::admin::ReplicatedLease;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Bound::{Excluded, Unbounded};

/// The number of leases whose TTL the replicator looks up again in each poll, although no record has named them.
const LEASE_RECHECKS: usize = 32;

/// The leases that the destination has once it has applied the outbox.
#[derive(Default)]
pub(crate) struct LeaseTracker {
    /// For each: the TTL that this process has sent. The destination makes up one for a lease that a record names.
    ttls: BTreeMap<i64, Option<i64>>,
    /// The leases that were noted since their last lookup began.
    named: BTreeSet<i64>,
    /// The lease after which the rechecks continue.
    rechecked: i64,
}

impl LeaseTracker {
    /// Notes a lease that the destination has, or that a record names.
    pub(super) fn note(&mut self, id: i64) {
        if id != 0 {
            self.ttls.entry(id).or_default();
            self.named.insert(id);
        }
    }

    /// The leases that a list of the source's, requested after this call, has unless they have ended.
    pub(super) fn ids(&self) -> Vec<i64> {
        self.ttls.keys().copied().collect()
    }

    /// Whether a lease's TTL must be sent. A standby of some prefixes gets only the leases of its keys.
    pub(super) fn needs_ttl(&self, id: i64, has_all_keys: bool) -> bool {
        self.ttls.get(&id).map_or(has_all_keys, Option::is_none)
    }

    pub(super) fn has_named(&self) -> bool {
        !self.named.is_empty()
    }

    /// The leases that were noted since the last call, which the caller looks up.
    pub(super) fn take_named(&mut self) -> BTreeSet<i64> {
        std::mem::take(&mut self.named)
    }

    /// The leases to look up in a poll that has found those that are `alive`.
    pub(super) fn take_due(&mut self, alive: &HashSet<i64>, has_all_keys: bool) -> BTreeSet<i64> {
        let mut due = self.take_named();
        due.extend(alive.iter().filter(|id| self.needs_ttl(**id, has_all_keys)));
        let later = self.ttls.range((Excluded(self.rechecked), Unbounded));
        for (id, _) in later.chain(&self.ttls).take(LEASE_RECHECKS) {
            self.rechecked = *id;
            due.insert(*id);
        }
        due
    }

    /// The changes that set these TTLs.
    pub(super) fn set_ttls(&mut self, mut ttls: Vec<(i64, i64)>) -> Vec<ReplicatedLease> {
        ttls.retain(|(id, ttl)| *ttl > 0 && self.ttls.insert(*id, Some(*ttl)) != Some(Some(*ttl)));
        ttls.into_iter().map(|(id, ttl)| ReplicatedLease { id, ttl }).collect()
    }

    /// The changes that end the leases among `known` that are not `alive`, and then set these TTLs.
    pub(super) fn update(
        &mut self,
        known: &[i64],
        alive: &HashSet<i64>,
        ttls: Vec<(i64, i64)>,
    ) -> Vec<ReplicatedLease> {
        let ended = known.iter().filter(|id| !alive.contains(id));
        let mut changes = Vec::from_iter(ended.map(|id| ReplicatedLease { id: *id, ttl: 0 }));
        for lease in &changes {
            self.ttls.remove(&lease.id);
        }
        changes.extend(self.set_ttls(ttls));
        changes
    }
}
