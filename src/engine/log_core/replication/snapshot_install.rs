//! Tracks the installation of a snapshot from another member (safety rule 9).
//!
//! By the time the log core sees the snapshot, it has been received, converted to a page file and synced. Then:
//!
//! 1. The log core stops using its state.
//! 2. The new page file is renamed to the name that startup looks for.
//! 3. The WAL restarts from the snapshot.
//! 4. The new page file replaces the old one.
//!
//! The log core then restarts, and its startup (`boot::install`) performs steps 3 and 4, exactly as after a crash.
//!
//! As in etcd, a request whose entry is covered by the snapshot times out.

use crate::log_core::fatal::FatalError;
use crate::peer_protocol::messages::SnapshotStagingResult;

/// The progress of a snapshot installation.
#[derive(Default)]
pub struct SnapshotInstall {
    /// Whether a snapshot is replacing the state, which must not be used any more.
    is_in_progress: bool,
    /// The result of renaming the snapshot's page file to the name that startup looks for, once known.
    staging: Option<SnapshotStagingResult>,
}

impl SnapshotInstall {
    /// Whether a snapshot is replacing the state.
    pub fn is_in_progress(&self) -> bool {
        self.is_in_progress
    }

    /// Starts installing a snapshot; no further work is done on the old state.
    pub fn begin(&mut self, index: u64) {
        assert!(!self.is_in_progress, "one snapshot at a time");
        tracing::info!(index, "applying snapshot");
        self.is_in_progress = true;
    }

    /// Records the result of renaming the snapshot's page file.
    pub fn on_staged(&mut self, staging: SnapshotStagingResult) {
        if let SnapshotStagingResult::Failed(reason) = &staging {
            tracing::warn!(error = %reason, "failed to install snapshot; keeping the current state");
            self.is_in_progress = false;
        }
        self.staging = Some(staging);
    }

    /// Fails if the log core must stop because a snapshot has replaced, or may have replaced, its state.
    pub fn check(&self) -> Result<(), FatalError> {
        match &self.staging {
            Some(SnapshotStagingResult::Staged) => Err(FatalError::Installed),
            // Stop: the next startup may install the snapshot and discard anything acknowledged from now on.
            Some(SnapshotStagingResult::Uncertain(reason)) => Err(FatalError::HalfInstalled(reason.clone())),
            Some(SnapshotStagingResult::Failed(_)) | None => Ok(()),
        }
    }
}
