//! The requests that wait for a ReadIndex round: linearizable reads, and the leader's answers about leases.
//! `is_established` is whether this member leads, and has applied an entry of its term.

use super::Requests;
use crate::log_core::core::LogContext;
use crate::log_core::leases::times_to_live;
use crate::log_core::mailbox::leases::{LeaseAnswer, LeaseCheck, LeaseOperation};
use crate::log_core::mailbox::messages::Reply;
use crate::log_core::mailbox::replies::Waiter;
use crate::log_core::replication::leadership::Leadership;
use crate::log_core::replication::read_index::{ReadIndexRounds, ReadWaiter};
use std::time::Duration;

impl Requests {
    pub fn reads(&self) -> &ReadIndexRounds {
        &self.reads
    }

    /// For the autopilot, which confirms its decisions with rounds of its own (safety rule 27).
    pub fn reads_mut(&mut self) -> &mut ReadIndexRounds {
        &mut self.reads
    }

    /// Answers a request once leadership is confirmed (safety rules 15 and 20). A request about a lease needs no round
    /// on a sole voter, or on a member that can only refuse it.
    pub fn confirm(&mut self, cx: &mut LogContext, waiter: ReadWaiter, is_established: bool, now: Duration) {
        if matches!(waiter, ReadWaiter::Reader(_)) || is_established && !cx.replica.node_ref().is_sole_voter() {
            self.reads.add(waiter, now);
        } else {
            self.answer(cx, waiter, is_established, now);
        }
    }

    /// Completes the requests whose read index the published view has reached, and the lists of leases.
    pub fn complete_reads(&mut self, cx: &mut LogContext, is_established: bool, now: Duration) {
        while let Some(waiting) = self.reads.take_confirmed(cx.views.index()) {
            waiting.for_each(|waiter| self.answer(cx, waiter, is_established, now));
        }
        self.leases.reply_to_list_checks(&cx.state, &mut cx.replies);
        self.leases.reply_to_lists(cx.state.lessor(), &mut cx.replies);
    }

    fn answer(&mut self, cx: &mut LogContext, waiter: ReadWaiter, is_established: bool, now: Duration) {
        match waiter {
            ReadWaiter::Reader(Waiter { core, token }) => cx.replies.send(core, Reply::ReadIndexConfirmed { token }),
            ReadWaiter::Leases(Waiter { core, token }, operation, ids) => {
                let answers = match operation {
                    _ if !is_established => ids.iter().map(|_| LeaseAnswer::Retry).collect(),
                    LeaseOperation::Renew => {
                        self.leases
                            .renew(&ids, &mut cx.state, &mut self.proposals, &mut cx.counters, now)
                    }
                    LeaseOperation::TimeToLive => times_to_live(&ids, false, cx.state.lessor(), now),
                    LeaseOperation::TimeToLiveWithKeys => times_to_live(&ids, true, cx.state.lessor(), now),
                };
                cx.replies.send(core, Reply::LeaseAnswers { token, answers });
            }
        }
    }

    /// Keeps leases from expiring because their renewals wait for one of this member's cores (safety rule 67).
    pub fn hold_leases_if_late(&mut self, cx: &mut LogContext, leadership: &Leadership, now: Duration) {
        let status = leadership.raft_status();
        let owes_ttls = self
            .leases
            .hold
            .update(status.has_late_core(), status.has_stuck_core(), now);
        if owes_ttls && leadership.is_established_leader() {
            cx.state.lessor_mut().restart_ttls(now);
        }
    }

    /// The time before which no expired lease is revoked.
    pub fn revocations_resume_at(&self) -> Duration {
        self.leases.revocations_resume_at(&self.proposals)
    }

    pub fn check_leases(&mut self, cx: &mut LogContext, waiter: Waiter, checks: Vec<LeaseCheck>, writes: bool) {
        self.leases.check(waiter, checks, writes, &cx.state, &mut cx.replies);
    }

    pub fn list_leases(&mut self, waiter: Waiter) {
        self.leases.list_for(waiter);
    }
}
