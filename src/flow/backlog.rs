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
    /// Accept it, and stop reading from its connection until [`WriteBacklog::resume`] names that.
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

/// The incomplete writes of one serve core. `C` identifies a connection.
pub struct WriteBacklog<C> {
    limits: WriteLimits,
    count: usize,
    bytes: usize,
    /// The cost of each flow's writes.
    costs: FxHashMap<u64, u64>,
    /// Each flow's paused connections, and the size of its last write.
    paused: FxHashMap<u64, (Vec<C>, usize)>,
    /// Whether a write has ended since `resume` last looked at the flows.
    has_shrunk: bool,
    /// When the log was last known not to be slow.
    fast_at: Duration,
    leader: u64,
}

impl<C> WriteBacklog<C> {
    pub fn new(limits: WriteLimits) -> WriteBacklog<C> {
        WriteBacklog {
            limits,
            count: 0,
            bytes: 0,
            costs: FxHashMap::default(),
            paused: FxHashMap::default(),
            has_shrunk: false,
            fast_at: Duration::ZERO,
            leader: 0,
        }
    }

    /// Decides on a new write of `bytes`. Unless it is refused, the caller adds it.
    pub fn check(&mut self, flow: Flow, bytes: usize, connection: C, now: Duration) -> Backpressure {
        if !self.is_over_share(flow.id, bytes) {
            return Backpressure::Accept;
        }
        // Each paused connection adds one write. The rest of the hard limit is left to the other flows.
        if self.is_slow(now) || self.bytes >= API_WAITING_BYTES / 8 * 7 {
            return Backpressure::Refuse;
        }
        let (connections, last_bytes) = self.paused.entry(flow.id).or_default();
        connections.push(connection);
        *last_bytes = bytes;
        Backpressure::Pause
    }

    /// Calls `resume` for the paused connections that are to be read again.
    pub fn resume(&mut self, now: Duration, mut resume: impl FnMut(C)) {
        let is_slow = self.is_slow(now);
        if !self.paused.is_empty() && (std::mem::take(&mut self.has_shrunk) || is_slow) {
            let mut paused = std::mem::take(&mut self.paused);
            let resumed = paused.extract_if(|id, (_, bytes)| is_slow || !self.is_over_share(*id, *bytes));
            resumed
                .flat_map(|(_, (connections, _))| connections)
                .for_each(&mut resume);
            self.paused = paused;
        }
    }

    /// Whether the limit is reached, and one more write would give a flow at least half as much as the average.
    fn is_over_share(&self, id: u64, bytes: usize) -> bool {
        let total = self.count as u64 * CALL_COST_BYTES + self.bytes as u64;
        let own = || self.costs.get(&id).unwrap_or(&0) + CALL_COST_BYTES + bytes as u64;
        (self.count >= self.limits.count || self.bytes >= self.limits.bytes)
            && 2 * own() * self.costs.len() as u64 >= total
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
        self.has_shrunk = true;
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
