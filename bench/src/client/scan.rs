//! An incremental reader of gRPC responses. It extracts revisions, keys and value lengths from DATA payloads as they
//! arrive and skips values without copying them, so a client's cost per byte is only the socket read.

use super::response::{Detail, Event, KeyValueMetadata, ListedKey, RpcMethod, ScannedResponse, key_hash};
use super::wire::PREFIX_LENGTH;
use ringd_wire_format::protobuf::{Head, Value, take_field, take_head};
use ringd_wire_format::varint::VARINT_BYTES;
use std::io;
use std::mem::take;

/// The type of a protobuf message. Field numbers are from etcd's `rpc.proto` and `kv.proto`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Any response, of which only the header and the numbers that follow it are read.
    Brief,
    RangeStream,
    Txn,
    ResponseOp,
    Range,
    Watch,
    Header,
    /// A `KeyValue` in a range.
    Row,
    Event,
    EventRow,
}

#[derive(Default)]
pub struct ProtobufScanner {
    pub response: ScannedResponse,
    method: RpcMethod,
    detail: Detail,
    /// Bytes of the stream consumed so far, and the position up to which further ones do not matter.
    position: usize,
    skip_to: usize,
    /// The messages that have arrived in part, outermost first, with the positions of their ends.
    open: Vec<(Kind, usize)>,
    /// The start of a field or gRPC prefix, of which too little has arrived to read it.
    partial: Vec<u8>,
    /// The watch event being read.
    event: Event,
    /// Whether the current watch message has events, or reports a creation or cancellation.
    has_content: bool,
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "malformed protobuf in a response")
}

impl ProtobufScanner {
    /// Prepares the scanner for another call, keeping its buffers.
    #[inline]
    pub fn reset(&mut self, method: RpcMethod, detail: Detail) {
        self.method = method;
        self.detail = detail;
        self.skip_to = 0;
        self.open.clear();
        self.partial.clear();
        self.response.clear();
    }

    /// Whether the scanner is between messages and holds no events.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.open.is_empty() && self.partial.is_empty() && self.response.events.is_empty()
    }

    /// Consumes the next bytes of the stream, which may be split anywhere.
    #[inline]
    pub fn feed(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        self.response.bytes += bytes.len() as u64;
        if self.detail == Detail::Copies {
            self.copy(bytes);
            return Ok(());
        }
        // Byte by byte, so that a step takes either all of `partial` or nothing.
        while !self.partial.is_empty()
            && let Some(byte) = bytes.split_off_first()
        {
            let mut partial = take(&mut self.partial);
            partial.push(*byte);
            partial.drain(..self.step(&partial).ok_or_else(malformed)?);
            self.partial = partial;
        }
        while !bytes.is_empty() {
            match self.step(bytes).ok_or_else(malformed)? {
                0 => self.partial.extend_from_slice(take(&mut bytes)),
                taken => bytes = &bytes[taken..],
            }
        }
        Ok(())
    }

    fn copy(&mut self, bytes: &[u8]) {
        self.partial.extend_from_slice(bytes);
        let mut rest = &self.partial[..];
        while let Some(([_, length @ ..], content)) = rest.split_first_chunk::<PREFIX_LENGTH>()
            && let Some((message, after)) = content.split_at_checked(u32::from_be_bytes(*length) as usize)
        {
            self.response.copies.push(message.to_vec());
            self.response.messages += 1;
            rest = after;
        }
        self.partial.drain(..self.partial.len() - rest.len());
    }

    /// Consumes a message, a field or the start of either. Returns the number of bytes, which is 0 if more are needed;
    /// `None` if they are malformed.
    #[inline]
    fn step(&mut self, bytes: &[u8]) -> Option<usize> {
        let taken = match (self.open.last(), bytes.split_first_chunk::<PREFIX_LENGTH>()) {
            (Some(_), _) if self.skip_to > self.position => bytes.len().min(self.skip_to - self.position),
            (Some(&(parent, end)), _) => self.step_field(parent, end - self.position, bytes)?,
            // The first byte is the compression flag.
            (None, Some(([0, length @ ..], content))) => self.enter(
                self.root(),
                PREFIX_LENGTH,
                u32::from_be_bytes(*length) as usize,
                content,
            )?,
            (None, Some(_)) => return None,
            (None, None) => return Some(0),
        };
        self.position += taken;
        while let Some((kind, _)) = self.open.pop_if(|(_, end)| *end == self.position) {
            self.end(kind);
        }
        self.response.messages += u64::from(self.open.is_empty());
        Some(taken)
    }

    /// A step within a message of which `left` bytes are unread.
    fn step_field(&mut self, parent: Kind, left: usize, bytes: &[u8]) -> Option<usize> {
        let available = bytes.len().min(left);
        let mut content = &bytes[..available];
        let Ok((field, head)) = take_head(&mut content) else {
            // No response has a tag of more than two bytes.
            return (available < left.min(2 + VARINT_BYTES)).then_some(0);
        };
        let head_bytes = available - content.len();
        let length = match head {
            Head::Number(number) => {
                self.set_number(parent, field, number);
                return Some(head_bytes);
            }
            Head::Bytes(length) if length <= left - head_bytes => length,
            _ => return None,
        };
        if let Some(child) = self.child(parent, field) {
            return self.enter(child, head_bytes, length, content);
        }
        let needed = match (parent, field) {
            (Kind::Row | Kind::EventRow, 1) => length,
            _ => 0,
        };
        let Some(start) = content.get(..needed) else {
            return Some(0);
        };
        self.set_bytes(parent, field, start, length);
        let skipped = if parent == Kind::Brief {
            left
        } else {
            head_bytes + length
        };
        self.skip_to = self.position + skipped;
        Some(head_bytes + needed)
    }

    /// A step into a message of `length` bytes, which starts `content` and follows `head_bytes` bytes.
    #[inline]
    fn enter(&mut self, kind: Kind, head_bytes: usize, length: usize, content: &[u8]) -> Option<usize> {
        if let Some(whole) = content.get(..length) {
            return self.read(kind, whole).map(|()| head_bytes + length);
        }
        self.begin(kind);
        self.open.push((kind, self.position + head_bytes + length));
        Some(head_bytes)
    }

    /// The fast path, for a message that is not split. Each frequent kind gets a loop that is compiled for it.
    #[inline(never)]
    fn read(&mut self, kind: Kind, fields: &[u8]) -> Option<()> {
        match kind {
            Kind::Brief => self.read_as(Kind::Brief, fields),
            Kind::Header => self.read_as(Kind::Header, fields),
            Kind::Row => self.read_as(Kind::Row, fields),
            Kind::Watch => self.read_as(Kind::Watch, fields),
            Kind::Event => self.read_as(Kind::Event, fields),
            Kind::EventRow => self.read_as(Kind::EventRow, fields),
            _ => self.read_as(kind, fields),
        }
    }

    #[inline(always)]
    fn read_as(&mut self, kind: Kind, mut fields: &[u8]) -> Option<()> {
        self.begin(kind);
        while !fields.is_empty() {
            match take_field(&mut fields)? {
                (field, Value::Number(number)) => self.set_number(kind, field, number),
                (field, Value::Bytes(bytes)) if let Some(child) = self.child(kind, field) => self.read(child, bytes)?,
                (field, Value::Bytes(bytes)) if kind != Kind::Brief => self.set_bytes(kind, field, bytes, bytes.len()),
                _ => break,
            }
        }
        self.end(kind);
        Some(())
    }

    fn root(&self) -> Kind {
        match self.method {
            RpcMethod::RangeStream => Kind::RangeStream,
            _ if self.detail == Detail::Brief => Kind::Brief,
            RpcMethod::Txn => Kind::Txn,
            RpcMethod::Range | RpcMethod::ListKeys => Kind::Range,
            RpcMethod::Watch => Kind::Watch,
            _ => Kind::Brief,
        }
    }

    /// The kind of a nested message that is to be read.
    #[inline(always)]
    fn child(&self, parent: Kind, field: u64) -> Option<Kind> {
        Some(match (parent, field) {
            (Kind::Brief | Kind::Txn, 1) => Kind::Header,
            (Kind::Range, 1) if self.method != RpcMethod::Txn => Kind::Header,
            (Kind::Watch, 1) if self.detail == Detail::Full => Kind::Header,
            (Kind::RangeStream, 1) => Kind::Brief,
            (Kind::Txn, 3) => Kind::ResponseOp,
            (Kind::ResponseOp, 1) => Kind::Range,
            (Kind::Range, 2) => Kind::Row,
            (Kind::Watch, 11) => Kind::Event,
            (Kind::Event, 2) => Kind::EventRow,
            _ => return None,
        })
    }

    #[inline(always)]
    fn begin(&mut self, kind: Kind) {
        match kind {
            Kind::Row => {
                self.response.row = KeyValueMetadata::default();
                self.response.key.clear();
                self.response.rows += 1;
            }
            Kind::Watch => {
                self.event = Event::default();
                self.has_content = false;
            }
            _ => {}
        }
    }

    #[inline(always)]
    fn end(&mut self, kind: Kind) {
        let response = &mut self.response;
        match kind {
            Kind::Row if self.method == RpcMethod::ListKeys => response.listed.push(ListedKey {
                key_hash: key_hash(&response.key),
                suffix: response.key.last_chunk().copied().unwrap_or_default(),
                row: response.row,
            }),
            Kind::Event => {
                response.events.push(std::mem::take(&mut self.event));
                self.has_content = true;
            }
            Kind::Watch if !self.has_content => response.progress = response.revision,
            _ => {}
        }
    }

    /// Records a field of `length` bytes. `start` has all of a key.
    #[inline(always)]
    fn set_bytes(&mut self, parent: Kind, field: u64, start: &[u8], length: usize) {
        let Self { response, event, .. } = self;
        match (parent, field) {
            (Kind::Row, 1) => response.key.extend_from_slice(start),
            (Kind::Row, 5) => {
                response.row.value_bytes = length as u32;
                response.value_bytes += length as u64;
            }
            (Kind::EventRow, 1) if self.detail == Detail::Full => event.key_hash = key_hash(start),
            (Kind::EventRow, 5) => {
                event.row.value_bytes = length as u32;
            }
            _ => {}
        }
    }

    #[inline(always)]
    fn set_number(&mut self, parent: Kind, field: u64, number: u64) {
        let Self { response, event, .. } = self;
        self.has_content |= matches!((parent, field), (Kind::Watch, 3 | 4));
        match (parent, field) {
            (Kind::Header, 3) => response.revision = number as i64,
            (Kind::Brief | Kind::Txn, 2) if self.method == RpcMethod::Txn => response.succeeded = number != 0,
            (Kind::Brief, 2) => response.lease = number as i64,
            (Kind::Brief | Kind::Watch, 3) => response.alive += usize::from(number as i64 > 0),
            (Kind::Range, 3) => response.more = number != 0,
            (Kind::Range, 4) => response.count = number,
            (Kind::Watch, 4) => response.cancelled = number != 0,
            (Kind::Event, 1) => event.deleted = number != 0,
            (Kind::Row, 3) => response.row.mod_revision = number as i64,
            (Kind::Row, 4) => response.row.version = number,
            (Kind::EventRow, 3) => event.row.mod_revision = number as i64,
            (Kind::EventRow, 4) => event.row.version = number,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use ringd_proto::etcdserverpb::{self as pb, RangeResponse, ResponseHeader, WatchResponse};
    use ringd_proto::mvccpb::{self, KeyValue};

    fn framed(message: &impl Message) -> Vec<u8> {
        let mut bytes = Vec::new();
        super::super::wire::write_message(&mut bytes, |out| message.encode(out).unwrap());
        bytes
    }

    /// Scans a stream, which must give the same result however it is split.
    fn scan(method: RpcMethod, detail: Detail, bytes: &[u8]) -> Option<ScannedResponse> {
        let mut scanner = ProtobufScanner::default();
        let mut in_pieces = |size| {
            scanner.reset(method, detail);
            bytes.chunks(size).try_for_each(|part| scanner.feed(part)).ok()?;
            Some(scanner.response.clone())
        };
        let whole = in_pieces(bytes.len());
        (1..bytes.len()).for_each(|size| assert_eq!(in_pieces(size), whole, "in pieces of {size}"));
        whole
    }

    fn header(revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: u64::MAX,
            revision,
            ..Default::default()
        })
    }

    fn pair(key: &'static str, mod_revision: i64, value_bytes: u32) -> (KeyValue, KeyValueMetadata) {
        let key_value = KeyValue {
            key: key.into(),
            mod_revision,
            version: 2,
            value: vec![0xff; value_bytes as usize].into(),
            ..Default::default()
        };
        let row = KeyValueMetadata {
            mod_revision,
            version: 2,
            value_bytes,
        };
        (key_value, row)
    }

    #[test]
    fn copies_are_whole_messages() {
        let response = scan(
            RpcMethod::Watch,
            Detail::Copies,
            b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x02c",
        )
        .unwrap();
        assert_eq!(response.copies, [&b"ab"[..], b""]);
    }

    #[test]
    fn events_are_found_however_the_stream_is_split() {
        let (new, row) = pair("a", 300, 200);
        let (old, _) = pair("a", 7, 130);
        let event = |prev_kv| mvccpb::Event {
            kv: Some(new.clone()),
            prev_kv,
            ..Default::default()
        };
        let mut bytes = framed(&WatchResponse {
            watch_id: 300,
            created: true,
            events: vec![event(Some(old)), event(None)],
            ..Default::default()
        });
        bytes.extend(framed(&WatchResponse::default()));
        bytes.extend(framed(&WatchResponse {
            canceled: true,
            ..Default::default()
        }));
        let expected = [Event {
            key_hash: key_hash(b"a"),
            row,
            deleted: false,
        }; 2];
        let found = scan(RpcMethod::Watch, Detail::Full, &bytes).unwrap();
        assert_eq!(found.events, expected);
        assert_eq!((found.messages, found.alive, found.cancelled), (3, 1, true));
        let first = scan(RpcMethod::Watch, Detail::Revisions, &bytes).unwrap().events[0];
        assert_eq!(first.row, row);
    }

    #[test]
    fn only_empty_watch_messages_are_progress_notifications() {
        let mut scanner = ProtobufScanner::default();
        scanner.reset(RpcMethod::Watch, Detail::Full);
        let deletion = mvccpb::Event {
            r#type: 1,
            kv: Some(pair("a", 6, 0).0),
            ..Default::default()
        };
        for (revision, created, events, progress) in [
            (4, true, vec![], 0),
            (5, false, vec![], 5),
            (9, false, vec![deletion], 5),
        ] {
            let message = WatchResponse {
                header: header(revision),
                created,
                events,
                ..Default::default()
            };
            scanner.feed(&framed(&message)).unwrap();
            assert_eq!(scanner.response.progress, progress);
        }
        assert!(scanner.response.events[0].deleted);
    }

    #[test]
    fn page_yields_totals_and_last_key() {
        let page = RangeResponse {
            header: header(9),
            kvs: vec![pair("first", 3, 10).0, pair("last", 4, 20).0],
            more: true,
            count: 5,
        };
        let found = scan(RpcMethod::Range, Detail::Full, &framed(&page)).unwrap();
        assert_eq!((found.revision, found.rows, found.value_bytes), (9, 2, 30));
        assert_eq!(
            (&found.key[..], found.more, found.row.mod_revision),
            (&b"last"[..], true, 4)
        );
        let range_response = Some(page);
        let chunks = framed(&pb::RangeStreamResponse { range_response }).repeat(2);
        let found = scan(RpcMethod::RangeStream, Detail::Brief, &chunks).unwrap();
        assert_eq!((found.revision, found.messages, found.row.mod_revision), (9, 2, 0));
    }

    #[test]
    fn brief_responses_yield_revision_and_outcome() {
        for succeeded in [true, false] {
            let txn = pb::TxnResponse {
                header: header(123_456),
                succeeded,
                responses: vec![pb::ResponseOp::default()],
            };
            let found = scan(RpcMethod::Txn, Detail::Brief, &framed(&txn)).unwrap();
            assert_eq!((found.revision, found.succeeded), (123_456, succeeded));
        }
        let renewal = framed(&pb::LeaseKeepAliveResponse {
            header: header(3),
            id: 99,
            ttl: 3600,
        });
        for (missing, expected) in [(0, (3, 99, 1, 1)), (1, (3, 99, 0, 0))] {
            let found = scan(
                RpcMethod::LeaseKeepAlive,
                Detail::Brief,
                &renewal[..renewal.len() - missing],
            )
            .unwrap();
            assert_eq!((found.revision, found.lease, found.alive, found.messages), expected);
        }
    }

    #[test]
    fn malformed_responses_are_errors() {
        let overlong = [&[0, 0, 0, 0, 20, 8][..], &[0xff; 12]].concat();
        for bytes in [
            &[1, 0, 0, 0, 0][..],
            &[0, 0, 0, 0, 2, 0x12, 9],
            &[0, 0, 0, 0, 1, 8, 1],
            &overlong,
        ] {
            assert_eq!(scan(RpcMethod::Range, Detail::Full, bytes), None, "{bytes:?}");
        }
    }
}
