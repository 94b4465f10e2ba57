//! Decides on `--force-new-cluster`, and on the requests of `ringctl recover` with any `--initial-cluster-state`.
//!
//! A thread takes those requests. It watches the member first, so that a cluster with a quorum is never split. Only one
//! process decides on a request: the cluster may have had a quorum, and taken writes, before the next one starts.

use super::{MainThreadEvent, ServerError, assembly};
use ringd_config::Config;
use ringd_disk::disk::DiskError;
use ringd_disk::file_system::FileSystem;
use ringd_log_core::assembly::volume::{RECOVERY_ACCEPTED, RECOVERY_ASKED, RECOVERY_FORCED, RECOVERY_REFUSED};
use ringd_log_core::mailbox::raft_status::SharedRaftStatus;
use ringd_reactor::disk::OsFileSystem;
use ringd_state_machine::state_table::Operation;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The election timeouts for which the member must have a leader, or lack one, before it decides.
const DECISION_TIMEOUTS: u32 = 4;
/// The least time for that, which lets the peers of a member that has just started connect.
const DECISION_TIME_MIN: Duration = Duration::from_secs(4);

struct RecoveryWatcher {
    member: PathBuf,
    raft_status: Arc<SharedRaftStatus>,
    decision_time: Duration,
    assembles: bool,
}

/// Whether a member that restarts must remove all other members first.
pub(super) fn is_due(config: &Config) -> Result<bool, DiskError> {
    let volume = assembly::volume(&config.directories);
    volume.forces_new_cluster(&mut OsFileSystem.disk(), config.bootstrap.force_new_cluster)
}

/// Starts the thread. It sends `MainThreadEvent::Stop` once it has accepted a request.
pub(super) fn watch(
    config: &Config,
    raft_status: Arc<SharedRaftStatus>,
    events: mpsc::Sender<MainThreadEvent>,
) -> io::Result<()> {
    let watcher = RecoveryWatcher {
        member: config.directories.data.join("member"),
        raft_status,
        decision_time: DECISION_TIME_MIN.max(DECISION_TIMEOUTS * config.raft.election_timeout),
        assembles: config.membership.assembles,
    };
    if let Err(error) = watcher.take_over_request() {
        tracing::warn!(%error, "failed to read the request of `ringctl recover`; ignoring such requests");
        return Ok(());
    }
    let run = move || {
        loop {
            thread::sleep(POLL_INTERVAL);
            match watcher.poll() {
                Ok(true) => return events.send(MainThreadEvent::Stop(ServerError::Reassemble)),
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "failed to respond to `ringctl recover`; retrying"),
            }
        }
    };
    let thread = thread::Builder::new().name("recovery".to_string());
    thread.spawn(run).map(drop)
}

impl RecoveryWatcher {
    fn request(&self) -> Option<PathBuf> {
        let requests = [RECOVERY_FORCED, RECOVERY_ASKED].map(|name| self.member.join(name));
        requests.into_iter().find(|request| request.exists())
    }

    /// At startup: refuses a request that an earlier process has seen, and marks a new one as seen.
    fn take_over_request(&self) -> io::Result<()> {
        while let Some(request) = self.request() {
            if fs::metadata(&request)?.len() == 0 {
                return mark_as_seen(&request);
            }
            self.refuse(&request, "it stopped before it had decided; run the command again")?;
        }
        Ok(())
    }

    fn refuse(&self, request: &Path, reason: &str) -> io::Result<()> {
        tracing::warn!(reason, "refused `ringctl recover`");
        fs::write(self.member.join(RECOVERY_REFUSED), reason)?;
        fs::remove_file(request)?;
        sync(&self.member)
    }

    /// Responds to a request, if there is one. Returns whether the member must restart.
    fn poll(&self) -> io::Result<bool> {
        let Some(request) = self.request() else {
            return Ok(false);
        };
        mark_as_seen(&request)?;
        if let Some(reason) = self.refusal(request.ends_with(RECOVERY_FORCED)) {
            return self.refuse(&request, &reason).map(|()| false);
        }
        fs::rename(request, self.member.join(RECOVERY_ACCEPTED))?;
        sync(&self.member)?;
        tracing::warn!("recovering from the lost quorum on request; removing all other members");
        Ok(true)
    }

    fn refusal(&self, is_forced: bool) -> Option<String> {
        let has_leader = self.has_leader();
        if self.raft_status.is_learner() {
            return Some("it is a learner; run the command on a voter".to_string());
        }
        if has_leader {
            return Some("its cluster has a leader, and so a quorum".to_string());
        }
        if let Err(state) = self.raft_status.states().check(Operation::ForceNewCluster) {
            return Some(state.to_string());
        }
        // Such a member makes an offer of its own once it has proof, and `ringctl` then takes that.
        let advice = "it has no proof that the other members have lost their data, or another has a newer log. Start \
                      those members empty, and follow its /readyz; or add --force if they are gone for good";
        (self.assembles && !is_forced).then(|| advice.to_string())
    }

    /// Whether the member has a leader, once that has not changed for the decision time.
    fn has_leader(&self) -> bool {
        let mut had_leader = self.raft_status.leader() != 0;
        let mut since = Instant::now();
        while since.elapsed() < self.decision_time {
            thread::sleep(SAMPLE_INTERVAL);
            if had_leader != (self.raft_status.leader() != 0) {
                had_leader = !had_leader;
                since = Instant::now();
            }
        }
        had_leader
    }
}

/// ringctl leaves an empty file. Extending it needs no free space, and cannot revive a request that was withdrawn.
fn mark_as_seen(request: &Path) -> io::Result<()> {
    let file = fs::File::options().write(true).open(request)?;
    file.set_len(1)?;
    file.sync_all()
}

fn sync(directory: &Path) -> io::Result<()> {
    fs::File::open(directory)?.sync_all()
}
