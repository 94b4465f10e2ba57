//! The load generator's HTTP/2 connection: the socket and its buffers, the handshake, settings, pings and the
//! connection's flow control.
//!
//! Windows are replenished as they are used. Any error aborts the run, so a connection is not used after one.

use super::channel::Channel;
use ringd_rpc::http::frame::{FrameHeader, HEADER_LENGTH, PREFACE, flag, kind, setting};
use ringd_rpc::http::hpack::Decoder;
use ringd_rpc::http::{ErrorCode, HeaderList};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The length of a gRPC message prefix: the compression flag and the message length.
pub const PREFIX_LENGTH: usize = 5;
/// The initial flow-control window, RFC 9113 §6.9.2.
pub const INITIAL_WINDOW: u32 = 65_535;
/// The initial size of the HPACK dynamic table, RFC 7541 §4.2.
const TABLE_BYTES: usize = 4096;
/// Stream IDs end at 2^31; a benchmark run that gets close is aborted.
pub const LAST_STREAM: u32 = 0x7fff_fff0;
/// The largest DATA frame that every server accepts, RFC 9113 §6.5.2.
pub const FRAME_BYTES: usize = 16_384;
const LIST_BYTES: usize = 16 << 10;

pub struct Http2Connection {
    channel: Channel,
    input: ReceiveBuffer,
    output: Vec<u8>,
    written: usize,
    decoder: Decoder,
    /// The header list decoded last, and whether its `grpc-status` is 0.
    pub list: HeaderList,
    pub is_status_ok: bool,
    /// That list's block, if it would decode to the same list again.
    known_block: Vec<u8>,
    /// DATA bytes received since the last connection-level WINDOW_UPDATE.
    received: u32,
    receive_window: u32,
    /// The connection's send window. Callers subtract the DATA that they queue.
    pub send_window: i64,
    pub server: ServerSettings,
}

/// The server's SETTINGS, or their defaults until they arrive.
pub struct ServerSettings {
    is_received: bool,
    pub table_bytes: u32,
    pub streams_max: usize,
    /// The initial send window of a stream.
    pub stream_window: i64,
}

/// The receive buffer, which splits the input into HTTP/2 frames.
#[derive(Default)]
pub struct ReceiveBuffer {
    bytes: Box<[u8]>,
    start: usize,
    end: usize,
}

impl ReceiveBuffer {
    /// The next complete HTTP/2 frame.
    #[inline]
    pub fn next(&mut self) -> Option<(FrameHeader, &[u8])> {
        let rest = &self.bytes[self.start..self.end];
        let (header, after) = rest.split_first_chunk::<HEADER_LENGTH>()?;
        let header = FrameHeader::parse(header);
        let payload = after.get(..header.length)?;
        self.start += HEADER_LENGTH + header.length;
        Some((header, payload))
    }
}

impl Http2Connection {
    /// Connects in blocking mode, and queues the preface, SETTINGS and a WINDOW_UPDATE.
    pub fn connect(
        address: SocketAddr,
        input_bytes: usize,
        stream_window: u32,
        receive_window: u32,
    ) -> io::Result<Http2Connection> {
        let mut wire = Http2Connection {
            channel: Channel::connect(address)?,
            input: ReceiveBuffer {
                bytes: vec![0; input_bytes].into(),
                start: 0,
                end: 0,
            },
            output: Vec::with_capacity(input_bytes),
            written: 0,
            decoder: Decoder::new(TABLE_BYTES),
            list: HeaderList::new(LIST_BYTES),
            is_status_ok: false,
            known_block: Vec::new(),
            received: 0,
            receive_window,
            send_window: INITIAL_WINDOW.into(),
            server: ServerSettings {
                is_received: false,
                table_bytes: TABLE_BYTES as u32,
                streams_max: usize::MAX,
                stream_window: INITIAL_WINDOW.into(),
            },
        };
        wire.output.extend_from_slice(PREFACE);
        let settings = [(setting::ENABLE_PUSH, 0), (setting::INITIAL_WINDOW_SIZE, stream_window)];
        wire.frame(kind::SETTINGS, 0, 0, |out| {
            for (id, value) in settings {
                out.extend(id.to_be_bytes());
                out.extend(value.to_be_bytes());
            }
        });
        if receive_window > INITIAL_WINDOW {
            wire.grant(0, receive_window - INITIAL_WINDOW);
        }
        Ok(wire)
    }

    /// Waits for the server's SETTINGS, then makes the socket non-blocking. Call it before opening a stream.
    pub fn handshake(&mut self, timeout: Duration) -> io::Result<()> {
        self.socket().set_read_timeout(Some(timeout))?;
        self.flush()?;
        while !self.server.is_received {
            let Some(mut input) = self.read()? else {
                return Err(io::Error::new(ErrorKind::TimedOut, "the server sent no settings"));
            };
            while let Some((header, payload)) = input.next() {
                self.control(header, payload)?;
            }
            self.put_back(input);
            self.flush()?;
        }
        self.socket().set_nonblocking(true)
    }

    pub fn socket(&self) -> &TcpStream {
        self.channel.socket()
    }

    /// Queues a frame, whose payload `write` appends.
    #[inline]
    pub fn frame(&mut self, kind: u8, flags: u8, stream: u32, write: impl FnOnce(&mut Vec<u8>)) {
        self.output.extend_from_slice(&[0; HEADER_LENGTH]);
        let start = self.output.len();
        write(&mut self.output);
        let header = FrameHeader {
            length: self.output.len() - start,
            kind,
            flags,
            stream,
        };
        self.output[start - HEADER_LENGTH..start].copy_from_slice(&header.bytes());
    }

    /// Queues a WINDOW_UPDATE for a stream, or for the connection (0).
    pub fn grant(&mut self, stream: u32, bytes: u32) {
        self.frame(kind::WINDOW_UPDATE, 0, stream, |out| out.extend(bytes.to_be_bytes()));
    }

    /// Counts a DATA frame against the connection's receive window.
    #[inline]
    pub fn take_from_window(&mut self, length: usize) {
        self.received += length as u32;
        if self.received > self.receive_window / 4 {
            self.grant(0, self.received);
            self.received = 0;
        }
    }

    /// Queues a RST_STREAM that cancels a call.
    pub fn cancel(&mut self, stream: u32) {
        self.frame(kind::RST_STREAM, 0, stream, |out| {
            out.extend(ErrorCode::CANCEL.0.to_be_bytes())
        });
    }

    /// Handles a frame that concerns the whole connection. Any other frame is an error, which includes those that the
    /// benchmarked servers never send: padding, CONTINUATION and push.
    pub fn control(&mut self, header: FrameHeader, payload: &[u8]) -> io::Result<()> {
        match header.kind {
            kind::SETTINGS | kind::PING if header.has(flag::ACK) => {}
            kind::SETTINGS => self.apply_settings(payload)?,
            kind::PING => {
                self.frame(kind::PING, flag::ACK, 0, |out| out.extend(payload));
            }
            kind::WINDOW_UPDATE if header.stream == 0 => self.send_window += window_increment(payload)?,
            kind::GOAWAY if let Some((&[.., a, b, c, d], reason)) = payload.split_first_chunk::<8>() => {
                let code = ErrorCode(u32::from_be_bytes([a, b, c, d]));
                let reason = reason.escape_ascii();
                return Err(io::Error::other(format!("GOAWAY with {code:?}: {reason}")));
            }
            _ => {
                let payload = payload[..payload.len().min(64)].escape_ascii();
                return Err(io::Error::other(format!("unexpected frame {header:?}: {payload}")));
            }
        }
        Ok(())
    }

    fn apply_settings(&mut self, payload: &[u8]) -> io::Result<()> {
        for &[high, low, ref value @ ..] in payload.as_chunks::<6>().0 {
            let value = u32::from_be_bytes(*value);
            match u16::from_be_bytes([high, low]) {
                setting::HEADER_TABLE_SIZE if self.server.is_received && value < self.server.table_bytes => {
                    return Err(io::Error::other(
                        "the server shrank the HPACK table after the handshake",
                    ));
                }
                setting::HEADER_TABLE_SIZE => self.server.table_bytes = value,
                setting::MAX_CONCURRENT_STREAMS => self.server.streams_max = value as usize,
                setting::INITIAL_WINDOW_SIZE => self.server.stream_window = value.into(),
                _ => {}
            }
        }
        self.server.is_received = true;
        self.frame(kind::SETTINGS, flag::ACK, 0, |_| ());
        Ok(())
    }

    /// Decodes a header block into `list`.
    #[inline]
    pub fn decode(&mut self, block: &[u8]) -> io::Result<()> {
        if block.is_empty() || block != self.known_block {
            self.decoder.decode(block, &mut self.list).map_err(io::Error::other)?;
            self.is_status_ok = self.list.get("grpc-status") == Some(b"0");
            self.known_block.clear();
            if only_reads_table(block) {
                self.known_block.extend_from_slice(block);
            }
        }
        Ok(())
    }

    /// Keeps the HPACK table up to date with a block whose fields do not matter.
    #[inline]
    pub fn skip_headers(&mut self, block: &[u8]) -> io::Result<()> {
        if only_reads_table(block) {
            Ok(())
        } else {
            self.decode(block)
        }
    }

    /// Whether any output is unsent.
    pub fn has_output(&self) -> bool {
        self.written < self.output.len()
    }

    /// Writes until the output is sent or the socket would block.
    pub fn flush(&mut self) -> io::Result<()> {
        while self.has_output() {
            match self.channel.write(&self.output[self.written..]) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.output.clear();
        self.written = 0;
        Ok(())
    }

    /// Reads from the socket once; `None` if there was no data. Return the buffer with `put_back` after handling its
    /// frames.
    pub fn read(&mut self) -> io::Result<Option<ReceiveBuffer>> {
        let ReceiveBuffer { bytes, end, .. } = &mut self.input;
        loop {
            match self.channel.read(&mut bytes[*end..]) {
                Ok(0) => {
                    return Err(io::Error::new(
                        ErrorKind::UnexpectedEof,
                        "the server closed the connection",
                    ));
                }
                Ok(count) => *end += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            }
            return Ok(Some(std::mem::take(&mut self.input)));
        }
    }

    /// Takes back the buffer that `read` returned, keeping any incomplete frame for the next `read`.
    pub fn put_back(&mut self, mut input: ReceiveBuffer) {
        input.bytes.copy_within(input.start..input.end, 0);
        input.end -= input.start;
        input.start = 0;
        self.input = input;
    }
}

/// The bytes that a WINDOW_UPDATE grants.
pub fn window_increment(payload: &[u8]) -> io::Result<i64> {
    let bytes = payload
        .try_into()
        .map_err(|_| io::Error::other("malformed WINDOW_UPDATE"))?;
    Ok(i64::from(u32::from_be_bytes(bytes) & 0x7fff_ffff))
}

/// Whether a header block consists of references to the HPACK table.
#[inline]
fn only_reads_table(block: &[u8]) -> bool {
    block.iter().all(|byte| (0x81..0xff).contains(byte))
}

/// Appends a gRPC message, whose content `encode` appends.
#[inline]
pub fn write_message(out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(&[0; PREFIX_LENGTH]);
    let start = out.len();
    encode(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_be_bytes());
}
