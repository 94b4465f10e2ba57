//! Generates raft's ticks at a fixed interval.

use std::time::Duration;

/// The schedule of raft ticks.
pub(crate) struct RaftTickSchedule {
    tick: Duration,
    next: Duration,
}

impl RaftTickSchedule {
    /// Creates a ticker whose first tick is due immediately.
    pub(crate) fn new(tick: Duration) -> RaftTickSchedule {
        RaftTickSchedule {
            tick,
            next: Duration::ZERO,
        }
    }

    /// The time between two ticks.
    pub(crate) fn interval(&self) -> Duration {
        self.tick
    }

    /// When the next tick is due.
    pub(crate) fn next(&self) -> Duration {
        self.next
    }

    /// Consumes the next tick if it is due. After a pause of more than ten ticks the missed ones are skipped.
    pub(crate) fn try_tick(&mut self, now: Duration) -> bool {
        if self.next > now {
            return false;
        }
        let from = if self.next + 10 * self.tick < now {
            now
        } else {
            self.next
        };
        self.next = from + self.tick;
        true
    }
}
