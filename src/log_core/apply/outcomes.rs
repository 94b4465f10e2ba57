//! Outcomes of applied entries, held back until a published view of the store contains their writes.

use crate::mailbox::messages::{MemberChangeError, Reply, RequestDropReason};
use crate::mailbox::replies::{Replies, Waiter};
use ringd_state_machine::mvcc::readers::CompactionGuards;
use ringd_state_machine::state::State;
use ringd_state_machine::state::members::Member;
use ringd_state_machine::state::outcome::Outcome;
use std::sync::Arc;
use std::time::Duration;

/// The outcomes of the current apply batch, in log order.
#[derive(Default)]
pub(crate) struct ApplyBatchOutcomes {
    outcomes: Vec<(Waiter, Outcome)>,
    /// Queued replies to membership change requests, each with the index of the thread that sent the request.
    members: Vec<(usize, Reply)>,
    /// When the current apply batch started.
    busy_since: Option<Duration>,
    /// Revisions that must still be read to build the range responses of applied entries; compaction must keep them.
    holds: CompactionGuards,
}

impl ApplyBatchOutcomes {
    /// Starts timing the apply batch, unless it has started already.
    pub(crate) fn begin(&mut self, now: Duration) {
        self.busy_since.get_or_insert(now);
    }

    /// Queues the outcome of an entry.
    pub(crate) fn push(&mut self, waiter: Waiter, outcome: Outcome) {
        self.outcomes.push((waiter, outcome));
    }

    /// Queues the result of a membership change.
    pub(crate) fn push_members(&mut self, waiter: Option<Waiter>, result: Result<Vec<Member>, MemberChangeError>) {
        self.members
            .extend(waiter.map(|Waiter { core, token }| (core, Reply::Members { token, result })));
    }

    /// Whether the result of any applied entry is waiting to be sent.
    pub(crate) fn has_outcomes(&self) -> bool {
        !self.outcomes.is_empty()
    }

    /// Sends all queued replies. Call it right after publishing a view.
    pub(crate) fn send_all(&mut self, state: &State, replies: &mut Replies, now: Duration) {
        let mut outcomes = std::mem::take(&mut self.outcomes);
        let apply_time = self
            .busy_since
            .take()
            .map_or(Duration::ZERO, |since| now.saturating_sub(since));
        self.send_outcomes(&mut outcomes, apply_time, state, replies);
        // Reuse the outcome vector's allocation, which is large.
        self.outcomes = outcomes;
        replies.append(&mut self.members);
    }

    /// Sends replies for `outcomes`. Call it right after publishing a view. `apply_time` is how long their batch
    /// took to apply.
    pub(crate) fn send_outcomes(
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
        assert_eq!(
            view.applied_index,
            state.applied_index(),
            "safety rule 13: a reply needs a published view that contains its write"
        );
        let reads_at = outcomes.iter().filter_map(|(_, outcome)| outcome.reads_at()).min();
        let hold = reads_at.map(|at_main| self.holds.acquire(at_main));
        for (waiter, outcome) in outcomes.drain(..) {
            let reply = Reply::Applied {
                token: waiter.token,
                outcome,
                view: view.clone(),
                hold: hold.clone(),
                apply_time,
                wait: Default::default(),
            };
            replies.send(waiter.core, reply);
        }
    }

    /// The lowest revision that may still be read to build the range responses of applied entries.
    pub(crate) fn lowest_hold(&mut self) -> i64 {
        self.holds.lowest()
    }

    /// Fails the queued outcomes when apply stops: their writes are not visible to readers, and may never be.
    pub(crate) fn abort(&mut self, replies: &mut Replies) {
        let waiting = self.outcomes.drain(..).map(|(waiter, _)| waiter);
        replies.fail_all(waiting, RequestDropReason::TimedOut);
        replies.append(&mut self.members);
    }
}
