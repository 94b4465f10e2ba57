//! WAL repair at startup: truncates a torn tail and rewrites the end of the WAL.
//!
//! A successful sync does not prove that everything readable is durable. After a failed sync, the page cache may keep
//! serving bytes that it never wrote, and the next sync succeeds; startup can't know which syncs failed in earlier
//! processes. If it trusted such bytes, the next power loss would leave a hole in the middle of the WAL.
//!
//! So whatever may not have reached the disk is rewritten from the bytes that were read, and synced. That is the last
//! batch, since each earlier one was durable before the next began, and zeros after it as far as a torn batch could
//! reach.
//!
//! * A batch on a slow disk reaches further than every startup should write. So the far part is zeroed only after a
//!   tear, and first: if that sync fails, the near part still shows the tear to the next startup.
//! * A segment written by etcd has no batch markers, so all of it is rewritten.
//! * With padded batches, a block that holds acknowledged bytes must not be overwritten, so the segment is replaced by
//!   a copy. This step is skipped if the disk has no space for another segment.

use crate::limits::WAL_SLOW_BATCH_BYTES_MAX;
use crate::limits::{WAL_PIECE_BYTES, WAL_TORN_BYTES_MAX};
use crate::wal::capacity::ENTRY_OVERHEAD;
use crate::wal::frame::{claimed_length, is_torn};
use crate::wal::recovery::{Segment, allocate, corrupt, rename, sync};
use crate::wal::segment::{SegmentByteChunk, SegmentScanResult};
use crate::wal::{Error, Options};
use ringd_disk::buffer::ALIGNMENT;
use ringd_disk::disk::{Disk, FileId, OpenMode, Operation};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// Describes a torn tail that was truncated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailRepair {
    /// The path of the repaired segment.
    pub path: PathBuf,
    /// The offset of the torn tail; the file is zeroed from here on.
    pub offset: u64,
    /// The torn tail's length, through its last non-zero byte.
    pub bytes: u64,
    /// The reason why the torn tail was invalid.
    pub reason: String,
}

/// The torn tail of the last segment, if any. Fails if the corruption is not a torn write.
pub(super) fn torn_tail(
    segment: &Segment,
    scanned: &SegmentScanResult,
    options: &Options,
) -> Result<Option<TailRepair>, Error> {
    let Some(corruption) = &scanned.corruption else {
        return Ok(None);
    };
    // A torn write can't explain a missing segment header, which is synced before the segment is renamed.
    let headless = scanned.end == 0;
    // etcd truncates its files, so there a frame that extends past the end is an ordinary torn write.
    let beyond_end = scanned.key.is_none() && is_torn_at_end(segment.window(), corruption.offset);
    let torn = corruption.torn || beyond_end || options.pad_batches;
    if headless || corruption.later_mark.is_some() || !torn {
        return Err(corrupt(segment, corruption));
    }
    assert_eq!(corruption.offset, scanned.end);
    Ok(Some(TailRepair {
        path: segment.path.clone(),
        offset: corruption.offset,
        bytes: corruption.bytes,
        reason: corruption.reason.to_string(),
    }))
}

/// Whether the frame at `offset` claims more than the file holds.
fn is_torn_at_end(window: SegmentByteChunk<'_>, offset: u64) -> bool {
    let position = (offset - window.base) as usize;
    let length = claimed_length(window.bytes, position);
    length.is_none_or(|length| offset + length > window.file_length) || is_torn(window.bytes, position)
}

/// Rewrites and syncs the end of the WAL, so that the disk holds exactly what was read from the last segment.
pub(super) fn rewrite_tail<D: Disk + ?Sized>(
    disk: &mut D,
    directory: &Path,
    segment: &mut Segment,
    scanned: &SegmentScanResult,
    repair: Option<&TailRepair>,
    options: &Options,
) -> Result<(), Error> {
    let length = (segment.length as usize).next_multiple_of(ALIGNMENT);
    if options.pad_batches && copy(disk, directory, segment, scanned.end, options)? {
        return Ok(());
    }
    let end = scanned.end as usize;
    let from = match (scanned.key, scanned.last_mark) {
        // No space to copy the segment: rewrite only the torn tail, and trust the earlier fsync for the rest.
        _ if options.pad_batches && repair.is_none() => end.next_multiple_of(ALIGNMENT),
        _ if options.pad_batches => end,
        // etcd's segments have no batch markers, so the start of the last batch is unknown.
        (None, _) | (Some(_), None) => 0,
        (Some(_), Some(mark)) => mark as usize,
    };
    let block_end = |offset: usize| offset.min(length).next_multiple_of(ALIGNMENT);
    let reach = WAL_TORN_BYTES_MAX.max(options.entry_bytes_max.saturating_add(ENTRY_OVERHEAD));
    let near = scanned.key.map_or(length, |_| block_end(end.saturating_add(reach)));
    let torn_end = end + repair.map_or(0, |repair| repair.bytes as usize);
    // A segment that was lengthened for a large batch has blocks only as far as that batch was written.
    let capacity = (options.capacity_for(torn_end as u64) as usize).max(block_end(torn_end));
    let mut rewrite = |range: Range<usize>| {
        let allocated = capacity.max(range.start).min(range.end);
        write(disk, segment.file, segment, scanned.end, range.start..allocated)?;
        match write(disk, segment.file, segment, scanned.end, allocated..range.end) {
            // This is the hole after the segment's capacity, where no batch was written.
            Err(Error::Disk(error)) if error.is_no_space() => {}
            written => written?,
        }
        sync(disk, segment.file, options)
    };
    let batch_end = (end + WAL_SLOW_BATCH_BYTES_MAX + ENTRY_OVERHEAD).min(options.capacity_max() as usize);
    let far = block_end(batch_end.max(torn_end));
    if repair.is_some() && near < far {
        rewrite(near..far)?;
    }
    rewrite(from / ALIGNMENT * ALIGNMENT..near)
}

/// Replaces the segment by a copy, since with `pad_batches` no block with acknowledged bytes may be rewritten. Returns
/// false if there was no space for it.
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
