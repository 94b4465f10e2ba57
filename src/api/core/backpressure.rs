//! The writes of a core that the log core has not answered: which are taken, and which are not when there are too many.
//!
//! While the log is fast, too many are a matter of moments: connections with more than a few writes under way are not
//! read meanwhile, which costs neither side anything. While it is slow that would keep everything else of those
//! connections waiting, too, and their clients would give up what they asked for. So no more are taken than the log can
//! do in time, and the others are refused at once.
//!
//! Whether it is slow is told by the shortest wait of an interval, as in CoDel (RFC 8289): behind a burst, or a disk
//! that stood still for a moment, some wait is short again soon.
//!
//! A connection with few writes under way has them taken in any case, however many others have.

use crate::limits::overload::{
    WRITE_LATENCY_INTERVAL, WRITE_LATENCY_TARGET, WRITES_IN_FLIGHT_MIN, WRITES_PER_CONNECTION_MIN,
    WRITES_PER_TURN as PER_TURN,
};
use std::time::Duration;

/// What becomes of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteAdmission {
    /// It is taken.
    Accept,
    /// It is taken, and for now the last of its connection.
    AcceptAndPause,
    /// It is refused.
    Reject,
}

/// How many there may be, however fast the log is.
#[derive(Clone, Copy, Debug)]
pub struct WriteLimits {
    /// Writes.
    pub count: usize,
    /// Bytes of them.
    pub bytes: usize,
}

/// See the module's description.
pub(super) struct WriteBackpressure {
    limits: WriteLimits,
    /// How many there may be now.
    current_limit: usize,
    count: usize,
    bytes: usize,
    /// By the slots of their connections. What a connection left behind counts for the next one in its slot.
    per_connection: Vec<u32>,
    interval: Interval,
    /// Nothing was answered in the last interval.
    is_stalled: bool,
}

/// What was seen since the bound was found.
#[derive(Default)]
struct Interval {
    end: Duration,
    completed: usize,
    shortest_wait: Option<Duration>,
    /// Whether any write has waited since it began.
    started_busy: bool,
}

impl WriteBackpressure {
    /// None yet.
    pub fn new(limits: WriteLimits) -> WriteBackpressure {
        WriteBackpressure {
            limits,
            current_limit: limits.count,
            count: 0,
            bytes: 0,
            per_connection: Vec::new(),
            interval: Interval::default(),
            is_stalled: false,
        }
    }

    /// What becomes of another write of the connection in `slot`.
    pub fn admit(&self, slot: usize) -> WriteAdmission {
        let has_few = || {
            self.per_connection
                .get(slot)
                .is_none_or(|count| *count < WRITES_PER_CONNECTION_MIN)
        };
        if self.has_capacity() || has_few() {
            WriteAdmission::Accept
        } else if self.is_log_slow() {
            WriteAdmission::Reject
        } else {
            WriteAdmission::AcceptAndPause
        }
    }

    fn has_capacity(&self) -> bool {
        self.count < self.current_limit && self.bytes < self.limits.bytes
    }

    fn is_log_slow(&self) -> bool {
        self.is_stalled || self.current_limit < self.limits.count
    }

    /// How many of the connections that are not read may go on.
    pub fn resumable_connections(&self) -> usize {
        if self.count == 0 || self.is_log_slow() {
            usize::MAX
        } else if self.has_capacity() {
            1 + (self.current_limit - self.count) / PER_TURN
        } else {
            0
        }
    }

    /// Bytes of all of them.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// One was taken.
    pub fn add(&mut self, slot: usize, bytes: usize) {
        if slot >= self.per_connection.len() {
            self.per_connection.resize(slot + 1, 0);
        }
        self.per_connection[slot] += 1;
        self.count += 1;
        self.bytes += bytes;
    }

    /// One was answered, or given up, after this time.
    pub fn remove(&mut self, slot: usize, bytes: usize, waited: Duration) {
        self.per_connection[slot] -= 1;
        self.count -= 1;
        self.bytes -= bytes;
        let Interval {
            completed,
            shortest_wait,
            ..
        } = &mut self.interval;
        *completed += 1;
        *shortest_wait = Some(shortest_wait.map_or(waited, |shortest| shortest.min(waited)));
    }

    /// Finds the bound anew when an interval is over.
    pub fn update(&mut self, now: Duration) {
        if now < self.interval.end {
            return;
        }
        let next = Interval {
            end: now + WRITE_LATENCY_INTERVAL,
            started_busy: self.count > 0,
            ..Interval::default()
        };
        let last = std::mem::replace(&mut self.interval, next);
        self.is_stalled = last.completed == 0 && last.started_busy;
        match last.shortest_wait {
            // What takes three quarters of a long wait: neither long nor short, so that the bound stays.
            Some(wait) if wait > WRITE_LATENCY_TARGET => {
                let in_time =
                    last.completed as f64 * 0.75 * WRITE_LATENCY_TARGET.div_duration_f64(WRITE_LATENCY_INTERVAL);
                self.current_limit = (in_time as usize).clamp(WRITES_IN_FLIGHT_MIN, self.limits.count);
            }
            Some(wait) if wait > WRITE_LATENCY_TARGET / 2 => {}
            None if self.is_stalled => {}
            _ => self.current_limit = self.limits.count,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const LIMITS: WriteLimits = WriteLimits {
        count: 8192,
        bytes: 32 << 20,
    };
    const STEP: Duration = Duration::from_millis(10);

    /// A log that does so many writes in a step, in order, and clients that try to send more than that.
    struct Log {
        writes: WriteBackpressure,
        queue: VecDeque<(usize, Duration)>,
        /// Connections that are not read.
        paused: VecDeque<usize>,
        now: Duration,
        rejected: usize,
        longest: Duration,
    }

    impl Log {
        fn new() -> Log {
            Log {
                writes: WriteBackpressure::new(LIMITS),
                queue: VecDeque::new(),
                paused: VecDeque::new(),
                now: Duration::ZERO,
                rejected: 0,
                longest: Duration::ZERO,
            }
        }

        fn send(&mut self, slot: usize) {
            match self.writes.admit(slot) {
                WriteAdmission::Reject => {
                    self.rejected += 1;
                    return;
                }
                WriteAdmission::AcceptAndPause => self.paused.push_back(slot),
                WriteAdmission::Accept => {}
            }
            self.writes.add(slot, 300);
            self.queue.push_back((slot, self.now));
        }

        /// For a time, each of so many connections tries to have so many writes more under way in every step.
        fn run(&mut self, time: Duration, per_step: usize, connections: usize, tries: usize) {
            (self.rejected, self.longest) = (0, Duration::ZERO);
            let end = self.now + time;
            while self.now < end {
                self.now += STEP;
                self.paused
                    .drain(..self.writes.resumable_connections().min(self.paused.len()));
                for slot in (0..connections).flat_map(|slot| std::iter::repeat_n(slot, tries)) {
                    if !self.paused.contains(&slot) {
                        self.send(slot);
                    }
                }
                for (slot, since) in self.queue.drain(..per_step.min(self.queue.len())) {
                    self.longest = self.longest.max(self.now - since);
                    self.writes.remove(slot, 300, self.now - since);
                }
                self.writes.update(self.now);
            }
        }
    }

    #[test]
    fn fast_log_rejects_no_write() {
        let mut log = Log::new();
        log.run(Duration::from_secs(20), 900, 32, 150);
        assert_eq!(log.rejected, 0);
        assert!(log.longest < WRITE_LATENCY_TARGET, "{:?}", log.longest);
        assert!(log.writes.count < LIMITS.count + 32 * WRITES_PER_CONNECTION_MIN as usize);
    }

    #[test]
    fn slow_log_limits_writes_to_what_it_completes_in_time() {
        let mut log = Log::new();
        log.run(Duration::from_secs(20), 10, 32, 150);
        assert!(log.rejected > 0);
        log.run(Duration::from_secs(20), 10, 32, 150);
        assert!(log.longest < 2 * WRITE_LATENCY_TARGET, "{:?}", log.longest);
        // As soon as it is fast again, nobody is refused any more.
        log.run(2 * WRITE_LATENCY_INTERVAL, 900, 32, 150);
        log.run(Duration::from_secs(10), 900, 32, 150);
        assert_eq!(log.rejected, 0);
    }

    #[test]
    fn connection_with_few_writes_is_accepted_during_overload() {
        let mut log = Log::new();
        log.run(Duration::from_secs(20), 10, 32, 150);
        while log.writes.admit(0) != WriteAdmission::Reject {
            log.writes.add(0, 300);
        }
        for _ in 0..WRITES_PER_CONNECTION_MIN {
            assert_eq!(log.writes.admit(99), WriteAdmission::Accept);
            log.writes.add(99, 300);
        }
        assert_eq!(log.writes.admit(99), WriteAdmission::Reject);
    }

    #[test]
    fn stalled_log_rejects_only_excess_writes_and_recovers() {
        let mut log = Log::new();
        log.run(3 * WRITE_LATENCY_INTERVAL, 0, 1, 500);
        assert!(log.rejected > 0);
        let accepted = log.writes.count;
        assert!((LIMITS.count..LIMITS.count + 500).contains(&accepted), "{accepted}");
        log.run(2 * WRITE_LATENCY_INTERVAL, 9000, 1, 1);
        // Without too much under way a pause of the disk refuses nothing.
        log.run(3 * WRITE_LATENCY_INTERVAL, 0, 8, 1);
        assert_eq!(log.rejected, 0);
    }

    #[test]
    fn large_writes_are_limited_by_bytes() {
        let mut writes = WriteBackpressure::new(LIMITS);
        for _ in 0..32 {
            assert_eq!(writes.admit(0), WriteAdmission::Accept);
            writes.add(0, 1 << 20);
        }
        assert_eq!(
            (writes.admit(0), writes.resumable_connections()),
            (WriteAdmission::AcceptAndPause, 0)
        );
        writes.remove(0, 1 << 20, STEP);
        assert!(writes.resumable_connections() > 0);
    }
}
