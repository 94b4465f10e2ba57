//! The two clusters, and the calls that read and change their roles.

use crate::limits::STANDBY_CALL_TIMEOUT;
use crate::{Error, Result};
use ringd_client::proto::admin::{
    Fence, StandbyChangeRequest, StandbyChangeResponse, StandbyState, StandbyStatusRequest,
};
use ringd_client::proto::{AlarmType, AuthStatusRequest, MemberListRequest, RangeRequest};
use ringd_client::{Client, Code, Reason};
use std::path::PathBuf;

pub struct Clusters {
    pub source: Client,
    pub destination: Client,
    /// The directory for the temporary copy of the source's database.
    pub spool_directory: PathBuf,
}

/// Whether a ringd cluster is a standby, and its fences.
#[derive(Clone, Debug)]
pub struct RoleStatus {
    pub cluster_id: u64,
    pub revision: i64,
    pub state: StandbyState,
    /// Whether a member runs etcd or an older ringd.
    pub is_mixed: bool,
    pub max_batch_bytes: usize,
}

impl RoleStatus {
    /// Returns `None` if the member is etcd or an older ringd.
    pub(super) async fn read_if_supported(client: &Client) -> Result<Option<RoleStatus>> {
        let response = match client
            .with_timeout(STANDBY_CALL_TIMEOUT)
            .call(StandbyStatusRequest {})
            .await
        {
            Err(error) if error.code() == Code::Unimplemented => return Ok(None),
            response => response?,
        };
        let header = response.header.unwrap_or_default();
        Ok(Some(RoleStatus {
            cluster_id: header.cluster_id,
            revision: header.revision,
            state: response.state.unwrap_or_default(),
            is_mixed: !response.unsupported_members.is_empty(),
            max_batch_bytes: usize::try_from(response.max_batch_bytes).unwrap_or(usize::MAX),
        }))
    }

    pub async fn read(client: &Client) -> Result<RoleStatus> {
        let unsupported = || {
            let endpoints = client.endpoints().join(",");
            Error::Refused(format!(
                "{endpoints} is etcd or an older ringd, which cannot be a standby cluster"
            ))
        };
        RoleStatus::read_if_supported(client).await?.ok_or_else(unsupported)
    }

    pub fn fence_for(&self, destination_id: u64) -> Option<&Fence> {
        let mut fences = self.state.fences.iter();
        fences.find(|fence| fence.destination_id == destination_id)
    }
}

/// The destinations for which CORRUPT alarms fence a cluster. Such an alarm names a cluster ID in place of a member.
pub async fn alarm_fences(client: &Client) -> Result<Vec<u64>> {
    let client = client.with_timeout(STANDBY_CALL_TIMEOUT);
    let mut alarms = client.maintenance().alarms().await?.alarms;
    alarms.retain(|alarm| alarm.alarm() == AlarmType::Corrupt && alarm.member_id != 0);
    if !alarms.is_empty() {
        let members = client.call(MemberListRequest::default()).await?.members;
        alarms.retain(|alarm| members.iter().all(|member| member.id != alarm.member_id));
    }
    Ok(alarms.iter().map(|alarm| alarm.member_id).collect())
}

/// Changes a cluster's role. Another epoch than the request's is [`Error::Displaced`].
pub async fn change(client: &Client, request: StandbyChangeRequest) -> Result<StandbyChangeResponse> {
    let result = client.with_timeout(STANDBY_CALL_TIMEOUT).call(request).await;
    result.map_err(|error| match error.reason() {
        Some(Reason::StandbyEpochChanged) => Error::Displaced,
        _ => error.into(),
    })
}

/// Whether the same call may succeed later without the operator's help.
pub fn is_transient(error: &Error) -> bool {
    use ringd_client::Error::{OutcomeUnknown, Unavailable};
    matches!(error, Error::Client(Unavailable(_) | OutcomeUnknown(_)))
}

/// Whether a cluster has refused the credentials, or their user's request.
pub fn is_denied(error: &ringd_client::Error) -> bool {
    use Reason::{AuthFailed, PermissionDenied, UserEmpty, UserNotFound};
    matches!(
        error.reason(),
        Some(AuthFailed | PermissionDenied | UserEmpty | UserNotFound)
    )
}

/// Says which cluster has refused the credentials, since the user has given two sets.
pub fn explain_destination(error: Error) -> Error {
    match error {
        Error::Client(error) if is_denied(&error) => Error::Refused(format!(
            "the destination refuses the credentials ({error}); a standby cluster has the users of its source, and \
             needs one with the root role"
        )),
        error => error,
    }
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
pub async fn check_new_standby(clusters: &Clusters, destination: &RoleStatus) -> Result<()> {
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
