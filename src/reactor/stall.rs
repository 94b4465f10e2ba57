//! Stall detection: any wait longer than `limits::STALL_REPORT` is logged with the name of the resource.

use crate::limits::STALL_REPORT;
use std::cell::Cell;
use std::fmt::Display;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Rate limit for stall warnings. Further stalls are only counted.
const STALL_REPORTS_PER_SECOND: u64 = 10;

static REPORTED: AtomicU64 = AtomicU64::new(0);
static LAST_REPORT_NS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// When this thread's event loop began to run, if it had operations in flight before.
    static RESUMED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Ends a deliberate pause of the calling thread's event loop. Its waits count from now at the earliest, because during
/// the pause nothing submitted operations or collected their results.
pub fn resume() {
    RESUMED_AT.set(Some(Instant::now()));
}

/// The part of a wait that followed the last [`resume`].
fn since_resume(waited: Duration) -> Duration {
    RESUMED_AT.get().map_or(waited, |at| waited.min(at.elapsed()))
}

/// Monotonic nanoseconds since the first call. Never 0.
pub(super) fn now_ns() -> u64 {
    static START: OnceLock<Instant> = OnceLock::new();
    let elapsed = START.get_or_init(Instant::now).elapsed();
    u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX).max(1)
}

/// Logs a stall if `waited` exceeds the limit, rate-limited to `STALL_REPORTS_PER_SECOND`. `resource` names the
/// queue, disk operation or loop iteration.
pub(super) fn report(waited: Duration, resource: &dyn Display) {
    // Most waits are short, and need no clock reading.
    if waited < STALL_REPORT || since_resume(waited) < STALL_REPORT {
        return;
    }
    let waited = since_resume(waited);
    REPORTED.fetch_add(1, Ordering::Relaxed);
    let now = now_ns();
    let last = LAST_REPORT_NS.load(Ordering::Relaxed);
    let interval_ns = 1_000_000_000 / STALL_REPORTS_PER_SECOND;
    if last != 0 && now.saturating_sub(last) < interval_ns {
        return;
    }
    if LAST_REPORT_NS
        .compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed)
        .is_ok()
    {
        tracing::warn!(waited_ms = waited.as_millis() as u64, "stall: waited for {resource}");
    }
}

/// Monitors an ongoing wait for stalls. The wait is logged when it exceeds the limit, and again each time its duration
/// doubles.
#[derive(Debug)]
pub(crate) struct StalledWaitMonitor {
    limit: Duration,
    /// How long the stalled operation had been waiting when it was last logged.
    logged: Duration,
}

impl StalledWaitMonitor {
    /// Tracks waits that count as stalled after `limit`.
    pub(super) fn new(limit: Duration) -> StalledWaitMonitor {
        StalledWaitMonitor {
            limit,
            logged: Duration::ZERO,
        }
    }

    /// Updates the duration of the current wait. A shorter duration than before starts a new wait.
    pub(super) fn report(&mut self, waited: Duration, resource: &dyn Display) {
        if self.should_log(since_resume(waited)) {
            report(waited, resource);
        }
    }

    fn should_log(&mut self, waited: Duration) -> bool {
        if waited < self.logged {
            self.logged = Duration::ZERO;
        }
        let should_log = waited > self.limit && waited >= 2 * self.logged;
        if should_log {
            self.logged = waited;
        }
        should_log
    }
}

/// The number of stalls since startup, including those not logged.
#[cfg(test)]
fn count() -> u64 {
    REPORTED.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_wait_is_logged_with_exponential_backoff() {
        let interval = Duration::from_millis(250);
        let mut wait = StalledWaitMonitor::new(Duration::from_secs(1));
        let logged: Vec<f64> = (0..=2400)
            .map(|checks| checks * interval)
            .filter(|&waited| wait.should_log(waited))
            .map(|waited| waited.as_secs_f64())
            .collect();
        assert_eq!(logged, [1.25, 2.5, 5.0, 10.0, 20.0, 40.0, 80.0, 160.0, 320.0]);
        // A new wait starts from zero: how long the previous one had lasted when it was logged does not matter.
        assert!(!wait.should_log(interval));
        let logged = (1..=8).filter(|&checks| wait.should_log(checks * interval)).count();
        assert_eq!(logged, 1);
    }

    #[test]
    fn wait_at_the_limit_counts_as_a_stall() {
        let before = count();
        report(STALL_REPORT - Duration::from_millis(1), &"a quick disk");
        report(STALL_REPORT, &"a slow disk");
        assert!(count() > before);
        assert!(now_ns() > 0);
    }
}
