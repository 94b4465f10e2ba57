//! What the handler hears of the calls of its core's own tasks.

use super::driver::Driver;
use super::handler::Handler;
use super::ids::{Call, ClientInfo, Id, ParentRequest};
use super::memory::MemoryUsage;
use crate::grpc::{Code, Request, Status};
use crate::http::HeaderList;
use crate::limits::NET_LOCAL_CALLS;
use crate::reactor::serve::Notify;
use bytes::Bytes;
use std::rc::Rc;
use std::time::Duration;

/// A call begins, whose task `changed` wakes.
pub(super) fn begin<H: Handler>(
    driver: &mut Driver<H>,
    behalf: ParentRequest,
    headers: &HeaderList,
    timeout: Option<Duration>,
    changed: Rc<Notify>,
) -> Result<Call, Status> {
    let Driver { handler, net } = driver;
    let Some(peer) = net.peer(behalf.connection()) else {
        return Err(cancelled());
    };
    // Not only at the next tick: who has given up waiting for a lock would get it meanwhile.
    if matches!(behalf, ParentRequest::Call(call, _) if !net.is_open(call)) {
        return Err(cancelled());
    }
    if net.locals.len() >= NET_LOCAL_CALLS {
        return Err(Status::new(Code::ResourceExhausted, "too many calls are under way"));
    }
    // A local call never gets the connection's certificate: a browser presents it for any page's request. A nested
    // call inherits the identity of its parent instead.
    let peer = ClientInfo {
        common_name: None,
        ..peer.clone()
    };
    let mut head = handler.head(&Request::new(headers), &peer);
    if let ParentRequest::Call(parent, tag) = behalf {
        handler.inherit(&mut head, parent, tag);
    }
    let deadline = timeout.map(|timeout| net.now().saturating_add(timeout));
    let id = net.locals.insert(behalf, deadline, changed);
    let call = behalf.call(Id::Local(id));
    let tag = handler.started(net, call, head, timeout);
    if let Some(local) = net.locals.get_mut(id) {
        local.tag = tag;
    }
    Ok(call)
}

/// A message comes, unless the handler takes none for now. Whether that is over with.
pub(super) fn message<H: Handler>(driver: &mut Driver<H>, call: Call, message: &Bytes, last: bool) -> bool {
    let Some(local) = driver.net.local(call).filter(|local| local.is_open()) else {
        return true;
    };
    let (is_paused, tag) = (local.is_paused, local.tag);
    if !is_paused {
        if let Id::Local(id) = call.id
            && let Some(local) = driver.net.locals.get_mut(id)
        {
            local.is_unary = last;
        }
        driver
            .handler
            .message(&mut driver.net, call, tag, message.clone(), last);
    }
    !is_paused
}

/// The task has sent all it had to.
pub(super) fn half_close<H: Handler>(driver: &mut Driver<H>, call: Call) {
    let tag = driver
        .net
        .local(call)
        .filter(|local| local.is_open())
        .map(|local| local.tag);
    if let Some(tag) = tag {
        driver.handler.half_closed(&mut driver.net, call, tag);
    }
}

/// Forgets the calls that no task holds any more.
pub(super) fn forget_dropped<H: Handler>(driver: &mut Driver<H>) {
    let dropped = std::mem::take(&mut *driver.net.locals.dropped.borrow_mut());
    for call in dropped {
        let Id::Local(id) = call.id else { continue };
        let Some(local) = driver.net.locals.remove(id) else {
            continue;
        };
        driver.net.memory.change(local.held(), MemoryUsage::default());
        if local.is_open() {
            driver.handler.cancelled(&mut driver.net, call, local.tag);
        }
    }
}

/// Ends the calls whose time is over, and those for which nobody waits.
pub(super) fn expire<H: Handler>(driver: &mut Driver<H>) {
    let net = &driver.net;
    let over = net.locals.open().filter_map(|(call, local)| {
        let is_late = local.deadline.is_some_and(|deadline| net.now() >= deadline);
        let status = is_late.then(Status::deadline_exceeded);
        // A nested unary call completes by itself, and its task has to learn what it wrote in order to undo that.
        let completes = local.is_unary && matches!(local.behalf, ParentRequest::Call(..));
        let status = status.or_else(|| (!completes && !net.is_awaited(&local.behalf)).then(cancelled));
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
