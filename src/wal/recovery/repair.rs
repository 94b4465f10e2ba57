//! Before the log goes on: a torn tail is cut off, and the log's end is written again.
//!
//! A sync that succeeds does not vouch for all that a read shows. After a sync that failed, a cache may go on showing
//! bytes it has dropped, and the next sync succeeds; a start can't know what syncs failed in earlier lives. Were it to
//! believe such bytes, the next power cut would leave a hole in the middle of the log. So what may never have reached
//! the medium is written again, with the bytes that were read, and synced: the last batch, because every earlier one
//! was durable before the one after it was begun, and zeros as far behind it as a batch that was cut may reach.

use crate::io::buffer::ALIGNMENT;
use crate::io::disk::{Disk, FileId, OpenMode, Operation};
use crate::limits::{WAL_PIECE_BYTES, WAL_TORN_BYTES_MAX};
use crate::wal::frame::{claimed_length, is_torn};
use crate::wal::recovery::{Segment, allocate, corrupt, rename, sync};
use crate::wal::segment::{ScanResult, Window};
use crate::wal::{Error, Options};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// More than what the log adds to an entry's data: mark, frame, the entry's own fields, padding.
const ENTRY_OVERHEAD: usize = 2 * ALIGNMENT;

/// A tail that was cut off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// The segment.
    pub path: PathBuf,
    /// Where the cut is; zeros from here on.
    pub offset: u64,
    /// How many bytes behind it were not zeros or zeros between such.
    pub bytes: u64,
    /// What was wrong.
    pub reason: String,
}

/// The torn tail of the last segment, if it has one; an error if its damage is not a torn write.
pub fn torn_tail(segment: &Segment, scanned: &ScanResult, options: &Options) -> Result<Option<Repair>, Error> {
    let Some(corruption) = &scanned.corruption else {
        return Ok(None);
    };
    // A record without any head before it: the head is synced before the segment gets its name.
    let headless = scanned.end == 0;
    // Etcd truncates files; a frame that reaches beyond the end of one of its files is a tear like any other.
    let beyond_end = scanned.key.is_none() && is_torn_at_end(segment.window(), corruption.offset);
    let torn = corruption.torn || beyond_end || options.pad_batches;
    if headless || corruption.later_mark.is_some() || !torn {
        return Err(corrupt(segment, corruption));
    }
    assert_eq!(corruption.offset, scanned.end);
    Ok(Some(Repair {
        path: segment.path.clone(),
        offset: corruption.offset,
        bytes: corruption.bytes,
        reason: corruption.reason.clone(),
    }))
}

/// Whether the frame at `offset` claims more than the file holds.
fn is_torn_at_end(window: Window<'_>, offset: u64) -> bool {
    let position = (offset - window.base) as usize;
    let length = claimed_length(window.bytes, position);
    length.is_none_or(|length| offset + length > window.file_length) || is_torn(window.bytes, position)
}

/// Writes the log's end again and syncs it; afterwards what was read of the last segment is what is on the medium.
pub fn rewrite_tail<D: Disk + ?Sized>(
    disk: &mut D,
    directory: &Path,
    segment: &mut Segment,
    scanned: &ScanResult,
    repair: Option<&Repair>,
    options: &Options,
) -> Result<(), Error> {
    let length = (segment.length as usize).next_multiple_of(ALIGNMENT);
    if options.pad_batches && copy(disk, directory, segment, scanned.end, options)? {
        return Ok(());
    }
    let end = scanned.end as usize;
    let from = match (scanned.key, scanned.last_mark) {
        // No room for a copy: only what is cut is written. What was synced when it was opened has to do for the rest.
        _ if options.pad_batches && repair.is_none() => end.next_multiple_of(ALIGNMENT),
        _ if options.pad_batches => end,
        // A segment of etcd's does not say where its last batch begins.
        (None, _) | (Some(_), None) => 0,
        (Some(_), Some(mark)) => mark as usize,
    };
    let to = match (scanned.key, repair) {
        (None, _) => length,
        (Some(_), repair) => {
            let reach = WAL_TORN_BYTES_MAX.max(options.entry_bytes_max.saturating_add(ENTRY_OVERHEAD));
            end.saturating_add(repair.map_or(0, |repair| repair.bytes as usize).max(reach))
        }
    };
    let from = from / ALIGNMENT * ALIGNMENT;
    let to = to.min(length).next_multiple_of(ALIGNMENT);
    write(disk, segment.file, segment, scanned.end, from..to)?;
    sync(disk, segment.file, options)
}

/// Puts a copy of the segment in its place, since no block with acknowledged bytes may be written again. Whether there
/// was room for it.
fn copy<D: Disk + ?Sized>(
    disk: &mut D,
    directory: &Path,
    segment: &mut Segment,
    end: u64,
    options: &Options,
) -> Result<bool, Error> {
    let temporary = directory.join("0.tmp");
    let file = match disk.open(&temporary, OpenMode::CreateNew) {
        Err(error) if error.is_no_space() => return Ok(false),
        opened => opened?.0,
    };
    let filled = fill(disk, file, segment, end, options);
    if matches!(&filled, Err(Error::Disk(error)) if error.is_no_space()) {
        disk.call(Operation::Close { file })?;
        disk.call(Operation::Remove { path: temporary })?;
        return Ok(false);
    }
    filled?;
    rename(disk, &temporary, &segment.path, options)?;
    let replaced = std::mem::replace(&mut segment.file, file);
    disk.call(Operation::Close { file: replaced })?;
    Ok(true)
}

fn fill<D: Disk + ?Sized>(
    disk: &mut D,
    file: FileId,
    segment: &Segment,
    end: u64,
    options: &Options,
) -> Result<(), Error> {
    let length = (segment.length as usize).next_multiple_of(ALIGNMENT);
    allocate(disk, file, length as u64)?;
    write(disk, file, segment, end, 0..length)?;
    sync(disk, file, options)
}

/// Writes a range of `segment` to `file`, with zeros from `end` on; both ends of the range are multiples of 4096.
fn write<D: Disk + ?Sized>(
    disk: &mut D,
    file: FileId,
    segment: &Segment,
    end: u64,
    range: Range<usize>,
) -> Result<(), Error> {
    for offset in range.clone().step_by(WAL_PIECE_BYTES) {
        let length = WAL_PIECE_BYTES.min(range.end - offset);
        let buffer = segment.repaired(disk, offset as u64, length, end)?;
        disk.call(Operation::Write {
            file,
            offset: offset as u64,
            buffer,
            durable: false,
        })?;
    }
    Ok(())
}
