//! Follows one member of the source at a time, and queues its changes for the destination.

use super::clusters::{Clusters, RoleStatus, change, explain_destination, is_denied};
use super::copy::{SnapshotHistory, SnapshotMetadata};
use super::leases::LeaseTracker;
use super::metrics::ReplicationMetrics;
use super::outbox::Outbox;
use super::sender::Sender;
use crate::format::{BackedUpAuthStatus, BackupPosition};
use crate::limits::{
    CALL_TIMEOUT, LEASE_LOOKUPS_REMOTE, OUTBOX_BYTES, POLL_INTERVAL, RECONNECT_DELAY, SOURCE_DENIALS_MAX,
    STALL_TIMEOUT, STANDBY_BATCH_BYTES_MIN, STANDBY_CALL_TIMEOUT, STANDBY_POLL_INTERVAL,
};
use crate::run::backlog::Backlog;
use crate::run::cluster::{Database, Member};
use crate::run::grpc::GrpcConnection;
use crate::run::journal::{Change, Interruption, check_poll};
use crate::run::proof::{check_history, compare_keys};
use crate::run::reader::{RevisionReader, closed, poll};
use crate::run::session::FailureLog;
use crate::{Error, Result};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringd::state::standby::{covers, normalize_prefixes};
use ringd_client::proto::admin::standby_change_request::Action;
use ringd_client::proto::admin::{
    AccountsExportRequest, ReplicatedChanges, ReplicatedRecord, StandbyChangeRequest, StandbySource,
};
use ringd_client::proto::{AuthStatusRequest, LeaseLeasesRequest, RangeRequest, WatchCreateRequest};
use ringd_client::{Client, Code, Reason};
use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{info, warn};

/// The holder of one epoch of the destination.
pub struct Replicator<'a> {
    clusters: &'a Clusters,
    pub epoch: u64,
    pub outbox: Outbox,
    /// The destination when the epoch began.
    initial: StandbySource,
    is_copying: Cell<bool>,
    copy_compact_revision: Cell<i64>,
    leases: RefCell<LeaseTracker>,
    /// The numbers of the last round of polls that has begun, that has been queued, and that is waited for.
    begun_round: Cell<u64>,
    queued_round: Cell<u64>,
    wanted_round: Cell<u64>,
    round_wanted: Notify,
}

/// The cluster ID and the revision of a cluster of ringd or etcd.
pub async fn identify(client: &Client) -> Result<(u64, i64)> {
    let header = client
        .with_timeout(STANDBY_CALL_TIMEOUT)
        .get(RangeRequest::key([0]))
        .await?
        .header;
    Ok(header
        .map(|header| (header.cluster_id, header.revision))
        .unwrap_or_default())
}

/// Fails if making `destination` the standby of the source would harm either.
async fn check_new_standby(clusters: &Clusters, destination: &RoleStatus) -> Result<()> {
    let (source_id, source_revision) = identify(&clusters.source).await?;
    let refuse = |reason: &str| Err(Error::Refused(reason.to_string()));
    if source_id == destination.cluster_id {
        return refuse(
            "the source and the destination have the same cluster ID; if they are two clusters, start the destination \
             with another --initial-cluster-token",
        );
    }
    let source = RoleStatus::read_if_supported(&clusters.source).await?;
    let followed = source.and_then(|source| source.state.source);
    if followed.is_some_and(|followed| followed.cluster_id == destination.cluster_id) {
        return refuse("the source is the standby of the destination; finish or undo the switchover first");
    }
    if destination.fence_for(source_id).is_some() && source_revision < destination.revision {
        return refuse(
            "the source has lost revisions that the destination has; to use the destination again, promote it",
        );
    }
    let is_protected = async |client: &Client| {
        let status = client
            .with_timeout(STANDBY_CALL_TIMEOUT)
            .call(AuthStatusRequest {})
            .await?;
        Ok::<_, Error>(status.enabled)
    };
    let is_empty = destination.state.epoch == 0;
    if is_empty && is_protected(&clusters.destination).await? && !is_protected(&clusters.source).await? {
        return refuse(
            "the destination has authentication enabled and the source does not, so copying the users would disable \
             it; enable it in the source, or disable it in the destination",
        );
    }
    Ok(())
}

impl<'a> Replicator<'a> {
    /// Displaces any other replicator. With `may_begin`, first makes the destination a standby if it is not one.
    pub async fn attach(
        clusters: &'a Clusters,
        prefixes: &[Bytes],
        may_begin: bool,
        metrics: Arc<ReplicationMetrics>,
    ) -> Result<Replicator<'a>> {
        let prefixes = normalize_prefixes(prefixes).map_err(|error| Error::Config(error.to_string()))?;
        let (source_id, _) = identify(&clusters.source).await?;
        let read = async || {
            RoleStatus::read(&clusters.destination)
                .await
                .map_err(explain_destination)
        };
        let before = read().await?;
        match &before.state.source {
            None if may_begin => check_new_standby(clusters, &before).await?,
            None => return Err(Error::Displaced),
            Some(source) if source.cluster_id != source_id => {
                let old = source.cluster_id;
                return Err(Error::Diverged(format!(
                    "the source's cluster ID is {source_id:x}, not {old:x}"
                )));
            }
            Some(_) => {}
        }
        if before.max_batch_bytes < STANDBY_BATCH_BYTES_MIN {
            return Err(Error::Refused(
                "the destination's --max-request-bytes is too small".to_string(),
            ));
        }
        let follow = StandbyChangeRequest {
            action: Action::Follow.into(),
            epoch: before.state.epoch,
            cluster_id: source_id,
            prefixes,
            ..Default::default()
        };
        let epoch = change(&clusters.destination, follow).await?.epoch;
        let state = read().await?.state;
        let initial = state.source.filter(|_| state.epoch == epoch).ok_or(Error::Displaced)?;
        Ok(Replicator {
            clusters,
            epoch,
            outbox: Outbox::new(&initial, before.max_batch_bytes, metrics),
            is_copying: initial.is_copying.into(),
            copy_compact_revision: initial.copy_compact_revision.into(),
            initial,
            leases: RefCell::default(),
            begun_round: Cell::new(0),
            queued_round: Cell::new(0),
            wanted_round: Cell::new(0),
            round_wanted: Notify::new(),
        })
    }

    /// Replicates until a failure that retrying cannot cure, or until another process takes over.
    pub async fn run(&self) -> Error {
        tokio::select! {
            biased;
            error = Sender::new(&self.outbox, self.epoch).run(&self.clusters.destination) => error,
            error = self.follow() => error,
        }
    }

    /// While [`Self::run`] runs: waits until the destination has all that the source has now, leases and users too.
    pub async fn sync(&self) {
        let round = self.begun_round.get() + 1;
        self.wanted_round.set(round);
        self.round_wanted.notify_waiters();
        self.outbox.wait_until(|_| self.queued_round.get() >= round).await;
        self.outbox.flush().await;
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
                        "the source refuses the credentials ({error}); replication needs a user with the root role, \
                         and until it resumes the standby keeps its present users"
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
        let member = GrpcConnection::new(client.clone(), self.clusters.spool_directory.clone());
        // A watch reports refused credentials only as a text.
        identify(&client).await?;
        // As in the backup, this idle watch shows that every response comes from the process that gave the proof.
        let mut idle = member.watch(WatchCreateRequest::key([0])).await?;
        let follow = async {
            let snapshot = tokio::select! {
                biased;
                error = closed(&mut *idle) => return Err(error.into()),
                result = self.prepare(&member) => result?,
            };
            // A copy needs the member no more, and might not be resumable if it were interrupted.
            if let Some(database) = snapshot {
                self.copy(database).await?;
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

    /// Returns a snapshot if the initial copy is incomplete. Otherwise proves that the member has the history that the
    /// destination ends with.
    async fn prepare(&self, member: &dyn Member) -> Result<Option<Arc<dyn Database>>, Interruption> {
        self.outbox.flush().await;
        let destination = self.clusters.destination.with_timeout(STANDBY_CALL_TIMEOUT);
        // The list of leases and the keys are local reads, so they must come from a member that is known to be current.
        let destination = current_member(&destination).await?;
        let listed = destination.call(LeaseLeasesRequest {}).await?.leases;
        listed.iter().for_each(|lease| self.leases.borrow_mut().note(lease.id));
        let first = poll(member, 0).await?;
        let position = BackupPosition {
            cluster_id: self.initial.cluster_id,
            revision: self.revision(),
            ..Default::default()
        };
        if self.is_copying.get() {
            check_poll(&position, &first)?;
            info!(revision = position.revision, "copying a snapshot of the source");
            return Ok(Some(member.snapshot().await?.await?));
        }
        check_history(&position, &first)?;
        let standby = GrpcConnection::new(destination, self.clusters.spool_directory.clone());
        let backlog = Backlog::after(position.revision);
        let compared = compare_keys(member, &standby, &backlog, &self.initial.prefixes);
        backlog.collect_during(member, compared).await?;
        // A compaction may have removed these revisions from the source by now.
        (backlog.into_revisions()).try_for_each(|(revision, changes)| self.push_revision(revision, changes))?;
        Ok(None)
    }

    async fn copy(&self, database: Arc<dyn Database>) -> Result<(), Interruption> {
        let (reached, prefixes) = (self.revision(), &self.initial.prefixes);
        let metadata = SnapshotMetadata::read(&database).await?;
        let (compact_revision, began_with) = (metadata.compact_revision, self.copy_compact_revision.get());
        if compact_revision < began_with {
            return Err(Error::Cluster("the member's snapshot lacks a compaction".to_string()).into());
        }
        let open = || SnapshotHistory::open(database.clone(), compact_revision, prefixes.clone());
        if reached > 1 {
            let digest = self.outbox.state().digest;
            if compact_revision > began_with || open().await?.digest_through(reached).await? != digest {
                let reason = "the source was compacted or restored since the interrupted initial copy began";
                return Err(Interruption::Diverged(reason.to_string()));
            }
        }
        let mut history = open().await?;
        // The users come first, so that they guard every key.
        self.outbox.push(&ReplicatedChanges {
            accounts: vec![metadata.accounts],
            copy_compact_revision: compact_revision,
            ..Default::default()
        })?;
        self.copy_compact_revision.set(compact_revision);
        loop {
            let revisions;
            (revisions, history) = history.next().await?;
            if revisions.is_empty() {
                break;
            }
            self.outbox.wait_for_capacity().await;
            let mut new = revisions.iter().filter(|changes| changes.revision > reached);
            new.try_for_each(|changes| self.push(changes))?;
        }
        let (mut leases, mut ttls) = (self.leases.borrow_mut(), metadata.leases);
        let (known, alive) = (leases.ids(), HashSet::from_iter(ttls.iter().map(|(id, _)| *id)));
        ttls.retain(|(id, _)| leases.needs_ttl(*id, prefixes.is_empty()));
        self.outbox.push(&ReplicatedChanges {
            revision: history.revision.max(reached),
            leases: leases.update(&known, &alive, ttls),
            compact_revision,
            completes_copy: true,
            ..Default::default()
        })?;
        self.is_copying.set(false);
        Ok(())
    }

    fn push(&self, changes: &ReplicatedChanges) -> Result<()> {
        let mut leases = self.leases.borrow_mut();
        changes.records.iter().for_each(|record| leases.note(record.lease));
        self.outbox.push(changes)
    }

    /// Queues all events of one revision. Their order gives the sub revisions, which is why all keys are watched.
    fn push_revision(&self, revision: i64, changes: Vec<Change>) -> Result<(), Interruption> {
        let previous = self.revision();
        if revision <= previous {
            return Err(Error::Cluster(format!("the watch sent revision {revision} after {previous}")).into());
        }
        if revision > previous + 1 {
            let reason = format!("the source's revision was bumped from {previous} to {revision}");
            return Err(Interruption::Diverged(reason));
        }
        let numbered = changes.into_iter().zip(0..);
        let copied = numbered.filter(|(change, _)| covers(&self.initial.prefixes, &change.pair.key));
        let records = copied.map(|(Change { is_delete, pair }, sub)| {
            let deletion = ReplicatedRecord {
                key: pair.key,
                main: revision,
                sub,
                ..Default::default()
            };
            if is_delete {
                return deletion;
            }
            ReplicatedRecord {
                create_revision: pair.create_revision,
                version: pair.version,
                lease: pair.lease,
                value: pair.value,
                ..deletion
            }
        });
        Ok(self.push(&ReplicatedChanges {
            records: records.collect(),
            revision,
            ..Default::default()
        })?)
    }

    /// Keeps a watch of all keys open while the outbox has space. A watch that is not read would load the source.
    async fn receive(&self, member: &dyn Member) -> Result<Infallible, Interruption> {
        loop {
            self.outbox.wait_until(|state| state.bytes() < OUTBOX_BYTES / 2).await;
            let mut reader = RevisionReader::open(member, self.revision() + 1).await?;
            while self.outbox.state().bytes() < OUTBOX_BYTES {
                let known = self.outbox.metrics.source_revision.get();
                match timeout(STALL_TIMEOUT, reader.next()).await {
                    Ok(next) => next
                        .map_err(Into::into)
                        .and_then(|(at, changes)| self.push_revision(at, changes))?,
                    Err(_) if self.revision() < known => {
                        return Err(Error::Cluster("the watch is stalled".to_string()).into());
                    }
                    Err(_) => {}
                }
            }
        }
    }

    async fn measure_lag(&self, member: &dyn Member) -> Result<Infallible, Interruption> {
        let mut compact_revision = 0;
        loop {
            let started = Instant::now();
            let status = member.status(compact_revision).await?;
            compact_revision = status.compact_revision;
            self.outbox.note_moment(started, status.revision);
            sleep_until(started + STANDBY_POLL_INTERVAL).await;
        }
    }

    /// Polls for what a watch does not show: users, leases and compactions.
    async fn poll_repeatedly(&self, member: &dyn Member, client: &Client) -> Result<Infallible, Interruption> {
        let (mut auth, mut compact_revision) = (None, 0);
        loop {
            let round = self.begun_round.get() + 1;
            self.begun_round.set(round);
            let first = poll(member, compact_revision).await?;
            if auth != Some(first.auth) {
                self.copy_accounts(member, client, first.auth).await?;
                auth = Some(first.auth);
            }
            self.outbox
                .wait_until(|state| state.revision >= first.status.revision)
                .await;
            let known = self.leases.borrow().ids();
            let alive = HashSet::from_iter(member.leases().await?);
            let ttls = self.look_up_leases(member, &alive).await?;
            // A lease ends after its keys are deleted, and a compaction follows its revision.
            let last = member.status(first.status.compact_revision).await?;
            self.outbox.wait_until(|state| state.revision >= last.revision).await;
            let changes = ReplicatedChanges {
                leases: self.leases.borrow_mut().update(&known, &alive, ttls),
                compact_revision: last.compact_revision,
                ..Default::default()
            };
            if !changes.leases.is_empty() || compact_revision != last.compact_revision {
                self.outbox.push(&changes)?;
            }
            compact_revision = last.compact_revision;
            self.queued_round.set(round);
            self.outbox.changed.notify_waiters();
            if self.wanted_round.get() <= round {
                let _ = tokio::time::timeout_at(first.started + POLL_INTERVAL, self.round_wanted.notified()).await;
            }
        }
    }

    async fn look_up_leases(&self, member: &dyn Member, alive: &HashSet<i64>) -> Result<Vec<(i64, i64)>> {
        let needs_ttl = |id: &i64| self.leases.borrow().needs_ttl(*id, self.initial.prefixes.is_empty());
        let ids = Vec::from_iter(alive.iter().copied().filter(needs_ttl));
        let look_up = async |id: i64| member.granted_ttl(id).await.map(|ttl| (id, ttl));
        let lookups = stream::iter(ids).map(look_up).buffer_unordered(LEASE_LOOKUPS_REMOTE);
        lookups.try_collect().await
    }

    /// Queues the member's users and roles. etcd returns the password hashes only in a snapshot.
    async fn copy_accounts(&self, member: &dyn Member, client: &Client, auth: BackedUpAuthStatus) -> Result<()> {
        let accounts = match client.call(AccountsExportRequest {}).await {
            Err(error) if error.code() == Code::Unimplemented && !auth.has_had_users() => Some(Default::default()),
            Err(error) if error.code() == Code::Unimplemented => {
                Some(SnapshotMetadata::read(&member.snapshot().await?.await?).await?.accounts)
            }
            response => response?.accounts,
        };
        self.outbox.push(&ReplicatedChanges {
            accounts: vec![accounts.ok_or_else(|| Error::Cluster("a response has no users".to_string()))?],
            ..Default::default()
        })
    }
}

/// A client of one member that has applied everything that was acknowledged before this call.
async fn current_member(cluster: &Client) -> Result<Client> {
    let attempts = cluster.endpoints().into_iter().map(|endpoint| {
        Box::pin(async move {
            let member = cluster.with_endpoint(&endpoint)?;
            match identify(&member).await {
                Err(Error::Client(error)) if error.reason() == Some(Reason::StandbyCopying) => Ok(member),
                result => result.map(|_| member),
            }
        })
    });
    Ok(futures_util::future::select_ok(attempts).await?.0)
}
