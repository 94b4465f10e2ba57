//! gRPC connections for requests of varying size, with responses read by [`ProtobufScanner`].

use super::scan::{ProtobufScanner, RpcMethod, ScannedResponse};
use crate::load::connection::TOO_MANY;
use crate::load::fields::{HeaderEncoder, unindexed_field};
use crate::load::ready::EpollPoller;
use crate::wire::{FRAME_BYTES, Http2Connection, PREFIX_LENGTH, window_increment};
use ringd_rpc::http::ErrorCode;
use ringd_rpc::http::frame::{FrameHeader, flag, kind};
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

/// The receive buffer size: small enough to stay in the L2 cache, large enough that system calls do not matter.
const INPUT_BYTES: usize = 256 << 10;
/// The largest window that grpc-go's bandwidth estimation reaches.
const STREAM_WINDOW: u32 = 16 << 20;
/// The default of [`ConnectionPool::reads_per_turn`]. It suffices to read the watch events of all writes in flight, so
/// that a saturated load generator slows its writers and does not fall behind on its watches.
const READS_PER_TURN: usize = 64;
/// A server that sends nothing for so long while a response is due has failed.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A hash map for keys that are counters, such as stream IDs and revisions.
pub type CounterMap<K, V> = HashMap<K, V, BuildHasherDefault<SequentialIdHasher>>;

#[derive(Default)]
pub struct SequentialIdHasher(u64);

impl Hasher for SequentialIdHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u32((*byte).into()));
    }

    fn write_u32(&mut self, number: u32) {
        self.write_u64(number.into());
    }

    fn write_u64(&mut self, number: u64) {
        // The low bits choose the bucket, so consecutive keys are near each other, with gaps that keep probes short.
        // The table compares the high bits.
        self.0 ^= (number << 1) ^ (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) & (0xff << 56));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

struct GrpcCallStream<T> {
    tag: T,
    method: RpcMethod,
    /// Assigned when the response begins, so that the calls in flight share a few scanners that stay in the CPU cache.
    scanner: Option<Box<ProtobufScanner>>,
    send_window: i64,
    /// The part of the request that flow control holds back.
    unsent: Vec<u8>,
    /// Bytes received since the last WINDOW_UPDATE.
    received: u32,
}

/// The scanners of completed calls, so that a call allocates nothing.
#[derive(Default)]
#[allow(clippy::vec_box)]
struct SpareScanners(Vec<Box<ProtobufScanner>>);

impl SpareScanners {
    /// The stream's scanner, taken from the pool if it has none yet.
    fn of<'s, T>(&mut self, stream: &'s mut GrpcCallStream<T>) -> &'s mut ProtobufScanner {
        let method = stream.method;
        stream.scanner.get_or_insert_with(|| {
            let mut scanner = self.0.pop().unwrap_or_else(|| Box::new(ProtobufScanner::new(method)));
            scanner.reset(method);
            scanner
        })
    }
}

/// One gRPC connection. `T` is the caller's tag for a call.
pub struct Client<T> {
    wire: Http2Connection,
    fields: HeaderEncoder,
    streams: CounterMap<u32, GrpcCallStream<T>>,
    spare_scanners: SpareScanners,
    /// Passes a failed call to the handler with [`ScannedResponse::error`] set, instead of failing the poll.
    pub reports_errors: bool,
    /// Never replenishes a stream's window, like an application that stops receiving from a gRPC stream.
    pub withholds_window: bool,
    /// The `grpc-timeout` header of unary calls, encoded; empty for none.
    timeout_field: Vec<u8>,
    next_stream: u32,
    /// The streams with request bytes that flow control holds back, oldest first.
    blocked: Vec<u32>,
    scratch: Vec<u8>,
}

/// Receives each completed unary call, and a watch's response whenever it has grown, with the time of arrival.
pub trait ResponseHandler<T>: FnMut(T, &mut ScannedResponse, Instant) -> io::Result<()> {}
impl<T, F: FnMut(T, &mut ScannedResponse, Instant) -> io::Result<()>> ResponseHandler<T> for F {}

impl<T: Copy> Client<T> {
    fn connect(address: SocketAddr) -> io::Result<Self> {
        let mut wire = Http2Connection::connect(address, INPUT_BYTES, STREAM_WINDOW)?;
        wire.handshake(TIMEOUT)?;
        Ok(Client {
            fields: HeaderEncoder::new(address.to_string(), None, RpcMethod::COUNT, wire.server.table_bytes),
            wire,
            streams: CounterMap::default(),
            spare_scanners: SpareScanners::default(),
            reports_errors: false,
            withholds_window: false,
            timeout_field: Vec::new(),
            next_stream: 1,
            blocked: Vec::new(),
            scratch: Vec::new(),
        })
    }

    pub fn in_flight(&self) -> usize {
        self.streams.len()
    }

    /// Tells the server how long each unary call may take. Like etcd's Go client, it gives watches no timeout.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout_field = unindexed_field("grpc-timeout", &format!("{}m", timeout.as_millis()));
    }

    /// Starts a call whose request `encode` appends to a buffer. Returns its stream ID.
    pub fn call(&mut self, method: RpcMethod, tag: T, encode: impl FnOnce(&mut Vec<u8>)) -> u32 {
        let (id, mut bytes) = (self.next_stream, std::mem::take(&mut self.scratch));
        self.next_stream += 2;
        bytes.clear();
        self.fields.write(&mut bytes, method as usize, method.path());
        if method != RpcMethod::Watch {
            bytes.extend_from_slice(&self.timeout_field);
        }
        self.wire.frame(kind::HEADERS, flag::END_HEADERS, id, bytes.len());
        self.wire.output.extend_from_slice(&bytes);
        encode_message(&mut bytes, encode);
        let mut stream = GrpcCallStream {
            tag,
            method,
            scanner: None,
            send_window: self.wire.server.stream_window,
            unsent: Vec::new(),
            received: 0,
        };
        let sent = stream.send(id, &bytes, &mut self.wire);
        stream.unsent.extend_from_slice(&bytes[sent..]);
        if sent < bytes.len() {
            self.blocked.push(id);
        }
        self.streams.insert(id, stream);
        self.scratch = bytes;
        id
    }

    /// Sends another request on a watch's stream.
    pub fn send(&mut self, id: u32, encode: impl FnOnce(&mut Vec<u8>)) {
        if let Some(stream) = self.streams.get_mut(&id) {
            if stream.unsent.is_empty() {
                self.blocked.push(id);
            }
            encode_message(&mut self.scratch, encode);
            stream.unsent.extend_from_slice(&self.scratch);
            self.resume();
        }
    }

    pub fn cancel_all(&mut self) {
        for id in Vec::from_iter(self.streams.keys().copied()) {
            self.cancel(id);
        }
    }

    /// Resets a stream; frames that are still in transit for it are ignored.
    pub fn cancel(&mut self, id: u32) {
        if self.streams.remove(&id).is_some() {
            self.wire.cancel(id);
        }
    }

    /// Sends the requests that flow control held back, oldest first, as far as the send windows allow.
    fn resume(&mut self) {
        self.blocked.retain(|&id| {
            if self.wire.send_window <= 0 {
                return true;
            }
            let Some(stream) = self.streams.get_mut(&id) else {
                return false;
            };
            let mut bytes = std::mem::take(&mut stream.unsent);
            bytes.drain(..stream.send(id, &bytes, &mut self.wire));
            stream.unsent = bytes;
            !stream.unsent.is_empty()
        });
    }

    /// Writes the queued requests without reading anything.
    pub fn flush(&mut self) -> io::Result<()> {
        self.wire.flush()
    }

    /// Reads from the socket once; returns whether any bytes arrived.
    fn read(&mut self, handler: &mut impl ResponseHandler<T>) -> io::Result<bool> {
        let Some(mut input) = self.wire.read()? else {
            return Ok(false);
        };
        let now = Instant::now();
        while let Some((header, payload)) = input.next() {
            self.frame(header, payload, now, handler)?;
        }
        self.wire.put_back(input);
        self.resume();
        Ok(true)
    }

    fn frame(
        &mut self,
        head: FrameHeader,
        body: &[u8],
        now: Instant,
        handler: &mut impl ResponseHandler<T>,
    ) -> io::Result<()> {
        match head.kind {
            kind::DATA if head.flags == 0 => {
                self.wire.take_from_window(body.len());
                let Some(stream) = self.streams.get_mut(&head.stream) else {
                    return Ok(());
                };
                self.spare_scanners.of(stream).feed(body)?;
                stream.received += body.len() as u32;
                if stream.received >= STREAM_WINDOW / 4 && !self.withholds_window {
                    self.wire.grant(head.stream, std::mem::take(&mut stream.received));
                }
                if stream.method == RpcMethod::Watch {
                    handler(stream.tag, &mut self.spare_scanners.of(stream).response, now)?;
                }
            }
            kind::HEADERS if head.flags & !flag::END_STREAM == flag::END_HEADERS => {
                self.wire.decode(body)?;
                if head.has(flag::END_STREAM)
                    && let Some(mut stream) = self.streams.remove(&head.stream)
                {
                    let is_watch = stream.method == RpcMethod::Watch;
                    let (list, response) = (&self.wire.list, &mut self.spare_scanners.of(&mut stream).response);
                    let ok = list.get("grpc-status") == Some(b"0") && response.messages == 1;
                    response.refused = !ok && list.get("grpc-message") == Some(TOO_MANY);
                    if !(ok || response.refused) || is_watch {
                        let field = |name| String::from_utf8_lossy(list.get(name).unwrap_or_default());
                        response.error = Some(format!(
                            "gRPC status {}: {}",
                            field("grpc-status"),
                            field("grpc-message")
                        ));
                    }
                    self.complete(stream, now, handler)?;
                }
            }
            kind::WINDOW_UPDATE if head.stream != 0 => {
                if let Some(stream) = self.streams.get_mut(&head.stream) {
                    stream.send_window += window_increment(body)?;
                }
            }
            kind::RST_STREAM if let Ok(code) = body.try_into() => {
                if let Some(mut stream) = self.streams.remove(&head.stream) {
                    let code = ErrorCode(u32::from_be_bytes(code));
                    self.spare_scanners.of(&mut stream).response.error = Some(format!("stream reset with {code:?}"));
                    self.complete(stream, now, handler)?;
                }
            }
            _ => self.control(head, body)?,
        }
        Ok(())
    }

    fn complete(
        &mut self,
        mut stream: GrpcCallStream<T>,
        now: Instant,
        handler: &mut impl ResponseHandler<T>,
    ) -> io::Result<()> {
        let (tag, method) = (stream.tag, stream.method);
        let response = &mut self.spare_scanners.of(&mut stream).response;
        if let Some(error) = &response.error
            && !self.reports_errors
        {
            return Err(io::Error::other(format!("{method:?} failed: {error}")));
        }
        handler(tag, response, now)?;
        self.spare_scanners.0.extend(stream.scanner);
        Ok(())
    }

    fn control(&mut self, head: FrameHeader, body: &[u8]) -> io::Result<()> {
        let stream_window = self.wire.server.stream_window;
        self.wire.control(head, body)?;
        let change = self.wire.server.stream_window - stream_window;
        if change != 0 {
            for stream in self.streams.values_mut() {
                stream.send_window += change;
            }
        }
        Ok(())
    }
}

/// Replaces the contents of `bytes` by a gRPC message.
fn encode_message(bytes: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
    bytes.clear();
    bytes.resize(PREFIX_LENGTH, 0);
    encode(bytes);
    let length = (bytes.len() - PREFIX_LENGTH) as u32;
    bytes[1..PREFIX_LENGTH].copy_from_slice(&length.to_be_bytes());
}

impl<T> GrpcCallStream<T> {
    /// Queues as much of the request's remaining `bytes` as the send windows allow, and returns how much that is.
    fn send(&mut self, id: u32, bytes: &[u8], wire: &mut Http2Connection) -> usize {
        let allowed = bytes.len().min(self.send_window.min(wire.send_window).max(0) as usize);
        let mut left = bytes.len();
        for part in bytes[..allowed].chunks(FRAME_BYTES) {
            left -= part.len();
            let last = left == 0 && self.method != RpcMethod::Watch;
            wire.frame(kind::DATA, if last { flag::END_STREAM } else { 0 }, id, part.len());
            wire.output.extend_from_slice(part);
        }
        self.send_window -= allowed as i64;
        wire.send_window -= allowed as i64;
        allowed
    }
}

/// Connections that one thread polls.
pub struct ConnectionPool<T> {
    pub clients: Vec<Client<T>>,
    /// The maximum number of socket reads on one connection before the other connections are served.
    pub reads_per_turn: usize,
    ready: EpollPoller,
    /// For each connection: whether epoll also waits for it to become writable.
    awaits_writable: Vec<bool>,
    events: Vec<(usize, bool)>,
    last_activity: Instant,
}

impl<T: Copy> ConnectionPool<T> {
    /// Opens `count` connections, round-robin over the endpoints.
    pub fn connect(endpoints: &[SocketAddr], count: usize) -> io::Result<Self> {
        let ready = EpollPoller::new()?;
        let mut clients = Vec::new();
        for (index, &address) in endpoints.iter().cycle().take(count).enumerate() {
            let named = |error: io::Error| io::Error::new(error.kind(), format!("{address}: {error}"));
            let client = Client::connect(address).map_err(named)?;
            ready.add(client.wire.socket().as_fd(), index)?;
            clients.push(client);
        }
        Ok(ConnectionPool {
            clients,
            reads_per_turn: READS_PER_TURN,
            ready,
            awaits_writable: vec![false; count],
            events: Vec::new(),
            last_activity: Instant::now(),
        })
    }

    /// Sends queued requests, waits for at most `timeout`, and passes the responses that arrived to `handler`.
    pub fn poll(&mut self, timeout: Duration, handler: &mut impl ResponseHandler<T>) -> io::Result<()> {
        for (index, client) in self.clients.iter_mut().enumerate() {
            client.wire.flush()?;
            let full = client.wire.has_output();
            if std::mem::replace(&mut self.awaits_writable[index], full) != full {
                self.ready.change(client.wire.socket().as_fd(), index, full)?;
            }
        }
        self.events.clear();
        self.ready.wait(timeout, &mut self.events)?;
        for &(index, _) in self.events.iter().filter(|(_, readable)| *readable) {
            for _ in 0..self.reads_per_turn {
                if !self.clients[index].read(handler)? {
                    break;
                }
            }
        }
        if !self.events.is_empty() || self.clients.iter().all(|client| client.streams.is_empty()) {
            self.last_activity = Instant::now();
        } else if self.last_activity.elapsed() > TIMEOUT {
            let message = format!("no response for {TIMEOUT:?}");
            return Err(io::Error::new(io::ErrorKind::TimedOut, message));
        }
        Ok(())
    }
}
