//! Replies to the requests that wait for a ReadIndex round: linearizable reads, and requests about leases on the
//! leader.
//!
//! Throughout this file, `is_established` says whether this member leads and has applied an entry of its term.

use super::Requests;
use crate::context::LogContext;
use crate::leases::LeaseContext;
use crate::mailbox::leases::LeaseCheck;
use crate::mailbox::messages::Reply;
use crate::mailbox::replies::Waiter;
use crate::replication::leadership::Leadership;
use crate::requests::proposals::Proposals;
use crate::requests::read_index::{ReadIndexRounds, ReadWaiter};
use std::time::Duration;

impl Requests {
    pub(crate) fn reads(&self) -> &ReadIndexRounds {
        &self.reads
    }

    /// For the autopilot, which confirms its decisions with rounds of its own (safety rule 27).
    pub(crate) fn reads_mut(&mut self) -> &mut ReadIndexRounds {
        &mut self.reads
    }

    /// Answers a request once leadership is confirmed (safety rules 15 and 20). A request about a lease needs no round
    /// on a sole voter, or on a member that can only refuse it.
    pub(crate) fn confirm(&mut self, cx: &mut LogContext, waiter: ReadWaiter, is_established: bool, now: Duration) {
        if matches!(waiter, ReadWaiter::Reader(_)) || is_established && !cx.replica.node_ref().is_sole_voter() {
            self.reads.add(waiter, now);
        } else {
            self.answer(cx, waiter, is_established, now);
        }
    }

    /// Completes the requests whose read index the published view has reached, and the lists of leases.
    pub(crate) fn complete_reads(&mut self, cx: &mut LogContext, is_established: bool, now: Duration) {
        while let Some(waiting) = self.reads.take_confirmed(cx.views.index()) {
            waiting.for_each(|waiter| self.answer(cx, waiter, is_established, now));
        }
        self.leases.reply_to_list_checks(&cx.state, &mut cx.replies);
        self.leases.reply_to_lists(cx.state.lessor(), &mut cx.replies);
    }

    fn answer(&mut self, cx: &mut LogContext, waiter: ReadWaiter, is_established: bool, now: Duration) {
        match waiter {
            ReadWaiter::Reader(Waiter { core, token }) => cx.replies.send(core, Reply::ReadIndexConfirmed { token }),
            ReadWaiter::Leases(waiter, operation, ids) => {
                let cx = &mut lease_context(cx, &mut self.proposals);
                self.leases.answer(cx, waiter, operation, &ids, is_established, now);
            }
        }
    }

    /// Keeps a slow apply or an outage of this leader from ending leases. Call it every tick.
    pub(crate) fn protect_leases(&mut self, cx: &mut LogContext, leadership: &Leadership, now: Duration) {
        let published = cx.views.index();
        let tick = cx.ticker.interval();
        let cx = &mut lease_context(cx, &mut self.proposals);
        self.leases
            .protect(cx, &mut self.reads, leadership, published, tick, now);
    }

    /// Keeps the time in which the log core did not run from counting against leases.
    pub(crate) fn detect_pause(&mut self, next_tick: Duration, now: Duration) {
        self.leases.hold.detect_pause(next_tick, now);
    }

    /// The time before which no expired lease is revoked.
    pub(crate) fn revocations_resume_at(&self) -> Duration {
        self.leases.revocations_resume_at(&self.proposals)
    }

    pub(crate) fn check_leases(&mut self, cx: &mut LogContext, waiter: Waiter, checks: Vec<LeaseCheck>, writes: bool) {
        self.leases.check(waiter, checks, writes, &cx.state, &mut cx.replies);
    }

    pub(crate) fn list_leases(&mut self, waiter: Waiter) {
        self.leases.list_for(waiter);
    }
}

fn lease_context<'a>(cx: &'a mut LogContext, proposals: &'a mut Proposals) -> LeaseContext<'a> {
    LeaseContext {
        state: &mut cx.state,
        node: cx.replica.node_ref(),
        proposals,
        counters: &mut cx.counters,
        replies: &mut cx.replies,
    }
}
