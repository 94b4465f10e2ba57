//! raft's clock: ticks of equal length.

use std::time::Duration;

/// When the next tick is.
pub struct Ticker {
    tick: Duration,
    next: Duration,
}

impl Ticker {
    /// One that ticks at once.
    pub fn new(tick: Duration) -> Ticker {
        Ticker {
            tick,
            next: Duration::ZERO,
        }
    }

    /// When the next tick is.
    pub fn next(&self) -> Duration {
        self.next
    }

    /// Passes the next tick, if its time has come. One that jumped is not made up for tick by tick.
    pub fn try_tick(&mut self, now: Duration) -> bool {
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
