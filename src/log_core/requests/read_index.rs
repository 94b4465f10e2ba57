//! ReadIndex for linearizable reads, batched into rounds.
//!
//! A round asks raft for the commit index, confirmed by a quorum, on behalf of all requests waiting when it starts.
//! Requests that arrive meanwhile join the next round, which may overlap it (`read_pacer`). Replies are sent once a
//! view that contains the index is published.
//!
//! Every round uses a fresh context: raft-rs matches responses by context, so a late response to a reused one would
//! confirm the wrong round. A response confirms its round and all earlier ones, but no later one (safety rule 58). So
//! the retry of a round that raft has silently dropped (safety rule 15) is just another round, and reads do not starve
//! on a network slower than the retry interval. If the leader changes, the rounds restart as one.
//!
//! The same rounds confirm leadership for lease renewals and lease expiry (safety rule 20). No request waits for
//! the round of an expiry, so a round stays in flight without waiters too: its response may take longer than any retry.
//! A follower's first round after startup gives the index that it must reach before it serves clients (safety rule 30).

use super::read_pacer::ReadPacer;
use crate::consensus::node::{Node, ReadIndex};
use crate::counters::LogCoreCounters;
use crate::limits::READ_ROUNDS_MAX;
use crate::mailbox::leases::LeaseOperation;
use crate::mailbox::messages::RequestDropReason;
use crate::mailbox::replies::{Replies, Waiter};
use crate::options::Options;
use bytes::{BufMut, Bytes, BytesMut};
use ringd_injected_bugs::is_injected;
use std::collections::VecDeque;
use std::time::Duration;

/// An unconfirmed ReadIndex request is retried after this many ticks.
pub(crate) const RAFT_READ_RETRY_TICKS: u32 = 5;

/// A request that waits for a ReadIndex round.
#[derive(Debug)]
pub(crate) enum ReadWaiter {
    /// A serve core that waits for the read index to serve linearizable reads.
    Reader(Waiter),
    /// A batch of lease IDs on the leader.
    Leases(Waiter, LeaseOperation, Vec<i64>),
}

impl ReadWaiter {
    fn is_renewal(&self) -> bool {
        matches!(self, ReadWaiter::Leases(_, LeaseOperation::Renew, _))
    }

    fn waiter(self) -> Waiter {
        let (ReadWaiter::Reader(waiter) | ReadWaiter::Leases(waiter, ..)) = self;
        waiter
    }
}

/// A waiter and its arrival time.
type TimedWaiter = (Duration, ReadWaiter);

/// A ReadIndex round that a quorum has not confirmed yet.
struct ReadIndexRound {
    context: Bytes,
    sent_at: Duration,
    waiting: Vec<TimedWaiter>,
}

/// The queued, in-flight and confirmed ReadIndex rounds.
pub(crate) struct ReadIndexRounds {
    member_id: u64,
    /// How long to wait before resending a ReadIndex round.
    retry: Duration,
    /// How long a request waits before it times out.
    timeout: Duration,
    /// When a timeout may be logged again.
    next_timeout_warning: Duration,
    waiting: Vec<TimedWaiter>,
    /// The rounds in flight, oldest first.
    rounds: VecDeque<ReadIndexRound>,
    /// The leader and the term in which the rounds in flight started.
    leader_and_term: (u64, u64),
    pacer: ReadPacer,
    /// Confirmed ReadIndex rounds, each waiting for a view that contains its read index.
    confirmed: VecDeque<(u64, Vec<TimedWaiter>)>,
    /// When the last confirmed ReadIndex request was sent: this member still led `confirmed_term` after that time.
    confirmed_at: Duration,
    confirmed_term: u64,
    /// Whether a ReadIndex round is needed even though no request waits for one.
    wanted: bool,
    /// The first read index since startup, which covers everything that was committed before startup.
    first_index: Option<u64>,
    next_context: u64,
}

impl ReadIndexRounds {
    /// Creates the state with no round in flight. ReadIndex contexts are numbered from a value that differs with every
    /// startup.
    pub(super) fn new(options: &Options, member_id: u64) -> ReadIndexRounds {
        ReadIndexRounds {
            member_id,
            retry: RAFT_READ_RETRY_TICKS * options.tick,
            timeout: options.proposal_timeout(),
            next_timeout_warning: Duration::ZERO,
            waiting: Vec::new(),
            rounds: VecDeque::new(),
            leader_and_term: (0, 0),
            pacer: ReadPacer::default(),
            confirmed: VecDeque::new(),
            confirmed_at: Duration::ZERO,
            confirmed_term: 0,
            wanted: false,
            first_index: None,
            next_context: options.first_id,
        }
    }

    /// Adds a waiting request to the next ReadIndex round.
    pub(super) fn add(&mut self, waiter: ReadWaiter, now: Duration) {
        self.waiting.push((now, waiter));
    }

    /// Requests a ReadIndex round even if no request is waiting.
    pub(crate) fn request_round(&mut self) {
        self.wanted = true;
    }

    /// Whether a ReadIndex round is in flight or requested.
    pub(crate) fn is_in_flight(&self) -> bool {
        self.wanted || !self.rounds.is_empty()
    }

    /// Takes the waiters of all ReadIndex rounds.
    pub(super) fn take_waiters(&mut self) -> Vec<Waiter> {
        let rounds = self.rounds.drain(..).map(|round| round.waiting);
        let confirmed = std::mem::take(&mut self.confirmed)
            .into_iter()
            .map(|(_, waiting)| waiting);
        let waiting = std::mem::take(&mut self.waiting);
        let all = rounds.chain(confirmed).chain([waiting]).flatten();
        all.map(|(_, waiter)| waiter.waiter()).collect()
    }

    fn context(&mut self) -> Bytes {
        self.next_context = self.next_context.wrapping_add(1);
        let mut context = BytesMut::with_capacity(16);
        context.put_u64(self.member_id);
        context.put_u64(self.next_context);
        context.freeze()
    }

    /// Collects raft's confirmations, then starts or resends a ReadIndex round if needed. `applied_term` is the term of
    /// the last applied entry.
    pub(super) fn submit(&mut self, node: &mut Node, applied_term: u64, counters: &mut LogCoreCounters, now: Duration) {
        let is_leader = node.is_leader();
        let term = node.term();
        let leader_and_term = (node.leader(), term);
        let has_changed = std::mem::replace(&mut self.leader_and_term, leader_and_term) != leader_and_term;
        for read_index in node.take_read_indexes() {
            let sent_at = self.confirm(&read_index, now);
            if let Some(sent_at) = sent_at.filter(|_| is_leader && !has_changed) {
                assert!(
                    term >= self.confirmed_term,
                    "safety rule 20: the confirmed term went back"
                );
                self.confirmed_at = sent_at;
                self.confirmed_term = term;
            }
        }
        if is_leader && applied_term == term {
            // This member was elected after startup, and has applied everything that earlier leaders committed.
            self.first_index.get_or_insert(node.commit_index());
        }
        let is_starting = self.first_index.is_none();
        // A leader drops requests until it has committed an entry of its own term.
        let can_send = if is_leader {
            applied_term == term
        } else {
            node.leader() != 0 && node.has_committed_in_term()
        };
        if let Some(newest) = self.rounds.back() {
            let is_overdue = now >= newest.sent_at + self.retry;
            if has_changed || !can_send {
                counters.reads_failed += u64::from(has_changed && !is_starting);
                let earlier = self.rounds.drain(..).flat_map(|round| round.waiting);
                self.waiting.splice(..0, earlier);
            } else if is_overdue && !is_starting && self.rounds.iter().any(|round| !round.waiting.is_empty()) {
                tracing::warn!("retry-timeout" = ?self.retry, "waiting for ReadIndex response took too long, retrying");
            }
        }
        let needed = !self.waiting.is_empty() || (self.wanted && is_leader) || (is_starting && applied_term == term);
        if can_send && self.deadline().map_or(needed, |due| due <= now) {
            self.start_round(node, now);
        }
    }

    /// Confirms the round of a response and those before it. Returns when it was sent, if it was still in flight.
    fn confirm(&mut self, response: &ReadIndex, now: Duration) -> Option<Duration> {
        let mut last = (self.rounds.iter()).position(|round| round.context == response.context)?;
        let sent_at = self.rounds[last].sent_at;
        if is_injected!(ConfirmsLaterRounds) {
            last = self.rounds.len() - 1;
        }
        self.pacer.confirmed(sent_at, now);
        self.first_index.get_or_insert(response.index);
        let rounds = self.rounds.drain(..=last);
        self.confirmed
            .extend(rounds.map(|round| (response.index, round.waiting)));
        Some(sent_at)
    }

    fn start_round(&mut self, node: &mut Node, now: Duration) {
        assert!(
            node.leader() != 0,
            "safety rule 15: raft drops a round while it knows no leader"
        );
        if self.rounds.len() == READ_ROUNDS_MAX
            && let Some(oldest) = self.rounds.pop_front()
        {
            self.rounds[0].waiting.splice(..0, oldest.waiting);
        }
        let context = self.context();
        assert!(
            self.rounds.iter().all(|round| round.context != context),
            "safety rule 58: every round needs a context of its own"
        );
        self.wanted = false;
        self.pacer.started(now);
        self.rounds.push_back(ReadIndexRound {
            context: context.clone(),
            sent_at: now,
            waiting: std::mem::take(&mut self.waiting),
        });
        node.read_index(context);
    }

    /// Fails the requests that have waited too long for a leader or a quorum.
    pub(super) fn expire_waiters(&mut self, replies: &mut Replies, counters: &mut LogCoreCounters, now: Duration) {
        let timeout = self.timeout;
        let is_expired = |(since, _): &mut TimedWaiter| *since + timeout <= now;
        let mut expired: Vec<TimedWaiter> = self.waiting.extract_if(.., is_expired).collect();
        for round in &mut self.rounds {
            expired.extend(round.waiting.extract_if(.., is_expired));
        }
        counters.reads_timed_out += u64::from(!expired.is_empty());
        if !expired.is_empty() && now >= self.next_timeout_warning {
            self.next_timeout_warning = now + timeout;
            tracing::warn!(
                ?timeout,
                "timed out waiting for read index response (local node might have slow network)"
            );
        }
        replies.fail_all(
            expired.into_iter().map(|(_, waiter)| waiter.waiter()),
            RequestDropReason::TimedOut,
        );
    }

    /// The time up to which this member is known to have been the leader. No other leader can have renewed a lease that
    /// expired before it.
    pub(crate) fn led_until(&self, node: &Node, now: Duration) -> Duration {
        if node.is_sole_voter() {
            now
        } else if self.confirmed_term == node.term() {
            self.confirmed_at
        } else {
            Duration::ZERO
        }
    }

    /// Whether the applied index `published` covers everything that was committed before startup.
    pub(crate) fn has_caught_up(&self, published: u64) -> bool {
        self.first_index.is_some_and(|index| index <= published)
    }

    /// Takes the waiters of the oldest confirmed ReadIndex round, if its read index is at most `published`.
    pub(super) fn take_confirmed(&mut self, published: u64) -> Option<impl Iterator<Item = ReadWaiter> + use<>> {
        let (_, waiting) = self.confirmed.pop_front_if(|(index, _)| *index <= published)?;
        Some(waiting.into_iter().map(|(_, waiter)| waiter))
    }

    /// Takes the renewals of the confirmed rounds whose read index is at most `index_max`.
    pub(crate) fn take_confirmed_renewals(&mut self, index_max: u64) -> Vec<ReadWaiter> {
        let rounds = self.confirmed.iter_mut().filter(|(index, _)| *index <= index_max);
        let renewals = rounds.flat_map(|(_, waiting)| waiting.extract_if(.., |(_, waiter)| waiter.is_renewal()));
        renewals.map(|(_, waiter)| waiter).collect()
    }

    /// Whether a renewal that arrived by `time` still waits, for a quorum or for apply.
    pub(crate) fn has_renewal_from(&self, time: Duration) -> bool {
        let confirmed = self.confirmed.iter().flat_map(|(_, waiting)| waiting);
        let in_flight = self.rounds.iter().flat_map(|round| &round.waiting);
        let mut all = confirmed.chain(in_flight).chain(&self.waiting);
        all.any(|(since, waiter)| *since <= time && waiter.is_renewal())
    }

    /// While rounds are in flight: when the next one starts, as their retry or for the requests that wait.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let retry_at = self.rounds.back()?.sent_at + self.retry;
        let paced = (self.pacer.next_start(self.rounds.len())).filter(|_| !self.waiting.is_empty());
        Some(paced.map_or(retry_at, |at| at.min(retry_at)))
    }
}
