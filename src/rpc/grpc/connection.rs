//! One gRPC connection of a server: calls over [`http::Connection`](crate::http::Connection).
//!
//! Protocol violations get their error status here, with grpc-go's texts, and never reach the services. The `http`
//! connection handles bytes, timers, output and closing; see there for how to drive it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::CallId;
use super::gzip;
use super::message::{MessageReader, PREFIX_LENGTH, ReceivedMessage, compressed_prefix, message_prefix};
use super::request::{ContentSubtype, HeaderValidation, Request, not_grpc, validate};
use super::status::{Code, Status, encode_message};
use crate::http::{self, CloseReason, ErrorCode, HeaderField, SendError};
use crate::limits::{GRPC_ASSEMBLY_BYTES, GRPC_CALL_BYTES, GRPC_COMPRESSED_BYTES, GRPC_SLOT_BYTES, GRPC_SLOTS_KEPT};

/// Settings of a server's gRPC connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Largest message accepted, in bytes.
    pub max_message: usize,
    /// Whether requests that are not gRPC are passed on as [`Event::Http`] instead of being rejected.
    pub plain_http: bool,
}

/// An event on a gRPC connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A call started. [`Connection::request`] returns its path and metadata until the next call of `next_event`.
    /// `timeout` counts from now, and the consumer of the event must enforce it.
    Started { call: CallId, timeout: Option<Duration> },
    /// A complete message. With `last` the client has also half-closed, and no `HalfClosed` follows. The bytes may
    /// share the driver's receive buffer: copy them to keep them for long.
    Message { call: CallId, message: Bytes, last: bool },
    /// The client has finished sending, and no `Message` had `last` set.
    HalfClosed { call: CallId },
    /// The client has finished sending in the middle of a message. Finish the call with
    /// [`Status::truncated_unary`] or [`Status::truncated_stream`].
    Truncated { call: CallId },
    /// The call was closed without [`Connection::finish`]: cancelled by the client, failed, stalled, or lost with its
    /// connection. Nothing more can be sent.
    Cancelled { call: CallId },
    /// The call has send capacity again, as requested by [`Connection::notify_writable`].
    Writable { call: CallId },
    /// An event of a plain HTTP request (not gRPC); respond through [`Connection::http`].
    Http(http::Event),
}

/// The state of a gRPC call, stored at the same table index as its HTTP/2 stream.
#[derive(Debug)]
struct Call {
    id: u64,
    reader: MessageReader,
    subtype: ContentSubtype,
    /// `grpc-encoding`. With gzip the response is compressed as well.
    encoding: Vec<u8>,
    is_grpc: bool,
    header_sent: bool,
    paused: bool,
    /// Whether further input of the call is discarded.
    ignoring: bool,
    /// Bytes received while the call was paused, and not yet returned to the flow control window.
    unreleased: usize,
    /// Bytes of the message begun by [`Connection::begin_message`] that are still to come.
    message_left: usize,
    /// Whether nothing of the message begun by `begin_message` was sent yet, not even its length prefix.
    prefix_pending: bool,
}

/// A DATA payload that is being split into messages.
#[derive(Debug)]
struct UnparsedDataFrame {
    call: CallId,
    data: Bytes,
    end: bool,
}

/// One gRPC connection.
#[derive(Debug)]
pub struct Connection {
    http: http::Connection,
    config: Arc<Config>,
    calls: Vec<Option<Call>>,
    current: Option<UnparsedDataFrame>,
    /// Bytes of partial messages of all calls; `assembly_max` is their limit.
    assembling: usize,
    assembly_max: usize,
    /// Bytes compressed or decompressed since the last `take_gzip_bytes`.
    gzip_bytes: usize,
}

impl Connection {
    /// Wraps a connection just accepted.
    pub fn new(http: http::Connection, config: Arc<Config>) -> Self {
        Self {
            http,
            config,
            calls: Vec::new(),
            current: None,
            assembling: 0,
            assembly_max: GRPC_ASSEMBLY_BYTES,
            gzip_bytes: 0,
        }
    }

    /// The underlying connection, for timers, output, closing, and responses to requests that are not gRPC.
    pub fn http(&mut self) -> &mut http::Connection {
        &mut self.http
    }

    /// Buffers bytes from the peer; see [`http::Connection::receive`].
    pub fn receive(&mut self, bytes: Bytes, now: Duration) {
        self.http.receive(bytes, now);
    }

    /// See [`http::Connection::take_output`].
    pub fn take_output(&mut self, spare: Vec<u8>, now: Duration) -> Vec<u8> {
        self.http.take_output(spare, now)
    }

    /// See [`http::Connection::closed`].
    pub fn closed(&self) -> Option<CloseReason> {
        self.http.closed()
    }

    /// The header list of the call last started.
    pub fn request(&self) -> Request<'_> {
        Request::new(self.http.request())
    }

    /// Sets the connection's limit on bytes of partial messages; the call that exceeds it fails. A partial header block
    /// gets the same limit.
    pub fn set_assembly_max(&mut self, bytes: usize) {
        self.assembly_max = bytes;
        self.http.set_block_max(bytes);
    }

    /// The memory that the connection's streams hold apart from messages, including a consumer's record of each.
    pub fn state_bytes(&self) -> usize {
        self.calls.len() * GRPC_SLOT_BYTES + self.http.stream_count() * GRPC_CALL_BYTES + self.http.header_bytes()
    }

    /// Frees a large call table if no call is open and no event is pending. Returns whether that is so.
    pub fn shrink_if_idle(&mut self) -> bool {
        let is_idle = self.http.stream_count() == 0 && !self.http.has_events() && self.current.is_none();
        if is_idle && self.calls.len() > GRPC_SLOTS_KEPT {
            self.calls = Vec::new();
            self.assembling = 0;
        }
        is_idle
    }

    /// Bytes waiting to be sent.
    pub fn unsent_bytes(&self) -> usize {
        self.http.unsent_bytes()
    }

    /// Bytes received that do not form a complete message yet.
    pub fn unfinished_bytes(&self) -> usize {
        self.http.buffered_bytes() - self.http.unsent_bytes() + self.assembling
    }

    /// Returns the bytes compressed or decompressed since the last call. The number of messages does not reflect that
    /// cost.
    pub fn take_gzip_bytes(&mut self) -> usize {
        std::mem::take(&mut self.gzip_bytes)
    }

    /// Whether flow control lets data on the call be sent immediately.
    pub fn flows(&self, call: CallId) -> bool {
        self.http.flows(call)
    }

    /// Whether the call has enough output to be worth a flush, and the flow control windows cover all of it.
    pub fn is_flushing(&self, call: CallId) -> bool {
        self.http.is_flushing(call)
    }

    /// Bytes buffered for the peer: unparsed input, partial messages and unsent output.
    pub fn buffered_bytes(&self) -> usize {
        self.http.buffered_bytes() + self.assembling
    }

    /// The next gRPC event; see [`http::Connection::next_event`].
    #[inline]
    pub fn next_event(&mut self) -> Option<Event> {
        loop {
            if let Some(current) = self.current.take()
                && let Some(event) = self.next_message(current)
            {
                return Some(event);
            }
            let event = self.http.next_event()?;
            if let Some(event) = self.translate(event) {
                return Some(event);
            }
        }
    }

    #[inline]
    fn translate(&mut self, event: http::Event) -> Option<Event> {
        match event {
            http::Event::Request { stream, end } => self.start(stream, end),
            http::Event::Data { stream, data, end } => {
                if !self.call(stream)?.is_grpc {
                    return Some(Event::Http(http::Event::Data { stream, data, end }));
                }
                self.current = Some(UnparsedDataFrame {
                    call: stream,
                    data,
                    end,
                });
                None
            }
            http::Event::Trailers { stream } => {
                if !self.call(stream)?.is_grpc {
                    return Some(Event::Http(event));
                }
                self.half_close(stream)
            }
            http::Event::Reset { stream, .. } => {
                let is_grpc = self.forget(stream)?.is_grpc;
                Some(if is_grpc {
                    Event::Cancelled { call: stream }
                } else {
                    Event::Http(event)
                })
            }
            http::Event::Writable { stream } => {
                let is_grpc = self.call(stream)?.is_grpc;
                Some(if is_grpc {
                    Event::Writable { call: stream }
                } else {
                    Event::Http(event)
                })
            }
        }
    }

    fn start(&mut self, call: CallId, end: bool) -> Option<Event> {
        let (subtype, timeout, encoding) = match validate(self.http.request()) {
            HeaderValidation::Call {
                subtype,
                timeout,
                encoding,
            } => (subtype, timeout, encoding),
            HeaderValidation::Refused {
                http_status,
                status,
                subtype,
            } => {
                self.send_status(call, Some((http_status, &subtype)), &status);
                return None;
            }
            HeaderValidation::NotGrpc { .. } if self.config.plain_http => {
                self.remember(call, ContentSubtype::None, Vec::new(), false);
                return Some(Event::Http(http::Event::Request { stream: call, end }));
            }
            HeaderValidation::NotGrpc { content_type } => {
                self.send_status(call, Some((415, &ContentSubtype::None)), &not_grpc(&content_type));
                return None;
            }
        };
        self.remember(call, subtype, encoding, true);
        if end {
            self.current = Some(UnparsedDataFrame {
                call,
                data: Bytes::new(),
                end: true,
            });
        }
        Some(Event::Started { call, timeout })
    }

    fn remember(&mut self, id: CallId, subtype: ContentSubtype, encoding: Vec<u8>, is_grpc: bool) {
        if self.calls.len() <= id.slot() {
            self.calls.resize_with(id.slot() + 1, || None);
        }
        let call = Call {
            id: id.to_u64(),
            reader: MessageReader::default(),
            subtype,
            encoding,
            is_grpc,
            header_sent: false,
            paused: false,
            ignoring: false,
            unreleased: 0,
            message_left: 0,
            prefix_pending: false,
        };
        // A stream that the HTTP/2 layer closed directly leaves its call's state behind in the call table.
        if let Some(stale) = self.calls[id.slot()].replace(call) {
            self.assembling -= stale.reader.buffered_bytes();
        }
    }

    #[inline]
    fn call(&mut self, id: CallId) -> Option<&mut Call> {
        self.calls
            .get_mut(id.slot())?
            .as_mut()
            .filter(|call| call.id == id.to_u64())
    }

    fn forget(&mut self, id: CallId) -> Option<Call> {
        self.call(id)?;
        let call = self.calls.get_mut(id.slot())?.take()?;
        self.assembling -= call.reader.buffered_bytes();
        if !call.reader.may_end() {
            self.http.set_missing(id, 0);
        }
        // Free a large call table once it is idle. Pending events can still refer to streams that were removed.
        if self.http.stream_count() == 0 && !self.http.has_events() && self.calls.len() > GRPC_SLOTS_KEPT {
            self.calls = Vec::new();
        }
        Some(call)
    }

    /// Splits the next message off a DATA payload. Unless the call is paused, the bytes return to the flow control
    /// window immediately: by now they belong to the services, or are counted as a partial message.
    fn next_message(&mut self, mut current: UnparsedDataFrame) -> Option<Event> {
        let max = self.config.max_message;
        let id = current.call;
        let call = self.call(id)?;
        if call.ignoring {
            self.http.release(id, current.data.len());
            return None;
        }
        let before = current.data.len();
        let buffered = call.reader.buffered_bytes();
        let was_partial = !call.reader.may_end();
        let result = call.reader.next(&mut current.data, max, &call.encoding);
        let used = before - current.data.len();
        let still_buffered = call.reader.buffered_bytes();
        let missing = call.reader.missing_bytes();
        let released = if call.paused { 0 } else { used };
        call.unreleased += used - released;
        if was_partial || missing > 0 {
            self.http.set_missing(id, missing);
        }
        if released > 0 {
            self.http.release(id, released);
        }
        self.assembling = self.assembling - buffered + still_buffered;
        match result.and_then(|framed| framed.map(|framed| self.decompress(framed)).transpose()) {
            Ok(Some(message)) => {
                let last = current.end && current.data.is_empty();
                if !current.data.is_empty() {
                    self.current = Some(current);
                }
                Some(Event::Message {
                    call: id,
                    message,
                    last,
                })
            }
            Ok(None) if current.end => self.half_close(id),
            Ok(None) if self.assembling > self.assembly_max => self.fail_call(id, &Status::reassembly_limit_exceeded()),
            Ok(None) => None,
            Err(status) => self.fail_call(id, &status),
        }
    }

    /// Decompresses a message if needed. The result counts against the limit on partial messages.
    #[inline]
    fn decompress(&mut self, framed: ReceivedMessage) -> Result<Bytes, Status> {
        if !framed.is_compressed {
            return Ok(framed.bytes);
        }
        let available = self.assembly_max.saturating_sub(self.assembling + framed.bytes.len());
        let message = gzip::decompress(&framed.bytes, self.config.max_message, available);
        self.gzip_bytes += message.as_ref().map_or(self.config.max_message, Bytes::len);
        message
    }

    fn half_close(&mut self, id: CallId) -> Option<Event> {
        let call = self.call(id)?;
        if call.ignoring {
            return None;
        }
        if call.reader.may_end() {
            return Some(Event::HalfClosed { call: id });
        }
        Some(Event::Truncated { call: id })
    }

    /// Fails a call because of a client error.
    fn fail_call(&mut self, id: CallId, status: &Status) -> Option<Event> {
        self.finish(id, status).ok()?;
        Some(Event::Cancelled { call: id })
    }

    /// Sends the response headers unless they were already sent. Some clients wait for them before they send.
    pub fn send_header(&mut self, call: CallId) -> Result<(), SendError> {
        let found = self.calls.get_mut(call.slot()).and_then(|call| call.as_mut());
        let found = found.filter(|found| found.id == call.to_u64()).ok_or(SendError::Gone)?;
        if found.header_sent {
            return Ok(());
        }
        found.header_sent = true;
        let content_type = found.subtype.content_type();
        let fields = [
            HeaderField::repeated("content-type", &content_type),
            HeaderField::repeated("grpc-encoding", gzip::NAME),
        ];
        let count = if found.encoding == gzip::NAME { 2 } else { 1 };
        self.http.respond(call, 200, &fields[..count], false)
    }

    /// Completes a unary call: headers, one message and status OK. `write` appends the message of exactly `length`
    /// bytes.
    ///
    /// # Panics
    /// If `write` appends a different number of bytes.
    pub fn reply(&mut self, call: CallId, length: usize, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        self.send_message_with(call, length, write)?;
        self.finish(call, &Status::OK)
    }

    /// Sends a message. It is not copied until it is written to the output buffer.
    pub fn send_message(&mut self, call: CallId, message: Bytes) -> Result<(), SendError> {
        self.send_header(call)?;
        if self.compresses(call, message.len()) {
            return self.send_compressed(call, message);
        }
        self.http
            .send_prefixed(call, &message_prefix(message.len()), message, false)
    }

    /// Whether a message of `length` bytes is sent compressed. As in grpc-go, it is if the call uses gzip and the
    /// message is not empty. A long one would delay other calls, so it is sent uncompressed, which every client
    /// accepts.
    #[inline]
    fn compresses(&mut self, call: CallId, length: usize) -> bool {
        let uses_gzip = self.call(call).is_some_and(|found| found.encoding == gzip::NAME);
        uses_gzip && (1..=GRPC_COMPRESSED_BYTES).contains(&length)
    }

    fn send_compressed(&mut self, call: CallId, message: Bytes) -> Result<(), SendError> {
        self.gzip_bytes += message.len();
        let (prefix, payload) = match gzip::compress(&message) {
            Ok(compressed) => (compressed_prefix(compressed.len()), Bytes::from(compressed)),
            Err(_) => (message_prefix(message.len()), message),
        };
        self.http.send_prefixed(call, &prefix, payload, false)
    }

    /// Sends a message of exactly `length` bytes, which `write` appends in place if it can be sent immediately.
    ///
    /// # Panics
    /// If `write` appends a different number of bytes.
    pub fn send_message_with(
        &mut self,
        call: CallId,
        length: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), SendError> {
        self.send_header(call)?;
        if self.compresses(call, length) {
            let mut message = Vec::with_capacity(length);
            write(&mut message);
            assert_eq!(message.len(), length, "wrong message length on call {}", call.id());
            return self.send_compressed(call, Bytes::from(message));
        }
        self.http.send_data_with(call, PREFIX_LENGTH + length, false, |out| {
            out.extend_from_slice(&message_prefix(length));
            write(out);
        })
    }

    /// Sends the message `head` + `body` without copying `body`, if it can be sent immediately and uncompressed.
    /// Returns whether it was sent.
    pub fn try_send_shared(&mut self, call: CallId, head: &[u8], body: Bytes) -> bool {
        let length = head.len() + body.len();
        self.send_header(call).is_ok()
            && !self.compresses(call, length)
            && self.http.try_send_shared(call, &message_prefix(length), head, body)
    }

    /// Begins a message of `length` bytes that is sent in parts, as capacity becomes available. Its prefix is sent with
    /// the first part.
    pub fn begin_message(&mut self, call: CallId, length: usize) -> Result<(), SendError> {
        if length == 0 {
            return self.send_message(call, Bytes::new());
        }
        let found = self.call(call).ok_or(SendError::Gone)?;
        let id = call.id();
        assert_eq!(found.message_left, 0, "message begun inside another on call {id}");
        (found.message_left, found.prefix_pending) = (length, true);
        Ok(())
    }

    /// Sends the next part of the current message.
    ///
    /// # Panics
    /// If the parts are longer than the message.
    pub fn send_part(&mut self, call: CallId, part: Bytes) -> Result<(), SendError> {
        let found = self.call(call).ok_or(SendError::Gone)?;
        let length = found.message_left;
        let left = length.checked_sub(part.len());
        found.message_left = left.unwrap_or_else(|| panic!("message too long on call {}", call.id()));
        if std::mem::take(&mut found.prefix_pending) {
            if part.len() == length {
                return self.send_message(call, part);
            }
            self.send_header(call)?;
            return self.http.send_prefixed(call, &message_prefix(length), part, false);
        }
        self.http.send_data(call, part, false)
    }

    /// Completes a call. If nothing was sent before, the response is trailers-only: a single HEADERS frame.
    pub fn finish(&mut self, call: CallId, status: &Status) -> Result<(), SendError> {
        let found = self.forget(call).ok_or(SendError::Gone)?;
        if found.message_left > 0 && !found.prefix_pending {
            // The client would wait for the rest of the message, so a status cannot be delivered. After its
            // deadline, it reports CANCEL as DEADLINE_EXCEEDED.
            let code = match status.code {
                Code::DeadlineExceeded => ErrorCode::CANCEL,
                _ => ErrorCode::INTERNAL_ERROR,
            };
            self.http.reset(call, code);
            return Ok(());
        }
        let header = (!found.header_sent).then_some((200, &found.subtype));
        self.send_status(call, header, status);
        Ok(())
    }

    fn send_status(&mut self, call: CallId, header: Option<(u16, &ContentSubtype)>, status: &Status) {
        let message = encode_message(&status.message);
        let fields = [
            HeaderField {
                name: "grpc-status",
                value: status.code.digits().as_bytes(),
                repeated: status.code == Code::Ok,
            },
            HeaderField::new("grpc-message", message.as_bytes()),
        ];
        let fields = &fields[..if message.is_empty() { 1 } else { 2 }];
        let sent = match header {
            None => self.http.send_trailers(call, fields),
            Some((http_status, subtype)) => {
                let content_type = subtype.content_type();
                let all = [
                    HeaderField::repeated("content-type", &content_type),
                    fields[0],
                    fields[fields.len() - 1],
                ];
                self.http.respond(call, http_status, &all[..1 + fields.len()], true)
            }
        };
        // The send may fail because the client reset the stream, which has its own event. Any other failure is a bug.
        debug_assert!(!matches!(sent, Err(SendError::OutOfOrder(_))), "{sent:?}");
    }

    /// Aborts a call with RST_STREAM, without a status.
    pub fn cancel(&mut self, call: CallId, code: ErrorCode) {
        self.forget(call);
        self.http.reset(call, code);
    }

    /// Applies backpressure: while a call is paused, its flow control window is not replenished. Resuming returns the
    /// bytes received meanwhile.
    pub fn set_paused(&mut self, call: CallId, paused: bool) {
        let Some(found) = self.call(call) else { return };
        found.paused = paused;
        let unreleased = if paused {
            0
        } else {
            std::mem::take(&mut found.unreleased)
        };
        if unreleased > 0 {
            self.http.release(call, unreleased);
        }
    }

    /// Discards all further input of a call, as grpc-go does once a unary call has its message. No event reports that
    /// input or the half-close.
    pub fn ignore_input(&mut self, call: CallId) {
        if let Some(found) = self.call(call) {
            found.ignoring = true;
        }
    }

    /// The bytes that a producer may queue now; see [`http::Connection::capacity`].
    pub fn capacity(&self, call: CallId) -> usize {
        self.http.capacity(call)
    }

    /// Bytes in the call's send queue.
    pub fn queued(&self, call: CallId) -> usize {
        self.http.queued(call)
    }

    /// Requests one [`Event::Writable`]; see [`http::Connection::notify_writable`].
    pub fn notify_writable(&mut self, call: CallId) {
        self.http.notify_writable(call);
    }

    /// Whether a response can still be sent on the call.
    pub fn is_open(&self, call: CallId) -> bool {
        let found = self.calls.get(call.slot()).and_then(|call| call.as_ref());
        found.is_some_and(|found| found.id == call.to_u64())
    }
}
