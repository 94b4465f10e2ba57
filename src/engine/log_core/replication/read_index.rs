//! ReadIndex for linearizable reads, batched into rounds.
//!
//! A round asks raft for the commit index, confirmed by a quorum, on behalf of all requests waiting when it starts.
//! Requests that arrive meanwhile join the next round. Replies are sent once a view that contains the index is
//! published.
//!
//! Every request to raft uses a fresh context: raft-rs matches responses by context, so a late response to a reused one
//! would confirm the wrong round. raft silently drops ReadIndex requests when there is no leader or a new leader has
//! committed nothing yet (safety rule 15), so an overdue round is resent with another context. A response to any of its
//! contexts confirms it; otherwise reads would starve on a network slower than the retry interval. If the leader
//! changes, the round restarts.
//!
//! The same rounds confirm leadership for lease renewals and lease expiry (safety rule 20). A follower's first round
//! after startup gives the index that it must reach before it serves clients (safety rule 30).

use crate::consensus::node::Node;
use crate::limits::{RAFT_READ_CONTEXTS, RAFT_READ_RETRY_TICKS};
use crate::log_core::counters::LogCoreCounters;
use crate::log_core::mailbox::messages::RequestDropReason;
use crate::log_core::mailbox::replies::{Replies, Waiter};
use crate::log_core::options::Options;
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::VecDeque;
use std::time::Duration;

/// A request that waits for a ReadIndex round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadWaiter {
    /// A serve core that waits for the read index to serve linearizable reads.
    Reader(Waiter),
    /// A lease renewal on the leader, with the lease ID.
    Renewal(Waiter, i64),
    /// A TTL query on the leader, with the lease ID and whether to return its keys.
    TimeToLive(Waiter, i64, bool),
}

impl ReadWaiter {
    fn waiter(self) -> Waiter {
        let (ReadWaiter::Reader(waiter) | ReadWaiter::Renewal(waiter, _) | ReadWaiter::TimeToLive(waiter, ..)) = self;
        waiter
    }
}

/// A waiter and its arrival time.
type TimedWaiter = (Duration, ReadWaiter);

/// A ReadIndex round that a quorum has not confirmed yet.
struct ReadIndexRound {
    /// The ReadIndex contexts sent to raft, each with its send time.
    contexts: Vec<(Bytes, Duration)>,
    waiting: Vec<TimedWaiter>,
    /// The leader and term when the ReadIndex round started.
    leader_and_term: (u64, u64),
}

impl ReadIndexRound {
    /// When the ReadIndex round was last sent to raft.
    fn sent_at(&self) -> Duration {
        self.contexts.last().map_or(Duration::ZERO, |(_, at)| *at)
    }

    /// When `context` was sent, if it belongs to this ReadIndex round.
    fn sent_with(&self, context: &[u8]) -> Option<Duration> {
        let sent = self.contexts.iter().find(|(found, _)| found == context);
        sent.map(|(_, at)| *at)
    }
}

/// The queued, in-flight and confirmed ReadIndex rounds.
pub struct ReadIndexRounds {
    member_id: u64,
    /// How long to wait before resending a ReadIndex round.
    retry: Duration,
    /// How long a request waits before it times out.
    timeout: Duration,
    waiting: Vec<TimedWaiter>,
    round: Option<ReadIndexRound>,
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
    pub fn new(options: &Options, member_id: u64) -> ReadIndexRounds {
        ReadIndexRounds {
            member_id,
            retry: RAFT_READ_RETRY_TICKS * options.tick,
            timeout: options.proposal_timeout(),
            waiting: Vec::new(),
            round: None,
            confirmed: VecDeque::new(),
            confirmed_at: Duration::ZERO,
            confirmed_term: 0,
            wanted: false,
            first_index: None,
            next_context: options.first_id,
        }
    }

    /// Adds a waiting request to the next ReadIndex round.
    pub fn add(&mut self, waiter: ReadWaiter, now: Duration) {
        self.waiting.push((now, waiter));
    }

    /// Requests a ReadIndex round even if no request is waiting.
    pub fn request_round(&mut self) {
        self.wanted = true;
    }

    /// Whether a ReadIndex round is in flight or requested.
    pub fn is_in_flight(&self) -> bool {
        self.wanted || self.round.is_some()
    }

    /// Takes the waiters of all ReadIndex rounds.
    pub fn take_waiters(&mut self) -> Vec<Waiter> {
        let round = self.round.take().map(|round| round.waiting);
        let confirmed = std::mem::take(&mut self.confirmed)
            .into_iter()
            .map(|(_, waiting)| waiting);
        let waiting = std::mem::take(&mut self.waiting);
        let all = round.into_iter().chain(confirmed).chain([waiting]).flatten();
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
    pub fn submit(&mut self, node: &mut Node, applied_term: u64, counters: &mut LogCoreCounters, now: Duration) {
        let (is_leader, term) = (node.is_leader(), node.term());
        let leader_and_term = (node.leader(), term);
        for read_index in node.take_read_indexes() {
            let Some(sent_at) = self
                .round
                .as_ref()
                .and_then(|round| round.sent_with(&read_index.context))
            else {
                continue;
            };
            let round = self.round.take().expect("a round is in flight");
            if is_leader && round.leader_and_term == leader_and_term {
                (self.confirmed_at, self.confirmed_term) = (sent_at, term);
            }
            self.first_index.get_or_insert(read_index.index);
            self.confirmed.push_back((read_index.index, round.waiting));
        }
        if is_leader && applied_term == term {
            // This member was elected after startup, and has applied everything that earlier leaders committed.
            self.first_index.get_or_insert(node.commit_index());
        }
        let is_starting = self.first_index.is_none();
        let is_overdue = |round: &ReadIndexRound| now >= round.sent_at() + self.retry;
        let is_abandoned = |round: &mut ReadIndexRound| {
            round.leader_and_term != leader_and_term || (round.waiting.is_empty() && !is_starting && is_overdue(round))
        };
        if let Some(mut round) = self.round.take_if(is_abandoned) {
            counters.reads_failed += u64::from(round.leader_and_term != leader_and_term && !is_starting);
            round.waiting.append(&mut self.waiting);
            self.waiting = round.waiting;
        }
        // The leader would drop a request that arrives before it has committed an entry of its term.
        let needed = !self.waiting.is_empty() || (self.wanted && is_leader) || (is_starting && applied_term == term);
        // A leader confirms nothing before it has committed an entry of its own term.
        let can_send = if is_leader {
            applied_term == term
        } else {
            leader_and_term.0 != 0 && node.term_at(node.commit_index()) == Some(term)
        };
        let is_due = self.round.as_ref().map_or(needed, is_overdue);
        if !is_due || !can_send {
            return;
        }
        let context = self.context();
        if let Some(round) = &mut self.round {
            if round.contexts.len() == RAFT_READ_CONTEXTS {
                round.contexts.remove(0);
            }
            round.contexts.push((context.clone(), now));
        } else {
            self.wanted = false;
            self.round = Some(ReadIndexRound {
                contexts: vec![(context.clone(), now)],
                waiting: std::mem::take(&mut self.waiting),
                leader_and_term,
            });
        }
        node.read_index(context);
    }

    /// Fails the requests that have waited too long for a leader or a quorum.
    pub fn expire_waiters(&mut self, replies: &mut Replies, counters: &mut LogCoreCounters, now: Duration) {
        let timeout = self.timeout;
        let is_expired = |(since, _): &mut TimedWaiter| *since + timeout <= now;
        let mut expired: Vec<TimedWaiter> = self.waiting.extract_if(.., is_expired).collect();
        if let Some(round) = &mut self.round {
            expired.extend(round.waiting.extract_if(.., is_expired));
        }
        counters.reads_timed_out += u64::from(!expired.is_empty());
        replies.fail_all(
            expired.into_iter().map(|(_, waiter)| waiter.waiter()),
            RequestDropReason::TimedOut,
        );
    }

    /// The time up to which this member is known to have been the leader. No other leader can have renewed a lease that
    /// expired before it.
    pub fn led_until(&self, node: &Node, now: Duration) -> Duration {
        if node.is_sole_voter() {
            now
        } else if self.confirmed_term == node.term() {
            self.confirmed_at
        } else {
            Duration::ZERO
        }
    }

    /// Whether the applied index `published` covers everything that was committed before startup.
    pub fn has_caught_up(&self, published: u64) -> bool {
        self.first_index.is_some_and(|index| index <= published)
    }

    /// Takes the waiters of the oldest confirmed ReadIndex round, if its read index is at most `published`.
    pub fn take_confirmed(&mut self, published: u64) -> Option<impl Iterator<Item = ReadWaiter> + use<>> {
        let (_, waiting) = self.confirmed.pop_front_if(|(index, _)| *index <= published)?;
        Some(waiting.into_iter().map(|(_, waiter)| waiter))
    }

    /// When the in-flight ReadIndex round is resent.
    pub fn deadline(&self) -> Option<Duration> {
        Some(self.round.as_ref()?.sent_at() + self.retry)
    }
}
