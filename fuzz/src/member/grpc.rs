//! HTTP/2 frames, and a gRPC client that sends any bytes as a message.

use super::protobuf::varint;
use super::server::{Port, Server};
use super::wire::{Wait, Wire};
use ringd_api::method::Method;

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;
pub const END_STREAM: u8 = 1;
const ACK: u8 = 1;
pub const END_HEADERS: u8 = 4;
const INITIAL_WINDOW_SIZE: u8 = 4;
const DEFAULT_WINDOW: usize = 65_535;
pub const FRAME_BYTES_MAX: usize = 16_384;

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The start of a connection whose windows never hold a response back.
pub fn preface() -> Vec<u8> {
    let settings = frame(SETTINGS, 0, 0, &[0, INITIAL_WINDOW_SIZE, 0x40, 0, 0, 0]);
    let window = frame(WINDOW_UPDATE, 0, 0, &[0x40, 0, 0, 0]);
    [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &settings, &window].concat()
}

/// A header as an HPACK literal.
pub fn header(name: &str, value: &[u8]) -> Vec<u8> {
    let string = |text: &[u8]| match text.len().checked_sub(127) {
        None => [&[text.len() as u8], text].concat(),
        Some(rest) => [&[127], &varint(rest as u64)[..], text].concat(),
    };
    [vec![0], string(name.as_bytes()), string(value)].concat()
}

pub fn request_headers(verb: &str, path: &[u8]) -> Vec<u8> {
    let origin = [header(":scheme", b"http"), header(":authority", b"localhost")].concat();
    [header(":method", verb.as_bytes()), header(":path", path), origin].concat()
}

pub fn call_headers(method: Method, token: &str) -> Vec<u8> {
    let (service, name) = method.path();
    let mut block = request_headers("POST", format!("/{service}/{name}").as_bytes());
    block.extend(header("content-type", b"application/grpc"));
    if !token.is_empty() {
        block.extend(header("token", token.as_bytes()));
    }
    block
}

pub fn length_prefixed(message: &[u8], is_compressed: bool) -> Vec<u8> {
    [
        &[is_compressed.into()],
        &(message.len() as u32).to_be_bytes()[..],
        message,
    ]
    .concat()
}

/// A connection. Earlier calls stay open, but only the latest one's response is kept.
pub struct Client {
    wire: Wire,
    connection_window: usize,
    initial_window: usize,
    call: Call,
}

#[derive(Default)]
struct Call {
    stream: u32,
    sent: usize,
    /// The sum of the stream's window updates.
    granted: usize,
    response: Vec<u8>,
    has_ended: bool,
}

impl Client {
    pub fn open(server: &Server) -> Client {
        let mut wire = Wire::open(server, Port::Client);
        wire.queue(&preface());
        Client {
            wire,
            connection_window: DEFAULT_WINDOW,
            initial_window: DEFAULT_WINDOW,
            call: Call::default(),
        }
    }

    /// Returns the response, unless the call fails.
    pub fn call(&mut self, method: Method, token: &str, message: &[u8], wait: Wait) -> Option<Vec<u8>> {
        self.begin(&call_headers(method, token));
        self.send(&length_prefixed(message, false), true, wait);
        self.response(wait)
    }

    pub fn begin(&mut self, headers: &[u8]) {
        let stream = (self.call.stream + 1) | 1;
        self.call = Call {
            stream,
            ..Call::default()
        };
        self.wire.queue(&frame(HEADERS, END_HEADERS, stream, headers));
    }

    pub fn send(&mut self, mut body: &[u8], is_last: bool, wait: Wait) {
        while !body.is_empty() && !self.call.has_ended {
            let window = (self.initial_window + self.call.granted).saturating_sub(self.call.sent);
            let length = body.len().min(window).min(self.connection_window).min(FRAME_BYTES_MAX);
            if length > 0 {
                let flags = if is_last && length == body.len() { END_STREAM } else { 0 };
                self.wire.queue(&frame(DATA, flags, self.call.stream, &body[..length]));
                body = &body[length..];
                self.call.sent += length;
                self.connection_window -= length;
            } else if !self.advance(wait) {
                return;
            }
        }
    }

    pub fn cancel(&mut self) {
        self.wire.queue(&frame(RST_STREAM, 0, self.call.stream, &[0, 0, 0, 8]));
        self.wire.send();
    }

    pub fn response(&mut self, wait: Wait) -> Option<Vec<u8>> {
        while !self.call.has_ended && self.advance(wait) {}
        self.call.response.get(5..).map(<[u8]>::to_vec)
    }

    fn advance(&mut self, wait: Wait) -> bool {
        let has_moved = self.wire.advance(wait);
        let incoming = std::mem::take(&mut self.wire.incoming);
        let mut rest = &incoming[..];
        while let Some((head, tail)) = rest.split_at_checked(9)
            && let Some((payload, tail)) = tail.split_at_checked(big_endian(&head[..3]))
        {
            self.handle(head[3], head[4], big_endian(&head[5..]) as u32, payload);
            rest = tail;
        }
        self.wire.incoming = rest.to_vec();
        has_moved
    }

    fn handle(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        match kind {
            SETTINGS if flags != ACK => {
                if let Some(setting) = payload.chunks(6).find(|setting| setting[1] == INITIAL_WINDOW_SIZE) {
                    self.initial_window = big_endian(&setting[2..]);
                }
                self.wire.queue(&frame(SETTINGS, ACK, 0, &[]));
            }
            WINDOW_UPDATE if stream == 0 => self.connection_window += big_endian(payload),
            _ if stream != self.call.stream => {}
            WINDOW_UPDATE => self.call.granted += big_endian(payload),
            DATA => self.call.response.extend_from_slice(payload),
            _ => self.call.has_ended |= kind == RST_STREAM || flags & END_STREAM != 0,
        }
    }
}

fn big_endian(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}
