//! A snapshot of another member in place of what this one holds (rule 9).
//!
//! `snapshot_install` has the order of what happens. A start does the last two steps of it: it lets the log begin anew
//! behind the snapshot, and puts its page file in the place of the old one.

use super::directory::PAGE_FILE;
use super::{Boot, BootError, applied};
use crate::consensus::bootstrap::restart_from_snapshot;
use crate::io::disk::{Disk, DiskError, Operation};
use crate::pages::PageStore;
use crate::peers::snapshot_receiver::{INSTALLING_FILE, RECEIVED_FILE, SNAPSHOT_FILE};
use std::path::Path;

/// Finishes an installation that the last life of the member began.
pub(in crate::log_core) fn finish<D: Disk>(disk: &mut D, boot: &Boot) -> Result<(), BootError> {
    let snap = boot.data_directory.join("member").join("snap");
    let names = match disk.list(&snap) {
        Err(error) if error.is_not_found() => return Ok(()),
        other => other?,
    };
    for name in [RECEIVED_FILE, SNAPSHOT_FILE] {
        if names.iter().any(|other| other == name) {
            let path = snap.join(name);
            disk.call(Operation::Remove { path })?;
        }
    }
    if !names.iter().any(|name| name == INSTALLING_FILE) {
        return Ok(());
    }
    // The last life may have died before the name was durable, and without it the log must not begin anew (rule
    // 1).
    disk.call(Operation::SyncDirectory { path: snap.clone() })?;
    let path = snap.join(INSTALLING_FILE);
    let store = PageStore::open(disk, &path, boot.pages.clone())?;
    let applied = applied(store.root(), &path)?;
    let file = store.file();
    drop(store);
    disk.call(Operation::Close { file })?;
    restart_from_snapshot(disk, &boot.wal_directory, &boot.replica, &applied)?;
    rename_durably(disk, &path, &snap.join(PAGE_FILE))?;
    tracing::info!(index = applied.position.index, "installed a snapshot of another member");
    Ok(())
}

/// Gives a file another name, durably.
fn rename_durably<D: Disk + ?Sized>(disk: &mut D, from: &Path, to: &Path) -> Result<(), DiskError> {
    let (from, to) = (from.to_path_buf(), to.to_path_buf());
    let path = to.parent().unwrap_or(Path::new("/")).to_path_buf();
    disk.call(Operation::Rename { from, to })?;
    disk.call(Operation::SyncDirectory { path }).map(|_| ())
}
