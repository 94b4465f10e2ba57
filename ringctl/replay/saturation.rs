//! Names what made a run exceed the latency limit, from the periods in which its writes were slow.

use super::limits::LATENCY_LIMIT;
use super::usage::{CpuTimes, Sample};
use super::writer::Latencies;
use serde::Serialize;
use std::time::Duration;

/// A thread, a CPU or a disk that is busy for this share of the time is saturated.
const BUSY_SHARE: f64 = 0.8;
/// A costly write passes from thread to thread, and the samples at its two ends are partly idle.
const COMPUTING_SHARE: f64 = 0.6;
/// Busy CPUs are saturated if this many threads wait for one, on average.
const WAITING_THREADS: f64 = 0.5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Saturation {
    Replay,
    ServerThread,
    Cpus,
    CostlyWrite,
    Disk,
    KeyOrder,
    Stall,
}

impl Saturation {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Saturation::Replay => "the replay itself ran out of CPU time, so the server may sustain more",
            Saturation::ServerThread => "one thread of the server was fully busy",
            Saturation::Cpus => "the CPUs were saturated, which the members share with the replay and other programs",
            Saturation::CostlyWrite => "single writes took long to compute or to return",
            Saturation::Disk => "the disk's syncs were too slow",
            Saturation::KeyOrder => "writes of the same keys waited for each other, as the replay keeps their order",
            Saturation::Stall => "the server paused, although neither a CPU nor the WAL's disk was saturated",
        }
    }
}

/// The WAL's syncs on the member that spent the most time in them.
#[derive(Clone, Copy, Default)]
pub(super) struct Syncs {
    /// The share of the run.
    pub busy_share: f64,
    /// A lower bound of the slowest.
    pub slowest: Duration,
}

#[derive(Default)]
pub(super) struct Evidence {
    seconds: f64,
    idle_seconds: f64,
    /// Those that a quota or an affinity leaves, which can be saturated while the machine is idle.
    usable_cpus: usize,
    members: CpuTimes,
    replay: CpuTimes,
    syncs: Syncs,
    waits_mostly_for_order: bool,
    has_slow_response: bool,
}

impl Evidence {
    pub(super) fn of(latencies: &Latencies, samples: &[Sample], syncs: Syncs, usable_cpus: usize) -> Evidence {
        let mut evidence = Evidence {
            usable_cpus,
            syncs,
            waits_mostly_for_order: latencies.time_in_order > latencies.time_in_server,
            has_slow_response: latencies.slowest_response > LATENCY_LIMIT,
            ..Evidence::default()
        };
        let periods = &latencies.slow_periods;
        for sample in samples {
            let next = periods.partition_point(|slow| slow.end <= sample.period.start);
            if periods.get(next).is_some_and(|slow| slow.start < sample.period.end) {
                evidence.seconds += (sample.period.end - sample.period.start).as_secs_f64();
                evidence.idle_seconds += sample.idle;
                evidence.members += sample.members;
                evidence.replay += sample.replay;
            }
        }
        evidence
    }

    pub(super) fn saturation(&self) -> Saturation {
        let Evidence { members, replay, .. } = self;
        let is_busy = |times: &CpuTimes| times.busiest > BUSY_SHARE * self.seconds;
        // Threads also wait in the burst that follows any pause, when the CPUs have been idle.
        let are_cpus_busy = self.idle_seconds < (1.0 - BUSY_SHARE) * self.seconds
            || members.running + replay.running > BUSY_SHARE * self.seconds * self.usable_cpus as f64;
        let lacks_cpus = are_cpus_busy && members.waiting + replay.waiting > WAITING_THREADS * self.seconds;
        if is_busy(members) {
            Saturation::ServerThread
        } else if is_busy(replay) || lacks_cpus && replay.running > members.running.max(self.seconds / 2.0) {
            Saturation::Replay
        } else if lacks_cpus {
            Saturation::Cpus
        } else if self.has_slow_response && members.running + replay.running > COMPUTING_SHARE * self.seconds {
            Saturation::CostlyWrite
        } else if self.waits_mostly_for_order && !self.has_slow_response {
            Saturation::KeyOrder
        } else if self.syncs.busy_share > BUSY_SHARE || self.syncs.slowest > LATENCY_LIMIT / 2 {
            Saturation::Disk
        } else {
            Saturation::Stall
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_evidence_names_its_own_cause() {
        fn times(running: f64, busiest: f64, waiting: f64) -> CpuTimes {
            CpuTimes {
                running,
                busiest,
                waiting,
            }
        }
        let check = |expected, change: fn(&mut Evidence)| {
            let mut evidence = Evidence {
                seconds: 1.0,
                usable_cpus: 2,
                members: times(0.9, 0.3, 0.1),
                replay: times(0.4, 0.3, 0.1),
                ..Evidence::default()
            };
            change(&mut evidence);
            assert_eq!(evidence.saturation(), expected);
        };
        check(Saturation::Stall, |_| {});
        check(Saturation::ServerThread, |found| found.members.busiest = 0.9);
        check(Saturation::Replay, |found| found.replay.busiest = 0.9);
        check(Saturation::Replay, |found| found.replay = times(1.1, 0.6, 0.8));
        check(Saturation::Cpus, |found| found.members.waiting = 2.0);
        check(Saturation::Stall, |found| {
            found.members.waiting = 2.0;
            found.idle_seconds = 0.5;
        });
        check(Saturation::Cpus, |found| {
            found.members.waiting = 2.0;
            found.idle_seconds = 0.5;
            found.usable_cpus = 1;
        });
        check(Saturation::Disk, |found| found.syncs.busy_share = 0.9);
        check(Saturation::CostlyWrite, |found| found.has_slow_response = true);
        check(Saturation::Cpus, |found| {
            found.members = times(0.1, 0.1, 0.4);
            found.replay = times(0.2, 0.1, 0.4);
        });
        check(Saturation::KeyOrder, |found| found.waits_mostly_for_order = true);
        check(Saturation::Disk, |found| {
            found.waits_mostly_for_order = true;
            found.has_slow_response = true;
            found.members.running = 0.1;
            found.syncs.slowest = Duration::from_millis(128);
        });
    }
}
