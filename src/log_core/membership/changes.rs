//! Checks and queues the membership changes that clients request. Each is proposed on its own, once no other is pending
//! (safety rule 16).

use super::conf_change::{self, AppliedConfChange, InvalidConfChange};
use crate::consensus::node::{Node, quorum};
use crate::counters::LogCoreCounters;
use crate::limits::MEMBERS_MAX;
use crate::mailbox::messages::{MemberChange, MemberChangeError, RequestDropReason};
use crate::mailbox::replies::{Replies, Waiter};
use crate::options::Options;
use crate::replication::connectivity::ConnectedPeers;
use crate::requests::conditions::ConditionChecker;
use crate::requests::proposals::{Proposal, Proposals};
use crate::requests::withdrawals::Withdrawals;
use prost::Message as _;
use raft::eraftpb::Entry;
use ringd_state_machine::state::members::{Member, Members};
use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::time::Duration;

/// A learner can be promoted once it has replicated this percentage of the leader's log. Same as etcd.
const PROMOTION_MATCH_PERCENT: u64 = 90;

/// Membership changes that are not proposed yet.
pub(crate) struct MemberChanges {
    waiting: VecDeque<Proposal>,
    learners_max: usize,
    /// `--add-members-as-learners`.
    adds_learners: bool,
    /// Whether membership changes that endanger the quorum are refused.
    is_strict: bool,
    /// The proposal timeout.
    timeout: Duration,
}

impl MemberChanges {
    /// Creates an empty queue of membership changes.
    pub(crate) fn new(options: &Options) -> MemberChanges {
        MemberChanges {
            waiting: VecDeque::new(),
            learners_max: options.learners_max,
            adds_learners: options.membership.adds_learners,
            is_strict: options.strict_reconfiguration,
            timeout: options.proposal_timeout(),
        }
    }

    /// Turns the addition of a voter into that of a learner, if `--add-members-as-learners` is set.
    pub(super) fn with_learner_first(&self, mut change: MemberChange) -> MemberChange {
        if let MemberChange::Add(member) = &mut change
            && self.adds_learners
            && !std::mem::replace(&mut member.is_learner, true)
        {
            tracing::info!(
                member = format_args!("{:x}", member.id),
                "peer-urls" = member.peer_urls.join(","),
                "treating a request to add a voter as one for a learner: --add-members-as-learners is set"
            );
        }
        change
    }

    /// Queues a membership change that has passed `may_change`.
    pub(crate) fn add(
        &mut self,
        waiter: Waiter,
        id: u64,
        change: MemberChange,
        based_on: Option<NonZeroU64>,
        members: &Members,
        now: Duration,
    ) {
        let change = conf_change::encode(change, id, members, self.learners_max);
        self.waiting.push_back(Proposal {
            waiter: Some(waiter),
            id,
            payload: change.encode_to_vec().into(),
            deadline: now + self.timeout,
            delta: None,
            wanted_until: Duration::MAX,
            leader_only: false,
            based_on,
        });
    }

    /// Applies a committed membership change from any proposer. Fails if the entry is not a valid etcd `ConfChange`.
    pub(crate) fn apply(
        &self,
        entry: &Entry,
        node: &mut Node,
        members: &mut Members,
    ) -> Result<AppliedConfChange, InvalidConfChange> {
        conf_change::apply(entry, node, members, self.learners_max)
    }

    /// Empties the queue of membership changes and returns the requests that wait for them.
    pub(crate) fn take_waiters(&mut self) -> impl Iterator<Item = Waiter> {
        self.waiting.drain(..).filter_map(|change| change.waiter)
    }

    /// Fails the queued changes whose clients have withdrawn them.
    pub(crate) fn withdraw(&mut self, withdrawals: &Withdrawals, replies: &mut Replies) {
        self.waiting.retain(|change| {
            let is_withdrawn = withdrawals.contains(change.waiter);
            replies.fail_all(change.waiter.filter(|_| is_withdrawn), RequestDropReason::Deadline);
            !is_withdrawn
        });
    }

    /// Proposes the next membership change unless another is pending, and fails those that have timed out.
    pub(crate) fn submit(
        &mut self,
        node: &mut Node,
        proposals: &mut Proposals,
        conditions: &mut ConditionChecker,
        replies: &mut Replies,
        now: Duration,
    ) {
        while let Some(next) = self.waiting.front() {
            let is_expired = !proposals.is_wanted(next, now);
            let must_wait = node.leader() == 0 || node.transferee().is_some() || node.has_pending_conf_change();
            if must_wait && !is_expired {
                return;
            }
            let change = self.waiting.pop_front().expect("the queue is not empty");
            if is_expired {
                replies.fail_all(change.waiter, RequestDropReason::Deadline);
            } else if conditions.admits(change.based_on, node) {
                proposals.submit_conf_change(change, node, replies);
            } else {
                replies.fail_all(change.waiter, RequestDropReason::Unconfirmed);
            }
        }
    }

    /// The checks that etcd makes before it proposes a membership change.
    pub(super) fn may_change(
        &self,
        change: &MemberChange,
        reachable: Option<&[u64]>,
        node: &Node,
        members: &Members,
        connected: &ConnectedPeers,
        now: Duration,
    ) -> Result<(), MemberChangeError> {
        match change {
            MemberChange::Promote(id) => may_promote(*id, node, members)?,
            MemberChange::Add(_) if members.iter().count() + self.waiting.len() >= MEMBERS_MAX => {
                return Err(MemberChangeError::TooManyMembers);
            }
            // An entry that removes the last voter would stop the learners that run etcd or an older ringd.
            MemberChange::Remove(id) if node.conf_state().voters == [*id] => {
                return Err(MemberChangeError::NotEnoughStarted);
            }
            _ => {}
        }
        if !self.is_strict {
            return Ok(());
        }
        let voters = || members.iter().filter(|member| !member.is_learner);
        let started = |member: &&Member| !member.name.is_empty();
        let count = voters().count();
        let started_count = voters().filter(started).count();
        // The connection state may predate the request, and the member may have died since.
        let is_reachable = |id| id == node.id() || reachable.is_none_or(|reachable| reachable.contains(&id));
        let is_active = |id| id == node.id() || is_reachable(id) && connected.is_steady(id, now);
        let active = voters().filter(|member| is_active(member.id)).count();
        match change {
            MemberChange::Add(member) => {
                // Growing from one member to two is how a cluster is rebuilt after losing its quorum.
                let first = started_count == 1 && count == 1;
                if !member.is_learner && !first && started_count < quorum(count + 1) {
                    return Err(MemberChangeError::NotEnoughStarted);
                }
                // The new member counts as down, even as a learner, since it may never start.
                if count > 1 && active < quorum(count + 1) {
                    return Err(MemberChangeError::Unhealthy);
                }
            }
            MemberChange::Remove(id) => {
                let Some(member) = members.get(*id).filter(|member| !member.is_learner) else {
                    return Ok(());
                };
                if started_count - usize::from(started(&member)) < quorum(count - 1) {
                    return Err(MemberChangeError::NotEnoughStarted);
                }
                // Only a member that is not connected at all is outside the active quorum.
                let is_down = *id != node.id() && !connected.is_connected(*id);
                if !is_down && active < quorum(count - 1) + usize::from(is_reachable(*id)) {
                    return Err(MemberChangeError::Unhealthy);
                }
            }
            MemberChange::Promote(_) if started_count + 1 < quorum(count + 1) => {
                return Err(MemberChangeError::NotEnoughStarted);
            }
            MemberChange::Promote(_) | MemberChange::Update { .. } => {}
        }
        Ok(())
    }
}

fn may_promote(id: u64, node: &Node, members: &Members) -> Result<(), MemberChangeError> {
    if !node.is_leader() {
        return Err(MemberChangeError::NotLeader);
    }
    if members.get(id).is_none() {
        return Err(MemberChangeError::NotFound);
    }
    let (last, _) = node.progress(node.id()).unwrap_or_default();
    let (matched, _) = node.progress(id).unwrap_or_default();
    if matched.saturating_mul(100) < last.saturating_mul(PROMOTION_MATCH_PERCENT) {
        tracing::error!(
            "learner-id" = format_args!("{id:x}"),
            matched,
            "leader-matched" = last,
            "learner-ready-percent" = matched as f64 / last as f64,
            "ready-percent-threshold" = PROMOTION_MATCH_PERCENT as f64 / 100.0,
            "rejecting promote learner: learner is not ready"
        );
        return Err(MemberChangeError::LearnerNotReady);
    }
    Ok(())
}

/// Counts a promotion that was requested on this member.
pub(crate) fn count_promotion(result: Result<(), MemberChangeError>, counters: &mut LogCoreCounters) {
    let Err(error) = result else {
        counters.promotions += 1;
        return;
    };
    let reason = match error {
        MemberChangeError::LearnerNotReady => {
            "etcdserver: can only promote a learner member which is in sync with leader"
        }
        MemberChangeError::NotFound => "membership: ID not found",
        MemberChangeError::NotLearner => "membership: can only promote a learner member",
        MemberChangeError::NotEnoughStarted => "etcdserver: re-configuration failed due to not enough started members",
        MemberChangeError::LearnerOutOfSpace => "etcdserver: cannot promote a learner that is out of space",
        MemberChangeError::ReadOnlyReplica => "etcdserver: cannot promote a read-only replica",
        _ => "etcdserver: unhealthy cluster",
    };
    *counters.promotions_refused.entry(reason).or_default() += 1;
}
