//! Deletes the copies of a member's data that an import, an export or a repair has left, since they keep deleted
//! values.
//!
//! A member that is ready has rebuilt its state from its new files, and has every committed entry. So it needs none of
//! the copies, and neither does an export. They stay for the operator until the next compaction, because before that
//! the member's own history has the deleted values too.

use crate::repairs::corrupt_files;
use ringd_conversion::delete_superseded;
use ringd_log_core::boot::BootOptions;
use ringd_log_core::boot::directory::snap_directory;
use ringd_log_core::core::LogCore;
use ringd_reactor::disk::OsFileSystem;
use ringd_reactor::roles::CpuSet;
use std::path::Path;
use std::time::Duration;
use std::{fs, io, thread};

/// A member without compactions keeps the copies for this long.
const KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// The time at which one log core's old copies are deleted.
pub(super) struct OldCopies {
    /// The compact revision when the log core started; `None` once the deletion has begun.
    compact_revision: Option<i64>,
    expires_at: Duration,
}

impl OldCopies {
    pub(super) fn new(core: &LogCore, now: Duration) -> OldCopies {
        OldCopies {
            compact_revision: Some(core.state().readable().compact_revision),
            expires_at: now + KEPT_FOR,
        }
    }

    /// Begins to delete the copies in the background, if that is due.
    pub(super) fn delete_if_due(&mut self, core: &LogCore, boot: &BootOptions, cpus: &CpuSet, now: Duration) {
        let is_due = |at_start: &mut i64| {
            let is_outdated = core.state().readable().compact_revision > *at_start || now >= self.expires_at;
            is_outdated && core.is_ready() && !core.is_repairing()
        };
        if self.compact_revision.take_if(is_due).is_none() {
            return;
        }
        let data = boot.data_directory.clone();
        let wal = boot.wal_directory.clone();
        let cpus = cpus.clone();
        let run = move || {
            cpus.pin_this_thread();
            if let Err(error) = delete(&data, &wal) {
                tracing::warn!(%error, "failed to delete old copies of the data; retrying after the next startup");
            }
        };
        if let Err(error) = thread::Builder::new().name("tidy".to_string()).spawn(run) {
            tracing::warn!(%error, "failed to spawn the thread that deletes old copies of the data; keeping them");
        }
    }
}

fn delete(data: &Path, wal: &Path) -> io::Result<()> {
    for path in [corrupt_files(&snap_directory(data)), corrupt_files(wal)].concat() {
        match fs::remove_file(&path) {
            Ok(()) => tracing::info!(path = %path.display(), "deleted an old copy of this member's data"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
        }
    }
    delete_superseded(OsFileSystem, data, wal).map_err(io::Error::other)
}
