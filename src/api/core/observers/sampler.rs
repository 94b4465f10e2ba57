//! Chooses the calls that load accounting counts.
//!
//! Counting a call by prefix and client costs about as much as a plain get, so a busy thread counts a random sample, in
//! which each call is weighted by the inverse of its probability. Each method starts a period at the rate that suits
//! the previous period's load, and halves it after every [`SAMPLES_PER_RATE`] samples. Totals are therefore exact under
//! light load and unbiased under heavy load, and the work per period does not grow with a steady load.
//!
//! The distance to the next sample is drawn in advance, so a skipped call only decrements a counter. The distance is
//! geometrically distributed, which is equivalent to an independent draw for each call.

use crate::method::Method;
use std::time::Duration;

/// After this many load samples of one RPC method within one sampling period, a thread halves its sampling rate.
const SAMPLES_PER_RATE: u32 = 128;
/// A period of sampling RPCs for load accounting ends at the first timer tick after this time.
const SAMPLING_PERIOD: Duration = Duration::from_millis(200);

/// The sampling rate of one method.
#[derive(Clone, Copy)]
struct MethodSamplingRate {
    /// The number of calls that the next sample stands for.
    weight: u64,
    /// The number of samples in this period, and the sum of their weights.
    samples: u32,
    estimated_calls: u64,
}

impl MethodSamplingRate {
    fn new(weight: u64) -> MethodSamplingRate {
        MethodSamplingRate {
            weight,
            samples: 0,
            estimated_calls: 0,
        }
    }
}

pub(super) struct CallSampler {
    /// The number of calls to skip before the next sample, by method.
    skips: [u32; Method::ALL.len()],
    rates: [MethodSamplingRate; Method::ALL.len()],
    period_start: Duration,
    /// The state of a xorshift generator; never 0.
    random: u64,
}

impl Default for CallSampler {
    fn default() -> CallSampler {
        CallSampler {
            skips: [0; Method::ALL.len()],
            rates: [MethodSamplingRate::new(1); Method::ALL.len()],
            period_start: Duration::ZERO,
            random: rand::random::<u64>() | 1,
        }
    }
}

impl CallSampler {
    /// The number of calls that this call stands for; `None` if it is not sampled.
    #[inline]
    pub(super) fn sample(&mut self, method: Method) -> Option<u64> {
        match &mut self.skips[method as usize] {
            0 => Some(self.take_sample(method as usize)),
            skips => {
                *skips -= 1;
                None
            }
        }
    }

    #[cold]
    fn take_sample(&mut self, method: usize) -> u64 {
        let rate = &mut self.rates[method];
        let weight = rate.weight;
        rate.samples += 1;
        rate.estimated_calls += weight;
        if rate.samples.is_multiple_of(SAMPLES_PER_RATE) {
            rate.weight *= 2;
        }
        self.draw_skips(method);
        weight
    }

    fn draw_skips(&mut self, method: usize) {
        self.skips[method] = match self.rates[method].weight {
            1 => 0,
            weight => {
                self.random ^= self.random << 13;
                self.random ^= self.random >> 7;
                self.random ^= self.random << 17;
                let uniform = self.random as f64 / u64::MAX as f64;
                (uniform.ln() / (-1.0 / weight as f64).ln_1p()) as u32
            }
        };
    }

    /// Starts a new sampling period if the current one is over.
    pub(super) fn tick(&mut self, now: Duration) {
        if now < self.period_start + SAMPLING_PERIOD {
            return;
        }
        self.period_start = now;
        for method in 0..Method::ALL.len() {
            // Under equal load, the next period takes 2 * `SAMPLES_PER_RATE` samples and doubles this weight once.
            let weight = self.rates[method].estimated_calls / u64::from(3 * SAMPLES_PER_RATE);
            self.rates[method] = MethodSamplingRate::new(weight.max(1));
            self.draw_skips(method);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_load_is_estimated_from_few_samples_and_light_load_stays_exact() {
        let mut sampler = CallSampler {
            random: 0x9e37_79b9_7f4a_7c15,
            ..CallSampler::default()
        };
        // Two clients alternate, which would defeat a sampler that takes every n-th call.
        let mut estimates = [0; 2];
        let mut samples = 0;
        for period in 1..=50 {
            for call in 0..20_000 {
                let weight = sampler.sample(Method::Put);
                estimates[call % 2] += weight.unwrap_or(0);
                samples += u32::from(weight.is_some());
            }
            assert_eq!(sampler.sample(Method::Txn), Some(1));
            sampler.tick(period * SAMPLING_PERIOD);
            // Watch timers cause additional ticks, which must not reset the rates.
            sampler.tick(period * SAMPLING_PERIOD + SAMPLING_PERIOD / 2);
        }
        assert!(
            estimates.iter().all(|estimate| estimate.abs_diff(500_000) < 25_000),
            "{estimates:?}"
        );
        assert!(samples < 50 * 300, "{samples}");
        sampler.tick(51 * SAMPLING_PERIOD);
        assert!((0..SAMPLES_PER_RATE).all(|_| sampler.sample(Method::Put) == Some(1)));
    }
}
