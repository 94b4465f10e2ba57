//! The checks behind `/health`, `/livez` and `/readyz`, and their responses.

use super::response::{Response, TEXT};
use ringd_log_core::mailbox::messages::Status;
use ringd_log_core::mailbox::profile::{Impairment, MemberRole};
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::state::standby::StandbyError;
use ringd_state_machine::state_table::MemberState;

/// Why a health check has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CheckFailure {
    /// The query for the member's status, or the ReadIndex round, has failed with this message.
    #[error("{0}")]
    Request(String),
    #[error("alarm activated: CORRUPT")]
    CorruptAlarm,
    /// The member is being repaired or waits for a repair, as the log core describes.
    #[error("{0}")]
    Repair(String),
    #[error("etcdserver: no leader")]
    NoLeader,
    /// The member is starting or out of service, for this reason.
    #[error("{0}")]
    NotReady(String),
    #[error("not supported for learner")]
    Learner,
    /// Apply makes no progress, as the log core describes.
    #[error("{0}")]
    ApplyStalled(String),
    #[error("{0}")]
    Stale(StandbyError),
    #[error("thread {0} is stuck")]
    StuckThread(String),
}

/// The message with which the query for the member's status has failed.
pub(super) type Failure<'a> = &'a str;

/// etcd serves no probe until it is ready; ringd does, and reports this health failure.
const NOT_READY: &str = "the member has not published its name and client URLs or caught up yet";

/// Why a member that is not ready serves no reads.
fn unreadiness(status: &Status) -> String {
    match status.impairment {
        _ if let Some(obstacle) = &status.lineage_obstacle => obstacle.clone(),
        Some(cause) => format!("this member is out of service: {}", cause.describe()),
        None if status.is_outvoted => MemberState::Diverged.to_string(),
        None => NOT_READY.to_string(),
    }
}

/// The kind of health probe: `/livez` or `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProbeKind {
    /// Liveness: failure means that the process should be restarted.
    Live,
    /// Readiness: failure means that the member should get no requests.
    Ready,
}

/// One health check of `/livez` or `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HealthCheck {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    /// A health check that etcd lacks. It is listed only when it fails and has no metrics, so a healthy member's output
    /// stays identical to etcd's.
    ApplyProgress,
    /// Another check that etcd lacks, which fails while a core is stuck. The other checks are then not run, since they
    /// might hang.
    ThreadProgress,
    /// Another check that etcd lacks, which fails while another cluster takes the writes that this one lacks. A probe
    /// can exclude it, so that the replicator and `promote` still reach the member.
    CurrentData,
}

impl ProbeKind {
    /// The probe's name in paths and metrics.
    pub(super) fn name(self) -> &'static str {
        match self {
            ProbeKind::Live => "livez",
            ProbeKind::Ready => "readyz",
        }
    }

    /// The health checks that etcd runs for this probe.
    pub(super) fn checks(self) -> &'static [HealthCheck] {
        match self {
            ProbeKind::Live => &[HealthCheck::SerializableRead],
            ProbeKind::Ready => &[
                HealthCheck::DataCorruption,
                HealthCheck::SerializableRead,
                HealthCheck::LinearizableRead,
                HealthCheck::NonLearner,
            ],
        }
    }

    /// All health checks of this probe: etcd's and ringd's own.
    pub(super) fn all_checks(self) -> impl Iterator<Item = HealthCheck> {
        let own = (self == ProbeKind::Ready).then_some([HealthCheck::ApplyProgress, HealthCheck::CurrentData]);
        self.checks()
            .iter()
            .copied()
            .chain(own.into_iter().flatten())
            .chain([HealthCheck::ThreadProgress])
    }

    /// Parses a probe's path into its kind and, if it names one, a single check.
    pub(super) fn of_path(path: &str) -> Option<(ProbeKind, Option<HealthCheck>)> {
        for kind in [ProbeKind::Live, ProbeKind::Ready] {
            let Some(rest) = path.strip_prefix('/').and_then(|path| path.strip_prefix(kind.name())) else {
                continue;
            };
            if rest.is_empty() {
                return Some((kind, None));
            }
            let name = rest.strip_prefix('/')?;
            let check = kind.all_checks().find(|check| check.name() == name)?;
            return Some((kind, Some(check)));
        }
        None
    }
}

/// The index of a health check in the per-thread metric arrays, which have `CHECKS` elements.
pub(super) fn check_number(kind: ProbeKind, check: HealthCheck) -> usize {
    match kind {
        ProbeKind::Live => 0,
        ProbeKind::Ready => 1 + check as usize,
    }
}

/// The number of health checks that have metrics.
pub(super) const CHECKS: usize = 5;

impl HealthCheck {
    /// The health check's name in paths, responses and metrics.
    pub(super) fn name(self) -> &'static str {
        match self {
            HealthCheck::DataCorruption => "data_corruption",
            HealthCheck::SerializableRead => "serializable_read",
            HealthCheck::LinearizableRead => "linearizable_read",
            HealthCheck::NonLearner => "non_learner",
            HealthCheck::ApplyProgress => "apply_progress",
            HealthCheck::ThreadProgress => "thread_progress",
            HealthCheck::CurrentData => "current_data",
        }
    }

    /// Whether the check needs the member's status from the log core. A serializable read does not, so it passes
    /// even if that thread is stalled.
    pub(super) fn needs_status(self) -> bool {
        !matches!(self, HealthCheck::SerializableRead | HealthCheck::ThreadProgress)
    }

    /// Whether etcd implements the check as a range request.
    pub(super) fn reads(self) -> bool {
        matches!(self, HealthCheck::SerializableRead | HealthCheck::LinearizableRead)
    }

    /// Runs the health check for the member with id `own`.
    pub(super) fn run(self, own: u64, status: Result<&Status, Failure>) -> Result<(), CheckFailure> {
        if !self.needs_status() {
            return Ok(());
        }
        let status = status.map_err(|message| CheckFailure::Request(message.to_string()))?;
        match self {
            HealthCheck::DataCorruption if status.has_alarm(AlarmType::Corrupt) => Err(CheckFailure::CorruptAlarm),
            HealthCheck::DataCorruption => status.repair.clone().map(CheckFailure::Repair).map_or(Ok(()), Err),
            HealthCheck::LinearizableRead if status.leader == 0 && status.lineage_obstacle.is_none() => {
                Err(CheckFailure::NoLeader)
            }
            HealthCheck::LinearizableRead if !status.is_ready => Err(CheckFailure::NotReady(unreadiness(status))),
            HealthCheck::NonLearner => {
                let member = status.members.iter().find(|member| member.id == own);
                match member.map(|member| MemberRole::of(member, Some(&status.membership.own))) {
                    Some(MemberRole::Learner | MemberRole::Standby) => Err(CheckFailure::Learner),
                    // A read-only replica passes this check, because it is meant to serve client requests.
                    Some(MemberRole::Voter | MemberRole::ReadOnly) | None => Ok(()),
                }
            }
            HealthCheck::ApplyProgress if status.impairment.is_some() => {
                Err(CheckFailure::NotReady(unreadiness(status)))
            }
            HealthCheck::ApplyProgress => status.stall.clone().map(CheckFailure::ApplyStalled).map_or(Ok(()), Err),
            HealthCheck::CurrentData if status.is_stale => {
                Err(CheckFailure::Stale(StandbyError::of_read_in(status.role)))
            }
            _ => Ok(()),
        }
    }
}

/// The reason why `/health` fails, if it does.
pub(super) fn problem(status: &Status, excluded: &[String], serializable: bool) -> Option<String> {
    let raised = status
        .alarms
        .iter()
        .map(|alarm| AlarmType::try_from(alarm.alarm).unwrap_or(AlarmType::None));
    // etcd rejects writes only once the NOSPACE alarm is applied; ringd does as soon as it is over quota.
    for alarm in raised.chain(status.is_over_quota.then_some(AlarmType::Nospace)) {
        if !excluded.iter().any(|name| name == alarm.as_str_name()) {
            return Some(match alarm {
                AlarmType::Nospace | AlarmType::Corrupt => format!("ALARM {}", alarm.as_str_name()),
                AlarmType::None => "ALARM UNKNOWN".to_string(),
            });
        }
    }
    // Liveness probes are serializable or exclude NOSPACE, and a restart frees no space.
    let ignores_space = excluded.iter().any(|name| name == AlarmType::Nospace.as_str_name());
    match serializable {
        false if status.repair.is_some() => status.repair.clone(),
        false if status.lineage_obstacle.is_some() => status.lineage_obstacle.clone(),
        false if status.leader == 0 => Some("RAFT NO LEADER".to_string()),
        false if ignores_space && matches!(status.impairment, Some(Impairment::Space(_))) => None,
        false if !status.is_ready => Some(unreadiness(status)),
        false if status.is_stale && !excluded.iter().any(|name| name == HealthCheck::CurrentData.name()) => {
            Some(StandbyError::of_read_in(status.role).to_string())
        }
        false if !ignores_space => status
            .shortage
            .as_ref()
            .map(|cause| format!("NOSPACE: writes are refused: {cause}")),
        _ => None,
    }
}

/// The response of `/health`.
pub(super) fn response(problem: Option<String>) -> Response {
    match problem {
        None => Response::new(200, TEXT, r#"{"health":"true","reason":""}"#.to_string()),
        Some(reason) => {
            let reason = serde_json::Value::from(reason);
            let body = format!(r#"{{"health":"false","reason":{reason}}}"#);
            tracing::warn!(output = body, "status-code" = 503, "/health error");
            Response::error(503, &body)
        }
    }
}

/// The response of `/livez`, `/readyz` and the paths below them. The checks are listed on failure or with `verbose`. A
/// full disk (`shortage`) alone is no failure, because reads, deletions, compactions and leases still work.
pub(super) fn checks_response(
    kind: ProbeKind,
    results: &[(HealthCheck, Result<(), CheckFailure>)],
    shortage: Option<&str>,
    verbose: bool,
) -> Response {
    let mut reason = String::new();
    for (check, result) in results {
        let name = check.name();
        match result {
            Ok(()) if !kind.checks().contains(check) => {}
            Ok(()) => reason.push_str(&format!("[+]{name} ok\n")),
            Err(failure) => reason.push_str(&format!("[-]{name} failed: {failure}\n")),
        }
    }
    if let Some(shortage) = shortage {
        reason.push_str(&format!("[!]disk_space writes are refused: {shortage}\n"));
    }
    if results.iter().any(|(_, result)| result.is_err()) {
        tracing::error!(path = kind.name(), reason, "status-code" = 503, "Health check error");
        return Response::error(503, &reason);
    }
    let reason = if verbose { reason } else { String::new() };
    Response::plain(200, format!("{reason}ok\n"))
}
