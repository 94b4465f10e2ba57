//! Decides whether an event loop's thread is stuck (safety rule 67). It takes samples, and has no clock or thread.
//!
//! Elapsed time cannot tell a stuck thread from a paused or overloaded machine. So only two things count against a
//! thread that stays within one loop iteration:
//!
//! * The CPU time that it uses. A thread that is throttled, or waits for a CPU, uses none.
//! * The samples that find it asleep, as on a lock. A wait for the disk is another scheduler state.
//!
//! No sample counts for more than one interval, so a frozen machine adds at most that, whatever its clocks report.

use crate::limits::PROGRESS_SAMPLE_INTERVAL;
use std::time::Duration;

/// A core is late after this many samples within one loop iteration. That is early enough to hold even the shortest
/// lease, which has a second left when its client renews it.
const PROGRESS_LATE_SAMPLES: u32 = 2;
/// A core is no longer stuck after this many samples with progress. The delay lets a log core that resumes learn that
/// it was stuck.
const PROGRESS_RECOVERY_SAMPLES: u32 = 4;

/// The verdict on a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Advancing,
    /// Its loop iteration takes long, for any reason.
    Late,
    /// It spins or is blocked, or has only just resumed.
    Stuck,
}

/// A thread's counters at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProgressSample {
    pub iterations: u64,
    pub cpu_time: Duration,
    /// Whether the thread is in a step that may take any time.
    pub is_excused: bool,
}

/// Judges one thread.
#[derive(Default)]
pub struct ProgressDetector {
    limit: Duration,
    last: ProgressSample,
    /// The samples that have found the thread in its current loop iteration, and the time that they count against it.
    late_samples: u32,
    charged: Duration,
    /// The samples with progress that a stuck thread still needs.
    recovery_samples: u32,
}

impl ProgressDetector {
    /// A thread is stuck once `limit` counts against one of its loop iterations.
    pub fn new(limit: Duration) -> ProgressDetector {
        ProgressDetector {
            limit,
            ..ProgressDetector::default()
        }
    }

    /// Takes the next sample. `is_asleep` is asked only about a thread without progress.
    pub(super) fn observe(&mut self, sample: ProgressSample, is_asleep: impl FnOnce() -> bool) -> Progress {
        let last = std::mem::replace(&mut self.last, sample);
        if sample.is_excused || sample.iterations != last.iterations {
            self.late_samples = 0;
            self.charged = Duration::ZERO;
            self.recovery_samples = self.recovery_samples.saturating_sub(1);
        } else {
            self.late_samples = self.late_samples.saturating_add(1);
            self.charged += if is_asleep() {
                PROGRESS_SAMPLE_INTERVAL
            } else {
                sample
                    .cpu_time
                    .saturating_sub(last.cpu_time)
                    .min(PROGRESS_SAMPLE_INTERVAL)
            };
        }
        if self.charged >= self.limit {
            self.recovery_samples = PROGRESS_RECOVERY_SAMPLES;
        }
        if self.recovery_samples > 0 {
            Progress::Stuck
        } else if self.late_samples >= PROGRESS_LATE_SAMPLES {
            Progress::Late
        } else {
            Progress::Advancing
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Progress::*;
    use super::*;

    struct Thread(ProgressDetector, ProgressSample);

    impl Thread {
        fn new() -> Thread {
            Thread(ProgressDetector::new(Duration::from_secs(3)), ProgressSample::default())
        }

        /// The verdict after `samples` in one loop iteration, with `cpu_ms` of CPU time before each.
        fn stay(&mut self, samples: u32, cpu_ms: u64, is_asleep: bool) -> Progress {
            (0..samples).fold(Advancing, |_, _| {
                self.1.cpu_time += Duration::from_millis(cpu_ms);
                self.0.observe(self.1, || is_asleep)
            })
        }

        fn advance(&mut self) -> Progress {
            self.1.iterations += 1;
            self.stay(1, 250, false)
        }
    }

    #[test]
    fn rule_67_spinning_or_blocked_thread_is_stuck_until_it_resumes() {
        for (cpu_ms, is_asleep) in [(250, false), (0, true)] {
            let mut thread = Thread::new();
            let verdicts = [1, 1, 9, 1, 1000].map(|samples| thread.stay(samples, cpu_ms, is_asleep));
            assert_eq!(verdicts, [Advancing, Late, Late, Stuck, Stuck]);
            assert_eq!([(); 4].map(|()| thread.advance()), [Stuck, Stuck, Stuck, Advancing]);
        }
    }

    #[test]
    fn rule_67_thread_that_waits_for_a_cpu_or_the_disk_is_only_late() {
        assert_eq!(Thread::new().stay(100_000, 0, false), Late);
    }

    #[test]
    fn rule_67_throttled_thread_gets_the_same_cpu_time_as_any_other() {
        let mut thread = Thread::new();
        assert_eq!([1499, 1].map(|samples| thread.stay(samples, 2, false)), [Late, Stuck]);
    }

    #[test]
    fn rule_67_frozen_machine_whose_cpu_clock_jumps_is_not_stuck() {
        assert_eq!(Thread::new().stay(1, 3_600_000, false), Advancing);
    }

    #[test]
    fn rule_67_slow_iterations_do_not_add_up() {
        let mut thread = Thread::new();
        for _ in 0..100 {
            assert_eq!([thread.stay(11, 250, false), thread.advance()], [Late, Advancing]);
        }
    }

    #[test]
    fn rule_67_excused_step_may_take_any_time() {
        let mut thread = Thread::new();
        thread.1.is_excused = true;
        assert_eq!(
            [false, true].map(|is_asleep| thread.stay(1000, 250, is_asleep)),
            [Advancing; 2]
        );
    }
}
