//! The state that the tasks of a backup process share.

use super::Options;
use super::metrics::Metrics;
use crate::format::name::{self, FullBackupName};
use crate::format::object::{BackupFileEncoder, BackupFileReader};
use crate::format::{BackedUpAuthStatus, BackupPosition};
use crate::limits::{FAILURE_LOG_INTERVAL, INSPECTION_INTERVAL_MAX, QUEUE_BYTES, QUEUE_SEGMENTS, TARGET_RETRY_DELAY};
use crate::{BackupLocation, Error, Result, Timestamp};
use bytes::Bytes;
use ringd_client::Client;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tracing::{info, warn};

/// The state of a backup process that is kept when it starts a new backup timeline.
pub struct BackupProcessState {
    pub client: Client,
    pub target: BackupLocation,
    pub options: Options,
    pub metrics: Arc<Metrics>,
    /// Identifies this process in the `writer` object, which names the only process that may write to the backup.
    writer_id: String,
    /// Whether this process has registered itself as the backup's only writer.
    pub has_claimed: Cell<bool>,
    /// The index of the endpoint that the backup is watching.
    pub endpoint: Cell<usize>,
    latest_time: Cell<Timestamp>,
}

pub struct BackupUploadSession<'a> {
    pub context: &'a BackupProcessState,
    pub timeline: String,
    state: RefCell<BackupUploadState>,
    changed: Notify,
}

#[derive(Default)]
pub struct BackupUploadState {
    /// The paths and contents of the backup segments that wait to be uploaded.
    pub queue: VecDeque<(String, Bytes)>,
    pub queued_bytes: usize,
    /// Where the segments queued for upload end. `None` until a new backup timeline first connects to the cluster.
    pub sealed: Option<BackupPosition>,
    /// The end of the backed-up history, as last recorded in the backup storage.
    pub stored: Option<BackupPosition>,
    /// The cluster's auth status. `None` unless the backup is watching a member whose history continues the backup.
    pub auth: Option<BackedUpAuthStatus>,
    pub newest_full: Option<FullBackupName>,
    /// Whether a stored full backup and the segments after it reach the latest backed-up revision.
    pub is_restorable: bool,
    pub has_damaged_segment: bool,
    /// Whether the backup target has lost objects, so that it must be listed again.
    pub needs_inspection: bool,
    /// Whether a full backup is waiting for the backup segment being filled to be queued for upload.
    pub wants_flush: bool,
    pub is_closed: bool,
}

/// Limits how often a failure that is retried is logged.
#[derive(Default)]
pub struct FailureLog {
    logged_at: Option<Instant>,
}

impl FailureLog {
    /// Whether to log a failure now.
    pub fn is_due(&mut self) -> bool {
        let is_due = self.logged_at.is_none_or(|time| time.elapsed() >= FAILURE_LOG_INTERVAL);
        if is_due {
            self.logged_at = Some(Instant::now());
        }
        is_due
    }
}

impl BackupProcessState {
    pub fn new(client: Client, target: BackupLocation, options: Options, metrics: Arc<Metrics>) -> BackupProcessState {
        BackupProcessState {
            client,
            target,
            options,
            metrics,
            writer_id: format!("{:032x}", rand::random::<u128>()),
            has_claimed: Cell::new(false),
            endpoint: Cell::new(0),
            latest_time: Cell::default(),
        }
    }

    /// The wall-clock time, but never less than at the previous call, so that times are in the order of revisions.
    pub fn now(&self) -> Timestamp {
        self.latest_time.set(self.latest_time.get().max(Timestamp::now()));
        self.latest_time.get()
    }

    /// The time between two listings of the backup target.
    pub fn inspection_interval(&self) -> Duration {
        let interval = self.options.retention.map(|retention| retention / 10);
        interval.unwrap_or(Duration::MAX).min(INSPECTION_INTERVAL_MAX)
    }

    /// Opens a separate connection to the member that the backup is watching.
    pub fn connect(&self) -> Result<Client> {
        let endpoints = self.client.endpoints();
        let endpoint = &endpoints[self.endpoint.get() % endpoints.len()];
        Ok(self.client.with_endpoint(endpoint)?.with_require_leader(true))
    }

    /// Makes this process the backup target's writer. The newest process wins, so a restart never waits for a timeout.
    pub async fn claim_target(&self) -> Result<()> {
        // Read first, only to fail if the existing backup has a newer format version.
        self.read_writer().await?;
        self.target.prepare().await?;
        self.write_writer().await.map(|()| self.has_claimed.set(true))
    }

    /// Fails if another backup process has taken over. Returns false if the `writer` object, which names the backup's
    /// only writer, was lost and has been rewritten.
    ///
    /// A write that is in flight during a takeover is harmless: segments are immutable, and may overlap.
    pub async fn check_claim(&self) -> Result<bool> {
        match self.read_writer().await? {
            Some(id) if id == self.writer_id => Ok(true),
            Some(_) => Err(Error::Superseded(self.target.url().to_string())),
            None => self.write_writer().await.map(|()| false),
        }
    }

    async fn read_writer(&self) -> Result<Option<String>> {
        match BackupFileReader::read_mutable(&self.target, name::WRITER).await {
            Err(Error::Damaged { .. }) => Ok(None),
            result => result,
        }
    }

    async fn write_writer(&self) -> Result<()> {
        let object = BackupFileEncoder::new(name::WRITER, false, &self.writer_id).finish();
        self.target.write(name::WRITER, object).await
    }

    /// Retries `operation` for as long as the backup target fails.
    pub async fn retry<T>(&self, operation: impl AsyncFn() -> Result<T>) -> Result<T> {
        let mut failures = FailureLog::default();
        loop {
            match operation().await {
                Err(error @ Error::Target { .. }) => {
                    if failures.is_due() {
                        warn!(%error, "the backup target failed; retrying until it works");
                    }
                    self.metrics.target_up.set(0);
                    self.metrics.target_errors.add(1);
                    tokio::time::sleep(TARGET_RETRY_DELAY).await;
                }
                result => {
                    if failures.logged_at.is_some() && result.is_ok() {
                        info!("the backup target works again");
                    }
                    self.metrics.target_up.set(result.is_ok().into());
                    return result;
                }
            }
        }
    }
}

impl<'a> BackupUploadSession<'a> {
    pub fn new(
        context: &'a BackupProcessState,
        timeline: String,
        position: Option<BackupPosition>,
    ) -> BackupUploadSession<'a> {
        let synced = position.as_ref().map(|position| position.synced);
        context.latest_time.set(context.now().max(synced.unwrap_or_default()));
        let state = BackupUploadState {
            sealed: position,
            ..Default::default()
        };
        BackupUploadSession {
            context,
            timeline,
            state: RefCell::new(state),
            changed: Notify::new(),
        }
    }

    /// Borrows the state that the backup's tasks share, for changes that need not wake any of them.
    pub fn state(&self) -> RefMut<'_, BackupUploadState> {
        self.state.borrow_mut()
    }

    /// Changes the upload state, publishes it as metrics, and wakes the backup tasks that wait for a change.
    pub fn update(&self, change: impl FnOnce(&mut BackupUploadState)) {
        let (mut state, metrics) = (self.state(), &self.context.metrics);
        change(&mut state);
        metrics.queued_bytes.set(state.queued_bytes as i64);
        if let (true, Some(stored), Some(full)) = (state.is_restorable, &state.stored, state.newest_full) {
            metrics.restorable_time.set(stored.synced.0);
            metrics.restorable_revision.set(stored.revision);
            metrics.full_time.set(full.time.0);
        }
        self.changed.notify_waiters();
    }

    pub async fn wait_until(&self, condition: impl Fn(&BackupUploadState) -> bool) {
        while !condition(&self.state.borrow()) {
            self.changed.notified().await;
        }
    }

    /// Lets the uploader exit once all queued segments are stored.
    pub fn close(&self) {
        self.update(|state| state.is_closed = true);
    }
}

impl BackupUploadState {
    pub fn is_queue_full(&self) -> bool {
        self.queued_bytes >= QUEUE_BYTES || self.queue.len() >= QUEUE_SEGMENTS
    }
}
