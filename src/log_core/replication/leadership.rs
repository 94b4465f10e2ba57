//! Tracks the current leader and performs leadership transfers.
//!
//! A leader gives up its leadership in these cases:
//!
//! * If its WAL write is stalled for an election timeout, or longer if its followers are slow, while a quorum has
//!   persisted more than it has, it transfers leadership to the most up-to-date of those members. It stays leader if
//!   all disks are stalled.
//! * If it has found a corrupt page, or a CORRUPT alarm names it, so that it could not send a good snapshot, or serve
//!   during its repair, it transfers leadership to a member that has caught up and has no CORRUPT alarm, and tries the
//!   next one by ID after two election timeouts. It stays leader while there is none.
//! * If it is impaired (safety rule 69), or has no disk space for the checkpoint that apply awaits, it does the same.
//! * If one of its serve cores is stuck, it does the same, with longer pauses (safety rule 67).
//! * If it has not heard from a quorum, it steps down, and asks a follower, which may still receive its messages, to
//!   campaign immediately.
//! * If it is shutting down, it transfers leadership first.

use super::connectivity::ConnectedPeers;
use super::follower_latency::FollowerLatency;
use super::leader_change::LeaderChangeEvidence;
use crate::consensus::node::{Node, quorum};
use crate::consensus::replica::Replica;
use crate::counters::LogCoreCounters;
use crate::limits::{CORRUPT_ALARM_RETRY_ELECTIONS, HANDOVER_SYNC_ELECTIONS_MAX};
use crate::mailbox::messages::{LeaderAddress, MoveLeaderError, Reply, RequestDropReason};
use crate::mailbox::raft_status::SharedRaftStatus;
use crate::mailbox::replies::{Replies, Waiter};
use crate::options::Options;
use raft::StateRole;
use ringd_config::membership::LearnerRole;
use ringd_injected_bugs::is_injected;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::state::alarm::Alarms;
use ringd_state_machine::state::members::Members;
use std::sync::Arc;
use std::time::Duration;

/// The syncs in a row that a change of leader takes: the candidate's vote, the voters', and the new leader's entry.
const HANDOVER_SYNCS: u32 = 3;

/// Election timeouts between the transfers that a leader with a stuck core tries. Each failure pauses writes for one.
const STUCK_TRANSFER_RETRY_ELECTIONS: u32 = 5;
/// Election timeouts between the transfers that an impaired leader tries.
const IMPAIRED_TRANSFER_RETRY_ELECTIONS: u32 = 2;

/// A leadership transfer requested by a client.
struct LeadershipTransfer {
    waiter: Waiter,
    to: u64,
    until: Duration,
}

/// A lasting reason why this member must not lead.
#[derive(Clone, Copy)]
pub(crate) enum LeaderDefect {
    /// Its data is corrupt, so it could not send a good snapshot to a lagging follower.
    Corrupt,
    /// A serve core is stuck, so the requests that followers forward, such as lease renewals, may get no response.
    Stuck,
    /// It is out of space or stalled, so the proposals that its followers forward may pile up.
    Impaired,
}

/// This member's view of leadership.
pub(crate) struct Leadership {
    member_id: u64,
    election_timeout: Duration,
    /// The timeout of a leadership transfer or a proposal.
    timeout: Duration,
    /// The leader's ID and the learner flag, shared with the serve cores.
    raft_status: Arc<SharedRaftStatus>,
    /// The leader's ID (0 for none), and when it last changed.
    leader: u64,
    since: Duration,
    /// The role and the term that were last logged.
    role: (StateRole, u64),
    pub(crate) evidence: LeaderChangeEvidence,
    /// Whether this member is the leader and has applied an entry of its own term.
    is_established_leader: bool,
    transfer: Option<LeadershipTransfer>,
    follower_latency: FollowerLatency,
    /// The transferee of the last attempt to hand over because of a defect, and when the next attempt may start.
    defect_transfer: (u64, Duration),
    /// During shutdown, how long to wait for the transferee to take over.
    shutdown_deadline: Option<Duration>,
}

impl Leadership {
    /// Creates the leadership state, with no known leader.
    pub(crate) fn new(options: &Options, member_id: u64) -> Leadership {
        let has_read_only_role = options.membership.learner_role == Some(LearnerRole::ReadOnly);
        Leadership {
            member_id,
            election_timeout: options.election_timeout,
            timeout: options.proposal_timeout(),
            raft_status: Arc::new(SharedRaftStatus::new(has_read_only_role)),
            leader: 0,
            since: Duration::ZERO,
            role: (StateRole::Follower, 0),
            evidence: LeaderChangeEvidence::default(),
            is_established_leader: false,
            transfer: None,
            follower_latency: FollowerLatency::default(),
            defect_transfer: (0, Duration::ZERO),
            shutdown_deadline: None,
        }
    }

    /// Takes over the leadership state from before a snapshot installation, when the last known leader was `leader`.
    pub(crate) fn inherit(&mut self, previous: Leadership, leader: u64) {
        *self = Leadership {
            leader,
            is_established_leader: self.is_established_leader,
            ..previous
        };
    }

    /// The leader's ID and the learner flag, shared with the serve cores.
    pub(crate) fn raft_status(&self) -> &Arc<SharedRaftStatus> {
        &self.raft_status
    }

    /// Whether this member is the leader and has applied an entry of its own term, and so everything that earlier
    /// leaders committed (safety rule 15).
    pub(crate) fn is_established_leader(&self) -> bool {
        self.is_established_leader
    }

    /// When the leader last changed or was lost.
    pub(crate) fn since(&self) -> Duration {
        self.since
    }

    /// Logs and counts a change of leader.
    pub(crate) fn update_leader(
        &mut self,
        node: &Node,
        members: &Members,
        counters: &mut LogCoreCounters,
        now: Duration,
    ) {
        let leader = node.leader();
        if leader != self.leader {
            counters.leader_changes += u64::from(leader != 0);
            self.log_change(leader, node.term(), members);
            self.leader = leader;
            self.since = now;
        }
        if leader != 0
            && let Some((cause, took)) = self.evidence.on_leader(leader, node.term(), self.member_id, now)
        {
            if counters.leader_changes > 1 {
                counters.leader_change_times.rotate_right(1);
                counters.leader_change_times[0] = Some(now);
            }
            counters.leader_changes_by_cause[cause as usize] += 1;
            tracing::info!(cause = cause.name(), ?took, term = node.term(), "leader changed");
        }
    }

    fn log_change(&self, leader: u64, term: u64, members: &Members) {
        let name = |id| members.get(id).map_or("", |member| &member.name);
        let member = format_args!("{:x}", self.member_id);
        let was = format_args!("{:x}", self.leader);
        // Scripts search for these messages of etcd's raft library, with the values in them.
        if leader == 0 {
            let name = name(self.leader);
            return tracing::warn!(%member, term, was, name, "raft.node: {member} lost leader {was} at term {term}");
        }
        let name = name(leader);
        let change = describe_new_leader(self.leader, leader);
        let leader = format!("{leader:x}");
        tracing::info!(%member, term, leader, name, "raft.node: {member} {change} at term {term}");
    }

    /// Logs a change of raft's role or term, in the words of etcd's raft library.
    pub(crate) fn log_role(&mut self, node: &Node) {
        let term = node.term();
        let (was, last_term) = std::mem::replace(&mut self.role, (node.role(), term));
        if (was, last_term) == self.role {
            return;
        }
        let member = format_args!("{:x}", self.member_id);
        if was == StateRole::Follower && node.role() != StateRole::Follower {
            tracing::info!("{member} is starting a new election at term {last_term}");
        }
        let role = match node.role() {
            StateRole::Follower => "follower",
            StateRole::PreCandidate => "pre-candidate",
            StateRole::Candidate => "candidate",
            StateRole::Leader => "leader",
        };
        tracing::info!(%member, term, "{member} became {role} at term {term}");
    }

    /// Updates `is_established_leader`, given the term of the last applied entry. Returns true if it changed.
    pub(crate) fn update_established(&mut self, node: &Node, applied_term: u64) -> bool {
        let is_established_leader = node.is_leader() && applied_term == node.term();
        std::mem::replace(&mut self.is_established_leader, is_established_leader) != is_established_leader
    }

    /// How long the cluster may have been without a leader before this one; no lease could be renewed in that time.
    pub(crate) fn time_without_leader(&self, is_sole_voter: bool) -> Duration {
        if is_sole_voter {
            Duration::ZERO
        } else {
            self.election_timeout
        }
    }

    /// Publishes the leader's ID and the learner flag to the serve cores.
    pub(crate) fn publish_raft_status(&self, leader: u64, members: &Members) {
        let own = members.get(self.member_id);
        let is_learner = own.map(|member| member.is_learner);
        self.raft_status.set(leader, is_learner);
    }

    /// The leader's address, if a leader is known.
    pub(crate) fn leader_address(&self, node: &Node, members: &Members) -> Option<LeaderAddress> {
        let leader = node.leader();
        let member = members.get(leader)?;
        Some(LeaderAddress {
            id: leader,
            is_self: leader == self.member_id,
            peer_urls: member.peer_urls.clone(),
        })
    }

    /// The likely reason, as etcd would report it, why a forwarded proposal has just timed out.
    pub(crate) fn timeout_reason(&self, node: &Node, connected: &ConnectedPeers, now: Duration) -> RequestDropReason {
        let began = now.saturating_sub(self.timeout);
        let leader = node.leader();
        if leader == 0 {
            RequestDropReason::TimedOut
        } else if began < self.since && self.since < began + 2 * self.election_timeout {
            RequestDropReason::LeaderFailed
        } else if leader != self.member_id && !connected.is_connected_since(leader, began) {
            RequestDropReason::ConnectionLost
        } else {
            RequestDropReason::TimedOut
        }
    }

    /// Starts the leadership transfer to `to` that a client requested (`MoveLeader`).
    pub(crate) fn move_to(&mut self, to: u64, waiter: Waiter, node: &mut Node, replies: &mut Replies, now: Duration) {
        let Waiter { core, token } = waiter;
        let is_voter = node.conf_state().voters.contains(&to);
        let refused = if !node.is_leader() {
            Some(MoveLeaderError::NotLeader)
        } else if !is_voter || self.transfer.is_some() {
            Some(MoveLeaderError::BadTransferee)
        } else {
            None
        };
        if let Some(error) = refused {
            let result = Err(error);
            return replies.send(core, Reply::LeaderMoved { token, result });
        }
        node.transfer_leader(to);
        let until = now + self.timeout;
        self.transfer = Some(LeadershipTransfer { waiter, to, until });
    }

    /// Replies to the client once its leadership transfer has succeeded or timed out.
    pub(crate) fn poll_transfer(&mut self, node: &Node, replies: &mut Replies, now: Duration) {
        let leader = node.leader();
        let over = |transfer: &mut LeadershipTransfer| transfer.to == leader || transfer.until <= now;
        if let Some(transfer) = self.transfer.take_if(over) {
            let result = if transfer.to == leader {
                Ok(())
            } else {
                Err(MoveLeaderError::TimedOut)
            };
            let Waiter { core, token } = transfer.waiter;
            replies.send(core, Reply::LeaderMoved { token, result });
        }
    }

    /// When the pending leadership transfer times out.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        Some(self.transfer.as_ref()?.until)
    }

    /// Abandons the pending leadership transfer and returns the request that waits for it.
    pub(crate) fn take_waiter(&mut self) -> Option<Waiter> {
        self.transfer.take().map(|transfer| transfer.waiter)
    }

    /// Transfers leadership if this leader's WAL is stalled while a quorum of followers has persisted more. Heartbeats
    /// do not wait for the disk, so no follower would notice. Call it at every tick.
    ///
    /// No write completes during a change of leader, so the stall must exceed the election timeout by the time that the
    /// change would take on the followers' disks. A leader that is merely slower than slow followers stays.
    pub(crate) fn transfer_if_wal_stalled(&mut self, replica: &mut Replica, now: Duration) {
        let waited = replica.stalled_for(now);
        let node = replica.node();
        let sync = (self.follower_latency.sample(node, now)).min(HANDOVER_SYNC_ELECTIONS_MAX * self.election_timeout);
        let syncs = if is_injected!(HandsOverEarly) {
            0
        } else {
            HANDOVER_SYNCS
        };
        if waited < self.election_timeout + syncs * sync || !node.is_leader() || node.transferee().is_some() {
            return;
        }
        let persisted = node.persisted_index();
        let voters = node.conf_state().voters.len();
        let ahead: Vec<(u64, u64)> = followers(node).filter(|(matched, _)| *matched > persisted).collect();
        if let Some(to) = best_successor(node, ahead.iter().copied()).filter(|_| ahead.len() >= quorum(voters)) {
            tracing::warn!(
                to = format_args!("{to:x}"),
                ?waited,
                "transferring leadership: WAL write is stalled"
            );
            node.transfer_leader(to);
        }
    }

    /// Transfers leadership away from this member. After an attempt that fails, the next member by ID is tried.
    pub(crate) fn transfer_for_defect(
        &mut self,
        defect: LeaderDefect,
        node: &mut Node,
        alarms: &Alarms,
        now: Duration,
    ) {
        let (last_tried, retry_at) = self.defect_transfer;
        if now < retry_at || !node.is_leader() || node.transferee().is_some() {
            return;
        }
        if let Some(to) = next_intact_follower(node, alarms, last_tried) {
            let (message, elections) = match defect {
                LeaderDefect::Corrupt => (
                    "transferring leadership: this member's data is corrupt",
                    CORRUPT_ALARM_RETRY_ELECTIONS,
                ),
                LeaderDefect::Impaired => (
                    "transferring leadership: this member is out of space or stalled",
                    IMPAIRED_TRANSFER_RETRY_ELECTIONS,
                ),
                LeaderDefect::Stuck => (
                    "transferring leadership: a serve core is stuck",
                    STUCK_TRANSFER_RETRY_ELECTIONS,
                ),
            };
            tracing::warn!(to = format_args!("{to:x}"), "{message}");
            node.transfer_leader(to);
            self.defect_transfer = (to, now + elections * self.election_timeout);
        }
    }

    /// Transfers leadership to the best successor. Returns true once this member is not the leader, no
    /// transferee exists, or an election timeout has passed.
    pub(crate) fn transfer_for_shutdown(&mut self, node: &mut Node, now: Duration) -> bool {
        if !node.is_leader() || node.is_sole_voter() {
            return true;
        }
        if let Some(until) = self.shutdown_deadline {
            return now >= until;
        }
        self.shutdown_deadline = Some(now + self.election_timeout);
        match best_successor(node, followers(node)) {
            Some(to) => {
                tracing::info!(to = format_args!("{to:x}"), "leadership transfer starting");
                node.transfer_leader(to);
                false
            }
            None => true,
        }
    }
}

/// etcd's words for the change from the leader `was`, which is 0 for none.
fn describe_new_leader(was: u64, leader: u64) -> String {
    if was == 0 {
        format!("elected leader {leader:x}")
    } else {
        format!("changed leader from {was:x} to {leader:x}")
    }
}

/// The most up-to-date of the fit `followers`. If none is fit, one of them must lead anyway.
fn best_successor(node: &Node, followers: impl Iterator<Item = (u64, u64)>) -> Option<u64> {
    let best = followers.max_by_key(|(matched, id)| (node.is_fit(*id), *matched, *id));
    best.map(|(_, id)| id)
}

/// On a leader: the first voter after `after`, in ID order with wraparound, that has all committed entries and no
/// CORRUPT alarm. Fit voters come first, and `after` itself last.
fn next_intact_follower(node: &Node, alarms: &Alarms, after: u64) -> Option<u64> {
    let caught_up = followers(node).filter(|(matched, _)| *matched >= node.commit_index());
    let ids = caught_up.map(|(_, id)| id);
    ids.filter(|id| !alarms.is_raised_for(AlarmType::Corrupt, *id))
        .min_by_key(|id| (*id == after, !node.is_fit(*id), *id <= after, *id))
}

/// On a leader: (match index, ID) of each other voter that was recently active.
fn followers(node: &Node) -> impl Iterator<Item = (u64, u64)> {
    let own = node.id();
    let voters = node.conf_state().voters.iter().filter(move |id| **id != own);
    voters.filter_map(|id| {
        let (matched, is_active) = node.progress(*id)?;
        is_active.then_some((matched, *id))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_is_elected_only_after_there_was_none() {
        assert_eq!(describe_new_leader(0, 0xb), "elected leader b");
        assert_eq!(describe_new_leader(0xa, 0xb), "changed leader from a to b");
    }
}
