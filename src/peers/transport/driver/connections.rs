//! A registry of open connections, so that they can be closed from outside the tasks that use them.

use ringd_reactor::serve::{SocketHandle, SocketStream};
use ringd_tls::RevokedSerialNumbers;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{Shutdown, SocketAddr};
use std::rc::Rc;

/// A connection of this thread, or one that it has lent to the log core.
enum OpenConnection {
    Own(SocketStream),
    Lent(SocketHandle),
}

impl OpenConnection {
    fn shutdown(&self) {
        match self {
            OpenConnection::Own(stream) => stream.shutdown(Shutdown::Both),
            OpenConnection::Lent(handle) => handle.shutdown(),
        }
    }

    fn is_revoked(&self, revocations: &RevokedSerialNumbers) -> bool {
        match self {
            OpenConnection::Own(stream) => stream.is_revoked(revocations),
            OpenConnection::Lent(handle) => handle.is_revoked(revocations),
        }
    }

    fn peer_address(&self) -> Option<SocketAddr> {
        match self {
            OpenConnection::Own(stream) => stream.peer_address(),
            OpenConnection::Lent(handle) => handle.peer_address(),
        }
    }
}

/// One peer's connections, or incoming connections that are not yet attributed to a peer.
#[derive(Default)]
pub(crate) struct ConnectionRegistry {
    /// The open connections, keyed by sequence number so that the oldest comes first.
    open: RefCell<BTreeMap<u64, OpenConnection>>,
    next: Cell<u64>,
    closed: Cell<bool>,
}

/// Unregisters a connection when dropped.
pub(crate) struct ConnectionGuard {
    connections: Rc<ConnectionRegistry>,
    number: u64,
}

impl ConnectionGuard {
    /// Unregisters the connection before this guard is dropped, so that it can move to its peer's registry.
    pub(super) fn unregister(&self) {
        self.connections.open.borrow_mut().remove(&self.number);
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.unregister();
    }
}

impl ConnectionRegistry {
    /// Registers a connection. `None` once the registry is closed.
    pub(crate) fn register(self: &Rc<Self>, stream: &SocketStream) -> Option<ConnectionGuard> {
        self.insert(OpenConnection::Own(stream.clone()))
    }

    /// Like [`Self::register`], for a stream that the log core gets.
    pub(super) fn register_lent(self: &Rc<Self>, handle: SocketHandle) -> Option<ConnectionGuard> {
        self.insert(OpenConnection::Lent(handle))
    }

    fn insert(self: &Rc<Self>, connection: OpenConnection) -> Option<ConnectionGuard> {
        if self.closed.get() {
            return None;
        }
        let number = self.next.get();
        self.next.set(number + 1);
        self.open.borrow_mut().insert(number, connection);
        Some(ConnectionGuard {
            connections: self.clone(),
            number,
        })
    }

    /// Closes the oldest connections until fewer than `max` remain. Returns whether it closed any.
    pub(super) fn evict_oldest(&self, max: usize) -> bool {
        let mut open = self.open.borrow_mut();
        let is_full = open.len() >= max;
        while open.len() >= max
            && let Some((_, oldest)) = open.pop_first()
        {
            oldest.shutdown();
        }
        is_full
    }

    pub(super) fn count(&self) -> usize {
        self.open.borrow().len()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.get()
    }

    /// Closes the connections whose certificates were revoked.
    pub(super) fn close_revoked(&self, revocations: &RevokedSerialNumbers) {
        let mut open = self.open.borrow_mut();
        for (_, stream) in open.extract_if(.., |_, stream| stream.is_revoked(revocations)) {
            let address = stream.peer_address().map(|address| address.to_string());
            tracing::warn!(
                "remote-addr" = address,
                "closed connection: peer certificate was revoked"
            );
            stream.shutdown();
        }
    }

    /// Closes all connections and rejects new ones.
    pub(super) fn close(&self) {
        self.closed.set(true);
        self.disconnect();
    }

    /// Closes all connections.
    pub(super) fn disconnect(&self) {
        self.open.borrow().values().for_each(OpenConnection::shutdown);
    }
}
