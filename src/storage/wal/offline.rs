//! Reads and writes whole segments as byte streams, for converting a stopped member's directory.
//!
//! Unlike recovery, reading repairs nothing and leaves the meaning of the records to the caller.

use super::defect::RecordDefect;
use super::frame::{BatchMarkerSecret, FRAME_OVERHEAD_MAX, FrameWriter, claimed_length};
use super::record::{Entry, HardState, Metadata, RecordKind, Snapshot};
use super::recovery::{WalRecordPayload, decode_payload};
use super::segment::{HEAD_MAX, SegmentByteChunk, SegmentName, SegmentScanner, scan, write_head};
use crate::limits::{WAL_PIECE_BYTES, WAL_READ_BYTES, WAL_SEGMENT_READ_BYTES_MAX};
use ringd_disk::buffer::ALIGNMENT;
use std::convert::Infallible;
use std::fmt::Display;
use std::io::{self, Read, Write};

/// Why a segment cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SegmentError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the WAL segment is corrupt at offset {offset}: {reason}")]
    Corrupt { offset: u64, reason: String },
}

/// The end of a segment's valid records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentEnd {
    pub offset: u64,
    /// The running checksum at `offset`.
    pub crc: u32,
    /// The length of the torn write after the valid records, or 0.
    pub torn_bytes: u64,
}

/// Whether the segment that starts with the block `head` was created by ringd, and not by etcd.
pub fn is_created_by_ringd(name: SegmentName, head: &[u8]) -> bool {
    let Ok(scanned) = scan(head, name.sequence, None, |_, _, _| Ok::<_, Infallible>(()));
    scanned.key.is_some()
}

/// Reads one WAL segment sequentially, holding only a part of it in memory.
pub struct SegmentReader<R> {
    file: R,
    length: u64,
    /// The file offset of `bytes`, a multiple of 4096.
    base: u64,
    bytes: Vec<u8>,
}

impl<R: Read> SegmentReader<R> {
    /// A reader at the start of a file of `length` bytes.
    pub fn new(file: R, length: u64) -> SegmentReader<R> {
        SegmentReader {
            file,
            length,
            base: 0,
            bytes: Vec::new(),
        }
    }

    /// Calls `visit` for each record. `previous_crc` is the running checksum at the end of the preceding segment, if
    /// that was read. Only the last segment may end with a torn write.
    pub fn read<E: Display>(
        mut self,
        name: SegmentName,
        previous_crc: Option<u32>,
        is_last: bool,
        mut visit: impl FnMut(WalRecordPayload) -> Result<(), E>,
    ) -> Result<SegmentEnd, SegmentError> {
        let corrupt = |offset, reason| SegmentError::Corrupt { offset, reason };
        if self.length > WAL_SEGMENT_READ_BYTES_MAX {
            return Err(corrupt(0, format!("a segment cannot have {} bytes", self.length)));
        }
        let mut scanner = SegmentScanner::new(name.sequence, previous_crc);
        while !scanner.records(self.window(), &mut |place, kind, data| {
            let payload = decode_payload(kind, data).map_err(|malformed| RecordDefect::Malformed(kind, malformed));
            let payload = payload.map_err(|defect| corrupt(place.offset, defect.to_string()))?;
            visit(payload).map_err(|refusal| corrupt(place.offset, refusal.to_string()))
        })? {
            self.slide(scanner.end())?;
        }
        // etcd truncates its files, so a frame that extends past the end is an ordinary torn write.
        let claimed = claimed_length(&self.bytes, (scanner.end() - self.base) as usize);
        let is_past_end = claimed.is_none_or(|claimed| scanner.end() + claimed > self.length);
        scanner.remainder(self.window());
        while self.window().end() < self.length {
            self.slide(self.window().end().saturating_sub(ALIGNMENT as u64).max(self.base))?;
            scanner.remainder(self.window());
        }
        let scanned = scanner.finish();
        let torn_bytes = match scanned.corruption {
            None if scanned.end == 0 => return Err(corrupt(0, "the segment is empty".to_string())),
            None => 0,
            Some(tail) if is_last && scanned.end > 0 && tail.later_mark.is_none() && (tail.torn || is_past_end) => {
                tail.bytes
            }
            Some(corruption) => return Err(corrupt(corruption.offset, corruption.reason.to_string())),
        };
        Ok(SegmentEnd {
            offset: scanned.end,
            crc: scanned.crc,
            torn_bytes,
        })
    }

    fn window(&self) -> SegmentByteChunk<'_> {
        SegmentByteChunk {
            base: self.base,
            bytes: &self.bytes,
            file_length: self.length,
        }
    }

    /// Drops the buffered blocks before offset `keep_from` and reads the next part of the segment.
    fn slide(&mut self, keep_from: u64) -> io::Result<()> {
        let base = keep_from - keep_from % ALIGNMENT as u64;
        self.bytes.drain(..(base - self.base) as usize);
        self.base = base;
        let wanted = (self.length - self.window().end()).min(WAL_READ_BYTES as u64);
        self.bytes.reserve(wanted as usize);
        match self.file.by_ref().take(wanted).read_to_end(&mut self.bytes)? as u64 == wanted {
            true => Ok(()),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// Writes one segment from its start.
pub struct SegmentWriter<W> {
    file: W,
    sequence: u64,
    key: BatchMarkerSecret,
    offset: u64,
    crc: u32,
    /// The offset of the last batch marker. Recovery holds and rewrites the last batch, so batches are kept short.
    batch_start: Option<u64>,
    frame: Vec<u8>,
}

impl<W: Write> SegmentWriter<W> {
    /// Writes the segment's header records. `crc` is the running checksum at the end of the preceding segment, or 0.
    pub fn begin(
        mut file: W,
        name: SegmentName,
        crc: u32,
        metadata: &Metadata,
        hard_state: &HardState,
        mark_key: u64,
    ) -> io::Result<SegmentWriter<W>> {
        let key = BatchMarkerSecret(mark_key);
        let mut frame = vec![0; HEAD_MAX];
        let (length, crc) = write_head(&mut frame, name, crc, metadata, hard_state, key);
        file.write_all(&frame[..length])?;
        Ok(SegmentWriter {
            file,
            sequence: name.sequence,
            key,
            offset: length as u64,
            crc,
            batch_start: None,
            frame,
        })
    }

    pub fn entry(&mut self, entry: &Entry) -> io::Result<()> {
        self.record(RecordKind::Entry, |head| entry.encode_head(head), &entry.data)
    }

    pub fn hard_state(&mut self, state: &HardState) -> io::Result<()> {
        self.record(RecordKind::State, |head| state.encode(head), &[])
    }

    pub fn snapshot(&mut self, snapshot: &Snapshot) -> io::Result<()> {
        self.record(RecordKind::Snapshot, |head| snapshot.encode(head), &[])
    }

    /// Pads the segment to a block boundary at or after `length_min`.
    pub fn finish(mut self, length_min: u64) -> io::Result<SegmentEnd> {
        while self.offset < length_min || !self.offset.is_multiple_of(ALIGNMENT as u64) {
            self.mark_batch()?;
            let start = self.offset as usize % ALIGNMENT;
            let rest = length_min.saturating_sub(self.offset).min(WAL_PIECE_BYTES as u64) as usize;
            self.frames(start, rest + 3 * ALIGNMENT, |frames| {
                frames.put_padding(rest);
                frames.pad_to(ALIGNMENT);
            })?;
        }
        self.file.flush()?;
        Ok(SegmentEnd {
            offset: self.offset,
            crc: self.crc,
            torn_bytes: 0,
        })
    }

    fn record(&mut self, kind: RecordKind, encode_head: impl FnOnce(&mut Vec<u8>), body: &[u8]) -> io::Result<()> {
        let mut head = Vec::new();
        encode_head(&mut head);
        self.mark_batch()?;
        let bytes_max = head.len() + body.len() + FRAME_OVERHEAD_MAX;
        self.frames(0, bytes_max, |frames| frames.put(kind, &head, body))
    }

    fn mark_batch(&mut self) -> io::Result<()> {
        let key = self.key;
        let sequence = self.sequence;
        let offset = self.offset;
        if (self.batch_start).is_some_and(|start| offset - start < WAL_PIECE_BYTES as u64) {
            return Ok(());
        }
        self.batch_start = Some(offset);
        self.frames(0, 2 * FRAME_OVERHEAD_MAX, |frames| {
            frames.put_mark(key, sequence, offset)
        })
    }

    /// Lets `put` encode WAL frames into a scratch buffer from position `start` on, and appends them to the segment.
    fn frames(&mut self, start: usize, bytes_max: usize, put: impl FnOnce(&mut FrameWriter<'_>)) -> io::Result<()> {
        self.frame.resize(self.frame.len().max(start + bytes_max), 0);
        let mut frames = FrameWriter::new(&mut self.frame, start, self.crc);
        put(&mut frames);
        let end = frames.position();
        self.crc = frames.crc();
        self.offset += (end - start) as u64;
        self.file.write_all(&self.frame[start..end])
    }
}
