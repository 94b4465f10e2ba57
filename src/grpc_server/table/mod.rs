//! One serve core's connection table, and the API for sending responses.

mod exchanges;
mod gate;

use super::connection::{Connection, Handshake, UploadState};
use super::holdings::{Charge, CoreHoldings, Holdings};
use super::ids::{Call, ClientInfo, ConnectionKey, GrpcCallLocator, OriginatingClientRequest, RequestId};
use super::local_calls::{self, InProcessCallState, InProcessGrpcCalls};
use super::memory::{ClientBufferUsage, ConnectionMemoryBudget, ResponseMemoryPermit};
use super::options::{ConnectionOptions, Gate};
use super::pace::UploadPace;
use super::plain::NonGrpcHttp2Requests;
use super::protocol::ConnectionProtocol;
use super::sink::ResponseSink;
use crate::limits::NET_LOCAL_STREAMS;
use crate::limits::{CONNECTION_BYTES, TLS_BYTES};
use bytes::Bytes;
use ringd_reactor::serve::{Notify, SocketStream};
use ringd_rpc::grpc::{self, Status};
use ringd_rpc::http::{ErrorCode, SendError};
use slab::Slab;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// Keys visited by a connection's calls that count as one event towards its `NET_EVENTS_PER_ITERATION`.
const NET_KEYS_PER_EVENT: usize = 16;
/// While responses take more than this part (1/N) of their memory, unsynced watches get short messages.
const NET_SHORT_MESSAGES_PART: usize = 8;

/// The zero of [`Net::now`]. It is static, so that [`Net::clock`] needs no connection table.
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The connection and traffic counters of one serve core since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficStatistics {
    /// Connections open now.
    pub connections: usize,
    /// Bytes received.
    pub received_bytes: u64,
    /// Bytes sent.
    pub sent_bytes: u64,
    /// Socket writes, each with one connection's output of a loop iteration.
    pub sends: u64,
}

/// The connections of one serve core. Output is buffered, and flushed at the end of each event loop iteration.
pub struct Net {
    pub(super) connections: Slab<Connection>,
    pub(super) dirty: Vec<usize>,
    /// The in-process gRPC calls made by this thread's own tasks.
    pub(super) locals: InProcessGrpcCalls,
    pub(super) statistics: TrafficStatistics,
    pub(super) memory: ConnectionMemoryBudget,
    pub(super) options: ConnectionOptions,
    pub(super) holdings: Rc<CoreHoldings>,
    pub(super) handshakes: Slab<Handshake>,
    pub(super) gate: Gate,
    pub(super) closing: bool,
    /// Shutdown is complete, and the flush task exits.
    pub(super) ended: bool,
    /// Fully flushed sockets, each kept until the peer closes its side or the deadline passes.
    pub(super) lingering: Vec<(Duration, SocketStream)>,
    /// Connections that the request handler took, listed until their read tasks exit.
    pub(super) handed_off: Vec<ConnectionKey>,
    pub(super) began: Instant,
    /// Extra work charged to the connection whose events are being dispatched, counted as a number of events.
    pub(super) spent: usize,
    now: Duration,
    generation: u32,
}

impl Net {
    pub(super) fn new(options: ConnectionOptions) -> Net {
        Net {
            connections: Slab::new(),
            dirty: Vec::new(),
            locals: InProcessGrpcCalls::default(),
            statistics: TrafficStatistics::default(),
            memory: ConnectionMemoryBudget::new(&options),
            holdings: CoreHoldings::new(&options.pool, options.serve_cores),
            options,
            handshakes: Slab::new(),
            gate: Gate::Open,
            closing: false,
            ended: false,
            lingering: Vec::new(),
            handed_off: Vec::new(),
            began: *EPOCH,
            spent: 0,
            now: EPOCH.elapsed(),
            generation: 0,
        }
    }

    /// The time since the first serve core started, as of the last event.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Reads the clock of [`Net::now`], for a task that has taken a connection over.
    pub fn clock() -> Duration {
        EPOCH.elapsed()
    }

    /// [`Net::now`] as an [`Instant`].
    pub fn instant(&self) -> Instant {
        self.instant_at(self.now)
    }

    /// A time on the clock of [`Net::now`] as an [`Instant`].
    pub(super) fn instant_at(&self, time: Duration) -> Instant {
        self.began + time
    }

    /// Reads the clock and updates [`Net::now`].
    pub(super) fn tick(&mut self) -> Duration {
        self.now = self.began.elapsed();
        self.now
    }

    /// This thread's connection and traffic counters since startup.
    pub fn statistics(&self) -> TrafficStatistics {
        TrafficStatistics {
            connections: self.connections.len(),
            ..self.statistics
        }
    }

    /// The local address of a connection; `None` if it is closed or on a Unix socket.
    pub fn local_address(&self, connection: ConnectionKey) -> Option<SocketAddr> {
        self.connections[self.find(connection)?].stream.local_address()
    }

    /// A lower bound on how long a connection's input has waited to be read. It costs a system call.
    pub fn input_age(&self, connection: ConnectionKey) -> Duration {
        (self.find(connection)).map_or(Duration::ZERO, |slot| self.connections[slot].stream.input_age())
    }

    /// Returns the memory usage of all connections, and its limits.
    pub fn memory(&self) -> (ClientBufferUsage, ClientBufferUsage) {
        (self.memory.used, self.memory.limits())
    }

    /// The memory of the connections and of what they hold open, without requests and responses.
    pub fn connection_bytes(&self) -> usize {
        self.holdings.bytes()
    }

    /// Counts `bytes` against a connection's [holdings](super::holdings), until the result is dropped.
    pub fn charge(&self, connection: ConnectionKey, bytes: usize) -> Charge {
        let holdings = self.find(connection).map(|slot| &self.connections[slot].holdings);
        holdings.map(|holdings| holdings.charge(bytes)).unwrap_or_default()
    }

    /// The client of a connection that is still open.
    pub fn peer(&self, connection: ConnectionKey) -> Option<&ClientInfo> {
        let slot = self.find(connection)?;
        Some(&self.connections[slot].info)
    }

    /// Completes a unary call: headers, one message of exactly `length` bytes that `write` appends, and status OK.
    ///
    /// # Panics
    /// If `write` appends a different number of bytes.
    pub fn reply(&mut self, call: Call, length: usize, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        self.sending(call, |to| to.reply(length, write))
    }

    /// Sends a message. It is not copied until it is written to the output buffer.
    #[cfg(test)]
    pub(super) fn send_message(&mut self, call: Call, message: Bytes) -> Result<(), SendError> {
        self.sending(call, |to| to.send_message(message))
    }

    /// Sends a message of exactly `length` bytes, which `write` appends in place if it can be sent immediately.
    ///
    /// # Panics
    /// If `write` appends a different number of bytes.
    pub fn send_message_with(
        &mut self,
        call: Call,
        length: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), SendError> {
        self.sending(call, |to| to.send_message_with(length, write))
    }

    /// Sends the gRPC message `head` + `body` without copying `body`, but only if the flush at the end of this loop
    /// iteration can write it, so that a slow client never keeps `body` allocated. Returns whether the message was
    /// sent.
    pub fn try_send_shared(&mut self, call: Call, head: &[u8], body: Bytes) -> bool {
        let (GrpcCallLocator::Stream(id), Some(slot)) = (call.id, self.find(call.connection)) else {
            return false;
        };
        let connection = &mut self.connections[slot];
        let is_sent = match &mut connection.protocol {
            ConnectionProtocol::Grpc(grpc) if connection.writing.is_none() => grpc.try_send_shared(id, head, body),
            _ => false,
        };
        self.mark(slot);
        self.recount(slot);
        is_sent
    }

    /// Begins a message of `length` bytes that is sent in parts, as capacity becomes available.
    pub fn begin_message(&mut self, call: Call, length: usize) -> Result<(), SendError> {
        self.sending(call, |to| to.begin_message(length))
    }

    /// Sends the next part of the current message.
    ///
    /// # Panics
    /// If the parts are longer than the message.
    pub fn send_part(&mut self, call: Call, part: Bytes) -> Result<(), SendError> {
        self.sending(call, |to| to.send_part(part))
    }

    /// Completes a call with a status.
    pub fn finish(&mut self, call: Call, status: &Status) -> Result<(), SendError> {
        self.sending(call, |to| to.finish(status))
    }

    /// Aborts a call without a status. Does nothing if the call is already closed.
    fn cancel(&mut self, call: Call, code: ErrorCode) {
        let _ = self.sending(call, |to| {
            to.cancel(code);
            Ok(())
        });
    }

    /// Applies backpressure to one call: while it is paused, its client can send at most its flow control window.
    pub fn set_paused(&mut self, call: Call, paused: bool) {
        let _ = self.sending(call, |to| {
            to.set_paused(paused);
            Ok(())
        });
    }

    /// The bytes that a call should produce now, given flow control and the memory budget; 0 if the call is closed.
    pub fn capacity(&self, call: Call) -> usize {
        match self.may_produce(call) {
            true => self.own_capacity(call),
            false => 0,
        }
    }

    /// Whether a call has much output that waits only for the flush at the end of this loop iteration, not for its
    /// peer.
    pub fn is_flushing(&self, call: Call) -> bool {
        let (GrpcCallLocator::Stream(id), Some(slot)) = (call.id, self.find(call.connection)) else {
            return false;
        };
        let connection = &self.connections[slot];
        connection.writing.is_none()
            && matches!(&connection.protocol, ConnectionProtocol::Grpc(grpc) if grpc.is_flushing(id))
    }

    /// The bytes queued on a call that its client has not consumed yet.
    pub fn queued(&self, call: Call) -> usize {
        match call.id {
            GrpcCallLocator::Stream(id) => self.grpc(call.connection).map_or(0, |grpc| grpc.queued(id)),
            GrpcCallLocator::Local(id) => self.locals.get(id).map_or(0, |local| local.memory_usage().responses),
        }
    }

    /// Counts visiting `keys` keys against the current connection's work budget, so that it yields to others sooner.
    pub fn charge_keys(&mut self, keys: usize) {
        self.spent += keys / NET_KEYS_PER_EVENT;
    }

    /// Discards further input of a call; see [`grpc::Connection::ignore_input`](ringd_rpc::grpc::Connection).
    pub fn ignore_input(&mut self, call: Call) {
        let _ = self.sending(call, |to| {
            to.ignore_input();
            Ok(())
        });
    }

    /// Applies backpressure to a connection: nothing is read or dispatched until [`Net::resume_reading`]. Output is
    /// still sent.
    pub fn pause_reading(&mut self, connection: ConnectionKey) {
        if let Some(slot) = self.find(connection) {
            self.connections[slot].paused = true;
        }
    }

    /// Resumes a paused connection.
    pub fn resume_reading(&mut self, connection: ConnectionKey) {
        let Some(slot) = self.find(connection) else { return };
        self.connections[slot].paused = false;
        self.connections[slot].resume.notify();
        if !self.connections[slot].is_input_backlog {
            self.mark(slot);
        }
    }

    /// The bytes that flow control allows on a call, regardless of the memory budget.
    pub(super) fn own_capacity(&self, call: Call) -> usize {
        match call.id {
            GrpcCallLocator::Stream(id) => self.grpc(call.connection).map_or(0, |grpc| grpc.capacity(id)),
            GrpcCallLocator::Local(id) => self.locals.get(id).map_or(0, InProcessCallState::capacity),
        }
    }

    /// Requests one call of [`writable`](super::RequestHandler::writable) when the gRPC call has send capacity.
    pub fn notify_writable(&mut self, call: Call) {
        let is_local = matches!(call.id, GrpcCallLocator::Local(_));
        if self.own_capacity(call) > 0 && (is_local || self.capacity(call) == 0) {
            return self.memory.wait(call);
        }
        let _ = self.sending(call, |to| {
            to.notify_writable();
            Ok(())
        });
    }

    /// Whether a response can still be sent on a call.
    pub fn is_open(&self, call: Call) -> bool {
        match call.id {
            GrpcCallLocator::Stream(id) => self.grpc(call.connection).is_some_and(|grpc| grpc.is_open(id)),
            GrpcCallLocator::Local(id) => self.locals.get(id).is_some_and(InProcessCallState::is_open),
        }
    }

    /// Whether there is room for a new call. `is_endless` is whether it lasts until its client cancels it.
    pub fn admits(&self, call: Call, is_endless: bool) -> bool {
        let has_room =
            || (self.find(call.connection)).is_none_or(|slot| self.connections[slot].charge.has_room(is_endless));
        match call.id {
            GrpcCallLocator::Stream(_) => has_room(),
            // The request that makes a brief in-process call has been admitted, and must be able to complete.
            GrpcCallLocator::Local(_) => !is_endless || self.locals.len() <= NET_LOCAL_STREAMS && has_room(),
        }
    }

    /// Marks a call that lasts until its client cancels it, such as a watch. Its producer must stop while it has no
    /// capacity. The client may then read nothing for any time, within the [memory limits](super::stalled).
    pub fn set_endless(&mut self, call: Call) {
        let Some(slot) = self.find(call.connection) else { return };
        let request = match (call.id, self.local(call).map(|local| local.parent)) {
            (GrpcCallLocator::Stream(id), _) => RequestId::Stream(id),
            (_, Some(OriginatingClientRequest::Exchange(exchange))) => exchange.request,
            // A nested call has no client of its own.
            _ => return,
        };
        match (&mut self.connections[slot].protocol, request) {
            (ConnectionProtocol::Grpc(grpc), RequestId::Stream(id)) => grpc.http().set_endless(id),
            (ConnectionProtocol::Http1(http1), RequestId::Number(_)) => http1.connection.set_endless(),
            _ => {}
        }
    }

    /// Marks an endless call that the shutdown ends, and that its client resumes elsewhere. The shutdown does not wait
    /// for a client that has stopped reading it.
    pub fn set_expendable(&mut self, call: Call) {
        if let Some(slot) = self.find(call.connection) {
            self.connections[slot].expendable_since = Some(self.now);
        }
    }

    /// Whether responses take so much memory that producers should keep their messages short.
    pub fn prefers_short_messages(&self) -> bool {
        self.memory.has_committed_part(NET_SHORT_MESSAGES_PART)
    }

    /// The bytes buffered for all clients: received but not dispatched, queued, or waiting to be sent.
    #[cfg(test)]
    pub(super) fn buffered_bytes(&self) -> usize {
        self.connections
            .iter()
            .map(|(_, connection)| connection.buffered_bytes())
            .sum()
    }

    /// Updates the memory accounting with a connection's current usage.
    pub(super) fn recount(&mut self, slot: usize) {
        let Some(connection) = self.connections.get_mut(slot) else {
            return;
        };
        connection.charge.set(connection.state_bytes());
        let now = connection.memory_usage();
        let before = std::mem::replace(&mut connection.counted, now);
        self.memory.change(before, now);
    }

    /// Whether the memory budget lets a call produce output.
    pub(super) fn may_produce(&self, call: Call) -> bool {
        self.memory.admits(|| match call.id {
            GrpcCallLocator::Local(id) => self.locals.get(id).is_some_and(InProcessCallState::flows),
            GrpcCallLocator::Stream(id) => self.find(call.connection).is_some_and(|slot| {
                let connection = &self.connections[slot];
                connection.writing.is_none()
                    && matches!(&connection.protocol, ConnectionProtocol::Grpc(grpc) if grpc.flows(id))
            }),
        })
    }

    /// Whether there is memory for a call's responses, regardless of its current send capacity.
    pub fn has_memory(&self, call: Call) -> bool {
        self.may_produce(call) || !self.is_open(call)
    }

    /// Reserves `bytes` of response memory if the call has any send [`capacity`](Net::capacity). The reservation may
    /// exceed the capacity, because a key-value pair is not split. Otherwise returns `None` and calls
    /// [`Net::notify_writable`].
    pub fn reserve(&mut self, call: Call, bytes: usize) -> Option<ResponseMemoryPermit> {
        if self.capacity(call) == 0 {
            self.notify_writable(call);
            return None;
        }
        Some(self.memory.reserve(bytes))
    }

    /// Adds a connection.
    pub(super) fn insert(&mut self, stream: SocketStream, info: ClientInfo) -> (ConnectionKey, Rc<Notify>) {
        self.generation = self.generation.wrapping_add(1);
        let generation = self.generation;
        let resume = Rc::new(Notify::new());
        let opened = self.tick();
        let holdings = Holdings::new(&self.holdings);
        let tls_bytes = if stream.is_tls() { TLS_BYTES } else { 0 };
        let slot = self.connections.insert(Connection {
            generation,
            charge: holdings.charge(CONNECTION_BYTES + tls_bytes),
            holdings,
            tls_bytes,
            info,
            stream,
            protocol: ConnectionProtocol::Unknown(Vec::new()),
            opened,
            received: opened,
            calls: Vec::new(),
            plain: NonGrpcHttp2Requests::default(),
            writing: None,
            counted: ClientBufferUsage::default(),
            spare: Vec::new(),
            drained: Vec::new(),
            dirty: false,
            is_held: false,
            has_backlog: false,
            is_input_backlog: false,
            paused: false,
            upload: UploadState::Free,
            pace: UploadPace::default(),
            held_after_turn: 0,
            resume: resume.clone(),
            interrupt: Rc::default(),
            expendable_since: None,
        });
        let slot = u32::try_from(slot).expect("descriptors are fewer than 2^32");
        (ConnectionKey { slot, generation }, resume)
    }

    /// The slot of a connection that is still open.
    pub(super) fn find(&self, key: ConnectionKey) -> Option<usize> {
        let slot = key.slot as usize;
        let connection = self.connections.get(slot)?;
        (connection.generation == key.generation).then_some(slot)
    }

    pub(super) fn key_of(&self, slot: usize) -> ConnectionKey {
        let generation = self.connections[slot].generation;
        ConnectionKey {
            slot: slot as u32,
            generation,
        }
    }

    /// The tag that `RequestHandler::started` returned for an open call.
    pub(super) fn tag(&self, call: Call) -> Option<u64> {
        match call.id {
            GrpcCallLocator::Stream(id) => Some(self.connections[self.find(call.connection)?].slot(id)?.tag),
            GrpcCallLocator::Local(id) => self
                .locals
                .get(id)
                .filter(|local| local.is_open())
                .map(|local| local.tag),
        }
    }

    /// Marks a connection dirty, so that it is flushed at the end of the loop iteration.
    pub(super) fn mark(&mut self, slot: usize) {
        let connection = &mut self.connections[slot];
        if !connection.dirty {
            connection.dirty = true;
            self.dirty.push(slot);
        }
    }

    fn grpc(&self, connection: ConnectionKey) -> Option<&grpc::Connection> {
        match &self.connections[self.find(connection)?].protocol {
            ConnectionProtocol::Grpc(grpc) => Some(grpc),
            _ => None,
        }
    }

    /// The state of an in-process gRPC call.
    pub(super) fn local(&self, call: Call) -> Option<&InProcessCallState> {
        match call.id {
            GrpcCallLocator::Local(id) => self.locals.get(id),
            GrpcCallLocator::Stream(_) => None,
        }
    }

    /// Dequeues the next event of an in-process call, and schedules a wakeup if the handler awaited send capacity.
    pub(super) fn take_event(&mut self, call: Call) -> Option<local_calls::InProcessResponsePart> {
        let GrpcCallLocator::Local(id) = call.id else {
            return None;
        };
        let local = self.locals.get_mut(id)?;
        let before = local.memory_usage();
        let event = local.take()?;
        self.memory.change(before, local.memory_usage());
        if local.take_writable() {
            self.memory.wait(call);
        }
        Some(event)
    }

    /// Reserves memory for a response part that the task of an in-process call has taken, and is passing on.
    pub(super) fn reserve_taken(&mut self, call: Call, bytes: usize) -> ResponseMemoryPermit {
        if let GrpcCallLocator::Local(id) = call.id
            && let Some(local) = self.locals.get_mut(id)
        {
            local.taken = bytes;
        }
        self.memory.reserve(bytes)
    }

    /// Runs a send operation on a call, and updates the memory accounting.
    fn sending(
        &mut self,
        call: Call,
        act: impl FnOnce(ResponseSink<'_>) -> Result<(), SendError>,
    ) -> Result<(), SendError> {
        let id = match call.id {
            GrpcCallLocator::Stream(id) => id,
            GrpcCallLocator::Local(id) => {
                let local = self.locals.get_mut(id).ok_or(SendError::Gone)?;
                let before = local.memory_usage();
                let result = act(ResponseSink::Local(local));
                self.memory.change(before, local.memory_usage());
                return result;
            }
        };
        let slot = self.find(call.connection).ok_or(SendError::Gone)?;
        self.mark(slot);
        let result = match &mut self.connections[slot].protocol {
            ConnectionProtocol::Grpc(grpc) => act(ResponseSink::Stream(grpc, id)),
            _ => Err(SendError::Gone),
        };
        self.recount(slot);
        result
    }
}
