//! A commit delay for a steady stream of large writes.
//!
//! At a moderate rate each write pays alone for a WAL sync, two thread wakeups and the cache misses of idle code, which
//! is most of its CPU time. Proposing such writes once per interval shares that cost. A small write is never delayed,
//! and takes the waiting ones with it.
//!
//! The delay must not cost throughput, as it would for clients that wait for each response before their next request.
//! So the arrival rate is first measured without the delay, and coalescing is suspended if the rate then falls.
//! A measurement costs a sync per write, so it is repeated less often while the rate stays the same.

use crate::limits::overload::{
    WRITE_COALESCE_BATCH_MAX, WRITE_COALESCE_BATCH_MIN, WRITE_COALESCE_PERIOD, WRITE_COALESCE_PERIODS_MAX,
    WRITE_COALESCE_RATE_MIN, WRITE_COALESCE_SAMPLE,
};
use std::time::Duration;

/// Standard deviations of a Poisson process by which arrivals may differ without counting as a change of rate.
const NOISE_DEVIATIONS: f64 = 3.0;

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Writes are not delayed while their rate is measured.
    Measuring {
        large_writes: u32,
    },
    /// `rate` is the writes per second without the delay. `period` counts from 1 after that measurement.
    Coalescing {
        rate: f64,
        period: u32,
    },
    Suspended,
}

/// Decides how long large writes wait to be proposed together.
#[derive(Debug)]
pub(super) struct WriteCoalescer {
    /// The longest delay; zero disables coalescing.
    interval: Duration,
    phase: Phase,
    /// When the phase or its current period began, and the writes of any size that have arrived since.
    since: Duration,
    writes: u32,
    /// When writes were last released.
    released_at: Duration,
    /// When the waiting writes are released at the latest; `None` if none waits.
    deadline: Option<Duration>,
    /// Whether writes were released in this loop iteration. Later ones join them at no cost.
    is_releasing: bool,
}

impl WriteCoalescer {
    /// A coalescer that delays writes by at most `interval`.
    pub fn new(interval: Duration) -> WriteCoalescer {
        WriteCoalescer {
            interval,
            phase: Phase::Measuring { large_writes: 0 },
            since: Duration::ZERO,
            writes: 0,
            released_at: Duration::ZERO,
            deadline: None,
            is_releasing: false,
        }
    }

    /// Records the arrival of a write. One that may not wait counts as small.
    pub fn arrived(&mut self, is_large: bool, now: Duration) {
        self.writes = self.writes.saturating_add(1);
        if is_large && !self.interval.is_zero() {
            self.update_phase(now);
        }
        let may_wait = is_large && !self.is_releasing && matches!(self.phase, Phase::Coalescing { .. });
        // Usually the first arrival after the interval releases the others, which saves the timer's wakeup.
        if may_wait && now < self.released_at + self.interval {
            self.deadline.get_or_insert(now + self.interval);
        } else {
            (self.deadline, self.released_at, self.is_releasing) = (None, now, true);
        }
    }

    /// Ends a loop iteration, and releases the waiting writes if their deadline has passed.
    pub fn end_turn(&mut self, now: Duration) {
        self.is_releasing = false;
        if self.deadline.take_if(|deadline| now >= *deadline).is_some() {
            self.released_at = now;
        }
    }

    /// Until when large writes wait; `None` if they may be proposed.
    pub fn deadline(&self) -> Option<Duration> {
        self.deadline
    }

    /// Releases the waiting writes, and delays no more.
    pub fn disable(&mut self) {
        *self = WriteCoalescer::new(Duration::ZERO);
    }

    /// Counts a large write, and begins the next phase if that is due.
    fn update_phase(&mut self, now: Duration) {
        let elapsed = now.saturating_sub(self.since);
        let (seconds, writes) = (elapsed.as_secs_f64(), f64::from(self.writes));
        let measuring = Phase::Measuring { large_writes: 0 };
        self.phase = match &mut self.phase {
            Phase::Measuring { large_writes } => {
                *large_writes += 1;
                if *large_writes < WRITE_COALESCE_SAMPLE {
                    return;
                }
                let batch = f64::from(*large_writes) * self.interval.as_secs_f64() / seconds;
                match (WRITE_COALESCE_BATCH_MIN..=WRITE_COALESCE_BATCH_MAX).contains(&batch) {
                    true => Phase::Coalescing {
                        rate: writes / seconds,
                        period: 1,
                    },
                    false => measuring,
                }
            }
            &mut Phase::Coalescing { rate, period } => {
                let expected = rate * seconds;
                let noise = NOISE_DEVIATIONS * expected.sqrt();
                if elapsed < WRITE_COALESCE_PERIOD {
                    if writes >= WRITE_COALESCE_RATE_MIN * expected - noise {
                        return;
                    }
                    Phase::Suspended
                } else if period < WRITE_COALESCE_PERIODS_MAX && (writes - expected).abs() <= noise {
                    Phase::Coalescing {
                        rate,
                        period: period + 1,
                    }
                } else {
                    measuring
                }
            }
            Phase::Suspended if elapsed >= WRITE_COALESCE_PERIOD => measuring,
            Phase::Suspended => return,
        };
        (self.since, self.writes) = (now, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};
    use std::cmp::Reverse;
    use std::collections::BinaryHeap;

    const INTERVAL: Duration = Duration::from_millis(3);
    const MILLISECOND: Duration = Duration::from_millis(1);
    const RUN: Duration = Duration::from_secs(60);

    #[derive(Debug, Default, PartialEq)]
    struct Totals {
        writes: u32,
        batches: u32,
        large_delay_max: Duration,
        small_delay_max: Duration,
    }

    /// Runs the open-loop `arrivals` (time, is large), beside `clients` that each send a large write one `round_trip`
    /// after their previous one was released.
    fn run(interval: Duration, arrivals: &[(Duration, bool)], clients: u32, round_trip: Duration) -> Totals {
        let open = arrivals.iter().map(|&(at, is_large)| (at, is_large, false));
        let closed = (0..clients).map(|client| (round_trip * client / clients, true, true));
        let mut due: BinaryHeap<_> = open.chain(closed).map(Reverse).collect();
        let (mut coalescer, mut totals, mut waiting) = (WriteCoalescer::new(interval), Totals::default(), Vec::new());
        while let Some(now) = (due.peek().map(|next| next.0.0).into_iter().chain(coalescer.deadline())).min() {
            if due.peek().is_some_and(|next| next.0.0 == now) {
                let Reverse(write) = due.pop().unwrap();
                coalescer.arrived(write.1, now);
                waiting.push(write);
            }
            coalescer.end_turn(now);
            if coalescer.deadline().is_some() {
                continue;
            }
            totals.batches += 1;
            for (at, is_large, repeats) in waiting.drain(..) {
                totals.writes += 1;
                let delay_max = match is_large {
                    true => &mut totals.large_delay_max,
                    false => &mut totals.small_delay_max,
                };
                *delay_max = (now - at).max(*delay_max);
                due.extend((repeats && now < RUN).then_some(Reverse((now + round_trip, true, true))));
            }
        }
        totals
    }

    fn evenly(gap: Duration, is_large: bool) -> Vec<(Duration, bool)> {
        let times = (1..).map(|nth| gap * nth).take_while(|at| *at <= RUN);
        times.map(|at| (at, is_large)).collect()
    }

    fn poisson(mean_gap: Duration, is_large: bool) -> Vec<(Duration, bool)> {
        let (mut rng, mut now) = (StdRng::seed_from_u64(u64::from(is_large)), Duration::ZERO);
        let times = std::iter::repeat_with(|| {
            now += mean_gap.mul_f64(-rng.random_range(f64::EPSILON..1.0).ln());
            now
        });
        times.take_while(|at| *at <= RUN).map(|at| (at, is_large)).collect()
    }

    #[test]
    fn a_steady_stream_of_large_writes_is_batched() {
        for arrivals in [evenly(MILLISECOND, true), poisson(MILLISECOND, true)] {
            let totals = run(INTERVAL, &arrivals, 0, Duration::ZERO);
            assert_eq!(totals.writes as usize, arrivals.len());
            assert!(totals.batches < totals.writes * 2 / 5, "{totals:?}");
            assert!(totals.large_delay_max <= INTERVAL, "{totals:?}");
        }
    }

    #[test]
    fn the_rate_is_measured_again_sooner_if_it_changes() {
        // The seconds in which a measurement begins, if the gap between writes changes in the fifth second.
        let measurements = |later_gap: Duration| {
            let (mut coalescer, mut now, mut seconds) = (WriteCoalescer::new(INTERVAL), Duration::ZERO, Vec::new());
            while now < Duration::from_secs(32) {
                now += if now.as_secs() < 4 { MILLISECOND } else { later_gap };
                coalescer.arrived(true, now);
                coalescer.end_turn(now);
                if matches!(coalescer.phase, Phase::Measuring { large_writes: 0 }) {
                    seconds.push(now.as_secs());
                }
            }
            seconds
        };
        assert_eq!(measurements(MILLISECOND), [15, 30]);
        assert_eq!(measurements(MILLISECOND * 8 / 10), [6, 21]);
        assert_eq!(measurements(MILLISECOND * 11 / 10), [6, 21]);
    }

    #[test]
    fn small_writes_are_never_delayed() {
        let arrivals = [poisson(MILLISECOND, true), poisson(5 * MILLISECOND, false)].concat();
        let totals = run(INTERVAL, &arrivals, 0, Duration::ZERO);
        assert!(totals.batches < totals.writes / 2, "{totals:?}");
        assert_eq!(totals.small_delay_max, Duration::ZERO);
    }

    #[test]
    fn low_rates_high_rates_and_a_zero_interval_mean_no_delay() {
        let cases = [
            (INTERVAL, INTERVAL),
            (INTERVAL, MILLISECOND / 10),
            (Duration::ZERO, MILLISECOND),
        ];
        for (interval, gap) in cases {
            let totals = run(interval, &evenly(gap, true), 0, Duration::ZERO);
            assert_eq!(totals.batches, totals.writes, "{interval:?}, {gap:?}");
        }
    }

    #[test]
    fn clients_that_wait_for_each_response_keep_their_throughput() {
        let slowdown = |arrivals: &[(Duration, bool)], clients, round_trip| {
            let [with, without] = [INTERVAL, Duration::ZERO].map(|delay| run(delay, arrivals, clients, round_trip));
            1.0 - f64::from(with.writes) / f64::from(without.writes)
        };
        for (clients, micros) in [(1, 300), (1, 1000), (1, 1900), (2, 600), (4, 1000), (8, 2000)] {
            let lost = slowdown(&[], clients, Duration::from_micros(micros));
            assert!(lost < 0.04, "{clients} clients, {micros} µs: {lost}");
        }
        let lost = slowdown(&poisson(MILLISECOND, true), 1, MILLISECOND / 2);
        assert!(lost < 0.04, "beside an open loop: {lost}");
        // A delay that is short relative to the round trip is within the noise of the measurement.
        for millis in [3, 4, 5, 7, 10, 20] {
            let lost = slowdown(&[], millis, millis * MILLISECOND + MILLISECOND / 10);
            assert!(lost < 0.2, "{millis} ms: {lost}");
        }
    }

    #[test]
    fn disabling_releases_the_waiting_writes() {
        let (mut coalescer, mut now) = (WriteCoalescer::new(INTERVAL), Duration::ZERO);
        while coalescer.deadline().is_none() {
            now += MILLISECOND;
            assert!(now < RUN);
            coalescer.arrived(true, now);
            coalescer.end_turn(now);
        }
        coalescer.disable();
        assert_eq!(coalescer.deadline(), None);
    }
}
