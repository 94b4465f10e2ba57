//! Detects that writes wait while apply makes no progress, which impairs the member and in the end fails `/readyz`.

use super::pause::ApplyPause;
use crate::checkpoint::CheckpointScheduler;
use crate::consensus::replica::Replica;
use ringd_state_machine::state::State;
use std::time::Duration;

/// Writes that wait this long while apply makes no progress fail `/readyz`.
pub(crate) const APPLY_STALL: Duration = Duration::from_secs(60);

/// Detects a stalled apply by sampling its progress on every raft tick.
#[derive(Default)]
pub(crate) struct ApplyStallDetector {
    request_timeout: Duration,
    fails_requests: bool,
    /// Apply's progress: the applied index, and the key-value bytes written, which grow even within one large entry.
    progress: (u64, u64),
    /// Since when writes have waited without apply making progress.
    waiting_since: Option<Duration>,
    /// Why apply is stalled; `None` if it is not.
    cause: Option<String>,
}

impl ApplyStallDetector {
    pub(crate) fn new(request_timeout: Duration) -> ApplyStallDetector {
        ApplyStallDetector {
            request_timeout,
            ..ApplyStallDetector::default()
        }
    }

    /// Whether apply has waited for so long that requests time out. A shorter wait is backpressure.
    pub(crate) fn fails_requests(&self) -> bool {
        self.fails_requests
    }

    /// Why apply is stalled, if it is.
    pub(crate) fn cause(&self) -> Option<&String> {
        self.cause.as_ref()
    }

    /// Samples apply's progress and updates the stall state. `is_applying` means that committed entries wait, or one is
    /// partly applied.
    pub(crate) fn sample(
        &mut self,
        is_applying: bool,
        pause: Option<ApplyPause>,
        state: &State,
        replica: &Replica,
        checkpoints: &CheckpointScheduler,
        now: Duration,
    ) {
        let progress = (state.applied_index(), state.window().appended_bytes());
        let has_progressed = std::mem::replace(&mut self.progress, progress) != progress;
        if has_progressed || !is_applying && replica.stalled_for(now).is_zero() {
            self.waiting_since = None;
            self.fails_requests = false;
            if self.cause.take().is_some() {
                tracing::warn!(applied_index = progress.0, "apply is making progress again");
            }
            return;
        }
        let waited = now.saturating_sub(*self.waiting_since.get_or_insert(now));
        self.fails_requests = waited >= self.request_timeout;
        if waited >= APPLY_STALL && self.cause.is_none() {
            let cause = describe(pause.filter(|_| is_applying), replica, checkpoints);
            tracing::error!(
                applied_index = progress.0,
                ?waited,
                cause,
                "apply is stalled; failing /readyz"
            );
            self.cause = Some(cause);
        }
    }
}

fn describe(pause: Option<ApplyPause>, replica: &Replica, checkpoints: &CheckpointScheduler) -> String {
    let wal = replica.wal_ref();
    let pages = checkpoints.store().path().display();
    if let Some(pause) = pause {
        pause.describe(checkpoints)
    } else if wal.is_idle() {
        format!("writes wait for a read of {pages} that does not complete")
    } else if wal.no_space() && !wal.is_writing() {
        let directory = wal.directory().display();
        format!("writes wait for disk space for the next WAL segment in {directory}")
    } else {
        let directory = wal.directory().display();
        format!("writes wait for a WAL write in {directory} that does not complete")
    }
}
