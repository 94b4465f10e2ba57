//! Decides when a core starts its next ReadIndex round.
//!
//! With one round in flight, a read waits for up to two. That is the cheapest way while rounds are short. Between
//! distant members they overlap instead, so that a read waits for little more than its own.

use crate::limits::{READ_ROUND_SPACING_MIN, READ_ROUNDS_MAX, READ_ROUNDS_PER_ROUND_TRIP};
use std::time::Duration;

/// The timing of one core's recent ReadIndex rounds.
#[derive(Debug, Default)]
pub struct ReadPacer {
    /// How long the last rounds took. The shortest counts, so that a stall is not taken for distance.
    recent: [Duration; 3],
    last_start: Duration,
}

impl ReadPacer {
    /// When a round may start beside `in_flight` others; `None` if one of them must end first.
    pub fn next_start(&self, in_flight: usize) -> Option<Duration> {
        if in_flight == 0 {
            return Some(Duration::ZERO);
        }
        let round_trip = self.recent.into_iter().min()?;
        let overlaps = in_flight < READ_ROUNDS_MAX && round_trip >= 2 * READ_ROUND_SPACING_MIN;
        overlaps.then(|| self.last_start + READ_ROUND_SPACING_MIN.max(round_trip / READ_ROUNDS_PER_ROUND_TRIP))
    }

    /// Records the start of a round.
    pub fn started(&mut self, now: Duration) {
        self.last_start = now;
    }

    /// Records the success of the round that began at `started_at`.
    pub fn confirmed(&mut self, started_at: Duration, now: Duration) {
        self.recent.rotate_right(1);
        self.recent[0] = now.saturating_sub(started_at);
    }
}
