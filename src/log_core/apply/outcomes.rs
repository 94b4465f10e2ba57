//! Answers about applied entries that no published view shows yet.

use crate::log_core::mailbox::messages::{Dropped, MemberError, Reply};
use crate::log_core::mailbox::replies::{Replies, Waiter};
use crate::mvcc::readers::Holds;
use crate::state::State;
use crate::state::members::Member;
use crate::state::outcome::Outcome;
use std::sync::Arc;
use std::time::Duration;

/// Those of a batch, in the order of their entries.
#[derive(Default)]
pub struct PendingOutcomes {
    outcomes: Vec<(Waiter, Outcome)>,
    /// About changed members.
    members: Vec<(usize, Reply)>,
    /// Since when there is something to do that was not answered.
    busy_since: Option<Duration>,
    /// What answers that were given will still read in the index.
    holds: Holds,
}

impl PendingOutcomes {
    /// There is an entry to apply.
    pub fn begin(&mut self, now: Duration) {
        self.busy_since.get_or_insert(now);
    }

    /// Keeps what an entry did.
    pub fn push(&mut self, waiter: Waiter, outcome: Outcome) {
        self.outcomes.push((waiter, outcome));
    }

    /// Keeps what became of a change of the membership.
    pub fn push_members(&mut self, waiter: Option<Waiter>, result: Result<Vec<Member>, MemberError>) {
        self.members
            .extend(waiter.map(|Waiter { core, token }| (core, Reply::Members { token, result })));
    }

    /// Whether entries wait to be answered.
    pub fn has_outcomes(&self) -> bool {
        !self.outcomes.is_empty()
    }

    /// Gives all answers, behind the view that was just published.
    pub fn send_all(&mut self, state: &State, replies: &mut Replies, now: Duration) {
        let mut outcomes = std::mem::take(&mut self.outcomes);
        let apply_time = self
            .busy_since
            .take()
            .map_or(Duration::ZERO, |since| now.saturating_sub(since));
        self.send_outcomes(&mut outcomes, apply_time, state, replies);
        // Kept for its room, which is large.
        self.outcomes = outcomes;
        replies.append(&mut self.members);
    }

    /// Gives answers that were kept elsewhere, behind the view that was just published. `apply_time`: for how long apply
    /// had had them to do.
    pub fn send_outcomes(
        &mut self,
        outcomes: &mut Vec<(Waiter, Outcome)>,
        apply_time: Duration,
        state: &State,
        replies: &mut Replies,
    ) {
        if outcomes.is_empty() {
            return;
        }
        let index = state.index().clone();
        let view = Arc::new(index.pin().view().clone());
        let reads_at = outcomes.iter().filter_map(|(_, outcome)| outcome.reads_at()).min();
        let hold = reads_at.map(|at_main| self.holds.acquire(at_main));
        for (waiter, outcome) in outcomes.drain(..) {
            let reply = Reply::Applied {
                token: waiter.token,
                outcome,
                view: view.clone(),
                hold: hold.clone(),
                apply_time,
            };
            replies.send(waiter.core, reply);
        }
    }

    /// The lowest revision that answers which were given will still read.
    pub fn lowest_hold(&mut self) -> i64 {
        self.holds.lowest()
    }

    /// Ends: what entries did was not published, and may never be here.
    pub fn abort(&mut self, replies: &mut Replies) {
        let waiting = self.outcomes.drain(..).map(|(waiter, _)| waiter);
        replies.fail_all(waiting, Dropped::TimedOut);
        replies.append(&mut self.members);
    }
}
