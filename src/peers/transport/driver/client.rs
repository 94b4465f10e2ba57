//! An HTTP client for peer requests other than raft messages: short responses over keep-alive connections.
//!
//! Each serve core has its own client. A fair semaphore limits the requests in flight; further ones wait for a
//! permit.

use super::connections::ConnectionRegistry;
use super::dial::{DialError, OutgoingConnection};
use crate::limits::transport::{CONNECTION_IO_TIMEOUT, PEER_CLIENT_CONNECTIONS, PEER_RESPONSE_BYTES_MAX};
use crate::peers::transport::identity::LocalMemberIdentity;
use ringd_runtime::reactor::serve::{self, Notify};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// An HTTP request to a peer.
pub struct PeerRequest<'a> {
    /// The peer's URL, without a path.
    pub url: &'a str,
    /// The HTTP method and path of the request line.
    pub line: &'a str,
    pub content_type: &'a str,
    pub body: &'a [u8],
    /// The auth token of the client on whose behalf the request is made.
    pub token: Option<&'a str>,
}

/// A peer's HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerResponse {
    pub status: u16,
    /// The header fields, with names in lower case.
    pub fields: Vec<(String, Vec<u8>)>,
    pub body: Vec<u8>,
}

/// Sends HTTP requests to other members from one thread. Clones share the connection pool.
#[derive(Clone)]
pub struct PeerClient {
    shared: Rc<PeerClientState>,
}

struct PeerClientState {
    local: LocalMemberIdentity,
    open: Rc<ConnectionRegistry>,
    /// Idle connections with their URLs, most recently used last.
    idle: RefCell<Vec<(String, OutgoingConnection)>>,
    in_flight: Cell<usize>,
    waiting: RefCell<VecDeque<Rc<QueuedPeerRequest>>>,
}

/// A peer request that waits because the limit of requests in flight is reached.
#[derive(Default)]
struct QueuedPeerRequest {
    /// Set when this waiter was given a semaphore permit and has not claimed it yet.
    granted: Cell<bool>,
    wake: Notify,
}

/// A semaphore permit for one peer request in flight. Dropping it passes the permit to the next waiter.
struct PeerRequestPermit<'a>(&'a PeerClientState);

impl Drop for PeerRequestPermit<'_> {
    fn drop(&mut self) {
        while let Some(next) = self.0.waiting.borrow_mut().pop_front() {
            // Hand the permit to the next waiter, unless it was cancelled: then the queue holds its only reference.
            if Rc::strong_count(&next) > 1 {
                next.granted.set(true);
                return next.wake.notify();
            }
        }
        self.0.in_flight.set(self.0.in_flight.get() - 1);
    }
}

/// Passes a semaphore permit to the next waiter if this waiter is cancelled before claiming it.
struct PermitWaitGuard<'a> {
    shared: &'a PeerClientState,
    waiter: Rc<QueuedPeerRequest>,
}

impl Drop for PermitWaitGuard<'_> {
    fn drop(&mut self) {
        if self.waiter.granted.take() {
            drop(PeerRequestPermit(self.shared));
        }
    }
}

impl PeerClient {
    /// Creates a client for use on the calling thread.
    pub fn new(local: LocalMemberIdentity) -> PeerClient {
        let open = Rc::<ConnectionRegistry>::default();
        if let Some(security) = local.security.clone().filter(|security| security.can_revoke()) {
            let close = |open: Rc<ConnectionRegistry>, revocations: &_| open.close_revoked(revocations);
            serve::spawn(serve::watch_revocations(Rc::downgrade(&open), security, close));
        }
        PeerClient {
            shared: Rc::new(PeerClientState {
                local,
                open,
                idle: RefCell::default(),
                in_flight: Cell::new(0),
                waiting: RefCell::default(),
            }),
        }
    }

    /// Sends a request. `timeout` includes the wait for a semaphore permit. The error is a description for the log.
    pub async fn send(&self, request: &PeerRequest<'_>, timeout: Duration) -> Result<PeerResponse, String> {
        let sending = async {
            let _permit = self.acquire().await;
            self.send_with_retry(request).await
        };
        match serve::timeout(timeout, sending).await {
            Some(result) => result.map_err(|error| format!("{}: {error}", request.url)),
            None => Err(format!("{}: request timed out", request.url)),
        }
    }

    /// Closes all connections.
    pub fn stop(&self) {
        self.shared.open.close();
    }

    async fn acquire(&self) -> PeerRequestPermit<'_> {
        let shared = &*self.shared;
        if shared.in_flight.get() < PEER_CLIENT_CONNECTIONS {
            shared.in_flight.set(shared.in_flight.get() + 1);
            return PeerRequestPermit(shared);
        }
        let waiter = Rc::new(QueuedPeerRequest::default());
        shared.waiting.borrow_mut().push_back(waiter.clone());
        let guard = PermitWaitGuard { shared, waiter };
        guard.waiter.wake.notified().await;
        guard.waiter.granted.set(false);
        PeerRequestPermit(shared)
    }

    async fn send_with_retry(&self, request: &PeerRequest<'_>) -> Result<PeerResponse, DialError> {
        // The peer may have closed an idle connection, so retry on another. These requests are safe to repeat.
        while let Some(idle) = self.take_idle(request.url) {
            if let Ok(response) = self.send_on(idle, request).await {
                return Ok(response);
            }
        }
        let shared = &self.shared;
        let connection =
            OutgoingConnection::connect(request.url, &shared.local, &shared.open, PEER_RESPONSE_BYTES_MAX).await?;
        self.send_on(connection, request).await
    }

    fn take_idle(&self, url: &str) -> Option<OutgoingConnection> {
        let mut idle = self.shared.idle.borrow_mut();
        let at = idle.iter().rposition(|(idle_url, _)| idle_url == url)?;
        Some(idle.remove(at).1)
    }

    async fn send_on(
        &self,
        mut exchange: OutgoingConnection,
        request: &PeerRequest<'_>,
    ) -> Result<PeerResponse, DialError> {
        let mut fields = vec![
            ("Content-Type", request.content_type.to_string()),
            ("Content-Length", request.body.len().to_string()),
        ];
        fields.extend(request.token.map(|token| ("Authorization", token.to_string())));
        exchange.send_head(request.line, &self.shared.local, &fields).await?;
        exchange.send(request.body).await?;
        let head = exchange.head(CONNECTION_IO_TIMEOUT).await?;
        let mut body = Vec::new();
        while let Some(part) = exchange.body().await? {
            body.extend_from_slice(&part);
        }
        if head.keeps_alive {
            let mut idle = self.shared.idle.borrow_mut();
            if idle.len() >= PEER_CLIENT_CONNECTIONS {
                idle.remove(0);
            }
            idle.push((request.url.to_string(), exchange));
        }
        Ok(PeerResponse {
            status: head.status,
            fields: head.fields,
            body,
        })
    }
}
