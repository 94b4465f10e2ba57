//! Backpressure on the clients of one serve core, whose writes wait for the log core or are in flight.
//!
//! Above a limit, the core stops reading from the connections of the flows that have the most. That costs nothing and
//! fails no request. While the log is slow it also delays everything else on those connections, cancellations included,
//! so the limit is higher then. Only if the log stays slow for a whole request timeout is the excess refused: it is no
//! burst that could be worked off, and would wait in the sockets until its clients have given up.
//!
//! The limits are the member's: one core may use all that the others leave.

use super::policy::Flow;
use crate::limits::API_WAITING_BYTES;
use crate::limits::CONNECTION_BYTES_MAX;
use crate::limits::{CALL_COST_BYTES, SLOW_LOG_LATENCY, URGENT_FLOW_BYTES};
use rustc_hash::FxHashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// A serve core may have this part (1/N) of the member's limits on incomplete writes, whatever the other cores have. A
/// light flow is then not paused for a heavy flow on another core.
pub(crate) const CORE_WRITES_PART: usize = 4;
/// A serve core reports the number of its incomplete writes to the other cores in steps of this size, so that a core
/// with few writes never writes to shared memory.
const REPORTED_WRITES_STEP: usize = 32;
/// A serve core reports the bytes of its incomplete writes in steps of this size, for the same reason.
const REPORTED_BYTES_STEP: usize = 32 << 10;

/// The decision on a new write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backpressure {
    Accept,
    /// Accept the write, and stop reading from its connection until [`WriteBacklog::resume`] returns that connection.
    Pause,
    /// Refuse it with "too many requests".
    Refuse,
}

/// The number and the total size of incomplete writes at which backpressure begins.
#[derive(Clone, Copy, Debug)]
pub struct WriteLimits {
    pub count: usize,
    pub bytes: usize,
    /// The request timeout.
    pub timeout: Duration,
}

/// What an incomplete proposal takes of its serve core's limits.
#[derive(Clone, Copy, Debug)]
pub struct BacklogShare {
    pub flow: Flow,
    pub bytes: usize,
    /// Whether the proposal bypasses the log core's queue.
    pub is_urgent: bool,
}

impl BacklogShare {
    /// The share of a proposal that waits for its turn.
    pub fn queued(flow: Flow, bytes: usize) -> BacklogShare {
        let is_urgent = false;
        BacklogShare { flow, bytes, is_urgent }
    }

    fn cost(self) -> u64 {
        CALL_COST_BYTES + self.bytes as u64
    }
}

/// The incomplete writes that all serve cores have reported.
#[derive(Debug, Default)]
pub struct MemberBacklog {
    count: AtomicUsize,
    bytes: AtomicUsize,
    urgent_cost: AtomicUsize,
}

/// One serve core's knowledge of a sum in the [`MemberBacklog`].
#[derive(Default)]
struct SharedSum {
    reported: usize,
    others: usize,
}

impl SharedSum {
    fn exchange(&mut self, sum: &AtomicUsize, own: usize, step: usize) {
        let own = own - own % step;
        if own != self.reported {
            sum.fetch_add(own.wrapping_sub(self.reported), Ordering::Relaxed);
            self.reported = own;
        }
        self.others = sum.load(Ordering::Relaxed) - own;
    }

    /// This core's part of a limit of the member.
    fn part_of(&self, limit: usize) -> usize {
        limit.saturating_sub(self.others).max(limit / CORE_WRITES_PART)
    }
}

/// The incomplete writes of one serve core. `C` identifies a connection.
pub struct WriteBacklog<C> {
    limits: WriteLimits,
    count: usize,
    bytes: usize,
    urgent_cost: u64,
    shared_count: SharedSum,
    shared_bytes: SharedSum,
    shared_urgent_cost: SharedSum,
    /// The cost of each flow's writes.
    costs: FxHashMap<Flow, u64>,
    /// The sum of the weights of the flows in `costs`.
    weights: u64,
    /// Each flow's paused connections, and the size of its last write.
    paused: FxHashMap<Flow, (Vec<C>, usize)>,
    /// Whether a write has ended since `resume` last looked at the flows.
    has_shrunk: bool,
    /// When the log was last known not to be slow.
    fast_at: Duration,
}

impl<C> WriteBacklog<C> {
    pub fn new(limits: WriteLimits) -> WriteBacklog<C> {
        WriteBacklog {
            limits,
            count: 0,
            bytes: 0,
            urgent_cost: 0,
            shared_count: SharedSum::default(),
            shared_bytes: SharedSum::default(),
            shared_urgent_cost: SharedSum::default(),
            costs: FxHashMap::default(),
            weights: 0,
            paused: FxHashMap::default(),
            has_shrunk: false,
            fast_at: Duration::ZERO,
        }
    }

    /// Changes [`WriteLimits::bytes`].
    pub fn set_bytes_limit(&mut self, bytes: usize) {
        self.has_shrunk |= bytes > self.limits.bytes;
        self.limits.bytes = bytes;
    }

    /// Reports this core's writes to the other serve cores, and learns theirs.
    pub fn exchange(&mut self, member: &MemberBacklog) {
        (self.shared_count).exchange(&member.count, self.count, REPORTED_WRITES_STEP);
        (self.shared_bytes).exchange(&member.bytes, self.bytes, REPORTED_BYTES_STEP);
        (self.shared_urgent_cost).exchange(&member.urgent_cost, self.urgent_cost as usize, REPORTED_BYTES_STEP);
    }

    /// Decides on a new write of `bytes`. Unless it is refused, the caller adds it. With `reads_ahead`, the rest of the
    /// connection's input is needed, as it is while the log is slow.
    pub fn check(&mut self, flow: Flow, bytes: usize, connection: C, reads_ahead: bool, now: Duration) -> Backpressure {
        if !self.is_over_share(flow, bytes) || (reads_ahead || self.is_slow(now)) && self.may_read_ahead() {
            return Backpressure::Accept;
        }
        if self.is_overloaded(now) || self.is_full() {
            return Backpressure::Refuse;
        }
        let (connections, last_bytes) = self.paused.entry(flow).or_default();
        connections.push(connection);
        *last_bytes = bytes;
        Backpressure::Pause
    }

    /// Whether a proposal may bypass the log core's queue: its flow has little else, and all such proposals together
    /// stay well within the space that the queue leaves free.
    pub fn may_be_urgent(&self, flow: Flow, bytes: usize) -> bool {
        let cost = BacklogShare::queued(flow, bytes).cost();
        let limit = (self.limits.bytes as u64).min(self.limits.count as u64 * CALL_COST_BYTES) / 4;
        let limit = self.shared_urgent_cost.part_of(limit as usize) as u64;
        self.costs.get(&flow).unwrap_or(&0) + cost <= URGENT_FLOW_BYTES && self.urgent_cost + cost <= limit
    }

    /// Calls `resume` for the paused connections that are to be read again.
    pub fn resume(&mut self, now: Duration, mut resume: impl FnMut(C)) {
        if self.paused.is_empty() {
            return;
        }
        let resumes_all = self.is_overloaded(now) || self.is_slow(now) && self.may_read_ahead();
        if std::mem::take(&mut self.has_shrunk) || resumes_all {
            let mut paused = std::mem::take(&mut self.paused);
            let resumed = paused.extract_if(|flow, (_, bytes)| resumes_all || !self.is_over_share(*flow, *bytes));
            resumed
                .flat_map(|(_, (connections, _))| connections)
                .for_each(&mut resume);
            self.paused = paused;
        }
    }

    /// Whether large requests are to be left in their sockets, because they would soon be refused. Pausing a connection
    /// after each write is not enough if there are many connections.
    /// `arriving` is the size of the partly received ones, which may all complete at once.
    pub fn is_nearly_full(&self, arriving: usize, now: Duration) -> bool {
        let left = (self.bytes_max() / 4 * 3).saturating_sub(self.shared_bytes.others);
        self.bytes + arriving >= left.max(self.limits.bytes / CORE_WRITES_PART) && !self.is_overloaded(now)
    }

    /// Whether heavy flows are refused. All cores together may have twice as much as one, because each completes the
    /// uploads that it has begun.
    fn is_full(&self) -> bool {
        let left = (2 * self.bytes_max()).saturating_sub(self.shared_bytes.others);
        self.bytes >= left.clamp(API_WAITING_BYTES / 8, self.bytes_max())
    }

    /// The size at which heavy flows are refused, since each paused connection adds one write. The rest of the hard
    /// limit is left to the other flows.
    fn bytes_max(&self) -> usize {
        (16 * self.limits.bytes).clamp(API_WAITING_BYTES / 8, API_WAITING_BYTES / 8 * 7)
    }

    /// Whether the backlog is below the higher limit that applies while the log is slow. That limit has space for all
    /// that one connection can have sent.
    fn may_read_ahead(&self) -> bool {
        let bytes = (self.bytes_max() / 2).max(self.limits.bytes + CONNECTION_BYTES_MAX);
        self.count < self.shared_count.part_of(2 * self.limits.count) && self.bytes < self.shared_bytes.part_of(bytes)
    }

    /// Whether the limit is reached, and one more write would give a flow at least half of its share.
    fn is_over_share(&self, flow: Flow, bytes: usize) -> bool {
        let total = self.count as u64 * CALL_COST_BYTES + self.bytes as u64;
        let own = || self.costs.get(&flow).unwrap_or(&0) + CALL_COST_BYTES + bytes as u64;
        (self.count >= self.shared_count.part_of(self.limits.count)
            || self.bytes >= self.shared_bytes.part_of(self.limits.bytes))
            && 2 * own() * self.weights >= total * u64::from(flow.weight)
    }

    fn is_slow(&self, now: Duration) -> bool {
        now >= self.fast_at + SLOW_LOG_LATENCY
    }

    fn is_overloaded(&self, now: Duration) -> bool {
        now >= self.fast_at + self.limits.timeout
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn add(&mut self, share: BacklogShare, now: Duration) {
        if self.count == 0 {
            self.fast_at = now;
        }
        let cost = self.costs.entry(share.flow).or_default();
        self.weights += u64::from(*cost == 0) * u64::from(share.flow.weight);
        *cost += share.cost();
        self.urgent_cost += u64::from(share.is_urgent) * share.cost();
        self.count += 1;
        self.bytes += share.bytes;
    }

    /// Records the end of a write that was added at `since`.
    pub fn remove(&mut self, share: BacklogShare, since: Duration, now: Duration) {
        self.release(share);
        if now < since + SLOW_LOG_LATENCY {
            self.fast_at = now;
        }
    }

    /// Like [`Self::remove`], for a write that has not reached the log, and so says nothing about its speed.
    pub fn release(&mut self, share: BacklogShare) {
        let cost = self.costs.get_mut(&share.flow).expect("the write was added");
        *cost -= share.cost();
        if *cost == 0 {
            self.costs.remove(&share.flow);
            self.weights -= u64::from(share.flow.weight);
        }
        self.has_shrunk = true;
        self.urgent_cost -= u64::from(share.is_urgent) * share.cost();
        self.count -= 1;
        self.bytes -= share.bytes;
        // A remainder would count against the limits for good, and in the end pause clients of an idle member.
        debug_assert!(
            self.count > 0 || self.bytes == 0 && self.urgent_cost == 0 && self.weights == 0,
            "each write releases the share that it has added"
        );
    }
}
