//! The server side of one HTTP/2 connection as a state machine, RFC 9113.
//!
//! In each turn the driver passes the bytes read to [`receive`](Connection::receive), drains
//! [`next_event`](Connection::next_event), sends the responses that are ready, and writes the buffer from
//! [`take_output`](Connection::take_output) once. Time is passed in, as a [`Duration`] since any fixed instant.
//!
//! Guarantees:
//!
//! * A protocol violation becomes a stream error or a connection error as the RFC requires, never a panic.
//! * Memory is bounded by `limits`.
//! * Once [`closed`](Connection::closed) returns a reason, every stream that was open gets an [`Event::Reset`].
//! * Small responses are written straight into the output buffer. All other data waits in its stream's queue and is
//!   sent round-robin, subject to flow control, after any pending control frames.

mod receive;
mod send;
mod throttle;
mod timer;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::config::Config;
use super::flow::{DEFAULT_WINDOW, ReceiveWindow, SendWindow};
use super::frame::{self, ErrorCode, setting};
use super::headers::HeaderList;
use super::hpack::{Decoder, Encoder};
use super::input::InputBuffer;
use super::keepalive;
use super::output::ZeroCopyPayloads;
use super::rate_limits::RateLimits;
use super::stream::{OpenStreamTable, StreamKey};
use crate::limits::{
    HTTP_CONNECTION_QUEUE_BYTES, HTTP_CONTROL_BYTES, HTTP_EAGER_WAITERS, HTTP_FRAME_BYTES, HTTP_HEADER_BLOCK_BYTES,
    HTTP_HEADER_LIST_BYTES, HTTP_HEADER_TABLE_BYTES, HTTP_OUTPUT_BYTES,
};

pub use send::SendError;

/// An event on an HTTP/2 connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A request started. [`Connection::request`] returns its header list until the next call of `next_event`.
    Request {
        stream: StreamKey,
        /// The request has no body.
        end: bool,
    },
    /// A part of a request's body, never empty unless it is the end. The peer's window shrinks by it until
    /// [`Connection::release`]. The bytes may share the driver's receive buffer: copy them to keep them.
    Data { stream: StreamKey, data: Bytes, end: bool },
    /// The request ended with trailers, whose content is dropped.
    Trailers { stream: StreamKey },
    /// The stream is closed: reset by the peer, by a stream error, by the stall timeout, or with its connection.
    Reset { stream: StreamKey, code: ErrorCode },
    /// The stream has send capacity again, as requested by [`Connection::notify_writable`].
    Writable { stream: StreamKey },
}

/// The reason why a connection closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// The peer violated the protocol or exceeded a limit.
    #[error("{code}: {reason}")]
    Fault { code: ErrorCode, reason: &'static str },
    /// A graceful shutdown completed.
    #[error("graceful shutdown completed")]
    Drained,
    /// The peer did not respond to a keepalive ping.
    #[error("keepalive ping timed out")]
    KeepaliveTimeout,
    /// The peer did not read the output within the stall timeout.
    #[error("timed out sending: the other end of the connection is not reading")]
    Stalled,
    /// The peer never finished the preface.
    #[error("timed out waiting for the HTTP/2 preface")]
    PrefaceTimeout,
    /// The code that owns the socket reported that it is closed.
    #[error("the socket was closed")]
    Disconnected,
}

/// A stream error or a connection error (RFC 9113 §5.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamOrConnError {
    Stream { id: u32, code: ErrorCode },
    Connection { code: ErrorCode, reason: &'static str },
}

impl StreamOrConnError {
    fn connection(code: ErrorCode, reason: &'static str) -> Self {
        Self::Connection { code, reason }
    }

    fn protocol(reason: &'static str) -> Self {
        Self::connection(ErrorCode::PROTOCOL_ERROR, reason)
    }

    fn calm(reason: &'static str) -> Self {
        Self::connection(ErrorCode::ENHANCE_YOUR_CALM, reason)
    }

    fn stream(id: u32, code: ErrorCode) -> Self {
        Self::Stream { id, code }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionPhase {
    /// Waiting for the client's connection preface.
    Preface,
    /// The client's first frame after the preface has to be SETTINGS.
    FirstSettings,
    Open,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShutdownState {
    No,
    /// The first GOAWAY, which refuses no stream yet, was sent at this time.
    Announced(Duration),
    /// The second GOAWAY was sent; streams above its last stream ID are ignored.
    Final,
}

/// A partial header block that spans several frames.
#[derive(Debug)]
struct PartialHeaderBlock {
    id: u32,
    end_stream: bool,
    continuations: u32,
    bytes: Vec<u8>,
}

/// One HTTP/2 connection.
#[derive(Debug)]
pub struct Connection {
    config: Arc<Config>,
    now: Duration,
    opened: Duration,
    phase: ConnectionPhase,
    drain: ShutdownState,
    closed: Option<CloseReason>,

    input: InputBuffer,
    decoder: Decoder,
    headers: HeaderList,
    block: Option<Box<PartialHeaderBlock>>,
    /// The size limit of a header block that spans frames, in bytes.
    block_max: usize,
    receive: ReceiveWindow,
    throttle: Option<Box<throttle::ThrottledStreams>>,
    /// The server's SETTINGS frames that the peer has not acknowledged.
    unacknowledged_settings: u32,
    rate_limits: RateLimits,
    keepalive: keepalive::KeepaliveState,

    streams: OpenStreamTable,
    /// The highest stream ID that the peer opened.
    last_stream: u32,
    /// The last stream ID in the final GOAWAY, which no later GOAWAY may exceed.
    announced_last_stream: u32,
    /// Streams that we reset. Their late frames are not errors.
    recently_reset: VecDeque<u32>,
    /// Queued events that were not caused by the frame being parsed.
    pending: VecDeque<Event>,

    encoder: Encoder,
    output: Vec<u8>,
    /// A decaying maximum of the output buffer's length when it was taken.
    recent_output_bytes: u32,
    /// Large payloads that are sent from their shared buffers instead of being copied into `output`.
    shared: ZeroCopyPayloads,
    last_data: Option<send::LastDataFrame>,
    /// When `output` last became non-empty.
    output_since: Duration,
    /// Whether the longer timeout for unread responses applies.
    tolerates_pauses: bool,
    /// Bytes of control frames in `output`.
    control_bytes: u32,
    send: SendWindow,
    /// The peer's SETTINGS_INITIAL_WINDOW_SIZE.
    peer_window: u32,
    /// The round-robin queue of streams with something to send and an open window.
    ready: VecDeque<StreamKey>,
    /// Bytes in all streams' queues. Above `queue_max`, new streams may be refused.
    queued: usize,
    queue_max: u32,
    /// The number of streams whose responses are complete but still queued. While this number is low, no new stream is
    /// refused for exceeding `queue_max`.
    ended: u32,
    /// Streams whose producers wait for send capacity.
    waiting: Vec<StreamKey>,
    /// Whether a stream in `waiting` may have gained send capacity.
    recheck_waiting: bool,
    has_deferred_wakeups: bool,
    /// Set by the timer, so that a producer that only waits for its turn does not count as stalled.
    wakes_all: bool,
}

impl Connection {
    /// Creates the state for an accepted connection. The server's SETTINGS are its first output.
    pub fn new(config: Arc<Config>, now: Duration) -> Self {
        let stream_window = config.stream_window;
        let connection_window = config.connection_window;
        for window in [stream_window, connection_window] {
            assert!(
                (DEFAULT_WINDOW..1 << 31).contains(&window),
                "receive window of {window} bytes is out of range"
            );
        }
        let mut connection = Self {
            now,
            opened: now,
            phase: ConnectionPhase::Preface,
            drain: ShutdownState::No,
            closed: None,
            input: InputBuffer::default(),
            decoder: Decoder::new(HTTP_HEADER_TABLE_BYTES),
            headers: HeaderList::new(config.max_header_list as usize),
            block: None,
            block_max: HTTP_HEADER_BLOCK_BYTES,
            receive: ReceiveWindow::new(connection_window),
            throttle: None,
            unacknowledged_settings: 1,
            rate_limits: RateLimits::default(),
            keepalive: keepalive::KeepaliveState::default(),
            streams: OpenStreamTable::default(),
            last_stream: 0,
            announced_last_stream: u32::MAX,
            recently_reset: VecDeque::new(),
            pending: VecDeque::new(),
            encoder: Encoder::default(),
            output: Vec::new(),
            recent_output_bytes: 0,
            shared: ZeroCopyPayloads::default(),
            last_data: None,
            output_since: now,
            tolerates_pauses: false,
            control_bytes: 0,
            send: SendWindow::new(DEFAULT_WINDOW),
            peer_window: DEFAULT_WINDOW,
            ready: VecDeque::new(),
            queued: 0,
            queue_max: HTTP_CONNECTION_QUEUE_BYTES as u32,
            ended: 0,
            waiting: Vec::new(),
            recheck_waiting: false,
            has_deferred_wakeups: false,
            wakes_all: false,
            config,
        };
        connection.keepalive.on_read(now);
        connection.write_preface();
        connection
    }

    fn write_preface(&mut self) {
        let mut settings = vec![
            (setting::MAX_FRAME_SIZE, HTTP_FRAME_BYTES as u32),
            (setting::INITIAL_WINDOW_SIZE, self.config.stream_window),
            (setting::MAX_HEADER_LIST_SIZE, self.config.max_header_list),
        ];
        if self.config.max_concurrent_streams != u32::MAX {
            settings.push((setting::MAX_CONCURRENT_STREAMS, self.config.max_concurrent_streams));
        }
        frame::write_settings(&mut self.output, &settings);
        let more = self.config.connection_window - DEFAULT_WINDOW;
        if more > 0 {
            frame::write_window_update(&mut self.output, 0, more);
        }
    }

    /// Buffers bytes from the peer; [`next_event`](Self::next_event) parses them. Frame payloads share `bytes`.
    pub fn receive(&mut self, bytes: Bytes, now: Duration) {
        self.now = now;
        self.keepalive.on_read(now);
        if self.closed.is_none() && !bytes.is_empty() {
            self.input.push(bytes);
        }
    }

    /// Returns the next event, parsing input as needed. Returns `None` if more input is needed, or if the output buffer
    /// is full ([`wants_read`](Self::wants_read)).
    #[inline]
    pub fn next_event(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.next_pending(HTTP_EAGER_WAITERS) {
                return Some(event);
            }
            if self.closed.is_some() || !self.wants_read() {
                return self.next_pending(usize::MAX);
            }
            match self.advance() {
                Ok(FrameParseResult::Event(event)) => return Some(event),
                Ok(FrameParseResult::Again) => {}
                Ok(FrameParseResult::NeedBytes) => return self.next_pending(usize::MAX),
                Err(fault) => self.fail(fault),
            }
        }
    }

    /// The next queued event. The streams that wait for capacity are checked first, unless they exceed `waiters_max`.
    fn next_pending(&mut self, waiters_max: usize) -> Option<Event> {
        if self.recheck_waiting && self.waiting.len() <= waiters_max {
            self.wake_producers();
        }
        self.pending.pop_front()
    }

    /// The header list of the request last reported.
    pub fn request(&self) -> &HeaderList {
        &self.headers
    }

    /// Whether the driver should read from the socket: not while the output buffer is full (backpressure), and not once
    /// closed.
    pub fn wants_read(&self) -> bool {
        self.closed.is_none() && self.output_length() < HTTP_OUTPUT_BYTES
    }

    /// The reason why the connection closed, if it has. The driver sends the remaining output and closes the socket.
    pub fn closed(&self) -> Option<CloseReason> {
        self.closed
    }

    /// Number of open streams.
    pub fn stream_count(&self) -> usize {
        self.streams.len()
    }

    /// The memory of header lists: those of the open streams, which their consumers may keep, and the last one.
    pub(crate) fn header_bytes(&self) -> usize {
        let of_streams = self.streams.header_bytes() + self.streams.excess_header_bytes();
        of_streams as usize + self.headers.capacity()
    }

    /// Whether events are pending, such as the resets of streams that are already closed.
    pub(crate) fn has_events(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether `stream` is still open.
    pub fn is_open(&self, stream: StreamKey) -> bool {
        self.streams.get(stream).is_some()
    }

    /// Sets the queued bytes above which new streams may be refused. The default is [`HTTP_CONNECTION_QUEUE_BYTES`].
    pub fn set_queue_max(&mut self, bytes: usize) {
        self.queue_max = u32::try_from(bytes).unwrap_or(u32::MAX);
    }

    /// Sets the memory limit for a header block that spans frames. A block within the header list limit always fits.
    pub(crate) fn set_block_max(&mut self, bytes: usize) {
        self.block_max = bytes.clamp(HTTP_HEADER_LIST_BYTES, HTTP_HEADER_BLOCK_BYTES);
    }

    /// Bytes buffered for the peer: received but not parsed, queued, or waiting to be sent.
    pub(crate) fn buffered_bytes(&self) -> usize {
        let block = self.block.as_ref().map_or(0, |block| block.bytes.len());
        self.input.len() + block + self.queued + self.output_length()
    }

    /// Output bytes that wait for a flow control window, or for the connection driver to write them.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.queued + self.output_length()
    }

    /// Handles a lost socket: drops the output, and queues an [`Event::Reset`] for each open stream.
    pub fn disconnect(&mut self) {
        self.end(CloseReason::Disconnected);
        (self.output, self.shared) = Default::default();
        self.last_data = None;
    }

    /// Closes the connection immediately with GOAWAY.
    #[cfg(test)]
    pub(crate) fn close(&mut self, code: ErrorCode, reason: &'static str) {
        self.fail(StreamOrConnError::connection(code, reason));
    }

    fn fail(&mut self, fault: StreamOrConnError) {
        match fault {
            StreamOrConnError::Stream { id, code } => self.fail_stream(id, code),
            StreamOrConnError::Connection { code, reason } => {
                if self.closed.is_none() {
                    let last_stream = self.last_stream.min(self.announced_last_stream);
                    frame::write_goaway(self.output(), last_stream, code, reason.as_bytes());
                    self.end(CloseReason::Fault { code, reason });
                }
            }
        }
    }

    /// Resets a stream for an error that the peer caused.
    fn fail_stream(&mut self, id: u32, code: ErrorCode) {
        if !self.rate_limits.resets.take(self.now) {
            return self.fail(StreamOrConnError::calm("too many stream errors"));
        }
        if let Some(stream) = self.streams.find(id) {
            self.remove(stream);
            self.pending.push_back(Event::Reset { stream, code });
        }
        self.write_reset(id, code);
    }

    fn end(&mut self, reason: CloseReason) {
        if self.closed.is_some() {
            return;
        }
        self.closed = Some(reason);
        self.input.clear();
        self.block = None;
        self.throttle = None;
        let code = match reason {
            CloseReason::Fault { code, .. } => code,
            _ => ErrorCode::CANCEL,
        };
        let streams = std::mem::take(&mut self.streams);
        self.pending
            .extend(streams.keys().map(|stream| Event::Reset { stream, code }));
        self.ready = VecDeque::new();
        self.waiting = Vec::new();
        (self.queued, self.ended) = (0, 0);
    }

    /// Removes a stream and drops its queued data.
    fn remove(&mut self, stream: StreamKey) {
        if let Some(removed) = self.streams.remove(stream) {
            if let Some(throttle) = &mut self.throttle {
                throttle.forget(stream);
            }
            self.queued -= removed.queued;
            self.ended -= u32::from(removed.local == super::stream::SendState::Ended);
            self.recheck_waiting |= !self.waiting.is_empty();
            if self.streams.is_empty() && self.drain == ShutdownState::Final {
                self.end(CloseReason::Drained);
            }
        }
    }

    /// Counts a control frame of `length` bytes against the limit on unsent control frames.
    fn count_control(&mut self, length: usize) {
        self.control_bytes += length as u32;
        if self.control_bytes as usize > HTTP_CONTROL_BYTES {
            self.fail(StreamOrConnError::calm("too many unread control frames"));
        }
    }

    /// The bytes that the next flush will send, apart from queued data.
    fn output_length(&self) -> usize {
        self.output.len() + self.shared.length()
    }

    /// Returns the output buffer for writing, and records when it becomes non-empty.
    #[inline]
    fn output(&mut self) -> &mut Vec<u8> {
        if self.output.is_empty() {
            self.output_since = self.now;
        }
        &mut self.output
    }
}

/// The result of one parser step.
enum FrameParseResult {
    Event(Event),
    Again,
    NeedBytes,
}
