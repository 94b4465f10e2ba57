//! Keep-alive streams: their requests, their responses and the backpressure between the two.

use crate::core::call::table::Calls;
use crate::core::leases::Leases;
use crate::core::leases::queue::BatchedRequest;
use crate::core::leases::requests::RenewalResult;
use crate::core::{CallParts, Caller, LocalMetrics, RequestState};
use crate::error;
use crate::limits::leases::{LIGHT_STREAM_REQUESTS, REQUESTS_MAX, STREAM_REQUESTS_MAX};
use crate::method::Method;
use bytes::Bytes;
use prost::Message;
use ringd_grpc_server::Net;
use ringd_log_core::mailbox::leases::LeaseOperation;
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, ResponseHeader};
use ringd_rpc::grpc::Status;
use ringd_state_machine::state::standby::StandbyError;
use ringd_state_machine::state_table::Operation;

pub(crate) fn receive(
    parts: &mut CallParts<'_>,
    leases: &mut Leases,
    net: &mut Net,
    caller: Caller,
    message: Bytes,
) -> Result<(), Status> {
    let LeaseKeepAliveRequest { id } = decode(message).map_err(|error| error::stream_status(&error.into()))?;
    // The log core would not renew the lease either, but the client would learn the reason only after a timeout.
    let role = parts.reads.role();
    if !role.allows(Operation::Write) {
        return Err(error::status(&StandbyError::of_write_in(role).into()));
    }
    let Some(earlier) = parts.calls.get(caller).map(|state| state.leases.count()) else {
        return Ok(());
    };
    let header = parts.header();
    let now = parts.env.log_core_time(net);
    if earlier == 0
        && parts.auth(caller).user_to_check()?.is_none()
        && let Some(ttl) = leases.renewers.renew(id, now)
    {
        parts.env.metrics.leases_renewed.add(1);
        respond(&parts.env.metrics, net, caller, header, id, ttl);
    } else {
        parts.calls.push_lease_request(caller, id, header.revision, net.now());
        leases.queues.of(LeaseOperation::Renew).enqueue(parts.calls, caller);
    }
    if parts.calls.lease_requests() >= REQUESTS_MAX && earlier >= LIGHT_STREAM_REQUESTS {
        leases.queues.paused.insert(caller.connection());
        parts.record_pause(caller.connection(), true, net.now());
        net.pause_reading(caller.connection());
    }
    apply_backpressure(parts.calls, net, caller);
    Ok(())
}

/// Reads the paused connections again once there is space for their keep-alives.
pub(super) fn resume_connections(parts: &mut CallParts<'_>, leases: &mut Leases, net: &mut Net) {
    if !leases.queues.paused.is_empty() && parts.calls.lease_requests() < REQUESTS_MAX {
        for connection in std::mem::take(&mut leases.queues.paused) {
            parts.record_pause(connection, false, net.now());
            net.resume_reading(connection);
        }
    }
}

/// Pauses a stream while it has too many pending keep-alives or no send capacity. Responses are queued regardless of
/// capacity, so this is what bounds them.
pub(crate) fn apply_backpressure(calls: &mut Calls, net: &mut Net, caller: Caller) {
    let has_capacity = caller.has_capacity(net);
    let is_full = calls.lease_requests() >= REQUESTS_MAX;
    let Some(state) = calls.get_mut(caller) else {
        return;
    };
    let pending = state.leases.count();
    let is_paused = pending >= STREAM_REQUESTS_MAX || is_full && pending >= LIGHT_STREAM_REQUESTS || !has_capacity;
    if std::mem::replace(&mut state.paused, is_paused) != is_paused {
        caller.set_paused(net, is_paused);
    }
    if !has_capacity {
        caller.request_writable(net);
    }
}

/// Completes a half-closed stream once all its responses are sent.
pub(crate) fn half_closed(parts: &mut CallParts<'_>, net: &mut Net, caller: Caller) {
    let Some(state) = parts.calls.get_mut(caller) else {
        return;
    };
    state.request = RequestState::HalfClosed;
    if state.leases.count() == 0 {
        parts.fail(net, caller, &Status::OK);
    }
}

/// Records the result of a keep-alive, and sends all responses that are now next in order.
pub(super) fn resolve(parts: &mut CallParts<'_>, net: &mut Net, request: BatchedRequest, result: RenewalResult) {
    let caller = request.caller;
    let Some(state) = parts.calls.get_mut(caller) else {
        return;
    };
    state.leases.resolve(request.number, result);
    let is_half_closed = state.request == RequestState::HalfClosed;
    let is_paused = state.paused;
    while let Some((request, result)) = parts.calls.pop_keep_alive(caller, net.now()) {
        let mut header = parts.header();
        header.revision = request.revision;
        match result {
            Ok(ttl) => respond(&parts.env.metrics, net, caller, header, request.id, ttl),
            Err(denial) => return parts.fail(net, caller, &error::auth(denial)),
        }
    }
    if is_half_closed {
        half_closed(parts, net, caller);
    } else if is_paused {
        apply_backpressure(parts.calls, net, caller);
    }
}

fn respond(metrics: &LocalMetrics, net: &mut Net, caller: Caller, header: ResponseHeader, id: i64, ttl: i64) {
    let header = Some(header);
    let response = LeaseKeepAliveResponse { header, id, ttl };
    let length = response.encoded_len();
    // Sending fails only if the call has been closed.
    let _ = caller.send_message(net, length, |out| response.encode_raw(out));
    metrics.count_streamed(Method::LeaseKeepAlive, length);
}
