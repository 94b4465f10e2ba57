//! Settings for client connections and their listeners.

use ringd_memory::pool::Pool;
use ringd_rpc::grpc;
use ringd_rpc::http;
use ringd_tls::{Acceptor, offered_protocols};
use std::sync::Arc;
use std::time::Duration;

/// The settings and limits for one serve core's connections.
#[derive(Clone, Debug)]
pub struct ConnectionOptions {
    /// The HTTP/2 settings.
    pub http: Arc<http::Config>,
    /// The gRPC settings.
    pub grpc: Arc<grpc::Config>,
    /// Longest body of an HTTP/1.1 request, in bytes.
    pub max_body: u64,
    /// Maximum number of connections per serve core; further ones are closed immediately.
    pub connections: usize,
    /// The memory for connections, unsent responses and partially received requests, which all serve cores share.
    pub pool: Pool,
    /// The number of those cores.
    pub serve_cores: usize,
    /// Settings by listener index. A listener without an entry has no TLS and accepts both protocols.
    pub listeners: Arc<[ListenerSettings]>,
}

/// Settings of one listener's connections.
#[derive(Clone, Debug, Default)]
pub struct ListenerSettings {
    /// The accepted protocols.
    pub protocols: AcceptedProtocols,
    /// The TLS acceptor; `None` for plaintext.
    pub security: Option<Arc<Acceptor>>,
    /// For a port that serves both TLS and plaintext: the listener index for connections that do not begin with TLS.
    pub plaintext: Option<usize>,
}

/// The protocols that a listener accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AcceptedProtocols {
    /// gRPC over HTTP/2, and HTTP/1.1, detected from the first bytes.
    #[default]
    Both,
    /// gRPC only; a client that sends anything else is disconnected.
    Grpc,
    /// HTTP/1.1 only; the HTTP/2 preface gets an HTTP/1.1 error response.
    Http1,
}

/// Whether the handshakes of gRPC clients complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gate {
    Open,
    /// Connections are held until the gate opens, and closed if that takes longer than `timeout`.
    Closed {
        timeout: Duration,
    },
}

/// A client that offers one of these by ALPN may be a probe or an operator's tool.
const UNGATED_PROTOCOLS: [&[u8]; 2] = [b"http/1.1", b"ringd-client"];

impl Gate {
    /// Whether something that has waited this long for the gate to open must give up.
    pub fn has_timed_out(self, waited: Duration) -> bool {
        matches!(self, Gate::Closed { timeout } if waited >= timeout)
    }

    /// Whether the TLS handshake that begins with `hello` is held.
    pub(super) fn holds(self, hello: &[u8]) -> bool {
        self != Gate::Open
            && offered_protocols(hello).any(|name| name == b"h2")
            && !offered_protocols(hello).any(|name| UNGATED_PROTOCOLS.contains(&name))
    }
}
