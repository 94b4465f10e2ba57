//! Auto compaction as in etcd: periodic (by age) or by revision count.
//!
//! A state machine driven by the caller's clock. It runs on every member, but only the leader proposes.
//!
//! * Periodic mode samples the store's revision ten times per retention period (or per hour, if that is shorter). It
//!   compacts to the revision that was newest one period ago, plus at most one sample interval: first after a whole
//!   period, then every period or every hour, whichever is shorter. Samples do not survive a restart.
//! * Revision mode compacts all but the configured number of revisions every five minutes.

use ringd_config::values::AutoCompaction;
use std::collections::VecDeque;
use std::time::Duration;

/// The longest time between two periodic compactions.
const HOUR: Duration = Duration::from_secs(3600);
/// Samples per retention period, or per hour if that is shorter.
const SAMPLES_PER_PERIOD: u32 = 10;
/// The shortest time between two polls, whatever the retention.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// The time between two compactions in revision mode.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);

/// The member's state, as input to the compactor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompactorMemberState {
    /// The current time, on the log core's clock.
    pub now: Duration,
    /// The store's revision.
    pub revision: i64,
    /// The current compact revision.
    pub compact_revision: i64,
    /// Whether this member is the leader.
    pub is_leader: bool,
}

/// Decides when to compact, and to which revision.
#[derive(Debug)]
pub(crate) struct Compactor {
    mode: CompactorMode,
    /// The time between two polls of the auto compactor.
    interval: Duration,
    /// When the next poll is due; `None` before the first poll.
    next: Option<Duration>,
    /// The last revision that was compacted.
    last: i64,
    /// A revision that was proposed and is not compacted yet, and when it was proposed.
    proposed: Option<(i64, Duration)>,
}

#[derive(Debug)]
enum CompactorMode {
    Periodic {
        period: Duration,
        /// The store's revision, sampled at regular intervals, oldest first; at most `samples_max`.
        samples: VecDeque<i64>,
        samples_max: usize,
        /// The minimum time between the last successful compaction and the next one.
        wait: Duration,
        last_success: Duration,
    },
    Revision {
        retention: i64,
    },
}

impl Compactor {
    /// Creates a compactor, or returns `None` if auto compaction is off.
    pub(super) fn new(settings: AutoCompaction) -> Option<Compactor> {
        let (mode, interval) = match settings {
            AutoCompaction::Off => return None,
            AutoCompaction::Revision(retention) => (CompactorMode::Revision { retention }, REVISION_INTERVAL),
            AutoCompaction::Periodic(period) => {
                let interval = (period.min(HOUR) / SAMPLES_PER_PERIOD).max(POLL_INTERVAL_MIN);
                let mode = CompactorMode::Periodic {
                    period,
                    samples: VecDeque::new(),
                    samples_max: (period.as_nanos() / interval.as_nanos()) as usize + 1,
                    wait: period,
                    last_success: Duration::ZERO,
                };
                (mode, interval)
            }
        };
        Some(Compactor {
            mode,
            interval,
            next: None,
            last: 0,
            proposed: None,
        })
    }

    /// When the next `poll` is due.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.next
    }

    /// Checks whether the last proposed compaction succeeded, and returns the revision to compact to if another is due.
    pub(super) fn poll(&mut self, observation: CompactorMemberState) -> Option<i64> {
        self.check_success(observation);
        let Some(next) = self.next else {
            self.begin(observation);
            return None;
        };
        if observation.now < next {
            return None;
        }
        self.check_failure();
        let due = self.due(observation).filter(|_| observation.is_leader);
        if let Some(revision) = due {
            tracing::info!(revision, mode = self.mode.name(), "starting auto compaction");
            self.proposed = Some((revision, observation.now));
            // The store may already be compacted to the proposed revision, for example by a client.
            self.check_success(observation);
        }
        self.sample(observation.revision);
        self.next = Some(observation.now + self.interval);
        due.filter(|_| self.proposed.is_some())
    }

    fn begin(&mut self, observation: CompactorMemberState) {
        if let CompactorMode::Periodic { last_success, .. } = &mut self.mode {
            *last_success = observation.now;
        }
        self.sample(observation.revision);
        self.next = Some(observation.now + self.interval);
    }

    fn check_success(&mut self, observation: CompactorMemberState) {
        let done = self
            .proposed
            .filter(|(revision, _)| *revision <= observation.compact_revision);
        let Some((revision, since)) = done else { return };
        let took = observation.now.saturating_sub(since);
        tracing::info!(revision, mode = self.mode.name(), ?took, "completed auto compaction");
        self.proposed = None;
        self.last = revision;
        if let CompactorMode::Periodic { last_success, .. } = &mut self.mode {
            *last_success = observation.now;
        }
    }

    fn check_failure(&mut self) {
        if let Some((revision, _)) = self.proposed.take() {
            let mode = self.mode.name();
            let retry = self.interval;
            tracing::warn!(revision, mode, ?retry, "failed auto compaction");
        }
    }

    /// The revision to compact to now, if any.
    fn due(&mut self, observation: CompactorMemberState) -> Option<i64> {
        let revision = match &mut self.mode {
            CompactorMode::Revision { retention } => observation.revision - *retention,
            CompactorMode::Periodic {
                period,
                samples,
                wait,
                last_success,
                ..
            } => {
                let oldest = *samples.front()?;
                if observation.now.saturating_sub(*last_success) < *wait || oldest == self.last {
                    return None;
                }
                if observation.is_leader {
                    *wait = HOUR.min(*period);
                }
                oldest
            }
        };
        (revision > 0 && revision != self.last).then_some(revision)
    }

    fn sample(&mut self, revision: i64) {
        if let CompactorMode::Periodic {
            samples, samples_max, ..
        } = &mut self.mode
        {
            samples.push_back(revision);
            if samples.len() > *samples_max {
                samples.pop_front();
            }
        }
    }
}

impl CompactorMode {
    /// The value of etcd's `--auto-compaction-mode`.
    fn name(&self) -> &'static str {
        match self {
            CompactorMode::Periodic { .. } => "periodic",
            CompactorMode::Revision { .. } => "revision",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// A member that writes one revision per minute. `run` returns each compaction as (minute, revision).
    struct Member {
        compactor: Compactor,
        compact_revision: i64,
        is_leader: bool,
        proposals_succeed: bool,
    }

    impl Member {
        fn new(settings: AutoCompaction) -> Member {
            Member {
                compactor: Compactor::new(settings).unwrap(),
                compact_revision: -1,
                is_leader: true,
                proposals_succeed: true,
            }
        }

        fn run(&mut self, minutes: std::ops::Range<u32>) -> Vec<(u32, i64)> {
            let mut found = Vec::new();
            for minute in minutes {
                let observation = CompactorMemberState {
                    now: MINUTE * minute,
                    revision: i64::from(minute) + 1,
                    compact_revision: self.compact_revision,
                    is_leader: self.is_leader,
                };
                let Some(revision) = self.compactor.poll(observation) else {
                    continue;
                };
                found.push((minute, revision));
                if self.proposals_succeed {
                    self.compact_revision = revision;
                    // Simulate that the compaction is applied in the loop iteration that proposed it.
                    let applied = CompactorMemberState {
                        compact_revision: revision,
                        ..observation
                    };
                    assert_eq!(self.compactor.poll(applied), None);
                }
            }
            found
        }
    }

    /// The expected values follow etcd's rule: a revision is sampled every 6 minutes, after the check, and 11 samples
    /// are kept. So from the second poll after the first hour, the oldest sample is 66 minutes old.
    #[test]
    fn one_hour_retention_compacts_hourly() {
        let mut member = Member::new(AutoCompaction::Periodic(HOUR));
        assert_eq!(member.run(0..60), []);
        assert_eq!(member.run(60..200), [(60, 1), (120, 55), (180, 115)]);
    }

    #[test]
    fn longer_retention_compacts_hourly() {
        let mut member = Member::new(AutoCompaction::Periodic(3 * HOUR));
        assert_eq!(member.run(0..330), [(180, 1), (240, 55), (300, 115)]);
    }

    #[test]
    fn shorter_retention_compacts_once_per_period() {
        let mut member = Member::new(AutoCompaction::Periodic(10 * MINUTE));
        assert_eq!(member.run(0..35), [(10, 1), (20, 10), (30, 20)]);
    }

    #[test]
    fn follower_samples_and_compacts_once_it_is_leader() {
        let mut member = Member::new(AutoCompaction::Periodic(HOUR));
        member.is_leader = false;
        assert_eq!(member.run(0..90), []);
        member.is_leader = true;
        assert_eq!(member.run(90..150), [(90, 25)]);
    }

    #[test]
    fn failed_compaction_is_retried_at_the_next_poll() {
        let mut member = Member::new(AutoCompaction::Periodic(HOUR));
        member.proposals_succeed = false;
        assert_eq!(member.run(0..68), [(60, 1), (66, 1)]);
        member.proposals_succeed = true;
        assert_eq!(member.run(68..140), [(72, 7), (132, 67)]);
    }

    #[test]
    fn already_compacted_revision_is_not_proposed() {
        let mut member = Member::new(AutoCompaction::Periodic(HOUR));
        member.compact_revision = 40;
        assert_eq!(member.run(0..150), [(120, 55)]);
    }

    #[test]
    fn idle_store_is_compacted_once() {
        let mut compactor = Compactor::new(AutoCompaction::Periodic(HOUR)).unwrap();
        let mut compact_revision = -1;
        let mut proposed = Vec::new();
        for minute in 0..500 {
            let observation = CompactorMemberState {
                now: MINUTE * minute,
                revision: 9,
                compact_revision,
                is_leader: true,
            };
            if let Some(revision) = compactor.poll(observation) {
                proposed.push(revision);
                compact_revision = revision;
            }
        }
        assert_eq!(proposed, [9]);
    }

    #[test]
    fn revision_mode_compacts_every_five_minutes() {
        let mut member = Member::new(AutoCompaction::Revision(10));
        assert_eq!(member.run(0..22), [(10, 1), (15, 6), (20, 11)]);
        assert!(Compactor::new(AutoCompaction::Off).is_none());
    }

    #[test]
    fn the_shortest_retention_does_not_spin() {
        let mut compactor = Compactor::new(AutoCompaction::Periodic(Duration::from_nanos(1))).unwrap();
        let observation = CompactorMemberState {
            now: Duration::ZERO,
            revision: 1,
            compact_revision: -1,
            is_leader: true,
        };
        assert_eq!(compactor.poll(observation), None);
        assert_eq!(compactor.deadline(), Some(POLL_INTERVAL_MIN));
    }
}
