//! Drives one connection through a loop iteration: parses input, dispatches events to the handler and flushes output.

use super::connection::{Connection, GrpcCallState, PartialSocketWrite, UploadState};
use super::handler::RequestHandler;
use super::holdings::{self, Holder, Holdings};
use super::ids::{Call, ConnectionKey, GrpcCallLocator, HttpExchangeId, RequestId};
use super::memory::ClientBufferUsage;
use super::options::{AcceptedProtocols, Gate};
use super::plain::NonGrpcRequestEvent;
use super::protocol::{ConnectionProtocol, Http1ResponseState, Http1State};
use super::stalled;
use super::table::Net;
use super::uploads::{self, UploadQueue};
use bytes::Bytes;
use ringd_rpc::grpc::{self, Code, Event, Status};
use ringd_rpc::http::{self, SniffedProtocol, http1};
use ringd_rpc::limits::HTTP_PREFACE_SECONDS;
use ringd_tls::{RevokedSerialNumbers, TlsContext};
use std::io;
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;

/// Protocol events dispatched for one connection before it yields to the other connections.
const NET_EVENTS_PER_ITERATION: usize = 1024;
/// Bytes compressed or decompressed that count as one event towards a connection's [`NET_EVENTS_PER_ITERATION`].
const NET_COMPRESSED_BYTES_PER_EVENT: usize = 2048;
/// Bytes sent on one connection before it yields to the others.
const NET_FLUSH_BYTES: usize = 1 << 20;
/// Calls woken per loop iteration when response memory becomes available.
const NET_WAKE: usize = 64;
/// Largest output buffer kept by an idle connection.
const NET_SPARE_BYTES: usize = 16 * 1024;
/// How long a finished connection waits for the peer to close.
const NET_LINGER: Duration = Duration::from_secs(1);

/// The state of a connection after a flush.
pub(super) enum SocketFlushOutcome {
    /// All of the connection's output was written to the socket.
    Done,
    /// The connection has used up its work budget for this loop iteration; its remaining output follows in the next.
    Again,
    /// The socket's send buffer is full. A separate task must write the rest of this buffer, from this offset on.
    Blocked(Vec<u8>, usize),
    /// The connection was closed and removed.
    Closed,
}

/// One serve core's connections and their request handler.
pub(super) struct ConnectionDriver<H> {
    pub(super) handler: H,
    pub(super) net: Net,
    pub(super) uploads: UploadQueue,
}

impl<H: RequestHandler> ConnectionDriver<H> {
    /// Processes bytes read from the socket.
    pub(super) fn receive(&mut self, slot: usize, bytes: Bytes) {
        let now = self.net.tick();
        self.net.statistics.received_bytes += bytes.len() as u64;
        self.net.connections[slot].record_read(bytes.len(), now);
        match &mut self.net.connections[slot].protocol {
            ConnectionProtocol::Grpc(grpc) => grpc.receive(bytes, now),
            ConnectionProtocol::Http1(http1) => http1.connection.receive(&bytes, now),
            ConnectionProtocol::Unknown(seen) => {
                seen.extend_from_slice(&bytes);
                let sniffed = http::sniff(seen);
                let listener = self.net.connections[slot].info.listener;
                let protocols = self
                    .net
                    .options
                    .listeners
                    .get(listener)
                    .map(|listener| listener.protocols);
                match (protocols.unwrap_or_default(), sniffed) {
                    (_, SniffedProtocol::More) => return,
                    (AcceptedProtocols::Grpc, SniffedProtocol::Http1) => return self.disconnect(slot),
                    (AcceptedProtocols::Http1, _) | (AcceptedProtocols::Both, SniffedProtocol::Http1) => {
                        self.begin_http1(slot, now)
                    }
                    (AcceptedProtocols::Grpc | AcceptedProtocols::Both, SniffedProtocol::Http2) => {
                        self.begin_http2(slot, now)
                    }
                }
            }
        }
        self.handle_input(slot);
    }

    /// Dispatches the events that the connection's input has caused, as far as one turn of its read task allows.
    pub(super) fn handle_input(&mut self, slot: usize) {
        self.pump(slot);
        self.net.connections[slot].is_input_backlog = self.net.connections[slot].has_backlog;
        self.net.mark(slot);
        self.net.recount(slot);
        let connection = &self.net.connections[slot];
        let has_body = match connection.protocol {
            ConnectionProtocol::Http1(_) => connection.counted.requests > 0,
            _ => connection.plain.unfinished_bytes() > 0,
        };
        if has_body && connection.counted.requests > uploads::hard_limit(&self.net, slot) {
            tracing::warn!("closed HTTP connection: request bodies exceed their share of --memory-budget");
            return self.disconnect(slot);
        }
        self.uploads.check(&mut self.net, &mut self.handler, slot);
        self.hand_off(slot);
        self.close_excess();
    }

    /// Closes connections while they hold more than their share of the memory budget.
    pub(super) fn close_excess(&mut self) {
        enum Slot {
            Connection(usize),
            Handshake(usize),
        }
        let excess = self.net.holdings.excess();
        if excess == 0 {
            return;
        }
        let connections = self.net.connections.iter().map(|(slot, connection)| Holder {
            id: Slot::Connection(slot),
            address: connection.info.address.map(|address| address.ip().to_canonical()),
            opened: connection.opened,
            bytes: connection.holdings.bytes(),
        });
        let handshakes = self.net.handshakes.iter().map(|(slot, handshake)| Holder {
            id: Slot::Handshake(slot),
            address: handshake.address.map(|address| address.ip().to_canonical()),
            opened: handshake.opened,
            bytes: handshake.holdings.bytes(),
        });
        let holders = connections.chain(handshakes).filter(|holder| holder.bytes > 0);
        let closed = holdings::to_close(holders, excess, self.net.holdings.share());
        tracing::warn!(
            peer = ?closed.first().and_then(|holder| holder.address),
            connections = closed.len(),
            "closed connections of the client that holds the most: connections exceed their share of --memory-budget"
        );
        for holder in closed {
            match holder.id {
                Slot::Connection(slot) => self.disconnect(slot),
                Slot::Handshake(slot) => {
                    // The task removes its entry, so the charge is ended here.
                    self.net.handshakes[slot].holdings = Holdings::new(&self.net.holdings);
                    self.net.handshakes[slot].abort.notify();
                }
            }
        }
        self.net.holdings.report();
    }

    fn begin_http1(&mut self, slot: usize, now: Duration) {
        let connection = &mut self.net.connections[slot];
        let ConnectionProtocol::Unknown(seen) = &mut connection.protocol else {
            return;
        };
        let mut http1 = Http1State::new(self.net.options.max_body, connection.opened);
        http1.connection.receive(seen, now);
        connection.protocol = ConnectionProtocol::Http1(Box::new(http1));
    }

    fn begin_http2(&mut self, slot: usize, now: Duration) {
        let connection = &mut self.net.connections[slot];
        let ConnectionProtocol::Unknown(seen) = &mut connection.protocol else {
            return;
        };
        let seen = Bytes::from(std::mem::take(seen));
        let http = http::Connection::new(self.net.options.http.clone(), connection.opened);
        let listener = self.net.options.listeners.get(connection.info.listener);
        // As in etcd, HTTP/2 requests other than gRPC are served only over TLS.
        let plain_http = listener
            .is_some_and(|listener| listener.security.is_some() && listener.protocols == AcceptedProtocols::Both);
        let config = match plain_http {
            false => self.net.options.grpc.clone(),
            true => Arc::new(grpc::Config {
                plain_http,
                ..(*self.net.options.grpc).clone()
            }),
        };
        let mut grpc = grpc::Connection::new(http, config);
        grpc.receive(seen, now);
        connection.protocol = ConnectionProtocol::Grpc(Box::new(grpc));
        connection.is_held = self.net.gate != Gate::Open;
    }

    /// Dispatches at most `NET_EVENTS_PER_ITERATION` events of a connection to the handler, so that other connections
    /// are not starved; the rest follows in the next loop iteration. Returns whether there were any events.
    fn pump(&mut self, slot: usize) -> bool {
        let usage = self.net.connections[slot].counted;
        let assembly_max = uploads::hard_limit(&self.net, slot);
        let queue_max = self.net.memory.queue_max(usage);
        if let ConnectionProtocol::Grpc(grpc) = &mut self.net.connections[slot].protocol {
            grpc.set_assembly_max(assembly_max);
            grpc.http().set_queue_max(queue_max);
        }
        self.net.spent = 0;
        let mut count = 0;
        while count + self.net.spent < NET_EVENTS_PER_ITERATION && !self.net.connections[slot].paused {
            if !self.next_event(slot) {
                let connection = &mut self.net.connections[slot];
                connection.has_backlog = false;
                if (connection.protocol.http2()).is_some_and(|http| http.take_deferred_wakeups()) {
                    self.net.mark(slot);
                }
                return count > 0;
            }
            count += 1;
        }
        self.net.connections[slot].has_backlog = true;
        if !self.net.connections[slot].paused {
            self.net.mark(slot);
        }
        count > 0
    }

    /// Dispatches all remaining events of a connection that is closing.
    fn pump_all(&mut self, slot: usize) {
        self.net.connections[slot].has_backlog = true;
        while self.net.connections[slot].has_backlog {
            self.net.connections[slot].paused = false;
            self.pump(slot);
        }
    }

    /// Dispatches a connection's next event to the request handler. Returns whether there was an event.
    fn next_event(&mut self, slot: usize) -> bool {
        let ConnectionProtocol::Grpc(grpc) = &mut self.net.connections[slot].protocol else {
            return self.next_http1(slot);
        };
        let Some(event) = grpc.next_event() else {
            return false;
        };
        self.net.spent += grpc.take_gzip_bytes() / NET_COMPRESSED_BYTES_PER_EVENT;
        self.net.connections[slot].is_held = false;
        self.dispatch(slot, event);
        true
    }

    fn dispatch(&mut self, slot: usize, event: Event) {
        let connection = self.net.key_of(slot);
        let named = |id| Call {
            connection,
            id: GrpcCallLocator::Stream(id),
        };
        match event {
            Event::Started { call: id, timeout } => {
                let Connection { protocol, info, .. } = &self.net.connections[slot];
                let ConnectionProtocol::Grpc(grpc) = protocol else {
                    return;
                };
                let head = self.handler.head(&grpc.request(), info);
                let tag = self.handler.started(&mut self.net, named(id), head, timeout);
                let deadline = timeout.map(|timeout| self.net.now().saturating_add(timeout));
                self.net.connections[slot].remember(GrpcCallState { id, tag, deadline });
            }
            Event::Message {
                call: id,
                message,
                last,
            } => {
                if let Some(tag) = self.net.tag(named(id)) {
                    self.handler.message(&mut self.net, named(id), tag, message, last);
                }
            }
            Event::HalfClosed { call: id } => {
                if let Some(tag) = self.net.tag(named(id)) {
                    self.handler.half_closed(&mut self.net, named(id), tag);
                }
            }
            Event::Truncated { call: id } => {
                if let Some(tag) = self.net.tag(named(id)) {
                    self.handler.truncated(&mut self.net, named(id), tag);
                }
            }
            Event::Cancelled { call: id } => {
                if let Some(tag) = self.net.tag(named(id)) {
                    self.handler.cancelled(&mut self.net, named(id), tag);
                }
            }
            Event::Writable { call: id } => {
                if let Some(tag) = self.net.tag(named(id)) {
                    self.handler.writable(&mut self.net, named(id), tag);
                }
            }
            Event::Http(event) => self.plain_event(slot, event),
        }
    }

    /// Handles an event of an HTTP/2 request that is not a gRPC call.
    fn plain_event(&mut self, slot: usize, event: http::Event) {
        let key = self.net.key_of(slot);
        let max_body = self.net.options.max_body;
        let connection = &mut self.net.connections[slot];
        let ConnectionProtocol::Grpc(grpc) = &mut connection.protocol else {
            return;
        };
        let named = |stream| HttpExchangeId {
            connection: key,
            request: RequestId::Stream(stream),
        };
        let streams_body = |request: &http1::Request| self.handler.streams_body(request);
        match connection.plain.on_event(event, grpc.http(), max_body, streams_body) {
            None => {}
            Some(NonGrpcRequestEvent::Request(id, request, body)) => {
                self.handler.http_request(&mut self.net, named(id), request, body);
            }
            Some(NonGrpcRequestEvent::Gone(id)) => self.handler.http_gone(&mut self.net, named(id)),
        }
        self.net.mark(slot);
    }

    /// Writes the output of a dirty connection, as far as the socket accepts it. Sets `any_events` if the handler
    /// received events meanwhile, as it does when send capacity frees up.
    pub(super) fn flush(&mut self, slot: usize, any_events: &mut bool) -> SocketFlushOutcome {
        let mut sent = 0;
        loop {
            let is_input_backlog = self.net.connections[slot].is_input_backlog;
            *any_events |= !is_input_backlog && self.pump(slot);
            let has_backlog = self.net.connections[slot].has_backlog;
            let now = self.net.now();
            let connection = &mut self.net.connections[slot];
            if connection.writing.is_some() {
                return SocketFlushOutcome::Done;
            }
            if connection.is_held {
                return self.after_flush(slot);
            }
            let spare = std::mem::take(&mut connection.spare);
            let was_paused = !connection.protocol.wants_read();
            let (output, shared) = connection.protocol.take_output(spare, now);
            // The output may never run empty during a long response, and requests must not wait for that.
            if was_paused {
                connection.resume.notify();
            }
            if output.is_empty() {
                connection.spare = shrunk(output);
                connection.drained.drain(..).for_each(|drained| drained.notify());
                if has_backlog {
                    return SocketFlushOutcome::Again;
                }
                return self.after_flush(slot);
            }
            self.net.statistics.sends += 1;
            let stream = &self.net.connections[slot].stream;
            let length = output.len() + shared.length();
            let result = match shared.length() {
                0 => stream.try_write(&output),
                _ => stream.try_write_vectored(&mut shared.slices(&output)),
            };
            let written = match result {
                Ok(written) => written,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                Err(_) => {
                    self.disconnect(slot);
                    return SocketFlushOutcome::Closed;
                }
            };
            self.net.statistics.sent_bytes += written as u64;
            let connection = &mut self.net.connections[slot];
            if written < length {
                connection.writing = Some(PartialSocketWrite {
                    left: length - written,
                    length,
                    progressed: now,
                });
                return SocketFlushOutcome::Blocked(shared.flatten(output), written);
            }
            connection.spare = output;
            connection.spare.clear();
            sent += written;
            let has_more_events = has_backlog && !is_input_backlog && !self.net.connections[slot].paused;
            if sent >= NET_FLUSH_BYTES || has_more_events {
                self.net.mark(slot);
                return SocketFlushOutcome::Again;
            }
        }
    }

    /// Once all output is written, removes the connection if it is closed, or else resumes reading.
    fn after_flush(&mut self, slot: usize) -> SocketFlushOutcome {
        let connection = &mut self.net.connections[slot];
        if let Some(reason) = connection.protocol.closed() {
            tracing::debug!(peer = ?connection.info.address, "connection closed: {reason}");
            self.forget_exchange(slot);
            self.remove(slot, Shutdown::Write);
            return SocketFlushOutcome::Closed;
        }
        connection.resume.notify();
        SocketFlushOutcome::Done
    }

    /// Whether the read task has deferred events to handle.
    pub(super) fn has_input(&self, key: ConnectionKey) -> bool {
        let connection = self.net.find(key).map(|slot| &self.net.connections[slot]);
        connection.is_some_and(|connection| connection.is_input_backlog && !connection.paused)
    }

    /// Whether the read task should read. Not reading propagates backpressure to the peer through TCP.
    pub(super) fn wants_read(&mut self, slot: usize) -> bool {
        let is_full = self.net.memory.is_full();
        let connection = &mut self.net.connections[slot];
        let is_deferred = connection.has_backlog || connection.upload == UploadState::Parked;
        !is_deferred && connection.protocol.wants_read() && !(is_full && connection.writing.is_some())
    }

    /// Handles a lost socket: cancels every call and removes the connection.
    pub(super) fn disconnect(&mut self, slot: usize) {
        if let ConnectionProtocol::Grpc(grpc) = &mut self.net.connections[slot].protocol {
            grpc.http().disconnect();
        }
        self.pump_all(slot);
        self.forget_exchange(slot);
        self.remove(slot, Shutdown::Both);
    }

    /// Removes a connection. With `Shutdown::Write` the socket lingers, so that the peer can read the final bytes and
    /// close its side: closing a socket with unread input makes the kernel discard the output in flight.
    pub(super) fn remove(&mut self, slot: usize, side: Shutdown) {
        let connection = self.net.connections.remove(slot);
        self.net.memory.change(connection.counted, ClientBufferUsage::default());
        connection.stream.shutdown(side);
        connection.drained.iter().for_each(|drained| drained.notify());
        connection.resume.notify();
        if side == Shutdown::Write {
            self.net
                .lingering
                .push((self.net.now() + NET_LINGER, connection.stream));
        }
    }

    /// Enforces deadlines, timeouts and memory limits on every connection.
    pub(super) fn on_timer(&mut self) {
        let now = self.net.tick();
        let request_pressure = self.net.memory.has_request_pressure();
        let tolerates_pauses = stalled::tolerates_pauses(&self.net) && self.handler.tolerates_pauses();
        let unread_max = self.net.options.http.unread_timeout(tolerates_pauses);
        let slots: Vec<usize> = self.net.connections.iter().map(|(slot, _)| slot).collect();
        for slot in slots {
            if self.net.connections[slot].is_held {
                if self.net.gate.has_timed_out(now - self.net.connections[slot].opened) {
                    self.disconnect(slot);
                }
                continue;
            }
            self.expire_calls(slot, now);
            self.uploads.check_throttled(&mut self.net, &mut self.handler, slot);
            let stall = self.net.options.http.stall;
            let connection = &mut self.net.connections[slot];
            if let Some(http) = connection.protocol.http2() {
                http.set_tolerates_pauses(tolerates_pauses);
            }
            connection.shrink_if_idle();
            let stalled = connection
                .writing
                .is_some_and(|writing| now >= writing.progressed + unread_max)
                && !connection.protocol.has_endless();
            let silent = is_silent(connection, self.handler.idle_timeout(connection.info.listener), now);
            // Under memory pressure, drop stalled partial requests to free memory for other clients.
            let request_stalled = request_pressure
                && connection.upload == UploadState::Free
                && connection.counted.requests > 0
                && now >= connection.received + stall;
            if stalled || silent || request_stalled {
                self.disconnect(slot);
                continue;
            }
            // An HTTP/1.1 write in flight has passed the stall check above.
            let is_writing =
                connection.writing.is_some() && matches!(connection.protocol, ConnectionProtocol::Http1(_));
            if !is_writing && connection.protocol.on_timer(now) {
                self.net.mark(slot);
            }
        }
        for slot in self.uploads.blockers(&self.net).into_iter().flatten() {
            tracing::warn!(
                peer = ?self.net.connections[slot].info.address,
                "closed connection to a client that does not finish its requests: others wait for their memory"
            );
            self.disconnect(slot);
        }
        for (slot, bytes) in stalled::to_close(&mut self.net, now) {
            tracing::warn!(
                peer = ?self.net.connections[slot].info.address,
                bytes,
                "closed connection to a client that is not reading: responses exceed their share of --memory-budget"
            );
            self.disconnect(slot);
        }
        self.close_excess();
        self.net.memory.give_back(now, self.net.statistics.received_bytes);
        self.net.lingering.retain(|(until, stream)| {
            let stays = now < *until;
            if !stays {
                stream.shutdown(Shutdown::Both);
            }
            stays
        });
    }

    /// Fails the calls whose deadline has passed, as grpc-go's server does.
    fn expire_calls(&mut self, slot: usize, now: Duration) {
        for index in 0..self.net.connections[slot].calls.len() {
            let Connection { calls, protocol, .. } = &mut self.net.connections[slot];
            let ConnectionProtocol::Grpc(grpc) = protocol else {
                return;
            };
            let Some(entry) = calls[index].filter(|entry| entry.deadline.is_some_and(|deadline| now >= deadline))
            else {
                continue;
            };
            calls[index] = None;
            let status = Status::new(Code::DeadlineExceeded, "context deadline exceeded");
            if grpc.finish(entry.id, &status).is_ok() {
                self.net.mark(slot);
                let call = Call {
                    connection: self.net.key_of(slot),
                    id: GrpcCallLocator::Stream(entry.id),
                };
                self.handler.cancelled(&mut self.net, call, entry.tag);
            }
        }
    }

    /// Closes the connections that use `security` and whose client certificates were revoked.
    pub(super) fn close_revoked(&mut self, security: &Arc<TlsContext>, revocations: &RevokedSerialNumbers) {
        let listeners = self.net.options.listeners.clone();
        let uses_config = |listener: usize| {
            let acceptor = listeners.get(listener).and_then(|listener| listener.security.as_ref());
            acceptor.is_some_and(|acceptor| Arc::ptr_eq(&acceptor.security, security))
        };
        let secured = self
            .net
            .connections
            .iter()
            .filter(|(_, each)| uses_config(each.info.listener));
        let revoked = secured.filter(|(_, each)| each.stream.is_revoked(revocations));
        let revoked: Vec<usize> = revoked.map(|(slot, _)| slot).collect();
        for slot in revoked {
            let peer = self.net.connections[slot].info.address;
            tracing::warn!(?peer, "closed connection: client certificate was revoked");
            self.disconnect(slot);
        }
    }

    /// Dispatches the next event of an HTTP/1.1 connection. Returns whether there was one.
    fn next_http1(&mut self, slot: usize) -> bool {
        let connection = self.net.key_of(slot);
        let listener = self.net.connections[slot].info.listener;
        let ConnectionProtocol::Http1(http1) = &mut self.net.connections[slot].protocol else {
            return false;
        };
        if let Some(upgrade_input) = http1.upgrade_input.as_ref().filter(|_| http1.connection.has_received()) {
            upgrade_input.notify();
        }
        if http1.takeover.is_some() {
            return false;
        }
        match http1.connection.next_event() {
            None => return false,
            Some(http1::Event::Request(request)) if self.handler.takes_over(listener, &request) => {
                http1.takeover = Some(request);
                return false;
            }
            Some(http1::Event::Request(request)) => http1.incoming = Some((request, Vec::new())),
            Some(http1::Event::Body(part)) => {
                // If the request already has its response, the rest of its body is dropped.
                if let Some((_, body)) = &mut http1.incoming {
                    body.extend_from_slice(&part);
                }
            }
            Some(http1::Event::End) => {
                if let Some((request, body)) = http1.incoming.take() {
                    http1.number = http1.number.wrapping_add(1);
                    http1.response = Http1ResponseState::Due;
                    let number = http1.number;
                    self.handler
                        .http_request(&mut self.net, exchange(connection, number), request, body);
                }
            }
        }
        true
    }

    /// Hands a connection to the handler if `RequestHandler::takes_over` claimed it, once the earlier responses are
    /// written.
    pub(super) fn hand_off(&mut self, slot: usize) {
        let Some(Connection {
            protocol: ConnectionProtocol::Http1(http1),
            writing: None,
            ..
        }) = self.net.connections.get_mut(slot)
        else {
            return;
        };
        let Some(request) = http1.takeover.take() else { return };
        self.net.handed_off.push(self.net.key_of(slot));
        let connection = self.net.connections.remove(slot);
        self.net.memory.change(connection.counted, ClientBufferUsage::default());
        connection.resume.notify();
        // A reader that waits for the socket would take the new owner's input, and keep it from detaching the socket.
        connection.interrupt.notify();
        if let ConnectionProtocol::Http1(http1) = connection.protocol {
            self.handler
                .take_over(connection.info.listener, connection.stream, http1.connection, request);
        }
    }

    /// Whether the request handler took ownership of this connection. Returns `true` only once.
    pub(super) fn was_handed_off(&mut self, key: ConnectionKey) -> bool {
        let before = self.net.handed_off.len();
        self.net.handed_off.retain(|other| *other != key);
        self.net.handed_off.len() < before
    }

    /// Aborts an HTTP/1.1 connection, and notifies the handler if a response is outstanding.
    fn forget_exchange(&mut self, slot: usize) {
        let connection = self.net.key_of(slot);
        let ConnectionProtocol::Http1(http1) = &mut self.net.connections[slot].protocol else {
            return;
        };
        let number = http1.number;
        http1.connection.abort();
        if let Some(upgrade_input) = http1.upgrade_input.take() {
            upgrade_input.notify();
        }
        if std::mem::replace(&mut http1.response, Http1ResponseState::None) != Http1ResponseState::None {
            self.handler.http_gone(&mut self.net, exchange(connection, number));
        }
    }

    /// Handles a half-close by the peer. Returns `true` if a complete HTTP/1.1 request still awaits its response, which
    /// will be sent.
    pub(super) fn end_input(&mut self, slot: usize) -> bool {
        let ConnectionProtocol::Http1(http1) = &mut self.net.connections[slot].protocol else {
            return false;
        };
        let is_waiting = http1.response == Http1ResponseState::Due;
        if is_waiting {
            http1.input_ended = true;
            http1.connection.shutdown();
        }
        is_waiting
    }

    /// Wakes the calls that wait for response memory. Returns whether any was woken.
    pub(super) fn wake_waiting(&mut self) -> bool {
        let mut woken = false;
        for _ in 0..NET_WAKE.min(self.net.memory.waiting()) {
            if self.net.memory.is_full() {
                break;
            }
            let Some(call) = self.net.memory.next_waiting() else {
                break;
            };
            let net = &self.net;
            let Some(tag) = net.tag(call) else { continue };
            let has_memory = net.may_produce(call);
            let has_window = net.own_capacity(call) > 0;
            if has_window && has_memory {
                self.handler.writable(&mut self.net, call, tag);
                woken = true;
            } else if has_window {
                self.net.memory.wait(call);
            } else {
                self.net.notify_writable(call);
            }
        }
        woken
    }
}

/// Whether a connection has taken too long to begin its first request, or its next one.
fn is_silent(connection: &mut Connection, idle_timeout: Option<Duration>, now: Duration) -> bool {
    match connection.protocol {
        ConnectionProtocol::Unknown(_) => now >= connection.opened + Duration::from_secs(HTTP_PREFACE_SECONDS),
        _ => idle_timeout.is_some_and(|timeout| connection.idle_time(now) >= timeout),
    }
}

fn exchange(connection: ConnectionKey, number: u32) -> HttpExchangeId {
    let request = RequestId::Number(number);
    HttpExchangeId { connection, request }
}

/// Frees an output buffer that has grown large.
fn shrunk(mut buffer: Vec<u8>) -> Vec<u8> {
    if buffer.capacity() > NET_SPARE_BYTES {
        buffer = Vec::new();
    }
    buffer
}
