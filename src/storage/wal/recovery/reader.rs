//! Reads a segment through a sliding window, so that recovery holds a few MiB of it, not all 64 MB.
//!
//! The window always starts at or before the newest batch. Repair rewrites that batch and must use the bytes that were
//! validated: after a failed sync, a second read could return different ones.

use super::sync;
use crate::limits::{WAL_READ_BYTES, WAL_SEGMENT_READ_BYTES_MAX};
use crate::wal::record::RecordKind;
use crate::wal::segment::{FramePosition, SegmentByteChunk, SegmentName, SegmentScanResult, SegmentScanner};
use crate::wal::{Error, Options};
use ringd_disk::buffer::{ALIGNMENT, AlignedBuffer, is_zero};
use ringd_disk::disk::{Disk, FileId, OpenMode};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// An open segment and the part of it that is in memory.
pub(in crate::wal) struct Segment {
    pub name: SegmentName,
    pub path: PathBuf,
    pub file: FileId,
    /// The file's length.
    pub length: u64,
    /// The file offset of `bytes`, a multiple of 4096.
    base: u64,
    bytes: Vec<u8>,
    buffer: Option<AlignedBuffer>,
}

impl Segment {
    /// Opens and syncs a segment.
    pub(super) fn open<D: Disk + ?Sized>(
        disk: &mut D,
        directory: &Path,
        name: SegmentName,
        options: &Options,
    ) -> Result<Segment, Error> {
        let path = directory.join(name.file_name());
        let (file, length) = disk.open(&path, OpenMode::Existing)?;
        sync(disk, file, options)?;
        if length > WAL_SEGMENT_READ_BYTES_MAX {
            return Err(Error::Corrupt {
                path,
                offset: 0,
                reason: format!("the file has {length} bytes, above the segment limit of {WAL_SEGMENT_READ_BYTES_MAX}"),
            });
        }
        Ok(Segment {
            name,
            path,
            file,
            length,
            base: 0,
            bytes: Vec::new(),
            buffer: None,
        })
    }

    /// The part of the segment that is in memory.
    pub(super) fn window(&self) -> SegmentByteChunk<'_> {
        SegmentByteChunk {
            base: self.base,
            bytes: &self.bytes,
            file_length: self.length,
        }
    }

    /// The most memory that reading has taken so far, in bytes.
    pub(super) fn peak_bytes(&self) -> usize {
        self.bytes.capacity() + self.buffer.as_ref().map_or(0, AlignedBuffer::capacity)
    }

    /// The byte range of one read at `offset`. Short segments are read in several pieces too, so that the small ones of
    /// tests and simulations exercise the sliding read buffer.
    fn piece(&self, offset: u64) -> Range<u64> {
        let length = (self.length / 16).next_multiple_of(ALIGNMENT as u64);
        let length = length.clamp(ALIGNMENT as u64, WAL_READ_BYTES as u64);
        offset..self.length.min(offset + length)
    }

    /// Whether the file holds only zeros.
    pub(super) fn is_blank<D: Disk + ?Sized>(&mut self, disk: &mut D) -> Result<bool, Error> {
        let mut offset = 0;
        while offset < self.length {
            let piece = read(disk, self.file, &self.path, self.piece(offset), &mut self.buffer)?;
            if !is_zero(piece) {
                return Ok(false);
            }
            offset += piece.len() as u64;
        }
        Ok(true)
    }

    /// Like [`crate::wal::segment::scan`], but reads from the disk. Leaves the end of the valid records buffered.
    pub(super) fn scan<D: Disk + ?Sized>(
        &mut self,
        disk: &mut D,
        previous_crc: Option<u32>,
        mut visit: impl FnMut(FramePosition, RecordKind, &[u8]) -> Result<(), Error>,
    ) -> Result<SegmentScanResult, Error> {
        let mut scanner = SegmentScanner::new(self.name.sequence, previous_crc);
        while !scanner.records(self.window(), &mut visit)? {
            self.slide(disk, scanner.last_mark().unwrap_or(0))?;
        }
        // Overlap consecutive reads by one block. Frames are aligned, so one that spans two reads lies in the overlap.
        let mut rest = self.bytes[self.bytes.len().saturating_sub(ALIGNMENT)..].to_vec();
        let mut offset = self.window().end();
        scanner.remainder(self.window());
        while offset < self.length {
            let piece = read(disk, self.file, &self.path, self.piece(offset), &mut self.buffer)?;
            if !is_zero(piece) || !is_zero(&rest) {
                let base = offset - rest.len() as u64;
                rest.extend_from_slice(piece);
                scanner.remainder(SegmentByteChunk {
                    base,
                    bytes: &rest,
                    file_length: self.length,
                });
                rest.drain(..rest.len().saturating_sub(ALIGNMENT));
            }
            offset += piece.len() as u64;
        }
        Ok(scanner.finish())
    }

    /// Drops the buffered blocks before offset `keep_from` and reads the next part of the segment.
    fn slide<D: Disk + ?Sized>(&mut self, disk: &mut D, keep_from: u64) -> Result<(), Error> {
        let base = keep_from / ALIGNMENT as u64 * ALIGNMENT as u64;
        self.bytes.drain(..(base - self.base) as usize);
        self.base = base;
        let range = self.piece(self.window().end());
        let piece = read(disk, self.file, &self.path, range, &mut self.buffer)?;
        self.bytes.reserve_exact(piece.len());
        self.bytes.extend_from_slice(piece);
        Ok(())
    }

    /// The repaired contents of `length` bytes at `offset`, both multiples of 4096: the file's bytes before `end`,
    /// where the valid records end, and zeros from there on.
    pub(super) fn repaired<D: Disk + ?Sized>(
        &self,
        disk: &mut D,
        offset: u64,
        length: usize,
        end: u64,
    ) -> Result<AlignedBuffer, Error> {
        // Rereading from disk is safe for WAL batches before the buffered part: each was durable before the next began.
        let mut buffer = AlignedBuffer::zeroed(length);
        let mut at = offset;
        let stop = end.min(offset + length as u64);
        while at < stop.min(self.base) {
            let mut spare = None;
            let piece = read(disk, self.file, &self.path, at..stop.min(self.base), &mut spare)?;
            buffer[(at - offset) as usize..][..piece.len()].copy_from_slice(piece);
            at += piece.len() as u64;
        }
        if at < stop {
            let piece = &self.bytes[(at - self.base) as usize..(stop - self.base) as usize];
            buffer[(at - offset) as usize..][..piece.len()].copy_from_slice(piece);
        }
        Ok(buffer)
    }
}

/// Reads `range`, or a prefix of it, into a reused buffer.
fn read<'b, D: Disk + ?Sized>(
    disk: &mut D,
    file: FileId,
    path: &Path,
    range: Range<u64>,
    spare: &'b mut Option<AlignedBuffer>,
) -> Result<&'b [u8], Error> {
    let wanted = (range.end - range.start) as usize;
    let buffer = spare.take().filter(|buffer| buffer.len() >= wanted);
    let buffer = buffer.unwrap_or_else(|| AlignedBuffer::zeroed(wanted));
    let (buffer, filled) = disk.read_into(file, range.start, buffer)?;
    if filled == 0 {
        return Err(Error::Corrupt {
            path: path.to_path_buf(),
            offset: range.start,
            reason: "the file ends before its reported length".to_string(),
        });
    }
    Ok(&spare.insert(buffer)[..filled.min(wanted)])
}
