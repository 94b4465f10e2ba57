//! Proposes the revocations of expired leases, and the lease checkpoints that are due.

use super::{Leases, checkpoints};
use crate::consensus::node::Node;
use crate::counters::LogCoreCounters;
use crate::limits::LEASE_CHECKPOINTS_PER_ITERATION;
use crate::requests::proposals::Proposals;
use crate::requests::read_index::ReadIndexRounds;
use ringd_proto::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest, RequestHeader};
use ringd_state_machine::auth::ROOT;
use ringd_state_machine::state::State;
use std::time::Duration;

/// Lease revocations proposed per loop iteration.
const LEASE_REVOKES_PER_ITERATION: usize = 500;
/// While this many proposals are pending, revocations of expired leases are spaced out. Stopping them instead would let
/// writes starve the expiry.
const LEASE_REVOKE_BACKLOG: usize = 4096;
/// The time between two revocations that are spaced out, which gives twice etcd's rate.
const LEASE_REVOKE_SPACING: Duration = Duration::from_micros(500);

impl Leases {
    /// The time before which `expire` does nothing, so that a mass expiry leaves space in the log for clients.
    pub(crate) fn revocations_resume_at(&self, proposals: &Proposals) -> Duration {
        if self.hold.is_active() {
            Duration::MAX
        } else if proposals.count() < LEASE_REVOKE_BACKLOG {
            Duration::ZERO
        } else {
            self.revocations_due
        }
    }

    /// Revokes leases that expired while leadership was confirmed, and proposes lease checkpoints that are due. One
    /// revocation may delete `keys_max` keys.
    pub(crate) fn expire(
        &mut self,
        (state, keys_max): (&mut State, usize),
        reads: &mut ReadIndexRounds,
        node: &Node,
        proposals: &mut Proposals,
        counters: &mut LogCoreCounters,
        now: Duration,
    ) {
        if now < self.revocations_resume_at(proposals) {
            return;
        }
        // No other leader can have renewed a lease if this member was still the leader after it expired (safety rule
        // 20).
        let led_until = reads.led_until(node, now).min(now);
        let next = state.lessor().next_expiry();
        if next.is_some_and(|next| next <= now && next > led_until) {
            reads.request_round();
        }
        self.revocations_due = now;
        for id in state.expired_leases(led_until, LEASE_REVOKES_PER_ITERATION) {
            assert!(
                !self.hold.is_active(),
                "no lease expires during a hold (safety rule 67)"
            );
            assert!(
                has_expired(state, id, led_until),
                "a lease expires only at a time for which a quorum has confirmed the leader (safety rule 20)"
            );
            let keys = state.lessor().key_count(id);
            if keys > keys_max {
                tracing::warn!(
                    "lease-id" = format_args!("{id:016x}"),
                    keys,
                    "keeping an expired lease, because deleting its keys at once would exceed the memory limit; \
                     delete them in parts"
                );
                state.keep_expired_lease(id, led_until);
                continue;
            }
            self.revocations_due += LEASE_REVOKE_SPACING;
            // The revocation is made in root's name, because etcd members would otherwise keep the lease's keys.
            let header = state.accounts().permissions().map(|permissions| RequestHeader {
                username: ROOT.to_string(),
                auth_revision: permissions.revision(),
                ..Default::default()
            });
            counters.leases_expired += 1;
            let request = InternalRaftRequest {
                header,
                lease_revoke: Some(LeaseRevokeRequest { id }),
                ..Default::default()
            };
            proposals.add_leader_only(request, now);
        }
        let due = state.due_lease_checkpoints(now, LEASE_CHECKPOINTS_PER_ITERATION);
        if !due.is_empty() {
            proposals.add_leader_only(checkpoints(due), now);
        }
    }
}

/// Whether this member keeps an expiry for a lease, and not a whole second of its TTL is left at `time`.
fn has_expired(state: &State, id: i64, time: Duration) -> bool {
    let lease = state.lessor().time_to_live(id, false, time);
    lease
        .and_then(|lease| lease.remaining_s)
        .is_some_and(|remaining_s| remaining_s <= 0)
}
