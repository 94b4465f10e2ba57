//! Request latency histograms with microsecond resolution, written by one thread and read by others.
//!
//! There are four buckets per power of two, so a quantile is accurate to 25%. The unit is 1/512 ms, which makes every
//! bound of etcd's histograms (1 ms, 2 ms, 4 ms, …) a bound here too, so etcd's buckets can be derived exactly.

use super::cell::Cell;
use super::histogram::Buckets;
use std::time::Duration;

/// Histogram time units in a millisecond.
const UNITS_PER_MS: u64 = 512;
/// log2 of the number of buckets between two powers of two.
const FINE_BITS: u32 = 2;
/// Buckets between two powers of two.
const FINE: usize = 1 << FINE_BITS;
/// The number of powers of two that the histogram covers above the first `FINE` time units: up to 16.384 s.
const OCTAVES: usize = 21;
/// Above this latency (8 ms, in histogram time units), only power-of-two bucket bounds are exported.
const FINE_UP_TO: u64 = 8 * UNITS_PER_MS;
/// The number of buckets with a finite upper bound.
const BOUNDED: usize = FINE + OCTAVES * FINE;

/// The bucket for a duration in histogram time units (1/512 ms), which the caller has rounded up.
fn bucket_of(units: u64) -> usize {
    let below = units.saturating_sub(1);
    if below < FINE as u64 {
        return below as usize;
    }
    let shift = below.ilog2() - FINE_BITS;
    let fine = (below >> shift) as usize & (FINE - 1);
    ((shift as usize + 1) * FINE + fine).min(BOUNDED)
}

/// A bucket's inclusive upper bound, in histogram time units (1/512 ms).
fn bound_of(bucket: usize) -> u64 {
    if bucket < FINE {
        return bucket as u64 + 1;
    }
    let shift = bucket / FINE - 1;
    let fine = bucket % FINE;
    ((FINE + fine + 1) as u64) << shift
}

/// A latency histogram with a single writer.
#[derive(Debug)]
pub struct LatencyHistogram {
    counts: Box<[Cell]>,
    sum_ns: Cell,
}

impl Default for LatencyHistogram {
    fn default() -> LatencyHistogram {
        LatencyHistogram {
            counts: (0..=BOUNDED).map(|_| Cell::default()).collect(),
            sum_ns: Cell::default(),
        }
    }
}

impl LatencyHistogram {
    /// Records a duration.
    pub fn observe(&self, time: Duration) {
        let ns = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        // A 128-bit division would be a function call for every request.
        let units = ns
            .checked_mul(UNITS_PER_MS)
            .map_or(u64::MAX, |scaled| scaled.div_ceil(1_000_000));
        self.counts[bucket_of(units)].add(1);
        self.sum_ns.add(ns);
    }
}

/// The sum of several threads' [`LatencyHistogram`]s.
#[derive(Clone, Debug)]
pub struct MergedLatencyHistogram {
    counts: Vec<u64>,
    sum_ns: u64,
}

impl Default for MergedLatencyHistogram {
    fn default() -> MergedLatencyHistogram {
        MergedLatencyHistogram {
            counts: vec![0; BOUNDED + 1],
            sum_ns: 0,
        }
    }
}

impl MergedLatencyHistogram {
    /// Adds one thread's latency histogram to the sum.
    pub fn add(&mut self, latency: &LatencyHistogram) {
        for (sum, cell) in self.counts.iter_mut().zip(&latency.counts) {
            *sum += cell.get();
        }
        self.sum_ns = self.sum_ns.wrapping_add(latency.sum_ns.get());
    }

    /// The number of observations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The fine buckets, in seconds: all up to 8 ms, then one per power of two. Bounds below the smallest observation
    /// are omitted. They would be zero, so sums over histograms that start at different bounds stay correct.
    pub fn fine(&self) -> Buckets {
        let mut buckets = self.buckets(|units| units <= FINE_UP_TO || units.is_power_of_two());
        buckets.cumulative.retain(|(_, count)| *count > 0);
        buckets
    }

    /// The latency buckets with etcd's bounds: 1 ms to 8.192 s, doubling.
    pub fn coarse(&self) -> Buckets {
        self.buckets(|units| units.is_power_of_two() && (UNITS_PER_MS..=UNITS_PER_MS << 13).contains(&units))
    }

    fn buckets(&self, is_exported: impl Fn(u64) -> bool) -> Buckets {
        let mut cumulative = Vec::new();
        let mut count = 0;
        for (bucket, in_bucket) in self.counts[..BOUNDED].iter().enumerate() {
            count += in_bucket;
            let units = bound_of(bucket);
            if is_exported(units) {
                cumulative.push((units as f64 / (UNITS_PER_MS * 1000) as f64, count));
            }
        }
        Buckets {
            cumulative,
            count: self.count(),
            sum: self.sum_ns as f64 / 1e9,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_counts_what_lies_between_two_bounds() {
        for bucket in 0..BOUNDED {
            let bound = bound_of(bucket);
            assert_eq!(bucket_of(bound), bucket, "{bound}");
            assert_eq!(bucket_of(bound + 1), bucket + 1, "{bound}");
        }
        assert_eq!(bound_of(BOUNDED - 1), 1 << 23);
        assert_eq!(bucket_of(u64::MAX), BOUNDED);
        assert_eq!(bucket_of(0), 0);
    }

    #[test]
    fn cores_add_up_under_fine_and_coarse_bounds() {
        let cores = [LatencyHistogram::default(), LatencyHistogram::default()];
        cores[0].observe(Duration::ZERO);
        cores[0].observe(Duration::from_micros(1000));
        cores[0].observe(Duration::from_nanos(1_000_001));
        cores[1].observe(Duration::from_millis(8192));
        cores[1].observe(Duration::from_secs(100));
        cores[1].observe(Duration::MAX);
        let mut sum = MergedLatencyHistogram::default();
        cores.iter().for_each(|core| sum.add(core));
        let coarse = sum.coarse();
        let bounds: Vec<f64> = coarse.cumulative.iter().map(|(bound, _)| *bound).collect();
        assert_eq!(bounds, super::super::exponential::<14>(0.001, 2.0));
        assert_eq!(coarse.cumulative[0].1, 2);
        assert_eq!(coarse.cumulative[1].1, 3);
        assert_eq!(coarse.cumulative[12].1, 3);
        assert_eq!(coarse.cumulative[13].1, 4);
        assert_eq!(coarse.count, 6);
        let fine = sum.fine();
        assert_eq!(fine.count, 6);
        assert!(fine.cumulative.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1));
        let last = fine.cumulative.last().copied();
        assert_eq!(last, Some((16.384, 4)));
        for pair in fine.cumulative.windows(2).skip(3) {
            let most = if pair[1].0 <= 0.008 { 1.2501 } else { 2.0 };
            assert!(pair[1].0 / pair[0].0 <= most, "{pair:?}");
        }
    }

    #[test]
    fn fine_bounds_begin_with_the_shortest_time() {
        let latency = LatencyHistogram::default();
        latency.observe(Duration::from_millis(3));
        latency.observe(Duration::from_millis(100));
        let mut sum = MergedLatencyHistogram::default();
        sum.add(&latency);
        let cumulative = sum.fine().cumulative;
        assert_eq!(cumulative[0], (0.003, 1));
        assert_eq!(cumulative.iter().find(|(_, count)| *count == 2), Some(&(0.128, 2)));
        assert_eq!(
            cumulative.len(),
            7 + 11,
            "seven up to 8 ms, then 16 ms to 16 s: {cumulative:?}"
        );
    }
}
