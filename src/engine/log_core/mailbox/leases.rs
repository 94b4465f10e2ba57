//! The requests about leases that only the leader can answer. They travel in batches.

use ringd_state_machine::state::lease::{DelegatedRenewer, TimeToLive};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The request that a batch makes for each of its leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseOperation {
    Renew,
    TimeToLive,
    TimeToLiveWithKeys,
}

impl LeaseOperation {
    pub const ALL: [LeaseOperation; 3] = [Self::Renew, Self::TimeToLive, Self::TimeToLiveWithKeys];
}

/// The result for one lease of a batch.
#[derive(Debug)]
pub enum LeaseAnswer {
    /// Ask the leader again. Either this member does not lead, or the answer would delay or enlarge the whole batch.
    Retry,
    NotFound,
    Renewed {
        ttl_s: i64,
        /// Lets the requesting thread renew the lease directly from now on, where that is allowed.
        renewer: Option<DelegatedRenewer>,
    },
    Remaining(TimeToLive),
}

/// A check of a user's access to all keys of a lease.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseCheck {
    /// The user's name, and the auth revision at which the user was authenticated.
    pub user: Arc<(String, u64)>,
    /// `None` for all leases.
    pub id: Option<i64>,
}

/// The result of each check. Equal ones share a `run`, which visits all keys of a lease while raft's heartbeats wait.
pub(crate) fn run_checks<T: Copy>(checks: &[LeaseCheck], mut run: impl FnMut(&LeaseCheck) -> T) -> Vec<T> {
    let mut results = BTreeMap::new();
    checks
        .iter()
        .map(|check| *results.entry(check).or_insert_with(|| run(check)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_checks_of_the_same_user_revision_and_lease_share_a_run() {
        let distinct = [("ann", 1, 7), ("bob", 1, 7), ("ann", 2, 7), ("ann", 1, 8)];
        let checks = distinct.repeat(100).into_iter().map(|(name, revision, id)| LeaseCheck {
            user: Arc::new((name.to_string(), revision)),
            id: Some(id),
        });
        let mut runs = 0_usize;
        let results = run_checks(&Vec::from_iter(checks), |_| {
            runs += 1;
            runs
        });
        assert_eq!(results, [1_usize, 2, 3, 4].repeat(100));
    }
}
