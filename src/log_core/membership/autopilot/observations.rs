//! One leader's observations of its peers: whether they respond, and for how long they have kept up with the log.
//!
//! Lag is a time rather than a number of entries, so that one limit suits every write rate and entry size.

use crate::consensus::node::{Node, quorum};
use raft::eraftpb::{Message, MessageType};
use ringd_state_machine::state::members::Members;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Election timeouts without a response after which an applicant may take a member's place.
const FORMER_SELF_ELECTIONS: u32 = 2;

/// The leader's record of one peer's responsiveness and replication lag.
struct PeerHealthAndLag {
    /// When the peer last responded to an append or a heartbeat.
    responded_at: Option<Duration>,
    /// Since when the peer has not responded while the leader had a quorum.
    silent_since: Duration,
    /// Since when the peer has been responsive and within the lag limit.
    caught_up_since: Option<Duration>,
}

/// The leader's observations of its peers during one uninterrupted period of leadership.
pub(super) struct Observations {
    own: u64,
    term: u64,
    /// A peer is responsive for this long after each response.
    election_timeout: Duration,
    sampled_at: Duration,
    /// The commit index at each raft tick within the maximum allowed replication lag and at the tick before, oldest
    /// first. Its length is bounded by `limits::MEMBER_LAG_MAX`.
    commits: VecDeque<(Duration, u64)>,
    peers: BTreeMap<u64, PeerHealthAndLag>,
}

impl Observations {
    pub(super) fn new(node: &Node, election_timeout: Duration, now: Duration) -> Observations {
        Observations {
            own: node.id(),
            term: node.term(),
            election_timeout,
            sampled_at: now,
            commits: VecDeque::new(),
            peers: BTreeMap::new(),
        }
    }

    /// The observations of leader `own` at `now`: of `peers`, those in `silent` have never responded, and the others
    /// have always been caught up.
    #[cfg(test)]
    pub(super) fn of(own: u64, peers: &[u64], silent: &[u64], now: Duration) -> Observations {
        let observed = |id: &u64| {
            let responded_at = (!silent.contains(id)).then_some(now);
            let peer = PeerHealthAndLag {
                responded_at,
                silent_since: responded_at.unwrap_or_default(),
                caught_up_since: responded_at.map(|_| Duration::ZERO),
            };
            (*id, peer)
        };
        Observations {
            own,
            term: 1,
            election_timeout: Duration::from_secs(1),
            sampled_at: now,
            commits: VecDeque::new(),
            peers: peers.iter().map(observed).collect(),
        }
    }

    /// Whether the leader's observations of its peers are still valid. A new term invalidates them, and so does a pause
    /// of the leader, because every peer would seem to have been silent.
    pub(super) fn is_current(&self, node: &Node, now: Duration) -> bool {
        self.term == node.term() && now <= self.sampled_at + self.election_timeout
    }

    /// Records a peer's raft message. Only responses count: a peer that can send but not receive is of no use to the
    /// leader.
    pub(super) fn on_message(&mut self, message: &Message, now: Duration) {
        let is_response = matches!(
            message.get_msg_type(),
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
        );
        if is_response
            && message.term == self.term
            && let Some(peer) = self.peers.get_mut(&message.from)
        {
            (peer.responded_at, peer.silent_since) = (Some(now), now);
        }
    }

    /// Resets the timer of how long peer `id` has been caught up with the log.
    pub(super) fn interrupt(&mut self, id: u64) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.caught_up_since = None;
        }
    }

    /// Compares each peer's log with the commit index of `max_lag` ago. `None` accepts any lag.
    pub(super) fn sample(&mut self, node: &Node, members: &Members, max_lag: Option<Duration>, now: Duration) {
        self.sampled_at = now;
        self.commits.push_back((now, node.commit_index()));
        let is_old = |(at, _): &(Duration, u64)| *at + max_lag.unwrap_or_default() <= now;
        while self.commits.get(1).is_some_and(is_old) {
            self.commits.pop_front();
        }
        let required = max_lag.and(self.commits.front()).map_or(0, |(_, index)| *index);
        self.peers.retain(|id, _| members.get(*id).is_some());
        for id in members.iter().map(|member| member.id).filter(|id| *id != node.id()) {
            let has_entries = node.progress(id).is_some_and(|(matched, _)| matched >= required);
            let is_caught_up = has_entries && self.is_responsive(id, now);
            let peer = self.peers.entry(id).or_insert(PeerHealthAndLag {
                responded_at: None,
                silent_since: now,
                caught_up_since: None,
            });
            peer.caught_up_since = is_caught_up.then(|| peer.caught_up_since.unwrap_or(now));
        }
    }

    /// Restarts the timers that measure how long each peer has been unresponsive.
    pub(super) fn restart_silence(&mut self, now: Duration) {
        self.peers.values_mut().for_each(|peer| peer.silent_since = now);
    }

    fn has_responded_since(&self, id: u64, since: Duration) -> bool {
        let responded_at = self.peers.get(&id).and_then(|peer| peer.responded_at);
        id == self.own || responded_at.is_some_and(|at| at >= since)
    }

    /// Whether `id` is this member, or has responded within the last election timeout.
    pub(super) fn is_responsive(&self, id: u64, now: Duration) -> bool {
        self.has_responded_since(id, now.saturating_sub(self.election_timeout))
    }

    /// Whether the responsive voters are a quorum.
    pub(super) fn has_quorum(&self, members: &Members, now: Duration) -> bool {
        let responsive = members.voters().filter(|voter| self.is_responsive(voter.id, now));
        responsive.count() >= quorum(members.voters().count())
    }

    /// Whether member `subject` and all responsive voters have responded since `since`. False if one of them has just
    /// died, until it no longer counts as responsive.
    pub(super) fn have_responded(&self, members: &Members, subject: u64, since: Duration, now: Duration) -> bool {
        let voters = members.voters().map(|voter| voter.id);
        // An applicant is no member yet.
        let subject = members.get(subject).map(|member| member.id);
        let mut relied_on = voters.filter(|id| self.is_responsive(*id, now)).chain(subject);
        relied_on.all(|id| self.has_responded_since(id, since))
    }

    /// For how long `id` has not responded while there was a quorum.
    pub(super) fn silent_for(&self, id: u64, now: Duration) -> Duration {
        let since = self.peers.get(&id).map_or(now, |peer| peer.silent_since);
        now.saturating_sub(since)
    }

    /// Whether `id` has been silent for so long that an applicant need not wait for it.
    pub(super) fn is_absent(&self, id: u64, now: Duration) -> bool {
        self.silent_for(id, now) >= FORMER_SELF_ELECTIONS * self.election_timeout
    }

    /// Since when `id` has been caught up; `None` if it is not.
    pub(super) fn caught_up_since(&self, id: u64) -> Option<Duration> {
        self.peers.get(&id)?.caught_up_since
    }
}
