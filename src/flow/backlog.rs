//! Backpressure on the clients of one serve core, whose writes wait for the log core or are in flight.
//!
//! Above a limit, the core stops reading from the connections of the flows that have the most. That costs nothing and
//! fails no request. While the log is slow it would also delay everything else on those connections until their clients
//! time out, so the writes are refused instead.

use super::policy::Flow;
use crate::limits::API_WAITING_BYTES;
use crate::limits::flow::{CALL_COST_BYTES, SLOW_LOG_LATENCY};
use rustc_hash::FxHashMap;
use std::time::Duration;

/// What becomes of a new write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backpressure {
    Accept,
    /// Accept it, and stop reading from its connection until [`WriteBacklog::may_resume`].
    Pause,
    /// Refuse it with "too many requests".
    Refuse,
}

/// The number and the total size of incomplete writes at which backpressure begins.
#[derive(Clone, Copy, Debug)]
pub struct WriteLimits {
    pub count: usize,
    pub bytes: usize,
}

/// The incomplete writes of one serve core.
pub struct WriteBacklog {
    limits: WriteLimits,
    count: usize,
    bytes: usize,
    costs: FxHashMap<u64, u64>,
    /// When the log was last known not to be slow.
    fast_at: Duration,
    leader: u64,
}

impl WriteBacklog {
    pub fn new(limits: WriteLimits) -> WriteBacklog {
        WriteBacklog { limits, count: 0, bytes: 0, costs: FxHashMap::default(), fast_at: Duration::ZERO, leader: 0 }
    }

    pub fn check(&self, flow: Flow, now: Duration) -> Backpressure {
        if !self.exceeds(1) {
            return Backpressure::Accept;
        }
        let total = self.count as u64 * CALL_COST_BYTES + self.bytes as u64;
        let is_heavy = (self.costs.get(&flow.id)).is_some_and(|cost| cost * self.costs.len() as u64 >= total);
        // Each paused connection adds one write. The rest of the hard limit is left to the other flows.
        if is_heavy && (self.is_slow(now) || self.bytes >= API_WAITING_BYTES / 8 * 7) {
            Backpressure::Refuse
        } else if is_heavy || self.exceeds(2) && !self.is_slow(now) {
            Backpressure::Pause
        } else {
            Backpressure::Accept
        }
    }

    /// Whether paused connections are read again.
    pub fn may_resume(&self, now: Duration) -> bool {
        !self.exceeds(1) || self.is_slow(now)
    }

    fn exceeds(&self, factor: usize) -> bool {
        self.count >= factor * self.limits.count || self.bytes >= factor * self.limits.bytes
    }

    fn is_slow(&self, now: Duration) -> bool {
        now >= self.fast_at + SLOW_LOG_LATENCY
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn add(&mut self, flow: Flow, bytes: usize, now: Duration) {
        if self.count == 0 {
            self.fast_at = now;
        }
        *self.costs.entry(flow.id).or_default() += CALL_COST_BYTES + bytes as u64;
        self.count += 1;
        self.bytes += bytes;
    }

    /// Records the end of a write that was added at `since`.
    pub fn remove(&mut self, flow: Flow, bytes: usize, since: Duration, now: Duration) {
        let cost = self.costs.get_mut(&flow.id).expect("the write was added");
        *cost -= CALL_COST_BYTES + bytes as u64;
        if *cost == 0 {
            self.costs.remove(&flow.id);
        }
        self.count -= 1;
        self.bytes -= bytes;
        if now < since + SLOW_LOG_LATENCY {
            self.fast_at = now;
        }
    }

    /// The wait for an election does not make the log slow.
    pub fn set_leader(&mut self, leader: u64, now: Duration) {
        if leader != 0 && std::mem::replace(&mut self.leader, leader) != leader {
            self.fast_at = now;
        }
    }
}
