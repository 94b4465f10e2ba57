//! The connections of a shape, with their calls and watch streams.

use super::model::Model;
use super::step::Step;
use super::watches::WatchCursors;
use crate::client::{ClientSettings, ConnectionPool, RpcMethod, ScannedResponse, TIMEOUT, requests};
use crate::noise::SeededRng;
use prost::Message;
use prost::bytes::Bytes;
use ringd_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use ringd_wire_format::bounded;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;

/// Enough to keep a distant follower busy, and far from where etcd refuses requests.
const CALLS_IN_FLIGHT_MAX: usize = 500;
const BYTES_IN_FLIGHT_MAX: usize = 4 << 20;
const READS_PER_TURN: usize = 16;
const UNREAD_BYTES: usize = 1 << 20;

/// The queue that a response waits in.
#[derive(Clone, Copy)]
pub enum Inbox {
    Calls,
    Events,
    /// Renewals and locks, which stay open beside other calls.
    Streams,
}

/// A stream's connection and ID.
pub type StreamAddress = (usize, u32);

pub struct Session {
    address: SocketAddr,
    pool: ConnectionPool<(Inbox, usize)>,
    /// Not polled after their start.
    slow_clients: ConnectionPool<()>,
    inboxes: [VecDeque<(usize, Bytes)>; 3],
    cursors: WatchCursors,
    pub tokens: Vec<String>,
}

/// The number of calls to keep in flight, if each moves so many bytes.
pub fn window(bytes: usize) -> usize {
    (BYTES_IN_FLIGHT_MAX / bytes.max(1)).clamp(1, CALLS_IN_FLIGHT_MAX)
}

impl Session {
    pub fn connect(address: SocketAddr) -> io::Result<Session> {
        let mut session = Session {
            address,
            pool: ConnectionPool::new(READS_PER_TURN, TIMEOUT)?,
            slow_clients: ConnectionPool::new(READS_PER_TURN, TIMEOUT)?,
            inboxes: Default::default(),
            cursors: WatchCursors::default(),
            tokens: Vec::new(),
        };
        session.reconnect(1, false)?;
        Ok(session)
    }

    pub fn reconnect(&mut self, connections: usize, is_narrow: bool) -> io::Result<()> {
        let settings = if is_narrow {
            ClientSettings::NARROW
        } else {
            ClientSettings::COPYING
        };
        self.pool = ConnectionPool::new(READS_PER_TURN, TIMEOUT)?;
        for _ in 0..connections {
            self.pool.add(self.address, settings)?;
        }
        Ok(())
    }

    pub fn add_slow_clients(&mut self, count: usize) -> io::Result<()> {
        let prefix = b"/unread/";
        let mut value = vec![0; UNREAD_BYTES];
        SeededRng::of(&[]).fill(&mut value);
        self.pool.call(RpcMethod::Put, (Inbox::Calls, 0), |out| {
            requests::put(out, prefix, &value, 0)
        })?;
        for _ in 0..count {
            let client = self.slow_clients.add(self.address, ClientSettings::NARROW)?;
            client.withholds_window = true;
            client.call(RpcMethod::Range, (), |out| requests::page(out, prefix, prefix, 0, 0));
            client.call(RpcMethod::Watch, (), |out| {
                requests::watch_range(out, b"/", b"0", 0, false, false)
            });
        }
        let mut created = 0;
        while created < count {
            self.slow_clients
                .poll(TIMEOUT, &mut |(), response: &mut ScannedResponse, _| {
                    created += response.copies.drain(..).count();
                    Ok(())
                })?;
        }
        Ok(())
    }

    /// `number` selects the connection and the token, and comes back with each response.
    pub fn open(&mut self, method: RpcMethod, inbox: Inbox, number: usize) -> StreamAddress {
        let connection = number % self.pool.clients.len();
        let client = &mut self.pool.clients[connection];
        if let Some(token) = number.checked_rem(self.tokens.len()) {
            client.set_token(&self.tokens[token]);
        }
        (connection, client.open(method, (inbox, number)))
    }

    pub fn send(&mut self, (connection, id): StreamAddress, request: &impl Message) {
        self.pool.clients[connection].send(id, |out| request.encode(out).expect("a vector grows"));
    }

    pub fn arrived(&self, inbox: Inbox) -> usize {
        self.inboxes[inbox as usize].len()
    }

    /// Waits for the next response in `inbox`. An error on any stream ends the wait.
    pub fn receive<R: Message + Default>(&mut self, inbox: Inbox) -> io::Result<(usize, R)> {
        loop {
            if let Some((number, message)) = self.inboxes[inbox as usize].pop_front() {
                return Ok((number, bounded::decode::<R>(message).map_err(io::Error::other)?));
            }
            self.pool
                .poll(TIMEOUT, &mut |(inbox, number), response: &mut ScannedResponse, _| {
                    if response.refused {
                        return Err(io::Error::other("too many requests"));
                    }
                    self.inboxes[inbox as usize].extend(response.copies.drain(..).map(|copy| (number, copy.into())));
                    Ok(())
                })?;
        }
    }

    /// Makes the calls, `window` at a time, and passes each response to `check` with the position of its request.
    pub fn calls<R: Message + Default>(
        &mut self,
        method: RpcMethod,
        window: usize,
        requests: impl Iterator<Item = impl Message>,
        mut check: impl FnMut(usize, R) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut requests = requests.enumerate().fuse();
        let mut in_flight = 0;
        loop {
            for (number, request) in requests.by_ref().take(window - in_flight) {
                let stream = self.open(method, Inbox::Calls, number);
                self.send(stream, &request);
                in_flight += 1;
            }
            if in_flight == 0 {
                return Ok(());
            }
            let (number, response) = self.receive(Inbox::Calls)?;
            in_flight -= 1;
            check(number, response)?;
        }
    }

    /// Makes small calls whose responses have only a header.
    pub fn apply(&mut self, method: RpcMethod, requests: impl IntoIterator<Item = impl Message>) -> io::Result<()> {
        self.calls(method, window(0), requests.into_iter(), |_, ()| Ok(()))
    }

    pub fn call<R: Message + Default>(&mut self, method: RpcMethod, request: &impl Message) -> io::Result<R> {
        let stream = self.open(method, Inbox::Calls, 0);
        self.send(stream, request);
        Ok(self.receive(Inbox::Calls)?.1)
    }

    pub fn watch(&mut self, model: &Model, step: &Step) -> io::Result<()> {
        let streams = Vec::from_iter((0..step.streams).map(|at| self.open(RpcMethod::Watch, Inbox::Events, at)));
        for number in 0..step.count {
            let key = number % step.keys;
            let skipped = if step.past { 0 } else { model.versions(key).len() };
            let request_union = Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key: model.key(key),
                start_revision: step.past.into(),
                watch_id: self.cursors.add(key, skipped),
                ..Default::default()
            }));
            self.send(streams[number % streams.len()], &pb::WatchRequest { request_union });
        }
        self.await_events(model)
    }

    /// Events can precede their write's response, so they are checked only here, once the model has the writes.
    pub fn await_events(&mut self, model: &Model) -> io::Result<()> {
        let mut missing = self.cursors.missing(model);
        while missing > 0 || self.arrived(Inbox::Events) > 0 {
            let (_, response) = self.receive(Inbox::Events)?;
            missing -= self.cursors.advance(model, response)?;
        }
        Ok(())
    }
}
