//! What the leader does about leases: it renews them and tells what is left of them, revokes those that have run out,
//! and writes down what is left of long ones.

use super::counters::Counters;
use super::mailbox::messages::Reply;
use super::mailbox::replies::{Replies, Waiter};
use super::replication::proposals::Proposals;
use super::replication::read_index::ReadIndexRounds;
use crate::consensus::node::Node;
use crate::limits::{LEASE_CHECKPOINTS_PER_TURN, LEASE_REVOKES_PER_TURN};
use crate::proto::etcdserverpb::{
    InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest, RequestHeader,
};
use crate::state::lease::{Lessor, Renewal};
use std::sync::Arc;
use std::time::Duration;

/// Who waits for something about leases.
#[derive(Default)]
pub(super) struct Leases {
    /// Renewals that wait for a lease's revocation, or for a checkpoint of it.
    renewals: Vec<(i64, Waiter)>,
    /// Who asked for the list of leases in this turn.
    lists: Vec<Waiter>,
}

impl Leases {
    /// Renews a lease: this member is known to lead still, or not to. What is returned only the leader may propose.
    pub fn renew(
        &mut self,
        id: i64,
        waiter: Waiter,
        lessor: &mut Lessor,
        replies: &mut Replies,
        counters: &mut Counters,
        now: Duration,
    ) -> Option<InternalRaftRequest> {
        let (ttl_s, renewer) = match lessor.renew(id, now) {
            Renewal::Renewed { ttl_s } => {
                counters.leases_renewed += 1;
                (Some(ttl_s), lessor.delegate(id))
            }
            Renewal::NotFound => (Some(0), None),
            Renewal::NotPrimary => (None, None),
            Renewal::AwaitRevoke => {
                self.renewals.push((id, waiter));
                return None;
            }
            Renewal::ClearCheckpoint => {
                // What is left at the last checkpoint must not outlive the renewal; asked again when that is applied.
                self.renewals.push((id, waiter));
                return Some(checkpoints(vec![(id, 0)]));
            }
        };
        let Waiter { core, token } = waiter;
        replies.send(core, Reply::Renewed { token, ttl_s, renewer });
        None
    }

    /// Revokes what had run out while this member was known to lead, and writes down what is left of long ones.
    /// `root_header`: the name under which that is asked, without which members of etcd would keep the keys.
    pub fn expire(
        lessor: &mut Lessor,
        root_header: Option<RequestHeader>,
        reads: &mut ReadIndexRounds,
        node: &Node,
        proposals: &mut Proposals,
        counters: &mut Counters,
        now: Duration,
    ) {
        // What has run out was not renewed by another leader if this one led until after that (rule 20).
        let led_until = reads.led_until(node, now).min(now);
        let next = lessor.next_expiry();
        if next.is_some_and(|next| next <= now && next > led_until) {
            reads.request_round();
        }
        for id in lessor.expired(led_until, LEASE_REVOKES_PER_TURN) {
            counters.leases_expired += 1;
            let request = InternalRaftRequest {
                header: root_header.clone(),
                lease_revoke: Some(LeaseRevokeRequest { id }),
                ..Default::default()
            };
            proposals.add_leader_only(request, now);
        }
        let due = lessor.due_checkpoints(now, LEASE_CHECKPOINTS_PER_TURN);
        if !due.is_empty() {
            proposals.add_leader_only(checkpoints(due), now);
        }
    }

    /// Takes out the renewals that waited for these checkpoints: they are to be asked for again.
    pub fn take_written(&mut self, written: &LeaseCheckpointRequest) -> Vec<(i64, Waiter)> {
        let is_written = |id: i64| written.checkpoints.iter().any(|checkpoint| checkpoint.id == id);
        self.renewals.extract_if(.., |(id, _)| is_written(*id)).collect()
    }

    /// A lease is no more: answers who wanted to renew it.
    pub fn revoked(&mut self, lease: i64, replies: &mut Replies) {
        for (_, Waiter { core, token }) in self.renewals.extract_if(.., |(id, _)| *id == lease) {
            let (ttl_s, renewer) = (Some(0), None);
            replies.send(core, Reply::Renewed { token, ttl_s, renewer });
        }
    }

    /// Leadership is over: renewals that waited for an entry of its own are the next leader's to answer. What was
    /// proposed may never be applied.
    pub fn fail_renewals(&mut self, replies: &mut Replies) {
        for (_, Waiter { core, token }) in self.renewals.drain(..) {
            let (ttl_s, renewer) = (None, None);
            replies.send(core, Reply::Renewed { token, ttl_s, renewer });
        }
    }

    /// Adds one who wants the list of leases.
    pub fn list_for(&mut self, waiter: Waiter) {
        self.lists.push(waiter);
    }

    /// Answers all who asked for the list by one list: a turn makes at most one, however many ask.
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

/// The request that says of each lease so many seconds are left.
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
