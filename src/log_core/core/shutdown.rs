//! How a log core ends.
//!
//! In an orderly way: leadership goes to another member, what others would have to decide is given up once it had its
//! time, what is committed is applied, and a last checkpoint is made. Or because another one goes on in its place with
//! another member's state (`snapshot_install`): who waits for what, who leads and what was counted is left to that one. To
//! clients and peers it is the same member, which took a pause.

use super::{Counters, LogCore};
use crate::limits::SHUTDOWN_COMMIT;
use crate::log_core::apply::compaction::Compaction;
use crate::log_core::leases::Leases;
use crate::log_core::mailbox::messages::Dropped;
use crate::log_core::mailbox::replies::Replies;
use crate::log_core::membership::changes::MemberChanges;
use crate::log_core::membership::removal::Removal;
use crate::log_core::replication::connectivity::Connectivity;
use crate::log_core::replication::leadership::Leadership;
use crate::log_core::replication::proposals::Proposals;
use crate::log_core::replication::read_index::ReadIndexRounds;
use std::time::Duration;

/// Where a member is that ends.
#[derive(Debug, Default)]
pub(super) struct Shutdown {
    /// Since when it is to end.
    since: Option<Duration>,
    /// Whether nothing more is taken.
    is_stopping: bool,
    /// Whether the checkpoint that ends the member was cut. If it is given up, the log holds what it would have stored.
    is_last_cut: bool,
}

impl Shutdown {
    /// Whether nothing more is taken.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }
}

/// What is left to the log core that goes on. It holds nothing of the state.
///
/// Who waits for an entry that the new state contains is answered as in etcd, when his time is over: nobody here sees
/// it applied.
pub struct Handoff {
    proposals: Proposals,
    reads: ReadIndexRounds,
    changes: MemberChanges,
    leases: Leases,
    replies: Replies,
    compaction: Compaction,
    leadership: Leadership,
    connected: Connectivity,
    removal: Removal,
    counters: Counters,
    /// Since when the member is to end.
    shutdown_since: Option<Duration>,
    /// The leader, 0 for nobody, and the term.
    leader_and_term: (u64, u64),
}

impl LogCore {
    /// Prepares a member for its end, by steps; to be called again and again until it finishes. If it leads, the one
    /// that has most of the log is asked to take over. True when another leads, nobody can, or it takes longer than an
    /// election would.
    pub fn prepare_shutdown(&mut self, now: Duration) -> bool {
        let since = *self.shutdown.since.get_or_insert(now);
        if now >= since + SHUTDOWN_COMMIT {
            self.fail_pending_requests();
        }
        self.leadership.transfer_for_shutdown(self.replica.node(), now)
    }

    /// Answers who waits for what other members have to decide, and takes nothing more. What a member decides alone is
    /// only a matter of its disk.
    fn fail_pending_requests(&mut self) {
        if self.replica.node().is_sole_voter() {
            return;
        }
        self.shutdown.is_stopping = true;
        let replies = &mut self.replies;
        replies.fail_all(self.proposals.take_waiters(), Dropped::Stopping);
        replies.fail_all(self.reads.take_waiters(), Dropped::Stopping);
        replies.fail_all(self.changes.take_waiters(), Dropped::Stopping);
        replies.fail_all(self.leadership.take_waiter(), Dropped::Stopping);
        self.leases.fail_renewals(replies);
    }

    /// Ends in an orderly way, by steps: no proposals are taken from now on, what was proposed is applied, a last
    /// checkpoint is made. Call it after every turn, once nothing comes from other members any more; true when all of
    /// that is done.
    pub fn finish_shutdown(&mut self) -> bool {
        self.shutdown.is_stopping = true;
        self.fail_pending_requests();
        if !self.is_drained() || self.checkpoints.is_active() {
            return false;
        }
        if self.checkpoints.covers(&self.state) || self.shutdown.is_last_cut {
            return true;
        }
        if self.checkpoints.store().is_idle() {
            self.checkpoints.cut(&mut self.replica, &mut self.state);
            self.shutdown.is_last_cut = true;
        }
        false
    }

    /// Whether all that was proposed is applied, so that a last checkpoint can be cut.
    pub fn is_drained(&mut self) -> bool {
        self.proposals.count() == 0 && self.applier.is_idle() && self.replica.wal().is_idle()
    }

    /// Ends. What it was asked and has not answered is left to the next.
    pub fn into_handoff(mut self) -> Handoff {
        let replies = &mut self.replies;
        self.leases.fail_renewals(replies);
        // What it had appended itself, or begun to apply, may be part of the state that comes, or not.
        replies.fail_all(self.proposals.take_all_appended(), Dropped::LeaderFailed);
        replies.fail_all(self.applier.take_waiter(), Dropped::TimedOut);
        replies.fail_all(self.compaction.take_waiters(), Dropped::TimedOut);
        replies.fail_all(self.checkpoints.take_waiters(), Dropped::TimedOut);
        self.outcomes.abort(replies);
        self.counters.log_bytes += self.replica.wal().written_bytes();
        self.counters.group_commits = self.replica.group_commits().clone();
        let node = self.replica.node();
        Handoff {
            leader_and_term: (node.leader(), node.term()),
            proposals: self.proposals,
            reads: self.reads,
            changes: self.changes,
            leases: self.leases,
            replies: self.replies,
            compaction: self.compaction,
            leadership: self.leadership,
            connected: self.connected,
            removal: self.removal,
            counters: self.counters,
            shutdown_since: self.shutdown.since,
        }
    }

    /// Goes on for the one that left this, at the same clock. To be called before the first turn.
    pub fn inherit(&mut self, handoff: Handoff) {
        let (leader, term) = handoff.leader_and_term;
        self.replica.node().follow(leader, term);
        *self.replica.group_commits() = handoff.counters.group_commits.clone();
        self.leadership.inherit(handoff.leadership, leader);
        self.proposals = handoff.proposals;
        self.reads = handoff.reads;
        self.changes = handoff.changes;
        self.leases = handoff.leases;
        self.replies.inherit(handoff.replies);
        self.compaction.inherit(handoff.compaction);
        self.connected = handoff.connected;
        self.removal = handoff.removal;
        self.counters = handoff.counters;
        self.shutdown.since = handoff.shutdown_since;
    }
}
