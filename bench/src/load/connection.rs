//! The client side of an HTTP/2 connection for gRPC calls: unary, server-streaming, and long-lived bidirectional
//! streams with one response per request.
//!
//! It obeys the server's windows and settings. It does not allocate per call, except for large messages.

use super::fields::HeaderEncoder;
use super::reply::ParsedResponse;
use super::template::{Call, RequestTemplate, ResponseCheck};
use crate::wire::{
    FRAME_BYTES, Http2Connection, LAST_STREAM, PREFIX_LENGTH, message_length, window_increment, write_prefix,
};
use ringd_rpc::http::frame::{FrameHeader, HEADER_LENGTH, flag, kind};
use std::io;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const INPUT_BYTES: usize = 256 << 10;
/// The receive window of a stream: the largest that HTTP/2 allows. It also limits the size of a response.
const STREAM_WINDOW: u32 = 0x7fff_ffff;
/// etcd's error when it is overloaded.
pub const TOO_MANY: &[u8] = b"etcdserver: too many requests";
const FAILURES_PRINTED_MAX: usize = 3;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Holds one in-flight call. A long-lived stream keeps its slot between calls.
#[derive(Clone, Default)]
struct InFlightCallSlot {
    /// The stream ID, or 0 if there is no stream.
    stream: u32,
    call: Call,
    began: Option<Instant>,
    streaming: bool,
    accept: Option<ResponseCheck>,
    /// DATA bytes received; `reply` is parsed from the first of them.
    bytes: u64,
    reply: ParsedResponse,
    /// The start of a response, buffered until there is enough of it to parse.
    head: Vec<u8>,
    /// The length of the response, including the five-byte gRPC message prefix.
    length: u64,
    /// The stream's send window.
    window: i64,
    /// The unsent part of a message that is too large for one frame.
    rest: Vec<u8>,
}

impl InFlightCallSlot {
    /// Handles a chunk of a response, and parses the response once all of it, or a full frame, has arrived.
    #[inline]
    fn begin_reply(&mut self, payload: &[u8]) {
        if self.bytes > 0 && self.head.is_empty() {
            return;
        }
        let joined;
        let start = if self.head.is_empty() {
            payload
        } else {
            joined = [&self.head[..], payload].concat();
            &joined[..]
        };
        if let Some((prefix, message)) = start.split_first_chunk::<PREFIX_LENGTH>() {
            let length = PREFIX_LENGTH + message_length(prefix);
            self.length = length as u64;
            if start.len() >= length.min(FRAME_BYTES) {
                self.reply = ParsedResponse::parse(message);
                self.head.clear();
                return;
            }
        }
        self.head = start.to_vec();
    }
}

/// The result of a gRPC call.
pub struct CallResult {
    pub slot: usize,
    pub call: Call,
    pub began: Instant,
    pub ended: Instant,
    /// grpc-status was 0, and the response passed its request template's `ResponseCheck`.
    pub ok: bool,
    /// The server rejected the call with "too many requests", without executing it.
    pub refused: bool,
    pub reply: ParsedResponse,
    pub bytes: u64,
}

pub struct Connection {
    pub wire: Http2Connection,
    /// A cached block of OK trailers that only references the HPACK table; cleared when that table may change.
    known_ok: Vec<u8>,
    fields: HeaderEncoder,
    streams_max: usize,
    next_stream: u32,
    slots: Vec<InFlightCallSlot>,
    /// The call slot of each open stream, indexed by stream ID / 2 modulo the length.
    slot_by_stream: Vec<Option<usize>>,
    free: Vec<usize>,
    in_flight: usize,
    /// Whether the last trailers were "too many requests".
    refused: bool,
}

/// The auth token sent with all calls of this process.
static TOKEN: OnceLock<String> = OnceLock::new();

/// Sets the auth token. Only the first call has an effect.
pub fn set_token(token: &str) {
    TOKEN.get_or_init(|| token.to_string());
}

fn token() -> Option<&'static str> {
    TOKEN.get().map(String::as_str)
}

impl Connection {
    /// Connects and waits for the server's SETTINGS. `methods` is the number of templates that its calls use.
    pub fn open(address: SocketAddr, methods: usize, streams: usize) -> io::Result<Self> {
        let mut wire = Http2Connection::connect(address, INPUT_BYTES, STREAM_WINDOW)?;
        wire.handshake(HANDSHAKE_TIMEOUT)?;
        Ok(Self {
            known_ok: Vec::with_capacity(64),
            fields: HeaderEncoder::new(address.to_string(), token(), methods, wire.server.table_bytes),
            streams_max: streams.min(wire.server.streams_max),
            wire,
            next_stream: 1,
            slots: vec![InFlightCallSlot::default(); streams],
            slot_by_stream: vec![None; (2 * streams).next_power_of_two()],
            free: (0..streams).rev().collect(),
            in_flight: 0,
            refused: false,
        })
    }

    /// A free call slot for the next call, if the stream limit and the send windows allow one now.
    pub fn free_slot(&self, message_bytes_max: usize) -> Option<usize> {
        let slot = *self.free.last()?;
        self.can_start(slot, message_bytes_max).then_some(slot)
    }

    /// Whether flow control lets a call start now in `slot`, which must have no call in flight.
    pub fn can_start(&self, slot: usize, message_bytes_max: usize) -> bool {
        let needs = (message_bytes_max + PREFIX_LENGTH).min(FRAME_BYTES) as i64;
        let window = if self.slots[slot].stream == 0 {
            self.wire.server.stream_window
        } else {
            self.slots[slot].window
        };
        self.in_flight < self.streams_max && self.wire.send_window >= needs && window >= needs
    }

    /// Queues a call in `slot`, for which `can_start` must hold, and returns its stream ID. Latency counts from
    /// `began`.
    #[inline]
    pub fn start(&mut self, slot: usize, template: &RequestTemplate, call: Call, stamp: u64, began: Instant) -> u32 {
        // Almost always the most recently freed slot.
        let position = self.free.iter().rposition(|free| *free == slot);
        self.free.remove(position.expect("the slot is free"));
        if self.slots[slot].stream != 0 && !template.streaming {
            self.cancel(slot);
        }
        let fresh = self.slots[slot].stream == 0;
        if fresh {
            self.assign_stream_id(slot);
            let output = &mut self.wire.output;
            let start = output.len();
            output.resize(start + HEADER_LENGTH, 0);
            self.fields.write(output, call.template, template.path);
            let header = FrameHeader {
                length: output.len() - start - HEADER_LENGTH,
                kind: kind::HEADERS,
                flags: flag::END_HEADERS,
                stream: self.slots[slot].stream,
            };
            output[start..start + HEADER_LENGTH].copy_from_slice(&header.bytes());
        }
        let state = &mut self.slots[slot];
        (state.call, state.began, state.bytes) = (call, Some(began), 0);
        (state.reply, state.length) = (ParsedResponse::default(), 0);
        state.head.clear();
        (state.streaming, state.accept) = (template.streaming, Some(template.accept));
        self.in_flight += 1;
        let length = PREFIX_LENGTH + template.length();
        if length > FRAME_BYTES {
            write_message(&mut state.rest, template, &call, stamp);
            self.send_rest(slot);
            return self.slots[slot].stream;
        }
        let flags = if template.streaming { 0 } else { flag::END_STREAM };
        self.wire.frame(kind::DATA, flags, state.stream, length);
        write_message(&mut self.wire.output, template, &call, stamp);
        state.window -= length as i64;
        self.wire.send_window -= length as i64;
        state.stream
    }

    /// Assigns a stream ID to the slot, skipping IDs that collide with an open stream in `slot_by_stream`.
    #[inline]
    fn assign_stream_id(&mut self, slot: usize) {
        let count = self.slot_by_stream.len();
        let bucket_of = |stream: u32| stream as usize / 2 % count;
        while let Some(occupant) = self.slot_by_stream[bucket_of(self.next_stream)]
            && self.slots[occupant].stream != 0
            && bucket_of(self.slots[occupant].stream) == bucket_of(self.next_stream)
        {
            self.next_stream += 2;
        }
        self.slot_by_stream[bucket_of(self.next_stream)] = Some(slot);
        self.slots[slot].stream = self.next_stream;
        self.slots[slot].window = self.wire.server.stream_window;
        self.next_stream += 2;
    }

    /// The call slot of an open stream.
    #[inline]
    fn slot_of(&self, stream: u32) -> Option<usize> {
        let slot = self.slot_by_stream[stream as usize / 2 % self.slot_by_stream.len()]?;
        (self.slots[slot].stream == stream).then_some(slot)
    }

    /// Cancels a call that has timed out. Returns `false` if it has already completed.
    pub fn time_out(&mut self, slot: usize, stream: u32) -> bool {
        let state = &mut self.slots[slot];
        if state.stream != stream || state.began.take().is_none() {
            return false;
        }
        state.rest.clear();
        self.reset(slot);
        self.free.push(slot);
        self.in_flight -= 1;
        true
    }

    /// Cancels an idle long-lived stream.
    fn cancel(&mut self, slot: usize) {
        let state = &mut self.slots[slot];
        assert!(state.streaming && state.began.is_none());
        self.reset(slot);
    }

    fn reset(&mut self, slot: usize) {
        let state = &mut self.slots[slot];
        self.wire.cancel(state.stream);
        state.stream = 0;
    }

    /// Sends as much of a large message as the HTTP/2 send windows allow.
    fn send_rest(&mut self, slot: usize) {
        let state = &mut self.slots[slot];
        let mut rest = &state.rest[..];
        while !rest.is_empty() {
            let length = rest
                .len()
                .min(FRAME_BYTES)
                .min(self.wire.send_window.min(state.window).max(0) as usize);
            if length == 0 {
                break;
            }
            let (part, remaining) = rest.split_at(length);
            let last = remaining.is_empty() && !state.streaming;
            let flags = if last { flag::END_STREAM } else { 0 };
            self.wire.frame(kind::DATA, flags, state.stream, length);
            self.wire.output.extend_from_slice(part);
            state.window -= length as i64;
            self.wire.send_window -= length as i64;
            rest = remaining;
        }
        let sent = state.rest.len() - rest.len();
        state.rest.drain(..sent);
    }

    /// Reads from the socket once and calls `done` for every completed call.
    pub fn receive(&mut self, done: &mut impl FnMut(CallResult)) -> io::Result<()> {
        let Some(mut input) = self.wire.read()? else {
            return Ok(());
        };
        let now = Instant::now();
        while let Some((header, payload)) = input.next() {
            self.handle(header, payload, now, done)?;
        }
        self.wire.put_back(input);
        Ok(())
    }

    fn handle(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        now: Instant,
        done: &mut impl FnMut(CallResult),
    ) -> io::Result<()> {
        match header.kind {
            kind::DATA if !header.has(flag::PADDED) && !header.has(flag::END_STREAM) => {
                self.data(header.stream, payload, now, done);
                Ok(())
            }
            kind::HEADERS if header.flags & !flag::END_STREAM == flag::END_HEADERS => {
                let ok = self.headers(payload, header.has(flag::END_STREAM))?;
                if header.has(flag::END_STREAM) {
                    self.finish(header.stream, ok, now, done)?;
                }
                Ok(())
            }
            kind::RST_STREAM => self.finish(header.stream, false, now, done),
            kind::WINDOW_UPDATE => self.window_update(header.stream, window_increment(payload)?),
            _ => self.control(header, payload),
        }
    }

    fn window_update(&mut self, stream: u32, bytes: i64) -> io::Result<()> {
        if stream == 0 {
            self.wire.send_window += bytes;
            for slot in 0..self.slots.len() {
                if !self.slots[slot].rest.is_empty() {
                    self.send_rest(slot);
                }
            }
        } else if let Some(slot) = self.slot_of(stream) {
            self.slots[slot].window += bytes;
            self.send_rest(slot);
        }
        Ok(())
    }

    #[inline]
    fn data(&mut self, stream: u32, payload: &[u8], now: Instant, done: &mut impl FnMut(CallResult)) {
        self.wire.take_from_window(payload.len());
        let Some(slot) = self.slot_of(stream) else {
            return;
        };
        let state = &mut self.slots[slot];
        state.begin_reply(payload);
        state.bytes += payload.len() as u64;
        if state.streaming && state.began.is_some() && state.length > 0 && state.bytes >= state.length {
            self.end(slot, true, now, done);
        }
    }

    /// Handles a header block. For trailers, returns whether the status is OK.
    #[inline]
    fn headers(&mut self, block: &[u8], trailers: bool) -> io::Result<bool> {
        let reads_only = block.iter().all(|byte| (0x81..0xff).contains(byte));
        if reads_only && (!trailers || block == self.known_ok) {
            return Ok(true);
        }
        self.known_ok.clear();
        self.wire.decode(block)?;
        let ok = self.wire.list.get("grpc-status") == Some(b"0");
        if trailers && reads_only && ok {
            self.known_ok.extend_from_slice(block);
        }
        if trailers && !ok {
            self.refused = self.wire.list.get("grpc-message") == Some(TOO_MANY);
            if !self.refused {
                self.print_failure();
            }
        }
        Ok(ok)
    }

    /// Prints the trailers of the first few failed calls.
    fn print_failure(&self) {
        static PRINTED: AtomicUsize = AtomicUsize::new(0);
        if PRINTED.fetch_add(1, Ordering::Relaxed) < FAILURES_PRINTED_MAX {
            eprintln!("ringd-bench: a call failed:{}", self.wire.fields());
        }
    }

    #[inline]
    fn finish(&mut self, stream: u32, ok: bool, now: Instant, done: &mut impl FnMut(CallResult)) -> io::Result<()> {
        let Some(slot) = self.slot_of(stream) else {
            // RST_STREAM(NO_ERROR) may follow a whole reply.
            return Ok(());
        };
        if self.slots[slot].streaming {
            return Err(io::Error::other("the server unexpectedly closed a long-lived stream"));
        }
        self.slots[slot].stream = 0;
        self.slots[slot].rest.clear();
        self.end(slot, ok, now, done);
        if self.next_stream > LAST_STREAM {
            return Err(io::Error::other(
                "out of HTTP/2 stream IDs; use a shorter run or more connections",
            ));
        }
        Ok(())
    }

    /// Completes the gRPC call that is in flight in `slot`, and passes its result to `done`.
    #[inline]
    fn end(&mut self, slot: usize, ok: bool, now: Instant, done: &mut impl FnMut(CallResult)) {
        let state = &mut self.slots[slot];
        let Some(began) = state.began.take() else { return };
        let accepted = match state.accept {
            Some(ResponseCheck::Bytes(least)) => state.bytes >= u64::from(least),
            Some(ResponseCheck::Succeeded) => state.reply.second == 1,
            Some(ResponseCheck::Decided) => state.bytes > 0,
            Some(ResponseCheck::Alive) => state.reply.third > 0,
            None => false,
        };
        let finished = CallResult {
            slot,
            call: state.call,
            began,
            ended: now,
            ok: ok && accepted,
            refused: std::mem::take(&mut self.refused),
            reply: state.reply,
            bytes: state.bytes,
        };
        self.free.push(slot);
        self.in_flight -= 1;
        done(finished);
    }

    fn control(&mut self, header: FrameHeader, payload: &[u8]) -> io::Result<()> {
        let table_bytes = self.wire.server.table_bytes;
        let stream_window = self.wire.server.stream_window;
        self.wire.control(header, payload)?;
        let change = self.wire.server.stream_window - stream_window;
        if change != 0 {
            for slot in 0..self.slots.len() {
                self.slots[slot].window += change;
                self.send_rest(slot);
            }
        }
        if self.wire.server.table_bytes < table_bytes {
            return Err(io::Error::other(
                "the server shrank the HPACK table after the handshake",
            ));
        }
        self.streams_max = self.slots.len().min(self.wire.server.streams_max);
        Ok(())
    }
}

/// Appends a gRPC message.
#[inline]
fn write_message(out: &mut Vec<u8>, template: &RequestTemplate, call: &Call, stamp: u64) {
    write_prefix(out, template.length());
    template.write(out, call, stamp);
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use ringd_proto::etcdserverpb::{ResponseHeader, TxnResponse};

    #[test]
    fn fragmented_response_is_parsed_when_complete() {
        let response = TxnResponse {
            header: Some(ResponseHeader {
                revision: 77,
                ..Default::default()
            }),
            succeeded: true,
            ..Default::default()
        };
        let mut bytes = Vec::new();
        write_prefix(&mut bytes, response.encoded_len());
        bytes.extend(response.encode_to_vec());
        for size in 1..=bytes.len() {
            let mut slot = InFlightCallSlot::default();
            for piece in bytes.chunks(size) {
                slot.begin_reply(piece);
                slot.bytes += piece.len() as u64;
            }
            assert_eq!((slot.reply.revision, slot.reply.second), (77, 1), "in pieces of {size}");
            assert!(slot.head.is_empty());
        }
    }
}
