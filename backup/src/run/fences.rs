//! Notices that a followed cluster is fenced. Such a cluster looks healthy and idle while its writes go elsewhere.

use super::cluster::Member;
use super::connection::Connection;
use super::failure_log::FailureLog;
use crate::limits::{POLL_INTERVAL, STANDBY_CALL_TIMEOUT};
use crate::safeguard::Safeguard;
use crate::server_errors::StatusError;
use crate::{Error, Result};
use bytes::Bytes;
use ringd_client::Code;
use ringd_client::proto::admin::{Fence, StandbyStatusRequest};
use ringd_client::proto::{AlarmRequest, AlarmType, MemberListRequest, StatusRequest};
use ringd_state_machine::state::standby::covers;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;
use tracing::{info, warn};

/// The fences that concern a backup or a replicator, for its metrics and its log.
#[derive(Default)]
pub(crate) struct FenceMonitor(Mutex<ObservedFences>);

#[derive(Default)]
struct ObservedFences {
    fences: Vec<Fence>,
    have_keys_moved: bool,
    /// The start of the last poll, and of the last one before the keys moved.
    polled_at: Option<Instant>,
    open_at: Option<Instant>,
    log: FailureLog,
}

/// Whether two sets of prefixes have a key in common. No prefix stands for all keys.
pub(crate) fn overlap(one: &[Bytes], other: &[Bytes]) -> bool {
    let is_below = |one: &[Bytes], other: &[Bytes]| one.iter().any(|prefix| covers(other, prefix));
    one.is_empty() || is_below(one, other) || is_below(other, one)
}

/// Whether a fence of the prefixes `fenced` makes a copy of `followed` obsolete. A copy of all keys that has lost only
/// some prefixes stays useful for the others.
pub(crate) fn takes_keys(fenced: &[Bytes], followed: &[Bytes]) -> bool {
    fenced.is_empty() || !followed.is_empty() && overlap(fenced, followed)
}

/// The fence IDs of the CORRUPT alarms that fence a cluster. Such an alarm has that ID in place of a member's.
pub async fn alarm_fences(client: &impl Connection) -> Result<Vec<u64>> {
    let client = client.with_timeout(STANDBY_CALL_TIMEOUT);
    let mut alarms = client.call(AlarmRequest::default()).await?.alarms;
    alarms.retain(|alarm| alarm.alarm() == AlarmType::Corrupt && alarm.member_id != 0);
    if !alarms.is_empty() {
        let members = client.call(MemberListRequest::default()).await?.members;
        alarms.retain(|alarm| members.iter().all(|member| member.id != alarm.member_id));
    }
    Ok(alarms.iter().map(|alarm| alarm.member_id).collect())
}

/// The fences of a cluster of ringd or etcd, alarms included. A standby cluster that is not following counts as fenced
/// for its source, which takes the writes that it lacks.
pub(crate) async fn read(client: &impl Connection) -> Result<Vec<Fence>> {
    let mut fences = match client.call(StandbyStatusRequest {}).await {
        Err(error) if error.code() == Code::Unimplemented => Vec::new(),
        response => {
            let response = response?;
            let mut state = response.state.unwrap_or_default();
            state
                .fences
                .extend(state.source.filter(|_| response.is_stale).map(|source| Fence {
                    destination_id: source.cluster_id,
                    prefixes: Vec::new(),
                    revision: source.revision,
                }));
            state.fences
        }
    };
    // Listing the alarms is a raft entry, which would keep an idle cluster's disks busy.
    let status = client.call(StatusRequest {}).await?;
    let corrupt = AlarmType::Corrupt.as_str_name();
    let mut errors = status.errors.iter().map(|error| StatusError::parse(error));
    if errors.any(|error| matches!(error, StatusError::Alarm { kind, .. } if kind == corrupt)) {
        fences.extend(alarm_fences(client).await?.into_iter().map(|destination_id| Fence {
            destination_id,
            prefixes: Vec::new(),
            revision: status.header.unwrap_or_default().revision,
        }));
    }
    Ok(fences)
}

impl FenceMonitor {
    fn observed(&self) -> MutexGuard<'_, ObservedFences> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the fences of keys under `prefixes`, at most once in a poll interval. `is_own` tells the fence IDs of the
    /// follower itself, which misses nothing behind such a fence.
    pub(crate) async fn poll(
        &self,
        member: &dyn Member,
        prefixes: &[Bytes],
        is_own: impl Fn(u64) -> bool,
    ) -> Result<()> {
        let started = Instant::now();
        if self
            .observed()
            .polled_at
            .is_some_and(|last| started < last + POLL_INTERVAL)
        {
            return Ok(());
        }
        let result = member.fences().await;
        let mut observed = self.observed();
        match result {
            Ok(mut fences) => {
                fences.retain(|fence| overlap(&fence.prefixes, prefixes) && !is_own(fence.destination_id));
                observed.update(fences, prefixes, started);
            }
            // A proxy may refuse these calls and still serve the changes.
            Err(Error::Client(error @ ringd_client::Error::Rejected(_))) => {
                if observed.log.is_due() {
                    warn!(%error, "failed to read the source's fences; a switchover would go unnoticed");
                }
            }
            Err(error) => return Err(error),
        }
        observed.polled_at = Some(started);
        Ok(())
    }

    /// Limits the moment up to which a follower claims to have every write. `None` is an unknown moment.
    pub(crate) fn limit(&self, moment: Option<Instant>) -> Option<Instant> {
        let observed = self.observed();
        if observed.have_keys_moved && Safeguard::FencedLag.is_enabled() {
            return moment.min(observed.open_at);
        }
        moment
    }

    pub(super) fn is_fenced(&self) -> bool {
        !self.observed().fences.is_empty()
    }

    /// The name, value and help text of the gauge.
    pub(crate) fn metric(&self) -> (&'static str, String, &'static str) {
        let value = u8::from(self.is_fenced()).to_string();
        (
            "source_fenced",
            value,
            "Whether some of the followed keys have moved to another cluster.",
        )
    }
}

impl ObservedFences {
    fn update(&mut self, fences: Vec<Fence>, followed: &[Bytes], started: Instant) {
        if fences != self.fences {
            if fences.is_empty() {
                info!("the source is no longer fenced");
            }
            self.fences = fences;
            self.log = FailureLog::default();
        }
        self.have_keys_moved = self.fences.iter().any(|fence| takes_keys(&fence.prefixes, followed));
        if !self.have_keys_moved {
            self.open_at = Some(started);
        }
        if self.fences.is_empty() || !self.log.is_due() {
            return;
        }
        for fence in &self.fences {
            let prefixes = Vec::from_iter(fence.prefixes.iter().map(|prefix| prefix.escape_ascii().to_string()));
            warn!(
                fence = format!("{:x}", fence.destination_id),
                revision = fence.revision,
                keys = if prefixes.is_empty() {
                    "all".to_string()
                } else {
                    prefixes.join(",")
                },
                "the source is fenced, or is a stale standby cluster, so later writes to these keys are missed; \
                 follow the cluster that takes them"
            );
        }
    }
}
