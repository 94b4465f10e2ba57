//! Identifiers of connections, gRPC calls and HTTP exchanges, and information about a connection's client.

use ringd_rpc::grpc::CallId;
use std::net::SocketAddr;
use std::rc::Rc;

/// Identifies a connection among those of one serve core. Keys are not reused while the thread runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionKey {
    pub(super) slot: u32,
    pub(super) generation: u32,
}

impl ConnectionKey {
    /// The connection's index in its thread's connection table; no other open connection there has the same index.
    pub fn slot(self) -> usize {
        self.slot as usize
    }
}

/// Identifies a gRPC call among those of one serve core. Identifiers are not reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Call {
    /// The connection that the call, or its parent request, arrived on.
    pub connection: ConnectionKey,
    pub(super) id: GrpcCallLocator,
}

impl Call {
    /// Whether a task of this thread has made the call, rather than a client.
    pub fn is_in_process(self) -> bool {
        matches!(self.id, GrpcCallLocator::Local(_))
    }
}

/// Identifies a gRPC call among the HTTP/2 streams of its connection, or among the thread's in-process calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum GrpcCallLocator {
    /// A call from a client.
    Stream(CallId),
    /// An in-process gRPC call, made by a task on this thread.
    Local(InProcessCallId),
}

/// Identifies an in-process gRPC call among those of one serve core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct InProcessCallId {
    pub(super) slot: u32,
    pub(super) generation: u32,
}

/// The client request on whose behalf an in-process gRPC call is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OriginatingClientRequest {
    /// A gRPC call, with the tag that `RequestHandler::started` returned for it.
    Call(Call, u64),
    /// A plain HTTP request.
    Exchange(HttpExchangeId),
}

impl OriginatingClientRequest {
    /// The connection that the request arrived on.
    pub(super) fn connection(&self) -> ConnectionKey {
        match self {
            OriginatingClientRequest::Call(call, _) => call.connection,
            OriginatingClientRequest::Exchange(exchange) => exchange.connection,
        }
    }

    /// The identifier of an in-process gRPC call made on behalf of this request.
    pub(super) fn call(&self, id: GrpcCallLocator) -> Call {
        let connection = self.connection();
        Call { connection, id }
    }
}

/// Identifies a plain HTTP request and its response within one serve core. Identifiers are not reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct HttpExchangeId {
    /// The connection that the request arrived on.
    pub connection: ConnectionKey,
    pub(super) request: RequestId,
}

impl HttpExchangeId {
    /// Whether the request came over HTTP/1.
    pub fn is_http1(self) -> bool {
        matches!(self.request, RequestId::Number(_))
    }
}

/// Identifies a request on its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum RequestId {
    /// The sequence number of an HTTP/1.1 request.
    Number(u32),
    /// The stream of an HTTP/2 request.
    Stream(CallId),
}

/// The address and identity of a connection's client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientInfo {
    /// The peer's address; `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    /// The index of the listener that accepted the connection.
    pub listener: usize,
    /// The common name (CN) of the verified client certificate.
    pub common_name: Option<Rc<str>>,
}
