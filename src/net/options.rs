//! Settings of a core's connections.

use crate::grpc;
use crate::http;
use crate::tls::Acceptor;
use std::sync::Arc;

/// Settings of a core's connections.
#[derive(Clone, Debug)]
pub struct Options {
    /// HTTP/2.
    pub http: Arc<http::Config>,
    /// gRPC.
    pub grpc: Arc<grpc::Config>,
    /// Longest body of an HTTP/1.1 request, in bytes.
    pub max_body: u64,
    /// Connections that the core takes; more are closed at once.
    pub connections: usize,
    /// What may wait to be sent on all of them, in bytes.
    pub response_bytes_max: usize,
    /// What they may hold of messages that are not whole, in bytes.
    pub request_bytes_max: usize,
    /// The listeners, by their numbers; further ones are plain and speak everything.
    pub listeners: Arc<[Listener]>,
}

/// What goes for the connections of one listener.
#[derive(Clone, Debug, Default)]
pub struct Listener {
    /// What is spoken.
    pub protocols: Protocols,
    /// What secures them, if that is wanted.
    pub security: Option<Arc<Acceptor>>,
    /// If its port serves both with TLS and without: the listener of the connections that do not begin with TLS.
    pub plaintext: Option<usize>,
}

/// What the peers of a listener may speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocols {
    /// HTTP/2 with gRPC, and HTTP/1.1: the first bytes tell.
    #[default]
    Both,
    /// gRPC; who begins with something else is disconnected.
    Grpc,
    /// HTTP/1.1; HTTP/2 is refused in its words.
    Http1,
}
