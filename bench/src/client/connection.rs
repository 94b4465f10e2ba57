//! The gRPC calls of one connection: unary, server-streaming and bidirectional. It obeys the server's windows.

use super::fields::{HeaderEncoder, unindexed_field};
use super::response::{Detail, RpcMethod, ScannedResponse};
use super::scan::ProtobufScanner;
use super::streams::StreamTable;
use super::wire::{FRAME_BYTES, Http2Connection, INITIAL_WINDOW, LAST_STREAM, window_increment, write_message};
use ringd_rpc::http::ErrorCode;
use ringd_rpc::http::frame::{FrameHeader, flag, kind};
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// etcd's error when it is overloaded.
const TOO_MANY: &[u8] = b"etcdserver: too many requests";

#[derive(Clone, Copy)]
pub struct ClientSettings {
    input_bytes: usize,
    stream_window: u32,
    connection_window: u32,
    pub detail: Detail,
}

impl ClientSettings {
    pub const APISERVER: Self = Self {
        // Small enough to stay in the L2 cache, large enough that system calls do not matter.
        input_bytes: 256 << 10,
        // The largest window that grpc-go's bandwidth estimation reaches.
        stream_window: 16 << 20,
        // It never blocks the server.
        connection_window: 1 << 30,
        detail: Detail::Full,
    };
    /// For calls at the highest rate. The window is the largest that HTTP/2 allows.
    pub const CALLS: Self = Self {
        stream_window: 0x7fff_ffff,
        detail: Detail::Brief,
        ..Self::APISERVER
    };
    /// For many watches.
    pub const FAN_OUT: Self = Self {
        input_bytes: 1 << 20,
        detail: Detail::Revisions,
        ..Self::APISERVER
    };
    /// For callers that decode whole responses, on thousands of connections.
    pub const COPYING: Self = Self {
        input_bytes: 64 << 10,
        detail: Detail::Copies,
        ..Self::APISERVER
    };
    /// With HTTP/2's default windows, which grpc-go starts with and some clients keep.
    pub const NARROW: Self = Self {
        stream_window: INITIAL_WINDOW,
        connection_window: INITIAL_WINDOW,
        ..Self::COPYING
    };
}

struct GrpcCallStream<T> {
    tag: T,
    method: RpcMethod,
    /// Assigned when a response begins, so that the calls in flight share a few scanners that stay in the CPU cache.
    scanner: Option<Box<ProtobufScanner>>,
    send_window: i64,
    /// The part of the request that flow control holds back.
    unsent: Option<Vec<u8>>,
    /// Bytes received since the last WINDOW_UPDATE.
    received: u32,
}

/// The buffers of completed calls, so that a call allocates nothing.
#[derive(Default)]
struct SpareBuffers {
    #[allow(clippy::vec_box)]
    scanners: Vec<Box<ProtobufScanner>>,
    requests: Vec<Vec<u8>>,
}

/// One gRPC connection. `T` is the caller's tag for a call.
pub struct Client<T> {
    pub(super) wire: Http2Connection,
    settings: ClientSettings,
    fields: HeaderEncoder,
    streams: StreamTable<GrpcCallStream<T>>,
    spare: SpareBuffers,
    /// Passes a failed call to the handler with [`ScannedResponse::error`] set, instead of failing the poll.
    pub reports_errors: bool,
    /// Never replenishes a stream's window, like an application that stops receiving from a gRPC stream.
    pub withholds_window: bool,
    /// The `grpc-timeout` header of unary calls, encoded.
    timeout_field: Option<Vec<u8>>,
    /// The `token` header, encoded, or nothing.
    token_field: Vec<u8>,
    /// The streams with request bytes that flow control holds back, oldest first.
    blocked: Vec<u32>,
}

/// Receives each completed call, and a bidirectional stream's response whenever it has grown, with the time of arrival.
/// That response starts afresh once its messages are complete and its events are drained.
pub trait ResponseHandler<T>: FnMut(T, &mut ScannedResponse, Instant) -> io::Result<()> {}
impl<T, F: FnMut(T, &mut ScannedResponse, Instant) -> io::Result<()>> ResponseHandler<T> for F {}

impl<T: Copy> Client<T> {
    pub(super) fn connect(address: SocketAddr, settings: ClientSettings, timeout: Duration) -> io::Result<Self> {
        let mut wire = Http2Connection::connect(
            address,
            settings.input_bytes,
            settings.stream_window,
            settings.connection_window,
        )?;
        wire.handshake(timeout)?;
        Ok(Client {
            fields: HeaderEncoder::new(address.to_string(), RpcMethod::COUNT, wire.server.table_bytes),
            wire,
            settings,
            streams: StreamTable::new(),
            spare: SpareBuffers::default(),
            reports_errors: false,
            withholds_window: false,
            timeout_field: None,
            token_field: Vec::new(),
            blocked: Vec::new(),
        })
    }

    pub fn in_flight(&self) -> usize {
        self.streams.count
    }

    /// Whether the server allows a call beside `others`, and the first frame of a request of `bytes` could leave now.
    #[inline]
    pub fn can_send(&self, others: usize, bytes: usize) -> bool {
        let window = self.wire.send_window.min(self.wire.server.stream_window);
        others < self.wire.server.streams_max && window >= bytes.min(FRAME_BYTES) as i64
    }

    /// Tells the server how long each unary call may take. Like etcd's Go client, it gives watches no timeout.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout_field = Some(unindexed_field("grpc-timeout", &format!("{}m", timeout.as_millis())));
    }

    /// Sets the auth token of the next calls.
    pub fn set_token(&mut self, token: &str) {
        self.token_field = unindexed_field("token", token);
    }

    /// Starts a call whose request `encode` appends to a buffer. Returns its stream ID.
    pub fn call(&mut self, method: RpcMethod, tag: T, encode: impl FnOnce(&mut Vec<u8>)) -> u32 {
        let id = self.open(method, tag);
        self.send(id, encode);
        id
    }

    /// Opens a stream, and returns its ID.
    #[inline]
    pub fn open(&mut self, method: RpcMethod, tag: T) -> u32 {
        let id = self.streams.insert(GrpcCallStream {
            tag,
            method,
            scanner: None,
            send_window: self.wire.server.stream_window,
            unsent: None,
            received: 0,
        });
        self.wire.frame(kind::HEADERS, flag::END_HEADERS, id, |out| {
            self.fields.write(out, method as usize, method.path());
            out.extend_from_slice(&self.token_field);
            if let Some(field) = &self.timeout_field
                && !method.is_bidirectional()
            {
                out.extend_from_slice(field);
            }
        });
        id
    }

    /// Sends a request on a stream, unless the stream has ended.
    #[inline]
    pub fn send(&mut self, id: u32, encode: impl FnOnce(&mut Vec<u8>)) {
        let Some(stream) = self.streams.get_mut(id) else { return };
        let was_blocked = stream.unsent.is_some();
        let spare = || self.spare.requests.pop().unwrap_or_default();
        write_message(stream.unsent.get_or_insert_with(spare), encode);
        if !was_blocked && !stream.send(id, &mut self.wire, &mut self.spare) {
            self.blocked.push(id);
        }
    }

    pub fn cancel_all(&mut self) {
        for id in Vec::from_iter(self.streams.iter_mut().map(|(id, _)| *id)) {
            self.cancel(id);
        }
    }

    /// Resets a stream; frames that are still in transit for it are ignored.
    pub fn cancel(&mut self, id: u32) {
        if self.streams.remove(id).is_some() {
            self.wire.cancel(id);
        }
    }

    /// Reads from the socket once, and sends what new windows allow. Returns whether any bytes arrived.
    pub(super) fn read(&mut self, handler: &mut impl ResponseHandler<T>) -> io::Result<bool> {
        if self.streams.next_id > LAST_STREAM {
            return Err(io::Error::other(
                "out of HTTP/2 stream IDs; use a shorter run or more connections",
            ));
        }
        let Some(mut input) = self.wire.read()? else {
            return Ok(false);
        };
        let now = Instant::now();
        while let Some((header, payload)) = input.next() {
            self.frame(header, payload, &mut |tag, response| handler(tag, response, now))?;
        }
        self.wire.put_back(input);
        self.blocked.retain(|&id| match self.streams.get_mut(id) {
            Some(stream) => self.wire.send_window <= 0 || !stream.send(id, &mut self.wire, &mut self.spare),
            None => false,
        });
        Ok(true)
    }

    #[inline]
    fn frame(
        &mut self,
        head: FrameHeader,
        body: &[u8],
        handler: &mut impl FnMut(T, &mut ScannedResponse) -> io::Result<()>,
    ) -> io::Result<()> {
        match head.kind {
            kind::DATA if head.flags == 0 => {
                self.wire.take_from_window(body.len());
                let Some(stream) = self.streams.get_mut(head.stream) else {
                    return Ok(());
                };
                stream.received += body.len() as u32;
                if stream.received >= self.settings.stream_window / 4 && !self.withholds_window {
                    self.wire.grant(head.stream, std::mem::take(&mut stream.received));
                }
                let mut scanner = stream.take_scanner(&mut self.spare, self.settings.detail);
                scanner.feed(body)?;
                if stream.method.is_bidirectional() {
                    handler(stream.tag, &mut scanner.response)?;
                    if scanner.is_idle() {
                        self.spare.scanners.push(scanner);
                        return Ok(());
                    }
                }
                stream.scanner = Some(scanner);
            }
            kind::HEADERS if head.flags == flag::END_HEADERS => self.wire.skip_headers(body)?,
            kind::HEADERS if head.flags == flag::END_HEADERS | flag::END_STREAM => {
                self.wire.decode(body)?;
                self.complete(head.stream, None, handler)?;
            }
            kind::WINDOW_UPDATE if head.stream != 0 => {
                if let Some(stream) = self.streams.get_mut(head.stream) {
                    stream.send_window += window_increment(body)?;
                }
            }
            kind::RST_STREAM if let Ok(code) = body.try_into() => {
                self.complete(head.stream, Some(ErrorCode(u32::from_be_bytes(code))), handler)?;
            }
            _ => {
                let before = self.wire.server.stream_window;
                self.wire.control(head, body)?;
                let change = self.wire.server.stream_window - before;
                if change != 0 {
                    for (_, stream) in self.streams.iter_mut() {
                        stream.send_window += change;
                    }
                }
            }
        }
        Ok(())
    }

    /// Ends a call with a `reset`, or else with the trailers that were decoded last.
    #[inline]
    fn complete(
        &mut self,
        id: u32,
        reset: Option<ErrorCode>,
        handler: &mut impl FnMut(T, &mut ScannedResponse) -> io::Result<()>,
    ) -> io::Result<()> {
        // RST_STREAM(NO_ERROR) may follow a whole response.
        let Some(mut stream) = self.streams.remove(id) else {
            return Ok(());
        };
        let mut scanner = stream.take_scanner(&mut self.spare, self.settings.detail);
        let response = &mut scanner.response;
        let is_whole = response.messages == 1 || stream.method == RpcMethod::RangeStream;
        if let Some(code) = reset {
            response.error = Some(format!("stream reset with {code:?}"));
        } else if !self.wire.is_status_ok || !is_whole || stream.method.is_bidirectional() {
            let field = |name| String::from_utf8_lossy(self.wire.list.get(name).unwrap_or_default());
            response.refused = self.wire.list.get("grpc-message") == Some(TOO_MANY);
            if !response.refused || stream.method.is_bidirectional() {
                response.error = Some(format!(
                    "gRPC status {}: {}",
                    field("grpc-status"),
                    field("grpc-message")
                ));
            }
        }
        if let Some(error) = &response.error
            && !self.reports_errors
        {
            return Err(io::Error::other(format!("{:?} failed: {error}", stream.method)));
        }
        handler(stream.tag, response)?;
        self.spare.scanners.push(scanner);
        Ok(())
    }
}

impl<T> GrpcCallStream<T> {
    #[inline]
    fn take_scanner(&mut self, spare: &mut SpareBuffers, detail: Detail) -> Box<ProtobufScanner> {
        self.scanner.take().unwrap_or_else(|| {
            let mut scanner = spare.scanners.pop().unwrap_or_default();
            scanner.reset(self.method, detail);
            scanner
        })
    }

    /// Queues as much of the unsent requests as the send windows allow, and returns whether that is all.
    #[inline]
    fn send(&mut self, id: u32, wire: &mut Http2Connection, spare: &mut SpareBuffers) -> bool {
        let Some(mut bytes) = self.unsent.take() else {
            return true;
        };
        let allowed = bytes.len().min(self.send_window.min(wire.send_window).max(0) as usize);
        let mut left = bytes.len();
        for part in bytes[..allowed].chunks(FRAME_BYTES) {
            left -= part.len();
            let is_last = left == 0 && !self.method.is_bidirectional();
            let flags = if is_last { flag::END_STREAM } else { 0 };
            wire.frame(kind::DATA, flags, id, |out| out.extend_from_slice(part));
        }
        self.send_window -= allowed as i64;
        wire.send_window -= allowed as i64;
        if left == 0 {
            bytes.clear();
            spare.requests.push(bytes);
        } else {
            bytes.drain(..allowed);
            self.unsent = Some(bytes);
        }
        left == 0
    }
}
