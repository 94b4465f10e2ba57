//! Completes the installation of a snapshot from another member (safety rule 9).
//!
//! `snapshots::install` lists the steps. Startup performs the last two: it restarts the WAL from the
//! snapshot, and renames the snapshot's page file over the old one.

use super::directory::{EMPTY_PAGE_FILE, INSTALLING_FILE, PAGE_FILE, RECEIVED_FILE, SNAPSHOT_FILE, snap_directory};
use super::repair::set_page_file_aside;
use super::{BootError, BootOptions, applied};
use crate::consensus::bootstrap::restart_from_snapshot;
use ringd_disk::disk::{Disk, DiskError, Operation};
use ringd_storage::pages::PageStore;
use std::path::Path;

/// Finishes a snapshot installation begun before this startup, and removes snapshots that were only received.
pub(crate) fn finish<D: Disk>(disk: &mut D, boot: &BootOptions) -> Result<(), BootError> {
    let snap = snap_directory(&boot.data_directory);
    let names = match disk.list(&snap) {
        Err(error) if error.is_not_found() => return Ok(()),
        other => other?,
    };
    for name in [RECEIVED_FILE, SNAPSHOT_FILE, EMPTY_PAGE_FILE] {
        if names.iter().any(|other| other == name) {
            let path = snap.join(name);
            disk.call(Operation::Remove { path })?;
        }
    }
    if !names.iter().any(|name| name == INSTALLING_FILE) {
        return Ok(());
    }
    // The previous process may have crashed before the rename was durable, and the WAL must not restart from the
    // snapshot until it is (safety rule 1).
    disk.call(Operation::SyncDirectory { path: snap.clone() })?;
    let path = snap.join(INSTALLING_FILE);
    let store = PageStore::open(disk, &path, boot.pages.clone())?;
    let applied = applied(store.root(), &path)?;
    let file = store.file();
    drop(store);
    disk.call(Operation::Close { file })?;
    restart_from_snapshot(disk, &boot.wal_directory, &boot.replica, &applied)?;
    if boot.repair.replaces_corrupt {
        set_page_file_aside(disk, &snap)?;
    }
    rename_durably(disk, &path, &snap.join(PAGE_FILE))?;
    tracing::info!(index = applied.position.index, "applied snapshot");
    Ok(())
}

/// Renames a file and syncs its directory.
fn rename_durably<D: Disk + ?Sized>(disk: &mut D, from: &Path, to: &Path) -> Result<(), DiskError> {
    let from = from.to_path_buf();
    let to = to.to_path_buf();
    let path = to.parent().unwrap_or(Path::new("/")).to_path_buf();
    disk.call(Operation::Rename { from, to })?;
    disk.call(Operation::SyncDirectory { path }).map(|_| ())
}
