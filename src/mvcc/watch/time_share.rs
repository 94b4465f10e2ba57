//! The share of a busy thread's time that event delivery gets while it is behind.
//!
//! A round of delivery sends a bounded amount, but the requests that one loop iteration reads grow with the load. With
//! one round per iteration, watches would fall behind just when the thread is busiest. So delivery that has work left
//! continues for as long as it had to wait for other work.

use crate::limits::WATCH_TIME_SHARE_MAX;
use std::time::Duration;

/// Decides whether another round of event delivery runs before the thread's other work.
#[derive(Debug, Default)]
pub struct DeliveryTimeShare {
    /// When the last round ended with work left.
    paused_at: Option<Duration>,
    /// Until when rounds follow each other directly.
    until: Duration,
    is_repeating: bool,
}

impl DeliveryTimeShare {
    /// Begins a round. Returns how long the remaining work has waited since the last one.
    pub fn begin_round(&mut self, now: Duration) -> Duration {
        let waited = now.saturating_sub(self.paused_at.take().unwrap_or(now));
        if !self.is_repeating {
            self.until = now + waited.min(WATCH_TIME_SHARE_MAX);
        }
        waited
    }

    /// Ends a round. `can_continue` is false if the remaining work waits for the disk. Returns whether the next round
    /// should follow at once.
    pub fn end_round(&mut self, has_more: bool, can_continue: bool, now: Duration) -> bool {
        self.paused_at = has_more.then_some(now);
        self.is_repeating = has_more && can_continue && now < self.until;
        self.is_repeating
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: Duration = Duration::from_micros(100);

    /// The number of consecutive rounds after unfinished delivery has waited for `other_work`.
    fn rounds_after(other_work: Duration, can_continue: bool) -> u32 {
        let (mut share, mut now) = (DeliveryTimeShare::default(), Duration::ZERO);
        share.begin_round(now);
        assert!(!share.end_round(true, true, now), "the first round has not waited");
        now += other_work;
        let is_last = |_: &u32| {
            share.begin_round(now);
            now += ROUND / 2;
            let repeats = share.end_round(true, can_continue, now);
            // The flush between two rounds earns no further time.
            now += ROUND / 2;
            !repeats
        };
        (1..1000).find(is_last).unwrap()
    }

    #[test]
    fn delivery_runs_about_as_long_as_it_waited() {
        assert_eq!(rounds_after(ROUND / 10, true), 1);
        assert_eq!(rounds_after(10 * ROUND, true), 11);
        assert_eq!(rounds_after(10 * ROUND, false), 1);
    }

    #[test]
    fn the_time_share_is_bounded() {
        let rounds = rounds_after(Duration::from_secs(1), true);
        assert_eq!(ROUND * (rounds - 1), WATCH_TIME_SHARE_MAX);
    }
}
