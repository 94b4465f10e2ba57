//! The state that the tasks of a backup process share.

use super::Options;
use super::claim::Claim;
use super::clock::Clock;
use super::cluster::{Cluster, Member};
use super::failure_log::FailureLog;
use super::metrics::Metrics;
use crate::catalog::BackupTimeline;
use crate::format::name::{self, FullBackupName};
use crate::format::{BackupPosition, FullBackupMetadata, TimelineOrigin};
use crate::limits::{INSPECTION_INTERVAL_MAX, QUEUE_BYTES, QUEUE_SEGMENTS, TARGET_RETRY_DELAY};
use crate::safeguard::Safeguard;
use crate::{BackupTarget, Error, Result};
use bytes::Bytes;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{info, warn};

/// The state of a backup process that is kept when it starts a new backup timeline.
pub(crate) struct BackupContext {
    cluster: Box<dyn Cluster>,
    pub target: BackupTarget,
    pub clock: Clock,
    pub options: Options,
    pub metrics: Arc<Metrics>,
    pub claim: Claim,
    /// Before this instant, retention has nothing to remove.
    pub next_retention: Cell<Instant>,
    /// The index of the endpoint that the backup is watching.
    pub endpoint: Cell<usize>,
    /// The other clusters whose timelines retention has reported as kept.
    pub kept_clusters: RefCell<BTreeSet<u64>>,
}

pub(crate) struct BackupUploadSession<'a> {
    pub context: &'a BackupContext,
    pub timeline: String,
    /// Why the previous timeline ended, if this one is new.
    reason: Option<String>,
    state: RefCell<BackupUploadState>,
    changed: Notify,
}

#[derive(Default)]
pub(crate) struct BackupUploadState {
    /// The paths and contents of the backup segments that wait to be uploaded.
    pub queue: VecDeque<(String, Bytes)>,
    pub queued_bytes: usize,
    /// Where the segments queued for upload end. `None` until a new backup timeline first connects to the cluster.
    pub sealed: Option<SealedPosition>,
    /// The end of the backed-up history, as last recorded in the backup storage.
    pub stored: Option<SealedPosition>,
    /// The counts of the heads that this session may have stored, and has not removed.
    pub heads: Range<u64>,
    /// Identifies the time during which one checked member has been followed, within one clock period. `None` while no
    /// member is followed.
    pub link: Option<u64>,
    links: u64,
    pub newest_full: Option<FullBackupName>,
    /// The metadata of the newest snapshot of this timeline, which may not be stored yet.
    pub newest_snapshot: Option<FullBackupMetadata>,
    /// The newest full backup, if the segments after it reach the latest backed-up revision.
    pub base: Option<BaseFullBackup>,
    pub has_damaged_segment: bool,
    /// Whether the backup target has lost objects, so that it must be listed again.
    pub needs_inspection: bool,
    /// A full backup is waiting for a sealed position that is synced at this instant.
    pub wanted_sync: Option<Instant>,
    pub is_closed: bool,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct SealedPosition {
    pub position: BackupPosition,
    /// The instant of `position.synced`, if this process set that.
    pub synced_at: Option<Instant>,
}

#[derive(Clone)]
pub(crate) struct BaseFullBackup {
    pub name: FullBackupName,
    pub metadata: FullBackupMetadata,
    /// When its snapshot was taken, if that is known.
    pub taken: Option<Instant>,
}

impl SealedPosition {
    /// Whether every revision that was committed before `instant` is included.
    pub(super) fn is_synced_at(&self, instant: Instant) -> bool {
        self.synced_at >= Some(instant)
    }
}

impl BaseFullBackup {
    pub(super) fn has_users_of(&self, position: &BackupPosition) -> bool {
        self.metadata.auth_changes >= position.auth_changes
    }
}

impl BackupContext {
    pub(crate) fn new(
        cluster: Box<dyn Cluster>,
        target: BackupTarget,
        clock: Clock,
        options: Options,
        metrics: Arc<Metrics>,
    ) -> BackupContext {
        BackupContext {
            cluster,
            target,
            clock,
            options,
            metrics,
            claim: Claim::default(),
            next_retention: Cell::new(Instant::now()),
            endpoint: Cell::new(0),
            kept_clusters: RefCell::default(),
        }
    }

    /// Continues from the highest runtime and the last proof that the target has recorded.
    pub(super) fn resume_runtime(&self, timelines: &[BackupTimeline]) {
        for head in timelines.iter().filter_map(|timeline| timeline.head.as_ref()) {
            self.clock.resume_runtime(head.position.runtime);
            head.proof
                .into_iter()
                .for_each(|proof| self.metrics.set_last_proof(proof));
        }
    }

    /// The time between two listings of the newest objects.
    pub(super) fn inspection_interval(&self) -> Duration {
        let interval = self.options.retention.map(|retention| retention / 10);
        interval.unwrap_or(Duration::MAX).min(INSPECTION_INTERVAL_MAX)
    }

    /// Opens a separate connection to the member that the backup is watching.
    pub(super) fn connect(&self) -> Result<Box<dyn Member>> {
        self.cluster.connect(self.endpoint.get())
    }

    /// Retries `operation` for as long as the backup target fails.
    pub(super) async fn retry<T>(&self, operation: impl AsyncFn() -> Result<T>) -> Result<T> {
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
                    if failures.has_logged() && result.is_ok() {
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
    pub(super) fn new(context: &'a BackupContext, timeline: String, reason: Option<String>) -> BackupUploadSession<'a> {
        let first_head = context.claim.head_count() + 1;
        let state = BackupUploadState {
            heads: first_head..first_head,
            ..Default::default()
        };
        BackupUploadSession {
            context,
            timeline,
            reason,
            state: state.into(),
            changed: Notify::new(),
        }
    }

    /// The session of a target's first timeline.
    pub(super) fn first(context: &'a BackupContext) -> BackupUploadSession<'a> {
        BackupUploadSession::new(context, name::new_timeline(1), None)
    }

    /// The session of a new timeline, after `previous` has ended for `reason`.
    pub(super) fn after(context: &'a BackupContext, previous: &str, reason: String) -> BackupUploadSession<'a> {
        let number = name::timeline_number(previous).unwrap_or(0).saturating_add(1);
        context.metrics.set_last_break(Some(Instant::now()));
        BackupUploadSession::new(context, name::new_timeline(number), Some(reason))
    }

    /// The origin of this timeline, if it starts now.
    pub(super) fn origin(&self) -> Option<TimelineOrigin> {
        let runtime = self.context.clock.runtime();
        self.reason.clone().map(|reason| TimelineOrigin { reason, runtime })
    }

    pub(super) fn open_link(&self) {
        self.update(|state| {
            state.links += 1;
            state.link = Some(state.links);
        });
    }

    /// Replaces the link, if there is one.
    pub(super) fn renew_link(&self) {
        if self.state().link.is_some() {
            self.open_link();
        }
    }

    pub(super) fn set_base(&self, base: Option<BaseFullBackup>) {
        if let Some(base) = &base {
            self.context.metrics.set_newest_full(base.taken);
            self.state().newest_full = Some(base.name);
        }
        self.update(|state| state.base = base);
    }

    /// Borrows the state that the backup's tasks share, for changes that need not wake any of them.
    pub(super) fn state(&self) -> RefMut<'_, BackupUploadState> {
        self.state.borrow_mut()
    }

    /// Changes the upload state, publishes it as metrics, and wakes the backup tasks that wait for a change.
    pub(super) fn update(&self, change: impl FnOnce(&mut BackupUploadState)) {
        let (mut state, metrics) = (self.state(), &self.context.metrics);
        change(&mut state);
        metrics.queued_bytes.set(state.queued_bytes as i64);
        let has_written = state.stored.as_ref().is_some_and(|stored| stored.synced_at.is_some());
        metrics.is_read_back.set((has_written && state.base.is_some()).into());
        if let (Some(base), Some(stored)) = (&state.base, &state.stored)
            && let Some(synced_at) = stored.synced_at
            && (base.has_users_of(&stored.position) || !Safeguard::WholeAge.is_enabled())
        {
            metrics.advance_restorable(synced_at, stored.position.polled);
        }
        self.changed.notify_waiters();
    }

    pub(super) async fn wait_until(&self, condition: impl Fn(&BackupUploadState) -> bool) {
        while !condition(&self.state.borrow()) {
            self.changed.notified().await;
        }
    }

    /// Lets the uploader exit once all queued segments are stored.
    pub(super) fn close(&self) {
        self.update(|state| state.is_closed = true);
    }
}

impl BackupUploadState {
    pub(super) fn is_queue_full(&self) -> bool {
        self.queued_bytes >= QUEUE_BYTES || self.queue.len() >= QUEUE_SEGMENTS
    }
}
