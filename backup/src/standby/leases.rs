//! Tracks the destination's leases, because no watch reports grants and revocations.

use ringd_client::proto::admin::ReplicatedLease;
use std::collections::{HashMap, HashSet};

/// The leases that the destination has once it has applied the outbox.
#[derive(Default)]
pub struct LeaseTracker {
    /// For each: whether this process has sent its TTL. The destination makes up one for a lease that a record names.
    has_ttl: HashMap<i64, bool>,
}

impl LeaseTracker {
    /// Notes a lease that the destination has, or that a record names.
    pub fn note(&mut self, id: i64) {
        if id != 0 {
            self.has_ttl.entry(id).or_insert(false);
        }
    }

    /// The leases that a list of the source's, requested after this call, has unless they have ended.
    pub fn ids(&self) -> Vec<i64> {
        self.has_ttl.keys().copied().collect()
    }

    /// Whether a lease's TTL must be sent. A standby of some prefixes gets only the leases of its keys.
    pub fn needs_ttl(&self, id: i64, has_all_keys: bool) -> bool {
        self.has_ttl.get(&id).map_or(has_all_keys, |has_ttl| !has_ttl)
    }

    /// The changes that set these TTLs, and end the leases among `known` that are not `alive`.
    pub fn update(&mut self, known: &[i64], alive: &HashSet<i64>, ttls: Vec<(i64, i64)>) -> Vec<ReplicatedLease> {
        let ended = known.iter().filter(|id| !alive.contains(id)).map(|id| (*id, 0));
        let granted = ttls.into_iter().filter(|(_, ttl)| *ttl > 0);
        let changes = Vec::from_iter(ended.chain(granted).map(|(id, ttl)| ReplicatedLease { id, ttl }));
        for lease in &changes {
            match lease.ttl {
                0 => self.has_ttl.remove(&lease.id),
                _ => self.has_ttl.insert(lease.id, true),
            };
        }
        changes
    }
}
