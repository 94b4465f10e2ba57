//! One connection's part of a turn: bytes in, events to the handler, output to the socket.

use super::connection::{Connection, Slot, Writing};
use super::handler::Handler;
use super::ids::{Call, ConnectionKey, Exchange, Id, RequestId};
use super::memory::MemoryUsage;
use super::options::Protocols;
use super::plain::News;
use super::protocol::{Answer, Http1, Protocol};
use super::table::Net;
use crate::grpc::{self, Code, Event, Status};
use crate::http::{self, Sniffed, http1};
use crate::limits;
use crate::tls::{Revocations, Security};
use bytes::Bytes;
use std::io;
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;

/// How a flush left a connection.
pub(super) enum Flushed {
    /// Everything is out.
    Done,
    /// The socket took enough for one turn; the rest goes in the next.
    Again,
    /// The socket is full: this buffer is to be written from here on, by a task of its own.
    Blocked(Vec<u8>, usize),
    /// The connection is over and was removed.
    Over,
}

/// A core's connections, and who answers them.
pub(super) struct Driver<H> {
    pub(super) handler: H,
    pub(super) net: Net,
}

impl<H: Handler> Driver<H> {
    /// Takes what the socket gave.
    pub(super) fn receive(&mut self, slot: usize, bytes: Bytes) {
        let now = self.net.tick();
        self.net.statistics.received_bytes += bytes.len() as u64;
        self.net.connections[slot].received = now;
        match &mut self.net.connections[slot].protocol {
            Protocol::Grpc(grpc) => grpc.receive(bytes, now),
            Protocol::Http1(http1) => http1.connection.receive(&bytes, now),
            Protocol::Unknown(seen) => {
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
                    (_, Sniffed::More) => return,
                    (Protocols::Grpc, Sniffed::Http1) => return self.disconnect(slot),
                    (Protocols::Http1, _) | (Protocols::Both, Sniffed::Http1) => self.begin_http1(slot, now),
                    (Protocols::Grpc | Protocols::Both, Sniffed::Http2) => self.begin_http2(slot, now),
                }
            }
        }
        self.pump(slot);
        self.net.mark(slot);
        self.net.recount(slot);
        let connection = &self.net.connections[slot];
        let has_body = matches!(connection.protocol, Protocol::Http1(_)) && connection.counted.requests > 0;
        if has_body && self.net.memory.has_too_many_requests() {
            tracing::warn!("closed an HTTP/1.1 connection: bodies take all that --memory-budget has for requests");
            return self.disconnect(slot);
        }
        self.give_away(slot);
    }

    fn begin_http1(&mut self, slot: usize, now: Duration) {
        let connection = &mut self.net.connections[slot];
        let Protocol::Unknown(seen) = &mut connection.protocol else {
            return;
        };
        let mut http1 = Http1::new(self.net.options.max_body, connection.opened);
        http1.connection.receive(seen, now);
        connection.protocol = Protocol::Http1(Box::new(http1));
    }

    fn begin_http2(&mut self, slot: usize, now: Duration) {
        let connection = &mut self.net.connections[slot];
        let Protocol::Unknown(seen) = &mut connection.protocol else {
            return;
        };
        let seen = Bytes::from(std::mem::take(seen));
        let http = http::Connection::new(self.net.options.http.clone(), connection.opened);
        let listener = self.net.options.listeners.get(connection.info.listener);
        // As in etcd, whose server of HTTP takes part where there is TLS alone.
        let plain_http =
            listener.is_some_and(|listener| listener.security.is_some() && listener.protocols == Protocols::Both);
        let config = match plain_http {
            false => self.net.options.grpc.clone(),
            true => Arc::new(grpc::Config {
                plain_http,
                ..(*self.net.options.grpc).clone()
            }),
        };
        let mut grpc = grpc::Connection::new(http, config);
        grpc.receive(seen, now);
        connection.protocol = Protocol::Grpc(Box::new(grpc));
    }

    /// Hands events to the handler, so many that the other connections have their turn soon; the rest follows in the
    /// next turn. Whether there were any.
    fn pump(&mut self, slot: usize) -> bool {
        let held = self.net.connections[slot].counted;
        let (assembly_max, queue_max) = (self.net.memory.assembly_max(held), self.net.memory.queue_max(held));
        if let Protocol::Grpc(grpc) = &mut self.net.connections[slot].protocol {
            grpc.set_assembly_max(assembly_max);
            grpc.http().set_queue_max(queue_max);
        }
        self.net.spent = 0;
        let mut count = 0;
        while count + self.net.spent < limits::NET_EVENTS_PER_TURN && !self.net.connections[slot].held {
            if !self.next_event(slot) {
                self.net.connections[slot].behind = false;
                return count > 0;
            }
            count += 1;
        }
        self.net.connections[slot].behind = true;
        if !self.net.connections[slot].held {
            self.net.mark(slot);
        }
        count > 0
    }

    /// Hands out every event there is, at the end of a connection.
    fn pump_all(&mut self, slot: usize) {
        self.net.connections[slot].behind = true;
        while self.net.connections[slot].behind {
            self.net.connections[slot].held = false;
            self.pump(slot);
        }
    }

    /// Handles the next event. Whether there was one.
    fn next_event(&mut self, slot: usize) -> bool {
        let Protocol::Grpc(grpc) = &mut self.net.connections[slot].protocol else {
            return self.next_http1(slot);
        };
        let Some(event) = grpc.next_event() else {
            return false;
        };
        self.net.spent += grpc.take_packed_bytes() / limits::NET_COMPRESSED_BYTES_PER_EVENT;
        self.dispatch(slot, event);
        true
    }

    fn dispatch(&mut self, slot: usize, event: Event) {
        let connection = self.net.key_of(slot);
        let named = |id| Call {
            connection,
            id: Id::Stream(id),
        };
        match event {
            Event::Started { call: id, timeout } => {
                let Connection { protocol, info, .. } = &self.net.connections[slot];
                let Protocol::Grpc(grpc) = protocol else { return };
                let head = self.handler.head(&grpc.request(), info);
                let tag = self.handler.started(&mut self.net, named(id), head, timeout);
                let deadline = timeout.map(|timeout| self.net.now().saturating_add(timeout));
                self.net.connections[slot].remember(Slot { id, tag, deadline });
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

    /// Something came of a request over HTTP/2 that is no call.
    fn plain_event(&mut self, slot: usize, event: http::Event) {
        let key = self.net.key_of(slot);
        let max_body = self.net.options.max_body;
        let connection = &mut self.net.connections[slot];
        let Protocol::Grpc(grpc) = &mut connection.protocol else {
            return;
        };
        let named = |stream| Exchange {
            connection: key,
            request: RequestId::Stream(stream),
        };
        match connection.plain.take(event, grpc.http(), max_body) {
            None => {}
            Some(News::Request(id, request, body)) => {
                self.handler.http_request(&mut self.net, named(id), request, body);
            }
            Some(News::Gone(id)) => self.handler.http_gone(&mut self.net, named(id)),
        }
        self.net.mark(slot);
    }

    /// Sends what a marked connection has to send, as far as the socket takes it. Sets `any_events` if room that came
    /// up made the handler do something.
    pub(super) fn flush(&mut self, slot: usize, any_events: &mut bool) -> Flushed {
        let mut sent = 0;
        loop {
            *any_events |= self.pump(slot);
            let behind = self.net.connections[slot].behind;
            let now = self.net.now();
            let connection = &mut self.net.connections[slot];
            if connection.writing.is_some() {
                return Flushed::Done;
            }
            let spare = std::mem::take(&mut connection.spare);
            let output = connection.protocol.take_output(spare, now);
            if output.is_empty() {
                connection.spare = shrunk(output);
                connection.drained.drain(..).for_each(|drained| drained.notify());
                if behind {
                    return Flushed::Again;
                }
                return self.after_flush(slot);
            }
            self.net.statistics.sends += 1;
            let taken = match self.net.connections[slot].stream.try_write(&output) {
                Ok(taken) => taken,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                Err(_) => {
                    self.disconnect(slot);
                    return Flushed::Over;
                }
            };
            self.net.statistics.sent_bytes += taken as u64;
            let connection = &mut self.net.connections[slot];
            if taken < output.len() {
                let length = output.len();
                connection.writing = Some(Writing {
                    left: length - taken,
                    length,
                    progressed: now,
                });
                return Flushed::Blocked(output, taken);
            }
            connection.spare = output;
            connection.spare.clear();
            sent += taken;
            let goes_on = behind && !self.net.connections[slot].held;
            if sent >= limits::NET_FLUSH_BYTES || goes_on {
                self.net.mark(slot);
                return Flushed::Again;
            }
        }
    }

    /// Nothing is left to be sent: ends a connection that is over, lets the others read.
    fn after_flush(&mut self, slot: usize) -> Flushed {
        let connection = &mut self.net.connections[slot];
        if let Some(reason) = connection.protocol.closed() {
            tracing::debug!(peer = ?connection.info.address, "connection closed: {reason}");
            self.forget_exchange(slot);
            self.remove(slot, Shutdown::Write);
            return Flushed::Over;
        }
        connection.resume.notify();
        Flushed::Done
    }

    /// Whether the connection's task should read on.
    pub(super) fn wants_read(&mut self, slot: usize) -> bool {
        let is_full = self.net.memory.is_full();
        let connection = &mut self.net.connections[slot];
        !connection.behind && connection.protocol.wants_read() && !(is_full && connection.writing.is_some())
    }

    /// The socket is gone: tells the handler of every call, and forgets the connection.
    pub(super) fn disconnect(&mut self, slot: usize) {
        if let Protocol::Grpc(grpc) = &mut self.net.connections[slot].protocol {
            grpc.http().disconnect();
        }
        self.pump_all(slot);
        self.forget_exchange(slot);
        self.remove(slot, Shutdown::Both);
    }

    /// Forgets a connection. With `Shutdown::Write` the peer gets time to read the end and to close its side: closing
    /// a socket with unread input would make the kernel throw away what is still on its way.
    fn remove(&mut self, slot: usize, side: Shutdown) {
        let connection = self.net.connections.remove(slot);
        self.net.memory.change(connection.counted, MemoryUsage::default());
        connection.stream.shutdown(side);
        connection.drained.iter().for_each(|drained| drained.notify());
        connection.resume.notify();
        if side == Shutdown::Write {
            self.net
                .lingering
                .push((self.net.now() + limits::NET_LINGER, connection.stream));
        }
    }

    /// Does what is due by the clock, on every connection.
    pub(super) fn on_timer(&mut self) {
        let now = self.net.tick();
        let crowded = self.net.memory.is_crowded();
        let slots: Vec<usize> = self.net.connections.iter().map(|(slot, _)| slot).collect();
        for slot in slots {
            self.expire_calls(slot, now);
            let stall = self.net.options.http.stall;
            let connection = &mut self.net.connections[slot];
            let stalled = connection
                .writing
                .is_some_and(|writing| now >= writing.progressed + stall);
            let silent = matches!(connection.protocol, Protocol::Unknown(_))
                && now >= connection.opened + Duration::from_secs(limits::HTTP_PREFACE_SECONDS);
            // Parts of requests that nobody goes on with make room for others.
            let hoarding = crowded && connection.counted.requests > 0 && now >= connection.received + stall;
            if stalled || silent || hoarding {
                self.disconnect(slot);
                continue;
            }
            // What is being written gets on, or else it has stalled.
            let is_written = connection.writing.is_some() && matches!(connection.protocol, Protocol::Http1(_));
            if !is_written && connection.protocol.on_timer(now) {
                self.net.mark(slot);
            }
        }
        self.shed(now);
        self.net.memory.give_back(now, self.net.statistics.received_bytes);
        self.net.lingering.retain(|(until, stream)| {
            let stays = now < *until;
            if !stays {
                stream.shutdown(Shutdown::Both);
            }
            stays
        });
    }

    /// Ends the calls whose time is over, as grpc-go's server does.
    fn expire_calls(&mut self, slot: usize, now: Duration) {
        for index in 0..self.net.connections[slot].calls.len() {
            let Connection { calls, protocol, .. } = &mut self.net.connections[slot];
            let Protocol::Grpc(grpc) = protocol else { return };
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
                    id: Id::Stream(entry.id),
                };
                self.handler.cancelled(&mut self.net, call, entry.tag);
            }
        }
    }

    /// Ends the connections that `security` secures and whose certificates were revoked.
    pub(super) fn end_revoked(&mut self, security: &Arc<Security>, revocations: &Revocations) {
        let listeners = self.net.options.listeners.clone();
        let is_of = |listener: usize| {
            let acceptor = listeners.get(listener).and_then(|listener| listener.security.as_ref());
            acceptor.is_some_and(|acceptor| Arc::ptr_eq(&acceptor.security, security))
        };
        let secured = self
            .net
            .connections
            .iter()
            .filter(|(_, each)| is_of(each.info.listener));
        let revoked = secured.filter(|(_, each)| revocations.contains_any(&each.stream.certificates()));
        let revoked: Vec<usize> = revoked.map(|(slot, _)| slot).collect();
        for slot in revoked {
            let peer = self.net.connections[slot].info.address;
            tracing::warn!(?peer, "ended a connection: its certificate was revoked");
            self.disconnect(slot);
        }
    }

    /// Announces the end to every connection.
    pub(super) fn announce_shutdown(&mut self) {
        let now = self.net.tick();
        self.net.closing = true;
        let slots: Vec<usize> = self.net.connections.iter().map(|(slot, _)| slot).collect();
        for slot in slots {
            self.net.connections[slot].protocol.shutdown(now);
            if matches!(self.net.connections[slot].protocol, Protocol::Unknown(_)) {
                self.remove(slot, Shutdown::Write);
            } else {
                self.net.mark(slot);
            }
        }
    }

    /// Handles the next event of an HTTP/1.1 connection. Whether there was one.
    fn next_http1(&mut self, slot: usize) -> bool {
        let connection = self.net.key_of(slot);
        let listener = self.net.connections[slot].info.listener;
        let Protocol::Http1(http1) = &mut self.net.connections[slot].protocol else {
            return false;
        };
        if let Some(heard) = http1.heard.as_ref().filter(|_| http1.connection.has_received()) {
            heard.notify();
        }
        if http1.taken.is_some() {
            return false;
        }
        match http1.connection.next_event() {
            None => return false,
            Some(http1::Event::Request(request)) if self.handler.takes_over(listener, &request) => {
                http1.taken = Some(request);
                return false;
            }
            Some(http1::Event::Request(request)) => http1.incoming = Some((request, Vec::new())),
            Some(http1::Event::Body(part)) => {
                // Of a request that was answered early the rest is dropped.
                if let Some((_, body)) = &mut http1.incoming {
                    body.extend_from_slice(&part);
                }
            }
            Some(http1::Event::End) => {
                if let Some((request, body)) = http1.incoming.take() {
                    http1.number = http1.number.wrapping_add(1);
                    http1.answer = Answer::Due;
                    let number = http1.number;
                    self.handler
                        .http_request(&mut self.net, exchange(connection, number), request, body);
                }
            }
        }
        true
    }

    /// Gives a connection away if it was taken over. One whose earlier answers are still being written is ended
    /// instead: its peer tries again.
    pub(super) fn give_away(&mut self, slot: usize) {
        let Some(Connection {
            protocol: Protocol::Http1(http1),
            ..
        }) = self.net.connections.get_mut(slot)
        else {
            return;
        };
        let Some(request) = http1.taken.take() else { return };
        if self.net.connections[slot].writing.is_some() {
            return self.disconnect(slot);
        }
        self.net.given_away.push(self.net.key_of(slot));
        let connection = self.net.connections.remove(slot);
        self.net.memory.change(connection.counted, MemoryUsage::default());
        connection.resume.notify();
        if let Protocol::Http1(http1) = connection.protocol {
            self.handler.take_over(connection.stream, http1.connection, request);
        }
    }

    /// Whether a connection was given away. Told once.
    pub(super) fn was_given_away(&mut self, key: ConnectionKey) -> bool {
        let before = self.net.given_away.len();
        self.net.given_away.retain(|other| *other != key);
        self.net.given_away.len() < before
    }

    /// Tells the handler that nobody waits for its answer any more.
    fn forget_exchange(&mut self, slot: usize) {
        let connection = self.net.key_of(slot);
        let Protocol::Http1(http1) = &mut self.net.connections[slot].protocol else {
            return;
        };
        let number = http1.number;
        http1.connection.abort();
        if let Some(heard) = http1.heard.take() {
            heard.notify();
        }
        if std::mem::replace(&mut http1.answer, Answer::None) != Answer::None {
            self.handler.http_gone(&mut self.net, exchange(connection, number));
        }
    }

    /// The peer has ended its side of the connection. A request that came whole is still answered; whether it was so.
    pub(super) fn end_input(&mut self, slot: usize) -> bool {
        let Protocol::Http1(http1) = &mut self.net.connections[slot].protocol else {
            return false;
        };
        let is_waiting = http1.answer == Answer::Due;
        if is_waiting {
            http1.input_ended = true;
            http1.connection.shutdown();
        }
        is_waiting
    }

    /// Wakes calls that have waited for room in the share. Whether there were any.
    pub(super) fn wake_waiting(&mut self) -> bool {
        let mut woken = false;
        for _ in 0..limits::NET_WAKE.min(self.net.memory.waiting()) {
            if self.net.memory.is_full() {
                break;
            }
            let Some(call) = self.net.memory.next_waiting() else {
                break;
            };
            let net = &self.net;
            let Some(tag) = net.tag(call) else { continue };
            let (room, worth) = (net.may_produce(call), net.own_capacity(call) > 0);
            if worth && room {
                self.handler.writable(&mut self.net, call, tag);
                woken = true;
            } else if worth {
                self.net.memory.wait(call);
            } else {
                self.net.notify_writable(call);
            }
        }
        woken
    }

    /// Closes connections that stand still while answers take more than there is for them, those first that have done
    /// so the longest.
    fn shed(&mut self, now: Duration) {
        if !self.net.memory.is_overfull() {
            return;
        }
        let mut standing: Vec<(Duration, usize)> = Vec::new();
        for (slot, connection) in &mut self.net.connections {
            let writing = connection.writing.map(|writing| writing.progressed);
            let stalled = match &mut connection.protocol {
                Protocol::Grpc(grpc) => grpc.http().stalled_since(),
                _ => None,
            };
            let since = writing.into_iter().chain(stalled).min();
            if let Some(since) =
                since.filter(|since| connection.counted.responses > 0 && now >= *since + limits::NET_SHED_AFTER)
            {
                standing.push((since, slot));
            }
        }
        standing.sort_unstable();
        for (_, slot) in standing {
            if !self.net.memory.is_overfull() {
                return;
            }
            tracing::warn!(
                peer = ?self.net.connections[slot].info.address,
                bytes = self.net.connections[slot].counted.responses,
                "closed a connection that is not read: answers take all that --memory-budget has for them"
            );
            self.disconnect(slot);
        }
    }
}

fn exchange(connection: ConnectionKey, number: u32) -> Exchange {
    let request = RequestId::Number(number);
    Exchange { connection, request }
}

/// An output buffer that once grew large is not kept.
fn shrunk(mut buffer: Vec<u8>) -> Vec<u8> {
    if buffer.capacity() > limits::NET_SPARE_BYTES {
        buffer = Vec::new();
    }
    buffer
}
