//! Reads entries back from the WAL while it is being written, for followers that need entries no longer in memory.
//!
//! About every 64 KiB the writer records a position: where an entry begins, and the running checksum there. A position
//! covers the range up to the next one. Appending at an old index discards the positions from that index on, so the
//! preceding range may hold both replaced entries and their replacements. Within a range the later entry wins, and only
//! indexes below the next position's count.

use super::Error;
use super::defect::FrameDefect;
use super::frame::{FrameReadResult, read_frame};
use super::record::{Entry, RecordKind};
use super::segment::{FramePosition, SegmentName};
use crate::limits::WAL_READ_BACK_BYTES;
use ringd_disk::buffer::{ALIGNMENT, AlignedBuffer};
use ringd_disk::crc::crc32c_append;
use ringd_disk::disk::{DiskError, DiskOpOutcome, FileId, OpenMode, Operation};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};

/// WAL bytes between indexed entry positions, and so the minimum read size for reading an entry back.
const WAL_POSITION_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, Debug)]
struct WalEntryPosition {
    index: u64,
    segment: SegmentName,
    place: FramePosition,
}

/// A sparse index from entry index to WAL offset, in ascending order.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntryOffsetIndex(VecDeque<WalEntryPosition>);

impl EntryOffsetIndex {
    /// Records that raft entry `index` is written at the WAL position `place`, or in the batch that begins there.
    pub(super) fn note(&mut self, index: u64, segment: SegmentName, place: FramePosition) {
        while self.0.back().is_some_and(|last| last.index >= index) {
            self.0.pop_back();
        }
        let near = |last: &WalEntryPosition| {
            last.segment == segment && place.offset.saturating_sub(last.place.offset) < WAL_POSITION_BYTES
        };
        if !self.0.back().is_some_and(near) {
            self.0.push_back(WalEntryPosition { index, segment, place });
        }
    }

    /// Drops the recorded WAL offsets of entries below `index`.
    pub(super) fn release_to(&mut self, index: u64) {
        while self.0.get(1).is_some_and(|next| next.index <= index) {
            self.0.pop_front();
        }
    }

    /// Drops the recorded WAL offsets in segment `oldest` and earlier ones.
    pub(super) fn forget(&mut self, oldest: SegmentName) {
        while self
            .0
            .front()
            .is_some_and(|first| first.segment.sequence <= oldest.sequence)
        {
            self.0.pop_front();
        }
    }

    /// Plans a WAL read of the byte range that holds entry `low`, plus following ranges up to a size limit. The WAL is
    /// durable up to offset `end` of the `active` segment.
    pub(super) fn read_back(
        &self,
        directory: &Path,
        low: u64,
        high: u64,
        active: SegmentName,
        end: u64,
    ) -> Option<AsyncWalEntryReader> {
        let mut next = self.0.partition_point(|position| position.index <= low);
        let position = *self.0.get(next.checked_sub(1)?)?;
        let is_in_same_read = |later: &WalEntryPosition| {
            later.segment == position.segment && later.place.offset - position.place.offset <= WAL_READ_BACK_BYTES
        };
        while self.0.get(next + 1).is_some_and(is_in_same_read) {
            next += 1;
        }
        let next = self.0.get(next);
        let durable = (position.segment == active).then_some(end);
        let end = match next {
            Some(next) if next.segment == position.segment => Some(next.place.offset.min(durable.unwrap_or(u64::MAX))),
            // Read to the end of the durable data, or to the end of a closed segment.
            _ => durable,
        };
        if end.is_some_and(|end| end <= position.place.offset) {
            return None;
        }
        Some(AsyncWalEntryReader {
            segment: position.segment,
            path: directory.join(position.segment.file_name()),
            start: position.place,
            end,
            capacity: u64::MAX,
            low,
            high: high.min(next.map_or(u64::MAX, |next| next.index)),
            step: WalEntryReadStep::Open,
            entries: Vec::new(),
            failure: None,
        })
    }
}

#[derive(Clone, Copy, Debug)]
enum WalEntryReadStep {
    Open,
    Read(FileId, u64),
    Close(FileId),
    Done,
}

/// An asynchronous read of raft entries from the WAL. Submit each [`AsyncWalEntryReader::operation`] with your own I/O
/// request ID and pass the result to [`AsyncWalEntryReader::completed`], until that returns the entries.
pub struct AsyncWalEntryReader {
    segment: SegmentName,
    path: PathBuf,
    start: FramePosition,
    /// The segment offset at which the read ends; `None` for the end of the segment.
    end: Option<u64>,
    /// The segment has only zeros from this offset on.
    pub(super) capacity: u64,
    low: u64,
    high: u64,
    step: WalEntryReadStep,
    entries: Vec<Entry>,
    /// The first error, reported once the file is closed.
    failure: Option<Error>,
}

impl AsyncWalEntryReader {
    /// The next disk operation to submit; `None` when the read is finished.
    pub fn operation(&mut self) -> Option<Operation> {
        Some(match self.step {
            WalEntryReadStep::Open => Operation::Open {
                path: self.path.clone(),
                mode: OpenMode::ReadOnly,
            },
            WalEntryReadStep::Read(file, length) => {
                let offset = self.block();
                let end = self.end.unwrap_or(length.min(self.capacity));
                Operation::Read {
                    file,
                    offset,
                    buffer: AlignedBuffer::zeroed((end - offset) as usize),
                }
            }
            WalEntryReadStep::Close(file) => Operation::Close { file },
            WalEntryReadStep::Done => return None,
        })
    }

    /// The segment that is read.
    pub fn segment(&self) -> SegmentName {
        self.segment
    }

    fn block(&self) -> u64 {
        self.start.offset / ALIGNMENT as u64 * ALIGNMENT as u64
    }

    /// Handles a completion. The last one returns the entries from `low` on: at least one, unless the log has since
    /// been truncated below `low`.
    pub fn completed(&mut self, result: Result<DiskOpOutcome, DiskError>) -> Result<Option<Vec<Entry>>, Error> {
        let (step, failure) = match (self.step, result) {
            (WalEntryReadStep::Open, Ok(DiskOpOutcome::Opened { file, length })) if length > self.start.offset => {
                (WalEntryReadStep::Read(file, length), None)
            }
            (WalEntryReadStep::Open, Ok(DiskOpOutcome::Opened { file, length })) => {
                let reason = "the file was truncated".to_string();
                (WalEntryReadStep::Close(file), Some(self.corrupt(length, reason)))
            }
            (WalEntryReadStep::Read(file, _), Ok(DiskOpOutcome::Read { buffer, length })) => {
                (WalEntryReadStep::Close(file), self.parse(&buffer[..length]).err())
            }
            (WalEntryReadStep::Read(file, _), Err(error)) => (WalEntryReadStep::Close(file), Some(error.into())),
            (WalEntryReadStep::Close(_), Ok(_)) => (WalEntryReadStep::Done, None),
            (WalEntryReadStep::Open | WalEntryReadStep::Close(_) | WalEntryReadStep::Done, Err(error)) => {
                (WalEntryReadStep::Done, Some(error.into()))
            }
            (step, Ok(outcome)) => unreachable!("WAL read-back: {step:?} completed with {outcome:?}"),
        };
        self.step = step;
        self.failure = self.failure.take().or(failure);
        match (step, self.failure.take()) {
            (WalEntryReadStep::Done, Some(failure)) => Err(failure),
            (WalEntryReadStep::Done, None) => Ok(Some(std::mem::take(&mut self.entries))),
            (_, failure) => {
                self.failure = failure;
                Ok(None)
            }
        }
    }

    fn corrupt(&self, offset: u64, reason: String) -> Error {
        Error::ReadBackCorrupt {
            path: self.path.clone(),
            offset,
            reason,
        }
    }

    fn parse(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let block = self.block();
        let mut position = (self.start.offset - block) as usize;
        let mut crc = self.start.crc;
        let end = self.end.map_or(bytes.len(), |end| (end - block) as usize);
        while position < end.min(bytes.len()) {
            let at = block + position as u64;
            let (record, next) = match read_frame(bytes, position) {
                FrameReadResult::End if self.end.is_none() => return Ok(()),
                FrameReadResult::End => return Err(self.corrupt(at, "a written record is missing".to_string())),
                FrameReadResult::Invalid { reason, .. } => return Err(self.corrupt(at, reason.to_string())),
                FrameReadResult::Record { record, next } => (record, next),
            };
            let kind = RecordKind::from_number(record.kind);
            if kind != Some(RecordKind::Checksum) {
                crc = crc32c_append(crc, record.data);
            }
            if record.crc != crc {
                let mismatch = FrameDefect::Checksum {
                    found: record.crc,
                    expected: crc,
                };
                return Err(self.corrupt(at, mismatch.to_string()));
            }
            if kind == Some(RecordKind::Entry) {
                let entry = Entry::decode(record.data).map_err(|error| self.corrupt(at, error.to_string()))?;
                self.take(entry);
            }
            position = next;
        }
        Ok(())
    }

    fn take(&mut self, entry: Entry) {
        let kept = self.entries.partition_point(|earlier| earlier.index < entry.index);
        self.entries.truncate(kept);
        if (self.low..self.high).contains(&entry.index) {
            self.entries.push(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_of_replaced_entries_are_forgotten() {
        let mut positions = EntryOffsetIndex::default();
        let segment = SegmentName::default();
        for index in 1..=10 {
            let offset = index * WAL_POSITION_BYTES;
            positions.note(index, segment, FramePosition { offset, crc: 0 });
        }
        let offset = 11 * WAL_POSITION_BYTES;
        positions.note(5, segment, FramePosition { offset, crc: 1 });
        positions.note(
            6,
            segment,
            FramePosition {
                offset: offset + 8,
                crc: 2,
            },
        );
        let indexes: Vec<u64> = positions.0.iter().map(|position| position.index).collect();
        assert_eq!(indexes, [1, 2, 3, 4, 5]);
        let stretch = positions.read_back(Path::new("/"), 4, 99, segment, u64::MAX).unwrap();
        assert_eq!((stretch.end, stretch.high), (Some(offset), 5));
        assert!(positions.read_back(Path::new("/"), 0, 99, segment, u64::MAX).is_none());
        assert!(
            positions.read_back(Path::new("/"), 7, 99, segment, offset).is_none(),
            "not durable yet"
        );
    }
}
