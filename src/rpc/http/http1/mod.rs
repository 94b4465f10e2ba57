//! The server side of one HTTP/1.1 connection as a state machine, RFC 9112. [`client`] is the other side.
//!
//! It serves health checks, metrics, the JSON gateway and peers. Requests are handled one at a time: the next is not
//! parsed until the current response is complete. Bodies are bounded and returned in parts. A malformed request gets
//! its error response here, and closes the connection. Time is passed in.

mod body;
pub mod client;
mod request;

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};

use crate::limits::{
    HTTP_OUTPUT_BYTES, HTTP_STALL_SECONDS, HTTP1_HEAD_BYTES, HTTP1_HEAD_SECONDS, HTTP1_PIPELINE_PAUSE,
};
use body::{Body, BodyError, BodyParseResult};
pub use request::Request;
use request::{RequestHeadError, parse_head};

/// An event on an HTTP/1.1 connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A request started.
    Request(Request),
    /// A part of the request's body, never empty.
    Body(Bytes),
    /// The request is complete.
    End,
}

/// The reason why a response cannot be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    #[error("no HTTP/1.1 request is waiting for a response")]
    NoRequest,
    #[error("the HTTP/1.1 response has already started")]
    Begun,
    #[error("the HTTP/1.1 response has not started or is complete")]
    NotStreaming,
}

/// The state of the response to the current request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResponseState {
    /// No request is in progress on the connection.
    Idle,
    /// The response has not started.
    Due,
    /// The response headers were sent, and the body is streamed in chunks or until the connection closes.
    Streaming { chunked: bool },
    /// The response is complete, but the rest of the request's body has not arrived yet.
    Done,
}

/// The handling of pipelined bytes, which arrive after a request whose response is not complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PipelineState {
    /// Reading pauses once the first pipelined bytes arrive.
    Paused,
    /// Pipelined bytes are read and buffered because the response is slow, and only a read detects that the client has
    /// disconnected.
    Buffered,
    /// The pipelined bytes exceeded the buffer. The connection closes after the response, and the client must resend
    /// them.
    Discarded,
}

/// One HTTP/1.1 connection.
#[derive(Debug)]
pub struct Connection {
    input: BytesMut,
    /// The number of leading bytes of `input` already searched for the end of the request headers.
    scanned: usize,
    /// The rest of the current request's body, if there is any.
    body: Option<Body>,
    response: ResponseState,
    max_body: u64,
    /// The memory of the last request's head, which its consumer may keep.
    head_bytes: usize,
    /// The current request is HEAD: no body in the response.
    is_head: bool,
    /// The current request is HTTP/1.0: no chunks in the response.
    is_http10: bool,
    keep_alive: bool,
    /// The connection was upgraded to another protocol, so input is no longer parsed here.
    is_switched: bool,
    /// The current response lasts until the client disconnects.
    is_endless: bool,
    pipeline: PipelineState,
    /// Bytes of the chunk begun by [`Connection::begin_chunk`] that are still to come.
    chunk_left: usize,
    closed: bool,
    output: Vec<u8>,
    now: Duration,
    head_since: Duration,
    output_since: Duration,
}

impl Connection {
    /// A connection whose requests may have bodies of up to `max_body` bytes.
    pub fn new(max_body: u64, now: Duration) -> Self {
        Self {
            input: BytesMut::new(),
            scanned: 0,
            body: None,
            response: ResponseState::Idle,
            max_body,
            head_bytes: 0,
            is_head: false,
            is_http10: false,
            keep_alive: true,
            is_switched: false,
            is_endless: false,
            pipeline: PipelineState::Paused,
            chunk_left: 0,
            closed: false,
            output: Vec::new(),
            now,
            head_since: now,
            output_since: now,
        }
    }

    /// Sets the body size limit for later requests, and for the request whose headers were just returned.
    pub fn set_max_body(&mut self, max_body: u64) {
        self.max_body = max_body;
    }

    /// Buffers bytes from the peer.
    pub fn receive(&mut self, bytes: &[u8], now: Duration) {
        self.now = now;
        if self.closed || self.pipeline == PipelineState::Discarded {
            return;
        }
        if self.input.is_empty() {
            self.head_since = now;
        }
        self.input.extend_from_slice(bytes);
        self.bound_pipeline();
    }

    fn bound_pipeline(&mut self) {
        if self.pipeline == PipelineState::Buffered && self.input.len() > HTTP1_HEAD_BYTES {
            (self.pipeline, self.keep_alive) = (PipelineState::Discarded, false);
            self.input = BytesMut::new();
        }
    }

    /// Whether reading is paused until the current response is complete.
    fn is_paused(&self) -> bool {
        let is_waiting = self.body.is_none() && self.response != ResponseState::Idle;
        is_waiting && !self.input.is_empty() && self.pipeline == PipelineState::Paused
    }

    /// Returns the next event, or `None` while more input or the current response is outstanding.
    pub fn next_event(&mut self) -> Option<Event> {
        if self.closed || self.is_switched {
            return None;
        }
        if self.body.is_some() {
            return self.next_piece();
        }
        // One read can hold thousands of pipelined requests, whose responses must not pile up.
        if self.response != ResponseState::Idle || self.output.len() >= HTTP_OUTPUT_BYTES {
            return None;
        }
        while self.input.starts_with(b"\r\n") {
            self.input.advance(2);
            self.scanned = 0;
        }
        // A TLS handshake has no blank line to wait for.
        if self.input.starts_with(b"\x16\x03") {
            self.refuse(400, "this port does not use TLS");
            return None;
        }
        let Some(end) = self.find_head() else {
            if self.input.len() > HTTP1_HEAD_BYTES {
                self.refuse(431, "request header fields too large");
            }
            return None;
        };
        if end > HTTP1_HEAD_BYTES {
            self.refuse(431, "request header fields too large");
            return None;
        }
        let head = self.input.split_to(end).freeze();
        self.scanned = 0;
        self.begin(parse_head(&head))
    }

    /// Finds the end of the request headers, without rescanning input that arrives slowly.
    fn find_head(&mut self) -> Option<usize> {
        let mut position = self.scanned.saturating_sub(2);
        while let Some(found) = memchr::memchr(b'\n', &self.input[position..]) {
            position += found + 1;
            match &self.input[position..] {
                [b'\n', ..] => return Some(position + 1),
                [b'\r', b'\n', ..] => return Some(position + 2),
                _ => {}
            }
        }
        self.scanned = self.input.len();
        None
    }

    fn begin(&mut self, head: Result<(Request, Body), RequestHeadError>) -> Option<Event> {
        let (request, body) = match head {
            Ok(head) => head,
            Err(error) => {
                self.refuse(error.status, error.reason);
                return None;
            }
        };
        self.response = ResponseState::Due;
        let fields = request.fields.iter();
        let fields = fields.map(|field| size_of_val(field) + field.0.len() + field.1.len());
        self.head_bytes = request.target.len() + fields.sum::<usize>();
        self.is_head = request.method == "HEAD";
        self.is_http10 = request.minor_version == 0;
        self.keep_alive = request.keep_alive;
        if request.expects_continue && !body.is_empty() && body.announced() <= self.max_body {
            self.output().extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
        }
        self.body = Some(body);
        Some(Event::Request(request))
    }

    fn next_piece(&mut self) -> Option<Event> {
        let body = self.body.as_mut()?;
        if body.announced() > self.max_body {
            self.refuse(413, "request body too large");
            return None;
        }
        match body.next(&mut self.input, self.max_body) {
            Ok(BodyParseResult::Data(data)) => Some(Event::Body(data)),
            Ok(BodyParseResult::More) => None,
            Ok(BodyParseResult::End) => {
                self.body = None;
                if self.response == ResponseState::Done {
                    self.response = ResponseState::Idle;
                }
                self.head_since = self.now;
                Some(Event::End)
            }
            Err(BodyError::TooLarge) => {
                self.refuse(413, "request body too large");
                None
            }
            Err(BodyError::Malformed(reason)) => {
                self.refuse(400, reason);
                None
            }
        }
    }

    /// Sends an error response, unless a response has already started, and closes the connection.
    fn refuse(&mut self, status: u16, reason: &str) {
        self.keep_alive = false;
        if matches!(self.response, ResponseState::Idle | ResponseState::Due) {
            self.response = ResponseState::Due;
            self.is_head = false;
            let text = format!("{status} {}: {reason}\n", phrase(status));
            let sent = self.respond(
                status,
                &[("Content-Type", "text/plain; charset=utf-8")],
                text.as_bytes(),
            );
            debug_assert_eq!(sent, Ok(()));
        }
        self.end();
    }

    fn end(&mut self) {
        self.closed = true;
        self.body = None;
        self.input = BytesMut::new();
    }

    /// Sends a complete response. This adds `Content-Length` and `Connection`, so `fields` must not have them.
    pub fn respond(&mut self, status: u16, fields: &[(&str, &str)], body: &[u8]) -> Result<(), ResponseError> {
        self.check_due()?;
        // Close if the request's body is unread: it would have to be read to find the next request.
        self.keep_alive &= self.body.as_ref().is_none_or(Body::is_empty);
        let bodiless = status < 200 || status == 204 || status == 304;
        self.write_head(status, fields);
        if !bodiless {
            let length = format!("Content-Length: {}\r\n", body.len());
            self.output.extend_from_slice(length.as_bytes());
        }
        self.output.extend_from_slice(b"\r\n");
        if !bodiless && !self.is_head {
            self.output.extend_from_slice(body);
        }
        self.finish();
        Ok(())
    }

    /// Starts a response with a streamed body.
    pub fn start_response(&mut self, status: u16, fields: &[(&str, &str)]) -> Result<(), ResponseError> {
        self.check_due()?;
        let chunked = !self.is_http10;
        self.keep_alive &= chunked && self.body.as_ref().is_none_or(Body::is_empty);
        self.write_head(status, fields);
        if chunked {
            self.output.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        }
        self.output.extend_from_slice(b"\r\n");
        self.response = ResponseState::Streaming { chunked };
        Ok(())
    }

    /// Upgrades to another protocol. Its bytes are read with [`take_received`](Self::take_received) and written with
    /// [`send_part`](Self::send_part). Finishing the response closes the connection.
    pub fn switch_protocols(&mut self, fields: &[(&str, &str)]) -> Result<(), ResponseError> {
        self.check_due()?;
        self.keep_alive = true;
        self.write_head(101, fields);
        self.output.extend_from_slice(b"\r\n");
        self.keep_alive = false;
        self.is_switched = true;
        self.response = ResponseState::Streaming { chunked: false };
        Ok(())
    }

    /// Takes the bytes received after an upgrade.
    pub fn take_received(&mut self) -> Bytes {
        match self.is_switched {
            true => self.input.split().freeze(),
            false => Bytes::new(),
        }
    }

    /// Whether bytes were received after an upgrade.
    pub fn has_received(&self) -> bool {
        self.is_switched && !self.input.is_empty()
    }

    /// Whether the parts of the streamed body are framed as chunks, for a caller that frames them itself.
    pub fn is_chunked(&self) -> bool {
        self.response == ResponseState::Streaming { chunked: true }
    }

    /// Sends a part of a streamed body. See [`output_length`](Self::output_length) for backpressure.
    pub fn send_part(&mut self, part: &[u8]) -> Result<(), ResponseError> {
        let ResponseState::Streaming { chunked } = self.response else {
            return Err(ResponseError::NotStreaming);
        };
        if part.is_empty() || self.is_head {
            return Ok(());
        }
        if !chunked {
            self.output().extend_from_slice(part);
            return Ok(());
        }
        if self.chunk_left == 0 {
            self.begin_chunk(part.len())?;
        }
        let left = self.chunk_left.checked_sub(part.len());
        self.chunk_left = left.expect("parts are no longer than their chunk");
        self.output().extend_from_slice(part);
        if self.chunk_left == 0 {
            self.output.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    /// Sends the next body parts as one HTTP chunk of `length` bytes. Otherwise each part is its own chunk.
    pub fn begin_chunk(&mut self, length: usize) -> Result<(), ResponseError> {
        let ResponseState::Streaming { chunked } = self.response else {
            return Err(ResponseError::NotStreaming);
        };
        if chunked && length > 0 && !self.is_head {
            assert_eq!(self.chunk_left, 0, "a chunk begins inside another");
            self.chunk_left = length;
            let digit = |place: u32| b"0123456789abcdef"[(length >> (4 * place)) & 15];
            self.output().extend((0..=length.ilog2() / 4).rev().map(digit));
            self.output.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    /// Ends a streamed response.
    pub fn finish_response(&mut self) -> Result<(), ResponseError> {
        let ResponseState::Streaming { chunked } = self.response else {
            return Err(ResponseError::NotStreaming);
        };
        if chunked && !self.is_head {
            self.output().extend_from_slice(b"0\r\n\r\n");
        }
        self.finish();
        Ok(())
    }

    /// Aborts a started response, so that the client sees it truncated.
    pub fn abort(&mut self) {
        self.end();
    }

    fn check_due(&self) -> Result<(), ResponseError> {
        match self.response {
            ResponseState::Due => Ok(()),
            ResponseState::Idle => Err(ResponseError::NoRequest),
            ResponseState::Streaming { .. } | ResponseState::Done => Err(ResponseError::Begun),
        }
    }

    fn finish(&mut self) {
        self.response = if self.body.is_some() {
            ResponseState::Done
        } else {
            ResponseState::Idle
        };
        self.head_since = self.now;
        self.is_endless = false;
        self.pipeline = PipelineState::Paused;
        if !self.keep_alive {
            self.end();
        }
    }

    fn write_head(&mut self, status: u16, fields: &[(&str, &str)]) {
        let line = format!("HTTP/1.1 {status} {}\r\n", phrase(status));
        let connection = match (self.keep_alive, self.is_http10) {
            (false, _) => "Connection: close\r\n",
            (true, true) => "Connection: keep-alive\r\n",
            (true, false) => "",
        };
        let output = self.output();
        output.extend_from_slice(line.as_bytes());
        for (name, value) in fields {
            debug_assert!(!name.contains(['\r', '\n', ':']), "field name {name:?}");
            // A line break in a header value would begin another field, or another response.
            let value = value.replace(['\r', '\n', '\0'], " ");
            output.extend_from_slice(format!("{name}: {value}\r\n").as_bytes());
        }
        output.extend_from_slice(connection.as_bytes());
    }

    fn output(&mut self) -> &mut Vec<u8> {
        if self.output.is_empty() {
            self.output_since = self.now;
        }
        &mut self.output
    }

    /// Bytes waiting to be sent. A producer should pause while this is large.
    pub fn output_length(&self) -> usize {
        self.output.len()
    }

    /// The memory that the connection holds apart from bodies and output.
    pub fn state_bytes(&self) -> usize {
        // The input's allocation may still include the head that was parsed from it.
        self.input.capacity() + 2 * self.head_bytes
    }

    /// Takes all pending output, and replaces it with the empty buffer `spare`.
    pub fn take_output(&mut self, spare: Vec<u8>, now: Duration) -> Vec<u8> {
        self.now = now;
        std::mem::replace(&mut self.output, spare)
    }

    /// Whether the driver should read from the socket.
    pub fn wants_read(&self) -> bool {
        !self.closed
            && !self.is_paused()
            && self.input.len() <= HTTP1_HEAD_BYTES
            && self.output.len() < HTTP_OUTPUT_BYTES
    }

    /// Whether the connection is closed. The driver sends the remaining output and closes the socket.
    pub fn is_closed(&self) -> bool {
        self.closed
    }

    /// Whether nothing is in flight, so that a shutdown may close the connection now.
    fn is_idle(&self) -> bool {
        self.response == ResponseState::Idle && self.body.is_none() && self.output.is_empty()
    }

    /// Marks the current response as one that lasts until the client disconnects. The stall timeout does not apply to
    /// it, so the driver must bound its memory.
    pub fn set_endless(&mut self) {
        self.is_endless = true;
    }

    /// Whether an endless response is in progress.
    pub fn is_endless(&self) -> bool {
        self.is_endless && !self.closed
    }

    /// Closes the connection after the current request.
    pub fn shutdown(&mut self) {
        self.keep_alive = false;
        if self.is_idle() {
            self.end();
        }
    }

    /// Closes the connection if request headers arrive too slowly or a response is not read. Call this at least about
    /// once a second.
    pub fn on_timer(&mut self, now: Duration) {
        self.now = now;
        let is_slow = self.response == ResponseState::Idle
            && !self.input.is_empty()
            && now >= self.head_since + Duration::from_secs(HTTP1_HEAD_SECONDS);
        let is_unread = !self.output.is_empty() && now >= self.output_since + Duration::from_secs(HTTP_STALL_SECONDS);
        if is_slow || is_unread && !self.is_endless {
            self.end();
        }
        if self.is_paused() && !self.is_switched && now >= self.head_since + HTTP1_PIPELINE_PAUSE {
            self.pipeline = PipelineState::Buffered;
            self.bound_pipeline();
        }
    }
}

/// The reason phrase of a status.
fn phrase(status: u16) -> &'static str {
    match status {
        101 => "Switching Protocols",
        200 => "OK",
        204 => "No Content",
        304 => "Not Modified",
        307 => "Temporary Redirect",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        408 => "Request Timeout",
        409 => "Conflict",
        410 => "Gone",
        412 => "Precondition Failed",
        413 => "Request Entity Too Large",
        415 => "Unsupported Media Type",
        421 => "Misdirected Request",
        426 => "Upgrade Required",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        499 => "Client Closed Request",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        _ => "Status",
    }
}

#[cfg(test)]
mod tests;
