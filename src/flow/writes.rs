//! Decides when each client write enters the log. It runs on the log core, so shares hold across all serve cores.

use super::background::{BackgroundBudget, LoadMeter};
use super::cost::WriteCost;
use super::policy::Flow;
use super::throttle::{WatchPressure, WriteThrottle};
use super::wait::{Wait, WaitReason, is_too_late};
use super::window::WriteWindow;
use super::write_queue::WriteQueue;
use crate::limits::PROPOSALS_PENDING_MAX;
use crate::limits::{CALL_COST_BYTES, WINDOW_SILENCE_BYTES_MAX, WRITE_QUEUE_BYTES_MAX};
use rustc_hash::FxHashMap;
use std::time::Duration;

/// A write in flight counts against the window for this long, unless the log is known to be slower.
const WINDOW_HOLD_TIME: Duration = Duration::from_millis(300);
/// A log that has completed no write for this long is taken to wait for a sync. A sync takes as long for many writes as
/// for one, so more writes are then admitted than the window holds.
const WINDOW_SILENCE: Duration = Duration::from_millis(50);
/// The initial rate at which writes are admitted while the log completes none.
const WINDOW_SILENCE_BYTES_PER_SECOND: f64 = (16 << 20) as f64;
/// The admission rate of a silent log rises by its initial value in this time. So a short delay admits few writes, and
/// a slow sync admits all that wait.
const WINDOW_SILENCE_RATE_TIME: Duration = Duration::from_millis(100);
/// How often the scheduler is polled while writes wait for a full window.
const WINDOW_POLL: Duration = Duration::from_millis(20);
/// A queued write needs this long to complete, besides the log's latency.
const WRITE_FINISH_TIME: Duration = Duration::from_millis(50);
/// How often throttled writes are released.
const THROTTLE_POLL: Duration = Duration::from_millis(1);

/// The member's state, as far as flow control depends on it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Signals {
    /// The leader's ID; 0 if there is none.
    pub leader: u64,
    /// The checkpoint backlog, from 0 (harmless) to 100.
    pub checkpoint_lag_percent: u32,
    pub watches: WatchPressure,
    /// Running totals of the entries that were applied, and of their bytes.
    pub applied: (u64, u64),
    /// The time between the starts of paced raft rounds, which is zero while they are not paced. `None` on a cluster's
    /// only member.
    pub round_spacing: Option<Duration>,
    /// Whether committed entries wait for apply.
    pub is_applying: bool,
}

/// A write that has stopped waiting.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict<T> {
    /// Propose it, and report its end to [`WriteScheduler::completed`].
    Admit(T),
    /// Refuse it with "too many requests".
    Refuse(T),
}

/// Identifies a write: the serve core, and its token there.
type WriteId = (usize, u64);

/// A write, with what flow control needs to know about it.
pub struct PendingWrite<T> {
    pub id: WriteId,
    pub write: T,
    /// The length of its entry.
    pub bytes: usize,
    pub cost: WriteCost,
    pub since: Duration,
    pub deadline: Duration,
}

impl<T> PendingWrite<T> {
    /// The memory that it takes in the queue.
    fn size(&self) -> u64 {
        CALL_COST_BYTES + self.bytes as u64
    }

    fn total_cost(&self) -> u64 {
        self.cost.total(self.bytes)
    }

    fn is_costly(&self) -> bool {
        self.cost.is_costly(self.bytes)
    }

    /// Whether the write has used three quarters of its time, and the rest is too short for a log of this latency.
    fn is_too_late(&self, latency: Duration, now: Duration) -> bool {
        let left = self.deadline.saturating_sub(now);
        left < latency + WRITE_FINISH_TIME && is_too_late(self.since, self.deadline, now)
    }
}

/// A write that was admitted.
struct AdmittedWrite {
    cost: u64,
    stored_bytes: usize,
    /// Whether its cost still counts against the window.
    holds_window: bool,
    admitted_at: Duration,
    wait: Wait,
}

/// The writes of one member's clients that wait or are in flight.
pub struct WriteScheduler<T> {
    queue: WriteQueue<PendingWrite<T>>,
    queued_bytes: u64,
    in_flight: FxHashMap<WriteId, AdmittedWrite>,
    in_flight_cost: u64,
    in_flight_stored_bytes: usize,
    /// The number of admitted writes that have ended.
    ended: u64,
    /// When the log last completed a write, or had none.
    progressed_at: Duration,
    window: WriteWindow,
    throttle: WriteThrottle,
    /// The reason for which the queue was last blocked.
    reason: WaitReason,
    load: LoadMeter,
    leader: u64,
    is_applying: bool,
    now: Duration,
}

impl<T> Default for WriteScheduler<T> {
    fn default() -> WriteScheduler<T> {
        WriteScheduler {
            queue: WriteQueue::default(),
            queued_bytes: 0,
            in_flight: FxHashMap::default(),
            in_flight_cost: 0,
            in_flight_stored_bytes: 0,
            ended: 0,
            progressed_at: Duration::ZERO,
            window: WriteWindow::default(),
            throttle: WriteThrottle::default(),
            reason: WaitReason::Wal,
            load: LoadMeter::default(),
            leader: 0,
            is_applying: false,
            now: Duration::ZERO,
        }
    }
}

impl<T> WriteScheduler<T> {
    /// Advances the time. Call it in every loop iteration.
    pub fn update(&mut self, signals: Signals, now: Duration) {
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.now, now));
        (self.throttle).update(elapsed, signals.checkpoint_lag_percent, signals.watches);
        let (entries, bytes) = signals.applied;
        let is_throttled = self.throttle.rate().is_some();
        (self.load).update(entries * CALL_COST_BYTES + bytes, is_throttled, elapsed);
        // The wait for an election is no latency of the log, and the new leader may be nearer or further away.
        if signals.leader != 0 && std::mem::replace(&mut self.leader, signals.leader) != signals.leader {
            self.window = WriteWindow::default();
            self.in_flight.clear();
            (self.in_flight_cost, self.in_flight_stored_bytes) = (0, 0);
        }
        self.window.round_spacing = signals.round_spacing;
        self.is_applying = signals.is_applying;
    }

    /// Takes a new write. Returns `None` if it has to wait. `obstacle` is why the member cannot take it now.
    pub fn arrive(&mut self, flow: Flow, write: PendingWrite<T>, obstacle: Option<WaitReason>) -> Option<Verdict<T>> {
        // A flow with nothing queued has headroom in the window and in the queue. All writes of a busy client may fit
        // into that headroom, so beyond a burst its flow bypasses the queue only within its share.
        let is_costly = write.is_costly();
        let is_light = !self.queue.contains(flow, is_costly);
        if is_light && !self.queue.is_empty() {
            self.window.expect_light_flow(self.now);
        }
        let is_below = |used: u64, limit: u64| used < limit + u64::from(is_light) * limit / 2;
        let is_open = obstacle.is_none() && self.throttle.reason().is_none();
        let fits =
            || is_below(self.window.in_flight, self.window.size) || is_below(self.in_flight_cost, self.silence_bytes());
        let burst = self.window.size / 2;
        if is_open && is_light && fits() && self.queue.try_bypass(flow, is_costly, write.total_cost(), burst) {
            self.throttle.admitted(write.cost.written(write.bytes));
            return Some(self.admit(write.since, write));
        }
        let has_space = is_below(self.queue.len() as u64, PROPOSALS_PENDING_MAX as u64 / 2);
        if !has_space || !is_below(self.queued_bytes, WRITE_QUEUE_BYTES_MAX) {
            return Some(Verdict::Refuse(write.write));
        }
        self.reason = obstacle.unwrap_or(self.reason);
        self.queued_bytes += write.size();
        self.queue.push(flow, is_costly, write);
        self.assert_consistent();
        None
    }

    /// The next queued write that has stopped waiting. `check` gives the obstacle of the write whose turn it is, or
    /// else its present cost, because the writes before it may have changed the store.
    pub fn poll(&mut self, check: impl FnOnce(&mut T) -> Result<WriteCost, WaitReason>) -> Option<Verdict<T>> {
        if !self.is_window_open() {
            self.reason = WaitReason::Wal;
            return None;
        }
        let now = self.now;
        let throttled = self.throttle.reason();
        let mut checked = Err(throttled.unwrap_or(self.reason));
        let popped = self.queue.pop_if(|write| {
            if throttled.is_none() || self.throttle.is_overdue(now.saturating_sub(write.since)) {
                checked = check(&mut write.write);
            }
            checked.is_ok()
        });
        let cost = checked.map_err(|reason| self.reason = reason).ok()?;
        let (flow, mut write) = popped.expect("the write has passed its check");
        self.queued_bytes -= write.size();
        if write.is_too_late(self.window.expected_latency(), now) {
            return Some(Verdict::Refuse(write.write));
        }
        let was_costly = write.is_costly();
        if write.cost.is_variable {
            write.cost = cost;
        }
        self.queue.charge(flow, was_costly, write.total_cost());
        match throttled {
            // An overdue write is not charged to the throttle, or it would use up the rate of the other flows.
            Some(reason) => self.reason = reason,
            None => self.throttle.admitted(write.cost.written(write.bytes)),
        }
        Some(self.admit(now, write))
    }

    fn is_window_open(&self) -> bool {
        self.window.in_flight < self.window.size || self.in_flight_cost < self.silence_bytes()
    }

    /// The cost that may be in flight while the log completes nothing, whatever the size of the window. The window
    /// learns only from completions, and would meanwhile let each slow sync carry a single write.
    pub fn silence_bytes(&self) -> u64 {
        let silence = self.now.saturating_sub(self.progressed_at + WINDOW_SILENCE);
        if silence.is_zero() || self.in_flight_cost == 0 {
            return 0;
        }
        let rate = WINDOW_SILENCE_BYTES_PER_SECOND * (1.0 + silence.div_duration_f64(WINDOW_SILENCE_RATE_TIME));
        ((silence.as_secs_f64() * rate) as u64).min(WINDOW_SILENCE_BYTES_MAX)
    }

    fn admit(&mut self, now: Duration, write: PendingWrite<T>) -> Verdict<T> {
        let wait = Wait {
            time: now.saturating_sub(write.since),
            reason: self.reason,
        };
        let cost = write.total_cost();
        let stored_bytes = write.cost.stored_bytes;
        if self.in_flight_cost == 0 {
            self.progressed_at = now;
        }
        self.window.admitted(cost);
        self.in_flight_cost += cost;
        self.in_flight_stored_bytes += stored_bytes;
        let admitted = AdmittedWrite {
            cost,
            stored_bytes,
            holds_window: true,
            admitted_at: now,
            wait,
        };
        self.in_flight.insert(write.id, admitted);
        self.assert_consistent();
        Verdict::Admit(write.write)
    }

    /// Records the end of a request, and returns its wait if it is a write that was admitted here.
    pub fn completed(&mut self, id: WriteId, is_applied: bool) -> Option<Wait> {
        let write = self.in_flight.remove(&id)?;
        self.ended += 1;
        self.in_flight_cost -= write.cost;
        self.in_flight_stored_bytes -= write.stored_bytes;
        self.window.in_flight -= u64::from(write.holds_window) * write.cost;
        if is_applied {
            self.progressed_at = self.now;
            self.window.measure(write.admitted_at, self.now);
        }
        self.assert_consistent();
        Some(write.wait)
    }

    /// Removes the queued writes that would hardly complete in time, to be refused. Call it periodically.
    pub fn take_late(&mut self) -> Vec<T> {
        let latency = self.window.expected_latency();
        let now = self.now;
        // A write that was lost, or that a snapshot contains, ends only when it times out. It must not hold the window.
        // While apply is busy, a write may merely be slow, and releasing it would admit more than apply completes.
        for write in self.in_flight.values_mut().filter(|_| !self.is_applying) {
            if now >= write.admitted_at + WINDOW_HOLD_TIME.max(2 * latency) && std::mem::take(&mut write.holds_window) {
                self.window.in_flight -= write.cost;
            }
        }
        self.take_if(|write| write.is_too_late(latency, now))
    }

    /// Removes the queued writes whose deadline is not after `now`.
    pub fn take_expired(&mut self, now: Duration) -> Vec<T> {
        self.take_if(|write| write.deadline <= now)
    }

    /// Removes the queued writes that `is_taken` accepts.
    pub fn take_if(&mut self, is_taken: impl Fn(&PendingWrite<T>) -> bool) -> Vec<T> {
        let expired = self.queue.expire(is_taken);
        self.queued_bytes -= expired.iter().map(PendingWrite::size).sum::<u64>();
        self.assert_consistent();
        expired.into_iter().map(|write| write.write).collect()
    }

    /// Checks the accounts. A cost that outlived its write would close the window or the queue for good.
    fn assert_consistent(&self) {
        debug_assert!(
            self.queue.len() <= PROPOSALS_PENDING_MAX / 4 * 3,
            "the queue is bounded"
        );
        debug_assert_eq!(
            self.queue.is_empty(),
            self.queued_bytes == 0,
            "only queued writes take memory in the queue"
        );
        debug_assert!(
            self.window.in_flight <= self.in_flight_cost,
            "only writes in flight hold the window"
        );
    }

    /// When to poll again, if no completion will cause that.
    pub fn deadline(&self) -> Option<Duration> {
        let interval = || {
            if self.is_window_open() {
                THROTTLE_POLL
            } else {
                WINDOW_POLL
            }
        };
        (!self.queue.is_empty()).then(|| self.now + interval())
    }

    /// The number of writes that wait, and their memory.
    pub fn queued(&self) -> (usize, u64) {
        (self.queue.len(), self.queued_bytes)
    }

    /// The number of admitted writes that are in flight, and of those that have ended.
    pub fn admitted(&self) -> (usize, u64) {
        (self.in_flight.len(), self.ended)
    }

    /// The bytes that the admitted writes are expected to store.
    pub fn in_flight_stored_bytes(&self) -> usize {
        self.in_flight_stored_bytes
    }

    /// The size of the write window, in bytes.
    pub fn window_bytes(&self) -> u64 {
        self.window.size
    }

    /// The budget that this member's load leaves for background work.
    pub fn background(&self) -> &BackgroundBudget {
        &self.load.budget
    }
}
