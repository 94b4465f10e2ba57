//! Moves the writes from a source to its standby cluster, undoes an unfinished move, and promotes (safety rule 51).
//!
//! A switchover takes the destination's epoch, *then* fences the source, and opens the destination in that epoch. An
//! undo reads the source's epoch, *then* takes the destination's, and removes the fence in the epoch that it read. So
//! of any two that run at once, or whose calls arrive late, one fails before both clusters accept writes.

use super::clusters::{Clusters, RoleStatus, alarm_fences, change, explain_destination, identify, is_transient};
use super::replicator::Replicator;
use crate::limits::{HASH_ATTEMPTS, HASH_TIMEOUT, RECONNECT_DELAY, STANDBY_CALL_TIMEOUT};
use crate::{Error, Result};
use bytes::Bytes;
use ringd_client::proto::admin::StandbyChangeRequest;
use ringd_client::proto::admin::standby_change_request::Action;
use ringd_client::proto::alarm_request::AlarmAction;
use ringd_client::proto::{AlarmRequest, AlarmType};
use ringd_client::{Client, Reason};
use ringd_state_machine::state::standby::covers;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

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
}

pub struct SwitchoverOutcome {
    /// The source's last revision, and the destination's first.
    pub source_revision: i64,
    pub revision: i64,
    /// The time from the fence until the destination was open.
    pub pause: Duration,
}

/// A source and its standby cluster.
pub struct Switchover<'a> {
    clusters: &'a Clusters,
    source_id: u64,
    destination_id: u64,
    pub prefixes: Vec<Bytes>,
    pub fence_kind: FenceKind,
    /// Whether the source is fenced for the destination, by an earlier attempt.
    pub is_fenced: bool,
    /// Whether that attempt has also opened the destination.
    pub is_finished: bool,
    /// Another destination, for which the source is fenced as a whole.
    pub other_destination: Option<u64>,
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

fn already_fenced(destination_id: u64) -> Error {
    Error::Refused(format!("the source is already fenced for cluster {destination_id:x}"))
}

impl<'a> Switchover<'a> {
    /// Reads both clusters' roles, and changes nothing.
    pub async fn inspect(clusters: &'a Clusters) -> Result<Switchover<'a>> {
        let (source_id, source_revision) = identify(&clusters.source).await?;
        let destination = RoleStatus::read(&clusters.destination)
            .await
            .map_err(explain_destination)?;
        let source = RoleStatus::read_if_supported(&clusters.source).await?;
        let source = source.filter(|source| !source.is_mixed || source.state.epoch != 0);
        let fence = source
            .as_ref()
            .and_then(|source| source.fence_for(destination.cluster_id));
        // A source keeps its alarm when it is upgraded to a release that has fences.
        let alarms = alarm_fences(&clusters.source).await?;
        let has_alarm = fence.is_none() && alarms.contains(&destination.cluster_id);
        let fences = source.iter().flat_map(|source| &source.state.fences);
        let whole = fences.filter(|fence| fence.prefixes.is_empty());
        let mut destinations = whole.map(|fence| fence.destination_id).chain(alarms);
        let mut switchover = Switchover {
            clusters,
            source_id,
            destination_id: destination.cluster_id,
            prefixes: fence.map(|fence| fence.prefixes.clone()).unwrap_or_default(),
            fence_kind: FenceKind::Fence,
            is_fenced: fence.is_some() || has_alarm,
            is_finished: destination.state.source.is_none(),
            other_destination: destinations.find(|id| *id != destination.cluster_id),
        };
        let fenced_revision = fence.map_or(source_revision, |fence| fence.revision);
        let refuse = |reason: &str| Err(Error::Refused(reason.to_string()));
        match destination.state.source {
            None if switchover.is_fenced && destination.revision >= fenced_revision => {}
            None if switchover.is_fenced => {
                return refuse(
                    "the source is fenced for the destination, which has lost its data; do not move clients",
                );
            }
            Some(followed) if followed.cluster_id == source_id && !followed.is_copying => {
                switchover.prefixes = followed.prefixes;
            }
            Some(followed) if followed.cluster_id == source_id => {
                return refuse("the destination has not finished its initial copy; keep `ringctl replicate` running");
            }
            _ => return refuse("the destination is not a standby of this source; run `ringctl replicate` first"),
        }
        if source.is_none() || has_alarm {
            let has_all_keys = switchover.prefixes.is_empty();
            switchover.fence_kind = if has_all_keys {
                FenceKind::Alarm
            } else {
                FenceKind::None
            };
        }
        Ok(switchover)
    }

    /// Runs the switchover, or finishes one. `bump` is added to the destination's revision. The source refuses writes
    /// for at most about `limit`, after which this fails; the caller should then [undo](Self::undo) it.
    pub async fn run(&self, bump: i64, limit: Duration, report: impl Fn(SwitchoverStep)) -> Result<SwitchoverOutcome> {
        persist(limit, async || self.check_preconditions().await).await?;
        let attach = async || Replicator::attach(self.clusters, &self.prefixes, false, Arc::default()).await;
        let replicator = persist(limit, attach).await?;
        let drain = async {
            report(SwitchoverStep::CatchingUp);
            replicator.sync().await;
            let hashed_revision = self.compare_hashes(&replicator).await?;
            report(SwitchoverStep::Verified { hashed_revision });
            replicator.sync().await;
            let fenced_at = Instant::now();
            let revision = persist(limit, async || self.fence().await).await?;
            report(SwitchoverStep::Fenced { revision });
            let timed_out = |_| Error::Cluster("timed out waiting for the destination to catch up".to_string());
            timeout(limit, replicator.sync()).await.map_err(timed_out)?;
            Ok::<_, Error>((revision, fenced_at))
        };
        let (source_revision, fenced_at) = tokio::select! {
            biased;
            result = drain => result?,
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
            bump,
            ..Default::default()
        };
        let revision = persist(limit, async || self.open(open.clone()).await).await?;
        Ok(SwitchoverOutcome {
            source_revision,
            revision,
            pause: fenced_at.elapsed(),
        })
    }

    /// Fails, before the replicator is displaced, if the switchover is bound to.
    async fn check_preconditions(&self) -> Result<()> {
        if let Some(id) = self.other_destination {
            return Err(already_fenced(id));
        }
        if self.fence_kind == FenceKind::Fence {
            self.check_fences(&RoleStatus::read(&self.clusters.source).await?)?;
        }
        let destination = self.clusters.destination.with_timeout(STANDBY_CALL_TIMEOUT);
        let alarms = destination.maintenance().alarms().await;
        match alarms
            .map_err(|error| explain_destination(error.into()))?
            .alarms
            .first()
        {
            Some(alarm) => Err(Error::Refused(format!(
                "the destination has a {} alarm, and applies nothing",
                alarm.alarm().as_str_name()
            ))),
            None => Ok(()),
        }
    }

    /// The destination has no fences, so it must not take over keys that have moved to a third cluster.
    fn check_fences(&self, source: &RoleStatus) -> Result<()> {
        let overlaps = |theirs: &[Bytes]| {
            let is_below = |one: &[Bytes], other: &[Bytes]| one.iter().any(|prefix| covers(other, prefix));
            theirs.is_empty() || is_below(theirs, &self.prefixes) || is_below(&self.prefixes, theirs)
        };
        let mut others = (source.state.fences.iter()).filter(|fence| fence.destination_id != self.destination_id);
        match others.find(|fence| overlaps(&fence.prefixes)) {
            Some(fence) if fence.prefixes.is_empty() => Err(already_fenced(fence.destination_id)),
            Some(fence) => Err(Error::Refused(format!(
                "some of these keys are already fenced for cluster {:x}, and the destination would accept writes to \
                 them too; once no client uses them here, remove that fence with `ringctl promote --prefix`",
                fence.destination_id
            ))),
            None => Ok(()),
        }
    }

    /// Compares the whole history, while the source still takes writes. Returns `None` if that is not possible: with
    /// prefixes, or if a compaction interferes every time. The replicator has compared the keys in any case.
    async fn compare_hashes(&self, replicator: &Replicator<'_>) -> Result<Option<i64>> {
        for _ in (0..HASH_ATTEMPTS).filter(|_| self.prefixes.is_empty()) {
            let revision = replicator.outbox.state().revision;
            replicator.outbox.flush().await;
            let hash = async |client: &Client| client.with_timeout(HASH_TIMEOUT).maintenance().hash_kv(revision).await;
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
                    cluster_id: self.destination_id,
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
                self.set_alarm(AlarmAction::Activate).await?;
                if let Some(id) = (alarm_fences(source).await?.into_iter()).find(|id| *id != self.destination_id) {
                    return Err(already_fenced(id));
                }
            }
            FenceKind::None => {}
        }
        Ok(identify(source).await?.1)
    }

    /// The alarm names the destination's cluster ID in place of a member, which tells it from a real one.
    async fn set_alarm(&self, action: AlarmAction) -> Result<()> {
        let request = AlarmRequest {
            action: action.into(),
            member_id: self.destination_id,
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

    /// Lets the source accept writes again, if the destination is still its standby.
    pub async fn undo(&self, limit: Duration) -> Result<()> {
        let started = Instant::now();
        loop {
            match persist(limit, async || self.undo_once().await).await {
                Err(Error::Displaced) if started.elapsed() < limit => {}
                result => return result,
            }
        }
    }

    async fn undo_once(&self) -> Result<()> {
        let (source, destination) = (&self.clusters.source, &self.clusters.destination);
        let source_epoch = match self.fence_kind {
            FenceKind::Fence => RoleStatus::read(source).await?.state.epoch,
            FenceKind::Alarm | FenceKind::None => 0,
        };
        let state = RoleStatus::read(destination).await?.state;
        if state.source.is_none() {
            return Err(Error::Refused(
                "the destination is open and may have accepted writes, so the switchover cannot be undone".to_string(),
            ));
        }
        let follow = StandbyChangeRequest {
            action: Action::Follow.into(),
            epoch: state.epoch,
            cluster_id: self.source_id,
            prefixes: self.prefixes.clone(),
            ..Default::default()
        };
        change(destination, follow).await?;
        match self.fence_kind {
            FenceKind::Fence => unfence(source, source_epoch, self.destination_id).await,
            FenceKind::Alarm => self.set_alarm(AlarmAction::Deactivate).await,
            FenceKind::None => Ok(()),
        }
    }
}

/// Removes a cluster's fence for a destination, if its epoch is still `epoch`.
pub async fn unfence(cluster: &Client, epoch: u64, destination_id: u64) -> Result<()> {
    let request = StandbyChangeRequest {
        action: Action::Unfence.into(),
        epoch,
        cluster_id: destination_id,
        ..Default::default()
    };
    change(cluster, request).await.map(drop)
}

/// Opens a standby or fenced cluster whose epoch is still `epoch`. Returns its revision before the bump.
pub async fn promote(cluster: &Client, epoch: u64, bump: i64) -> Result<i64> {
    let request = StandbyChangeRequest {
        action: Action::Promote.into(),
        epoch,
        bump,
        ..Default::default()
    };
    Ok(change(cluster, request).await?.header.unwrap_or_default().revision - bump)
}
