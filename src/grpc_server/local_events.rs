//! Dispatches the events of in-process gRPC calls to the request handler.

use super::driver::ConnectionDriver;
use super::handler::RequestHandler;
use super::ids::{Call, ClientInfo, GrpcCallLocator, OriginatingClientRequest};
use super::memory::ClientBufferUsage;
use crate::limits::LOCAL_CALL_BYTES;
use crate::limits::NET_LOCAL_CALLS;
use bytes::Bytes;
use ringd_reactor::serve::Notify;
use ringd_rpc::grpc::{Code, Request, Status};
use ringd_rpc::http::HeaderList;
use std::rc::Rc;
use std::time::Duration;

/// Starts an in-process gRPC call. `changed` wakes the calling task.
pub(super) fn begin<H: RequestHandler>(
    driver: &mut ConnectionDriver<H>,
    parent: OriginatingClientRequest,
    headers: &HeaderList,
    timeout: Option<Duration>,
    changed: Rc<Notify>,
) -> Result<Call, Status> {
    let ConnectionDriver { handler, net, .. } = driver;
    let Some(peer) = net.peer(parent.connection()) else {
        return Err(cancelled());
    };
    // Check now, not at the next timer tick, that the parent call is open: a cancelled one must not acquire a lock.
    if matches!(parent, OriginatingClientRequest::Call(call, _) if !net.is_open(call)) {
        return Err(cancelled());
    }
    if net.locals.len() >= NET_LOCAL_CALLS {
        return Err(Status::new(Code::ResourceExhausted, "too many calls in flight"));
    }
    // An in-process call never gets the connection's client certificate: a browser presents it for any web page's
    // request. A nested call inherits the identity of its parent call instead.
    let peer = ClientInfo {
        common_name: None,
        ..peer.clone()
    };
    let mut head = handler.head(&Request::new(headers), &peer);
    if let OriginatingClientRequest::Call(parent_call, tag) = parent {
        handler.inherit(&mut head, parent_call, tag);
    }
    let deadline = timeout.map(|timeout| net.now().saturating_add(timeout));
    let charge = net.charge(parent.connection(), LOCAL_CALL_BYTES + 2 * headers.capacity());
    let id = net.locals.insert(parent, deadline, changed, charge);
    let call = parent.call(GrpcCallLocator::Local(id));
    let tag = handler.started(net, call, head, timeout);
    if let Some(local) = net.locals.get_mut(id) {
        local.tag = tag;
    }
    Ok(call)
}

/// Delivers a message, or discards it if the call has completed. Returns `false` if the call is paused.
pub(super) fn message<H: RequestHandler>(
    driver: &mut ConnectionDriver<H>,
    call: Call,
    message: &Bytes,
    last: bool,
) -> bool {
    let Some(local) = driver.net.local(call).filter(|local| local.is_open()) else {
        return true;
    };
    let is_paused = local.is_paused;
    let tag = local.tag;
    if !is_paused {
        driver
            .handler
            .message(&mut driver.net, call, tag, message.clone(), last);
    }
    !is_paused
}

/// Notifies the request handler that the calling task has half-closed its in-process call.
pub(super) fn half_close<H: RequestHandler>(driver: &mut ConnectionDriver<H>, call: Call) {
    let tag = driver
        .net
        .local(call)
        .filter(|local| local.is_open())
        .map(|local| local.tag);
    if let Some(tag) = tag {
        driver.handler.half_closed(&mut driver.net, call, tag);
    }
}

/// Removes the in-process calls whose `InProcessGrpcCall` handles were dropped, and cancels those still open.
pub(super) fn forget_dropped<H: RequestHandler>(driver: &mut ConnectionDriver<H>) {
    let dropped = std::mem::take(&mut *driver.net.locals.dropped.borrow_mut());
    for call in dropped {
        let GrpcCallLocator::Local(id) = call.id else { continue };
        let Some(local) = driver.net.locals.remove(id) else {
            continue;
        };
        driver
            .net
            .memory
            .change(local.memory_usage(), ClientBufferUsage::default());
        if local.is_open() {
            driver.handler.cancelled(&mut driver.net, call, local.tag);
        }
    }
}

/// Cancels the calls whose deadline has passed or whose client is gone.
pub(super) fn expire<H: RequestHandler>(driver: &mut ConnectionDriver<H>) {
    let net = &driver.net;
    let over = net.locals.open().filter_map(|(call, local)| {
        let is_late = local.deadline.is_some_and(|deadline| net.now() >= deadline);
        let status = is_late.then(Status::deadline_exceeded);
        let status = status.or_else(|| (!net.is_awaited(&local.parent)).then(cancelled));
        Some((call, local.tag, status?))
    });
    let over: Vec<(Call, u64, Status)> = over.collect();
    for (call, tag, status) in over {
        if driver.net.finish(call, &status).is_ok() {
            driver.handler.cancelled(&mut driver.net, call, tag);
        }
    }
}

fn cancelled() -> Status {
    Status::new(Code::Canceled, "context canceled")
}
