//! Keeps the warning that the members' data differs across restarts (safety rule 53).

use ringd_log_core::boot::file_names::DIFFERENCE_FILE;
use ringd_log_core::peer_protocol::hashes::Difference;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

pub(crate) fn recorded(directory: &Path) -> Option<Difference> {
    match fs::metadata(directory.join(DIFFERENCE_FILE)).ok()?.len() {
        0 => Some(Difference::Known),
        _ => Some(Difference::Outvoted),
    }
}

/// Durably sets or clears the warning. This function blocks.
pub(crate) fn record(directory: &Path, difference: Option<Difference>) {
    let path = directory.join(DIFFERENCE_FILE);
    let write = |text: &str| {
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    let changed = match difference {
        Some(Difference::Known) => write(""),
        Some(Difference::Outvoted) => write("outvoted\n"),
        None => fs::remove_file(&path),
    };
    if let Err(error) = changed.and_then(|()| File::open(directory)?.sync_all()) {
        tracing::warn!(%error, "failed to record whether the members' data differs; keeping that in memory");
    }
}
