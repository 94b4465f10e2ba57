//! Blocking unary gRPC calls, for the discovery service and the collector of spans.
//!
//! A call has a deadline, and the memory for its response is bounded.

mod connection;
#[cfg(test)]
mod tests;

use self::connection::{Http2Connection, UnaryResponse};
use prost::Message;
use ringd_config::values::NetAddress;
use ringd_reactor::blocking::Connection;
use ringd_tls::TlsContext;
use ringd_wire_format::bounded;
use std::io;
use std::time::{Duration, Instant};

/// The reason why a call failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// An I/O or transport error.
    #[error("{address}: {source}")]
    Connection {
        /// The server's address.
        address: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The response is not valid gRPC.
    #[error("{address}: {reason}")]
    Protocol {
        /// The server's address.
        address: String,
        /// A description of the protocol violation.
        reason: String,
    },
    /// The server returned an error status.
    #[error("{address}: {message} (code {code})")]
    Status {
        /// The server's address.
        address: String,
        /// The gRPC status code.
        code: u32,
        /// The gRPC status message.
        message: String,
    },
}

/// The timeouts of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallTimeouts {
    /// The timeout for connecting to one of the server's addresses.
    pub dial: Duration,
    /// The timeout for the gRPC request, counted from when the connection is established.
    pub request: Duration,
}

/// Calls one server. Successive calls share a connection, because a new one for each could use up the local ports.
pub(super) struct UnaryClient<'s> {
    target: NetAddress,
    security: Option<&'s TlsContext>,
    timeouts: CallTimeouts,
    /// The connection of the last call, unless that failed.
    idle: Option<Http2Connection>,
}

impl<'s> UnaryClient<'s> {
    /// Creates a client that connects at its first call. With `security` the connection uses TLS.
    pub(super) fn new(target: NetAddress, security: Option<&'s TlsContext>, timeouts: CallTimeouts) -> Self {
        UnaryClient {
            target,
            security,
            timeouts,
            idle: None,
        }
    }

    /// Closes the idle connection. Nothing reads it between calls, so it would delay the server's graceful shutdown.
    pub(super) fn disconnect(&mut self) {
        self.idle = None;
    }

    /// Calls the method `path`. `token` is an auth token.
    pub(super) fn call<R: Message + Default>(
        &mut self,
        token: Option<&str>,
        path: &str,
        request: &impl Message,
    ) -> Result<R, CallError> {
        let (address, authority) = (self.target.to_string(), self.target.authority());
        let mut fields = vec![
            (":method", "POST"),
            (":scheme", if self.security.is_some() { "https" } else { "http" }),
            (":path", path),
            (":authority", &authority),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ];
        fields.extend(token.map(|token| ("token", token)));
        let message = request.encode_to_vec();
        let body = [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat();
        let response = match self.exchange(&fields, &body) {
            Ok(response) => response,
            Err(source) => return Err(CallError::Connection { address, source }),
        };
        let reason = match response.status {
            Some((0, _)) => match bounded::decode::<R>(response.body.get(5..).unwrap_or_default()) {
                Ok(message) => return Ok(message),
                Err(error) => error.to_string(),
            },
            Some((code, message)) => return Err(CallError::Status { address, code, message }),
            None => "response has no grpc-status".to_string(),
        };
        Err(CallError::Protocol { address, reason })
    }

    fn exchange(&mut self, fields: &[(&str, &str)], body: &[u8]) -> io::Result<UnaryResponse> {
        let deadline = Instant::now() + self.timeouts.request;
        let idle = (self.idle.take()).and_then(|mut idle| idle.resume(deadline).then_some(idle));
        let connection = idle.map_or_else(|| self.dial(), Ok)?;
        match self.exchange_on(connection, fields, body) {
            // After any other error the server may have processed the request, so it is not sent again.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                self.exchange_on(self.dial()?, fields, body)
            }
            result => result,
        }
    }

    fn dial(&self) -> io::Result<Http2Connection> {
        let CallTimeouts { dial, request } = self.timeouts;
        let deadline = Instant::now() + dial + request;
        Connection::dial(&self.target, (self.security, &["h2"]), dial, deadline).map(Http2Connection::new)
    }

    fn exchange_on(
        &mut self,
        mut connection: Http2Connection,
        fields: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<UnaryResponse> {
        let response = connection.exchange(fields, body, Instant::now() + self.timeouts.request)?;
        self.idle = Some(connection);
        Ok(response)
    }
}
