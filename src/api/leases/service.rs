//! The Lease service, apart from keep-alives.

use crate::core::leases::Leases;
use crate::core::{CallParts, Caller, Context, TaskExit, TaskPriority};
use crate::encode::encode;
use crate::error;
use crate::limits::API_SLICE_ROWS;
use crate::method::Method;
use crate::read::output::ResponsePartWriter;
use bytes::Bytes;
use prost::Message;
use ringd_grpc_server::Net;
use ringd_log_core::mailbox::leases::{LeaseCheck, LeaseOperation};
use ringd_log_core::mailbox::rpc;
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::{
    InternalRaftRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    ResponseHeader,
};
use ringd_rpc::grpc::Status;
use ringd_state_machine::state::lease::TimeToLive;
use ringd_state_machine::state::outcome::ApplyResponse;

pub(crate) async fn grant(cx: &Context, mut request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Status> {
    // Like etcd, picks a random positive id. A collision is rejected by apply, and is as unlikely as in etcd.
    while request.id == 0 {
        request.id = (rand::random::<u64>() >> 1) as i64;
    }
    let request = InternalRaftRequest {
        lease_grant: Some(request),
        ..Default::default()
    };
    match cx.propose(request).await? {
        (header, ApplyResponse::LeaseGrant { id, ttl_s }) => Ok(LeaseGrantResponse {
            header: Some(header),
            id,
            ttl: ttl_s,
            error: String::new(),
        }),
        (_, other) => unreachable!("expected a lease grant, got {other:?}"),
    }
}

pub(crate) async fn revoke(cx: &Context, request: LeaseRevokeRequest) -> Result<LeaseRevokeResponse, Status> {
    let request = InternalRaftRequest {
        lease_revoke: Some(request),
        ..Default::default()
    };
    let (header, _) = cx.propose(request).await?;
    let header = Some(header);
    Ok(LeaseRevokeResponse { header })
}

pub(crate) fn time_to_live(
    parts: &mut CallParts<'_>,
    leases: &mut Leases,
    net: &mut Net,
    caller: Caller,
    message: Bytes,
) -> Result<(), Status> {
    let LeaseTimeToLiveRequest { id, keys } = decode(message).map_err(|error| error::status(&error.into()))?;
    parts.auth(caller).check_current(parts.reads.index.pin().view())?;
    let operation = if keys {
        LeaseOperation::TimeToLiveWithKeys
    } else {
        LeaseOperation::TimeToLive
    };
    parts.calls.push_lease_request(caller, id, 0, net.now());
    leases.queues.of(operation).enqueue(parts.calls, caller);
    Ok(())
}

/// Completes a TTL query. Its batch has had a ReadIndex round, so users and roles are current (safety rule 31).
pub(super) fn respond_time_to_live(
    parts: &mut CallParts<'_>,
    net: &mut Net,
    caller: Caller,
    id: i64,
    lease: Option<TimeToLive>,
) {
    match authorize_time_to_live(parts, caller, lease.as_ref()) {
        Ok(()) => parts.respond(net, caller, &time_to_live_response(parts.header(), id, lease)),
        Err(status) => parts.fail(net, caller, &status),
    }
}

fn authorize_time_to_live(parts: &CallParts<'_>, caller: Caller, lease: Option<&TimeToLive>) -> Result<(), Status> {
    parts.auth(caller).authorize(Method::LeaseTimeToLive.permission())?;
    let pinned = parts.reads.index.pin();
    let Some((lease, permissions)) = lease.zip(pinned.view().permissions.as_ref()) else {
        return Ok(());
    };
    let principal = parts.auth(caller).principal(permissions).map_err(error::auth)?;
    let permitted = lease.keys.iter().try_for_each(|key| principal.may_read(key, b""));
    permitted.map_err(error::auth)
}

/// Fails unless the caller may read the keys of all leases.
async fn authorize_list(cx: &Context) -> Result<(), Status> {
    let user = cx.auth(|auth| auth.user_to_check())?;
    let Some(user) = user else { return Ok(()) };
    let checks = vec![LeaseCheck {
        user: user.into(),
        id: None,
    }];
    let permitted = cx.query(rpc::CheckLeases { checks, writes: false }).await?;
    permitted.into_iter().try_for_each(|check| check.map_err(error::auth))
}

fn time_to_live_response(header: ResponseHeader, id: i64, lease: Option<TimeToLive>) -> LeaseTimeToLiveResponse {
    let header = Some(header);
    match lease {
        None => LeaseTimeToLiveResponse {
            header,
            id,
            ttl: -1,
            ..Default::default()
        },
        Some(lease) => LeaseTimeToLiveResponse {
            header,
            id,
            ttl: lease.remaining_s.unwrap_or(0),
            granted_ttl: lease.granted_ttl_s,
            keys: lease.keys.into_iter().map(|key| Bytes::from(key.into_vec())).collect(),
        },
    }
}

/// Handles `LeaseLeases`. Callers share the list of lease ids. A long list is encoded only once its stream has send
/// capacity.
pub(crate) fn leases(parts: &mut CallParts<'_>, _: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    let _: LeaseLeasesRequest = decode(message).map_err(|error| error::status(&error.into()))?;
    parts.auth(caller).check_current(parts.reads.index.pin().view())?;
    parts.spawn_task(caller, TaskPriority::Foreground, None, |cx| async move {
        authorize_list(&cx).await?;
        let ids = cx.query(rpc::Leases {}).await?;
        let header = cx.header();
        if ids.len() <= API_SLICE_ROWS {
            cx.respond(&list(Some(header), &ids));
            return Err(TaskExit::HandedOver);
        }
        cx.wait_writable().await?;
        let mut grant = cx.grant();
        cx.grow_to(&mut grant, size_of_val(&ids[..])).await?;
        // Protobuf messages that follow each other are merged.
        let pieces = ids.chunks(API_SLICE_ROWS).map(|ids| list(None, ids));
        let pieces = std::iter::once(list(Some(header), &[])).chain(pieces);
        let length = pieces.clone().map(|piece| piece.encoded_len()).sum();
        let mut output = ResponsePartWriter::begin_unary(&cx, length)?;
        for piece in pieces {
            output.put(&encode(&piece)).await?;
        }
        output.end(&[]).await?;
        cx.finish()
    });
    Ok(())
}

fn list(header: Option<ResponseHeader>, ids: &[i64]) -> LeaseLeasesResponse {
    LeaseLeasesResponse {
        header,
        leases: ids.iter().map(|id| LeaseStatus { id: *id }).collect(),
    }
}
