//! Outgoing HTTP/1.1 connections to peers.

use super::connections::{ConnectionGuard, ConnectionRegistry};
use super::wait;
use crate::limits::transport::{CONNECTION_IO_TIMEOUT, DIAL_TIMEOUT, RAFT_RESPONSE_BYTES_MAX};
use crate::transport::identity::{
    CLUSTER_ID_MISMATCH, INCOMPATIBLE_VERSION, LINEAGE_MISMATCH, LocalMemberIdentity, field, request_head, truncated,
};
use bytes::Bytes;
use ringd_config::values::{NetAddress, uses_tls};
use ringd_log_core::assembly::presence::proves_removal;
use ringd_log_core::lineage::Mismatch;
use ringd_reactor::serve::{self, SocketStream};
use ringd_rpc::http::http1::client::{ClientError, ResponseEvent, ResponseHead, ResponseParser};
use std::io;
use std::rc::Rc;
use std::time::Duration;

/// Why a request to a peer failed or was rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    /// The connection could not be established, or broke.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The response is not valid HTTP.
    #[error("{0}")]
    Response(#[from] ClientError),
    #[error("peer reports that this member was removed from the cluster")]
    Removed,
    #[error("peer does not know this member; it may not have applied the member add yet")]
    Unknown,
    /// The peer rejects this member's version, cluster ID or lineage.
    #[error("peer rejected the request: {0}")]
    Refused(String),
    #[error("refused the peer, because {0}")]
    Lineage(Mismatch),
    #[error("unexpected HTTP status {status}: {text}")]
    Status { status: u16, text: String },
    #[error("peer version {0:?} does not support this stream type")]
    NoStreams(String),
    #[error("peer failed to fetch the snapshot: {0}")]
    Snapshot(String),
    /// The peer or the transport was stopped.
    #[error("request aborted: the peer connection or the transport was stopped")]
    Stopped,
}

impl DialError {
    /// Whether the peer was reached and rejected the request, which rules out a network problem.
    pub(crate) fn is_rejection(&self) -> bool {
        use DialError::{Lineage, NoStreams, Refused, Removed, Snapshot, Status, Unknown};
        matches!(
            self,
            Removed | Unknown | Refused(_) | Lineage(_) | Status { .. } | NoStreams(_) | Snapshot(_)
        )
    }
}

/// A connection to a peer, which responds to its requests in order.
pub(crate) struct OutgoingConnection {
    stream: SocketStream,
    responses: ResponseParser,
    authority: String,
    cluster_id: u64,
    /// How long a write may make no progress.
    write_timeout: Duration,
    _registration: ConnectionGuard,
}

/// Connects to a peer, with TLS if the URL requires it.
async fn connect_stream(url: &str, place: &NetAddress, local: &LocalMemberIdentity) -> io::Result<SocketStream> {
    let stream = SocketStream::connect(place, DIAL_TIMEOUT).await?;
    if !uses_tls(url) {
        return Ok(stream);
    }
    let security = local.security.as_ref().ok_or(io::ErrorKind::Unsupported)?;
    let secured = serve::timeout(DIAL_TIMEOUT, serve::connect_tls(stream, place.host(), security));
    secured.await.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
}

impl OutgoingConnection {
    /// Connects to a peer's URL. Response bodies are limited to `body_max` bytes.
    pub(crate) async fn connect(
        url: &str,
        local: &LocalMemberIdentity,
        connections: &Rc<ConnectionRegistry>,
        body_max: u64,
    ) -> Result<OutgoingConnection, DialError> {
        let place = NetAddress::for_dial(url).map_err(|problem| {
            let text = format!("invalid peer URL {:?}: {problem}", truncated(url));
            io::Error::new(io::ErrorKind::InvalidInput, text)
        })?;
        // Boxed, or every request's future would have space for a TLS handshake.
        let stream = Box::pin(connect_stream(url, &place, local)).await.map_err(|error| {
            let text = format!("failed to connect to {place}: {error}");
            io::Error::new(error.kind(), text)
        })?;
        let registration = connections.register(&stream).ok_or(DialError::Stopped)?;
        Ok(OutgoingConnection {
            stream,
            responses: ResponseParser::new(body_max),
            authority: place.authority(),
            cluster_id: local.cluster_id,
            write_timeout: CONNECTION_IO_TIMEOUT,
            _registration: registration,
        })
    }

    /// Unregisters the connection, and returns it with the state of its response.
    pub(super) fn into_parts(self) -> (SocketStream, ResponseParser) {
        (self.stream, self.responses)
    }

    pub(crate) fn set_write_timeout(&mut self, write_timeout: Duration) {
        self.write_timeout = write_timeout;
    }

    /// Sends a request line and headers: those that identify this member, followed by `more`.
    pub(crate) async fn send_head(
        &mut self,
        request_line: &str,
        local: &LocalMemberIdentity,
        more: &[(&str, String)],
    ) -> Result<(), DialError> {
        let standing = local.standing.get().encode().map(|json| (field::LINEAGE, json));
        let more = Vec::from_iter(more.iter().cloned().chain(standing));
        self.send(self.request_head(request_line, local, &more).as_bytes())
            .await
    }

    /// The text that [`Self::send_head`] sends, without this member's standing.
    pub(super) fn request_head(
        &self,
        request_line: &str,
        local: &LocalMemberIdentity,
        more: &[(&str, String)],
    ) -> String {
        let own = local.fields();
        let own = own.iter().map(|(name, value)| (*name, value.as_str()));
        let more = more.iter().map(|(name, value)| (*name, value.as_str()));
        request_head(request_line, &self.authority, own.chain(more))
    }

    /// Sends part of a request body.
    pub(crate) async fn send(&mut self, bytes: &[u8]) -> Result<(), DialError> {
        Ok(wait::send(&self.stream, bytes, self.write_timeout).await?)
    }

    /// The next HTTP response event, such as the head or a part of the body. Each read times out after `bound`.
    pub(crate) async fn event(&mut self, bound: Duration) -> Result<ResponseEvent, DialError> {
        loop {
            if let Some(event) = self.responses.next_event()? {
                return Ok(event);
            }
            self.responses.receive(&wait::receive(&self.stream, bound).await?);
        }
    }

    /// The next part of the response body; `None` at its end.
    pub(super) async fn body(&mut self) -> Result<Option<Bytes>, DialError> {
        match self.event(CONNECTION_IO_TIMEOUT).await? {
            ResponseEvent::Body(bytes) => Ok(Some(bytes)),
            ResponseEvent::End => Ok(None),
            ResponseEvent::Head(_) => Err(ClientError::Malformed("response head inside a body").into()),
        }
    }

    /// Reads the HTTP response's status line and headers.
    pub(crate) async fn head(&mut self, bound: Duration) -> Result<ResponseHead, DialError> {
        match self.event(bound).await? {
            ResponseEvent::Head(head) => Ok(head),
            _ => Err(ClientError::Malformed("missing response head").into()),
        }
    }

    /// Reads the rest of a short response body as text.
    pub(crate) async fn text(&mut self) -> Result<String, DialError> {
        let mut body = Vec::new();
        while let Some(part) = self.body().await? {
            body.extend_from_slice(&part);
            if body.len() as u64 > RAFT_RESPONSE_BYTES_MAX {
                return Err(ClientError::TooLarge.into());
            }
        }
        Ok(String::from_utf8_lossy(&body).trim_end().to_string())
    }

    /// Converts a response with an unexpected status into an error.
    pub(crate) async fn refusal(&mut self, head: &ResponseHead) -> DialError {
        let text = match self.text().await {
            Ok(text) => text,
            Err(error) => return error,
        };
        match (head.status, text.as_str()) {
            (status, text) if proves_removal(status, text, head.get("x-etcd-cluster-id"), self.cluster_id) => {
                DialError::Removed
            }
            (404, _) => DialError::Unknown,
            (412, INCOMPATIBLE_VERSION | CLUSTER_ID_MISMATCH | LINEAGE_MISMATCH) => DialError::Refused(text),
            (status, text) => DialError::Status {
                status,
                text: truncated(text),
            },
        }
    }
}
