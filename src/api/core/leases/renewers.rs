//! Leases that a serve core may renew without a round trip to the log core (see `state::lease`).

use crate::limits::API_RENEWERS;
use ringd_state_machine::state::lease::DelegatedRenewer;
use std::collections::HashMap;
use std::time::Duration;

/// Handles for renewing leases locally, by lease id. The log core supplies a missing one with the next renewal.
#[derive(Default)]
pub(crate) struct LeaseRenewers(HashMap<i64, DelegatedRenewer>);

impl LeaseRenewers {
    /// Renews a lease and returns its TTL; `None` if the log core has to renew it. `now` is on that thread's clock.
    pub(crate) fn renew(&mut self, id: i64, now: Duration) -> Option<i64> {
        let ttl_s = self.0.get(&id)?.renew(now);
        if ttl_s.is_none() {
            self.0.remove(&id);
        }
        ttl_s
    }

    /// Stores the handle for renewing a lease locally. When the map is full, every second entry is evicted.
    pub(crate) fn insert(&mut self, id: i64, renewer: Option<DelegatedRenewer>) {
        let Some(renewer) = renewer else { return };
        if self.0.len() >= API_RENEWERS {
            let mut stays = false;
            self.0.retain(|_, _| {
                stays = !stays;
                stays
            });
        }
        self.0.insert(id, renewer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_state_machine::state::lease::{Lessor, LessorConfig};

    #[test]
    fn is_bounded_and_drops_revoked_renewers() {
        let now = Duration::ZERO;
        let mut lessor = Lessor::new(LessorConfig::default());
        lessor.promote(now, now);
        lessor.set_delegating(true);
        let mut renewers = LeaseRenewers::default();
        let leases = 2 * API_RENEWERS as i64;
        for id in 1..=leases {
            lessor.grant(id, 60, now).unwrap();
            renewers.insert(id, lessor.delegate(id));
            assert!(renewers.0.len() <= API_RENEWERS);
        }
        assert_eq!(renewers.renew(leases, now), Some(60));
        lessor.set_delegating(false);
        assert_eq!(renewers.renew(leases, now), None);
        assert!(!renewers.0.contains_key(&leases));
    }
}
