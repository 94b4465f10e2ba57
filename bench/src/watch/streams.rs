//! The client side of an HTTP/2 connection for Watch streams.
//!
//! Messages are consumed immediately. A watch that is closed or canceled aborts the run.

use super::event::{self, Event, WatchResponseFields};
use crate::load::fields::HeaderEncoder;
use crate::wire::{Http2Connection, PREFIX_LENGTH, message_length, write_prefix};
use prost::Message;
use ringd_proto::etcdserverpb::WatchCreateRequest;
use ringd_proto::etcdserverpb::{WatchRequest, watch_request::RequestUnion};
use ringd_rpc::http::frame::{FrameHeader, flag, kind};
use std::io;
use std::net::SocketAddr;

const INPUT_BYTES: usize = 1 << 20;
const STREAM_WINDOW: u32 = 16 << 20;

/// One gRPC Watch stream with its watches.
struct GrpcWatchStream {
    /// The bytes of a partially received message.
    partial: Vec<u8>,
    /// Bytes received since the stream's last WINDOW_UPDATE.
    received: u32,
    /// The revision of each watch's latest event, by watch ID.
    newest: Vec<u64>,
}

/// A connection and its Watch streams, whose IDs start at 1.
pub struct WatchStreams {
    pub wire: Http2Connection,
    fields: HeaderEncoder,
    streams: Vec<GrpcWatchStream>,
    /// The number of watches that the server has reported as created.
    pub created: usize,
}

impl WatchStreams {
    pub fn open(address: SocketAddr) -> io::Result<WatchStreams> {
        let wire = Http2Connection::connect(address, INPUT_BYTES, STREAM_WINDOW)?;
        wire.socket().set_nonblocking(true)?;
        Ok(WatchStreams {
            wire,
            // The size of the server's HPACK table is not known yet, so do not use it.
            fields: HeaderEncoder::new(address.to_string(), None, 1, 0),
            streams: Vec::new(),
            created: 0,
        })
    }

    /// Queues the frames that open a Watch stream and create these watches.
    pub fn watch(&mut self, watches: Vec<WatchCreateRequest>) {
        let stream_id = self.open_stream();
        for create in watches {
            self.add(stream_id, create);
        }
    }

    /// Queues the opening of a Watch stream without watches, and returns the stream ID.
    pub fn open_stream(&mut self) -> u32 {
        let stream_id = 2 * self.streams.len() as u32 + 1;
        let mut block = Vec::new();
        self.fields.write(&mut block, 0, "/etcdserverpb.Watch/Watch");
        self.wire
            .frame(kind::HEADERS, flag::END_HEADERS, stream_id, block.len());
        self.wire.output.extend_from_slice(&block);
        self.streams.push(GrpcWatchStream {
            partial: Vec::new(),
            received: 0,
            newest: Vec::new(),
        });
        stream_id
    }

    /// Queues another watch create request on a stream. The caller must stay within the server's flow-control windows.
    pub fn add(&mut self, stream_id: u32, create: WatchCreateRequest) {
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let message = request.encode_to_vec();
        self.wire.frame(kind::DATA, 0, stream_id, PREFIX_LENGTH + message.len());
        write_prefix(&mut self.wire.output, message.len());
        self.wire.output.extend_from_slice(&message);
        self.streams[stream_id as usize / 2].newest.push(0);
    }

    /// Reads from the socket once and calls `event` for each watch event.
    pub fn receive(&mut self, event: &mut impl FnMut(Event<'_>)) -> io::Result<()> {
        let Some(mut input) = self.wire.read()? else {
            return Ok(());
        };
        while let Some((header, payload)) = input.next() {
            self.handle(header, payload, event)?;
        }
        self.wire.put_back(input);
        Ok(())
    }

    fn handle(&mut self, header: FrameHeader, payload: &[u8], event: &mut impl FnMut(Event<'_>)) -> io::Result<()> {
        match header.kind {
            kind::DATA if !header.has(flag::PADDED) && !header.has(flag::END_STREAM) => {
                self.data(header.stream, payload, event)
            }
            kind::HEADERS if header.flags & !flag::END_STREAM == flag::END_HEADERS => {
                self.wire.decode(payload)?;
                match header.has(flag::END_STREAM) {
                    true => Err(io::Error::other(format!(
                        "the server closed a watch stream:{}",
                        self.wire.fields()
                    ))),
                    false => Ok(()),
                }
            }
            // Callers stay within the send windows, so these are not tracked.
            kind::WINDOW_UPDATE => Ok(()),
            _ => self.wire.control(header, payload),
        }
    }

    #[inline]
    fn data(&mut self, stream_id: u32, payload: &[u8], event: &mut impl FnMut(Event<'_>)) -> io::Result<()> {
        let stream = (self.streams.get_mut(stream_id as usize / 2))
            .ok_or_else(|| io::Error::other(format!("DATA for stream {stream_id}, which was never opened")))?;
        stream.received += payload.len() as u32;
        self.created += stream.take(payload, event)?;
        if stream.received > STREAM_WINDOW / 2 {
            self.wire.grant(stream_id, std::mem::take(&mut stream.received));
        }
        self.wire.take_from_window(payload.len());
        Ok(())
    }
}

impl GrpcWatchStream {
    /// Handles a chunk of a Watch stream's data. Returns the number of watches that the chunk reports as created.
    fn take(&mut self, payload: &[u8], event: &mut impl FnMut(Event<'_>)) -> io::Result<usize> {
        let mut created = 0;
        let joined;
        let mut rest = if self.partial.is_empty() {
            payload
        } else {
            self.partial.extend_from_slice(payload);
            joined = std::mem::take(&mut self.partial);
            &joined[..]
        };
        while let Some((prefix, after)) = rest.split_first_chunk::<PREFIX_LENGTH>() {
            let Some((message, after)) = after.split_at_checked(message_length(prefix)) else {
                break;
            };
            created += usize::from(self.message(message, event)?);
            rest = after;
        }
        self.partial.extend_from_slice(rest);
        Ok(created)
    }

    fn message(&mut self, message: &[u8], event: &mut impl FnMut(Event<'_>)) -> io::Result<bool> {
        let (mut first, mut last) = (u64::MAX, 0);
        let read = event::read(message, |found| {
            // The changes of one revision come in one message.
            let is_ordered = found.mod_revision >= last;
            first = if is_ordered { first.min(found.mod_revision) } else { 0 };
            last = found.mod_revision;
            event(found);
        });
        let WatchResponseFields {
            watch_id,
            created,
            canceled,
        } = read.map_err(|_| io::Error::other("received a malformed WatchResponse"))?;
        let newest = self.newest.get_mut(watch_id as usize);
        let newest =
            newest.ok_or_else(|| io::Error::other(format!("received a response for unknown watch {watch_id}")))?;
        if canceled || first <= *newest {
            let problem = if canceled {
                "was canceled"
            } else {
                "got an event twice or out of order"
            };
            return Err(io::Error::other(format!(
                "watch {watch_id} {problem}: {first} after {newest}"
            )));
        }
        *newest = last.max(*newest);
        Ok(created)
    }
}
