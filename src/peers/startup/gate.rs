//! Holds the raft requests of peers from the start of the serve cores until the log core runs. That time includes the
//! initial corruption check.
//!
//! Until the log core has named the members, every response would be a rejection, which the peer logs as a fault. A
//! starting etcd leaves the same requests in its listen queue.

use crate::limits::transport::{CONNECTION_IO_TIMEOUT, SERVED_CONNECTIONS_MAX};
use ringd_reactor::serve::{self, Notify};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// A gate that opens once.
#[derive(Default)]
pub(crate) struct StartupGate {
    is_open: Cell<bool>,
    /// The waiting requests. They resume in the order of arrival, so that a peer's newest stream replaces the streams
    /// that the peer has given up.
    waiting: RefCell<Vec<Rc<Notify>>>,
}

impl StartupGate {
    pub(crate) fn open(&self) {
        self.is_open.set(true);
        self.waiting.take().iter().for_each(|waiter| waiter.notify());
    }

    /// Waits until the gate is open. Returns false if the request should be dropped: the peer has timed out by then, or
    /// too many are waiting.
    pub(crate) async fn wait(&self) -> bool {
        if !self.is_open.get() && self.waiting.borrow().len() < SERVED_CONNECTIONS_MAX {
            let waiter = Rc::new(Notify::new());
            self.waiting.borrow_mut().push(waiter.clone());
            serve::timeout(CONNECTION_IO_TIMEOUT, waiter.notified()).await;
            self.waiting.borrow_mut().retain(|other| !Rc::ptr_eq(other, &waiter));
        }
        self.is_open.get()
    }
}
