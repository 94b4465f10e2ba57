//! The cluster version monitor. Every few seconds the leader requests each member's version from its peer URLs, and
//! proposes the lowest as the cluster version.

use crate::core::CoreHandle;
use crate::limits::{MEMBER_PROBE_TIMEOUT, VERSION_MONITOR_INTERVAL};
use crate::peers::task_context::{PeerTaskContext, VersionResponse};
use ringd_config::ETCD_VERSION;
use ringd_log_core::mailbox::messages::{Request, Status as MemberStatus};
use ringd_reactor::serve;
use ringd_state_machine::state::members::{Member, parse_version};
use ringd_state_machine::state::version::{self, MinorVersion};
use std::rc::Rc;
use std::time::Duration;

/// How often a new leader checks whether it is established. etcd cannot join a new cluster until then.
const VERSION_MONITOR_LEADER_POLL: Duration = Duration::from_millis(2);

/// Runs the cluster version monitor until shutdown. A new leader checks as soon as it is established.
pub async fn monitor(core: CoreHandle, leader_changed: Rc<serve::Notify>) {
    let cx = PeerTaskContext::new(&core);
    let mut is_due = true;
    let mut problem = None;
    loop {
        if !is_due {
            serve::timeout(VERSION_MONITOR_INTERVAL, leader_changed.notified()).await;
        }
        serve::sleep(VERSION_MONITOR_LEADER_POLL).await;
        if cx.is_stopping() {
            return;
        }
        is_due = cx.is_leader();
        if !is_due {
            continue;
        }
        let Some(status) = cx.status().await.filter(|status| status.is_established_leader) else {
            continue;
        };
        let versions = fetch_all(&cx, &status).await;
        if let Some(version) = lax_version(&versions)
            && let Some(permissions) = cx.core.with_reads(|reads| reads.permissions())
            && let Some(user) = permissions.restricted_users().min()
        {
            tracing::error!("{}", divergence_risk(version, user));
        }
        let members: Vec<Option<MinorVersion>> = versions
            .iter()
            .map(|versions| MinorVersion::parse(&versions.as_ref()?.etcdserver))
            .collect();
        let current = status.cluster_version.as_deref().and_then(MinorVersion::parse);
        let mut real = versions
            .iter()
            .flatten()
            .filter_map(|response| MinorVersion::parse(response.real()));
        if !status.alarms.is_empty()
            && real.any(MinorVersion::ignores_permissions_under_alarm)
            && cx.core.with_reads(|reads| reads.permissions()).is_some()
        {
            tracing::error!(
                "a member runs etcd 3.5, which checks no permissions after an alarm is raised, so its data can \
                 diverge from the others'; disarm the alarm, and compare the members"
            );
        }
        match version::decide(current, &members, status.downgrade.as_ref()) {
            Ok(Some(version)) => cx.post(Request::SetClusterVersion {
                version: version.to_string(),
            }),
            Ok(None) => problem = None,
            Err(error) => {
                if problem.as_ref() != Some(&error) {
                    tracing::error!("failed to monitor cluster version: {error}");
                }
                problem = Some(error);
            }
        }
        is_due = false;
    }
}

/// The version of a member that skips permission checks which the others make, if there is one.
pub(crate) async fn find_lax_version(core: &CoreHandle) -> Option<String> {
    let cx = PeerTaskContext::with_timeout(core, MEMBER_PROBE_TIMEOUT);
    let status = cx.status().await?;
    lax_version(&fetch_all(&cx, &status).await).map(str::to_string)
}

/// The member that keeps the cluster version from rising.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VersionObstacle {
    #[error("member {member:x} runs etcd {version}; replace it first")]
    OlderEtcd { member: u64, version: String },
    #[error("member {member:x} does not respond; start or remove it")]
    Unreachable { member: u64 },
}

/// The cluster version to propose when members with imported etcd data keep the cluster at that etcd's version; `None`
/// if no member that responds does so. Fails with the reason if the version cannot rise.
pub(crate) async fn version_after_hold(
    core: &CoreHandle,
    status: &MemberStatus,
) -> Result<Option<MinorVersion>, VersionObstacle> {
    let current = status.cluster_version.as_deref().and_then(MinorVersion::parse);
    if current >= Some(MinorVersion::ours()) {
        return Ok(None);
    }
    let cx = PeerTaskContext::with_timeout(core, MEMBER_PROBE_TIMEOUT);
    let responses = fetch_all(&cx, status).await;
    if responses.iter().flatten().all(|response| response.supported.is_none()) {
        return Ok(None);
    }
    let mut lowest = MinorVersion::ours();
    for (member, response) in status.members.iter().zip(&responses) {
        let real = response.as_ref().map(VersionResponse::real);
        match (real, real.and_then(MinorVersion::parse)) {
            (_, Some(version)) if Some(version) > current => lowest = lowest.min(version),
            (Some(real), _) => {
                return Err(VersionObstacle::OlderEtcd {
                    member: member.id,
                    version: real.to_string(),
                });
            }
            (None, _) => return Err(VersionObstacle::Unreachable { member: member.id }),
        }
    }
    Ok(Some(lowest))
}

fn lax_version(responses: &[Option<VersionResponse>]) -> Option<&str> {
    responses
        .iter()
        .flatten()
        .map(VersionResponse::real)
        .find(|version| is_lax(version))
}

/// Whether this etcd skips some permission checks when it applies a transaction. The role `root` passes them all.
fn is_lax(version: &str) -> bool {
    match parse_version(version) {
        Some([3, 5, patch]) => patch < 30,
        Some([3, 6, patch]) => patch < 11,
        _ => false,
    }
}

/// Explains why a member with a lax `version` does not fit a `user` without the role `root`.
pub(crate) fn divergence_risk(version: &str, user: &str) -> String {
    format!(
        "a member runs etcd {version}, whose data would diverge from the others' with authentication enabled, because \
         the user {user:?} lacks the role root; upgrade it to 3.5.30, 3.6.11 or later"
    )
}

/// The version of each member; `None` for one that does not respond.
async fn fetch_all(cx: &PeerTaskContext, status: &MemberStatus) -> Vec<Option<VersionResponse>> {
    let requests = status.members.iter().map(|member| fetch(cx, status, member));
    serve::join(requests).await
}

async fn fetch(cx: &PeerTaskContext, status: &MemberStatus, member: &Member) -> Option<VersionResponse> {
    if member.id == cx.member_id {
        let held = cx.core.settings(|settings| settings.member.held_version(status));
        return Some(VersionResponse {
            etcdserver: held.map_or_else(|| ETCD_VERSION.to_string(), |held| held.to_string()),
            supported: held.map(|_| ETCD_VERSION.to_string()),
            profile: status.membership.own,
        });
    }
    let id = format!("{:x}", member.id);
    let Some(response) = cx.probe(member, false).await else {
        tracing::debug!("remote-member-id" = id, "failed to get version");
        return None;
    };
    if let Some(higher) = MinorVersion::parse(&response.etcdserver).filter(|version| *version > MinorVersion::ours()) {
        let version = higher.short();
        tracing::warn!(version, "remote-member-id" = id, "leader found higher-versioned member");
    }
    Some(response)
}

const _: () = assert!(VERSION_MONITOR_LEADER_POLL.as_nanos() < VERSION_MONITOR_INTERVAL.as_nanos());

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_is_lax_until_its_last_permission_fix() {
        assert!(["3.5.29", "3.6.10", "3.6.0-rc.1"].into_iter().all(is_lax));
        assert!(!["3.5.30", "3.6.11", "3.7.0"].into_iter().any(is_lax));
        assert_eq!(lax_version(&[None]), None);
    }
}
