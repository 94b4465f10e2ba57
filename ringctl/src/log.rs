//! A member's log, read as a start reads it, from its first segment on and without a change.

use crate::disk::ReadOnly;
use crate::progress::Progress;
use ringd::wal::{self, Options, Recovered, TOKENS};
use std::error::Error;
use std::path::Path;

/// Reads and checks all of it.
pub fn read(directory: &Path) -> Result<Recovered, Box<dyn Error>> {
    // Nothing is written, so the key of what would be does not matter.
    let options = Options::new(0, 0..TOKENS);
    let mut disk = ReadOnly::open()?;
    disk.watch(Progress::reading("reading the log", directory));
    Ok(wal::recover_all(&mut disk, directory, options)?)
}

/// The index of its last entry.
pub fn last(log: &Recovered) -> u64 {
    log.entries.last().map_or(log.entries_after, |entry| entry.index)
}
