//! Admits one incoming snapshot at a time, asks the log core whether to install it, and then stages or discards it.

use super::{ReceiveError, bbolt_receive, disk};
use crate::link::LogCoreLink;
use crate::transport::SnapshotBody;
use raft::eraftpb::Message;
use ringd_log_core::limits::{SNAPSHOT_ACCEPT_POLL_INTERVAL, SNAPSHOT_ACCEPT_TIMEOUT};
use ringd_log_core::peer_protocol::messages::{
    SnapshotInstallDecision, SnapshotRefusal, SnapshotStagingResult, TransportEvent,
};
use ringd_log_core::snapshots::receiver;
use ringd_reactor::serve;
use ringd_storage::pages::CompressionOptions;
use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Instant;

/// The state of the snapshot that is being received, in either format and for either raft or a repair.
pub(crate) struct SnapshotInstaller {
    pub link: Rc<LogCoreLink>,
    /// The directory for received snapshots.
    pub directory: PathBuf,
    /// How the values of received snapshots are compressed on import.
    pub compression: CompressionOptions,
    /// Whether a snapshot is being received. Only one is accepted at a time.
    pub receiving: Cell<bool>,
    /// Whether a leader's snapshot was refused because another is being received. That other transfer then ends as soon
    /// as its sender falls silent.
    pub is_contended: Cell<bool>,
    /// The number of snapshots whose installation has begun. Each may replace the page file.
    pub installs: Cell<u64>,
    decision_state: Cell<SnapshotInstallWaitState>,
    decision: RefCell<Option<Result<SnapshotInstallDecision, SnapshotRefusal>>>,
}

/// The progress of asking the log core whether to install a received snapshot.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum SnapshotInstallWaitState {
    /// No received snapshot is waiting for the log core to decide whether to install it.
    #[default]
    Idle,
    /// The snapshot receiver is waiting for the log core to decide whether to install the snapshot.
    Pending,
    /// The snapshot receiver timed out waiting for the log core's install decision. No other snapshot is accepted
    /// until that late decision arrives, because it would be mistaken for the decision about the new snapshot.
    TimedOut,
}

impl SnapshotInstaller {
    pub(crate) fn new(link: Rc<LogCoreLink>, directory: PathBuf, compression: CompressionOptions) -> SnapshotInstaller {
        SnapshotInstaller {
            link,
            directory,
            compression,
            receiving: Cell::new(false),
            is_contended: Cell::new(false),
            installs: Cell::new(0),
            decision_state: Cell::default(),
            decision: RefCell::default(),
        }
    }

    /// Claims the right to receive a snapshot, until [`Self::end_receiving`]. Returns false if another transfer has it.
    pub(crate) fn begin_receiving(&self) -> bool {
        let is_free = !self.receiving.replace(true);
        if is_free {
            self.is_contended.set(false);
            self.link.send(TransportEvent::SnapshotStarted);
        }
        is_free
    }

    /// Gives up the right to receive a snapshot, unless the log core's late decision is still to arrive.
    pub(crate) fn end_receiving(&self) {
        (self.receiving).set(self.decision_state.get() == SnapshotInstallWaitState::TimedOut);
    }

    /// Receives and installs a bbolt snapshot. Returns its size in bytes.
    pub(crate) async fn receive_bbolt(&self, message: Message, body: SnapshotBody) -> Result<u64, ReceiveError> {
        if !self.begin_receiving() {
            self.is_contended.set(true);
            return Err(ReceiveError::Busy);
        }
        let result = self.receive(message, body).await;
        self.end_receiving();
        result
    }

    async fn receive(&self, message: Message, body: SnapshotBody) -> Result<u64, ReceiveError> {
        let from = format!("{:x}", message.from);
        let index = message.get_snapshot().get_metadata().index;
        tracing::info!("remote-peer-id" = from, index, "writing incoming snapshot to disk");
        let gives_up = || self.is_contended.get();
        let (received, bytes) =
            bbolt_receive::receive(self.directory.clone(), self.compression, message, body, &gives_up).await?;
        self.install(TransportEvent::Snapshot(received)).await.map(|()| bytes)
    }

    /// Has the log core decide on a received snapshot, and stages or discards it.
    pub(crate) async fn install(&self, received: TransportEvent) -> Result<(), ReceiveError> {
        // Rule 9: the log core's decision must concern the very file that is then renamed.
        debug_assert!(self.receiving.get() && self.decision_state.get() == SnapshotInstallWaitState::Idle);
        self.decision_state.set(SnapshotInstallWaitState::Pending);
        self.link.send(received);
        let started = Instant::now();
        while started.elapsed() < SNAPSHOT_ACCEPT_TIMEOUT {
            serve::sleep(SNAPSHOT_ACCEPT_POLL_INTERVAL).await;
            let Some(decision) = self.decision.take() else { continue };
            return match decision {
                Ok(SnapshotInstallDecision::Install) => {
                    self.installs.set(self.installs.get() + 1);
                    let staged = stage(self.directory.clone()).await;
                    self.link.send(TransportEvent::SnapshotStaged(staged.clone()));
                    match staged {
                        SnapshotStagingResult::Staged => Ok(()),
                        SnapshotStagingResult::Failed(reason) | SnapshotStagingResult::Uncertain(reason) => {
                            Err(ReceiveError::NotStaged(reason))
                        }
                    }
                }
                Ok(SnapshotInstallDecision::AlreadyApplied) => {
                    discard(self.directory.clone()).await;
                    Ok(())
                }
                Err(reason) => {
                    discard(self.directory.clone()).await;
                    Err(ReceiveError::Refused(reason))
                }
            };
        }
        // No other snapshot is accepted until this one is deleted and the log core's late decision has arrived.
        discard(self.directory.clone()).await;
        match self.decision.take() {
            Some(decision) => self.reject_late_decision(&decision),
            None => self.decision_state.set(SnapshotInstallWaitState::TimedOut),
        }
        Err(ReceiveError::DecisionTimedOut)
    }

    /// Handles the log core's decision on whether to install a received snapshot.
    pub(crate) fn decided(&self, decision: Result<SnapshotInstallDecision, SnapshotRefusal>) {
        if self.decision_state.replace(SnapshotInstallWaitState::Idle) == SnapshotInstallWaitState::Pending {
            *self.decision.borrow_mut() = Some(decision);
            return;
        }
        self.receiving.set(false);
        self.reject_late_decision(&decision);
    }

    fn reject_late_decision(&self, decision: &Result<SnapshotInstallDecision, SnapshotRefusal>) {
        if *decision == Ok(SnapshotInstallDecision::Install) {
            let reason =
                "the snapshot was discarded because the decision to install it came after the timeout".to_string();
            self.link
                .send(TransportEvent::SnapshotStaged(SnapshotStagingResult::Failed(reason)));
        }
    }
}

/// Runs [`receiver::stage`] on a blocking thread.
async fn stage(directory: PathBuf) -> SnapshotStagingResult {
    serve::run_blocking(move || match disk() {
        Ok(mut disk) => receiver::stage(&mut disk, &directory),
        Err(error) => SnapshotStagingResult::Failed(error.to_string()),
    })
    .await
}

/// Runs [`receiver::discard`] on a background thread.
async fn discard(directory: PathBuf) {
    serve::run_long(move || match disk() {
        Ok(mut disk) => receiver::discard(&mut disk, &directory),
        Err(error) => tracing::warn!(%error, "failed to delete a received snapshot; leaving that to the next startup"),
    })
    .await;
}
