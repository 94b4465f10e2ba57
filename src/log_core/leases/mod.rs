//! Leases: the leader renews them, and ends those that have expired.
//!
//! # Problem
//!
//! A lease deletes its keys once its holder stops renewing it, and locks and elections rely on that. A lease that ends
//! too early lets two clients hold one lock. Members have no common clock, a deposed leader may still believe that it
//! leads, and renewals are too frequent to write to the log. So a lease's existence is replicated, while its expiry
//! time is kept only in the leader's memory.
//!
//! # Invariants
//!
//! * Grants, revocations and lease checkpoints are log entries, and apply never acts on an expiry time. An expired
//!   lease ends when the revocation that the leader has proposed is applied (safety rule 20).
//! * The leader proposes that revocation only after a quorum has confirmed its leadership at a time after the expiry,
//!   so no other leader can have renewed the lease.
//! * A renewal succeeds only after a quorum has confirmed the leader, and overtakes no committed entry that could
//!   change its outcome. No renewal succeeds once this leader has proposed the lease's revocation.
//! * Time in which the leader cannot renew does not count against a lease, for up to a minute (safety rules 20 and 67).
//!   A lease that has got half of its TTL back gets no more until it is renewed.
//! * A lease with a key that a fence or a standby cluster protects is neither renewed nor expired here (safety rule
//!   49).
//!
//! # Phases
//!
//! 1. **Grant.** Apply adds the lease to every member's `Lessor`. Only the leader's lessor, the *primary*, also sets an
//!    expiry time.
//! 2. **Renewal.** Serve cores send keep-alives to the leader in batches. A batch waits for a ReadIndex round and for
//!    apply to reach the round's index. If apply is slow, the leader scans the unapplied entries and answers anyway. A
//!    renewal that would have to wait for a log entry gets `Retry`, so that it delays no other lease of its batch.
//! 3. **Delegation.** A cluster's only voter needs no round. Its answer carries a `DelegatedRenewer`, with which the
//!    serve core renews the lease by one atomic operation, without the log core. The lessor reclaims that handle before
//!    the lease is revoked, and when the member stops being the only voter. Three places decide on delegation:
//!    * `primary::follow_leadership` requires the only voter, and neither a fence nor a standby cluster.
//!    * `Lessor::delegate` requires that lease checkpoints are off, and that the lease has no checkpointed TTL.
//!    * `api::leases::keep_alive` uses the handle only if the stream has no earlier request pending, and the user needs
//!      no permission check.
//! 4. **Hold.** While a core is late, no quorum is heard or renewals get no answer, no lease expires. Afterwards every
//!    lease gets the lost time back, or its full TTL if a core was stuck. A hold that reaches a minute ends, and the
//!    lost time is not given back.
//! 5. **Lease checkpoint.** With the feature gate `LeaseCheckpoint`, the leader writes the remaining TTL of long leases
//!    to the log, so that changes of leader do not extend them forever. A renewal first clears that checkpoint, by
//!    another entry. These entries have nothing to do with the checkpoints of the page file.
//! 6. **Expiry.** In each loop iteration the leader proposes a bounded number of revocations, and spaces them out while
//!    many proposals are pending. The constants in `expiry` set that pace. If a lease still exists after the lessor's
//!    `LEASE_REVOKE_RETRY`, the leader proposes the revocation again.
//! 7. **Change of leader.** The old leader forgets all expiry times. Once the new one has applied an entry of its term,
//!    `Lessor::promote` gives every lease its full TTL, or the checkpointed remainder, plus a grace period.
//!    `Leadership::time_without_leader` sets the grace period: an election timeout, or zero for the only voter. With at
//!    least `LEASE_REVOKE_RATE_PER_SECOND` leases, `state::lease::takeover` postpones some expiries further, so that at
//!    most `LEASE_EXPIRIES_PER_SECOND` fall in one second. Neither constant limits the proposals of phase 6.
//!
//! # Files
//!
//! * `renewals`: renewals and TTL queries. `backlog`: the unapplied entries that a renewal may overtake.
//! * `expiry`: revocations and lease checkpoints. `hold`: the outages that postpone them.
//! * `primary`: promotion and demotion of the lessor, and whether it delegates.
//! * `lists`: the list of leases, and permission checks on their keys.
//!
//! The other parts lie in other layers:
//!
//! * `state::lease` has the `Lessor` with the leases, their keys and their timers, because apply changes them.
//! * `api::leases` has the keep-alive streams, the batches and their way to the leader, because it needs sockets.
//! * `log_core::mailbox::leases` has the messages between the two kinds of cores, and
//!   `log_core::requests::read_index` the rounds, which leases share with reads.
//!
//! # Tests
//!
//! * `log_core::core::tests::leases` covers expiry, its pace and lease checkpoints on one member. The tests named
//!   `rule_20_…` and `rule_67_…` cover holds, slow applies and a partitioned leader.
//! * `state::lease::tests` covers the lessor, including delegation and the expiries that a new leader assigns.
//! * The cluster simulation checks that no lease ends early, and `expiry_without_confirmed_leadership_is_detected`
//!   shows that this check works. Its `sole_voter_renews_leases_without_its_log_core` covers delegation.

mod backlog;
mod expiry;
pub(super) mod hold;
mod lists;
pub(super) mod primary;
mod renewals;

use super::counters::LogCoreCounters;
use super::mailbox::leases::LeaseCheck;
use super::mailbox::replies::{Replies, Waiter};
use super::options::Options;
use super::requests::proposals::Proposals;
use crate::consensus::node::Node;
use backlog::ApplyBacklog;
use hold::ExpiryHold;
use ringd_proto::etcdserverpb::{InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest};
use ringd_state_machine::state::State;
use std::collections::HashSet;
use std::time::Duration;

/// The parts of the log core that answering a request about leases needs.
pub(super) struct LeaseContext<'a> {
    pub state: &'a mut State,
    pub node: &'a Node,
    pub proposals: &'a mut Proposals,
    pub counters: &'a mut LogCoreCounters,
    pub replies: &'a mut Replies,
}

/// The leader's lease work in progress.
#[derive(Default)]
pub(super) struct Leases {
    /// The leases whose checkpoints this member has proposed to clear since `clearing_since`.
    clearing: HashSet<i64>,
    clearing_since: Duration,
    /// When the next revocations are proposed, however many other proposals are pending.
    revocations_due: Duration,
    /// Requests for the list of leases in this loop iteration.
    lists: Vec<Waiter>,
    /// The permission checks on all leases, which precede a list, in this loop iteration.
    list_checks: Vec<(Waiter, LeaseCheck)>,
    pub hold: ExpiryHold,
    backlog: ApplyBacklog,
}

impl Leases {
    pub(super) fn new(options: &Options) -> Leases {
        Leases {
            hold: ExpiryHold::new(options),
            ..Leases::default()
        }
    }
}

/// Builds a lease checkpoint request from (lease ID, remaining TTL in seconds) pairs.
fn checkpoints(remaining: Vec<(i64, i64)>) -> InternalRaftRequest {
    let checkpoints = remaining
        .into_iter()
        .map(|(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl });
    InternalRaftRequest {
        lease_checkpoint: Some(LeaseCheckpointRequest {
            checkpoints: checkpoints.collect(),
        }),
        ..Default::default()
    }
}
