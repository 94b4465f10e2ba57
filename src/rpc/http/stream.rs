//! The streams of one connection: their states, their send queues, and the stream table.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use super::output::ZeroCopyPayloads;
use crate::limits::{HTTP_ORDINARY_HEADER_BYTES, HTTP_SHARED_BYTES_MIN};
use bytes::{Buf, Bytes};
use ringd_memory::ordered_slab::OrderedSlab;
use std::hash::{BuildHasherDefault, Hasher};

use super::flow::{ReceiveWindow, SendWindow};

/// Identifies a stream for the lifetime of its connection. The key of a closed stream matches no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StreamKey {
    id: u32,
    slot: u32,
}

impl StreamKey {
    /// The stream identifier of RFC 9113.
    pub(crate) fn id(self) -> u32 {
        self.id
    }

    /// A small index that is unique among the connection's open streams, for use in parallel tables.
    pub fn slot(self) -> usize {
        self.slot as usize
    }

    /// The stream key packed into one integer.
    pub(crate) fn to_u64(self) -> u64 {
        u64::from(self.id) << 32 | u64::from(self.slot)
    }

    /// The inverse of [`to_u64`](Self::to_u64).
    #[cfg(test)]
    fn from_u64(number: u64) -> Self {
        Self {
            id: (number >> 32) as u32,
            slot: number as u32,
        }
    }
}

/// The state of the sending half of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendState {
    /// The response headers were not sent yet.
    Idle,
    /// The headers were sent; data may follow.
    Open,
    /// The end of the response is queued or sent; nothing may follow.
    Ended,
}

/// The end of the response, which follows the queued data.
#[derive(Debug)]
pub(crate) enum ResponseEnd {
    /// The response has not ended yet.
    None,
    /// END_STREAM on the last DATA frame.
    EndStream,
    /// A HEADERS frame with these trailers.
    Trailers(QueuedTrailers),
}

/// Trailers queued after data. They are encoded only when sent, because HPACK blocks must be sent in encoding order.
#[derive(Debug)]
pub(crate) struct QueuedTrailers(pub Vec<OwnedHeaderField>);

#[derive(Debug)]
pub(crate) struct OwnedHeaderField {
    pub name: Box<str>,
    pub value: Box<[u8]>,
    pub repeated: bool,
}

#[derive(Debug)]
pub(crate) struct Stream {
    pub id: u32,
    /// Whether the peer may still send.
    pub remote_open: bool,
    /// Whether the response lasts until the client cancels it.
    pub is_endless: bool,
    pub local: SendState,
    /// Whether the stream is in the connection's round-robin queue of streams that can send.
    pub is_ready: bool,
    /// Whether the producer of the response is waiting for an `Event::Writable`.
    pub wants_writable: bool,
    pub send: SendWindow,
    pub receive: ReceiveWindow,
    /// Bytes that must still arrive before the consumer can pass on what it has buffered.
    pub missing: u32,
    /// The size of the request's header list.
    pub header_bytes: u32,
    /// Bytes that remain of the declared content-length.
    pub content_left: Option<u64>,
    queue: VecDeque<Bytes>,
    pub queued: usize,
    pub tail: ResponseEnd,
    /// When the response last made progress, or began to wait.
    pub progressed: Duration,
}

impl Stream {
    pub(super) fn new(id: u32, send: SendWindow, receive: ReceiveWindow) -> Self {
        Self {
            id,
            remote_open: true,
            is_endless: false,
            local: SendState::Idle,
            is_ready: false,
            wants_writable: false,
            send,
            receive,
            missing: 0,
            header_bytes: 0,
            content_left: None,
            queue: VecDeque::new(),
            queued: 0,
            tail: ResponseEnd::None,
            progressed: Duration::ZERO,
        }
    }

    /// The size of the request's header list beyond `HTTP_ORDINARY_HEADER_BYTES`.
    fn excess_header_bytes(&self) -> u32 {
        self.header_bytes.saturating_sub(HTTP_ORDINARY_HEADER_BYTES as u32)
    }

    /// Whether the stream has data or the end of its response waiting to be sent.
    #[inline]
    pub(super) fn has_pending(&self) -> bool {
        self.queued > 0 || !matches!(self.tail, ResponseEnd::None)
    }

    /// Whether the scheduler could send something for the stream, ignoring the connection's window.
    pub(super) fn is_sendable(&self) -> bool {
        (self.queued > 0 && self.send.available() > 0) || (self.queued == 0 && !matches!(self.tail, ResponseEnd::None))
    }

    /// Whether a reset by the peer would waste work: the response has not started, or some of it is unsent.
    pub(super) fn has_outstanding_response(&self) -> bool {
        self.local == SendState::Idle || self.has_pending()
    }

    pub(super) fn enqueue(&mut self, data: Bytes) {
        if !data.is_empty() {
            self.queued += data.len();
            self.queue.push_back(data);
        }
    }

    /// Moves `length` queued bytes to the output: short parts are copied to `out`, and long ones go to `shared`.
    pub(super) fn dequeue(&mut self, mut length: usize, out: &mut Vec<u8>, shared: &mut ZeroCopyPayloads) {
        debug_assert!(length <= self.queued);
        self.queued -= length;
        while length > 0 {
            let Some(front) = self.queue.front_mut() else { break };
            let part = length.min(front.len());
            match part >= HTTP_SHARED_BYTES_MIN {
                true => shared.insert(out.len(), front.slice(..part)),
                false => out.extend_from_slice(&front[..part]),
            }
            length -= part;
            if part == front.len() {
                self.queue.pop_front();
            } else {
                front.advance(part);
            }
        }
        if self.queue.is_empty() {
            self.queue = VecDeque::new();
        }
    }
}

/// Keeps consecutive stream IDs next to each other in a hash table, which chooses a bucket by the low bits and compares
/// the high ones. Client streams have odd IDs, so consecutive ones leave gaps that keep probes short.
#[derive(Default)]
struct StreamIdHasher(u64);

impl Hasher for StreamIdHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u32((*byte).into()));
    }

    fn write_u32(&mut self, id: u32) {
        let mixed = u64::from(id).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        // Distant IDs get different offsets, so that regular strides rarely collide.
        let offset = u64::from(id >> 10).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        self.0 ^= (u64::from(id) + offset) | (mixed & (0xff << 56));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// All open streams.
#[derive(Debug, Default)]
pub(crate) struct OpenStreamTable {
    slots: OrderedSlab<Stream>,
    by_id: HashMap<u32, u32, BuildHasherDefault<StreamIdHasher>>,
    header_bytes: u32,
    excess_header_bytes: u32,
}

impl OpenStreamTable {
    /// The sum of `header_bytes` over the open streams.
    pub(super) fn header_bytes(&self) -> u32 {
        self.header_bytes
    }

    /// The sum of `excess_header_bytes` over the open streams.
    pub(super) fn excess_header_bytes(&self) -> u32 {
        self.excess_header_bytes
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn insert(&mut self, stream: Stream) -> StreamKey {
        let id = stream.id;
        self.header_bytes += stream.header_bytes;
        self.excess_header_bytes += stream.excess_header_bytes();
        let slot = self.slots.insert(stream) as u32;
        self.by_id.insert(id, slot);
        StreamKey { id, slot }
    }

    #[inline]
    pub(super) fn find(&self, id: u32) -> Option<StreamKey> {
        self.by_id.get(&id).map(|slot| StreamKey { id, slot: *slot })
    }

    #[inline]
    pub(super) fn get(&self, key: StreamKey) -> Option<&Stream> {
        self.slots.get(key.slot()).filter(|stream| stream.id == key.id)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, key: StreamKey) -> Option<&mut Stream> {
        self.slots.get_mut(key.slot()).filter(|stream| stream.id == key.id)
    }

    pub(super) fn remove(&mut self, key: StreamKey) -> Option<Stream> {
        self.excess_header_bytes -= self.get(key)?.excess_header_bytes();
        self.header_bytes -= self.get(key)?.header_bytes;
        self.by_id.remove(&key.id);
        let stream = self.slots.remove(key.slot());
        if self.slots.is_empty() {
            self.shrink();
        }
        stream
    }

    /// Shrinks the stream table, so that a connection that once had many streams does not keep their memory.
    fn shrink(&mut self) {
        const KEEP: usize = 64;
        if self.slots.capacity() > KEEP {
            self.slots = OrderedSlab::default();
            self.by_id = HashMap::default();
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = StreamKey> {
        self.slots.iter().map(|(slot, stream)| StreamKey {
            id: stream.id,
            slot: slot as u32,
        })
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (StreamKey, &mut Stream)> {
        self.slots.iter_mut().map(|(slot, stream)| {
            (
                StreamKey {
                    id: stream.id,
                    slot: slot as u32,
                },
                stream,
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream(id: u32) -> Stream {
        Stream::new(id, SendWindow::new(10), ReceiveWindow::new(10))
    }

    #[test]
    fn a_key_does_not_find_the_next_stream_in_its_slot() {
        let mut streams = OpenStreamTable::default();
        let first = streams.insert(stream(1));
        assert_eq!(StreamKey::from_u64(first.to_u64()), first);
        assert!(streams.remove(first).is_some());
        assert!(streams.remove(first).is_none());
        let second = streams.insert(stream(3));
        assert_eq!(first.slot(), second.slot());
        assert!(streams.get(first).is_none());
        assert_eq!(streams.find(3), Some(second));
        assert_eq!(streams.find(1), None);
    }

    #[test]
    fn a_queue_gives_its_bytes_in_order_across_chunks() {
        let mut stream = stream(1);
        for part in ["abc", "", "de", "f"] {
            stream.enqueue(Bytes::from_static(part.as_bytes()));
        }
        let long = Bytes::from(vec![b'x'; HTTP_SHARED_BYTES_MIN + 1]);
        stream.enqueue(long.clone());
        let mut out = Vec::new();
        let mut shared = ZeroCopyPayloads::default();
        stream.dequeue(1, &mut out, &mut shared);
        stream.dequeue(4, &mut out, &mut shared);
        assert_eq!((&out[..], stream.queued), (&b"abcde"[..], 1 + long.len()));
        stream.dequeue(long.len(), &mut out, &mut shared);
        stream.dequeue(1, &mut out, &mut shared);
        assert_eq!((&out[..], shared.length()), (&b"abcdefx"[..], HTTP_SHARED_BYTES_MIN));
        assert_eq!(shared.flatten(out), [b"abcdef", &long[..]].concat());
        assert!(!stream.has_pending());
    }
}
