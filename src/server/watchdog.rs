//! The watchdog: while the member serves, its main thread looks for stuck cores (safety rule 67).
//!
//! The watchdog only publishes its verdicts and never ends the process, so all effects end when the thread resumes.
//! The other threads react to the verdicts:
//!
//! * The log core postpones lease expiries while a core is late, and hands over while a serve core is stuck.
//! * The serve cores fail the probes. While the log core is stuck, they also send their clients away.
//! * The acceptor gives a stuck serve core no connection.
//! * systemd gets no more notifications, and restarts the member if the core stays stuck for `WatchdogSec=`.

use super::systemd;
use ringd_log_core::mailbox::raft_status::SharedRaftStatus;
use ringd_reactor::activity::ThreadStats;
use ringd_reactor::activity::progress::{Progress, ProgressDetector};
use ringd_reactor::limits::PROGRESS_SAMPLE_INTERVAL;
use ringd_state_machine::state_table::{MemberState, MemberStates};
use ringd_tls::limits::STUCK_TIME_MIN;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvError, RecvTimeoutError};
use std::time::Duration;

/// Judges the progress of the log core and the serve cores.
pub(crate) struct Watchdog {
    stats: ThreadStats,
    /// In the order of [`ThreadStats::threads`].
    detectors: Vec<ProgressDetector>,
    raft_status: Arc<SharedRaftStatus>,
}

impl Watchdog {
    pub(super) fn new(stats: ThreadStats, raft_status: Arc<SharedRaftStatus>, election_timeout: Duration) -> Watchdog {
        let limit = STUCK_TIME_MIN.max(election_timeout);
        Watchdog {
            detectors: stats.threads().map(|_| ProgressDetector::new(limit)).collect(),
            stats,
            raft_status,
        }
    }

    /// Watches the cores until the next event arrives.
    pub(super) fn watch_until<T>(&mut self, events: &Receiver<T>) -> Result<T, RecvError> {
        loop {
            match events.recv_timeout(PROGRESS_SAMPLE_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => self.sample(),
                event => return event.map_err(|_| RecvError),
            }
        }
    }

    pub(super) fn is_log_core_stuck(&self) -> bool {
        self.stats.log.is(Progress::Stuck)
    }

    fn sample(&mut self) {
        let mut changed = Vec::new();
        for ((thread, activity), detector) in self.stats.threads().zip(&mut self.detectors) {
            let was_stuck = activity.is(Progress::Stuck);
            activity.judge(detector);
            if activity.is(Progress::Stuck) != was_stuck {
                changed.push((thread, activity));
            }
        }
        let is_serve_core_stuck = self.stats.serve.iter().any(|(_, core)| core.is(Progress::Stuck));
        let stuck = MemberStates::NONE
            .with_if(MemberState::ServeCoreStuck, is_serve_core_stuck)
            .with_if(MemberState::LogCoreStuck, self.is_log_core_stuck());
        let has_late_core = self.stats.threads().any(|(_, core)| !core.is(Progress::Advancing));
        self.raft_status.set_progress(stuck, has_late_core);
        systemd::set_stuck(stuck != MemberStates::NONE);
        for (thread, activity) in changed {
            if activity.is(Progress::Stuck) {
                let state = if activity.is_asleep() { "blocked" } else { "spinning" };
                tracing::error!(
                    thread,
                    state,
                    "a thread is stuck; failing /livez and giving up leadership"
                );
            } else {
                tracing::warn!(thread, "a stuck thread has resumed");
            }
        }
    }
}

impl Drop for Watchdog {
    /// The process may outlive its cores, and nothing would revise the last verdict.
    fn drop(&mut self) {
        systemd::set_stuck(false);
    }
}
