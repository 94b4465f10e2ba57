//! Verifies a backup's hash, and shows the progress.

use super::input;
use ringctl_output::progress::Progress;
use ringd_conversion::backup_hash::{self, BackupError};
use std::error::Error;
use std::path::Path;

/// Verifies the file against its trailing hash. Returns `false` if it has none.
pub fn check_hash(name: &Path) -> Result<bool, Box<dyn Error>> {
    let mut checked = backup_hash::check(&input::prepare(name)?, |total| {
        let mut progress = Progress::of("hashing", total);
        move |bytes: u64| progress.advance(bytes)
    });
    if let Err(BackupError::Unreadable { path, .. } | BackupError::WrongHash { path, .. }) = &mut checked {
        *path = name.to_path_buf();
    }
    Ok(checked?)
}

/// Like `check_hash`, but a missing hash is an error.
pub fn require_hash(path: &Path) -> Result<(), Box<dyn Error>> {
    if check_hash(path)? {
        return Ok(());
    }
    let path = path.to_path_buf();
    let length = std::fs::metadata(input::location(&path)).map_or(0, |metadata| metadata.len());
    Err(BackupError::NoHash { path, length }.into())
}
