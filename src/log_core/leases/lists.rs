//! The requests that visit all leases, or all keys of one: the list of leases, and permission checks. Their cost grows
//! with the state, so equal requests share one result.

use super::Leases;
use crate::mailbox::leases::LeaseCheck;
use crate::mailbox::messages::Reply;
use crate::mailbox::replies::{Replies, Waiter};
use ringd_state_machine::state::State;
use ringd_state_machine::state::lease::Lessor;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Leases {
    /// Queues a request for the list of leases.
    pub(crate) fn list_for(&mut self, waiter: Waiter) {
        self.lists.push(waiter);
    }

    /// Checks permissions on the keys of leases. The check for a list visits every lease, so it waits like the list.
    pub(crate) fn check(
        &mut self,
        waiter: Waiter,
        mut checks: Vec<LeaseCheck>,
        writes: bool,
        state: &State,
        replies: &mut Replies,
    ) {
        if !writes && matches!(checks[..], [LeaseCheck { id: None, .. }]) {
            return self.list_checks.push((waiter, checks.remove(0)));
        }
        let Waiter { core, token } = waiter;
        let permitted = run_checks(&checks, |LeaseCheck { user, id }| {
            state.check_lease(&user.0, user.1, *id, writes)
        });
        replies.send(core, Reply::LeasesChecked { token, permitted });
    }

    /// Replies to the queued checks, so each loop iteration runs at most one for each user.
    pub(crate) fn reply_to_list_checks(&mut self, state: &State, replies: &mut Replies) {
        if self.list_checks.is_empty() {
            return;
        }
        let (waiters, checks): (Vec<_>, Vec<_>) = self.list_checks.drain(..).unzip();
        let results = run_checks(&checks, |LeaseCheck { user, id }| {
            state.check_lease(&user.0, user.1, *id, false)
        });
        for (Waiter { core, token }, result) in waiters.into_iter().zip(results) {
            let permitted = vec![result];
            replies.send(core, Reply::LeasesChecked { token, permitted });
        }
    }

    /// Replies to all queued list requests with one shared list, so each loop iteration builds at most one.
    pub(crate) fn reply_to_lists(&mut self, lessor: &Lessor, replies: &mut Replies) {
        if self.lists.is_empty() {
            return;
        }
        let ids: Arc<[i64]> = lessor.ids().into();
        for Waiter { core, token } in self.lists.drain(..) {
            let ids = ids.clone();
            replies.send(core, Reply::Leases { token, ids });
        }
    }
}

/// The result of each check. Equal checks share one call of `run`, because that visits all keys of a lease while raft's
/// heartbeats wait.
fn run_checks<T: Copy>(checks: &[LeaseCheck], mut run: impl FnMut(&LeaseCheck) -> T) -> Vec<T> {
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
