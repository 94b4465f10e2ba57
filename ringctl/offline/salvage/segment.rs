//! Reads the records of one WAL segment, and continues after corrupt ones.

use super::medium::{CORRECTION_BYTES_MAX, correct_bit};
use prost::length_delimiter_len;
use ringd_disk::buffer::{ALIGNMENT, is_zero};
use ringd_disk::crc::crc32c_append;
use ringd_storage::wal::raw::{
    BatchMarkerSecret, ChecksumRecordKind, FRAME_HEADER, FrameReadResult, RawRecord, RecordKind, claimed_length,
    find_mark, is_mark, read_frame,
};
use ringd_storage::wal::{DurableEnd, Entry, HardState, Metadata, Snapshot};

/// The bytes at the start of a frame that can precede its data: the lengths, the kind and the checksum.
const FRAME_PREFIX_BYTES: usize = 24;
/// The metadata is the second record of a segment, and starts before this offset.
const METADATA_OFFSET_MAX: usize = 32;

/// The content of a segment at some offset.
pub(crate) enum Item {
    Entry(Entry),
    /// The commit index of a hard state.
    Commit(u64),
    /// The index of a snapshot record.
    Snapshot(u64),
    Metadata(Metadata),
    /// A record that needed one bit flipped. It follows as an item of its own.
    Corrected,
    /// Bytes that may have been any records.
    Corrupt,
}

pub(crate) struct Segment {
    bytes: Vec<u8>,
    sequence: u64,
    /// The offset after the last byte that is not zero.
    pub end: usize,
    key: Option<BatchMarkerSecret>,
    /// Whether a batch marker has confirmed the key, which no checksum covers.
    pub is_key_confirmed: bool,
}

/// A place in the chain of checksums: a frame's offset, and the running checksum before it.
#[derive(Clone, Copy)]
struct Position {
    offset: usize,
    crc: u32,
}

impl Segment {
    pub(super) fn new(bytes: Vec<u8>, sequence: u64) -> Segment {
        let blocks = bytes.chunks(ALIGNMENT).rposition(|block| !is_zero(block));
        let written = &bytes[..blocks.map_or(0, |last| (last + 1) * ALIGNMENT).min(bytes.len())];
        Segment {
            end: written.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1),
            bytes,
            sequence,
            key: None,
            is_key_confirmed: false,
        }
    }

    /// Whether the file ends where records may have followed. Only etcd truncates its segments.
    pub(super) fn is_truncated(&self) -> bool {
        self.end + FRAME_HEADER > self.bytes.len() && (self.key.is_some() || self.end < ALIGNMENT)
    }

    /// The end of a WAL whose last segment this is. `None` if the segment has no key.
    pub(super) fn end_with(&self, state: HardState, last_index: u64) -> Option<DurableEnd> {
        Some(DurableEnd {
            key: self.key?,
            sequence: self.sequence,
            offset: self.end as u64,
            state,
            last_index,
        })
    }

    pub(super) fn read(&mut self, mut visit: impl FnMut(usize, Item)) {
        let crc = self.frame(0).map_or(0, |(record, _)| record.crc);
        let mut at = Position { offset: 0, crc };
        // The offset of a corrupt frame, as long as only that frame vouches for `at`.
        let mut skipped = None;
        while at.offset < self.end {
            if let Some((item, next)) = self.verify(at) {
                self.note_key(at.offset);
                item.into_iter().for_each(|item| visit(at.offset, item));
                (at, skipped) = (next, None);
            } else if skipped.is_none() && self.correct(at) {
                visit(at.offset, Item::Corrected);
            } else if skipped.is_none()
                && let Some((_, next)) = self.frame(at.offset)
            {
                visit(at.offset, Item::Corrupt);
                (at, skipped) = (next, Some(at.offset));
            } else {
                let offset = skipped.take().unwrap_or(at.offset);
                visit(offset, Item::Corrupt);
                let Some(next) = self.resume(offset + FRAME_HEADER) else {
                    return;
                };
                at = next;
            }
        }
    }

    /// The frame at `offset`, if its two lengths agree, and the position that it claims to lead to.
    fn frame(&self, offset: usize) -> Option<(RawRecord<'_>, Position)> {
        let FrameReadResult::Record { record, next } = read_frame(&self.bytes, offset) else {
            return None;
        };
        let bare = FRAME_HEADER + 3 + length_delimiter_len(record.crc as usize);
        let with_data = bare + 1 + length_delimiter_len(record.data.len()) + record.data.len();
        let is_length = |length: usize| claimed_length(&self.bytes, offset) == Some(length.next_multiple_of(8) as u64);
        let position = Position {
            offset: next,
            crc: record.crc,
        };
        (is_length(with_data) || record.data.is_empty() && is_length(bare)).then_some((record, position))
    }

    /// The record at `at`, if it continues the chain, and the position after it.
    fn verify(&self, at: Position) -> Option<(Option<Item>, Position)> {
        let (record, next) = self.frame(at.offset)?;
        let kind = RecordKind::from_number(record.kind)?;
        let covered = if kind == RecordKind::Checksum { &[] } else { record.data };
        if crc32c_append(at.crc, covered) != record.crc {
            return None;
        }
        let item = match kind {
            RecordKind::Checksum => return Some((None, next)),
            RecordKind::Metadata if at.offset > METADATA_OFFSET_MAX => return None,
            RecordKind::Metadata => Item::Metadata(Metadata::decode(record.data).ok()?),
            RecordKind::Snapshot => Item::Snapshot(Snapshot::decode(record.data).ok()?.index),
            // No checksum covers the kind, and these differ in one bit. A hard state has no data, and its term, which
            // is in the place of an entry's type, is never 0.
            RecordKind::Entry | RecordKind::State => match Entry::decode(record.data).ok()? {
                entry if entry.index > 0 && (entry.kind == 0 || !entry.data.is_empty()) => Item::Entry(entry),
                _ => Item::Commit(HardState::decode(record.data).ok()?.commit),
            },
        };
        Some((Some(item), next))
    }

    fn note_key(&mut self, offset: usize) {
        let Some((record, _)) = self.frame(offset).filter(|_| !self.is_key_confirmed) else {
            return;
        };
        match (self.key, ChecksumRecordKind::of(record.data)) {
            (Some(key), _) => self.is_key_confirmed = is_mark(&record, key, self.sequence, offset as u64),
            (None, Some(ChecksumRecordKind::Format(key))) => self.key = Some(key),
            (None, _) => {}
        }
    }

    /// Flips one bit of the frame at `at`, if that makes it valid.
    fn correct(&mut self, at: Position) -> bool {
        for bit in at.offset * 8..(at.offset + FRAME_PREFIX_BYTES).min(self.bytes.len()) * 8 {
            self.bytes[bit / 8] ^= 1 << (bit % 8);
            if self.verify(at).is_some() {
                return true;
            }
            self.bytes[bit / 8] ^= 1 << (bit % 8);
        }
        let is_short = |(record, _): &(RawRecord<'_>, _)| (1..=CORRECTION_BYTES_MAX).contains(&record.data.len());
        let Some((record, _)) = self.frame(at.offset).filter(is_short) else {
            return false;
        };
        let difference = record.crc ^ crc32c_append(at.crc, record.data);
        let start = record.data.as_ptr().addr() - self.bytes.as_ptr().addr();
        let data = start..start + record.data.len();
        correct_bit(&mut self.bytes[data], difference) && self.verify(at).is_some()
    }

    /// The first position from `offset` on that is not inside a value, where a client may have stored frames.
    fn resume(&self, mut offset: usize) -> Option<Position> {
        let written = &self.bytes[..self.end.next_multiple_of(ALIGNMENT).min(self.bytes.len())];
        let mark = (self.key).and_then(|key| find_mark(written, 0, offset, key, self.sequence));
        if mark.is_some() || self.is_key_confirmed {
            let (_, next) = self.frame(mark?)?;
            return Some(next);
        }
        // The key is lost, or etcd wrote the segment. A chain inside a value ends with it, and a real one goes on.
        while offset < self.end {
            let Some((_, start)) = self.frame(offset) else {
                offset += FRAME_HEADER;
                continue;
            };
            let mut at = start;
            while let Some((_, next)) = self.verify(at) {
                at = next;
            }
            if at.offset == start.offset {
                offset += FRAME_HEADER;
            } else if at.offset < self.end {
                offset = at.offset;
            } else {
                return Some(start);
            }
        }
        None
    }
}
