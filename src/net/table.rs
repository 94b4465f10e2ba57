//! The connections of one serve core, and what can be sent on them.

mod exchanges;

use super::connection::Connection;
use super::ids::{Call, ClientInfo, ConnectionKey, Id};
use super::local_calls::{self, Local, LocalCalls};
use super::memory::{Memory, MemoryUsage, Reservation};
use super::options::Options;
use super::plain::PlainRequests;
use super::protocol::Protocol;
use super::receiver::Receiver;
use crate::grpc::{self, Status};
use crate::http::{ErrorCode, SendError};
use crate::limits;
use crate::reactor::serve::{Notify, Stream};
use bytes::Bytes;
use slab::Slab;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Counters of one core since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Connections open now.
    pub connections: usize,
    /// Bytes received.
    pub received_bytes: u64,
    /// Bytes sent.
    pub sent_bytes: u64,
    /// Sends, each of one connection's output of a turn.
    pub sends: u64,
}

/// The connections of one serve core. What is sent is flushed at the end of the turn.
pub struct Net {
    pub(super) connections: Slab<Connection>,
    pub(super) dirty: Vec<usize>,
    /// Connections that were told to wait, in turn.
    held: VecDeque<ConnectionKey>,
    /// Calls of the core's own tasks.
    pub(super) locals: LocalCalls,
    pub(super) statistics: Statistics,
    pub(super) memory: Memory,
    pub(super) options: Options,
    /// Connections whose handshake is under way.
    pub(super) greeting: usize,
    pub(super) closing: bool,
    /// The turns are over.
    pub(super) ended: bool,
    /// Sockets whose last output is out, until the peer has closed its side or the time comes.
    pub(super) lingering: Vec<(Duration, Stream)>,
    /// Connections that somebody else has taken over, until their reading tasks have ended.
    pub(super) given_away: Vec<ConnectionKey>,
    pub(super) began: Instant,
    /// What the events handed out in the running pump have cost beyond themselves, in events.
    pub(super) spent: usize,
    now: Duration,
    generation: u32,
}

impl Net {
    pub(super) fn new(options: Options) -> Net {
        Net {
            connections: Slab::new(),
            dirty: Vec::new(),
            held: VecDeque::new(),
            locals: LocalCalls::default(),
            statistics: Statistics::default(),
            memory: Memory::new(options.response_bytes_max, options.request_bytes_max),
            options,
            greeting: 0,
            closing: false,
            ended: false,
            lingering: Vec::new(),
            given_away: Vec::new(),
            began: Instant::now(),
            spent: 0,
            now: Duration::ZERO,
            generation: 0,
        }
    }

    /// The core's time, since it began, as of the last event.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// The same for those whose time begins elsewhere.
    pub fn instant(&self) -> Instant {
        self.began + self.now
    }

    /// Reads the clock.
    pub(super) fn tick(&mut self) -> Duration {
        self.now = self.began.elapsed();
        self.now
    }

    /// Counters since the start.
    pub fn statistics(&self) -> Statistics {
        Statistics {
            connections: self.connections.len(),
            ..self.statistics
        }
    }

    /// Where a peer reached this process; `None` if the connection is gone, or a socket in the file system.
    pub fn local_address(&self, connection: ConnectionKey) -> Option<SocketAddr> {
        self.connections[self.find(connection)?].stream.local_address()
    }

    /// What connections hold in memory, and the most that they are to.
    pub fn memory(&self) -> (MemoryUsage, MemoryUsage) {
        (self.memory.held, self.memory.limits())
    }

    /// Who is behind a connection that is still open.
    pub fn peer(&self, connection: ConnectionKey) -> Option<&ClientInfo> {
        let slot = self.find(connection)?;
        Some(&self.connections[slot].info)
    }

    /// Answers a unary call: header, one message of exactly `length` bytes that `write` appends, status OK.
    ///
    /// # Panics
    /// If `write` appends another number of bytes.
    pub fn reply(&mut self, call: Call, length: usize, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        self.sending(call, |to| to.reply(length, write))
    }

    /// Sends the response's header if it is not out, for callers that wait for it.
    pub fn send_header(&mut self, call: Call) -> Result<(), SendError> {
        self.sending(call, |to| to.send_header())
    }

    /// Sends a message without copying it until its turn comes.
    pub fn send_message(&mut self, call: Call, message: Bytes) -> Result<(), SendError> {
        self.sending(call, |to| to.send_message(message))
    }

    /// Sends a message of exactly `length` bytes, which `write` appends in place if it can go at once.
    ///
    /// # Panics
    /// If `write` appends another number of bytes.
    pub fn send_message_with(
        &mut self,
        call: Call,
        length: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), SendError> {
        self.sending(call, |to| to.send_message_with(length, write))
    }

    /// Begins a message of `length` bytes that comes in parts, as room for it comes up.
    pub fn begin_message(&mut self, call: Call, length: usize) -> Result<(), SendError> {
        self.sending(call, |to| to.begin_message(length))
    }

    /// Sends the next part of the message begun last.
    ///
    /// # Panics
    /// If the parts are longer than the message.
    pub fn send_part(&mut self, call: Call, part: Bytes) -> Result<(), SendError> {
        self.sending(call, |to| to.send_part(part))
    }

    /// Ends a call.
    pub fn finish(&mut self, call: Call, status: &Status) -> Result<(), SendError> {
        self.sending(call, |to| to.finish(status))
    }

    /// Ends a call without a status.
    pub fn cancel(&mut self, call: Call, code: ErrorCode) {
        let _ = self.sending(call, |to| {
            to.cancel(code);
            Ok(())
        });
    }

    /// While paused, a call's caller may send no more than its window.
    pub fn set_paused(&mut self, call: Call, paused: bool) {
        let _ = self.sending(call, |to| {
            to.set_paused(paused);
            Ok(())
        });
    }

    /// Bytes that are worth producing for a call now, and that there is memory for; 0 if it is over.
    pub fn capacity(&self, call: Call) -> usize {
        match self.may_produce(call) {
            true => self.own_capacity(call),
            false => 0,
        }
    }

    /// Whether a call has much output that waits only for the flush at the end of this turn, not for its peer.
    pub fn is_flushing(&self, call: Call) -> bool {
        let (Id::Stream(id), Some(slot)) = (call.id, self.find(call.connection)) else {
            return false;
        };
        let connection = &self.connections[slot];
        connection.writing.is_none() && matches!(&connection.protocol, Protocol::Grpc(grpc) if grpc.is_flushing(id))
    }

    /// Bytes that were sent on a call and wait for its peer.
    pub fn queued(&self, call: Call) -> usize {
        match call.id {
            Id::Stream(id) => self.grpc(call.connection).map_or(0, |grpc| grpc.queued(id)),
            Id::Local(id) => self.locals.get(id).map_or(0, |local| local.held().responses),
        }
    }

    /// Tells that an event took a look at `keys` keys: its connection gets its next turn the sooner.
    pub fn charge_keys(&mut self, keys: usize) {
        self.spent += keys / limits::NET_KEYS_PER_EVENT;
    }

    /// Throws away what a caller still sends; see [`grpc::Connection::ignore_input`](crate::grpc::Connection).
    pub fn ignore_input(&mut self, call: Call) {
        let _ = self.sending(call, |to| {
            to.ignore_input();
            Ok(())
        });
    }

    /// Hands out and reads nothing more of a connection until it may go on. What is sent on it still leaves.
    pub fn pause_reading(&mut self, connection: ConnectionKey) {
        let Some(slot) = self.find(connection) else { return };
        if !std::mem::replace(&mut self.connections[slot].held, true) {
            self.held.push_back(connection);
        }
    }

    /// Has so many of the connections that wait go on, those first that have waited the longest.
    pub fn resume_reading(&mut self, count: usize) {
        for _ in 0..count {
            let Some(connection) = self.held.pop_front() else {
                return;
            };
            if let Some(slot) = self.find(connection) {
                self.connections[slot].held = false;
                self.mark(slot);
            }
        }
    }

    /// Bytes that a call's peer is ready to take.
    pub(super) fn own_capacity(&self, call: Call) -> usize {
        match call.id {
            Id::Stream(id) => self.grpc(call.connection).map_or(0, |grpc| grpc.capacity(id)),
            Id::Local(id) => self.locals.get(id).map_or(0, Local::capacity),
        }
    }

    /// Asks for one [`Handler::writable`](super::Handler::writable) when there is room.
    pub fn notify_writable(&mut self, call: Call) {
        let is_local = matches!(call.id, Id::Local(_));
        if self.own_capacity(call) > 0 && (is_local || self.capacity(call) == 0) {
            return self.memory.wait(call);
        }
        let _ = self.sending(call, |to| {
            to.await_room();
            Ok(())
        });
    }

    /// Whether a call can still be answered.
    pub fn is_open(&self, call: Call) -> bool {
        match call.id {
            Id::Stream(id) => self.grpc(call.connection).is_some_and(|grpc| grpc.is_open(id)),
            Id::Local(id) => self.locals.get(id).is_some_and(Local::is_open),
        }
    }

    /// Bytes held for all peers: received and not handed on, queued, or waiting to be sent.
    pub fn buffered_bytes(&self) -> usize {
        self.connections
            .iter()
            .map(|(_, connection)| connection.buffered_bytes())
            .sum()
    }

    /// Counts anew what a connection holds.
    pub(super) fn recount(&mut self, slot: usize) {
        let Some(connection) = self.connections.get_mut(slot) else {
            return;
        };
        let now = connection.held();
        let before = std::mem::replace(&mut connection.counted, now);
        self.memory.change(before, now);
    }

    /// Whether a call with a window may produce for it.
    pub(super) fn may_produce(&self, call: Call) -> bool {
        self.memory.admits(|| match call.id {
            Id::Local(id) => self.locals.get(id).is_some_and(Local::flows),
            Id::Stream(id) => self.find(call.connection).is_some_and(|slot| {
                let connection = &self.connections[slot];
                connection.writing.is_none() && matches!(&connection.protocol, Protocol::Grpc(grpc) if grpc.flows(id))
            }),
        })
    }

    /// Whether there is memory for answers to a call, however much its peer takes now.
    pub fn has_memory(&self, call: Call) -> bool {
        self.may_produce(call) || !self.is_open(call)
    }

    /// Reserves room for `bytes` of an answer, if its peer takes any now and others leave some: then even for more than
    /// that, since a record is not divided. Else, as after [`Net::notify_writable`], the handler is told when there may
    /// be.
    pub fn reserve(&mut self, call: Call, bytes: usize) -> Option<Reservation> {
        if self.capacity(call) == 0 {
            self.notify_writable(call);
            return None;
        }
        Some(self.memory.reserve(bytes))
    }

    /// Counts `bytes` that somebody holds for a peer as if they were queued.
    pub fn force_reserve(&self, bytes: usize) -> Reservation {
        self.memory.reserve(bytes)
    }

    /// Adds a connection.
    pub(super) fn insert(&mut self, stream: Stream, info: ClientInfo) -> (ConnectionKey, Rc<Notify>) {
        self.generation = self.generation.wrapping_add(1);
        let generation = self.generation;
        let resume = Rc::new(Notify::new());
        let opened = self.tick();
        let slot = self.connections.insert(Connection {
            generation,
            info,
            stream,
            protocol: Protocol::Unknown(Vec::new()),
            opened,
            received: opened,
            calls: Vec::new(),
            plain: PlainRequests::default(),
            writing: None,
            counted: MemoryUsage::default(),
            spare: Vec::new(),
            drained: Vec::new(),
            dirty: false,
            behind: false,
            held: false,
            resume: resume.clone(),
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

    /// What the handler has named a call that is not over.
    pub(super) fn tag(&self, call: Call) -> Option<u64> {
        match call.id {
            Id::Stream(id) => Some(self.connections[self.find(call.connection)?].slot(id)?.tag),
            Id::Local(id) => self
                .locals
                .get(id)
                .filter(|local| local.is_open())
                .map(|local| local.tag),
        }
    }

    /// Has a connection flushed at the end of the turn.
    pub(super) fn mark(&mut self, slot: usize) {
        let connection = &mut self.connections[slot];
        if !connection.dirty {
            connection.dirty = true;
            self.dirty.push(slot);
        }
    }

    fn grpc(&self, connection: ConnectionKey) -> Option<&grpc::Connection> {
        match &self.connections[self.find(connection)?].protocol {
            Protocol::Grpc(grpc) => Some(grpc),
            _ => None,
        }
    }

    /// One of the core's own calls.
    pub(super) fn local(&self, call: Call) -> Option<&Local> {
        match call.id {
            Id::Local(id) => self.locals.get(id),
            Id::Stream(_) => None,
        }
    }

    /// Takes the next answer to one, and has the handler go on if it has waited for that.
    pub(super) fn take_answer(&mut self, call: Call) -> Option<local_calls::LocalEvent> {
        let Id::Local(id) = call.id else { return None };
        let local = self.locals.get_mut(id)?;
        let before = local.held();
        let answer = local.take()?;
        self.memory.change(before, local.held());
        if local.take_room() {
            self.memory.wait(call);
        }
        Some(answer)
    }

    /// Sends something on a call, and counts what is held by it.
    fn sending(
        &mut self,
        call: Call,
        act: impl FnOnce(Receiver<'_>) -> Result<(), SendError>,
    ) -> Result<(), SendError> {
        let id = match call.id {
            Id::Stream(id) => id,
            Id::Local(id) => {
                let local = self.locals.get_mut(id).ok_or(SendError::Gone)?;
                let before = local.held();
                let result = act(Receiver::Local(local));
                self.memory.change(before, local.held());
                return result;
            }
        };
        let slot = self.find(call.connection).ok_or(SendError::Gone)?;
        self.mark(slot);
        let result = match &mut self.connections[slot].protocol {
            Protocol::Grpc(grpc) => act(Receiver::Stream(grpc, id)),
            _ => Err(SendError::Gone),
        };
        self.recount(slot);
        result
    }
}
