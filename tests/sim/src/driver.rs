//! Runs simulation seeds on all CPUs.
//!
//! By default a suite runs as many seeds as fit into a short time. The first failure stops it and prints a command that
//! reproduces the seed. For a suite with the prefix `X`, the environment variable `X_SEEDS` selects a number of seeds
//! or a range `from..to`, `X_SEED` selects one seed, and `X_ALL` continues after a failure.

use super::report::SimulationFailure;
use std::env;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Fewer random seeds than this may miss a rare event by chance.
const COVERING_SEEDS: usize = 500;

/// The seeds to run when no environment variable selects any.
#[derive(Clone, Copy, Debug)]
pub struct DefaultSeeds {
    /// How long to keep starting new seeds.
    pub time: Duration,
    /// The minimum number of seeds, however slow the machine is.
    pub seeds_min: usize,
    /// The maximum number of seeds, however fast the machine is.
    pub seeds_max: u64,
    /// Seeds that run first because they cover rare cases.
    pub first: &'static [u64],
}

/// A simulation test and its seed selection.
#[derive(Clone, Copy, Debug)]
pub struct SimulationSuite {
    /// The prefix of the suite's environment variables.
    pub env_prefix: &'static str,
    /// The `cargo test` arguments that run the suite, for the reproduction command.
    pub test: &'static str,
    pub default_seeds: DefaultSeeds,
}

/// The reports of the seeds that passed.
#[derive(Debug)]
pub struct PassedSeedReports<R> {
    pub reports: Vec<R>,
    elapsed: Duration,
    /// Whether the seeds are the default ones, or so many that each kind of event should occur.
    must_cover_all: bool,
}

/// Runs a seed, converting a panic into a [`SimulationFailure`].
pub fn run_caught<R>(seed: u64, run: impl FnOnce(u64) -> Result<R, SimulationFailure>) -> Result<R, SimulationFailure> {
    catch_unwind(AssertUnwindSafe(|| run(seed))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
        let reason = format!("panic: {}", text.unwrap_or_default());
        Err(SimulationFailure { seed, reason })
    })
}

fn number(text: &str) -> u64 {
    let parsed = text.trim().parse();
    parsed.unwrap_or_else(|_| panic!("invalid seed: {text}"))
}

impl SimulationSuite {
    fn variable(&self, suffix: &str) -> Option<String> {
        env::var(format!("{}_{suffix}", self.env_prefix)).ok()
    }

    /// The selected seeds, and whether the time limit applies.
    fn seeds(&self) -> (Vec<u64>, bool) {
        if let Some(seed) = self.variable("SEED") {
            return (vec![number(&seed)], false);
        }
        let range = |Range { start, end }: Range<u64>| (start..end).collect();
        match self.variable("SEEDS") {
            None => {
                let drawn = 1..self.default_seeds.seeds_max + 1;
                (self.default_seeds.first.iter().copied().chain(drawn).collect(), true)
            }
            Some(text) => match text.split_once("..") {
                Some((from, to)) => (range(number(from)..number(to)), false),
                None => (range(1..number(&text) + 1), false),
            },
        }
    }

    /// Runs the selected seeds. If one fails, panics with a command that reproduces it.
    pub fn run<R: Send>(&self, run: impl Fn(u64) -> Result<R, SimulationFailure> + Sync) -> PassedSeedReports<R> {
        let (seeds, is_time_limited) = self.seeds();
        let started = Instant::now();
        let next = AtomicUsize::new(0);
        let should_stop = AtomicBool::new(false);
        let keep_going = self.variable("ALL").is_some();
        let done: Mutex<(Vec<R>, Vec<SimulationFailure>)> = Mutex::new((Vec::new(), Vec::new()));
        let work = || {
            loop {
                let position = next.fetch_add(1, Ordering::Relaxed);
                let in_time = !is_time_limited
                    || started.elapsed() < self.default_seeds.time
                    || position < self.default_seeds.seeds_min;
                let Some(seed) = seeds.get(position).copied().filter(|_| in_time) else {
                    return;
                };
                if should_stop.load(Ordering::Relaxed) {
                    return;
                }
                let result = run_caught(seed, &run);
                let mut done = done.lock().expect("the lock is not poisoned");
                match result {
                    Ok(report) => done.0.push(report),
                    Err(failure) => {
                        println!("seed {} failed: {}", failure.seed, failure.reason);
                        should_stop.store(!keep_going, Ordering::Relaxed);
                        done.1.push(failure);
                    }
                }
            }
        };
        let threads = thread::available_parallelism().map_or(1, |count| count.get());
        thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
        let (reports, failures) = done.into_inner().expect("the lock is not poisoned");
        if let Some(SimulationFailure { seed, reason }) = failures.first() {
            panic!(
                "{} of {} seeds failed; seed {seed}: {reason}\n\
                 reproduce with: {}_SEED={seed} cargo test -p ringd-sim {}",
                failures.len(),
                failures.len() + reports.len(),
                self.env_prefix,
                self.test
            );
        }
        PassedSeedReports {
            reports,
            elapsed: started.elapsed(),
            must_cover_all: is_time_limited || seeds.len() >= COVERING_SEEDS,
        }
    }
}

/// A label, and a function that reads the corresponding counter from a report.
pub type ReportCounter<R> = (&'static str, fn(&R) -> u64);

impl<R> PassedSeedReports<R> {
    /// Prints the totals. Panics if an event never occurred, because the suite then no longer covers it.
    pub fn summarize(&self, counts: &[ReportCounter<R>]) {
        let sums: Vec<(&str, u64)> = counts
            .iter()
            .map(|(label, field)| (*label, self.reports.iter().map(field).sum()))
            .collect();
        println!("{} seeds in {:.1?}: {sums:?}", self.reports.len(), self.elapsed);
        for (label, count) in sums {
            assert!(
                !self.must_cover_all || count > 0,
                "no {label} in {} seeds",
                self.reports.len()
            );
        }
    }
}

/// Runs seeds with an injected bug until one fails with a reason that contains any of `expected`. Panics if none does.
pub fn assert_detected<R>(
    label: &str,
    seeds: Range<u64>,
    expected: &[&str],
    run: impl Fn(u64) -> Result<R, SimulationFailure>,
) {
    let count = seeds.end - seeds.start;
    for seed in seeds {
        if let Err(failure) = run_caught(seed, &run) {
            println!("{label}: seed {seed}: {}", failure.reason);
            if expected.iter().any(|expected| failure.reason.contains(expected)) {
                return;
            }
        }
    }
    panic!("{label} was not detected in {count} seeds");
}
