//! What names connections, calls and exchanges, and who is behind a connection.

use crate::grpc::CallId;
use std::net::SocketAddr;
use std::rc::Rc;

/// Names a connection of a core for as long as the core runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionKey {
    pub(super) slot: u32,
    pub(super) generation: u32,
}

impl ConnectionKey {
    /// A small number that no other open connection of the core has.
    pub fn slot(self) -> usize {
        self.slot as usize
    }
}

/// Names a call on a core. A call that is over is named by nothing again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Call {
    /// The connection it came in by, or on whose behalf it is made.
    pub connection: ConnectionKey,
    pub(super) id: Id,
}

/// Names a call on its connection, or beside all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Id {
    /// It came in.
    Stream(CallId),
    /// A task makes it.
    Local(LocalId),
}

/// Names a local call of a core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct LocalId {
    pub(super) slot: u32,
    pub(super) generation: u32,
}

/// Whose request makes a task of the core call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParentRequest {
    /// That of a call, with the tag that the handler gave it.
    Call(Call, u64),
    /// One of plain HTTP.
    Exchange(Exchange),
}

impl ParentRequest {
    /// The connection it came in by.
    pub fn connection(&self) -> ConnectionKey {
        match self {
            ParentRequest::Call(call, _) => call.connection,
            ParentRequest::Exchange(exchange) => exchange.connection,
        }
    }

    /// A call on it.
    pub(super) fn call(&self, id: Id) -> Call {
        let connection = self.connection();
        Call { connection, id }
    }
}

/// Names one request and its answer on a core. An exchange that is over is named by nothing again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Exchange {
    /// The connection it came in by.
    pub connection: ConnectionKey,
    pub(super) request: RequestId,
}

impl Exchange {
    /// Whether the request came over HTTP/1.
    pub fn is_http1(self) -> bool {
        matches!(self.request, RequestId::Number(_))
    }
}

/// Names a request on its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum RequestId {
    /// Over HTTP/1.1, where one comes after the other.
    Number(u32),
    /// Over HTTP/2.
    Stream(CallId),
}

/// Who is on the other side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientInfo {
    /// The peer's address; `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    /// Which of the listeners it came in by.
    pub listener: usize,
    /// The common name of the certificate that it has shown, and that was found good.
    pub common_name: Option<Rc<str>>,
}
