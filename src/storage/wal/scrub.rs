//! Verifies the segments of a WAL that is being written, from reads that the caller makes (safety rule 42).
//!
//! Durable bytes change only when their segment is removed or recycled. So a failure counts only if the segment is
//! still part of the WAL afterwards, and has not been recycled.

use super::defect::RecordDefect;
use super::record::RecordKind;
use super::recovery::{WalRecordPayload, decode_payload};
use super::segment::{FramePosition, SegmentByteChunk, SegmentName, SegmentScanner};
use super::writer::DurableSegments;
use crate::limits::WAL_SEGMENT_READ_BYTES_MAX;
use crate::limits::{SCRUB_FAILED_READS, SCRUB_STEP_BYTES};
use ringd_disk::buffer::{ALIGNMENT, is_zero};
use std::ops::Range;

/// The result of [`WalScrubber::step`].
#[derive(Debug, PartialEq, Eq)]
pub enum WalScrubStep {
    /// Read these bytes of a segment, and pass them to [`WalScrubber::completed`].
    Read(SegmentName, Range<u64>),
    /// A segment is corrupt at an offset, for a reason. The pass continues with the next one.
    Corrupt(SegmentName, u64, String),
    /// The pass has ended.
    Done,
}

/// One pass over the segments, oldest first.
#[derive(Default)]
pub struct WalScrubber {
    /// The sequence numbers that are left. The pass ends with the segment that was active when it began.
    sequences: Option<Range<u64>>,
    /// The last closed segment that was valid, and the running checksum at its end.
    previous: Option<(SegmentName, u32)>,
    scan: Option<SegmentScan>,
    /// The scans of the current segment that have failed.
    failures: u32,
}

/// An offset in a segment, and why the bytes there are invalid.
type Problem = (u64, String);

struct SegmentScan {
    name: SegmentName,
    recycled_at: Option<u64>,
    /// Where the records of the active segment must end. A closed segment is read to the end of its file.
    durable_end: Option<u64>,
    /// `None` after the last record.
    scanner: Option<SegmentScanner>,
    crc: u32,
    last_index: Option<u64>,
    /// The bytes from offset `base` on that are read but not verified.
    base: u64,
    bytes: Vec<u8>,
    outcome: Option<Result<(), Problem>>,
}

impl WalScrubber {
    /// What to do next. `segments` must have been taken after the last read completed.
    pub fn step(&mut self, segments: &DurableSegments) -> WalScrubStep {
        let newest = segments.names.last().map_or(0, |name| name.sequence.saturating_add(1));
        let sequences = self.sequences.get_or_insert(0..newest);
        if let Some(mut scan) = self.scan.take() {
            let is_unchanged = segments.names.contains(&scan.name) && segments.recycled_at == scan.recycled_at;
            if is_unchanged && scan.outcome.is_none() {
                return self.scan.insert(scan).read();
            }
            let outcome = scan.outcome.take().filter(|_| is_unchanged);
            self.failures += 1;
            if !matches!(outcome, Some(Err(_))) || self.failures == SCRUB_FAILED_READS {
                sequences.start = scan.name.sequence + 1;
                self.failures = 0;
                self.previous = (outcome == Some(Ok(()))).then_some((scan.name, scan.crc));
                if let Some(Err((offset, reason))) = outcome {
                    return WalScrubStep::Corrupt(scan.name, offset, reason);
                }
            }
        }
        let Some(&name) = segments.names.iter().find(|name| sequences.contains(&name.sequence)) else {
            return WalScrubStep::Done;
        };
        let continues = |(previous, _): &(SegmentName, u32)| {
            previous.sequence + 1 == name.sequence && segments.names.contains(previous)
        };
        let previous_crc = self.previous.filter(continues).map(|(_, crc)| crc);
        let scan = SegmentScan {
            name,
            recycled_at: segments.recycled_at,
            durable_end: (segments.names.last() == Some(&name)).then_some(segments.active_end),
            scanner: Some(SegmentScanner::new(name.sequence, previous_crc)),
            crc: 0,
            last_index: None,
            base: 0,
            bytes: Vec::new(),
            outcome: None,
        };
        self.scan.insert(scan).read()
    }

    /// Takes the bytes of the read, which are fewer at the end of the file, or the reason why it failed.
    pub fn completed(&mut self, result: Result<&[u8], &str>) {
        let scan = self.scan.as_mut().expect("a read was requested");
        scan.outcome = match result {
            Ok(bytes) => scan.verify(bytes).map(|is_end| is_end.then_some(())).transpose(),
            Err(error) => Some(Err((scan.range().start, error.to_string()))),
        };
    }
}

impl SegmentScan {
    fn range(&self) -> Range<u64> {
        let start = self.base + self.bytes.len() as u64;
        let end = start + SCRUB_STEP_BYTES as u64;
        let durable_end = self.durable_end.map(|end| end.next_multiple_of(ALIGNMENT as u64));
        start..end.min(durable_end.unwrap_or(end))
    }

    fn read(&self) -> WalScrubStep {
        WalScrubStep::Read(self.name, self.range())
    }

    /// Verifies the next bytes. Returns whether they were the last.
    fn verify(&mut self, read: &[u8]) -> Result<bool, Problem> {
        let range = self.range();
        let limit = self.durable_end.unwrap_or(WAL_SEGMENT_READ_BYTES_MAX);
        // The block in which the durable records end may have a batch in flight after them.
        let end = limit.min(range.start + read.len() as u64);
        self.bytes.extend_from_slice(&read[..(end - range.start) as usize]);
        let is_end = end < range.end || end == limit;
        let mut zeros_from = self.base;
        if let Some(mut scanner) = self.scanner.take() {
            let window = SegmentByteChunk {
                base: self.base,
                bytes: &self.bytes,
                file_length: if is_end { end } else { limit },
            };
            let mut visit = |place: FramePosition, kind, data: &[u8]| {
                check_record(kind, data, &mut self.last_index).map_err(|defect| (place.offset, defect.to_string()))
            };
            if !scanner.records(window, &mut visit)? {
                let base = scanner.end() / ALIGNMENT as u64 * ALIGNMENT as u64;
                self.bytes.drain(..(base - self.base) as usize);
                self.base = base;
                self.scanner = Some(scanner);
                return Ok(false);
            }
            let scanned = scanner.finish();
            if let Some(corruption) = scanned.corruption {
                return Err((corruption.offset, corruption.reason.to_string()));
            }
            if scanned.end < self.durable_end.unwrap_or(1) {
                return Err((scanned.end, "a written record is missing".to_string()));
            }
            self.crc = scanned.crc;
            zeros_from = scanned.end;
        }
        let rest = &self.bytes[(zeros_from - self.base) as usize..];
        if !is_zero(rest) {
            return Err((zeros_from, "data follows the end of the records".to_string()));
        }
        self.base = end;
        self.bytes.clear();
        Ok(is_end)
    }
}

/// No checksum covers a record's kind. A wrong one shows in data that does not decode, or in a missing entry.
fn check_record(kind: RecordKind, data: &[u8], last_index: &mut Option<u64>) -> Result<(), RecordDefect> {
    match decode_payload(kind, data).map_err(|malformed| RecordDefect::Malformed(kind, malformed))? {
        WalRecordPayload::Entry(entry) => match last_index.replace(entry.index) {
            Some(last) if entry.index.saturating_sub(1) > last => Err(RecordDefect::Gap {
                expected: last + 1,
                found: entry.index,
            }),
            _ => Ok(()),
        },
        WalRecordPayload::Snapshot(snapshot) => {
            *last_index = last_index.map(|last| last.max(snapshot.index));
            Ok(())
        }
        WalRecordPayload::Metadata(_) | WalRecordPayload::State(_) | WalRecordPayload::Checksum => Ok(()),
    }
}
