//! The handoff from one log core to the next, after a snapshot installation (`snapshots::install`).
//!
//! A new `LogCore` replaces this one in the same process, and takes over its pending requests, known leader, tokens and
//! counters. Clients and peers see only a pause.

use super::{Health, LogCore, Membership, Requests};
use crate::counters::LogCoreCounters;
use crate::lineage::keeper::LineageKeeper;
use crate::mailbox::replies::Replies;
use crate::snapshots::install::FollowedLeader;
use crate::storage::StorageHandoff;
use ringd_state_machine::auth::Permissions;
use std::sync::Arc;

/// The state that survives the log core's restart after a snapshot installation. None of it is replicated.
///
/// As in etcd, a request whose entry is contained in the snapshot times out, since this member never applies it.
pub struct PostSnapshotState {
    health: Health,
    storage: StorageHandoff,
    requests: Requests,
    membership: Membership,
    lineage: LineageKeeper,
    replies: Replies,
    counters: LogCoreCounters,
    /// Holds the simple tokens, which no snapshot contains.
    permissions: Option<Arc<Permissions>>,
    /// The leader's ID (0 for none) and the term.
    leader_and_term: (u64, u64),
}

impl LogCore {
    /// The leader whose heartbeats get a response until the next log core runs.
    pub fn followed_leader(&self) -> FollowedLeader {
        let node = self.cx.replica.node_ref();
        let is_excluded = self.membership.support(&self.cx).excludes(node.leader());
        FollowedLeader {
            member_id: self.cx.member_id(),
            leader: if is_excluded { 0 } else { node.leader() },
            term: node.term(),
        }
    }

    /// Stops this log core after a snapshot installation, and returns its pending requests for the next one.
    pub fn into_handoff(mut self) -> PostSnapshotState {
        let requests = self.requests.into_handoff(&mut self.cx.replies);
        let storage = self.storage.into_handoff(&mut self.cx.replies);
        self.cx.counters.log_bytes += self.cx.replica.wal().written_bytes();
        self.cx.counters.group_commits = self.cx.replica.group_commits().clone();
        let node = self.cx.replica.node();
        PostSnapshotState {
            leader_and_term: (node.leader(), node.term()),
            health: self.health,
            storage,
            requests,
            membership: self.membership,
            lineage: self.cx.lineage,
            replies: self.cx.replies,
            counters: self.cx.counters,
            permissions: self.cx.state.accounts().permissions().cloned(),
        }
    }

    /// Takes over from the log core that ran before a snapshot installation, which must have used the same clock. Call
    /// it before the first loop iteration.
    pub fn inherit(&mut self, handoff: PostSnapshotState) {
        let (leader, term) = handoff.leader_and_term;
        self.cx.replica.node().follow(leader, term);
        *self.cx.replica.group_commits() = handoff.counters.group_commits.clone();
        self.health.inherit(handoff.health);
        self.storage.inherit(handoff.storage);
        self.requests.inherit(handoff.requests);
        self.membership.inherit(handoff.membership, leader);
        self.cx.lineage.inherit(handoff.lineage);
        self.cx.replies.inherit(handoff.replies);
        self.cx.counters = handoff.counters;
        if let Some(earlier) = handoff.permissions {
            self.cx.state.accounts_mut().inherit_tokens(&earlier);
            self.storage.publish(&mut self.cx);
        }
    }
}
