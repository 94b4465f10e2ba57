//! The two clusters, and the calls that read and change their roles.

use super::fence_id::{StandbyIdentity, names_cluster};
use crate::limits::STANDBY_CALL_TIMEOUT;
use crate::run::connection::Connection;
use crate::{Error, Result};
use bytes::Bytes;
use ringd_client::proto::admin::{
    Fence, MemberLimit, StandbyChangeRequest, StandbyChangeResponse, StandbyState, StandbyStatusRequest,
};
use ringd_client::proto::{AuthStatusRequest, RangeRequest};
use ringd_client::{Client, Code, Reason};
use std::path::PathBuf;
use tracing::warn;

pub struct Clusters<C = Client> {
    pub source: C,
    pub destination: C,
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
    /// The limits of the member that responded, and why it has no space for a put, if so.
    pub limits: Vec<MemberLimit>,
    pub shortage: String,
    /// Whether that member refuses linearizable reads, because its keys may be stale.
    pub is_stale: bool,
}

impl RoleStatus {
    /// Returns `None` if the member is etcd or an older ringd.
    pub(super) async fn read_if_supported(client: &impl Connection) -> Result<Option<RoleStatus>> {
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
            limits: response.limits,
            shortage: response.shortage,
            is_stale: response.is_stale,
        }))
    }

    pub async fn read(client: &impl Connection) -> Result<RoleStatus> {
        let unsupported = || {
            let endpoints = client.endpoints().join(",");
            Error::Refused(format!(
                "{endpoints} is etcd or an older ringd, which cannot be a standby cluster"
            ))
        };
        RoleStatus::read_if_supported(client).await?.ok_or_else(unsupported)
    }

    /// The fence of all keys, if it is for a cluster with this ID.
    pub(super) fn whole_fence_for(&self, cluster_id: u64) -> Option<&Fence> {
        let mut fences = self.state.fences.iter();
        fences.find(|fence| fence.prefixes.is_empty() && names_cluster(fence.destination_id, cluster_id))
    }

    pub(super) fn identity(&self) -> StandbyIdentity {
        StandbyIdentity {
            cluster_id: self.cluster_id,
            fence_id: self.state.source.as_ref().map_or(0, |source| source.fence_id),
        }
    }
}

/// Changes a cluster's role. Another epoch than the request's is [`Error::Displaced`].
pub(super) async fn change(client: &impl Connection, request: StandbyChangeRequest) -> Result<StandbyChangeResponse> {
    let result = client.with_timeout(STANDBY_CALL_TIMEOUT).call(request).await;
    result.map_err(|error| match error.reason() {
        Some(Reason::StandbyEpochChanged) => Error::Displaced,
        _ => error.into(),
    })
}

/// Whether the same call may succeed later without the operator's help.
pub(super) fn is_transient(error: &Error) -> bool {
    use ringd_client::Error::{OutcomeUnknown, Unavailable};
    matches!(error, Error::Client(Unavailable(_) | OutcomeUnknown(_)))
}

/// Whether a cluster has refused the credentials, or their user's request.
pub(super) fn is_denied(error: &ringd_client::Error) -> bool {
    use Reason::{AuthFailed, PermissionDenied, UserEmpty, UserNotFound};
    matches!(
        error.reason(),
        Some(AuthFailed | PermissionDenied | UserEmpty | UserNotFound)
    )
}

/// Says which cluster has refused the credentials, since the user has given two sets.
pub(super) fn explain_destination(error: Error) -> Error {
    match error {
        Error::Client(error) if is_denied(&error) => Error::Refused(format!(
            "the destination refuses the credentials ({error}); a standby cluster has the users of its source, and \
             needs one with the root role"
        )),
        error => error,
    }
}

/// The cluster ID and the revision of a cluster of ringd or etcd.
pub(super) async fn identify(client: &impl Connection) -> Result<(u64, i64)> {
    let header = client
        .with_timeout(STANDBY_CALL_TIMEOUT)
        .call(RangeRequest::key([0]))
        .await?
        .header;
    Ok(header
        .map(|header| (header.cluster_id, header.revision))
        .unwrap_or_default())
}

/// Fails if making `destination` the standby of the source would harm either.
pub(super) async fn check_new_standby<C: Connection>(
    clusters: &Clusters<C>,
    destination: &RoleStatus,
    prefixes: &[Bytes],
) -> Result<()> {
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
    if followed.is_some_and(|followed| names_cluster(followed.cluster_id, destination.cluster_id)) {
        return refuse("the source is the standby of the destination; finish or undo the switchover first");
    }
    if destination.whole_fence_for(source_id).is_some() && source_revision < destination.revision {
        return refuse(
            "the source has lost revisions that the destination has; to use the destination again, promote it",
        );
    }
    let is_protected = async |client: &C| {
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
    for prefix in prefixes {
        check_new_prefix(&clusters.source, prefix).await?;
    }
    Ok(())
}

/// A standby keeps its prefixes for good, so a forgotten slash must be refused before it has them.
async fn check_new_prefix(source: &impl Connection, prefix: &[u8]) -> Result<()> {
    if has_keys(source, prefix).await? {
        return Ok(());
    }
    let shown = prefix.escape_ascii();
    if has_keys(source, &[b"/", prefix].concat()).await? {
        return Err(Error::Refused(format!(
            "the source has no key under \"{shown}\", but has some under \"/{shown}\"; correct --prefix"
        )));
    }
    warn!(prefix = %shown, "the source has no key under a prefix; replicating it in case it gets some");
    Ok(())
}

pub(super) async fn has_keys(cluster: &impl Connection, prefix: &[u8]) -> Result<bool> {
    let count = RangeRequest {
        count_only: true,
        ..RangeRequest::prefix(prefix)
    };
    Ok(cluster.with_timeout(STANDBY_CALL_TIMEOUT).call(count).await?.count > 0)
}
