//! In-process gRPC calls, which a task makes to the request handler on its own thread on behalf of a client request, as
//! the JSON gateway does.
//!
//! The handler treats them like calls from the network, and responds through the same [`Net`](super::Net). Such a call
//! is cancelled when its handle is dropped, or when the client of its parent request is gone, which is checked at every
//! timer tick.

use super::connections::Connections;
use super::handler::RequestHandler;
use super::ids::{Call, OriginatingClientRequest};
use super::local_calls::InProcessResponsePart;
use super::local_events as events;
use super::memory::ResponseMemoryPermit;
use bytes::Bytes;
use ringd_reactor::serve::Notify;
use ringd_rpc::grpc::Status;
use ringd_rpc::http::HeaderList;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// A task's handle to an in-process gRPC call. Dropping it cancels the call.
pub struct InProcessGrpcCall<H: RequestHandler> {
    connections: Connections<H>,
    call: Call,
    changed: Rc<Notify>,
    dropped: Rc<RefCell<Vec<Call>>>,
}

impl<H: RequestHandler> InProcessGrpcCall<H> {
    /// Starts a call with these gRPC headers. Must not be called within [`Connections::with`].
    pub(super) fn begin(
        connections: &Connections<H>,
        parent: OriginatingClientRequest,
        headers: &HeaderList,
        timeout: Option<Duration>,
    ) -> Result<InProcessGrpcCall<H>, Status> {
        let changed = Rc::new(Notify::new());
        connections.drive(|driver| {
            let call = events::begin(driver, parent, headers, timeout, changed.clone())?;
            Ok(InProcessGrpcCall {
                connections: connections.clone(),
                call,
                changed,
                dropped: driver.net.locals.dropped.clone(),
            })
        })
    }

    /// Sends a message, waiting while the handler has paused the call. With `last` it also half-closes.
    pub async fn send(&mut self, message: Bytes, last: bool) {
        while !self.try_send(&message, last) {
            self.changed.notified().await;
        }
    }

    /// Sends a request message. Returns `false` without sending if the request handler has paused the call.
    pub fn try_send(&mut self, message: &Bytes, last: bool) -> bool {
        self.connections
            .drive(|driver| events::message(driver, self.call, message, last))
    }

    /// Half-closes a call whose final message was sent without `last`.
    pub fn half_close(&mut self) {
        self.connections.drive(|driver| events::half_close(driver, self.call));
    }

    /// Waits for the next event. No event follows [`InProcessResponsePart::End`].
    pub async fn next(&mut self) -> InProcessResponsePart {
        loop {
            if let Some(event) = self.try_next() {
                return event;
            }
            self.changed.notified().await;
        }
    }

    /// Returns the next event if one is queued.
    pub fn try_next(&mut self) -> Option<InProcessResponsePart> {
        self.connections.with(|_, net| net.take_event(self.call))
    }

    /// Counts the part that was taken last as response memory of the call's client, as if it were still queued.
    pub fn reserve_taken(&self, bytes: usize) -> ResponseMemoryPermit {
        self.connections.with(|_, net| net.reserve_taken(self.call, bytes))
    }

    /// Waits until the call may have a new response event, or may accept messages again.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }
}

impl<H: RequestHandler> Drop for InProcessGrpcCall<H> {
    fn drop(&mut self) {
        // The request handler may be running now, so it learns of the drop at the end of the loop iteration.
        self.dropped.borrow_mut().push(self.call);
        self.connections.wake();
    }
}
