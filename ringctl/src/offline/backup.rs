//! Verifies a backup's hash, and shows the progress.

use crate::progress::Progress;
use ringd_runtime::backup_hash::{self, BackupError};
use std::path::Path;

/// Verifies the file against its trailing hash. Returns `false` if it has none.
pub fn check_hash(path: &Path) -> Result<bool, BackupError> {
    backup_hash::check(path, |total| {
        let mut progress = Progress::of("hashing", total);
        move |bytes: u64| progress.advance(bytes)
    })
}

/// Like `check_hash`, but a missing hash is an error.
pub fn require_hash(path: &Path) -> Result<(), BackupError> {
    if check_hash(path)? {
        return Ok(());
    }
    let path = path.to_path_buf();
    let length = std::fs::metadata(&path).map_or(0, |metadata| metadata.len());
    Err(BackupError::NoHash { path, length })
}
