//! An HTTP client for peer requests other than raft messages: short responses over keep-alive connections.
//!
//! Each serve core has its own client. A fair semaphore limits the requests in flight; further ones wait for a
//! permit.

use super::connections::ConnectionRegistry;
use super::dial::{DialError, OutgoingConnection};
use crate::limits::transport::{CONNECTION_IO_TIMEOUT, PEER_CLIENT_CONNECTIONS, PEER_RESPONSE_BYTES_MAX};
use crate::transport::identity::LocalMemberIdentity;
use ringd_reactor::serve::{self, Notify};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// How long the peer client keeps an idle connection. The peer closes it after [`CONNECTION_IO_TIMEOUT`], and a request
/// would time out on a connection that a firewall has forgotten.
const PEER_CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// The padding of the last of several pipelined requests: the size of Go's read buffer. After a response, etcd's peer
/// listener may wait 5 s for one more byte from its socket, although the next request is in that buffer.
const PIPELINE_PADDING_BYTES: usize = 4096;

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

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
#[error("{url}: {cause}")]
pub struct PeerRequestError {
    url: String,
    cause: RequestFailure,
}

#[derive(Debug, thiserror::Error)]
enum RequestFailure {
    #[error(transparent)]
    Connection(DialError),
    #[error("request timed out")]
    TimedOut,
}

/// Sends HTTP requests to other members from one thread. Clones share the connection pool.
#[derive(Clone)]
pub struct PeerClient {
    shared: Rc<PeerClientState>,
}

struct PeerClientState {
    local: LocalMemberIdentity,
    open: Rc<ConnectionRegistry>,
    /// Idle connections with their URLs and the time of their last use, in that order.
    idle: RefCell<Vec<(String, OutgoingConnection, Instant)>>,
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

    /// Sends a request. `timeout` includes the wait for a semaphore permit.
    pub async fn send(&self, request: &PeerRequest<'_>, timeout: Duration) -> Result<PeerResponse, PeerRequestError> {
        let sending = async {
            let _permit = self.acquire().await;
            let mut responses = Vec::new();
            self.send_with_retry(std::slice::from_ref(request), &mut responses)
                .await?;
            responses.pop().ok_or(DialError::Stopped)
        };
        let cause = match serve::timeout(timeout, sending).await {
            Some(Ok(response)) => return Ok(response),
            Some(Err(error)) => RequestFailure::Connection(error),
            None => RequestFailure::TimedOut,
        };
        let url = request.url.to_string();
        Err(PeerRequestError { url, cause })
    }

    /// Pipelines short requests for one URL on one connection, and returns the responses that arrive in time. It takes
    /// no permit, so the caller must bound its concurrency.
    pub async fn pipeline(&self, requests: &[PeerRequest<'_>], timeout: Duration) -> Vec<PeerResponse> {
        let mut responses = Vec::new();
        if let Some(Err(error)) = serve::timeout(timeout, self.send_with_retry(requests, &mut responses)).await {
            tracing::debug!(%error, "failed to send requests to a peer");
        }
        responses
    }

    /// Closes the connections that have been idle for too long. Called periodically.
    pub fn close_idle(&self) {
        let mut idle = self.shared.idle.borrow_mut();
        let unused = idle.partition_point(|(.., used_at)| used_at.elapsed() >= PEER_CLIENT_IDLE_TIMEOUT);
        idle.drain(..unused);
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

    async fn send_with_retry(
        &self,
        requests: &[PeerRequest<'_>],
        responses: &mut Vec<PeerResponse>,
    ) -> Result<(), DialError> {
        let shared = &self.shared;
        while let Some(&PeerRequest { url, .. }) = requests.get(responses.len()) {
            let idle = self.take_idle(url);
            let was_idle = idle.is_some();
            let mut connection = match idle {
                Some(idle) => idle,
                None => OutgoingConnection::connect(url, &shared.local, &shared.open, PEER_RESPONSE_BYTES_MAX).await?,
            };
            match self
                .send_on(&mut connection, &requests[responses.len()..], responses)
                .await
            {
                Ok(true) => shared
                    .idle
                    .borrow_mut()
                    .push((url.to_string(), connection, Instant::now())),
                Ok(false) => {}
                // The peer may have closed the idle connection, and then the older ones too. The requests are safe to
                // repeat.
                Err(_) if was_idle => shared.idle.borrow_mut().retain(|(idle_url, ..)| idle_url != url),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn take_idle(&self, url: &str) -> Option<OutgoingConnection> {
        self.close_idle();
        let mut idle = self.shared.idle.borrow_mut();
        let at = idle.iter().rposition(|(idle_url, ..)| idle_url == url)?;
        Some(idle.remove(at).1)
    }

    /// Sends all requests and adds their responses. Returns whether the peer keeps the connection open.
    async fn send_on(
        &self,
        connection: &mut OutgoingConnection,
        requests: &[PeerRequest<'_>],
        responses: &mut Vec<PeerResponse>,
    ) -> Result<bool, DialError> {
        let mut output = Vec::new();
        for (number, request) in (1..).zip(requests) {
            let mut fields = vec![
                ("Content-Type", request.content_type.to_string()),
                ("Content-Length", request.body.len().to_string()),
            ];
            fields.extend(request.token.map(|token| ("Authorization", token.to_string())));
            if number > 1 && number == requests.len() {
                fields.push(("X-Padding", "0".repeat(PIPELINE_PADDING_BYTES)));
            }
            let head = connection.request_head(request.line, &self.shared.local, &fields);
            output.extend_from_slice(head.as_bytes());
            output.extend_from_slice(request.body);
        }
        connection.send(&output).await?;
        drop(output);
        for _ in requests {
            let head = connection.head(CONNECTION_IO_TIMEOUT).await?;
            let mut body = Vec::new();
            while let Some(part) = connection.body().await? {
                body.extend_from_slice(&part);
            }
            responses.push(PeerResponse {
                status: head.status,
                fields: head.fields,
                body,
            });
            if !head.keeps_alive {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
