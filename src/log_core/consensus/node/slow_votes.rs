//! Gives an election the time that its syncs need.
//!
//! A candidate syncs its vote, and then each voter does. If the election timeout ended meanwhile, every election would
//! be abandoned just before its votes arrive. So while a member knows no leader:
//!
//! * Its clock stops during its own vote's sync. etcd's does too, since one goroutine syncs and ticks.
//! * If it has voted, it waits that long again before it campaigns, since the others' disks are probably like its own.
//! * It waits an election timeout longer for each earlier vote that brought no leader, in case they are slower.
//! * It doubles these waits for a better candidate. Without pre-votes, all members whose timeouts end within one sync
//!   campaign in the same term, and raft's random timeouts cannot separate them by more than an election timeout.
//!
//! These rules only delay campaigns. They do not delay a first election on fast disks.

use super::Node;
use crate::limits::VOTE_GRACE_ELECTIONS_MAX;
use raft::eraftpb::Message;
use ringd_injected_bugs::is_injected;

/// The extension of a member's election timeout.
#[derive(Default)]
pub(super) struct VoteGrace {
    /// The ticks by which the next campaign is still to be delayed.
    ticks: usize,
    /// The votes that this member has cast since it last knew a leader.
    votes: usize,
    /// Whether a better candidate has asked for this member's vote since the last election timeout.
    yields: bool,
}

impl Node {
    /// Call this when the term or the vote has changed.
    pub(super) fn on_vote_changed(&mut self) {
        let grace = &mut self.vote_grace;
        // A member that has refused a candidate gets no delay, since it may be the only one that can win.
        grace.ticks = 0;
        if self.raw.raft.vote != 0 {
            grace.ticks = grace.votes.min(VOTE_GRACE_ELECTIONS_MAX) * self.election_ticks;
            grace.votes += 1;
        }
    }

    pub(super) fn step_vote(&mut self, request: Message) {
        self.vote_grace.yields |= self.is_better_candidate(&request);
        self.step_raft(request);
    }

    /// Counts a tick, and returns whether it is withheld from raft while votes are being synced. `would_campaign` is
    /// whether the tick would end the election timeout.
    pub(super) fn waits_for_votes(&mut self, would_campaign: bool) -> bool {
        if self.leader() != 0 || is_injected!(SlowVotes) {
            self.vote_grace = VoteGrace::default();
            return false;
        }
        let is_syncing = (self.unpersisted.front()).is_some_and(|oldest| oldest.number <= self.voted_in);
        let VoteGrace { ticks, yields, .. } = &mut self.vote_grace;
        if !is_syncing && would_campaign && std::mem::take(yields) {
            *ticks *= 2;
        }
        *ticks = match (is_syncing, would_campaign) {
            (true, _) if self.raw.raft.vote == 0 => 0,
            (true, _) => (*ticks + 1).min(VOTE_GRACE_ELECTIONS_MAX * self.election_ticks),
            (false, true) if *ticks > 0 => *ticks - 1,
            (false, _) => return false,
        };
        true
    }
}
