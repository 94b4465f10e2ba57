//! Reads what a corrupt WAL still tells about its member, and replaces it by an empty one.
//!
//! The new WAL is one segment whose sequence number leaves a gap, so it replaces the old segments atomically: recovery
//! ignores those before a gap.

use super::reader::Segment;
use super::repair::torn_tail;
use super::{
    WalRecordPayload, decode_payload, first_contiguous, is_temporary, prepare_segment, remove_leftovers, rename, sync,
    sync_directory, synced_names,
};
use crate::wal::frame::{BatchMarkerSecret, FrameWriter};
use crate::wal::record::{HardState, Metadata, RecordKind, Snapshot};
use crate::wal::segment::{SegmentName, write_head};
use crate::wal::{Error, Options, StoredTerm};
use ringd_disk::buffer::{ALIGNMENT, AlignedBuffer};
use ringd_disk::disk::{Disk, OpenMode, Operation};
use std::path::Path;

/// Appended to the name of a corrupt file that is kept for the operator.
pub const CORRUPT_SUFFIX: &str = ".corrupt";

/// Whether a file is a segment that [`replace`] has set aside.
pub fn is_corrupt_segment(name: &str) -> bool {
    name.strip_suffix(CORRUPT_SUFFIX).and_then(SegmentName::parse).is_some()
}

/// The findings in the records before each segment's first corruption.
#[derive(Debug, Default)]
pub struct ValidRecordsScan {
    /// The highest term.
    pub term: u64,
    /// The newest checkpoint that is recorded.
    pub checkpoint: Snapshot,
    /// Whether the log begins with its first entry, and has at most a torn write at its end.
    pub is_complete: bool,
}

/// Reads as much of the WAL as is valid. Changes nothing.
pub fn scan_valid_records<D: Disk + ?Sized>(
    disk: &mut D,
    directory: &Path,
    options: &Options,
) -> Result<ValidRecordsScan, Error> {
    let names = synced_names(disk, directory, options)?;
    let names = &names[first_contiguous(&names)..];
    let mut term = 0;
    let mut commit = 0;
    let mut snapshots = Vec::new();
    let mut is_complete = names.first().is_some_and(|name| name.first_index <= 1);
    for name in names {
        let mut segment = match Segment::open(disk, directory, *name, options) {
            Err(Error::Corrupt { .. }) => {
                is_complete = false;
                continue;
            }
            opened => opened?,
        };
        // Later segments may be readable although this one is not.
        let scanned = segment.scan(disk, None, |_, kind, data| {
            match decode_payload(kind, data) {
                Ok(WalRecordPayload::State(state)) => (term, commit) = (term.max(state.term), commit.max(state.commit)),
                Ok(WalRecordPayload::Snapshot(snapshot)) => snapshots.push(snapshot),
                _ => {}
            }
            Ok(())
        });
        is_complete &= scanned.is_ok_and(|scanned| match Some(name) == names.last() {
            true => torn_tail(&segment, &scanned, options).is_ok(),
            false => scanned.corruption.is_none(),
        });
        disk.call(Operation::Close { file: segment.file })?;
    }
    Ok(ValidRecordsScan {
        term,
        checkpoint: (snapshots.into_iter().rfind(|snapshot| snapshot.index <= commit)).unwrap_or_default(),
        is_complete,
    })
}

/// Atomically replaces the WAL by one that has no entry after `start`. The old segments get [`CORRUPT_SUFFIX`].
///
/// The new segment's number leaves a gap after `last_sequence` and after every existing one, and recovery ignores the
/// segments before a gap. So no crash leaves the directory without a WAL, which would look like a new member's.
pub fn replace<D: Disk + ?Sized>(
    disk: &mut D,
    directory: &Path,
    options: &Options,
    StoredTerm { metadata, term, .. }: StoredTerm,
    start: &Snapshot,
    last_sequence: u64,
) -> Result<(), Error> {
    remove_leftovers(disk, directory, is_temporary)?;
    let old = synced_names(disk, directory, options)?;
    let last_sequence = old.last().map_or(0, |last| last.sequence).max(last_sequence);
    let name = SegmentName {
        sequence: last_sequence.saturating_add(2),
        first_index: start.index + 1,
    };
    let temporary = directory.join("0.tmp");
    let (file, _) = disk.open(&temporary, OpenMode::CreateNew)?;
    prepare_segment(disk, file, options)?;
    disk.call(Operation::Write {
        file,
        offset: 0,
        buffer: first_block(name, &metadata, term, start, options),
        durable: false,
    })?;
    sync(disk, file, options)?;
    disk.call(Operation::Close { file })?;
    rename(disk, &temporary, &directory.join(name.file_name()), options)?;
    for name in old {
        let from = directory.join(name.file_name());
        let to = directory.join(name.file_name() + CORRUPT_SUFFIX);
        disk.call(Operation::Rename { from, to })?;
    }
    sync_directory(disk, directory, options)
}

/// A segment's header, and one batch with the snapshot record `start`.
fn first_block(
    name: SegmentName,
    metadata: &Metadata,
    term: u64,
    start: &Snapshot,
    options: &Options,
) -> AlignedBuffer {
    let key = BatchMarkerSecret(options.mark_key);
    let commit = start.index;
    let mut data = Vec::new();
    start.encode(&mut data);
    let mut block = AlignedBuffer::zeroed(2 * ALIGNMENT + data.len());
    let (length, crc) = write_head(&mut block, name, 0, metadata, &HardState { term, vote: 0, commit }, key);
    let mut frames = FrameWriter::new(&mut block, length, crc);
    frames.put_mark(key, name.sequence, length as u64);
    frames.put(RecordKind::Snapshot, &data, &[]);
    let length = frames.position().next_multiple_of(ALIGNMENT);
    block.with_length(length)
}
