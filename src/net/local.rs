//! Calls that tasks of a core make themselves, on behalf of somebody whose request needs them: one who speaks JSON,
//! say.
//!
//! The handler sees them as it sees all others, and answers them through the same [`Net`](super::Net). They end with
//! the task's hold on them, and when who is behind them has gone, which is looked at in every tick.

use super::connections::Connections;
use super::handler::Handler;
use super::ids::{Call, ParentRequest};
use super::local_calls::LocalEvent;
use super::local_events as events;
use crate::grpc::Status;
use crate::http::HeaderList;
use crate::reactor::serve::Notify;
use bytes::Bytes;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// A task's hold on its call, which ends with it.
pub struct LocalCall<H: Handler> {
    connections: Connections<H>,
    call: Call,
    changed: Rc<Notify>,
    dropped: Rc<RefCell<Vec<Call>>>,
}

impl<H: Handler> LocalCall<H> {
    /// Begins a call with these headers, which are those of gRPC. Not to be used within [`Connections::with`].
    pub fn begin(
        connections: &Connections<H>,
        behalf: ParentRequest,
        headers: &HeaderList,
        timeout: Option<Duration>,
    ) -> Result<LocalCall<H>, Status> {
        let changed = Rc::new(Notify::new());
        connections.drive(|driver| {
            let call = events::begin(driver, behalf, headers, timeout, changed.clone())?;
            Ok(LocalCall {
                connections: connections.clone(),
                call,
                changed,
                dropped: driver.net.locals.dropped.clone(),
            })
        })
    }

    /// Sends a message, once it is taken; with `last` no other follows.
    pub async fn send(&mut self, message: Bytes, last: bool) {
        while !self.try_send(&message, last) {
            self.changed.notified().await;
        }
    }

    /// Sends a message if it is taken now; whether it was.
    pub fn try_send(&mut self, message: &Bytes, last: bool) -> bool {
        self.connections
            .drive(|driver| events::message(driver, self.call, message, last))
    }

    /// Says that no other message follows, for whose last was not sent as such.
    pub fn half_close(&mut self) {
        self.connections.drive(|driver| events::half_close(driver, self.call));
    }

    /// What comes next of the call. Nothing comes behind its end.
    pub async fn next(&mut self) -> LocalEvent {
        loop {
            if let Some(answer) = self.try_next() {
                return answer;
            }
            self.changed.notified().await;
        }
    }

    /// What comes next of the call, if it is there.
    pub fn try_next(&mut self) -> Option<LocalEvent> {
        self.connections.with(|_, net| net.take_answer(self.call))
    }

    /// Waits until there may be more of it, or a message may be taken that was not.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }
}

impl<H: Handler> Drop for LocalCall<H> {
    fn drop(&mut self) {
        // The handler may be at work now, and hears of it at the end of the turn.
        self.dropped.borrow_mut().push(self.call);
        self.connections.wake();
    }
}
