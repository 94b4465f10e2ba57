//! One attempt of a gRPC call on one connection.
//!
//! Requests are encoded once and sent through hyper directly, because only hyper reports whether a failed request
//! ever left the client. That fact decides whether a write may be retried. tonic splits the responses
//! into messages.

use super::{body::RequestBody, describe_error, dialer::Connection};
use crate::{Error, Reason, Result, limits::STREAM_END_TIMEOUT};
use bytes::{Buf, BufMut, Bytes};
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue, TE, USER_AGENT};
use http::{Uri, uri::PathAndQuery};
use prost::Message;
use std::{error::Error as _, sync::Arc};
use tokio::sync::mpsc;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

/// A gRPC message is preceded by a compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;

/// Why one attempt of a gRPC call failed.
#[derive(Debug)]
pub(crate) enum AttemptFailure {
    /// The server did not process the request: it was never written, or HTTP/2 refused its stream.
    Unsent(Status),
    /// The request may have been processed, but the connection or the stream broke.
    Interrupted(Status),
    /// The response exceeds the client's size limit.
    Oversized(Status),
    /// The call completed with this status.
    Status(Status),
}

impl AttemptFailure {
    pub(crate) fn into_status(self) -> Status {
        match self {
            Self::Unsent(status) | Self::Interrupted(status) | Self::Oversized(status) | Self::Status(status) => status,
        }
    }
}

/// Encodes a request as a gRPC frame.
pub(crate) fn encode(request: &impl Message, max_bytes: usize) -> Result<Bytes> {
    let length = request.encoded_len();
    let Some(prefix) = u32::try_from(length).ok().filter(|_| length <= max_bytes) else {
        let message = format!("trying to send message larger than max ({length} vs. {max_bytes})");
        return Err(Error::Rejected(Status::resource_exhausted(message)));
    };
    let mut frame = Vec::with_capacity(PREFIX_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(prefix);
    request
        .encode(&mut frame)
        .map_err(|error| Error::Rejected(Status::internal(error.to_string())))?;
    Ok(frame.into())
}

/// The client's only decoder of responses. prost limits their nesting to 100 levels.
#[allow(
    clippy::disallowed_methods,
    reason = "a published package cannot depend on `ringd_wire_format::bounded`"
)]
pub(crate) fn decode<T: Message + Default>(message: Bytes) -> Result<T, AttemptFailure> {
    T::decode(message).map_err(|error| AttemptFailure::Status(Status::internal(error.to_string())))
}

/// Leaves messages encoded, so that the code of a call is compiled once, and not for each type of response.
struct Undecoded;

impl Decoder for Undecoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }

    /// The buffer starts empty and grows to the size of the message, which responses then share.
    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(0, 0)
    }
}

/// One attempt of a gRPC call, about to be sent on a connection.
pub(crate) struct Exchange {
    pub(super) connection: Arc<Connection>,
    pub path: &'static str,
    pub token: Option<HeaderValue>,
    /// Whether a member without a leader should refuse the call, and end it if it is a stream.
    pub checks_leader: bool,
    pub allows_stale: bool,
    pub max_receive_bytes: usize,
}

impl Exchange {
    pub(super) fn new(connection: Arc<Connection>, path: &'static str) -> Self {
        Self {
            connection,
            path,
            token: None,
            checks_leader: false,
            allows_stale: false,
            max_receive_bytes: 4 << 20,
        }
    }

    /// Sends one request, and reads one response and the status.
    pub(crate) async fn unary(self, request: Bytes) -> Result<Bytes, AttemptFailure> {
        let mut responses = self.open(request, None).await?;
        let violation = |problem| AttemptFailure::Status(Status::internal(problem));
        let response = responses
            .next()
            .await?
            .ok_or_else(|| violation("the server sent no response"))?;
        match responses.next().await? {
            None => Ok(response),
            Some(_) => Err(violation("the server sent several responses to a unary call")),
        }
    }

    /// Sends one request on a bidirectional stream, and reads its response. The stream is half-closed only after that,
    /// because etcd's gRPC proxy cancels a half-closed stream without responding.
    pub(crate) async fn first_response(self, request: Bytes) -> Result<Bytes, AttemptFailure> {
        let (requests, rest) = mpsc::channel(1);
        let mut responses = self.open(request, Some(rest)).await?;
        let ended = || AttemptFailure::Interrupted(Status::unavailable("the server ended the stream"));
        let response = responses.next().await?.ok_or_else(ended)?;
        drop(requests);
        // Dropping the stream before its end would reset it, which servers count as a failed call.
        tokio::spawn(async move { drop(tokio::time::timeout(STREAM_END_TIMEOUT, responses.next()).await) });
        Ok(response)
    }

    /// Starts the call, and waits for the response headers.
    pub(crate) async fn open(
        self,
        first: Bytes,
        rest: Option<mpsc::Receiver<Bytes>>,
    ) -> Result<ResponseMessages, AttemptFailure> {
        let (mut sender, limit) = (self.connection.sender.clone(), self.max_receive_bytes);
        let request = self.into_request(RequestBody {
            first: Some(first),
            rest,
        })?;
        let response = sender.try_send_request(request).await.map_err(|mut error| {
            let was_returned = error.take_message().is_some();
            let error = error.into_error();
            let status = Status::unavailable(describe_error(&error));
            if was_returned || was_refused(&error) {
                AttemptFailure::Unsent(status)
            } else {
                AttemptFailure::Interrupted(status)
            }
        })?;
        let (head, body) = response.into_parts();
        match Status::from_header_map(&head.headers) {
            Some(status) if status.code() == Code::Ok => Ok(ResponseMessages(None)),
            Some(status) => Err(AttemptFailure::Status(status)),
            None => {
                let messages = Streaming::new_response(Undecoded, body, head.status, None, Some(limit));
                Ok(ResponseMessages(Some(messages)))
            }
        }
    }

    fn into_request(self, body: RequestBody) -> Result<http::Request<RequestBody>, AttemptFailure> {
        const AGENT: HeaderValue = HeaderValue::from_static(concat!("ringd-client/", env!("CARGO_PKG_VERSION")));
        let invalid =
            || AttemptFailure::Status(Status::invalid_argument(format!("invalid method path {:?}", self.path)));
        let path = PathAndQuery::from_maybe_shared(Bytes::from_static(self.path.as_bytes()));
        let mut uri = http::uri::Parts::default();
        uri.scheme = Some(self.connection.scheme.clone());
        uri.authority = Some(self.connection.authority.clone());
        uri.path_and_query = Some(path.map_err(|_| invalid())?);
        let mut request = http::Request::new(body);
        *request.method_mut() = http::Method::POST;
        *request.version_mut() = http::Version::HTTP_2;
        *request.uri_mut() = Uri::from_parts(uri).map_err(|_| invalid())?;
        let headers = request.headers_mut();
        headers.insert(CONTENT_TYPE, const { HeaderValue::from_static("application/grpc") });
        headers.insert(TE, const { HeaderValue::from_static("trailers") });
        headers.insert(USER_AGENT, AGENT);
        // A member that is out of service then names the cause, instead of ending the connection.
        headers.insert(
            const { HeaderName::from_static("ringd-redials") },
            const { HeaderValue::from_static("true") },
        );
        if self.checks_leader {
            headers.insert(
                const { HeaderName::from_static("hasleader") },
                const { HeaderValue::from_static("true") },
            );
        }
        if self.allows_stale {
            headers.insert(
                const { HeaderName::from_static("ringd-allow-stale") },
                const { HeaderValue::from_static("true") },
            );
        }
        if let Some(token) = self.token {
            headers.insert(const { HeaderName::from_static("token") }, token);
        }
        Ok(request)
    }
}

/// Whether HTTP/2 guarantees that the server ignored the stream (RFC 9113, section 8.7). h2 reports a graceful GOAWAY
/// only to streams above the last one that the server accepted.
fn was_refused(error: &hyper::Error) -> bool {
    let Some(error) = error.source().and_then(|source| source.downcast_ref::<h2::Error>()) else {
        return false;
    };
    let refusal = if error.is_go_away() {
        h2::Reason::NO_ERROR
    } else {
        h2::Reason::REFUSED_STREAM
    };
    error.is_remote() && error.reason() == Some(refusal)
}

/// The response messages of one attempt of a gRPC call. `None` if the call succeeded without any.
pub(crate) struct ResponseMessages(Option<Streaming<Bytes>>);

impl ResponseMessages {
    /// The next response message, or `None` at the end of the stream. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, AttemptFailure> {
        let Some(stream) = &mut self.0 else { return Ok(None) };
        stream.message().await.map_err(|status| match status.source() {
            Some(source) => AttemptFailure::Interrupted(Status::unavailable(describe_error(source))),
            // tonic reports its size limit as `OutOfRange`, which servers use only with known messages.
            None if status.code() == Code::OutOfRange && Reason::from_message(status.message()).is_none() => {
                AttemptFailure::Oversized(oversized(status))
            }
            None => AttemptFailure::Status(status),
        })
    }
}

/// Gives tonic's error for a large response the code and the text that other gRPC clients use.
fn oversized(status: Status) -> Status {
    let sizes: Vec<u64> = status
        .message()
        .split(' ')
        .filter_map(|word| word.parse().ok())
        .collect();
    match sizes[..] {
        [size, max] => Status::resource_exhausted(format!("grpc: received message larger than max ({size} vs. {max})")),
        _ => status,
    }
}
