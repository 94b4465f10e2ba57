//! Periodic work that shares its wakeups: it runs slightly early if the thread is awake anyway.

use super::waits::Sleep;
use crate::limits::PERIODIC_SLACK;
use std::time::{Duration, Instant};

/// A schedule with a fixed mean interval. Each tick comes up to [`PERIODIC_SLACK`] before it is due.
pub struct Periodic {
    interval: Duration,
    due: Instant,
    timer: Sleep,
}

impl Periodic {
    /// The first tick is due after `interval`.
    pub fn new(interval: Duration) -> Periodic {
        debug_assert!(interval > PERIODIC_SLACK);
        let due = Instant::now() + interval;
        let timer = Sleep::with_slack(due);
        Periodic { interval, due, timer }
    }

    /// Waits for the next tick, and returns how late it is. Missed ticks are skipped. Cancelling the wait loses none.
    pub async fn tick(&mut self) -> Duration {
        (&mut self.timer).await;
        let late = self.due.elapsed();
        self.due += late + self.interval;
        self.timer = Sleep::with_slack(self.due);
        late
    }
}
