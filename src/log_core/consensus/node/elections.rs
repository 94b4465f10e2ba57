//! Election timeouts, staggered by member ID.
//!
//! raft randomizes each timeout between one and two election timeouts, so that followers rarely campaign at once.
//! Followers that know the leader need no randomness: they campaign in ID order, starting after the leader's ID. The
//! first does so as soon as the others may grant their votes, and later ones only if it fails. A member that knows no
//! leader (at startup, or after a split vote) uses raft's random timeout.
//!
//! No member campaigns earlier than raft allows, and the rules for voting and winning are unchanged.

use super::Node;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};
use ringd_injected_bugs::is_injected;

/// Election timeouts by which a member with a stuck core postpones each campaign.
const STUCK_CAMPAIGN_DELAY_ELECTIONS: usize = 5;

/// Ticks between consecutive candidates. Members tick at different moments, which can cost up to one tick; the rest is
/// time for the earlier candidate's messages to arrive.
const STAGGER_TICKS: usize = 2;

impl Node {
    /// Sets the election timeout. Call it after anything that may have made raft re-randomize it or changed the leader.
    pub(super) fn reset_election_timeout(&mut self) {
        let ticks = match (self.staggered_timeout(), self.timeout_seed) {
            (Some(ticks), _) => ticks,
            (None, Some(seed)) => self.seeded_timeout(seed),
            (None, None) => return,
        };
        self.raw.raft.set_randomized_election_timeout(ticks);
    }

    /// Ticks after the leader's last message at which this member campaigns; `None` to use a random timeout.
    fn staggered_timeout(&self) -> Option<usize> {
        // One tick more than the leader lease during which voters reject candidates: they last heard from the leader at
        // the same time, but may tick later.
        let ticks = self.election_ticks + 1 + STAGGER_TICKS * self.campaign_rank()?;
        // raft accepts only timeouts below twice the configured election timeout.
        (ticks < 2 * self.election_ticks).then_some(ticks)
    }

    /// How many voters campaign before this one if the leader is lost; `None` unless it is a voter that follows one.
    pub(crate) fn campaign_rank(&self) -> Option<usize> {
        let own = self.id();
        let leader = self.leader();
        let voters = &self.conf_state().voters;
        if leader == 0 || leader == own || !voters.contains(&own) {
            return None;
        }
        // The ID order wraps around after the highest member ID.
        let distance = |id: u64| id.wrapping_sub(leader);
        let rank = voters
            .iter()
            .filter(|id| (1..distance(own)).contains(&distance(**id)))
            .count();
        Some(rank)
    }

    /// Sets whether this member refuses transfers and leaves elections to the others (safety rule 67). It still
    /// campaigns after a delay, because it may have entries without which no other member can win.
    pub(crate) fn set_reluctant(&mut self, is_reluctant: bool) {
        self.reluctance = is_reluctant.then(|| self.reluctance.unwrap_or(0));
    }

    /// Counts a tick, and returns whether a reluctant member withholds it from raft. `would_campaign` is whether the
    /// tick would end the election timeout.
    pub(super) fn postpones_campaign(&mut self, would_campaign: bool) -> bool {
        let Some(ticks) = &mut self.reluctance else {
            return false;
        };
        *ticks = if would_campaign { *ticks + 1 } else { 0 };
        would_campaign && *ticks <= STUCK_CAMPAIGN_DELAY_ELECTIONS * self.election_ticks
    }

    /// Makes a follower grant pre-votes at once, like etcd's `ForgetLeader`. Returns false without the pre-vote phase,
    /// since one member's campaign would then depose a healthy leader.
    pub(crate) fn forget_leader(&mut self) -> bool {
        if is_injected!(SkipsPreVote) && self.may_campaign() {
            self.step(Message {
                msg_type: MessageType::MsgTimeoutNow as i32,
                term: self.term(),
                ..Message::default()
            });
        }
        let raft = &mut self.raw.raft;
        let forgets = raft.pre_vote && raft.state == StateRole::Follower;
        if forgets {
            raft.leader_id = 0;
        }
        forgets
    }

    /// Undoes `forget_leader` within the same term. The election timeout still counts from the leader's last message.
    pub(crate) fn resume_following(&mut self, leader: u64) {
        if self.raw.raft.election_elapsed < self.election_ticks {
            self.step_back(leader);
        }
    }

    /// Becomes a follower in the same term, without restarting the election timeout.
    fn step_back(&mut self, leader: u64) {
        let raft = &mut self.raw.raft;
        let elapsed = raft.election_elapsed;
        raft.become_follower(raft.term, leader);
        raft.election_elapsed = elapsed;
        self.reset_election_timeout();
    }

    /// Whether the sender of a request for votes has a newer log than this member, or the same log and a lower ID.
    pub(super) fn is_better_candidate(&self, request: &Message) -> bool {
        let log = &self.raw.raft.raft_log;
        (request.log_term, request.index, self.id()) > (log.last_term(), log.last_index(), request.from)
    }

    /// Answers a pre-vote, and avoids the two outcomes that would cost further ticks. Of two pre-candidates whose
    /// requests cross, one withdraws, or both would vote for themselves. A follower that must refuse because its log is
    /// longer asks for pre-votes at once, if it has lost the leader too.
    pub(super) fn step_pre_vote(&mut self, request: Message) {
        let log = &self.raw.raft.raft_log;
        let rival_log = (request.log_term, request.index);
        let own_log = (log.last_term(), log.last_index());
        let is_better = self.is_better_candidate(&request);
        let is_for_next_term = request.term.checked_sub(1) == Some(self.term());
        self.step_raft(request);
        let has_lost_leader = self.leader() == 0 || self.raw.raft.election_elapsed >= self.election_ticks;
        match self.role() {
            _ if !is_for_next_term || !self.raw.raft.pre_vote => {}
            StateRole::PreCandidate if is_better => self.step_back(0),
            StateRole::Follower if own_log > rival_log && has_lost_leader && self.may_campaign() => {
                // If raft refuses, the election timeout starts the campaign instead.
                let _ = self.campaign();
            }
            _ => {}
        }
    }

    /// Campaigns at the leader's request. raft refuses while a membership change is committed and not applied.
    pub(super) fn step_timeout_now(&mut self, request: Message) {
        self.step_raft(request.clone());
        let is_refused = self.role() == StateRole::Follower && self.term() == request.term;
        self.refused_transfer = is_refused.then(|| (request, self.last_index()));
    }

    /// Repeats a refused `MsgTimeoutNow`. A leader appends nothing during a transfer, so a longer log means that the
    /// leader has abandoned the transfer.
    pub(super) fn retry_transfer(&mut self) {
        if let Some((request, last)) = self.refused_transfer.take()
            && (request.term, last) == (self.term(), self.last_index())
            && self.may_campaign()
        {
            self.step(request);
        }
    }

    fn seeded_timeout(&self, seed: u64) -> usize {
        let mixed = (seed ^ self.term().wrapping_mul(0x9e37_79b9_7f4a_7c15)).wrapping_mul(0xd6e8_feb8_6659_fd93);
        self.election_ticks + (mixed >> 32) as usize % self.election_ticks
    }

    /// Overrides the election timeout until raft next randomizes it or a leader is known.
    #[cfg(test)]
    pub(crate) fn set_election_timeout(&mut self, ticks: usize) {
        self.raw.raft.set_randomized_election_timeout(ticks);
    }

    /// Derives election timeouts from `seed` and the term. raft-rs uses a thread-local random generator, which would
    /// make simulations nondeterministic.
    pub(crate) fn seed_election_timeouts(&mut self, seed: u64) {
        self.timeout_seed = Some(seed);
        self.reset_election_timeout();
    }
}
