//! The leader's lease work: renewals, revoking expired leases, and lease checkpoints, which persist the remaining TTL
//! of long leases.

use super::counters::LogCoreCounters;
use super::mailbox::messages::Reply;
use super::mailbox::replies::{Replies, Waiter};
use super::replication::proposals::Proposals;
use super::replication::read_index::ReadIndexRounds;
use crate::consensus::node::Node;
use crate::limits::{LEASE_CHECKPOINTS_PER_ITERATION, LEASE_REVOKES_PER_ITERATION};
use ringd_proto::etcdserverpb::{
    InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest, RequestHeader,
};
use ringd_state_machine::state::State;
use ringd_state_machine::state::lease::{LeaseRenewalResult, Lessor};
use std::sync::Arc;
use std::time::Duration;

/// Pending lease requests.
#[derive(Default)]
pub(super) struct Leases {
    /// Renewals that wait for their lease's revocation or checkpoint to be applied.
    renewals: Vec<(i64, Waiter)>,
    /// Requests for the list of leases in this loop iteration.
    lists: Vec<Waiter>,
}

impl Leases {
    /// Renews a lease; the caller has confirmed leadership where needed. May return a leader-only proposal.
    pub fn renew(
        &mut self,
        id: i64,
        waiter: Waiter,
        lessor: &mut Lessor,
        replies: &mut Replies,
        counters: &mut LogCoreCounters,
        now: Duration,
    ) -> Option<InternalRaftRequest> {
        let (ttl_s, renewer) = match lessor.renew(id, now) {
            LeaseRenewalResult::Renewed { ttl_s } => {
                counters.leases_renewed += 1;
                (Some(ttl_s), lessor.delegate(id))
            }
            LeaseRenewalResult::NotFound => (Some(0), None),
            LeaseRenewalResult::NotPrimary => (None, None),
            LeaseRenewalResult::AwaitRevoke => {
                self.renewals.push((id, waiter));
                return None;
            }
            LeaseRenewalResult::ClearCheckpoint => {
                // The checkpointed TTL must not outlive the renewal. The renewal is retried once this lease checkpoint
                // is applied.
                self.renewals.push((id, waiter));
                return Some(checkpoints(vec![(id, 0)]));
            }
        };
        let Waiter { core, token } = waiter;
        replies.send(core, Reply::Renewed { token, ttl_s, renewer });
        None
    }

    /// Revokes leases that expired while leadership was confirmed, and proposes lease checkpoints that are due.
    /// `root_header` identifies the revocations as root's; without it etcd members would keep the keys.
    pub fn expire(
        state: &mut State,
        root_header: Option<RequestHeader>,
        reads: &mut ReadIndexRounds,
        node: &Node,
        proposals: &mut Proposals,
        counters: &mut LogCoreCounters,
        now: Duration,
    ) {
        // No other leader can have renewed a lease if this member was still the leader after it expired (safety rule
        // 20).
        let led_until = reads.led_until(node, now).min(now);
        let next = state.lessor().next_expiry();
        if next.is_some_and(|next| next <= now && next > led_until) {
            reads.request_round();
        }
        for id in state.expired_leases(led_until, LEASE_REVOKES_PER_ITERATION) {
            counters.leases_expired += 1;
            let request = InternalRaftRequest {
                header: root_header.clone(),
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

    /// Removes and returns the renewals that waited for these lease checkpoints, so that the caller can retry them.
    pub fn take_written(&mut self, written: &LeaseCheckpointRequest) -> Vec<(i64, Waiter)> {
        let is_written = |id: i64| written.checkpoints.iter().any(|checkpoint| checkpoint.id == id);
        self.renewals.extract_if(.., |(id, _)| is_written(*id)).collect()
    }

    /// Replies to the renewals that waited for the revocation of `lease`.
    pub fn revoked(&mut self, lease: i64, replies: &mut Replies) {
        for (_, Waiter { core, token }) in self.renewals.extract_if(.., |(id, _)| *id == lease) {
            let (ttl_s, renewer) = (Some(0), None);
            replies.send(core, Reply::Renewed { token, ttl_s, renewer });
        }
    }

    /// Fails the waiting renewals when leadership is lost, since the entries they wait for may never be applied. They
    /// are retried on the next leader.
    pub fn fail_renewals(&mut self, replies: &mut Replies) {
        for (_, Waiter { core, token }) in self.renewals.drain(..) {
            let (ttl_s, renewer) = (None, None);
            replies.send(core, Reply::Renewed { token, ttl_s, renewer });
        }
    }

    /// Queues a request for the list of leases.
    pub fn list_for(&mut self, waiter: Waiter) {
        self.lists.push(waiter);
    }

    /// Replies to all queued list requests with one shared list, so each loop iteration builds at most one.
    pub fn reply_to_lists(&mut self, lessor: &Lessor, replies: &mut Replies) {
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
