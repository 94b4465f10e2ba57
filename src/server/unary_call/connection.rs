//! The client side of a blocking HTTP/2 connection that carries one call at a time. Unneeded frames are skipped.

use crate::limits::client::{UNARY_HEADER_BYTES_MAX, UNARY_RESPONSE_BYTES_MAX};
use ringd_reactor::blocking::Connection;
use ringd_rpc::http::HeaderList;
use ringd_rpc::http::frame::{ErrorCode, FrameHeader, HEADER_LENGTH, PREFACE, flag, kind, setting};
use ringd_rpc::http::hpack::Decoder;
use std::io::{self, Read, Write};
use std::time::Instant;

/// The largest frame sent or accepted: the minimum of RFC 9113.
pub(super) const FRAME_BYTES_MAX: usize = 16 << 10;
/// The receive window. Half of it exceeds any accepted response, so it is only replenished between calls.
const WINDOW: u32 = 16 << 20;
/// The initial send window, before the server's SETTINGS.
const INITIAL_WINDOW: i64 = (64 << 10) - 1;
/// The largest stream id or window increment. The bit above it is reserved.
const NUMBER_MAX: u32 = u32::MAX >> 1;

const _: () = assert!(UNARY_RESPONSE_BYTES_MAX < WINDOW as usize / 2);

#[derive(Default)]
pub(super) struct UnaryResponse {
    pub body: Vec<u8>,
    /// The gRPC status code and message of the trailers.
    pub status: Option<(u32, String)>,
}

pub(super) struct Http2Connection {
    connection: Connection,
    /// The frames that are written before the next read.
    out: Vec<u8>,
    /// The most recently received response headers or trailers.
    headers: HeaderList,
    decoder: Decoder,
    /// The stream id of the current call, or of the next one.
    stream: u32,
    /// The send windows. The server's SETTINGS can make that of the stream negative.
    connection_window: i64,
    stream_window: i64,
    initial_stream_window: i64,
    /// The used part of the connection's receive window.
    received_bytes: u32,
    is_reusable: bool,
}

impl Http2Connection {
    pub(super) fn new(connection: Connection) -> Http2Connection {
        let mut out = PREFACE.to_vec();
        let settings = [
            (setting::HEADER_TABLE_SIZE, 0),
            (setting::ENABLE_PUSH, 0),
            (setting::INITIAL_WINDOW_SIZE, WINDOW),
        ];
        frame(&mut out, kind::SETTINGS, 0, 0, |out| {
            for (name, value) in settings {
                out.extend_from_slice(&name.to_be_bytes());
                out.extend_from_slice(&value.to_be_bytes());
            }
        });
        window_update(&mut out, WINDOW);
        Http2Connection {
            connection,
            out,
            headers: HeaderList::new(UNARY_HEADER_BYTES_MAX),
            decoder: Decoder::new(0),
            stream: 1,
            connection_window: INITIAL_WINDOW,
            stream_window: INITIAL_WINDOW,
            initial_stream_window: INITIAL_WINDOW,
            received_bytes: 0,
            is_reusable: true,
        }
    }

    /// Handles the frames that arrived since the last successful exchange. Returns whether another may follow.
    pub(super) fn resume(&mut self, deadline: Instant) -> bool {
        self.connection.set_deadline(deadline);
        while self.is_reusable && self.connection.has_input() {
            if self.flush_and_receive(&mut UnaryResponse::default()).is_err() {
                return false;
            }
        }
        self.is_reusable && self.stream <= NUMBER_MAX
    }

    /// Sends a request, whose `body` is not empty, and reads its response. The error is `ConnectionRefused` if the
    /// server says that it has not processed the request.
    pub(super) fn exchange(
        &mut self,
        fields: &[(&str, &str)],
        mut body: &[u8],
        deadline: Instant,
    ) -> io::Result<UnaryResponse> {
        self.connection.set_deadline(deadline);
        if self.received_bytes >= WINDOW / 2 {
            window_update(&mut self.out, std::mem::take(&mut self.received_bytes).min(WINDOW));
        }
        frame(&mut self.out, kind::HEADERS, flag::END_HEADERS, self.stream, |out| {
            for (name, value) in fields {
                out.push(0);
                literal(out, name);
                literal(out, value);
            }
        });
        self.stream_window = self.initial_stream_window;
        let (mut response, mut is_complete) = (UnaryResponse::default(), false);
        while !is_complete {
            self.queue_body(&mut body);
            is_complete = self.flush_and_receive(&mut response)?;
        }
        // After an early response the stream is still open.
        self.is_reusable &= body.is_empty();
        self.stream += 2;
        Ok(response)
    }

    /// Queues as much of `body` as the send windows allow, and leaves the rest in it.
    fn queue_body(&mut self, body: &mut &[u8]) {
        loop {
            let window = self.connection_window.min(self.stream_window);
            let length = body.len().min(window.clamp(0, FRAME_BYTES_MAX as i64) as usize);
            if length == 0 {
                return;
            }
            let (part, rest) = body.split_at(length);
            let flags = if rest.is_empty() { flag::END_STREAM } else { 0 };
            frame(&mut self.out, kind::DATA, flags, self.stream, |out| {
                out.extend_from_slice(part)
            });
            self.connection_window -= length as i64;
            self.stream_window -= length as i64;
            *body = rest;
        }
    }

    fn frame(&mut self) -> io::Result<(FrameHeader, Vec<u8>)> {
        let mut head = [0; HEADER_LENGTH];
        self.connection.read_exact(&mut head)?;
        let head = FrameHeader::parse(&head);
        if head.length > FRAME_BYTES_MAX {
            return Err(io::Error::other(format!(
                "frame of {} bytes exceeds the limit of {FRAME_BYTES_MAX}",
                head.length
            )));
        }
        let mut payload = vec![0; head.length];
        self.connection.read_exact(&mut payload)?;
        Ok((head, payload))
    }

    /// Writes the queued frames, then reads and handles one frame. Returns whether the response is complete.
    fn flush_and_receive(&mut self, response: &mut UnaryResponse) -> io::Result<bool> {
        match self.connection.write_all(&self.out) {
            // What the server sent before it closed can still be read, and may say that it refused the request.
            Err(error) if matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {
                self.is_reusable = false;
            }
            written => written?,
        }
        self.out.clear();
        let (head, payload) = self.frame()?;
        let is_current = head.stream == self.stream;
        match head.kind {
            kind::SETTINGS if !head.has(flag::ACK) => self.apply_settings(&payload)?,
            kind::PING if !head.has(flag::ACK) => {
                frame(&mut self.out, kind::PING, flag::ACK, 0, |out| {
                    out.extend_from_slice(&payload)
                });
            }
            kind::WINDOW_UPDATE if head.stream == 0 => {
                self.connection_window = self.connection_window.saturating_add(number(&payload)?.into());
            }
            kind::WINDOW_UPDATE if is_current => {
                self.stream_window = self.stream_window.saturating_add(number(&payload)?.into());
            }
            // The server still answers the streams up to the one that it names.
            kind::GOAWAY if number(&payload)? >= self.stream => self.is_reusable = false,
            kind::GOAWAY => return Err(io::Error::new(io::ErrorKind::ConnectionRefused, "server sent GOAWAY")),
            kind::RST_STREAM if is_current && payload == ErrorCode::REFUSED_STREAM.0.to_be_bytes() => {
                return Err(io::Error::new(
                    io::ErrorKind::ConnectionRefused,
                    "server refused the stream",
                ));
            }
            kind::RST_STREAM if is_current => return Err(io::Error::other("server reset the stream")),
            kind::DATA if is_current => {
                self.received_bytes = self.received_bytes.saturating_add(head.length as u32);
                let part = unpadded(&head, &payload)?;
                if response.body.len() + part.len() > UNARY_RESPONSE_BYTES_MAX {
                    return Err(io::Error::other("response exceeds the size limit"));
                }
                response.body.extend_from_slice(part);
                return Ok(head.has(flag::END_STREAM));
            }
            kind::HEADERS if is_current => {
                let mut block = unpadded(&head, &payload)?.to_vec();
                if head.has(flag::PRIORITY) {
                    block.drain(..block.len().min(5));
                }
                self.read_headers(head, block)?;
                let text = |name| self.headers.get(name).map(String::from_utf8_lossy);
                let code = text("grpc-status").and_then(|code| code.parse().ok());
                response.status = code.map(|code| (code, text("grpc-message").unwrap_or_default().into_owned()));
                return Ok(head.has(flag::END_STREAM));
            }
            _ => {}
        }
        Ok(false)
    }

    fn apply_settings(&mut self, payload: &[u8]) -> io::Result<()> {
        for [high, low, value @ ..] in payload.as_chunks::<6>().0 {
            if u16::from_be_bytes([*high, *low]) == setting::INITIAL_WINDOW_SIZE {
                let window = i64::from(number(value)?);
                self.stream_window = self.stream_window.saturating_add(window - self.initial_stream_window);
                self.initial_stream_window = window;
            }
        }
        frame(&mut self.out, kind::SETTINGS, flag::ACK, 0, |_| {});
        Ok(())
    }

    fn read_headers(&mut self, mut head: FrameHeader, mut block: Vec<u8>) -> io::Result<()> {
        while !head.has(flag::END_HEADERS) {
            let (next, payload) = self.frame()?;
            if next.kind != kind::CONTINUATION || block.len() + payload.len() > UNARY_HEADER_BYTES_MAX {
                return Err(io::Error::other("response header block is interrupted or too large"));
            }
            block.extend_from_slice(&payload);
            head = next;
        }
        let decoded = self.decoder.decode(&block, &mut self.headers);
        decoded.map_err(|error| io::Error::other(format!("failed to decode response headers: {error:?}")))?;
        Ok(())
    }
}

/// The stream id or window size at the start of `bytes`.
fn number(bytes: &[u8]) -> io::Result<u32> {
    let bytes = bytes.first_chunk().ok_or(io::ErrorKind::InvalidData)?;
    Ok(u32::from_be_bytes(*bytes) & NUMBER_MAX)
}

/// Enlarges the connection's receive window.
fn window_update(out: &mut Vec<u8>, bytes: u32) {
    frame(out, kind::WINDOW_UPDATE, 0, 0, |out| {
        out.extend_from_slice(&bytes.to_be_bytes())
    });
}

/// A frame's payload without its padding.
fn unpadded<'a>(head: &FrameHeader, payload: &'a [u8]) -> io::Result<&'a [u8]> {
    if !head.has(flag::PADDED) {
        return Ok(payload);
    }
    let (padding, rest) = payload.split_first().ok_or(io::ErrorKind::InvalidData)?;
    let length = rest.len().checked_sub(usize::from(*padding));
    Ok(&rest[..length.ok_or(io::ErrorKind::InvalidData)?])
}

pub(super) fn frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, write: impl FnOnce(&mut Vec<u8>)) {
    let mut payload = Vec::new();
    write(&mut payload);
    let length = payload.len();
    let head = FrameHeader {
        length,
        kind,
        flags,
        stream,
    };
    head.write(out);
    out.extend_from_slice(&payload);
}

/// Appends an HPACK string without Huffman coding: its length with a 7-bit prefix (RFC 7541 §5.1), then its bytes.
pub(super) fn literal(out: &mut Vec<u8>, text: &str) {
    let mut rest = text.len();
    if rest < 127 {
        out.push(rest as u8);
    } else {
        out.push(127);
        rest -= 127;
        while rest >= 128 {
            out.push(rest as u8 & 127 | 128);
            rest >>= 7;
        }
        out.push(rest as u8);
    }
    out.extend_from_slice(text.as_bytes());
}
