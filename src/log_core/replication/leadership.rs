//! Who leads: what this member knows of it, what it tells others, and how it hands leadership over.

use super::connectivity::Connectivity;
use crate::consensus::node::{Node, quorum};
use crate::consensus::replica::Replica;
use crate::log_core::counters::Counters;
use crate::log_core::mailbox::messages::{Dropped, LeaderAddress, MoveError, Reply};
use crate::log_core::mailbox::raft_status::SharedRaftStatus;
use crate::log_core::mailbox::replies::{Replies, Waiter};
use crate::log_core::options::Options;
use crate::state::members::Members;
use std::sync::Arc;
use std::time::Duration;

/// A transfer of leadership that somebody waits for.
struct Transfer {
    waiter: Waiter,
    to: u64,
    until: Duration,
}

/// See the module's description.
pub struct Leadership {
    member_id: u64,
    election_timeout: Duration,
    /// How long a transfer, or a proposal, is waited for.
    timeout: Duration,
    /// What serve cores see.
    raft_status: Arc<SharedRaftStatus>,
    /// The leader, 0 for nobody, and when that was learned.
    leader: u64,
    since: Duration,
    /// Whether this member leads and has applied an entry of its own term.
    is_established_leader: bool,
    transfer: Option<Transfer>,
    /// Since when there has been no room for a checkpoint without which nothing more is applied.
    cannot_apply_since: Option<Duration>,
    /// Of a member that ends: until when it waits for another to lead.
    shutdown_deadline: Option<Duration>,
}

impl Leadership {
    /// Nobody leads yet.
    pub fn new(options: &Options, member_id: u64) -> Leadership {
        Leadership {
            member_id,
            election_timeout: options.election_timeout,
            timeout: options.proposal_timeout(),
            raft_status: Arc::default(),
            leader: 0,
            since: Duration::ZERO,
            is_established_leader: false,
            transfer: None,
            cannot_apply_since: None,
            shutdown_deadline: None,
        }
    }

    /// Goes on for a log core before this one, behind the leader that was known last.
    pub fn inherit(&mut self, previous: Leadership, leader: u64) {
        *self = Leadership {
            leader,
            is_established_leader: self.is_established_leader,
            ..previous
        };
    }

    /// Where serve cores see this member's place in the cluster.
    pub fn raft_status(&self) -> &Arc<SharedRaftStatus> {
        &self.raft_status
    }

    /// Whether this member leads and has applied an entry of its own term: it knows what former leaders did (rule
    /// 15).
    pub fn is_established_leader(&self) -> bool {
        self.is_established_leader
    }

    /// Looks who leads, and says so when it is another than before.
    pub fn update_leader(&mut self, node: &Node, members: &Members, counters: &mut Counters, now: Duration) {
        let leader = node.leader();
        if leader != self.leader {
            counters.leader_changes += u64::from(leader != 0);
            self.log_change(leader, node.term(), members);
            self.leader = leader;
            self.since = now;
        }
    }

    fn log_change(&self, leader: u64, term: u64, members: &Members) {
        let name = |id| members.get(id).map_or("", |member| &member.name);
        let (member, was) = (format_args!("{:x}", self.member_id), format_args!("{:x}", self.leader));
        match leader {
            0 => tracing::warn!(%member, term, was, name = name(self.leader), "lost the leader"),
            id if id == self.member_id => tracing::info!(%member, term, "became the leader"),
            id => tracing::info!(%member, term, leader = %format_args!("{id:x}"), name = name(id), "has a leader"),
        }
    }

    /// Looks whether this member leads surely; `applied_term` is the term of the last entry applied. True when that has
    /// changed.
    pub fn update_established(&mut self, node: &Node, applied_term: u64) -> bool {
        let is_established_leader = node.is_leader() && applied_term == node.term();
        std::mem::replace(&mut self.is_established_leader, is_established_leader) != is_established_leader
    }

    /// How long there may have been no leader before this one: nobody could renew a lease meanwhile.
    pub fn time_without_leader(&self, is_sole_voter: bool) -> Duration {
        match is_sole_voter {
            true => Duration::ZERO,
            false => self.election_timeout,
        }
    }

    /// Lets serve cores see this member's place in the cluster.
    pub fn publish_raft_status(&self, node: &Node, members: &Members) {
        let own = members.get(self.member_id);
        let is_learner = own.is_some_and(|member| member.is_learner);
        self.raft_status.set(node.leader(), is_learner);
    }

    /// Who leads, and where.
    pub fn leader_address(&self, node: &Node, members: &Members) -> Option<LeaderAddress> {
        let leader = node.leader();
        let member = members.get(leader)?;
        Some(LeaderAddress {
            is_self: leader == self.member_id,
            peer_urls: member.peer_urls.clone(),
        })
    }

    /// What etcd names as the likely reason that what was forwarded a time-out ago was not heard of.
    pub fn timeout_reason(&self, node: &Node, connected: &Connectivity, now: Duration) -> Dropped {
        let began = now.saturating_sub(self.timeout);
        let leader = node.leader();
        if leader == 0 {
            Dropped::TimedOut
        } else if began < self.since && self.since < began + 2 * self.election_timeout {
            Dropped::LeaderFailed
        } else if leader != self.member_id && !connected.is_connected_since(leader, began) {
            Dropped::ConnectionLost
        } else {
            Dropped::TimedOut
        }
    }

    /// Begins to hand leadership to `to`, as a client wants it.
    pub fn move_to(&mut self, to: u64, waiter: Waiter, node: &mut Node, replies: &mut Replies, now: Duration) {
        let Waiter { core, token } = waiter;
        let is_voter = node.conf_state().voters.contains(&to);
        let refused = if !node.is_leader() {
            Some(MoveError::NotLeader)
        } else if !is_voter || self.transfer.is_some() {
            Some(MoveError::BadTransferee)
        } else {
            None
        };
        if let Some(error) = refused {
            let result = Err(error);
            return replies.send(core, Reply::LeaderMoved { token, result });
        }
        node.transfer_leader(to);
        let until = now + self.timeout;
        self.transfer = Some(Transfer { waiter, to, until });
    }

    /// Answers who waits for a transfer once it is over.
    pub fn poll_transfer(&mut self, node: &Node, replies: &mut Replies, now: Duration) {
        let leader = node.leader();
        let over = |transfer: &mut Transfer| transfer.to == leader || transfer.until <= now;
        if let Some(transfer) = self.transfer.take_if(over) {
            let result = if transfer.to == leader {
                Ok(())
            } else {
                Err(MoveError::TimedOut)
            };
            let Waiter { core, token } = transfer.waiter;
            replies.send(core, Reply::LeaderMoved { token, result });
        }
    }

    /// When a transfer is given up.
    pub fn deadline(&self) -> Option<Duration> {
        Some(self.transfer.as_ref()?.until)
    }

    /// Takes out who waits for a transfer.
    pub fn take_waiter(&mut self) -> Option<Waiter> {
        self.transfer.take().map(|transfer| transfer.waiter)
    }

    /// A leader whose log takes nothing while those of a majority get on without it hands leadership over: heartbeats
    /// do not wait for the disk, so nobody else would notice, and it can answer nobody.
    pub fn transfer_if_wal_stalled(&self, replica: &mut Replica, now: Duration) {
        let waited = replica.stalled_for(now);
        let node = replica.node();
        if waited < self.election_timeout || !node.is_leader() || node.transferee().is_some() {
            return;
        }
        let (persisted, voters) = (node.persisted_index(), node.conf_state().voters.len());
        let ahead: Vec<(u64, u64)> = followers(node).filter(|(matched, _)| *matched > persisted).collect();
        if let Some((_, to)) = ahead.iter().max().filter(|_| ahead.len() >= quorum(voters)) {
            tracing::warn!(
                to = format_args!("{to:x}"),
                ?waited,
                "hands leadership over, for its log stands still"
            );
            node.transfer_leader(*to);
        }
    }

    /// A leader without room that has applied as much as it may until there is some hands leadership over: its log may
    /// have room for long, and what others pass on to it would gather here. To whom comes next by id, for that one may
    /// be no better off.
    pub fn transfer_if_out_of_space(&mut self, is_full: bool, node: &mut Node, now: Duration) {
        if !is_full {
            self.cannot_apply_since = None;
            return;
        }
        let since = *self.cannot_apply_since.get_or_insert(now);
        if now < since + self.election_timeout || !node.is_leader() || node.transferee().is_some() {
            return;
        }
        let (own, committed) = (self.member_id, node.commit_index());
        let others = followers(node).filter(|(matched, _)| *matched >= committed);
        let next = others.min_by_key(|(_, id)| (*id < own, *id));
        if let Some((_, to)) = next {
            tracing::warn!(
                to = format_args!("{to:x}"),
                "hands leadership over, for there is no room to apply more"
            );
            node.transfer_leader(to);
        }
    }

    /// Of a member that ends: if it leads, the one that has most of the log is asked to take over. True when another
    /// leads, nobody can, or it takes longer than an election would.
    pub fn transfer_for_shutdown(&mut self, node: &mut Node, now: Duration) -> bool {
        if !node.is_leader() || node.is_sole_voter() {
            return true;
        }
        if let Some(until) = self.shutdown_deadline {
            return now >= until;
        }
        self.shutdown_deadline = Some(now + self.election_timeout);
        let next = followers(node).max();
        match next {
            Some((_, to)) => {
                tracing::info!(to = format_args!("{to:x}"), "hands leadership over before it stops");
                node.transfer_leader(to);
                false
            }
            None => true,
        }
    }
}

/// Of a leader: the other voters that were heard of lately, each behind the last entry that it is known to have.
fn followers(node: &Node) -> impl Iterator<Item = (u64, u64)> {
    let own = node.id();
    let voters = node.conf_state().voters.iter().filter(move |id| **id != own);
    voters.filter_map(|id| {
        let (matched, is_active) = node.progress(*id)?;
        is_active.then_some((matched, *id))
    })
}
