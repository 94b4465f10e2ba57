//! Reads a member's WAL, with the same checks as at startup, without modifying it.

use super::disk::ReadOnlyDisk;
use ringctl_output::progress::Progress;
use ringd_log_core::boot::AppliedState;
use ringd_storage::remedy::WAL_REMEDY;
use ringd_storage::wal::{self, Options, RecoveredWal, TOKENS};
use std::error::Error;
use std::path::Path;

/// Reads and validates the whole WAL.
pub fn read(directory: &Path) -> Result<RecoveredWal, Box<dyn Error>> {
    Ok(wal::recover_all(&mut open(directory)?, directory, options())?)
}

/// Like [`read`], and checks that the WAL reaches the end that is recorded beside `page_file`.
pub fn read_to_end(directory: &Path, page_file: &Path) -> Result<RecoveredWal, Box<dyn Error>> {
    Ok(wal::recover_all(
        &mut open(directory)?,
        directory,
        options_beside(page_file),
    )?)
}

/// Like [`read_to_end`], from the entry after `index` on.
pub(super) fn read_after(directory: &Path, page_file: &Path, index: u64) -> Result<RecoveredWal, Box<dyn Error>> {
    Ok(wal::recover(
        &mut open(directory)?,
        directory,
        options_beside(page_file),
        index,
        1,
    )?)
}

fn open(directory: &Path) -> std::io::Result<ReadOnlyDisk> {
    let mut disk = ReadOnlyDisk::open()?;
    disk.set_progress(Progress::reading("reading the WAL", directory));
    Ok(disk)
}

fn options() -> Options {
    // Nothing is written to the WAL here, so 0 will do for the random key that marks new write batches.
    Options::new(0, 0..TOKENS)
}

fn options_beside(page_file: &Path) -> Options {
    Options {
        end_file: Some(page_file.with_file_name(wal::DURABLE_END_FILE)),
        ..options()
    }
}

/// The index of the WAL's last entry.
pub fn last(log: &RecoveredWal) -> u64 {
    log.entries.last().map_or(log.entries_after, |entry| entry.index)
}

/// Describes any inconsistency between the page file's applied state and the WAL.
pub fn find_mismatch(state: &AppliedState, log: &RecoveredWal) -> Option<String> {
    let (applied, after, last) = (state.position.index, log.entries_after, last(log));
    if let Err(error) = state.check_wal(log) {
        return Some(error.to_string());
    }
    let problem = match () {
        () if last < applied => {
            format!("the WAL ends at entry {last}, but the page file has applied entry {applied}")
        }
        () if after > applied => format!("the WAL begins after entry {after}, but the page file ends at {applied}"),
        () => return None,
    };
    Some(format!("{problem}; {WAL_REMEDY}"))
}
