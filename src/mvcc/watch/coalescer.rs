//! Coalesces the delivery of large events that arrive in quick succession.
//!
//! Each delivery costs a system call for every watcher's connection, and runs code that has left the CPU's caches. As
//! with interrupt moderation, a steady stream is therefore delivered once per interval, together with the responses to
//! the first writes after it. A lone event is never delayed, nor are small events unless large ones are flowing.

use crate::limits::{
    WATCH_COALESCE_MISSES, WATCH_COALESCE_REVISIONS, WATCH_COALESCE_STREAK, WATCH_COALESCE_SUSPENSION,
};
use std::time::Duration;

/// When the events of a new store view are delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventDeliveryTime {
    Now,
    /// With a later view, or after this delay if none comes in time.
    Within(Duration),
    /// With the events that already wait.
    WithEarlier,
}

/// Decides when newly published revisions are delivered to the watches.
#[derive(Debug, Default)]
pub struct EventCoalescer {
    /// The longest delay; zero disables coalescing.
    interval: Duration,
    /// When a large event was last sent.
    sent_at: Duration,
    /// Consecutive deliveries of large events that followed each other closely.
    streak: u32,
    /// Store views that were published since delivery was first delayed.
    held_views: u32,
    /// Consecutive delays that coalesced nothing.
    misses: u32,
    suspended_until: Duration,
}

impl EventCoalescer {
    /// A coalescer that delays events by at most `interval`.
    pub fn new(interval: Duration) -> EventCoalescer {
        EventCoalescer {
            interval,
            ..EventCoalescer::default()
        }
    }

    /// Records a new store view, which leaves the watches `lag` revisions behind.
    pub fn published(&mut self, lag: i64, now: Duration) -> EventDeliveryTime {
        let is_steady = self.streak >= WATCH_COALESCE_STREAK && now >= self.suspended_until;
        let holds = is_steady && now < self.sent_at + self.interval && (1..WATCH_COALESCE_REVISIONS).contains(&lag);
        self.held_views += u32::from(holds || self.held_views > 0);
        match (holds, self.held_views) {
            (false, _) => EventDeliveryTime::Now,
            (true, 1) => EventDeliveryTime::Within(self.interval),
            (true, _) => EventDeliveryTime::WithEarlier,
        }
    }

    /// Forgets the current delay, so that the next one has a timer of its own.
    pub fn end_delay(&mut self) {
        self.held_views = 0;
    }

    /// Records a round of event delivery, and whether it sent a large event.
    pub fn delivered(&mut self, has_large_event: bool, now: Duration) {
        match std::mem::take(&mut self.held_views) {
            0 => {}
            1 => self.misses += 1,
            _ => self.misses = 0,
        }
        // A client that waits for each event before its next write would only be slowed down.
        if self.misses >= WATCH_COALESCE_MISSES {
            (self.misses, self.suspended_until) = (0, now + WATCH_COALESCE_SUSPENSION);
        }
        if has_large_event {
            let is_close = now <= self.sent_at + 2 * self.interval;
            self.streak = if is_close { self.streak.saturating_add(1) } else { 0 };
            self.sent_at = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(5);
    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Publishes 1000 revisions, one every `gap`. Returns the number of deliveries and the longest delay.
    fn open_loop(interval: Duration, gap: Duration, is_large: bool) -> (u32, Duration) {
        let mut coalescer = EventCoalescer::new(interval);
        let (mut deliveries, mut delay_max) = (0, Duration::ZERO);
        let (mut waiting, mut timer) = (Vec::new(), Duration::MAX);
        for now in (1..=1000).map(|nth| gap * nth) {
            waiting.push(now);
            match coalescer.published(waiting.len() as i64, now) {
                EventDeliveryTime::Now => timer = now,
                EventDeliveryTime::Within(delay) => timer = now + delay,
                EventDeliveryTime::WithEarlier => {}
            }
            if timer < now + gap {
                coalescer.delivered(is_large, timer);
                (deliveries, delay_max) = (deliveries + 1, delay_max.max(timer - waiting[0]));
                (waiting, timer) = (Vec::new(), Duration::MAX);
            }
        }
        (deliveries, delay_max)
    }

    #[test]
    fn steady_large_events_are_delivered_once_per_interval() {
        let (deliveries, delay_max) = open_loop(INTERVAL, MILLISECOND, true);
        assert!((200..220).contains(&deliveries), "{deliveries}");
        assert_eq!(delay_max, INTERVAL - MILLISECOND);
    }

    #[test]
    fn small_events_rare_events_and_a_zero_interval_mean_no_delay() {
        let undelayed = (1000, Duration::ZERO);
        assert_eq!(open_loop(INTERVAL, MILLISECOND, false), undelayed);
        assert_eq!(open_loop(INTERVAL, INTERVAL, true), undelayed);
        assert_eq!(open_loop(Duration::ZERO, MILLISECOND, true), undelayed);
    }

    #[test]
    fn a_high_rate_is_delivered_in_bounded_batches() {
        let gap = Duration::from_micros(10);
        let (deliveries, _) = open_loop(INTERVAL, gap, true);
        assert!(deliveries >= 1000 / WATCH_COALESCE_REVISIONS as u32, "{deliveries}");
    }

    #[test]
    fn a_client_that_waits_for_each_event_is_hardly_slowed() {
        let (mut coalescer, mut now) = (EventCoalescer::new(INTERVAL), Duration::ZERO);
        for _ in 0..10_000 {
            now += MILLISECOND;
            if let EventDeliveryTime::Within(delay) = coalescer.published(1, now) {
                now += delay;
            }
            coalescer.delivered(true, now);
        }
        assert!(now < 10_200 * MILLISECOND, "{now:?}");
    }
}
