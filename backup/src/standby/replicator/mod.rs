//! Follows one member of the source at a time, and queues its changes for the destination.

mod events;
mod polls;
mod rules;
mod start;

use super::clusters::{Clusters, RoleStatus, change, check_new_standby, explain_destination, identify, is_denied};
use super::fence_id::{StandbyIdentity, names_cluster};
use super::leases::LeaseTracker;
use super::metrics::ReplicationMetrics;
use super::outbox::Outbox;
use super::sender::Sender;
use crate::limits::{CALL_TIMEOUT, POLL_INTERVAL, RECONNECT_DELAY, SOURCE_DENIALS_MAX, STANDBY_BATCH_BYTES_MIN};
use crate::run::cluster::Member;
use crate::run::connection::Connection;
use crate::run::failure_log::FailureLog;
use crate::run::journal::Interruption;
use crate::run::progress::logged;
use crate::run::reader::closed;
use crate::{Error, Result};
use bytes::Bytes;
use ringd_client::proto::WatchCreateRequest;
use ringd_client::proto::admin::standby_change_request::Action;
use ringd_client::proto::admin::{ReplicatedChanges, StandbyChangeRequest, StandbySource};
use ringd_state_machine::state::standby::ClusterIdPrefix;
use ringd_state_machine::state::standby::normalize_prefixes;
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::{info, warn};

/// The condition on which a process takes the destination's epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Takeover {
    /// A new replicator displaces any process, and makes the destination a standby if it is not one.
    Start,
    /// A spare replicator displaces only the holder of this epoch. A destination that was opened stays open.
    Spare { epoch: u64 },
    /// A switchover displaces any process, and gives the standby its next fence ID.
    Switchover,
}

/// The holder of one epoch of the destination.
pub(crate) struct Replicator<'a, C> {
    clusters: &'a Clusters<C>,
    source_id: u64,
    pub identity: StandbyIdentity,
    pub epoch: u64,
    pub outbox: Outbox,
    /// The destination when the epoch began.
    initial: StandbySource,
    is_copying: Cell<bool>,
    copy_compact_revision: Cell<i64>,
    leases: RefCell<LeaseTracker>,
    rules: RefCell<rules::RulesTracker>,
    /// The numbers of the last round of polls that has begun, that has been queued, and that is waited for.
    begun_round: Cell<u64>,
    queued_round: Cell<u64>,
    wanted_round: Cell<u64>,
    round_wanted: Notify,
}

impl<'a, C: Connection> Replicator<'a, C> {
    /// Takes the destination's epoch, which displaces any other replicator.
    pub(super) async fn attach(
        clusters: &'a Clusters<C>,
        prefixes: &[Bytes],
        takeover: Takeover,
        metrics: Arc<ReplicationMetrics>,
    ) -> Result<Self> {
        let prefixes = normalize_prefixes(prefixes).map_err(|error| Error::Config(error.to_string()))?;
        let (source_id, _) = identify(&clusters.source).await?;
        let read = async || {
            RoleStatus::read(&clusters.destination)
                .await
                .map_err(explain_destination)
        };
        let before = read().await?;
        let followed_id = match &before.state.source {
            None if takeover == Takeover::Start => {
                check_new_standby(clusters, &before, &prefixes).await?;
                // A fenced cluster follows only the ID that its fence names.
                before
                    .whole_fence_for(source_id)
                    .map_or(source_id, |fence| fence.destination_id)
            }
            None if takeover == Takeover::Switchover => {
                return Err(Error::Refused("another process has opened the destination".to_string()));
            }
            None => return Err(Error::Displaced),
            Some(source) if names_cluster(source.cluster_id, source_id) => source.cluster_id,
            Some(source) => {
                let followed = ClusterIdPrefix::of(source.cluster_id);
                let reason = format!("the source's cluster ID is {source_id:x}, not {followed}");
                return Err(Error::Diverged(reason));
            }
        };
        if before.max_batch_bytes < STANDBY_BATCH_BYTES_MIN {
            return Err(Error::Refused(
                "the destination's --max-request-bytes is too small".to_string(),
            ));
        }
        let mut identity = before.identity();
        match takeover {
            Takeover::Spare { epoch } if epoch != before.state.epoch => return Err(Error::Displaced),
            Takeover::Switchover => identity.fence_id = identity.next_fence_id(),
            Takeover::Start | Takeover::Spare { .. } => {}
        }
        let follow = StandbyChangeRequest {
            action: Action::Follow.into(),
            epoch: before.state.epoch,
            cluster_id: followed_id,
            fence_id: identity.fence_id,
            prefixes,
            ..Default::default()
        };
        let epoch = change(&clusters.destination, follow).await?.epoch;
        let state = read().await?.state;
        let initial = state.source.filter(|_| state.epoch == epoch).ok_or(Error::Displaced)?;
        Ok(Replicator {
            clusters,
            source_id,
            identity,
            epoch,
            outbox: Outbox::new(&initial, before.max_batch_bytes, metrics),
            is_copying: initial.is_copying.into(),
            copy_compact_revision: initial.copy_compact_revision.into(),
            initial,
            leases: RefCell::default(),
            rules: RefCell::default(),
            begun_round: Cell::new(0),
            queued_round: Cell::new(0),
            wanted_round: Cell::new(0),
            round_wanted: Notify::new(),
        })
    }

    /// Replicates until a failure that retrying cannot cure, or until another process takes over.
    pub(super) async fn run(&self) -> Error {
        tokio::select! {
            biased;
            error = Sender::new(&self.outbox, self.epoch).run(&self.clusters.destination) => error,
            error = self.follow() => error,
        }
    }

    /// While [`Self::run`] runs: waits until the destination has all that the source has now, leases and users too.
    pub(super) async fn sync(&self) {
        let round = self.begun_round.get() + 1;
        self.wanted_round.set(round);
        self.round_wanted.notify_waiters();
        self.outbox.wait_until(|_| self.queued_round.get() >= round).await;
        self.outbox.flush().await;
    }

    /// Whether the destination has a lease once it has applied the outbox.
    pub(super) fn has_leases(&self) -> bool {
        !self.leases.borrow().ids().is_empty()
    }

    async fn follow(&self) -> Error {
        let (metrics, mut failures) = (&self.outbox.metrics, FailureLog::default());
        let mut denials = 0;
        for endpoint in self.clusters.source.endpoints().iter().cycle() {
            let Err(interruption) = self.follow_member(endpoint).await;
            denials = match &interruption {
                Interruption::Failed(Error::Client(error)) if is_denied(error) => denials + 1,
                _ => 0,
            };
            metrics.following.set(0);
            metrics.source_errors.add(1);
            match interruption {
                Interruption::Diverged(reason) => return Error::Diverged(reason),
                Interruption::Failed(error @ Error::Diverged(_)) => return error,
                // The standby would keep users that the source no longer has, unnoticed.
                Interruption::Failed(error) if denials == SOURCE_DENIALS_MAX => {
                    return Error::Refused(format!(
                        "the source refuses the credentials ({error}); replication needs a user with the root role"
                    ));
                }
                Interruption::Failed(error) if failures.is_due() => {
                    warn!(%error, endpoint, "failed to follow the source; trying its endpoints in turn");
                }
                Interruption::Failed(_) => {}
            }
            // Without a batch, this process would not notice that it is displaced, or that the destination is open.
            if let Ok(status) = RoleStatus::read(&self.clusters.destination).await
                && status.state.epoch != self.epoch
            {
                return Error::Displaced;
            }
            sleep(RECONNECT_DELAY).await;
        }
        Error::Config("the source has no endpoint".to_string())
    }

    async fn follow_member(&self, endpoint: &str) -> Result<Infallible, Interruption> {
        let client = self.clusters.source.with_endpoint(endpoint)?;
        let client = client.with_require_leader(true).with_timeout(CALL_TIMEOUT);
        let member = client.to_member(&self.clusters.spool_directory);
        // A watch reports refused credentials only as a text.
        identify(&client).await?;
        // As in the backup, this idle watch shows that every response comes from the process that was checked.
        let mut idle = member.watch(WatchCreateRequest::key([0])).await?;
        let follow = async {
            let snapshot = tokio::select! {
                biased;
                error = closed(&mut *idle) => return Err(error.into()),
                result = self.prepare(&member) => result?,
            };
            self.copy_rules(&client).await?;
            let is_copy = snapshot.is_some();
            let report = async {
                if is_copy {
                    self.report_queued_copy().await;
                }
                std::future::pending().await
            };
            // A copy needs the member no more, and might not be resumable if it were interrupted.
            if let Some(database) = snapshot {
                logged("copying the snapshot to the destination", async |progress| {
                    self.copy(database, progress).await
                })
                .await?;
            }
            info!(
                endpoint,
                revision = self.revision(),
                "replicating changes from a member"
            );
            self.outbox.metrics.following.set(1);
            tokio::select! {
                biased;
                error = closed(&mut *idle) => Err(error.into()),
                never = report => never,
                result = self.measure_lag(&member) => result,
                result = self.poll_repeatedly(&member, &client) => result,
                result = self.receive(&member) => result,
            }
        };
        tokio::select! {
            biased;
            result = self.send_heartbeats() => result,
            result = follow => result,
        }
    }

    /// The revision of the last change that is queued.
    fn revision(&self) -> i64 {
        self.outbox.state().revision
    }

    /// Shows a spare replicator that this one is alive and connected to the source.
    async fn send_heartbeats(&self) -> Result<Infallible, Interruption> {
        loop {
            sleep(POLL_INTERVAL).await;
            self.outbox.push(&ReplicatedChanges::default())?;
            self.outbox.flush().await;
        }
    }
}
