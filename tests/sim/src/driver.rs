//! Runs a fixed number of simulation seeds on one thread.
//!
//! The first failure stops a suite and prints a command that reproduces the seed. For a suite with the prefix `X`, the
//! environment variable `X_SEEDS` selects a number of seeds or a range `from..to` and runs them on all CPUs, `X_SEED`
//! selects one seed, and `X_ALL` continues after a failure.

use super::report::SimulationFailure;
use ringd_disk::medium::SeededRng;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::{env, thread};

/// Fewer random seeds than this may miss a rare event by chance.
const COVERING_SEEDS: usize = 500;

/// The random stream of one concern in the run with this seed. What one concern draws does not shift the others.
pub(crate) fn stream(seed: u64, concern: &str) -> SeededRng {
    SeededRng::new(SeededRng::new(seed).bits() ^ u64::from(crc32c::crc32c(concern.as_bytes())))
}

/// A test program of simulations.
#[derive(Clone, Copy, Debug)]
pub struct SimulationSuite {
    /// The prefix of the suite's environment variables.
    pub env_prefix: &'static str,
    /// The options of `cargo test` that select the program, for the reproduction command.
    pub target: &'static str,
    /// The default number of seeds for a script. It must have the same outcome with any seed, so one is enough, except
    /// for a standalone member, whose odd and even seeds use different page formats.
    pub script_seeds: u64,
}

/// The reports of the seeds that passed.
#[derive(Debug)]
pub struct PassedSeedReports<R> {
    reports: Vec<R>,
    has_default_seeds: bool,
}

/// Runs a seed, converting a panic into a [`SimulationFailure`].
fn run_caught<R>(seed: u64, run: impl FnOnce(u64) -> Result<R, SimulationFailure>) -> Result<R, SimulationFailure> {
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

    /// The seeds that an environment variable selects.
    fn selected_seeds(&self) -> Option<Range<u64>> {
        if let Some(seed) = self.variable("SEED") {
            return Some(number(&seed)..number(&seed) + 1);
        }
        let text = self.variable("SEEDS")?;
        Some(match text.split_once("..") {
            Some((from, to)) => number(from)..number(to),
            None => 1..number(&text) + 1,
        })
    }

    /// Runs `count` seeds, or the selected ones. If one fails, panics with a command that reproduces it.
    pub fn run<R: Send>(
        &self,
        count: u64,
        run: impl Fn(u64) -> Result<R, SimulationFailure> + Sync,
    ) -> PassedSeedReports<R> {
        let selected = self.selected_seeds();
        let has_default_seeds = selected.is_none();
        let seeds = Mutex::new(selected.unwrap_or(1..count + 1));
        let next_seed = || seeds.lock().expect("the lock is not poisoned").next();
        let done = Mutex::new((Vec::new(), Vec::new()));
        let work = || {
            while let Some(seed) = next_seed() {
                let result = run_caught(seed, &run);
                let (reports, failures) = &mut *done.lock().expect("the lock is not poisoned");
                match result {
                    Ok(report) => reports.push(report),
                    Err(failure) => {
                        println!("seed {} failed: {}", failure.seed, failure.reason);
                        failures.push(failure);
                    }
                }
                if !failures.is_empty() && self.variable("ALL").is_none() {
                    return;
                }
            }
        };
        let cpus = thread::available_parallelism().map_or(1, |count| count.get());
        let threads = if has_default_seeds { 1 } else { cpus };
        thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
        let (reports, failures) = done.into_inner().expect("the lock is not poisoned");
        if let Some(SimulationFailure { seed, reason }) = failures.first() {
            panic!(
                "{} of {} seeds failed; seed {seed}: {reason}\n\
                 reproduce with: {}_SEED={seed} cargo test {} -- --exact {}",
                failures.len(),
                failures.len() + reports.len(),
                self.env_prefix,
                self.target,
                thread::current().name().unwrap_or_default(),
            );
        }
        PassedSeedReports {
            reports,
            has_default_seeds,
        }
    }

    /// Runs a script, which must pass with every seed.
    pub fn assert_passes<R: Send>(&self, run: impl Fn(u64) -> Result<R, SimulationFailure> + Sync) {
        self.run(self.script_seeds, run);
    }

    /// Runs a canary. With every seed, its script must pass without a bug (the default value of `B`), and fail with
    /// `bug` for a reason that contains `expected`.
    pub fn assert_detects<B: Copy + Default + Sync, R: Send>(
        &self,
        bug: B,
        expected: &str,
        run: impl Fn(u64, B) -> Result<R, SimulationFailure> + Sync,
    ) {
        self.assert_passes(|seed| run(seed, B::default()));
        self.assert_fails(expected, |seed| run(seed, bug));
    }

    /// Runs an injected bug, which must fail with every seed for a reason that contains `expected`.
    pub fn assert_fails<R>(&self, expected: &str, run: impl Fn(u64) -> Result<R, SimulationFailure> + Sync) {
        self.assert_passes(|seed| {
            let reason = match run_caught(seed, &run) {
                Err(failure) if failure.reason.contains(expected) => return Ok(()),
                Err(failure) => format!("the bug did not cause {expected:?}, but {}", failure.reason),
                Ok(_) => format!("the bug did not cause {expected:?}, and was not detected"),
            };
            Err(SimulationFailure { seed, reason })
        });
    }
}

/// A counter's name, and a function that reads it from a report.
pub type ReportCounter<R> = (&'static str, fn(&R) -> u64);

/// The [`ReportCounter`]s for the named fields of a report.
#[macro_export]
macro_rules! counters {
    ($($field:ident)*) => { &[$((stringify!($field), |report| report.$field)),*] };
}

impl<R> PassedSeedReports<R> {
    /// Panics if an event never occurred, because the suite then no longer covers it. List those that are so common
    /// that a change which reshuffles the runs hardly loses them: in 40 % of ten seeds, or 80 % of three.
    pub fn covers(&self, counters: &[ReportCounter<R>]) -> &Self {
        self.summarize(counters, self.has_default_seeds)
    }

    /// The same for rarer events, which only `scripts/soak` must reach. Scripts produce them in a short run.
    pub fn covers_in_long_runs(&self, counters: &[ReportCounter<R>]) -> &Self {
        self.summarize(counters, false)
    }

    fn summarize(&self, counters: &[ReportCounter<R>], is_required: bool) -> &Self {
        let seeds = self.reports.len();
        for (name, counter) in counters {
            let total: u64 = self.reports.iter().map(counter).sum();
            let covering = self.reports.iter().filter(|report| counter(report) > 0).count();
            println!("{name}: {total} in {covering} of {seeds} seeds");
            assert!(
                total > 0 || !is_required && seeds < COVERING_SEEDS,
                "no {name} in {seeds} seeds"
            );
        }
        self
    }
}
