//! Backpressure on the writes that one serving thread has proposed to raft and that have not completed.
//!
//! While the raft log is fast, an excess drains quickly, so the thread just stops reading from connections that have
//! more than a few writes in flight. While the log is slow, that would also delay everything else on those connections
//! until their clients time out. The thread then accepts only as many writes as the log completes in time, and rejects
//! the rest immediately.
//!
//! The log counts as slow if the minimum latency of an interval is high, as in CoDel (RFC 8289). After a burst or a
//! brief disk stall, some write soon has a low latency again.
//!
//! A connection with few writes in flight always has them accepted, regardless of the other connections.

use crate::limits::overload::{
    WRITE_LATENCY_INTERVAL, WRITE_LATENCY_TARGET, WRITES_IN_FLIGHT_MIN, WRITES_PER_CONNECTION_MIN,
    WRITES_PER_TURN as PER_TURN,
};
use std::time::Duration;

/// Whether a new write is accepted or rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteAdmission {
    /// Accept the write.
    Accept,
    /// Accept the write, and stop reading from its connection for now.
    AcceptAndPause,
    /// Reject the write with "too many requests".
    Reject,
}

/// Upper limits on the writes in flight, however fast the raft log commits them.
#[derive(Clone, Copy, Debug)]
pub struct WriteLimits {
    /// The maximum number of writes in flight.
    pub count: usize,
    /// The maximum total size of the writes in flight.
    pub bytes: usize,
}

/// Counts the writes in flight, and accepts or rejects new ones.
pub(super) struct WriteBackpressure {
    limits: WriteLimits,
    /// The limit on the number of writes in flight, lowered while the raft log is slow.
    current_limit: usize,
    count: usize,
    bytes: usize,
    /// Writes in flight, by connection slot. The writes of a closed connection count for the next connection in its
    /// slot.
    per_connection: Vec<u32>,
    interval: RecentWriteLatency,
    /// No write completed in the last measurement interval, although some were in flight.
    is_stalled: bool,
    /// The leader that the latencies were measured with.
    leader: u64,
}

/// Write completions and latency since the in-flight limit was last updated.
#[derive(Default)]
struct RecentWriteLatency {
    end: Duration,
    completed: usize,
    shortest_wait: Option<Duration>,
    /// Whether writes were in flight when the measurement interval started.
    started_busy: bool,
}

impl WriteBackpressure {
    pub fn new(limits: WriteLimits) -> WriteBackpressure {
        WriteBackpressure {
            limits,
            current_limit: limits.count,
            count: 0,
            bytes: 0,
            per_connection: Vec::new(),
            interval: RecentWriteLatency::default(),
            is_stalled: false,
            leader: 0,
        }
    }

    /// Decides whether to accept a new write from the connection in `slot`.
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

    /// How many paused connections may be resumed.
    pub fn resumable_connections(&self) -> usize {
        if self.count == 0 || self.is_log_slow() {
            usize::MAX
        } else if self.has_capacity() {
            1 + (self.current_limit - self.count) / PER_TURN
        } else {
            0
        }
    }

    /// Total size of the writes in flight.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts an accepted write.
    pub fn add(&mut self, slot: usize, bytes: usize) {
        if slot >= self.per_connection.len() {
            self.per_connection.resize(slot + 1, 0);
        }
        self.per_connection[slot] += 1;
        self.count += 1;
        self.bytes += bytes;
    }

    /// Records that a write completed or timed out after `waited`.
    pub fn remove(&mut self, slot: usize, bytes: usize, waited: Duration) {
        self.per_connection[slot] -= 1;
        self.count -= 1;
        self.bytes -= bytes;
        let RecentWriteLatency {
            completed,
            shortest_wait,
            ..
        } = &mut self.interval;
        *completed += 1;
        *shortest_wait = Some(shortest_wait.map_or(waited, |shortest| shortest.min(waited)));
    }

    /// Restarts the measurement if the leader has changed, because the wait for an election is not log latency.
    pub fn set_leader(&mut self, leader: u64, now: Duration) {
        if leader != 0 && std::mem::replace(&mut self.leader, leader) != leader {
            (self.current_limit, self.is_stalled) = (self.limits.count, false);
            self.interval = RecentWriteLatency {
                end: now + WRITE_LATENCY_INTERVAL,
                ..RecentWriteLatency::default()
            };
        }
    }

    /// Recomputes the limit on writes in flight at the end of a measurement interval.
    pub fn update(&mut self, now: Duration) {
        if now < self.interval.end {
            return;
        }
        let next = RecentWriteLatency {
            end: now + WRITE_LATENCY_INTERVAL,
            started_busy: self.count > 0,
            ..RecentWriteLatency::default()
        };
        let last = std::mem::replace(&mut self.interval, next);
        self.is_stalled = last.completed == 0 && last.started_busy;
        match last.shortest_wait {
            // Writes are slow: allow as many in flight as the raft log completes in 3/4 of the latency target.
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

    #[test]
    fn waiting_for_an_election_does_not_lower_the_limit() {
        for (next_leader, expected) in [(1, WriteAdmission::Reject), (2, WriteAdmission::Accept)] {
            let mut writes = WriteBackpressure::new(LIMITS);
            writes.set_leader(1, Duration::ZERO);
            (0..200).for_each(|_| writes.add(0, 1));
            writes.remove(0, 1, WRITE_LATENCY_INTERVAL);
            writes.set_leader(next_leader, WRITE_LATENCY_INTERVAL);
            writes.update(WRITE_LATENCY_INTERVAL);
            assert_eq!(writes.admit(0), expected);
        }
    }

    /// A simulated raft log that completes a fixed number of writes per step, in order, and clients that try to send
    /// more.
    struct SimulatedLog {
        writes: WriteBackpressure,
        queue: VecDeque<(usize, Duration)>,
        /// Connections that are not being read.
        paused: VecDeque<usize>,
        now: Duration,
        rejected: usize,
        longest: Duration,
    }

    impl SimulatedLog {
        fn new() -> SimulatedLog {
            SimulatedLog {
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

        /// Runs for `time`. In every step each connection attempts `tries` writes and the log completes `per_step`
        /// writes.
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
        let mut log = SimulatedLog::new();
        log.run(Duration::from_secs(20), 900, 32, 150);
        assert_eq!(log.rejected, 0);
        assert!(log.longest < WRITE_LATENCY_TARGET, "{:?}", log.longest);
        assert!(log.writes.count < LIMITS.count + 32 * WRITES_PER_CONNECTION_MIN as usize);
    }

    #[test]
    fn slow_log_limits_writes_to_what_it_completes_in_time() {
        let mut log = SimulatedLog::new();
        log.run(Duration::from_secs(20), 10, 32, 150);
        assert!(log.rejected > 0);
        log.run(Duration::from_secs(20), 10, 32, 150);
        assert!(log.longest < 2 * WRITE_LATENCY_TARGET, "{:?}", log.longest);
        // Writes are no longer rejected once the raft log is fast again.
        log.run(2 * WRITE_LATENCY_INTERVAL, 900, 32, 150);
        log.run(Duration::from_secs(10), 900, 32, 150);
        assert_eq!(log.rejected, 0);
    }

    #[test]
    fn connection_with_few_writes_is_accepted_during_overload() {
        let mut log = SimulatedLog::new();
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
        let mut log = SimulatedLog::new();
        log.run(3 * WRITE_LATENCY_INTERVAL, 0, 1, 500);
        assert!(log.rejected > 0);
        let accepted = log.writes.count;
        assert!((LIMITS.count..LIMITS.count + 500).contains(&accepted), "{accepted}");
        log.run(2 * WRITE_LATENCY_INTERVAL, 9000, 1, 1);
        // With few writes in flight, a disk stall causes no rejections.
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
