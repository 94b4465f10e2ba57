//! Reads a member's WAL from its first segment, with the same checks as at startup, without modifying it.

use super::disk::ReadOnlyDisk;
use crate::progress::Progress;
use ringd::wal::{self, Options, RecoveredWal, TOKENS};
use std::error::Error;
use std::path::Path;

/// Reads and validates the whole WAL.
pub fn read(directory: &Path) -> Result<RecoveredWal, Box<dyn Error>> {
    // Nothing is written to the WAL here, so 0 will do for the random key that marks new write batches.
    let options = Options::new(0, 0..TOKENS);
    let mut disk = ReadOnlyDisk::open()?;
    disk.set_progress(Progress::reading("reading the WAL", directory));
    Ok(wal::recover_all(&mut disk, directory, options)?)
}

/// The index of the WAL's last entry.
pub fn last(log: &RecoveredWal) -> u64 {
    log.entries.last().map_or(log.entries_after, |entry| entry.index)
}
