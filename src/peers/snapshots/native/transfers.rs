//! Connects native snapshots to the log core: fetches and installs one when the leader offers it, and finds the
//! checkpoint for a peer that fetches one.

use super::fetch::{self, FetchError};
use super::messages::{CORRUPT_SOURCE, FetchRequest, Offer, OfferResponse, PageStreamHead, TransferProgress};
use super::source::{PageStreamSender, ReadableCheckpoint, SnapshotPins};
use crate::limits::snapshots::{CHECKPOINT_WAIT, OFFER_WAIT, PARTIAL_FILE_TIME, PROGRESS_LOG_INTERVAL};
use crate::snapshots::ReceiveError;
use crate::snapshots::install::SnapshotInstaller;
use crate::transport::Transport;
use crate::transport::counters::TransportMetrics;
use raft::eraftpb::Message;
use ringd_disk::disk::DiskError;
use ringd_log_core::boot::directory::PARTIAL_FILE;
use ringd_log_core::limits::SNAPSHOT_ACCEPT_POLL_INTERVAL;
use ringd_log_core::peer_protocol::messages::{CheckpointReport, ReceivedSnapshot, TransportEvent};
use ringd_log_core::snapshots::receiver::native::SnapshotRequirements;
use ringd_reactor::serve::{self, Notify, PageFileReader};
use std::cell::{Cell, RefCell};
use std::io;
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often a waiting source asks the log core for that checkpoint.
const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often pins and partial snapshots are checked for expiry.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Why this member does not send a page stream. The receiver gets the text.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error("the log core is busy")]
    LogCoreBusy,
    #[error("{}", CORRUPT_SOURCE)]
    Corrupt,
    #[error("this member is installing a snapshot, or its data is in doubt")]
    NotASource,
    #[error("this member has no checkpoint of entry {0}")]
    NoCheckpoint(u64),
    #[error("this member is installing a snapshot")]
    Installing,
    #[error(transparent)]
    Open(#[from] DiskError),
    #[error(transparent)]
    Read(#[from] io::Error),
}

/// A task that waits for the log core's [`CheckpointReport`].
#[derive(Default)]
struct ReportWaiter {
    report: Cell<Option<CheckpointReport>>,
    arrived: Notify,
}

/// The transfer that an offer has started.
struct OfferedTransfer {
    /// The leader, its term and the snapshot's index, which are the same when the offer is repeated.
    key: (u64, u64, u64),
    state: RefCell<OfferResponse>,
}

/// This member's native snapshots, in both directions.
pub(crate) struct NativeSnapshots {
    pub installer: Rc<SnapshotInstaller>,
    pub counters: Arc<TransportMetrics>,
    page_file: PathBuf,
    pins: Rc<SnapshotPins>,
    waiters: RefCell<Vec<Weak<ReportWaiter>>>,
    /// The newest transfer. A successful transfer stays here, in case the response to the leader is lost.
    transfer: RefCell<Option<Rc<OfferedTransfer>>>,
    /// When to delete the partial snapshot that an earlier transfer or process has left.
    discard_at: Cell<Option<Instant>>,
}

impl NativeSnapshots {
    pub(crate) fn start(
        installer: Rc<SnapshotInstaller>,
        counters: Arc<TransportMetrics>,
        page_file: PathBuf,
    ) -> Rc<NativeSnapshots> {
        let has_partial = installer.directory.join(PARTIAL_FILE).exists();
        let native = Rc::new(NativeSnapshots {
            installer,
            counters,
            page_file,
            pins: Rc::default(),
            waiters: RefCell::default(),
            transfer: RefCell::default(),
            discard_at: Cell::new(has_partial.then(|| Instant::now() + PARTIAL_FILE_TIME)),
        });
        let weak = Rc::downgrade(&native);
        serve::spawn(async move {
            let mut periodic = serve::Periodic::new(EXPIRY_INTERVAL);
            loop {
                periodic.tick().await;
                let Some(native) = weak.upgrade() else { return };
                native.expire().await;
            }
        });
        native
    }

    /// Keeps the partial snapshot of a failed transfer for as long as another transfer may resume it.
    pub(crate) fn discard_partial_later(&self) {
        self.discard_at.set(Some(Instant::now() + PARTIAL_FILE_TIME));
    }

    /// Releases the pins and the partial snapshot of transfers that have not resumed in time.
    async fn expire(&self) {
        let now = Instant::now();
        self.pins.expire(now);
        self.counters.snapshot_pins.set(self.pins.count() as u64);
        if self.discard_at.get().is_some_and(|at| at <= now) && !self.installer.receiving.get() {
            self.discard_at.set(None);
            // A transfer that begins meanwhile opens the file later, on the same helper thread.
            fetch::discard(self.installer.directory.clone()).await;
        }
    }

    /// Passes the log core's report to the tasks that wait for one.
    pub(crate) fn reported(&self, report: &CheckpointReport) {
        for waiter in self.waiters.take().iter().filter_map(Weak::upgrade) {
            waiter.report.set(Some(report.clone()));
            waiter.arrived.notify();
        }
    }

    /// Asks the log core for its newest checkpoint. If the log core has applied the entry `index`, it also writes a
    /// checkpoint that contains the entry.
    async fn query(&self, index: u64) -> Result<CheckpointReport, SourceError> {
        let waiter = Rc::<ReportWaiter>::default();
        self.waiters.borrow_mut().retain(|waiter| waiter.strong_count() > 0);
        self.waiters.borrow_mut().push(Rc::downgrade(&waiter));
        if self.installer.link.try_send(TransportEvent::CheckpointWanted { index }) {
            serve::timeout(CHECKPOINT_WAIT, waiter.arrived.notified()).await;
        }
        (waiter.report.take()).ok_or(SourceError::LogCoreBusy)
    }

    /// Waits for a checkpoint that contains the entry `index_min`.
    async fn checkpoint(&self, index_min: u64) -> Result<ReadableCheckpoint, SourceError> {
        let deadline = Instant::now() + CHECKPOINT_WAIT;
        let installs = self.installer.installs.get();
        let stored = loop {
            let report = self.query(index_min).await?;
            let is_source = report.checkpoint.is_some();
            match (report.checkpoint).filter(|stored| stored.root.fields().applied_index >= index_min) {
                Some(stored) => break stored,
                None if report.is_corrupt => return Err(SourceError::Corrupt),
                None if !is_source => return Err(SourceError::NotASource),
                None => {}
            }
            if Instant::now() >= deadline {
                return Err(SourceError::NoCheckpoint(index_min));
            }
            serve::sleep(CHECKPOINT_POLL_INTERVAL).await;
        };
        let opened = PageFileReader::open(&self.page_file).await;
        let (file, _) = opened?;
        // An installation may have replaced the page file, and the checkpoint's pages would look corrupt in the new
        // one.
        if self.installer.installs.get() != installs {
            return Err(SourceError::Installing);
        }
        Ok(ReadableCheckpoint { stored, file })
    }

    /// The transfer of this offer, which is started unless it is known. `None` while another snapshot is received.
    fn transfer_of(
        self: &Rc<Self>,
        transport: Transport,
        message: Message,
        offer: Offer,
    ) -> Option<Rc<OfferedTransfer>> {
        let key = (message.from, message.term, message.get_snapshot().get_metadata().index);
        if let Some(known) = self.transfer.borrow().as_ref().filter(|known| known.key == key) {
            return Some(known.clone());
        }
        if !self.installer.begin_receiving() {
            self.installer.is_contended.set(true);
            return None;
        }
        let state = RefCell::new(OfferResponse::Running(TransferProgress::default()));
        let transfer = Rc::new(OfferedTransfer { key, state });
        self.transfer.replace(Some(transfer.clone()));
        let native = self.clone();
        let running = transfer.clone();
        serve::spawn(async move {
            let counters = &native.counters.of(message.from).snapshots_received;
            let started = Instant::now();
            let in_flight = counters.begin();
            let received = native.receive(&transport, message, &offer, &running).await;
            TransferProgress::default().publish(counters);
            drop(in_flight);
            if received.is_ok() {
                counters.succeeded.add(1);
                counters.times.observe(started.elapsed(), 1);
            } else {
                counters.failed.add(1);
                native.discard_partial_later();
            }
            running.state.replace(match received {
                Ok(bytes) => OfferResponse::Received { bytes },
                Err(FetchError::Unsuitable(reason) | FetchError::Unreachable(reason)) => {
                    OfferResponse::Declined(reason)
                }
                Err(error) => OfferResponse::Failed(error.to_string()),
            });
            native.installer.end_receiving();
        });
        Some(transfer)
    }

    /// Fetches and installs the offered snapshot. Returns the bytes received.
    async fn receive(
        &self,
        transport: &Transport,
        message: Message,
        offer: &Offer,
        transfer: &OfferedTransfer,
    ) -> Result<u64, FetchError> {
        let (leader, _, index_min) = transfer.key;
        // The member may have installed the snapshot, and restarted before it responded.
        let report = self
            .query(0)
            .await
            .map_err(|error| FetchError::Unavailable(error.to_string()))?;
        if report.applied_index >= index_min {
            return Ok(0);
        }
        tracing::info!(
            "remote-snapshot-sender-id" = format!("{leader:x}"),
            "incoming-snapshot-index" = index_min,
            "receiving database snapshot"
        );
        let requirements = SnapshotRequirements {
            member_id: message.to,
            index_min,
            compression: self.installer.compression,
        };
        let started = Instant::now();
        let logged_at = Cell::new(Instant::now());
        let report = |progress: TransferProgress| {
            transfer.state.replace(OfferResponse::Running(progress));
            progress.publish(&self.counters.of(leader).snapshots_received);
            if logged_at.get().elapsed() >= PROGRESS_LOG_INTERVAL {
                logged_at.set(Instant::now());
                progress.log(leader);
            }
        };
        let source = offer.sources.iter().find(|source| source.id == leader);
        let source = source.ok_or_else(|| FetchError::Unsuitable("the leader is not a source".to_string()))?;
        let gives_up = || self.installer.is_contended.get();
        let fetched = fetch::fetch(
            transport,
            &self.installer.directory,
            source,
            requirements,
            &report,
            &gives_up,
        )
        .await?;
        let position = fetched.position;
        let bytes = fetched.bytes;
        tracing::info!(index = position.index, bytes, took = ?started.elapsed(), "fetched a native snapshot");
        let message = Box::new(message);
        let installed = (self
            .installer
            .install(TransportEvent::Snapshot(ReceivedSnapshot { message, position })))
        .await;
        installed
            .map(|()| bytes)
            .map_err(|error| FetchError::Unavailable(error.to_string()))
    }

    /// Starts or continues to fetch the snapshot that the leader offers. Returns the outcome, or after `OFFER_WAIT` the
    /// progress.
    pub(super) async fn offered(
        self: &Rc<Self>,
        transport: Transport,
        message: Message,
        offer: Offer,
    ) -> OfferResponse {
        let Some(transfer) = self.transfer_of(transport, message, offer) else {
            return OfferResponse::Failed(ReceiveError::Busy.to_string());
        };
        let deadline = Instant::now() + OFFER_WAIT;
        while matches!(*transfer.state.borrow(), OfferResponse::Running(_)) && Instant::now() < deadline {
            serve::sleep(SNAPSHOT_ACCEPT_POLL_INTERVAL).await;
        }
        let response = transfer.state.borrow().clone();
        if matches!(response, OfferResponse::Declined(_) | OfferResponse::Failed(_)) {
            // The next offer is a new attempt, even if it is of the same checkpoint.
            (self.transfer.borrow_mut()).take_if(|newest| Rc::ptr_eq(newest, &transfer));
        }
        response
    }

    /// Opens a page stream for the member `receiver`, which gets the text of an error.
    pub(super) async fn requested(
        &self,
        receiver: u64,
        request: FetchRequest,
    ) -> Result<(PageStreamHead, PageStreamSender), SourceError> {
        let checkpoint = match self.pins.pinned(receiver, request.index_min) {
            Some(pinned) => pinned,
            None => self.checkpoint(request.index_min).await?,
        };
        let opened = self.pins.open(receiver, checkpoint, request).await;
        self.counters.snapshot_pins.set(self.pins.count() as u64);
        Ok(opened?)
    }
}
