//! Decides when a core starts its next ReadIndex round.
//!
//! If only one round is in flight at a time, a read waits for up to two rounds. That is the cheapest way while rounds
//! are short. Between distant members rounds overlap instead, so that a read waits for little more than its own round.
//!
//! A core keeps to one round in flight if any round of the last second or two took less than 4 ms. Otherwise the next
//! round may start after a sixteenth of the shortest recent round, and after at least 2 ms. The pacer has no measure
//! of load, and never delays a round while no other round is in flight.
//!
//! Reads are batched twice, and each level has its own pacer. A round of a serve core is one request to the log core
//! (`api::core::log::read_index`), and a round of the log core passes the waiting requests to raft as one
//! (`read_index`). A serve core asks its pacer before every round. The log core asks only while a round is in flight:
//! otherwise `ReadIndexRounds::deadline` is `None`, and `ReadIndexRounds::submit` starts a needed round at once.

use crate::limits::{READ_ROUND_SPACING_MIN, READ_ROUNDS_MAX};
use std::time::Duration;

/// How many ReadIndex rounds a core starts in the time that one takes.
pub(crate) const READ_ROUNDS_PER_ROUND_TRIP: u32 = 16;
/// The shortest ReadIndex round within the last one or two periods of this length is taken for the network's round
/// trip.
const READ_PACER_PERIOD: Duration = Duration::from_secs(1);

/// The timing of one core's recent ReadIndex rounds.
#[derive(Debug, Default)]
pub struct ReadPacer {
    /// The shortest round of the current period and of the one before. The shortest one measures the network:
    /// load makes most rounds long too, and overlapping them would only add to that load.
    shortest: [Option<Duration>; 2],
    period_end: Duration,
    last_start: Duration,
}

impl ReadPacer {
    /// When a round may start beside `in_flight` others; `None` if one of them must end first.
    pub fn next_start(&self, in_flight: usize) -> Option<Duration> {
        if in_flight == 0 {
            return Some(Duration::ZERO);
        }
        let round_trip = self.shortest.into_iter().flatten().min()?;
        let overlaps = in_flight < READ_ROUNDS_MAX && round_trip >= 2 * READ_ROUND_SPACING_MIN;
        overlaps.then(|| self.last_start + READ_ROUND_SPACING_MIN.max(round_trip / READ_ROUNDS_PER_ROUND_TRIP))
    }

    /// Records the start of a round.
    pub fn started(&mut self, now: Duration) {
        self.last_start = now;
    }

    /// Records the success of the round that began at `started_at`.
    pub fn confirmed(&mut self, started_at: Duration, now: Duration) {
        if now >= self.period_end {
            let is_adjacent = now < self.period_end + READ_PACER_PERIOD;
            self.shortest = [None, self.shortest[0].filter(|_| is_adjacent)];
            self.period_end = now + READ_PACER_PERIOD;
        }
        let took = now.saturating_sub(started_at);
        self.shortest[0] = Some(self.shortest[0].map_or(took, |shortest| shortest.min(took)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_short_round_prevents_overlap_until_the_next_period_has_passed() {
        let mut pacer = ReadPacer::default();
        pacer.confirmed(Duration::ZERO, READ_ROUND_SPACING_MIN / 2);
        let long = READ_PACER_PERIOD / 10;
        let first = (1..30_u32).find(|round| {
            pacer.confirmed(long * (round - 1), long * *round);
            pacer.next_start(1).is_some()
        });
        assert_eq!(first, Some(21));
        assert_eq!(pacer.next_start(READ_ROUNDS_MAX), None);
    }
}
