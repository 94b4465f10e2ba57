//! A common interface over a connection's protocol state machines, for the driver.

use ringd_reactor::serve::Notify;
use ringd_rpc::grpc;
use ringd_rpc::http::{self, ZeroCopyPayloads, http1};
use std::rc::Rc;
use std::time::Duration;

/// The protocol of a connection, detected from its first bytes.
pub(super) enum ConnectionProtocol {
    /// Too few bytes have arrived to detect the protocol.
    Unknown(Vec<u8>),
    /// gRPC over HTTP/2.
    Grpc(Box<grpc::Connection>),
    /// HTTP/1.1.
    Http1(Box<Http1State>),
}

/// An HTTP/1.1 connection and its current request.
pub(super) struct Http1State {
    pub(super) connection: http1::Connection,
    /// A request whose body is still being received.
    pub(super) incoming: Option<(http1::Request, Vec<u8>)>,
    /// The request for which the request handler takes ownership of the connection.
    pub(super) takeover: Option<http1::Request>,
    /// The number of this connection's HTTP/1.1 requests that were dispatched to the request handler.
    pub(super) number: u32,
    pub(super) response: Http1ResponseState,
    /// When the timer last found a request or a response in progress.
    pub(super) busy_at: Duration,
    /// The peer has half-closed, so the current response is the last.
    pub(super) input_ended: bool,
    /// After a protocol upgrade, wakes the task that reads the new protocol.
    pub(super) upgrade_input: Option<Rc<Notify>>,
    /// After a protocol upgrade, the bytes of an incomplete message that the reading task has buffered.
    pub(super) unfinished: usize,
}

/// The state of the response to the current request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Http1ResponseState {
    /// There is no request, or its response is complete.
    None,
    /// The response has not started.
    Due,
    /// The response has started, and its body is streamed.
    Streaming,
}

impl Http1State {
    pub(super) fn new(max_body: u64, now: Duration) -> Http1State {
        Http1State {
            connection: http1::Connection::new(max_body, now),
            incoming: None,
            takeover: None,
            number: 0,
            response: Http1ResponseState::None,
            busy_at: now,
            input_ended: false,
            upgrade_input: None,
            unfinished: 0,
        }
    }

    /// Returns the unsent bytes and the bytes of a partially received request.
    pub(super) fn held_bytes(&self) -> (usize, usize) {
        let body = self.incoming.as_ref().map_or(0, |(_, body)| body.len());
        (self.connection.output_length(), body + self.unfinished)
    }

    #[cfg(test)]
    fn buffered_bytes(&self) -> usize {
        let (output, body) = self.held_bytes();
        output + body
    }
}

impl ConnectionProtocol {
    pub(super) fn http2(&mut self) -> Option<&mut http::Connection> {
        match self {
            ConnectionProtocol::Grpc(grpc) => Some(grpc.http()),
            _ => None,
        }
    }

    /// Takes all pending output, and replaces it with the empty buffer `spare`.
    pub(super) fn take_output(&mut self, spare: Vec<u8>, now: Duration) -> (Vec<u8>, ZeroCopyPayloads) {
        match self {
            ConnectionProtocol::Unknown(_) => (spare, ZeroCopyPayloads::default()),
            ConnectionProtocol::Grpc(grpc) => grpc.http().take_vectored_output(spare, now),
            ConnectionProtocol::Http1(http1) => (http1.connection.take_output(spare, now), ZeroCopyPayloads::default()),
        }
    }

    /// The reason why the connection is closed, if it is.
    pub(super) fn closed(&self) -> Option<String> {
        match self {
            ConnectionProtocol::Unknown(_) => None,
            ConnectionProtocol::Grpc(grpc) => grpc.closed().map(|reason| reason.to_string()),
            ConnectionProtocol::Http1(http1) => http1
                .connection
                .is_closed()
                .then(|| "HTTP/1.1 connection serves no more requests".to_string()),
        }
    }

    /// Whether the connection carries an endless response, such as a watch.
    pub(super) fn has_endless(&mut self) -> bool {
        match self {
            ConnectionProtocol::Unknown(_) => false,
            ConnectionProtocol::Grpc(grpc) => grpc.http().has_endless(),
            ConnectionProtocol::Http1(http1) => http1.connection.is_endless(),
        }
    }

    /// Whether every call that is in flight is endless.
    pub(super) fn has_only_endless(&mut self) -> bool {
        match self {
            ConnectionProtocol::Unknown(_) => true,
            ConnectionProtocol::Grpc(grpc) => grpc.http().has_only_endless(),
            ConnectionProtocol::Http1(http1) => {
                http1.connection.is_endless() || http1.response == Http1ResponseState::None
            }
        }
    }

    pub(super) fn wants_read(&mut self) -> bool {
        match self {
            ConnectionProtocol::Unknown(_) => true,
            ConnectionProtocol::Grpc(grpc) => grpc.http().wants_read(),
            ConnectionProtocol::Http1(http1) => {
                http1.connection.wants_read() && !http1.input_ended && http1.takeover.is_none()
            }
        }
    }

    #[cfg(test)]
    pub(super) fn buffered_bytes(&self) -> usize {
        match self {
            ConnectionProtocol::Unknown(bytes) => bytes.len(),
            ConnectionProtocol::Grpc(grpc) => grpc.buffered_bytes(),
            ConnectionProtocol::Http1(http1) => http1.buffered_bytes(),
        }
    }

    /// Runs the timers that are due. Returns whether the connection needs a flush.
    pub(super) fn on_timer(&mut self, now: Duration) -> bool {
        match self {
            ConnectionProtocol::Unknown(_) => false,
            ConnectionProtocol::Grpc(grpc) => {
                let due = now >= grpc.http().deadline();
                if due {
                    grpc.http().on_timer(now);
                }
                due
            }
            ConnectionProtocol::Http1(http1) => {
                let wanted_read = http1.connection.wants_read();
                http1.connection.on_timer(now);
                http1.connection.is_closed() || http1.connection.wants_read() != wanted_read
            }
        }
    }

    /// Starts a graceful shutdown.
    pub(super) fn shutdown(&mut self, now: Duration) {
        match self {
            ConnectionProtocol::Unknown(_) => {}
            ConnectionProtocol::Grpc(grpc) => grpc.http().shutdown(now),
            ConnectionProtocol::Http1(http1) => http1.connection.shutdown(),
        }
    }
}
