//! Tells whether the calling thread is short of CPU time: it waits for a CPU, or its process nears a cgroup's quota.

use super::activity::ThreadCpuClock;
use ringd_cgroup::CpuThrottlingFile;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// A thread is short of CPU time if it waits for a CPU during this part of the time.
const CPU_SHORTAGE_WAIT_SHARE: f64 = 0.15;
/// A thread is also short of CPU time if its process uses this part of the cgroup's quota.
const CPU_SHORTAGE_QUOTA_SHARE: f64 = 0.7;

/// A sleep that ends later than this was not merely imprecise.
const LATE_WAKEUP_MIN: Duration = Duration::from_millis(10);

/// Running totals.
#[derive(Clone, Copy, Default)]
struct Sample {
    at: Duration,
    /// How long the thread was runnable without running.
    waited: Duration,
    /// The CPU time of the process.
    used: Duration,
}

impl Sample {
    fn shows_shortage_since(&self, previous: &Sample, quota: Option<f64>) -> bool {
        let elapsed = self.at.saturating_sub(previous.at).as_secs_f64();
        let used = self.used.saturating_sub(previous.used).as_secs_f64();
        self.waited.saturating_sub(previous.waited).as_secs_f64() > elapsed * CPU_SHORTAGE_WAIT_SHARE
            || quota.is_some_and(|quota| used > elapsed * quota * CPU_SHORTAGE_QUOTA_SHARE)
    }
}

/// Observes the thread that created it.
pub struct CpuShortageMeter {
    /// `None` if the kernel keeps no scheduler statistics.
    statistics: Option<File>,
    /// In CPU seconds per second.
    quota: Option<f64>,
    previous: Sample,
    throttling: Option<CpuThrottlingFile>,
    /// The thread's wait and the cgroup's throttled time at the last `take_wait`.
    taken: [Duration; 2],
    overslept: Duration,
}

impl CpuShortageMeter {
    pub fn of_this_thread() -> CpuShortageMeter {
        let mut meter = CpuShortageMeter {
            statistics: File::open("/proc/thread-self/schedstat").ok(),
            quota: ringd_cgroup::cpu_quota(),
            previous: Sample::default(),
            throttling: CpuThrottlingFile::of_this_process(),
            taken: Default::default(),
            overslept: Duration::ZERO,
        };
        meter.take_wait();
        meter
    }

    /// Records how long after its timeout a sleep has ended. Nothing else shows a paused process or virtual machine.
    pub fn record_wakeup(&mut self, late: Duration) {
        if late >= LATE_WAKEUP_MIN {
            self.overslept += late;
        }
    }

    /// The longest of three times since the previous call: the thread's wait for a CPU, its late wakeups, and its
    /// cgroup's throttling. The thread may be asleep while a quota holds back the kernel's worker that it waits for.
    pub fn take_wait(&mut self) -> Duration {
        let throttled = self.throttling.as_ref().and_then(CpuThrottlingFile::read);
        let totals = [self.waited(), throttled];
        let increase = |(total, taken): (Option<Duration>, &mut Duration)| {
            Some(total?.saturating_sub(std::mem::replace(taken, total?)))
        };
        let increases = totals.into_iter().zip(&mut self.taken).filter_map(increase);
        increases.fold(std::mem::take(&mut self.overslept), Duration::max)
    }

    /// Whether CPU time was short since the previous call.
    pub fn is_short(&mut self, now: Duration) -> bool {
        let sample = Sample {
            at: now,
            waited: self.waited().unwrap_or_default(),
            used: (self.quota).map_or(Duration::ZERO, |_| ThreadCpuClock::PROCESS.cpu_time()),
        };
        sample.shows_shortage_since(&std::mem::replace(&mut self.previous, sample), self.quota)
    }

    /// How long the thread has waited for a CPU, which is the second of the three numbers in its `schedstat`.
    fn waited(&self) -> Option<Duration> {
        let mut buffer = [0; 64];
        let length = self.statistics.as_ref()?.read_at(&mut buffer, 0).ok()?;
        let field = str::from_utf8(&buffer[..length]).ok()?.split(' ').nth(1)?;
        field.parse().ok().map(Duration::from_nanos)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortage_is_a_long_wait_or_most_of_a_quota() {
        let is_short = |waited_ms: u64, used_ms: u64, quota| {
            let sample = |at, waited, used| {
                let [at, waited, used] = [at, waited, used].map(|ms: u64| Duration::from_millis(9000 + ms));
                Sample { at, waited, used }
            };
            sample(100, waited_ms, used_ms).shows_shortage_since(&sample(0, 0, 0), quota)
        };
        assert!(!is_short(2, 400, None));
        assert!(is_short(50, 10, None));
        assert!(!is_short(2, 20, Some(0.5)));
        assert!(is_short(2, 45, Some(0.5)));
    }

    #[test]
    fn wait_is_read_wherever_the_kernel_has_the_file() {
        let meter = CpuShortageMeter::of_this_thread();
        let exists = std::path::Path::new("/proc/thread-self/schedstat").exists();
        assert_eq!(meter.waited().is_some(), exists);
    }
}
