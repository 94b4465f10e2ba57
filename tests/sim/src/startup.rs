//! The clock of a simulated startup, which also checks that startup finishes in a bounded number of loop iterations.

use ringd_log_core::boot::StartupClock;
use std::cell::Cell;
use std::time::Duration;

/// The loop iteration limit of a startup: far more than replaying any simulated WAL takes.
const ITERATIONS_MAX: u32 = 50_000;

/// A clock on which time passes only while startup sleeps.
pub struct SimulatedClock {
    now: Cell<Duration>,
    iterations: Cell<u32>,
}

impl SimulatedClock {
    /// Creates a clock that starts at `now`.
    pub fn at(now: Duration) -> SimulatedClock {
        SimulatedClock {
            now: Cell::new(now),
            iterations: Cell::new(0),
        }
    }
}

impl StartupClock for SimulatedClock {
    fn now(&self) -> Duration {
        let iterations = self.iterations.replace(self.iterations.get() + 1);
        assert!(
            iterations < ITERATIONS_MAX,
            "liveness: startup does not finish in {iterations} iterations"
        );
        self.now.get()
    }

    fn sleep(&self, duration: Duration) {
        self.now.set(self.now.get() + duration);
    }
}
