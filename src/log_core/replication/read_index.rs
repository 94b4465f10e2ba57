//! Linearizable reads: rounds of read indexes, each for all who wait when it begins.
//!
//! A round asks raft for the commit index, confirmed by a majority, with a context that was never used before (raft-rs
//! finds rounds by their contexts: a late answer to a first use would confirm a second). Who asks while one is under
//! way joins the next. A round that is not answered in time is asked for anew with another context, for raft drops
//! rounds without a word when there is no leader, or a new one has committed nothing yet (rule 15); an answer to
//! any of its contexts confirms it, or nobody could read over a network slower than that. One whose leader is gone
//! begins anew. The answer leaves when a view that contains the index is published. The same rounds confirm leadership
//! to those who need to know that it lasted past a moment: renewals and expiry of leases (rule 20).

use crate::consensus::node::Node;
use crate::limits::{RAFT_READ_CONTEXTS, RAFT_READ_RETRY_TICKS};
use crate::log_core::counters::Counters;
use crate::log_core::mailbox::messages::Dropped;
use crate::log_core::mailbox::replies::{Replies, Waiter};
use crate::log_core::options::Options;
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::VecDeque;
use std::time::Duration;

/// Who waits for a round, and for what.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadWaiter {
    /// A serve core that has reads to answer.
    Reader(Waiter),
    /// The renewal of a lease, on the leader.
    Renewal(Waiter, i64),
    /// What is left of a lease, and whether its keys are wanted, on the leader.
    TimeToLive(Waiter, i64, bool),
}

impl ReadWaiter {
    fn waiter(self) -> Waiter {
        let (ReadWaiter::Reader(waiter) | ReadWaiter::Renewal(waiter, _) | ReadWaiter::TimeToLive(waiter, ..)) = self;
        waiter
    }
}

/// One who waits, and since when.
type Waiting = (Duration, ReadWaiter);

/// A round that is not confirmed yet.
struct Round {
    /// What raft was asked with, and when.
    contexts: Vec<(Bytes, Duration)>,
    waiting: Vec<Waiting>,
    /// Who led, in which term.
    leader_and_term: (u64, u64),
}

impl Round {
    /// When raft was asked last.
    fn sent_at(&self) -> Duration {
        self.contexts.last().map_or(Duration::ZERO, |(_, at)| *at)
    }

    /// When raft was asked with this context, if it was.
    fn sent_with(&self, context: &[u8]) -> Option<Duration> {
        let sent = self.contexts.iter().find(|(found, _)| found == context);
        sent.map(|(_, at)| *at)
    }
}

/// All rounds.
pub struct ReadIndexRounds {
    member_id: u64,
    /// When raft is asked anew.
    retry: Duration,
    /// How long anybody waits.
    timeout: Duration,
    waiting: Vec<Waiting>,
    round: Option<Round>,
    /// Confirmed, and waiting for their index to be published.
    confirmed: VecDeque<(u64, Vec<Waiting>)>,
    /// Leadership in `confirmed_term` was confirmed at a time after this one.
    confirmed_at: Duration,
    confirmed_term: u64,
    /// Whether leadership has to be confirmed although nobody waits.
    wanted: bool,
    next_context: u64,
}

impl ReadIndexRounds {
    /// None yet. Contexts are counted from a number that differs from one life of the member to the next.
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
            next_context: options.first_id,
        }
    }

    /// Adds one who waits.
    pub fn add(&mut self, waiter: ReadWaiter, now: Duration) {
        self.waiting.push((now, waiter));
    }

    /// Begins a round even if nobody waits.
    pub fn request_round(&mut self) {
        self.wanted = true;
    }

    /// Whether a round is under way, or has to begin.
    pub fn is_in_flight(&self) -> bool {
        self.wanted || self.round.is_some()
    }

    /// Takes out all who wait.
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

    /// Takes confirmations and begins the next round if there is need for one. `applied_term` is the term of the last
    /// entry applied.
    pub fn submit(&mut self, node: &mut Node, applied_term: u64, counters: &mut Counters, now: Duration) {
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
            let round = self.round.take().expect("there is one");
            if is_leader && round.leader_and_term == leader_and_term {
                (self.confirmed_at, self.confirmed_term) = (sent_at, term);
            }
            self.confirmed.push_back((read_index.index, round.waiting));
        }
        let is_overdue = |round: &Round| now >= round.sent_at() + self.retry;
        let is_abandoned = |round: &mut Round| {
            round.leader_and_term != leader_and_term || (round.waiting.is_empty() && is_overdue(round))
        };
        if let Some(mut round) = self.round.take_if(is_abandoned) {
            counters.reads_failed += u64::from(round.leader_and_term != leader_and_term);
            round.waiting.append(&mut self.waiting);
            self.waiting = round.waiting;
        }
        let needed = !self.waiting.is_empty() || (self.wanted && is_leader);
        // A leader confirms nothing before it has committed an entry of its own term.
        let can_send = if is_leader {
            applied_term == term
        } else {
            leader_and_term.0 != 0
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
            self.round = Some(Round {
                contexts: vec![(context.clone(), now)],
                waiting: std::mem::take(&mut self.waiting),
                leader_and_term,
            });
        }
        node.read_index(context);
    }

    /// Gives up those who have waited for a leader, or a majority, for too long.
    pub fn expire_waiters(&mut self, replies: &mut Replies, counters: &mut Counters, now: Duration) {
        let timeout = self.timeout;
        let is_expired = |(since, _): &mut Waiting| *since + timeout <= now;
        let mut expired: Vec<Waiting> = self.waiting.extract_if(.., is_expired).collect();
        if let Some(round) = &mut self.round {
            expired.extend(round.waiting.extract_if(.., is_expired));
        }
        counters.reads_timed_out += u64::from(!expired.is_empty());
        replies.fail_all(
            expired.into_iter().map(|(_, waiter)| waiter.waiter()),
            Dropped::TimedOut,
        );
    }

    /// A time up to which this member is known to have led; nothing that ended before it can have been renewed by
    /// another leader.
    pub fn led_until(&self, node: &Node, now: Duration) -> Duration {
        if node.is_sole_voter() {
            now
        } else if self.confirmed_term == node.term() {
            self.confirmed_at
        } else {
            Duration::ZERO
        }
    }

    /// Those of the next round whose index is contained in what is published up to `published`.
    pub fn take_confirmed(&mut self, published: u64) -> Option<impl Iterator<Item = ReadWaiter> + use<>> {
        let (_, waiting) = self.confirmed.pop_front_if(|(index, _)| *index <= published)?;
        Some(waiting.into_iter().map(|(_, waiter)| waiter))
    }

    /// When an unanswered round begins anew.
    pub fn deadline(&self) -> Option<Duration> {
        Some(self.round.as_ref()?.sent_at() + self.retry)
    }
}
