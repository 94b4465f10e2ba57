//! `Maintenance.DowngradeInfo`: validates, enables or cancels a downgrade to the previous minor version.
//!
//! During a downgrade, members of both versions may join. The leader lowers the cluster version (`state::version`), and
//! an etcd leader finishes the downgrade once all members run the lower version.
//!
//! Without a downgrade in progress, a cancellation makes imported members stop holding the cluster version at their old
//! etcd's (`api::peers::version_hold`).

use crate::core::Context;
use crate::method::Permission;
use crate::peers::versions;
use ringd_log_core::mailbox::messages::Status as MemberStatus;
use ringd_log_core::mailbox::rpc;
use ringd_proto::etcdserverpb::{
    DowngradeRequest, DowngradeResponse, InternalRaftRequest, downgrade_request::DowngradeAction,
};
use ringd_proto::membershippb::{ClusterVersionSetRequest, DowngradeInfoSetRequest};
use ringd_rpc::grpc::{Code, Status};
use ringd_state_machine::state::version::MinorVersion;

/// A parsed `DowngradeRequest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DowngradeCommand {
    action: DowngradeAction,
    /// The target version; may be `None` only for a cancellation.
    target: Option<MinorVersion>,
}

impl DowngradeCommand {
    fn parse(request: &DowngradeRequest) -> Result<DowngradeCommand, Status> {
        let action = DowngradeAction::try_from(request.action);
        let action = action.map_err(|_| Status::new(Code::Unknown, "etcdserver: unknown method"))?;
        let target = MinorVersion::parse_short(&request.version);
        if target.is_none() && action != DowngradeAction::Cancel {
            let text = "etcdserver: wrong downgrade target version format";
            return Err(Status::new(Code::InvalidArgument, text));
        }
        Ok(DowngradeCommand { action, target })
    }

    /// Validates the downgrade command against the cluster's state. Returns the change to propose, if one is needed.
    fn validate_against(&self, status: &MemberStatus) -> Result<Option<DowngradeInfoSetRequest>, Status> {
        let is_in_progress = status.downgrade.as_ref().is_some_and(|downgrade| downgrade.enabled);
        if self.action == DowngradeAction::Cancel {
            let enabled = false;
            let ver = String::new();
            return Ok(is_in_progress.then_some(DowngradeInfoSetRequest { enabled, ver }));
        }
        let Some(current) = status.cluster_version.as_deref().and_then(MinorVersion::parse) else {
            let text = "etcdserver: cluster version not found during downgrade";
            return Err(Status::new(Code::FailedPrecondition, text));
        };
        if current.previous() != self.target {
            let text = "etcdserver: invalid downgrade target version";
            return Err(Status::new(Code::InvalidArgument, text));
        }
        if is_in_progress {
            let text = "etcdserver: cluster has a downgrade job in progress";
            return Err(Status::new(Code::FailedPrecondition, text));
        }
        let target = self.target.filter(|_| self.action == DowngradeAction::Enable);
        Ok(target.map(|target| DowngradeInfoSetRequest {
            enabled: true,
            ver: target.to_string(),
        }))
    }
}

/// Handles `Maintenance.DowngradeInfo`. The response carries the cluster version from before the request.
pub(super) async fn downgrade(cx: &Context, request: DowngradeRequest) -> Result<DowngradeResponse, Status> {
    let command = DowngradeCommand::parse(&request)?;
    cx.read_index().await?;
    cx.authorize(Permission::Root)?;
    let status = cx.query(rpc::Status {}).await?;
    let version = status.cluster_version.as_deref().and_then(MinorVersion::parse);
    // etcd would have raised the cluster version, so its rollback procedure begins with a downgrade to the version that
    // ringd already holds.
    let held = cx.settings(|settings| settings.member.held_version(&status));
    let is_done = command.action != DowngradeAction::Cancel && command.target == held && held == version;
    if !is_done && let Some(change) = command.validate_against(&status)? {
        let request = InternalRaftRequest {
            downgrade_info_set: Some(change),
            ..Default::default()
        };
        cx.propose(request).await?;
    } else if command.action == DowngradeAction::Cancel {
        end_hold(cx, &status).await?;
    }
    Ok(DowngradeResponse {
        header: Some(cx.header()),
        version: version.map(MinorVersion::short).unwrap_or_default(),
    })
}

/// Raises the cluster version if members that imported an older etcd's data are keeping it at that etcd's version.
async fn end_hold(cx: &Context, status: &MemberStatus) -> Result<(), Status> {
    let raised = versions::version_after_hold(&cx.core, status).await;
    let failure = |reason| format!("etcdserver: cannot raise the cluster version: {reason}");
    let Some(version) = raised.map_err(|reason| Status::new(Code::FailedPrecondition, failure(reason)))? else {
        return Ok(());
    };
    let from = status.cluster_version.as_deref();
    let ver = version.to_string();
    tracing::info!(
        from,
        to = ver,
        "raising the cluster version, which was kept at that of the imported etcd data"
    );
    let request = InternalRaftRequest {
        cluster_version_set: Some(ClusterVersionSetRequest { ver }),
        ..Default::default()
    };
    cx.propose(request).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_state_machine::state::members::DowngradeInfo;

    fn command(action: DowngradeAction, version: &str) -> Result<DowngradeCommand, Status> {
        let request = DowngradeRequest {
            action: action as i32,
            version: version.into(),
        };
        DowngradeCommand::parse(&request)
    }

    #[test]
    fn requests_are_validated_like_etcd() {
        let mut status = MemberStatus {
            cluster_version: Some("3.7.0".into()),
            ..Default::default()
        };
        let validate = |version| command(DowngradeAction::Validate, version).unwrap();
        let enable = command(DowngradeAction::Enable, "3.6").unwrap();
        let cancel = command(DowngradeAction::Cancel, "").unwrap();
        assert!(
            command(DowngradeAction::Enable, "x")
                .unwrap_err()
                .message
                .contains("wrong downgrade target")
        );
        assert_eq!(validate("3.6.0").validate_against(&status), Ok(None));
        for wrong in ["3.5.0", "3.7.0", "3.8", "4.6"] {
            let error = validate(wrong).validate_against(&status).unwrap_err();
            assert_eq!(error.message, "etcdserver: invalid downgrade target version", "{wrong}");
        }
        assert_eq!(cancel.validate_against(&status), Ok(None));
        let set = enable.validate_against(&status).unwrap().unwrap();
        assert_eq!((set.enabled, &*set.ver), (true, "3.6.0"));
        status.downgrade = Some(DowngradeInfo {
            target_version: "3.6.0".into(),
            enabled: true,
        });
        let error = enable.validate_against(&status).unwrap_err();
        assert_eq!(error.message, "etcdserver: cluster has a downgrade job in progress");
        assert!(!cancel.validate_against(&status).unwrap().unwrap().enabled);
        status.cluster_version = None;
        let error = enable.validate_against(&status).unwrap_err();
        assert_eq!(error.message, "etcdserver: cluster version not found during downgrade");
    }
}
