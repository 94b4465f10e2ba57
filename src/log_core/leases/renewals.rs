//! Answers renewals and TTL queries on the leader, and keeps a slow apply from delaying the renewals.

use super::hold::RenewalObstacles;
use super::{LeaseContext, Leases, checkpoints};
use crate::counters::LogCoreCounters;
use crate::limits::LEASE_ANSWER_KEY_BYTES;
use crate::mailbox::leases::{LeaseAnswer, LeaseOperation};
use crate::mailbox::messages::Reply;
use crate::mailbox::replies::Waiter;
use crate::replication::leadership::Leadership;
use crate::requests::proposals::Proposals;
use crate::requests::read_index::{ReadIndexRounds, ReadWaiter};
use ringd_state_machine::state::State;
use ringd_state_machine::state::lease::{LeaseRenewalResult, Lessor};
use ringd_state_machine::state_table::Operation;
use std::collections::HashSet;
use std::time::Duration;

/// The least time between two proposals that clear a lease's checkpointed TTL, when its renewal is retried.
const LEASE_CLEAR_RETRY: Duration = Duration::from_millis(500);

impl Leases {
    /// Answers a batch of leases. `is_established` is whether this member leads and has applied an entry of its term.
    /// If so, the caller has confirmed that leadership since the batch arrived (safety rule 20).
    pub(crate) fn answer(
        &mut self,
        cx: &mut LeaseContext<'_>,
        Waiter { core, token }: Waiter,
        operation: LeaseOperation,
        ids: &[i64],
        is_established: bool,
        now: Duration,
    ) {
        let answers = match operation {
            _ if !is_established => ids.iter().map(|_| LeaseAnswer::Retry).collect(),
            LeaseOperation::Renew => self.renew(ids, cx.state, cx.proposals, cx.counters, now),
            LeaseOperation::TimeToLive => times_to_live(ids, false, cx.state.lessor(), now),
            LeaseOperation::TimeToLiveWithKeys => times_to_live(ids, true, cx.state.lessor(), now),
        };
        cx.replies.send(core, Reply::LeaseAnswers { token, answers });
    }

    /// Answers the renewals that a slow apply delays, and keeps leases from expiring while this leader cannot renew
    /// them. Call it once in every `tick`, with the index of the `published` view.
    pub(crate) fn protect(
        &mut self,
        cx: &mut LeaseContext<'_>,
        reads: &mut ReadIndexRounds,
        leadership: &Leadership,
        published: u64,
        tick: Duration,
        now: Duration,
    ) {
        let node = cx.node;
        let has_advanced = self.backlog.follow(published);
        let is_established =
            leadership.is_established_leader() && node.is_leader() && cx.state.applied_term() == node.term();
        let mut are_renewals_waiting = reads.has_renewal_from(now.saturating_sub(tick));
        if is_established && !node.is_sole_voter() && (are_renewals_waiting || !has_advanced) {
            let index = self.backlog.scan(node);
            // The renewals of a follower that has applied a change of users do not even get here (safety rule 31).
            are_renewals_waiting |= index < node.commit_index();
            for renewal in reads.take_confirmed_renewals(index) {
                if let ReadWaiter::Leases(waiter, operation, ids) = renewal {
                    self.answer(cx, waiter, operation, &ids, is_established, now);
                }
            }
        }
        let obstacles = RenewalObstacles {
            has_late_core: leadership.raft_status().has_late_core(),
            has_stuck_core: leadership.raft_status().has_stuck_core(),
            are_renewals_waiting,
        };
        self.hold.update(obstacles, node, cx.state.lessor_mut(), now);
    }

    /// Renews leases; the caller has confirmed leadership. A renewal that needs a log entry first is to be retried, so
    /// that the others never wait for the disk.
    fn renew(
        &mut self,
        ids: &[i64],
        state: &mut State,
        proposals: &mut Proposals,
        counters: &mut LogCoreCounters,
        now: Duration,
    ) -> Vec<LeaseAnswer> {
        if now >= self.clearing_since + LEASE_CLEAR_RETRY {
            self.clearing = HashSet::new();
            self.clearing_since = now;
        }
        self.hold.on_answer();
        let mut cleared = Vec::new();
        let answers = ids.iter().map(|&id| {
            if self.backlog.changes(id, state.applied_index()) {
                return LeaseAnswer::Retry;
            }
            if state.standby().freezes_lease(id, state.lessor()) {
                // The lease lives in another cluster (safety rule 49). If only a prefix has moved, it is reported as
                // ended: an error or a delay would also stop the renewals of the other leases on the client's stream.
                let has_moved = state.standby().role().allows(Operation::Write);
                return if has_moved {
                    LeaseAnswer::NotFound
                } else {
                    LeaseAnswer::Retry
                };
            }
            match state.lessor_mut().renew(id, now) {
                LeaseRenewalResult::Renewed { ttl_s } => {
                    assert!(state.lessor().is_primary(), "only the leader renews (safety rule 20)");
                    counters.leases_renewed += 1;
                    let renewer = state.lessor_mut().delegate(id);
                    LeaseAnswer::Renewed { ttl_s, renewer }
                }
                LeaseRenewalResult::NotFound => LeaseAnswer::NotFound,
                LeaseRenewalResult::NotPrimary | LeaseRenewalResult::AwaitRevoke => LeaseAnswer::Retry,
                LeaseRenewalResult::ClearCheckpoint => {
                    // The checkpointed TTL must not outlive the renewal.
                    cleared.extend(self.clearing.insert(id).then_some((id, 0)));
                    LeaseAnswer::Retry
                }
            }
        });
        let answers = answers.collect();
        if !cleared.is_empty() {
            proposals.add_leader_only(checkpoints(cleared), now);
        }
        answers
    }
}

/// The remaining TTLs of leases. Once the answers hold many keys, the rest are to be retried.
fn times_to_live(ids: &[i64], with_keys: bool, lessor: &Lessor, now: Duration) -> Vec<LeaseAnswer> {
    let mut bytes = 0;
    let answers = ids.iter().map(|&id| {
        if bytes >= LEASE_ANSWER_KEY_BYTES {
            return LeaseAnswer::Retry;
        }
        let Some(lease) = lessor.time_to_live(id, with_keys, now) else {
            return LeaseAnswer::NotFound;
        };
        bytes += lease.keys.iter().map(|key| size_of_val(key) + key.len()).sum::<usize>();
        LeaseAnswer::Remaining(lease)
    });
    answers.collect()
}
