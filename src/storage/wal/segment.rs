//! WAL segments: their names, their head records, and validating their contents.
//!
//! **File names** are `%016x-%016x.wal`: the segment's sequence number, counted from 0 without gaps, and the expected
//! raft index of its first entry (0 for segment 0). `0.tmp` and `1.tmp` are segments being preallocated, of which
//! startup reuses one and zeroes it again, so that a restart does not give up its disk space. With padded batches both
//! are removed. Other files are ignored.
//!
//! A segment is a file of 64 000 000 bytes, of which only the `capacity` is preallocated. A batch that does not fit
//! goes into the next segment. A segment grows only for a batch that does not fit into an empty one. The last frame is
//! always followed by zeros to the end of the file.
//!
//! The **segment header** fits in the first sector and consists of:
//!
//! 1. a checksum record with the running CRC (0 in segment 0)
//! 2. the metadata record
//! 3. in segment 0 the snapshot record (0, 0); in later segments the hard state, unless it is empty
//! 4. ringd's format record
//!
//! A segment without a format record was written by etcd. ringd never appends to such a segment; it starts a new one
//! for its first batch.

use super::defect::FrameDefect;
use super::frame::{
    BatchMarkerSecret, ChecksumRecordKind, DELTAS_VERSION, FrameReadResult, FrameWriter, claimed_length, find_mark,
    is_mark, is_torn, read_frame,
};
use super::record::{HardState, Metadata, RecordKind, Snapshot};
use ringd_disk::buffer::{ALIGNMENT, is_zero};
use ringd_disk::crc::crc32c_append;
use ringd_disk::disk::FileId;
use std::time::Duration;

/// The file name extension of WAL segments.
const EXTENSION: &str = ".wal";

/// The parts of a segment's file name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// The segment's sequence number, which counts from 0 without gaps.
    pub sequence: u64,
    /// The raft index expected of the segment's first entry when it was created; 0 for the very first.
    pub first_index: u64,
}

impl SegmentName {
    /// The segment's file name.
    pub fn file_name(self) -> String {
        format!("{:016x}-{:016x}{EXTENSION}", self.sequence, self.first_index)
    }

    /// Parses a file name; `None` if it is not a segment's.
    pub fn parse(name: &str) -> Option<SegmentName> {
        let (sequence, first_index) = name.strip_suffix(EXTENSION)?.split_once('-')?;
        let number = |digits: &str| {
            let hex = digits.len() == 16 && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            u64::from_str_radix(digits, 16).ok().filter(|_| hex)
        };
        Some(SegmentName {
            sequence: number(sequence)?,
            first_index: number(first_index)?,
        })
    }
}

/// The maximum size of a WAL segment's header records, which lie within its first sector.
pub(super) const HEAD_MAX: usize = super::frame::SECTOR;

/// Writes a segment's header records to the start of `block`: the running checksum, the metadata, the hard state (or,
/// in the first segment, the empty snapshot that etcd expects), and the format record. Returns their length and the
/// running checksum.
pub(super) fn write_head(
    block: &mut [u8],
    name: SegmentName,
    crc: u32,
    metadata: &Metadata,
    hard_state: &HardState,
    key: BatchMarkerSecret,
) -> (usize, u32) {
    let mut writer = FrameWriter::new(block, 0, crc);
    let mut data = Vec::new();
    writer.put(RecordKind::Checksum, &[], &[]);
    metadata.encode(&mut data);
    writer.put(RecordKind::Metadata, &data, &[]);
    if name.sequence == 0 {
        data.clear();
        Snapshot::default().encode(&mut data);
        writer.put(RecordKind::Snapshot, &data, &[]);
    }
    if !hard_state.is_empty() {
        data.clear();
        hard_state.encode(&mut data);
        writer.put(RecordKind::State, &data, &[]);
    }
    writer.put_format(key);
    assert!(writer.position() <= HEAD_MAX);
    (writer.position(), writer.crc())
}

/// The offset and reason of an invalid record that stopped the scan of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SegmentCorruption {
    /// The offset of the first invalid record; everything before it is valid.
    pub offset: u64,
    /// The reason why the record is invalid.
    pub reason: FrameDefect,
    /// Whether a write interrupted by power loss would explain the invalid record.
    pub torn: bool,
    /// The offset of a valid batch marker after the corruption, which proves that the corrupt bytes were acknowledged.
    pub later_mark: Option<u64>,
    /// The length of the corrupt data, from `offset` through the segment's last non-zero byte.
    pub bytes: u64,
}

/// The result of scanning a segment, apart from its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SegmentScanResult {
    /// The end offset of the valid records.
    pub end: u64,
    /// The running checksum at `end`.
    pub crc: u32,
    /// The key that authenticates the segment's batch markers; `None` if etcd wrote the segment.
    pub key: Option<BatchMarkerSecret>,
    /// The offset of the last valid batch marker.
    pub last_mark: Option<u64>,
    /// Why the valid records end; `None` if only zeros follow.
    pub corruption: Option<SegmentCorruption>,
}

/// A frame's offset, and the running checksum before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FramePosition {
    pub offset: u64,
    pub crc: u32,
}

/// Consecutive bytes of a segment.
#[derive(Clone, Copy)]
pub(crate) struct SegmentByteChunk<'a> {
    /// The file offset of `bytes`, a multiple of the sector size.
    pub base: u64,
    pub bytes: &'a [u8],
    pub file_length: u64,
}

impl SegmentByteChunk<'_> {
    /// The file offset after the last byte.
    pub(super) fn end(&self) -> u64 {
        self.base + self.bytes.len() as u64
    }

    /// Whether the frame at `position` can be validated without reading on. One that claims to extend past the end
    /// of the file is invalid whatever follows.
    fn holds_frame(&self, position: usize) -> bool {
        let end = claimed_length(self.bytes, position).map(|length| self.base + position as u64 + length);
        self.end() == self.file_length || end.is_some_and(|end| end <= self.end() || end > self.file_length)
    }
}

/// Validates a WAL segment from consecutive chunks of its bytes: first its records, then the remainder of the file.
pub(crate) struct SegmentScanner {
    sequence: u64,
    previous_crc: Option<u32>,
    /// The scan result for the valid records so far.
    scanned: SegmentScanResult,
    /// Why the record at `scanned.end` is invalid, and whether a torn write explains it.
    invalid: Option<(FrameDefect, bool)>,
    /// The offset after the last non-zero byte that follows the valid records.
    data_end: u64,
    later_mark: Option<u64>,
}

impl SegmentScanner {
    /// `previous_crc` is the running checksum at the end of the preceding segment, if that was read.
    pub(super) fn new(sequence: u64, previous_crc: Option<u32>) -> SegmentScanner {
        SegmentScanner {
            sequence,
            previous_crc,
            scanned: SegmentScanResult {
                end: 0,
                crc: previous_crc.unwrap_or(0),
                key: None,
                last_mark: None,
                corruption: None,
            },
            invalid: None,
            data_end: 0,
            later_mark: None,
        }
    }

    /// The end offset of the valid records so far.
    pub(super) fn end(&self) -> u64 {
        self.scanned.end
    }

    /// The offset of the last batch marker that the scan has found so far.
    pub(super) fn last_mark(&self) -> Option<u64> {
        self.scanned.last_mark
    }

    /// Calls `visit` with the position, kind and data of each valid record that is not a checksum. Returns true at the
    /// end of the valid records, and false if it needs more of the segment's bytes.
    pub(super) fn records<E>(
        &mut self,
        window: SegmentByteChunk<'_>,
        visit: &mut impl FnMut(FramePosition, RecordKind, &[u8]) -> Result<(), E>,
    ) -> Result<bool, E> {
        let bytes = window.bytes;
        let valid = &mut self.scanned;
        let invalid = loop {
            let offset = valid.end;
            let position = (valid.end - window.base) as usize;
            if !window.holds_frame(position) {
                return Ok(false);
            }
            let (record, next) = match read_frame(bytes, position) {
                FrameReadResult::End => return Ok(true),
                FrameReadResult::Invalid { reason, torn } => break (reason, torn),
                FrameReadResult::Record { record, next } => (record, next),
            };
            let kind = RecordKind::from_number(record.kind);
            if offset == 0 && kind != Some(RecordKind::Checksum) {
                break (FrameDefect::NoHeader, false);
            }
            if offset == 0 && self.previous_crc.is_none() {
                valid.crc = record.crc;
            }
            let crc = valid.crc;
            let running = match kind {
                Some(RecordKind::Checksum) => crc,
                _ => crc32c_append(crc, record.data),
            };
            if running != record.crc {
                let torn = offset != 0 && is_torn(bytes, position);
                let mismatch = FrameDefect::Checksum {
                    found: record.crc,
                    expected: running,
                };
                break (mismatch, torn);
            }
            match kind {
                None => break (FrameDefect::UnknownKind(record.kind), false),
                Some(RecordKind::Checksum) => match ChecksumRecordKind::of(record.data) {
                    Some(ChecksumRecordKind::Format(found)) if valid.key.is_none() => valid.key = Some(found),
                    Some(ChecksumRecordKind::Plain | ChecksumRecordKind::Padding) => {}
                    Some(ChecksumRecordKind::Version(DELTAS_VERSION)) => {}
                    Some(ChecksumRecordKind::Version(_)) => break (FrameDefect::LaterVersion, false),
                    _ if valid
                        .key
                        .is_some_and(|key| is_mark(&record, key, self.sequence, offset)) =>
                    {
                        valid.last_mark = Some(offset);
                    }
                    _ => {
                        break (FrameDefect::ForeignMarker, is_torn(bytes, position));
                    }
                },
                Some(kind) => visit(FramePosition { offset, crc }, kind, record.data)?,
            }
            valid.crc = running;
            valid.end = window.base + next as u64;
        };
        self.invalid = Some(invalid);
        Ok(true)
    }

    /// Searches the bytes after the valid records for data and batch markers. Chunks must ascend and may overlap.
    pub(super) fn remainder(&mut self, window: SegmentByteChunk<'_>) {
        let from = self.scanned.end.saturating_sub(window.base) as usize;
        let rest = &window.bytes[from..];
        if is_zero(rest) {
            return;
        }
        let zeros = rest.iter().rev().take_while(|byte| **byte == 0).count();
        self.data_end = window.end() - zeros as u64;
        if let (Some(key), None) = (self.scanned.key, self.later_mark) {
            let mark = find_mark(window.bytes, window.base, from, key, self.sequence);
            self.later_mark = mark.map(|at| window.base + at as u64);
        }
    }

    /// Returns the scan result, once the rest of the segment has been searched.
    pub(super) fn finish(self) -> SegmentScanResult {
        let offset = self.scanned.end;
        let bytes = self.data_end.saturating_sub(offset);
        let orphaned = (bytes > 0).then_some((FrameDefect::MissingStart, true));
        let corruption = self.invalid.or(orphaned).map(|(reason, torn)| SegmentCorruption {
            offset,
            reason,
            torn,
            later_mark: self.later_mark,
            bytes,
        });
        SegmentScanResult {
            corruption,
            ..self.scanned
        }
    }
}

/// Runs a [`SegmentScanner`] over a segment that is entirely in memory.
pub(super) fn scan<E>(
    bytes: &[u8],
    sequence: u64,
    previous_crc: Option<u32>,
    mut visit: impl FnMut(FramePosition, RecordKind, &[u8]) -> Result<(), E>,
) -> Result<SegmentScanResult, E> {
    let mut scanner = SegmentScanner::new(sequence, previous_crc);
    let window = SegmentByteChunk {
        base: 0,
        bytes,
        file_length: bytes.len() as u64,
    };
    scanner.records(window, &mut visit)?;
    scanner.remainder(window);
    Ok(scanner.finish())
}

/// The segment being written.
pub(crate) struct ActiveSegment {
    pub(super) file: FileId,
    pub(super) name: SegmentName,
    /// The offset of the next batch.
    pub(super) offset: u64,
    /// The contents of the segment's last, partly filled block, up to `offset`.
    pub(super) tail: Vec<u8>,
    /// The running CRC of all WAL records before `offset`.
    pub(super) crc: u32,
    /// The key for the segment's batch markers. A segment without one was written by etcd and is never appended to.
    pub(super) key: Option<BatchMarkerSecret>,
    /// Whether the segment holds any record after its header, apart from a version record.
    pub(super) used: bool,
    /// Whether this process has written the version record that must precede a delta entry.
    pub(super) allows_deltas: bool,
    /// The length that this process has given the file for a batch that exceeds a segment, or 0; and the durable one.
    pub(super) lengthened_to: u64,
    pub(super) durably_lengthened_to: u64,
    /// The end of the blocks that this process has allocated for a first batch beyond the capacity, or 0.
    pub(super) allocated_to: u64,
    /// When to try that allocation again, while the disk has no space for it.
    pub(super) allocation_retry_at: Option<Duration>,
}

impl ActiveSegment {
    /// A WAL segment whose records end at `offset`. `tail` holds the bytes of its last, partly filled block.
    pub(super) fn new(
        file: FileId,
        name: SegmentName,
        offset: u64,
        tail: Vec<u8>,
        crc: u32,
        key: Option<BatchMarkerSecret>,
    ) -> ActiveSegment {
        assert_eq!(tail.len() as u64, offset % ALIGNMENT as u64);
        assert_eq!(offset % 8, 0, "frames are multiples of 8 bytes");
        ActiveSegment {
            file,
            name,
            offset,
            tail,
            crc,
            key,
            used: true,
            allows_deltas: false,
            lengthened_to: 0,
            durably_lengthened_to: 0,
            allocated_to: 0,
            allocation_retry_at: None,
        }
    }

    /// Marks the segment as holding only its header records.
    pub(super) fn unused(self) -> ActiveSegment {
        ActiveSegment { used: false, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    const NAME: SegmentName = SegmentName {
        sequence: 2,
        first_index: 10,
    };
    const KEY: BatchMarkerSecret = BatchMarkerSecret(99);

    #[test]
    fn file_names_match_etcd() {
        let name = SegmentName {
            sequence: 0x1f,
            first_index: 0xabc,
        };
        assert_eq!(name.file_name(), "000000000000001f-0000000000000abc.wal");
        assert_eq!(SegmentName::parse(&name.file_name()), Some(name));
        let others = [
            "0.tmp",
            "000000000000001f-0000000000000abc.wal.broken",
            "000000000000001F-0000000000000abc.wal",
            "1f-abc.wal",
            "+00000000000001f-0000000000000abc.wal",
            "",
        ];
        for other in others {
            assert_eq!(SegmentName::parse(other), None, "{other}");
        }
    }

    /// A segment of two batches of one record each, and where the batches begin and the second ends.
    fn segment() -> (Vec<u8>, [usize; 3]) {
        let mut bytes = vec![0; 16384];
        let state = HardState {
            term: 1,
            vote: 1,
            commit: 9,
        };
        let (head, crc) = write_head(&mut bytes, NAME, 7, &Metadata::default(), &state, KEY);
        let mut writer = FrameWriter::new(&mut bytes, head, crc);
        writer.put_mark(KEY, 2, head as u64);
        writer.put(RecordKind::Entry, &[1; 1000], &[]);
        let second = writer.position();
        writer.put_mark(KEY, 2, second as u64);
        writer.put(RecordKind::Entry, &[2; 1000], &[]);
        let end = writer.position();
        (bytes, [head, second, end])
    }

    fn read(bytes: &[u8], previous_crc: Option<u32>) -> (Vec<RecordKind>, SegmentScanResult) {
        let mut kinds = Vec::new();
        let scanned = scan(bytes, 2, previous_crc, |_, kind, _| {
            kinds.push(kind);
            Ok::<_, Infallible>(())
        });
        (kinds, scanned.unwrap_or_else(|never| match never {}))
    }

    #[test]
    fn valid_segment_is_read_to_its_end() {
        let (bytes, [_, second, end]) = segment();
        let (kinds, scanned) = read(&bytes, Some(7));
        assert_eq!(
            kinds,
            [
                RecordKind::Metadata,
                RecordKind::State,
                RecordKind::Entry,
                RecordKind::Entry
            ]
        );
        assert_eq!(
            (scanned.end, scanned.key, scanned.last_mark, scanned.corruption),
            (end as u64, Some(KEY), Some(second as u64), None)
        );
        let (_, unchained) = read(&bytes, None);
        assert_eq!(unchained.crc, scanned.crc);
    }

    #[test]
    fn crc_that_does_not_continue_the_previous_segment_is_corruption() {
        let (bytes, _) = segment();
        let corruption = read(&bytes, Some(8)).1.corruption.unwrap();
        assert_eq!((corruption.offset, corruption.torn), (0, false));
        assert_eq!(
            corruption.reason.to_string(),
            "crc mismatch: found 0x00000007, expected 0x00000008"
        );
    }

    #[test]
    fn only_corruption_before_the_last_batch_has_a_later_mark() {
        let (mut bytes, [head, second, end]) = segment();
        bytes[second - 400] ^= 1;
        let corruption = read(&bytes, Some(7)).1.corruption.unwrap();
        assert_eq!(corruption.later_mark, Some(second as u64));
        assert!(corruption.offset > head as u64 && corruption.offset < second as u64);
        bytes[second - 400] ^= 1;
        bytes[end - 400] ^= 1;
        let corruption = read(&bytes, Some(7)).1.corruption.unwrap();
        assert_eq!((corruption.later_mark, corruption.torn), (None, false));
    }

    #[test]
    fn zeroed_sector_is_a_torn_write_at_any_offset() {
        let (whole, [head, _, end]) = segment();
        for sector in (head.next_multiple_of(512)..end).step_by(512) {
            let mut bytes = whole.clone();
            bytes[sector..sector + 512].fill(0);
            let scanned = read(&bytes, Some(7)).1;
            let corruption = scanned.corruption.unwrap();
            assert!(corruption.torn, "{sector}: {corruption:?}");
            assert!(corruption.offset < sector as u64 + 512);
            assert_eq!(corruption.offset, scanned.end);
        }
    }

    #[test]
    fn every_flipped_bit_is_noticed_or_harmless() {
        let (whole, [_, _, end]) = segment();
        let records = |bytes: &[u8]| {
            let mut records = Vec::new();
            let scanned = scan(bytes, 2, Some(7), |_, kind, data| {
                records.push((kind, data.to_vec()));
                Ok::<_, Infallible>(())
            });
            (records, scanned.unwrap_or_else(|never| match never {}).corruption)
        };
        let (valid, _) = records(&whole);
        for bit in 0..end * 8 {
            let at = bit / 8;
            // A weakness of etcd's format: no checksum covers the kind of a record.
            if at > 0 && whole[at - 1] == 0x08 && whole[at + 1] == 0x10 {
                continue;
            }
            let mut bytes = whole.clone();
            bytes[at] ^= 1 << (bit % 8);
            let (found, corruption) = records(&bytes);
            assert!(corruption.is_some() || found == valid, "bit {bit}");
        }
    }
}
