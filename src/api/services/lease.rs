//! The Lease service.

use crate::api::core::{ApiCore, Caller, Context, RequestState, TaskExit, TaskPriority, Waiter, query, read_index};
use crate::api::encode::encode;
use crate::api::error;
use crate::api::method::Method;
use crate::api::peers::forward::ForwardedRequest;
use crate::api::read::output::ResponsePartWriter;
use crate::limits::{API_KEEP_ALIVES, API_SLICE_ROWS};
use bytes::Bytes;
use prost::Message;
use ringd_engine::log_core::mailbox::messages::{NotPrimary, Request};
use ringd_engine::log_core::mailbox::rpc;
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::{
    InternalRaftRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader,
};
use ringd_rpc::grpc::Status;
use ringd_runtime::net::{Connections, Net};
use ringd_runtime::reactor::serve::{self, Either};
use ringd_state_machine::state::lease::{DelegatedRenewer, TimeToLive};
use ringd_state_machine::state::outcome::ApplyResponse;
use ringd_state_machine::state::quota;
use ringd_state_machine::state::standby::StandbyError;
use ringd_state_machine::state_table::Operation;
use std::pin::pin;

pub(super) async fn grant(cx: &Context, mut request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Status> {
    // Like etcd, picks a random positive id. A collision is rejected by apply, and is as unlikely as in etcd.
    while request.id == 0 {
        request.id = (rand::random::<u64>() >> 1) as i64;
    }
    let request = InternalRaftRequest {
        lease_grant: Some(request),
        ..Default::default()
    };
    match cx.propose(request, quota::LEASE_BYTES).await? {
        (header, ApplyResponse::LeaseGrant { id, ttl_s }) => Ok(LeaseGrantResponse {
            header: Some(header),
            id,
            ttl: ttl_s,
            error: String::new(),
        }),
        (_, other) => unreachable!("expected a lease grant, got {other:?}"),
    }
}

pub(super) async fn revoke(cx: &Context, request: LeaseRevokeRequest) -> Result<LeaseRevokeResponse, Status> {
    let request = InternalRaftRequest {
        lease_revoke: Some(request),
        ..Default::default()
    };
    let (header, _) = cx.propose(request, 0).await?;
    let header = Some(header);
    Ok(LeaseRevokeResponse { header })
}

pub(super) async fn time_to_live(
    cx: &Context,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let LeaseTimeToLiveRequest { id, keys } = request;
    let is_leaderless = || cx.settings(|settings| settings.raft_status.leader() == 0);
    // The leader replies after a ReadIndex round, so in either case the view is then current (safety rule 31).
    let lease = match cx.query(rpc::TimeToLive { id, keys }).await {
        Ok(Ok(lease)) => lease,
        Ok(Err(NotPrimary)) => time_to_live_at_leader(cx, id, keys).await?,
        Err(status) if status == error::timed_out() && is_leaderless() => return Err(error::no_leader()),
        Err(status) => return Err(status),
    };
    cx.authorize(Method::LeaseTimeToLive.permission())?;
    if let (Some(lease), Some(permissions)) = (&lease, cx.permissions()) {
        let permitted = cx.auth(|auth| {
            let principal = auth.principal(&permissions)?;
            lease.keys.iter().try_for_each(|key| principal.may_read(key, b""))
        });
        permitted.map_err(error::auth)?;
    }
    Ok(time_to_live_response(cx.header(), id, lease))
}

/// Queries the leader, and meanwhile confirms the caller's permission.
async fn time_to_live_at_leader(cx: &Context, id: i64, keys: bool) -> Result<Option<TimeToLive>, Status> {
    let forward = ForwardedRequest::begin(&cx.connections)?;
    let mut confirmed = pin!(cx.confirm_permission());
    let mut lease = pin!(forward.time_to_live(id, keys));
    match serve::either(confirmed.as_mut(), lease.as_mut()).await {
        Either::Left(Ok(())) => lease.await,
        Either::Left(Err(status)) => Err(status),
        Either::Right(lease) => confirmed.await.and(lease),
    }
}

/// Fails unless the caller may read the keys of all leases.
async fn authorize_list(cx: &Context) -> Result<(), Status> {
    let user = cx.auth(|auth| auth.user_to_check())?;
    let Some(user) = user else { return Ok(()) };
    let permitted = cx
        .query(rpc::CheckLease {
            user,
            id: None,
            writes: false,
        })
        .await?;
    permitted.map_err(error::auth)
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
pub(super) fn leases(core: &mut ApiCore, _: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    let _: LeaseLeasesRequest = decode(message).map_err(|error| error::status(&error.into()))?;
    core.spawn_task(caller, TaskPriority::Foreground, None, |cx| async move {
        authorize_list(&cx).await?;
        let ids = cx.query(rpc::Leases {}).await?;
        let header = cx.header();
        if ids.len() <= API_SLICE_ROWS {
            cx.connections
                .with(|core, net| core.respond(net, caller, &list(Some(header), &ids)));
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

pub(super) fn keep_alive(core: &mut ApiCore, net: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    let request: LeaseKeepAliveRequest = decode(message).map_err(|error| error::stream_status(&error.into()))?;
    let id = request.id;
    // The log core would not renew the lease either, but the client would learn the reason only after a timeout.
    let role = core.reads.role();
    if !role.allows(Operation::Write) {
        return Err(error::status(&StandbyError::of_write_in(role).into()));
    }
    let Some(state) = core.calls.get_mut(caller) else {
        return Ok(());
    };
    let nth = state.keep_alives.push(id);
    match core.auth(caller).user_to_check()? {
        None => renew(core, net, caller, nth, id),
        Some(user) => renew_if_permitted(core, caller, nth, id, user),
    }
    keep_alive_flow(core, net, caller);
    Ok(())
}

/// Renews the lease for keep-alive number `nth` of the stream.
fn renew(core: &mut ApiCore, net: &mut Net, caller: Caller, nth: u64, id: i64) {
    match renew_locally(core, net, id) {
        Some(ttl_s) => renewed(core, net, caller, nth, Some(ttl_s)),
        None => core.send_request(net, Waiter::KeepAlive { caller, nth, id }, |token| Request::Renew {
            token,
            id,
        }),
    }
}

/// Renews the lease if the user may write all its keys, and otherwise fails the stream.
fn renew_if_permitted(core: &mut ApiCore, caller: Caller, nth: u64, id: i64, user: (String, u64)) {
    let Some(connections) = core.connections() else { return };
    serve::spawn(async move {
        let permitted = check_renewal(&connections, id, user).await;
        connections.with(|core, net| match permitted {
            Ok(()) => renew(core, net, caller, nth, id),
            Err(status) => core.fail(net, caller, &status),
        });
    });
}

/// Fails unless the user may write all keys of the lease.
async fn check_renewal(connections: &Connections<ApiCore>, id: i64, user: (String, u64)) -> Result<(), Status> {
    let request = rpc::CheckLease {
        user,
        id: Some(id),
        writes: true,
    };
    query(connections, request).await?.map_err(error::auth)
}

/// Renews a lease without a round trip to the log core if possible, and returns its TTL.
fn renew_locally(core: &mut ApiCore, net: &Net, id: i64) -> Option<i64> {
    let now = net.instant().saturating_duration_since(core.settings.log_core_epoch);
    let ttl_s = core.renewers.renew(id, now)?;
    core.metrics.leases_renewed.add(1);
    Some(ttl_s)
}

/// Handles the log core's reply to a keep-alive: the TTL, and a handle for renewing the lease locally.
pub(super) fn renewed_by_log_core(
    core: &mut ApiCore,
    net: &mut Net,
    caller: Caller,
    (nth, id): (u64, i64),
    (ttl_s, renewer): (Option<i64>, Option<DelegatedRenewer>),
) {
    core.renewers.insert(id, renewer);
    renewed(core, net, caller, nth, ttl_s);
}

/// Backpressure: pauses a stream while it has too many pending keep-alives or no send capacity. Responses are queued
/// regardless of capacity, so this is what bounds them.
pub(super) fn keep_alive_flow(core: &mut ApiCore, net: &mut Net, caller: Caller) {
    let has_capacity = caller.has_capacity(net);
    let Some(state) = core.calls.get_mut(caller) else {
        return;
    };
    let is_paused = state.keep_alives.count() >= API_KEEP_ALIVES || !has_capacity;
    if std::mem::replace(&mut state.paused, is_paused) != is_paused {
        caller.set_paused(net, is_paused);
    }
    if !has_capacity {
        caller.request_writable(net);
    }
}

/// Completes a half-closed keep-alive stream once all its responses are sent.
pub(super) fn keep_alive_half_closed(core: &mut ApiCore, net: &mut Net, caller: Caller) {
    let Some(state) = core.calls.get_mut(caller) else {
        return;
    };
    state.request = RequestState::HalfClosed;
    if state.keep_alives.count() == 0 {
        core.fail(net, caller, &Status::OK);
    }
}

/// Records the result of a keep-alive, and sends all responses that are now next in order.
fn renewed(core: &mut ApiCore, net: &mut Net, caller: Caller, number: u64, ttl_s: Option<i64>) {
    let Some(state) = core.calls.get_mut(caller) else {
        return;
    };
    match (ttl_s, state.keep_alives.lease(number)) {
        (Some(ttl_s), _) => state.keep_alives.resolve(number, ttl_s),
        // This member is not the leader, or cannot confirm that it is.
        (None, Some(id)) => return forward_renewal(core, net, caller, id, number),
        (None, None) => return,
    }
    while let Some((id, ttl)) = core.calls.get_mut(caller).and_then(|state| state.keep_alives.pop()) {
        let response = LeaseKeepAliveResponse {
            header: Some(core.header()),
            id,
            ttl,
        };
        let length = response.encoded_len();
        let _ = caller.send_message(net, length, |out| response.encode_raw(out));
        core.metrics.count_streamed(Method::LeaseKeepAlive, length);
    }
    let Some(state) = core.calls.get_mut(caller) else {
        return;
    };
    if state.request == RequestState::HalfClosed && state.keep_alives.count() == 0 {
        return core.fail(net, caller, &Status::OK);
    }
    if state.paused {
        keep_alive_flow(core, net, caller);
    }
}

/// Forwards a lease renewal to the leader.
fn forward_renewal(core: &mut ApiCore, net: &mut Net, caller: Caller, id: i64, number: u64) {
    let Some(connections) = core.connections() else {
        return core.fail(net, caller, &error::stopped());
    };
    let forward = match ForwardedRequest::of_core(core, &connections) {
        Ok(forward) => forward,
        Err(status) => return core.fail(net, caller, &status),
    };
    serve::spawn(async move {
        let ttl_s = renew_at_leader(&connections, caller, &forward, id).await;
        connections.with(|core, net| match ttl_s {
            Ok(ttl_s) => renewed(core, net, caller, number, Some(ttl_s)),
            Err(status) => core.fail(net, caller, &status),
        });
    });
}

/// Renews a lease at the leader, provided that it has the users and roles that authorized the renewal here (safety rule
/// 31). A ReadIndex round for every renewal would let leases expire whenever apply lags on this member.
async fn renew_at_leader(
    connections: &Connections<ApiCore>,
    caller: Caller,
    forward: &ForwardedRequest,
    id: i64,
) -> Result<i64, Status> {
    loop {
        let (auth_revision, user) =
            connections.with(|core, _| (core.reads.auth_revision(), core.auth(caller).user_to_check()));
        if let Some(user) = user? {
            check_renewal(connections, id, user).await?;
        }
        if let Some(ttl_s) = forward.renew(id, auth_revision).await? {
            return Ok(ttl_s);
        }
        read_index(connections).await?;
    }
}
