//! Frames: the layout of records in a WAL segment, and the checksum that chains them.
//!
//! A frame is a 64-bit little-endian length field, the record, and zeros up to a multiple of 8. The field's low 56 bits
//! are the record's length; its top byte is 0x80 | padding if there is padding, else 0. A field of 0 ends the written
//! data. A record's `crc` is the CRC-32C of the data of all records so far, so each record also verifies those before
//! it. A checksum record carries the running value without changing it. etcd ignores such a record's data; ringd uses
//! it, tagged by its first byte:
//!
//! * `F 1 key[8]`: *format record*: ends the header of a segment written by ringd. `1` is the version, and `key` is a
//!   random number, little-endian.
//! * `M check[4]`: *batch marker*: starts a batch. `check` is the CRC-32C of the key, the segment number, the frame's
//!   offset (8 bytes each) and the running CRC (4 bytes). All are little-endian. So no client data can look like a
//!   marker.
//! * `V version complement`: *version record*: the rest of the segment has this version. The third byte is the bitwise
//!   complement of the second, so that corruption does not look like a later version.
//! * `P zeros`: *padding* to a multiple of 4096 bytes (`--wal-pad-batches`, and the end of a converted WAL). During
//!   recycling it has any length and any data. If the two extra bytes do not fit, a checksum record without data is the
//!   padding. A gap of 8 bytes is padded to the end of the next block.
//!
//! A version record precedes a segment's first delta entry, in a batch of its own (rule 48). It is repeated after a
//! restart. A segment of a later version fails startup, and starts no repair.
//!
//! Frames are 8-byte aligned, so a length field never spans two sectors. The running CRC continues across segments. A
//! **batch** is one group commit: a marker followed by the queued appends in order, each with its entries and then its
//! hard state.

use super::defect::FrameDefect;
use super::record::{RawRecord, RecordKind};
use ringd_disk::buffer::is_zero;
use ringd_disk::crc::{crc32c, crc32c_append};
use ringd_wire_format::varint::varint_length;

/// Size of the length field that precedes each WAL record.
pub const FRAME_HEADER: usize = 8;
/// The most a frame adds to a record's data: length field, kind, checksum, length of the data, padding.
pub(super) const FRAME_OVERHEAD_MAX: usize = FRAME_HEADER + 2 + 6 + 1 + 10 + 7;
/// Bytes of a sector, the unit that a device writes atomically.
pub(super) const SECTOR: usize = 512;

const FORMAT_TAG: u8 = b'F';
const FORMAT_VERSION: u8 = 1;
const MARK_TAG: u8 = b'M';
const PADDING_TAG: u8 = b'P';
const VERSION_TAG: u8 = b'V';
/// The newest version: that of a segment with delta entries.
pub(super) const DELTAS_VERSION: u8 = 2;
/// The maximum size of the marker record that opens a batch: kind, checksum of up to 5 bytes, 5 bytes of data.
const MARK_RECORD_MAX: u64 = 2 + 6 + 2 + 5;

/// The secret that authenticates a WAL segment's batch markers, chosen at random when the segment is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchMarkerSecret(pub u64);

impl BatchMarkerSecret {
    fn check(self, sequence: u64, offset: u64, crc: u32) -> [u8; 4] {
        let mut bytes = [0; 28];
        bytes[..8].copy_from_slice(&self.0.to_le_bytes());
        bytes[8..16].copy_from_slice(&sequence.to_le_bytes());
        bytes[16..24].copy_from_slice(&offset.to_le_bytes());
        bytes[24..].copy_from_slice(&crc.to_le_bytes());
        crc32c(&bytes).to_le_bytes()
    }
}

/// The purpose of a checksum record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChecksumRecordKind {
    /// The first record of a segment's header, or a checksum record that etcd wrote.
    Plain,
    /// The last record of the header of a segment written by ringd.
    Format(BatchMarkerSecret),
    /// The marker at the start of a batch of WAL records.
    Mark([u8; 4]),
    /// Padding to the end of a block.
    Padding,
    /// The version of the rest of the segment.
    Version(u8),
}

impl ChecksumRecordKind {
    /// Parses the data of a checksum record; `None` if the format is unknown.
    pub fn of(data: &[u8]) -> Option<ChecksumRecordKind> {
        match data {
            [] => Some(ChecksumRecordKind::Plain),
            [FORMAT_TAG, FORMAT_VERSION, key @ ..] => {
                let key = u64::from_le_bytes(key.try_into().ok()?);
                Some(ChecksumRecordKind::Format(BatchMarkerSecret(key)))
            }
            [MARK_TAG, check @ ..] => Some(ChecksumRecordKind::Mark(check.try_into().ok()?)),
            [PADDING_TAG, ..] => Some(ChecksumRecordKind::Padding),
            [VERSION_TAG, version, check] if *check == !version => Some(ChecksumRecordKind::Version(*version)),
            _ => None,
        }
    }
}

/// Writes frames into a buffer, keeping the running checksum. The buffer's owner has made it large enough.
pub(crate) struct FrameWriter<'a> {
    buffer: &'a mut [u8],
    position: usize,
    crc: u32,
}

impl<'a> FrameWriter<'a> {
    /// Continues at `position` of `buffer` with the running checksum `crc`.
    pub(super) fn new(buffer: &'a mut [u8], position: usize, crc: u32) -> FrameWriter<'a> {
        assert_eq!(position % FRAME_HEADER, 0);
        FrameWriter { buffer, position, crc }
    }

    /// The offset of the next frame.
    pub(super) fn position(&self) -> usize {
        self.position
    }

    /// The running checksum.
    pub(super) fn crc(&self) -> u32 {
        self.crc
    }

    /// Writes a WAL record whose data is the concatenation of `head` and `body`.
    pub(super) fn put(&mut self, kind: RecordKind, head: &[u8], body: &[u8]) {
        if kind != RecordKind::Checksum {
            self.crc = crc32c_append(crc32c_append(self.crc, head), body);
        }
        let padding = self.put_header(kind, head.len() + body.len());
        self.put_bytes(head);
        self.put_bytes(body);
        self.put_bytes(&[0; 7][..padding]);
        assert_eq!(self.position % FRAME_HEADER, 0);
    }

    /// Writes a frame up to its record's data. Returns the number of zeros that must follow the data.
    fn put_header(&mut self, kind: RecordKind, data_length: usize) -> usize {
        let mut record_length = 2 + 1 + varint_length(self.crc.into());
        if data_length > 0 {
            record_length += 1 + varint_length(data_length as u64) + data_length;
        }
        let padding = record_length.wrapping_neg() % 8;
        let mut field = record_length as u64;
        if padding > 0 {
            field |= (0x80 | padding as u64) << 56;
        }
        let start = self.position;
        self.put_bytes(&field.to_le_bytes());
        self.put_bytes(&[0x08, kind as u8, 0x10]);
        self.put_varint(self.crc.into());
        if data_length > 0 {
            self.put_bytes(&[0x1a]);
            self.put_varint(data_length as u64);
        }
        assert_eq!(self.position + data_length, start + FRAME_HEADER + record_length);
        padding
    }

    /// Writes the format record, which ends a segment's header and holds the key for its batch markers.
    pub(super) fn put_format(&mut self, key: BatchMarkerSecret) {
        let mut data = [FORMAT_TAG, FORMAT_VERSION, 0, 0, 0, 0, 0, 0, 0, 0];
        data[2..].copy_from_slice(&key.0.to_le_bytes());
        self.put(RecordKind::Checksum, &data, &[]);
    }

    /// Writes the record that opens a batch at `offset` of segment `sequence`.
    pub(super) fn put_mark(&mut self, key: BatchMarkerSecret, sequence: u64, offset: u64) {
        let [a, b, c, d] = key.check(sequence, offset, self.crc);
        self.put(RecordKind::Checksum, &[MARK_TAG, a, b, c, d], &[]);
    }

    /// Writes the record that raises the version of the rest of the segment.
    pub(super) fn put_version(&mut self, version: u8) {
        self.put(RecordKind::Checksum, &[VERSION_TAG, version, !version], &[]);
    }

    /// Writes a padding record with this many zeros.
    pub(super) fn put_padding(&mut self, zeros: usize) {
        self.put(RecordKind::Checksum, &[PADDING_TAG], &vec![0; zeros]);
    }

    /// Writes the start of a padding record whose data is whatever follows it, up to the frame boundary `end`.
    pub(super) fn begin_padding(&mut self, end: usize) {
        let filler = end - self.position - (FRAME_HEADER + 3 + varint_length(self.crc.into()));
        let data_length = filler - 1 - varint_length(filler as u64);
        let padding = self.put_header(RecordKind::Checksum, data_length);
        assert_eq!(self.position + data_length + padding, end);
        self.put_bytes(&[PADDING_TAG]);
    }

    /// Pads the frames to a multiple of `block` bytes. The buffer must extend one block beyond that.
    pub(super) fn pad_to(&mut self, block: usize) {
        let mut gap = self.position.wrapping_neg() % block;
        if gap == 0 {
            return;
        }
        let bare = FRAME_HEADER + 3 + varint_length(self.crc.into());
        if gap < bare {
            gap += block;
        }
        // The padding bytes follow a one-byte field tag and their length. Frame alignment covers any remainder.
        let filler = gap - bare;
        let data_length = match filler {
            0..3 => 0,
            _ => filler - 1 - varint_length(filler as u64),
        };
        let end = self.position + gap;
        if data_length == 0 {
            self.put(RecordKind::Checksum, &[], &[]);
        } else {
            self.put_padding(data_length - 1);
        }
        assert_eq!(self.position, end);
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        self.buffer[self.position..self.position + bytes.len()].copy_from_slice(bytes);
        self.position += bytes.len();
    }

    fn put_varint(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.put_bytes(&[number as u8 | 0x80]);
            number >>= 7;
        }
        self.put_bytes(&[number as u8]);
    }
}

/// The result of reading a frame.
#[derive(Debug, PartialEq, Eq)]
pub enum FrameReadResult<'a> {
    /// There are no more frames: zeros follow, or the file ends.
    End,
    /// A record, and where the next frame begins. Its checksum is not verified.
    Record { record: RawRecord<'a>, next: usize },
    /// Not a valid frame. `torn` is true if a write interrupted by power loss would explain it.
    Invalid { reason: FrameDefect, torn: bool },
}

/// The bytes that the frame at `position` claims, its length field included; `None` if that field is incomplete.
pub fn claimed_length(bytes: &[u8], position: usize) -> Option<u64> {
    let field = u64::from_le_bytes(*bytes[position..].first_chunk()?);
    Some(FRAME_HEADER as u64 + (field & !(0xff << 56)).next_multiple_of(8))
}

/// Reads the frame at `position`.
pub fn read_frame(bytes: &[u8], position: usize) -> FrameReadResult<'_> {
    let rest = &bytes[position..];
    let Some((field, rest)) = rest.split_first_chunk::<FRAME_HEADER>() else {
        if is_zero(rest) {
            return FrameReadResult::End;
        }
        return FrameReadResult::Invalid {
            reason: FrameDefect::StrayBytes(rest.len()),
            torn: false,
        };
    };
    let field = u64::from_le_bytes(*field);
    if field == 0 {
        return FrameReadResult::End;
    }
    let length = field & !(0xff << 56);
    let padding = length.wrapping_neg() % 8;
    let flag = if padding == 0 { 0 } else { 0x80 | padding };
    if field >> 56 != flag || length == 0 {
        return FrameReadResult::Invalid {
            reason: FrameDefect::LengthField(field),
            torn: false,
        };
    }
    if length + padding > rest.len() as u64 {
        return FrameReadResult::Invalid {
            reason: FrameDefect::BeyondFile(length),
            torn: false,
        };
    }
    let record = &rest[..length as usize];
    let framed = &rest[..(length + padding) as usize];
    match RawRecord::decode(record) {
        Ok(record) => FrameReadResult::Record {
            record,
            next: position + FRAME_HEADER + framed.len(),
        },
        Err(malformed) => FrameReadResult::Invalid {
            reason: FrameDefect::Malformed(malformed),
            torn: is_torn(bytes, position),
        },
    }
}

/// Whether the frame at `position` is all zeros within some sector, as if that sector was never written. The frame's
/// length field must be valid.
pub(super) fn is_torn(bytes: &[u8], position: usize) -> bool {
    let Some((field, rest)) = bytes[position..].split_first_chunk::<FRAME_HEADER>() else {
        return false;
    };
    let length = u64::from_le_bytes(*field) & !(0xff << 56);
    let length = (length.next_multiple_of(8)).min(rest.len() as u64) as usize;
    let start = position + FRAME_HEADER;
    let mut at = start;
    while at < start + length {
        let sector_end = (at / SECTOR + 1) * SECTOR;
        let end = sector_end.min(start + length);
        if is_zero(&bytes[at..end]) {
            return true;
        }
        at = end;
    }
    false
}

/// Whether the batch marker found at `offset` of segment `sequence` has the check value that `key` gives it.
pub fn is_mark(record: &RawRecord<'_>, key: BatchMarkerSecret, sequence: u64, offset: u64) -> bool {
    record.kind == RecordKind::Checksum as u64
        && ChecksumRecordKind::of(record.data)
            == Some(ChecksumRecordKind::Mark(key.check(sequence, offset, record.crc)))
}

/// The first authentic batch marker at or after `from`, even after corruption. `bytes` start at segment offset `base`.
pub fn find_mark(bytes: &[u8], base: u64, from: usize, key: BatchMarkerSecret, sequence: u64) -> Option<usize> {
    let mut at = from.next_multiple_of(FRAME_HEADER);
    while let Some(field) = bytes.get(at..at + FRAME_HEADER) {
        let mut word = [0; FRAME_HEADER];
        word.copy_from_slice(field);
        let length = u64::from_le_bytes(word) & !(0xff << 56);
        if (1..=MARK_RECORD_MAX).contains(&length)
            && let FrameReadResult::Record { record, .. } = read_frame(bytes, at)
            && is_mark(&record, key, sequence, base + at as u64)
        {
            return Some(at);
        }
        at += FRAME_HEADER;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: BatchMarkerSecret = BatchMarkerSecret(0x1122_3344_5566_7788);

    fn written(write: impl FnOnce(&mut FrameWriter<'_>)) -> (Vec<u8>, u32) {
        let mut buffer = vec![0; 1 << 16];
        let mut writer = FrameWriter::new(&mut buffer, 0, 0);
        write(&mut writer);
        let length = writer.position();
        let crc = writer.crc();
        buffer.truncate(length);
        (buffer, crc)
    }

    #[test]
    fn frame_encoding_matches_etcd() {
        let (bytes, crc) = written(|writer| writer.put(RecordKind::Entry, b"hel", b"lo"));
        assert_eq!(crc, crc32c::crc32c(b"hello"));
        assert_eq!(crc, 0x9a71_bb4c);
        let expected = [
            15, 0, 0, 0, 0, 0, 0, 0x81, 0x08, 2, 0x10, 0xcc, 0xf6, 0xc6, 0xd3, 0x09, 0x1a, 5, b'h', b'e', b'l', b'l',
            b'o', 0,
        ];
        assert_eq!(bytes, expected);
        let (bytes, crc) = written(|writer| writer.put(RecordKind::Checksum, &[], &[]));
        assert_eq!(
            (&bytes[..], crc),
            (&[4, 0, 0, 0, 0, 0, 0, 0x84, 0x08, 4, 0x10, 0, 0, 0, 0, 0][..], 0)
        );
    }

    #[test]
    fn frames_round_trip_with_a_chained_checksum() {
        for length in 0..40 {
            let data = vec![7; length];
            let (bytes, crc) = written(|writer| {
                writer.put(RecordKind::State, b"x", &[]);
                writer.put(RecordKind::Entry, &data, &data);
            });
            assert_eq!(bytes.len() % 8, 0);
            let FrameReadResult::Record { next, .. } = read_frame(&bytes, 0) else {
                panic!()
            };
            let FrameReadResult::Record { record, next } = read_frame(&bytes, next) else {
                panic!()
            };
            assert_eq!((record.kind, record.crc, record.data.len()), (2, crc, 2 * length));
            assert_eq!(read_frame(&bytes, next), FrameReadResult::End);
        }
    }

    #[test]
    fn padding_reaches_a_block_boundary_from_every_offset() {
        for crc in [0, 1 << 10, 1 << 17, 1 << 24, u32::MAX] {
            for position in (0..4096).step_by(8) {
                let mut buffer = vec![0; 3 * 4096];
                let mut writer = FrameWriter::new(&mut buffer, position, crc);
                writer.pad_to(4096);
                let end = writer.position();
                assert_eq!(end % 4096, 0);
                assert!(end <= 8192);
                if position == 0 {
                    assert_eq!(end, 0);
                    continue;
                }
                let FrameReadResult::Record { record, next } = read_frame(&buffer, position) else {
                    panic!("{position}")
                };
                assert_eq!((record.kind, record.crc, next), (4, crc, end));
                assert!(matches!(
                    ChecksumRecordKind::of(record.data),
                    Some(ChecksumRecordKind::Plain | ChecksumRecordKind::Padding)
                ));
            }
        }
    }

    #[test]
    fn mark_is_found_after_garbage_and_only_at_its_own_offset() {
        let mut buffer = vec![0xa5; 8192];
        let mut writer = FrameWriter::new(&mut buffer, 504, 77);
        writer.put_mark(KEY, 3, 504);
        assert_eq!(find_mark(&buffer, 0, 1, KEY, 3), Some(504));
        assert_eq!(find_mark(&buffer, 0, 505, KEY, 3), None);
        assert_eq!(find_mark(&buffer, 0, 0, KEY, 4), None, "mark of another segment");
        assert_eq!(
            find_mark(&buffer, 0, 0, BatchMarkerSecret(1), 3),
            None,
            "mark with another key"
        );
        let mut moved = vec![0; 8192];
        moved[..4000].copy_from_slice(&buffer[8..4008]);
        assert_eq!(find_mark(&moved, 0, 0, KEY, 3), None, "copy at another offset");
        buffer[510] ^= 1;
        assert_eq!(find_mark(&buffer, 0, 0, KEY, 3), None);
    }

    #[test]
    fn invalid_frames_report_the_reason() {
        let reason = |bytes: &[u8]| match read_frame(bytes, 0) {
            FrameReadResult::Invalid { reason, .. } => reason.to_string(),
            other => panic!("{other:?}"),
        };
        assert_eq!(reason(&[1; 3]), "3 stray bytes at the end of the file");
        assert_eq!(
            reason(&[9, 0, 0, 0, 0, 0, 0, 0x81]),
            "invalid length field 0x8100000000000009"
        );
        assert_eq!(
            reason(&[0, 0, 0, 0, 0, 0, 0, 0x80]),
            "invalid length field 0x8000000000000000"
        );
        assert_eq!(
            reason(&[8, 0, 0, 0, 0, 0, 0, 0]),
            "a record of 8 bytes extends past the end of the file"
        );
        assert_eq!(
            reason(&[8, 0, 0, 0, 0, 0, 0, 0, 8, 1, 8, 1, 8, 1, 8, 0x80]),
            "malformed record: truncated or overlong varint"
        );
        assert_eq!(read_frame(&[0; 5], 0), FrameReadResult::End);
    }
}
