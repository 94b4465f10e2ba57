//! The driver's state for one connection: its protocol, its calls and its buffered bytes.

use super::holdings::{Charge, Holdings};
use super::ids::ClientInfo;
use super::memory::ClientBufferUsage;
use super::pace::UploadPace;
use super::plain::NonGrpcHttp2Requests;
use super::protocol::{ConnectionProtocol, Http1ResponseState};
use crate::limits::CONNECTION_BYTES;
use ringd_reactor::serve::{Notify, SocketStream};
use ringd_rpc::grpc::CallId;
use ringd_rpc::limits::GRPC_SLOTS_KEPT;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

/// The connection driver's record of a gRPC call, indexed by the slot of its HTTP/2 stream.
#[derive(Clone, Copy)]
pub(super) struct GrpcCallState {
    pub(super) id: CallId,
    pub(super) tag: u64,
    pub(super) deadline: Option<Duration>,
}

/// A buffer that the socket accepted only in part. A separate task writes the rest.
#[derive(Clone, Copy)]
pub(super) struct PartialSocketWrite {
    pub(super) left: usize,
    /// The length of the whole output buffer, which stays allocated until all of it is written to the socket.
    pub(super) length: usize,
    /// When the socket last accepted bytes.
    pub(super) progressed: Duration,
}

/// A connection's place among the [uploads](super::uploads).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UploadState {
    /// The connection neither waits nor has the turn.
    Free,
    /// The connection waits, and is not read.
    Parked,
    /// The connection waits, but is read, because HTTP/2 flow control holds its large messages back.
    HeldBack,
    /// The connection has the turn. When the turn began, it held this many bytes of partial requests.
    Turn { held_before: usize },
}

/// A connection whose TLS handshake is in flight.
pub(super) struct Handshake {
    pub(super) address: Option<SocketAddr>,
    pub(super) opened: Duration,
    pub(super) holdings: Holdings,
    /// Ends the handshake's task.
    pub(super) abort: Rc<Notify>,
}

/// One accepted connection.
pub(super) struct Connection {
    pub(super) generation: u32,
    pub(super) info: ClientInfo,
    pub(super) stream: SocketStream,
    pub(super) protocol: ConnectionProtocol,
    pub(super) opened: Duration,
    /// When bytes were last received.
    pub(super) received: Duration,
    pub(super) calls: Vec<Option<GrpcCallState>>,
    /// HTTP/2 requests that are not gRPC calls.
    pub(super) plain: NonGrpcHttp2Requests,
    pub(super) writing: Option<PartialSocketWrite>,
    /// This connection's memory usage as `Net::recount` last added it to the total of all connections.
    pub(super) counted: ClientBufferUsage,
    pub(super) holdings: Holdings,
    /// The part of the holdings that [`Connection::state_bytes`] measures.
    pub(super) charge: Charge,
    /// The memory of the TLS session, if there is one.
    pub(super) tls_bytes: usize,
    /// An empty buffer for the next output.
    pub(super) spare: Vec<u8>,
    /// Wakes the producers of streamed HTTP responses when the output has drained.
    pub(super) drained: Vec<Rc<Notify>>,
    pub(super) dirty: bool,
    /// Whether the gate withholds the connection's output.
    pub(super) is_held: bool,
    /// Some of the connection's events were deferred to the next loop iteration. Nothing is read until they are
    /// handled.
    pub(super) has_backlog: bool,
    /// The read task handles that backlog, so that it is charged to the connection's flow. Otherwise the flush does.
    pub(super) is_input_backlog: bool,
    /// Backpressure: events are deferred until the handler calls `Net::resume_reading`.
    pub(super) paused: bool,
    /// Backpressure on the connection's large requests.
    pub(super) upload: UploadState,
    pub(super) pace: UploadPace,
    /// The bytes of partial requests at the end of its last turn.
    pub(super) held_after_turn: usize,
    /// Wakes the connection's read task when it may read from the socket again.
    pub(super) resume: Rc<Notify>,
    /// Ends the read task's wait for the socket.
    pub(super) interrupt: Rc<Notify>,
    /// The time since which the connection has had no other call, if a shutdown has ended one of its streams.
    pub(super) expendable_since: Option<Duration>,
}

impl Connection {
    #[cfg(test)]
    pub(super) fn buffered_bytes(&self) -> usize {
        self.writing.map_or(0, |writing| writing.left) + self.protocol.buffered_bytes()
    }

    /// Records a read of the socket, before its bytes are parsed.
    pub(super) fn record_read(&mut self, bytes: usize, now: Duration) {
        let is_awaited = self.counted.requests > 0 && self.upload != UploadState::HeldBack;
        self.pace
            .record(bytes, is_awaited.then(|| now.saturating_sub(self.received)));
        self.received = now;
    }

    /// How long an HTTP/1.1 connection has been silent between two requests. Call it on every tick of the timer.
    pub(super) fn idle_time(&mut self, now: Duration) -> Duration {
        let ConnectionProtocol::Http1(http1) = &mut self.protocol else {
            return Duration::ZERO;
        };
        if http1.incoming.is_some() || http1.response != Http1ResponseState::None || self.writing.is_some() {
            http1.busy_at = now;
        }
        now.saturating_sub(http1.busy_at.max(self.received))
    }

    /// Returns the state of a gRPC call on this connection.
    pub(super) fn slot(&self, id: CallId) -> Option<&GrpcCallState> {
        self.calls.get(id.slot())?.as_ref().filter(|slot| slot.id == id)
    }

    /// Records a call that has started.
    pub(super) fn remember(&mut self, slot: GrpcCallState) {
        let index = slot.id.slot();
        if self.calls.len() <= index {
            self.calls.resize(index + 1, None);
        }
        self.calls[index] = Some(slot);
    }

    /// The memory of the connection and its streams, apart from messages.
    pub(super) fn state_bytes(&self) -> usize {
        let protocol = match &self.protocol {
            ConnectionProtocol::Unknown(_) => 0,
            ConnectionProtocol::Grpc(grpc) => grpc.state_bytes(),
            ConnectionProtocol::Http1(http1) => http1.connection.state_bytes(),
        };
        CONNECTION_BYTES + self.tls_bytes + self.spare.capacity() + size_of_val(&self.calls[..]) + protocol
    }

    /// Frees the tables that a burst of calls has left, once all of them have ended.
    pub(super) fn shrink_if_idle(&mut self) {
        if let ConnectionProtocol::Grpc(grpc) = &mut self.protocol
            && grpc.shrink_if_idle()
            && self.calls.len() > GRPC_SLOTS_KEPT
        {
            self.calls = Vec::new();
        }
        self.charge.set(self.state_bytes());
    }

    /// The bytes that the connection currently buffers.
    pub(super) fn memory_usage(&self) -> ClientBufferUsage {
        let (responses, requests) = match &self.protocol {
            ConnectionProtocol::Unknown(bytes) => (0, bytes.len()),
            ConnectionProtocol::Grpc(grpc) => {
                let unfinished = grpc.unfinished_bytes() + self.plain.unfinished_bytes();
                (grpc.unsent_bytes(), unfinished)
            }
            ConnectionProtocol::Http1(http1) => http1.held_bytes(),
        };
        ClientBufferUsage {
            responses: responses + self.writing.map_or(0, |writing| writing.length),
            requests,
            overdraft: match self.upload {
                UploadState::Turn { held_before } => requests.saturating_sub(held_before),
                _ => 0,
            },
        }
    }
}
