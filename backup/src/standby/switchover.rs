//! Moves the writes from a source to its standby cluster, undoes an unfinished move, and promotes (safety rule 51).
//!
//! A switchover takes the destination's epoch, *then* fences the source, and opens the destination in that epoch. An
//! undo reads the source's epoch, *then* takes the destination's, and removes the fence in the epoch that it read. So
//! of any two that run at once, or whose calls arrive late, one fails before both clusters accept writes. Alarms have
//! no epoch: an undo disarms only those that it has listed first, and each switchover raises a new one.

use super::clusters::{Clusters, RoleStatus, change, explain_destination, has_keys, identify, is_transient};
use super::fence_id::{StandbyIdentity, names_cluster};
use super::replicator::{Replicator, Takeover};
use super::source_stop;
use crate::limits::{HASH_ATTEMPTS, HASH_TIMEOUT, RECONNECT_DELAY, STANDBY_CALL_TIMEOUT};
use crate::run::connection::Connection;
use crate::run::fences::{alarm_fences, overlap, takes_keys};
use crate::safeguard::Safeguard;
use crate::{Error, Result};
use bytes::Bytes;
use ringd_client::proto::admin::standby_change_request::Action;
use ringd_client::proto::admin::{Fence, StandbyChangeRequest};
use ringd_client::proto::alarm_request::AlarmAction;
use ringd_client::proto::{AlarmRequest, AlarmType, HashKvRequest, LeaseLeasesRequest};
use ringd_client::{Client, Reason};
use ringd_state_machine::state::standby::ClusterIdPrefix;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

const NO_FENCE: &str = "the source is etcd or an older ringd, which cannot refuse the writes to a prefix; stop every \
    client that writes these keys or renews their leases, pass --writers-stopped, and start them only against the \
    destination";
const RENEWS_LEASES: &str = "the source has leases, which etcd or an older ringd renews in spite of the fence, so a \
    lock could be held in both clusters; pass --wait-for-source-stop and stop the source when asked, or stop its \
    clients first and pass --writers-stopped";

/// How a source is kept from accepting writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceKind {
    /// By a fence, which only ringd has.
    Fence,
    /// By a CORRUPT alarm. Unlike NOSPACE, it refuses deletions, revocations and compactions too.
    Alarm,
    /// Not at all: etcd cannot refuse the writes to some prefixes only.
    None,
}

/// The progress of a switchover, for its operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SwitchoverStep {
    CatchingUp,
    /// The clusters have the same keys, and if there is one, the same HashKV at this revision.
    Verified {
        hashed_revision: Option<i64>,
    },
    Fenced {
        revision: i64,
    },
    /// The destination has everything, and opens once the operator has stopped the source.
    AwaitingSourceStop,
}

#[derive(Clone, Copy, Debug)]
pub struct SwitchoverOptions {
    /// What is added to the revision of a destination with prefixes.
    pub bump: i64,
    /// How long each step may take while the source refuses writes.
    pub limit: Duration,
    /// The operator confirms that no client writes the keys or renews their leases.
    pub are_writers_stopped: bool,
    pub waits_for_source_stop: bool,
    /// Whether a prefix without keys may move.
    pub allows_empty: bool,
}

pub struct SwitchoverOutcome {
    /// The source's last revision, and the destination's first.
    pub source_revision: i64,
    pub revision: i64,
    /// The time from the fence until the destination was open.
    pub pause: Duration,
}

/// A source and its standby cluster.
pub struct Switchover<'a, C = Client> {
    clusters: &'a Clusters<C>,
    /// The ID by which the destination follows the source.
    followed_id: u64,
    destination: Cell<StandbyIdentity>,
    /// The destination's epoch, once this process has taken it.
    epoch: Cell<Option<u64>>,
    pub prefixes: Vec<Bytes>,
    pub fence_kind: FenceKind,
    /// Whether the source may be fenced for the destination, by this attempt or an earlier one.
    may_be_fenced: Cell<bool>,
    /// Whether an earlier attempt has also opened the destination.
    pub is_finished: bool,
    /// The ID of a fence that keeps the keys for another destination.
    pub other_fence: Option<u64>,
}

/// Repeats a step that reads an epoch and changes it, while it fails in a way that may pass.
async fn persist<T>(limit: Duration, step: impl AsyncFn() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match step().await {
            Err(error) if is_transient(&error) && started.elapsed() < limit => sleep(RECONNECT_DELAY).await,
            result => return result,
        }
    }
}

/// Like [`persist`], for a step that may also begin again after another process has changed the epoch.
async fn insist<T>(limit: Duration, step: impl AsyncFn() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match persist(limit, &step).await {
            Err(Error::Displaced) if started.elapsed() < limit => {}
            result => return result,
        }
    }
}

fn refuse<T>(reason: impl Into<String>) -> Result<T> {
    Err(Error::Refused(reason.into()))
}

impl<'a, C: Connection> Switchover<'a, C> {
    /// Reads both clusters' roles, and changes nothing.
    pub async fn inspect(clusters: &'a Clusters<C>) -> Result<Self> {
        let (source_id, source_revision) = identify(&clusters.source).await?;
        let source = RoleStatus::read_if_supported(&clusters.source).await?;
        let source = source.filter(|source| !source.is_mixed || source.state.epoch != 0);
        // A source keeps its alarm when it is upgraded to a release that has fences.
        let alarms = alarm_fences(&clusters.source).await?;
        let destination = RoleStatus::read(&clusters.destination)
            .await
            .map_err(explain_destination)?;
        let (identity, is_finished) = (destination.identity(), destination.state.source.is_none());
        let is_own = |id: u64| identity.owns(id) || is_finished && names_cluster(id, identity.cluster_id);
        let fences = source.iter().flat_map(|source| &source.state.fences);
        let copied = destination.state.source.as_ref().map(|followed| &followed.prefixes);
        let mut candidates = fences
            .clone()
            .filter(|fence| copied.is_none_or(|copied| *copied == fence.prefixes));
        let fence = candidates.rfind(|fence| is_own(fence.destination_id));
        let mut ids = fence.iter().map(|fence| &fence.destination_id).chain(&alarms);
        if !is_finished && ids.any(|id| *id == identity.cluster_id) {
            warn!("an older ringctl has fenced the source by cluster ID; no other standby with that ID may be open");
        }
        let has_alarm = fence.is_none() && alarms.iter().any(|id| is_own(*id));
        let is_fenced = fence.is_some() || has_alarm;
        let followed = destination
            .state
            .source
            .filter(|followed| names_cluster(followed.cluster_id, source_id));
        let (followed_id, prefixes) = match followed {
            None if !is_finished || !is_fenced => {
                return refuse("the destination is not a standby of this source; run `ringctl replicate` first");
            }
            None if destination.revision < fence.map_or(source_revision, |fence| fence.revision) => {
                return refuse(
                    "the source is fenced for the destination, which has lost its data; do not move clients",
                );
            }
            None => (source_id, fence.map(|fence| fence.prefixes.clone()).unwrap_or_default()),
            Some(followed) if followed.is_copying => {
                return refuse("the destination has not finished its initial copy; keep `ringctl replicate` running");
            }
            Some(_) if source.as_ref().is_some_and(|source| source.state.source.is_some()) => {
                return refuse("the source is itself a standby cluster, so it has no writes to move or to take back");
            }
            Some(followed) => (followed.cluster_id, followed.prefixes),
        };
        let conflicting = fences.filter(|fence| takes_keys(&fence.prefixes, &prefixes));
        let other_fence = conflicting
            .map(|fence| fence.destination_id)
            .chain(alarms)
            .find(|id| !is_own(*id));
        Ok(Switchover {
            clusters,
            followed_id,
            destination: identity.into(),
            epoch: Cell::new(None),
            fence_kind: match source {
                Some(_) if !has_alarm => FenceKind::Fence,
                _ if prefixes.is_empty() => FenceKind::Alarm,
                _ => FenceKind::None,
            },
            prefixes,
            may_be_fenced: is_fenced.into(),
            is_finished,
            other_fence,
        })
    }

    /// Fails, and changes nothing, if the switchover needs another decision of the operator.
    pub async fn check(&self, options: &SwitchoverOptions) -> Result<()> {
        let source = self.clusters.source.with_timeout(STANDBY_CALL_TIMEOUT);
        if self.fence_kind == FenceKind::None && !options.are_writers_stopped {
            return refuse(NO_FENCE);
        }
        if self.forbids_leases(options) && !source.call(LeaseLeasesRequest {}).await?.leases.is_empty() {
            return refuse(RENEWS_LEASES);
        }
        if options.waits_for_source_stop {
            if !self.prefixes.is_empty() {
                return refuse("--wait-for-source-stop applies only to a standby for all keys");
            }
            source_stop::check_observable(&source).await?;
        }
        for prefix in self.prefixes.iter().filter(|_| !options.allows_empty) {
            if !has_keys(&source, prefix).await? {
                return refuse(format!(
                    "the source has no key under \"{}\", so nothing would move there; replicate the right --prefix \
                     to an empty cluster, or pass --allow-empty",
                    prefix.escape_ascii()
                ));
            }
        }
        Ok(())
    }

    /// Whether a client could go on renewing a lease at the source after the destination has opened.
    fn forbids_leases(&self, options: &SwitchoverOptions) -> bool {
        let is_prevented = options.are_writers_stopped || options.waits_for_source_stop;
        self.fence_kind == FenceKind::Alarm && !is_prevented && Safeguard::SourceStop.is_enabled()
    }

    /// Runs the switchover, or finishes one. After a failure the caller must [roll it back](Self::roll_back).
    pub async fn run(&self, options: &SwitchoverOptions, report: impl Fn(SwitchoverStep)) -> Result<SwitchoverOutcome> {
        persist(options.limit, async || self.check_preconditions().await).await?;
        let replicator = insist(options.limit, async || self.attach().await).await?;
        let (source_revision, fenced_at) = tokio::select! {
            biased;
            result = self.drain(&replicator, options, report) => result?,
            error = replicator.run() => return Err(error),
        };
        let (reached, digest) = (replicator.outbox.state().revision, replicator.outbox.state().digest);
        if self.prefixes.is_empty() && reached != source_revision {
            let reason = format!("the source has gone from revision {source_revision} to {reached} despite its fence");
            return Err(Error::Cluster(reason));
        }
        let open = StandbyChangeRequest {
            action: Action::Open.into(),
            epoch: replicator.epoch,
            revision: source_revision,
            digest,
            // The source goes on with its other keys, so clients of the prefixes see its revision rise until they move.
            bump: if self.prefixes.is_empty() { 0 } else { options.bump },
            ..Default::default()
        };
        let revision = persist(options.limit, async || self.open(open.clone()).await).await?;
        Ok(SwitchoverOutcome {
            source_revision,
            revision,
            pause: fenced_at.elapsed(),
        })
    }

    async fn attach(&self) -> Result<Replicator<'a, C>> {
        let replicator =
            Replicator::attach(self.clusters, &self.prefixes, Takeover::Switchover, Arc::default()).await?;
        self.destination.set(replicator.identity);
        self.epoch.set(Some(replicator.epoch));
        Ok(replicator)
    }

    /// Fences the source, and copies all that it has. Returns its last revision, and when it was fenced.
    async fn drain(
        &self,
        replicator: &Replicator<'_, C>,
        options: &SwitchoverOptions,
        report: impl Fn(SwitchoverStep),
    ) -> Result<(i64, Instant)> {
        report(SwitchoverStep::CatchingUp);
        replicator.sync().await;
        let hashed_revision = self.compare_hashes(replicator).await?;
        persist(options.limit, async || self.check_space().await).await?;
        report(SwitchoverStep::Verified { hashed_revision });
        replicator.sync().await;
        let fenced_at = Instant::now();
        self.may_be_fenced.set(true);
        let revision = persist(options.limit, async || self.fence().await).await?;
        report(SwitchoverStep::Fenced { revision });
        if Safeguard::FinalPoll.is_enabled() {
            let timed_out = |_| Error::Cluster("timed out waiting for the destination to catch up".to_string());
            timeout(options.limit, replicator.sync()).await.map_err(timed_out)?;
        }
        if self.forbids_leases(options) && replicator.has_leases() {
            return refuse(RENEWS_LEASES);
        }
        if options.waits_for_source_stop {
            report(SwitchoverStep::AwaitingSourceStop);
            source_stop::wait(&self.clusters.source, options.limit).await?;
        }
        Ok((revision, fenced_at))
    }

    fn is_own(&self, fence_id: u64) -> bool {
        self.destination.get().owns(fence_id)
    }

    fn is_own_fence(&self, fence: &Fence) -> bool {
        self.is_own(fence.destination_id) && fence.prefixes == self.prefixes
    }

    /// The ID of the source's fence for the destination, or the one that a new fence gets.
    fn fence_id_at(&self, source: &RoleStatus) -> u64 {
        let own = source.state.fences.iter().find(|fence| self.is_own_fence(fence));
        own.map_or(self.destination.get().fence_id, |fence| fence.destination_id)
    }

    fn already_fenced(&self, id: u64) -> Error {
        let mut reason = format!("the source is already fenced for cluster {}", ClusterIdPrefix::of(id));
        if names_cluster(id, self.destination.get().cluster_id) {
            reason += ", which is another standby with the destination's cluster ID";
        }
        Error::Refused(reason)
    }

    /// Fails, before the replicator is displaced, if the switchover is bound to.
    async fn check_preconditions(&self) -> Result<()> {
        if let Some(id) = self.other_fence {
            return Err(self.already_fenced(id));
        }
        if self.fence_kind == FenceKind::Fence {
            self.check_fences(&RoleStatus::read(&self.clusters.source).await?)?;
        }
        let destination = self.clusters.destination.with_timeout(STANDBY_CALL_TIMEOUT);
        let alarms = destination.call(AlarmRequest::default()).await;
        match alarms
            .map_err(|error| explain_destination(error.into()))?
            .alarms
            .first()
        {
            Some(alarm) => Err(Error::Refused(format!(
                "the destination has a {} alarm, and applies nothing",
                alarm.alarm().as_str_name()
            ))),
            None => self.check_space().await,
        }
    }

    /// A standby cluster follows its source beyond its own limits, without an alarm.
    async fn check_space(&self) -> Result<()> {
        match &RoleStatus::read(&self.clusters.destination).await?.shortage[..] {
            "" => Ok(()),
            cause => Err(Error::Refused(format!(
                "the destination would refuse puts with NOSPACE, because {cause}; raise that limit, or compact the \
                 source while `ringctl replicate` runs"
            ))),
        }
    }

    /// The destination must not take over keys that have moved to a third cluster: 0.2.0 does not copy their fence.
    fn check_fences(&self, source: &RoleStatus) -> Result<()> {
        let mut others = source.state.fences.iter().filter(|fence| !self.is_own_fence(fence));
        match others.find(|fence| overlap(&fence.prefixes, &self.prefixes)) {
            Some(fence) if takes_keys(&fence.prefixes, &self.prefixes) => {
                Err(self.already_fenced(fence.destination_id))
            }
            Some(fence) => Err(Error::Refused(format!(
                "some of these keys are already fenced for cluster {}, so they cannot move to the \
                 destination too; once no client uses them here, remove that fence with `ringctl promote --prefix`",
                ClusterIdPrefix::of(fence.destination_id)
            ))),
            None => Ok(()),
        }
    }

    /// Compares the whole history, while the source still takes writes. Returns `None` if that is not possible: with
    /// prefixes, or if a compaction interferes every time. The replicator has compared the keys in any case.
    async fn compare_hashes(&self, replicator: &Replicator<'_, C>) -> Result<Option<i64>> {
        for _ in (0..HASH_ATTEMPTS).filter(|_| self.prefixes.is_empty()) {
            let revision = replicator.outbox.state().revision;
            replicator.outbox.flush().await;
            let hash = async |client: &C| client.with_timeout(HASH_TIMEOUT).call(HashKvRequest { revision }).await;
            match tokio::join!(hash(&self.clusters.source), hash(&self.clusters.destination)) {
                // Before the first compaction, etcd reports either -1 or 0.
                (Ok(source), Ok(copy)) if source.compact_revision.max(0) != copy.compact_revision.max(0) => {}
                (Ok(source), Ok(copy)) if source.hash == copy.hash => return Ok(Some(revision)),
                (Ok(_), Ok(_)) => return Err(Error::Diverged(format!("HashKV differs at revision {revision}"))),
                (Err(error), _) | (_, Err(error)) => match error.reason() {
                    // The member that was asked is ahead with a compaction, or behind.
                    Some(Reason::Compacted | Reason::FutureRevision) => {}
                    _ => return Err(error.into()),
                },
            }
            replicator.sync().await;
        }
        Ok(None)
    }

    /// Fences the source, even if it is fenced, which voids an undo in flight. Returns its revision.
    async fn fence(&self) -> Result<i64> {
        let source = &self.clusters.source;
        match self.fence_kind {
            FenceKind::Fence => loop {
                let status = RoleStatus::read(source).await?;
                self.check_fences(&status)?;
                let fence = StandbyChangeRequest {
                    action: Action::Fence.into(),
                    epoch: status.state.epoch,
                    cluster_id: self.fence_id_at(&status),
                    prefixes: self.prefixes.clone(),
                    ..Default::default()
                };
                match change(source, fence).await {
                    // An earlier attempt of this call has arrived late.
                    Err(Error::Displaced) => {}
                    response => return Ok(response?.header.unwrap_or_default().revision),
                }
            },
            FenceKind::Alarm => {
                // Of two switchovers to different destinations, at least one sees the other's alarm.
                self.set_alarm(AlarmAction::Activate, self.destination.get().fence_id)
                    .await?;
                if let Some(id) = (alarm_fences(source).await?.into_iter()).find(|id| !self.is_own(*id)) {
                    return Err(self.already_fenced(id));
                }
            }
            FenceKind::None => {}
        }
        Ok(identify(source).await?.1)
    }

    /// The alarm has a fence ID in place of a member's, which tells it from a real one.
    async fn set_alarm(&self, action: AlarmAction, fence_id: u64) -> Result<()> {
        let request = AlarmRequest {
            action: action.into(),
            member_id: fence_id,
            alarm: AlarmType::Corrupt.into(),
        };
        let source = self.clusters.source.with_timeout(STANDBY_CALL_TIMEOUT);
        Ok(source.call(request).await.map(drop)?)
    }

    /// Opens the destination, and returns its revision.
    async fn open(&self, request: StandbyChangeRequest) -> Result<i64> {
        let revision = request.revision;
        match change(&self.clusters.destination, request).await {
            Err(Error::Displaced) => {
                // An earlier attempt of this call may have succeeded.
                let status = RoleStatus::read(&self.clusters.destination).await?;
                let is_open = status.state.source.is_none() && status.revision >= revision;
                is_open.then_some(status.revision).ok_or(Error::Displaced)
            }
            response => Ok(response?.header.unwrap_or_default().revision),
        }
    }

    /// Cleans up after [`Self::run`] has failed. Returns whether that took an undo.
    pub async fn roll_back(&self, limit: Duration) -> Result<bool> {
        if self.may_be_fenced.get() {
            return self.undo(limit).await.map(|()| true);
        }
        if let Some(epoch) = self.epoch.get() {
            // If this fails, a spare replicator only takes over later.
            let _ = self.vacate(epoch).await;
        }
        Ok(false)
    }

    /// Lets the source accept writes again, if the destination is still its standby.
    pub async fn undo(&self, limit: Duration) -> Result<()> {
        insist(limit, async || self.undo_once().await).await
    }

    async fn undo_once(&self) -> Result<()> {
        let source = &self.clusters.source;
        let status = match self.fence_kind {
            FenceKind::Fence => Some(RoleStatus::read(source).await?),
            FenceKind::Alarm | FenceKind::None => None,
        };
        let alarms = alarm_fences(source).await?;
        let destination = RoleStatus::read(&self.clusters.destination).await?;
        let Some(followed) = &destination.state.source else {
            return refuse("the destination is open and may have accepted writes, so the switchover cannot be undone");
        };
        if followed.fence_id != 0 {
            self.destination.set(destination.identity());
        }
        if Safeguard::UndoEpoch.is_enabled() {
            self.vacate(destination.state.epoch).await?;
        }
        for id in alarms.into_iter().filter(|id| self.is_own(*id)) {
            self.set_alarm(AlarmAction::Deactivate, id).await?;
        }
        match status {
            Some(status) => unfence(source, status.state.epoch, self.fence_id_at(&status)).await,
            None => Ok(()),
        }
    }

    /// Ends the destination's `epoch`, and leaves the next one to a spare replicator.
    async fn vacate(&self, epoch: u64) -> Result<()> {
        let follow = StandbyChangeRequest {
            action: Action::Follow.into(),
            epoch,
            cluster_id: self.followed_id,
            prefixes: self.prefixes.clone(),
            vacates: Safeguard::Vacancy.is_enabled(),
            ..Default::default()
        };
        change(&self.clusters.destination, follow).await.map(drop)
    }
}

/// Removes a cluster's fence for a destination, if its epoch is still `epoch`.
pub async fn unfence(cluster: &impl Connection, epoch: u64, destination_id: u64) -> Result<()> {
    let request = StandbyChangeRequest {
        action: Action::Unfence.into(),
        epoch,
        cluster_id: destination_id,
        ..Default::default()
    };
    change(cluster, request).await.map(drop)
}

/// Opens a standby or fenced cluster whose epoch is still `epoch`. Returns its revision before the bump.
pub async fn promote(cluster: &impl Connection, epoch: u64, bump: i64) -> Result<i64> {
    let request = StandbyChangeRequest {
        action: Action::Promote.into(),
        epoch,
        bump,
        ..Default::default()
    };
    Ok(change(cluster, request).await?.header.unwrap_or_default().revision - bump)
}
