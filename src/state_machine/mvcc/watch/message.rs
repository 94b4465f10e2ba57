//! A custom encoder for `etcdserverpb.WatchResponse`: a small head per watch, followed by events that are encoded once.
//!
//! Field numbers from etcd's `rpc.proto`: WatchResponse {header 1, watch_id 2, created 3, canceled 4, compact_revision
//! 5, cancel_reason 6, fragment 7, events 11}; `mvccpb.Event` {type 1, kv 2, prev_kv 3}. Zero values are left out, as
//! Go's protobuf does.

use crate::limits::WATCH_SHARED_BYTES_MIN;
use bytes::{BufMut, Bytes, BytesMut};
use ringd_proto::etcdserverpb::ResponseHeader;
use ringd_proto::wire::EncodedResponseHeader;
use ringd_wire_format::varint::{put_varint, varint_length};
use std::ops::Range;

/// A watch response that references a shared event buffer keeps at most this many times its own length alive.
const WATCH_SHARED_FACTOR: usize = 8;

const EVENTS_TAG: u8 = 11 << 3 | 2;
const EVENT_TYPE_TAG: u8 = 1 << 3;
const EVENT_KV_TAG: u8 = 2 << 3 | 2;
const EVENT_PREVIOUS_TAG: u8 = 3 << 3 | 2;
/// `Event.EventType.DELETE`; PUT is 0.
const DELETE: u8 = 1;

/// A field number that `WatchResponse` does not use, so clients skip it.
const PADDING_TAG: u8 = 15 << 3 | 2;
/// The longest padding field whose length takes one byte, and the shortest one.
const PADDING_FIELD_MAX: usize = 129;
const PADDING_FIELD_MIN: usize = 2;

/// The id of no watch. Clients drop such a response, as they do one for a watch that they have just canceled. Its field
/// takes 9 bytes, which leaves room for padding in place of even the shortest event.
pub const DISCARDED_WATCH_ID: i64 = 1 << 55;

/// Appends a second `watch_id`, which overrides the first, so that clients drop the response.
pub(super) fn put_discarded_watch_id(out: &mut Vec<u8>) {
    put_integer(out, 0x10, DISCARDED_WATCH_ID as u64);
}

/// Appends about `part_bytes` of the `left` bytes of padding that complete a message. `left` must not be 1.
pub(super) fn put_padding(out: &mut Vec<u8>, mut left: usize, part_bytes: usize) {
    while left >= PADDING_FIELD_MIN && out.len() < part_bytes {
        let length = match left {
            ..=PADDING_FIELD_MAX => left,
            _ => PADDING_FIELD_MAX.min(left - PADDING_FIELD_MIN),
        };
        out.put_slice(&[PADDING_TAG, (length - PADDING_FIELD_MIN) as u8]);
        out.put_bytes(0, length - PADDING_FIELD_MIN);
        left -= length;
    }
}

/// The fields of a response that precede its events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WatchResponsePrefix<'a> {
    pub cluster_id: u64,
    pub member_id: u64,
    pub revision: i64,
    pub raft_term: u64,
    pub watch_id: i64,
    pub created: bool,
    pub canceled: bool,
    pub compact_revision: i64,
    pub cancel_reason: &'a str,
    pub fragment: bool,
}

impl WatchResponsePrefix<'_> {
    /// Appends the protobuf encoding of these fields to `out`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_slice(&EncodedResponseHeader::new(&ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision: self.revision,
            raft_term: self.raft_term,
        }));
        put_integer(out, 0x10, self.watch_id as u64);
        put_integer(out, 0x18, u64::from(self.created));
        put_integer(out, 0x20, u64::from(self.canceled));
        put_integer(out, 0x28, self.compact_revision as u64);
        if !self.cancel_reason.is_empty() {
            out.put_u8(0x32);
            put_varint(out, self.cancel_reason.len() as u64);
            out.put_slice(self.cancel_reason.as_bytes());
        }
        put_integer(out, 0x38, u64::from(self.fragment));
    }
}

fn put_integer(out: &mut Vec<u8>, tag: u8, value: u64) {
    if value != 0 {
        out.put_u8(tag);
        put_varint(out, value);
    }
}

/// Bytes of an `Event` whose `kv` and `prev_kv` have these lengths.
fn body_length(tombstone: bool, kv: usize, previous: Option<usize>) -> usize {
    let kind = if tombstone { 2 } else { 0 };
    kind + field_length(kv) + previous.map_or(0, field_length)
}

fn field_length(length: usize) -> usize {
    1 + varint_length(length as u64) + length
}

/// Bytes that [`put_event`] appends for records of these lengths.
pub(super) fn event_length(tombstone: bool, kv: usize, previous: Option<usize>) -> usize {
    field_length(body_length(tombstone, kv, previous))
}

/// Appends the start of an element of `WatchResponse.events`, up to the bytes of its `kv`, and reserves the rest.
pub(super) fn put_event_head(out: &mut BytesMut, tombstone: bool, kv: usize, previous: Option<usize>) {
    let length = body_length(tombstone, kv, previous);
    out.reserve(length + 8);
    out.put_u8(EVENTS_TAG);
    put_varint(out, length as u64);
    if tombstone {
        out.put_slice(&[EVENT_TYPE_TAG, DELETE]);
    }
    out.put_u8(EVENT_KV_TAG);
    put_varint(out, kv as u64);
}

/// Appends the tag and length that precede a `prev_kv` of `length` bytes.
pub(super) fn put_previous_head(out: &mut BytesMut, length: usize) {
    out.put_u8(EVENT_PREVIOUS_TAG);
    put_varint(out, length as u64);
}

/// Appends an event as an element of `WatchResponse.events`. Returns the range of its `kv`.
pub(super) fn put_event(out: &mut BytesMut, tombstone: bool, kv: &[u8], previous: Option<&[u8]>) -> Range<usize> {
    put_event_head(out, tombstone, kv.len(), previous.map(<[u8]>::len));
    let start = out.len();
    out.put_slice(kv);
    if let Some(previous) = previous {
        put_previous_head(out, previous.len());
        out.put_slice(previous);
    }
    start..start + kv.len()
}

/// One encoded `WatchResponse`. Its events are in a buffer that other messages share.
pub struct Message<'a> {
    pub(super) head: &'a [u8],
    pub(super) batch: &'a Bytes,
    pub(super) events: &'a [Range<usize>],
}

impl Message<'_> {
    /// The length of the encoded message, in bytes.
    pub fn length(&self) -> usize {
        self.head.len() + self.events_length()
    }

    fn events_length(&self) -> usize {
        self.events.iter().map(|event| event.len()).sum()
    }

    /// Appends a copy of the encoded message to `out`.
    pub fn copy_to(&self, out: &mut impl BufMut) {
        out.put_slice(self.head);
        for event in self.events {
            out.put_slice(&self.batch[event.clone()]);
        }
    }

    /// The message's head, and the buffer and range of its events, if they are contiguous and worth sharing.
    pub fn shared_events(&self) -> Option<(&[u8], &Bytes, Range<usize>)> {
        let events = self.events.first()?.start..self.events.last()?.end;
        let is_contiguous = || self.events.windows(2).all(|pair| pair[0].end == pair[1].start);
        (events.len() >= WATCH_SHARED_BYTES_MIN && is_contiguous()).then_some((self.head, self.batch, events))
    }

    /// The encoding as consecutive parts. Large events are shared instead of copied, unless that would keep far more
    /// memory alive than is sent.
    pub fn to_parts(&self) -> Vec<Bytes> {
        let length = self.events_length();
        if length < WATCH_SHARED_BYTES_MIN || length * WATCH_SHARED_FACTOR < self.batch.len() {
            let mut copy = Vec::with_capacity(self.length());
            self.copy_to(&mut copy);
            return vec![copy.into()];
        }
        let mut parts = vec![Bytes::copy_from_slice(self.head)];
        let mut rest = self.events;
        while let Some(first) = rest.first() {
            let mut part = first.clone();
            // Merge adjacent events into one part.
            let joined = rest.iter().skip(1).take_while(|event| {
                let adjacent = event.start == part.end;
                part.end = if adjacent { event.end } else { part.end };
                adjacent
            });
            let count = 1 + joined.count();
            parts.push(self.batch.slice(part));
            rest = &rest[count..];
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::record::KeyValueView;
    use prost::Message as _;
    use ringd_proto::{etcdserverpb, mvccpb};

    fn key_value(key: &[u8], value: &[u8], version: i64) -> (mvccpb::KeyValue, Vec<u8>) {
        let view = KeyValueView {
            key,
            create_revision: 2,
            mod_revision: 300,
            version,
            value,
            lease: 5,
        };
        let mut bytes = Vec::new();
        view.encode(&mut bytes);
        (mvccpb::KeyValue::decode(&bytes[..]).unwrap(), bytes)
    }

    #[test]
    fn encoding_matches_prost() {
        let (put, put_bytes) = key_value(b"k", &[7; 300], 2);
        let (previous, previous_bytes) = key_value(b"k", b"old", 1);
        let mut batch = BytesMut::new();
        let mut events = Vec::new();
        for (tombstone, previous) in [(false, None), (true, Some(&previous_bytes[..]))] {
            let start = batch.len();
            let kv = put_event(&mut batch, tombstone, &put_bytes, previous);
            assert_eq!(batch[kv], put_bytes);
            events.push(start..batch.len());
        }
        for (head, reason) in [(WatchResponsePrefix::default(), ""), (full_head(), "because")] {
            let mut bytes = Vec::new();
            head.encode(&mut bytes);
            let batch = batch.clone().freeze();
            let message = Message {
                head: &bytes,
                batch: &batch,
                events: &events,
            };
            let mut encoded = Vec::new();
            message.copy_to(&mut encoded);
            assert_eq!(encoded.len(), message.length());
            assert_eq!(message.to_parts().concat(), encoded);
            let decoded = etcdserverpb::WatchResponse::decode(&encoded[..]).unwrap();
            assert_eq!(decoded.encode_to_vec(), encoded);
            let header = decoded.header.as_ref().unwrap();
            assert_eq!((header.revision, header.raft_term), (head.revision, head.raft_term));
            assert_eq!((decoded.watch_id, &decoded.cancel_reason[..]), (head.watch_id, reason));
            assert_eq!((decoded.created, decoded.fragment), (head.created, head.fragment));
            assert_eq!(decoded.events[0].kv.as_ref(), Some(&put));
            assert_eq!(decoded.events[1].prev_kv.as_ref(), Some(&previous));
            assert_eq!((decoded.events[0].r#type, decoded.events[1].r#type), (0, 1));
        }
    }

    fn full_head() -> WatchResponsePrefix<'static> {
        WatchResponsePrefix {
            cluster_id: u64::MAX,
            member_id: 7,
            revision: 1 << 40,
            raft_term: 3,
            watch_id: -1,
            created: true,
            canceled: true,
            compact_revision: 9,
            cancel_reason: "because",
            fragment: true,
        }
    }

    #[test]
    fn shares_large_events_and_copies_small_ones() {
        let batch = Bytes::from(vec![1; 100_000]);
        let parts = |events: &[(usize, usize)]| {
            let events: Vec<_> = events.iter().map(|(start, end)| *start..*end).collect();
            let message = Message {
                head: b"head",
                batch: &batch,
                events: &events,
            };
            let parts = message.to_parts();
            assert_eq!(parts.iter().map(Bytes::len).sum::<usize>(), message.length());
            parts.len()
        };
        assert_eq!(parts(&[]), 1);
        assert_eq!(parts(&[(0, 4000)]), 1);
        assert_eq!(parts(&[(0, 5000)]), 1, "sharing would keep twenty times as much alive");
        assert_eq!(parts(&[(0, 10_000), (10_000, 20_000), (30_000, 50_000)]), 3);
    }
}
