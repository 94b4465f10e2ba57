//! Checks and prepares the data directory at startup.
//!
//! A directory that holds etcd's data, or a WAL without ringd's page file, is refused before anything in it is created,
//! changed or synced.

pub use super::database::PAGE_FILE;

use super::database::DatabaseKind;
use super::{BootError, BootOptions};
use crate::checkpoint::log_warnings;
use crate::consensus::replica::ReplicaError;
use crate::repair::lost_term;
use ringd_disk::disk::{Disk, DiskError, Operation};
use ringd_state_machine::state_table::{MemberState, MemberStates};
use ringd_storage::pages::PageStore;
use ringd_storage::wal;
use std::path::{Path, PathBuf};

/// A complete, durable page file built from a snapshot. Startup replaces the member's page file with it.
pub const INSTALLING_FILE: &str = "db.ringd.installing";
/// The page file being built from a received snapshot. Startup deletes it.
pub const RECEIVED_FILE: &str = "db.ringd.received";
/// The snapshot as received, in etcd's database format. Startup deletes it.
pub(crate) const SNAPSHOT_FILE: &str = "snapshot.received";
/// The part of a native snapshot that has arrived. Startup keeps it, so that the transfer can resume.
pub const PARTIAL_FILE: &str = "db.ringd.partial";
/// The empty page file of a member that has started without its corrupt one.
pub(crate) const EMPTY_PAGE_FILE: &str = "db.ringd.empty";
/// The page file that a repair has set aside.
pub const CORRUPT_FILE: &str = "db.ringd.corrupt";

/// The directory of the page file.
pub fn snap_directory(data: &Path) -> PathBuf {
    data.join("member").join("snap")
}

/// Fails if etcd's database is in the page file's place. It may have been copied there since the process started.
pub(crate) fn refuse_etcd_data<D: Disk>(disk: &mut D, boot: &BootOptions) -> Result<(), BootError> {
    let snap = snap_directory(&boot.data_directory);
    match DatabaseKind::of(disk, &snap)? {
        DatabaseKind::Etcd => Err(BootError::EtcdData {
            path: snap.join(PAGE_FILE),
        }),
        _ => Ok(()),
    }
}

/// Creates the page store of a member that starts without its corrupt page file, which stays as it is.
pub(super) fn open_empty_pages<D: Disk>(disk: &mut D, boot: &BootOptions) -> Result<PageStore, BootError> {
    let path = snap_directory(&boot.data_directory).join(EMPTY_PAGE_FILE);
    Ok(PageStore::create(disk, &path, boot.pages.clone())?)
}

/// Opens the file that names the newest WAL segment, and checks that the WAL still reaches it. Changes nothing.
pub fn open_tracker<D: Disk>(disk: &mut D, data: &Path, wal: &Path) -> Result<wal::NewestSegmentFile, BootError> {
    let snap = snap_directory(data);
    wal::NewestSegmentFile::open(disk, &snap, wal).map_err(|error| match error {
        wal::IncompleteWalError::Disk(error) => error.into(),
        lost => wal_lost(data, lost.to_string()),
    })
}

pub(super) fn wal_lost(data: &Path, problem: String) -> BootError {
    let pages = snap_directory(data).join(PAGE_FILE);
    BootError::WalLost { problem, pages }
}

/// For a directory in which no file tracks the last segment: an older release's, or a restored one that never started.
pub(super) fn untracked_wal_lost(data: &Path, wal: &Path, applied: u64) -> BootError {
    let problem = format!(
        "the WAL is missing: {} has no segment, but the page file holds data up to entry {applied}",
        wal.display()
    );
    wal_lost(data, problem)
}

/// Opens the page store, creating the directories and the page file if they are missing.
pub(super) fn open_pages<D: Disk>(disk: &mut D, boot: &BootOptions) -> Result<PageStore, BootError> {
    let member = boot.data_directory.join("member");
    let snap = member.join("snap");
    let pages = snap.join(PAGE_FILE);
    let wal = boot.wal_directory.clone();
    let has_pages = DatabaseKind::of(disk, &snap)? == DatabaseKind::PageFile;
    let has_log = wal::exists(disk, &wal).map_err(ReplicaError::from)?;
    if has_log && !has_pages {
        return Err(BootError::LogWithoutPages { wal, pages });
    }
    for directory in [&boot.data_directory, &member, &snap] {
        let path = directory.clone();
        disk.call(Operation::CreateDirectory { path })?;
    }
    let created = if has_pages {
        None
    } else {
        Some(PageStore::create(disk, &pages, boot.pages.clone())?)
    };
    sync_directories(disk, &boot.data_directory, &member, &snap)?;
    let mut store = match created {
        Some(store) => store,
        None => PageStore::open(disk, &pages, boot.pages.clone())?,
    };
    log_warnings(&mut store);
    let applied = store.root().fields().applied_index;
    if !has_log && applied > 0 {
        return Err(untracked_wal_lost(&boot.data_directory, &wal, applied));
    }
    Ok(store)
}

/// Syncs the directories at every startup: the process that created them may have crashed before it synced them.
fn sync_directories<D: Disk>(disk: &mut D, data: &Path, member: &Path, snap: &Path) -> Result<(), DiskError> {
    for directory in [snap, member, data] {
        let path = directory.to_path_buf();
        disk.call(Operation::SyncDirectory { path })?;
    }
    let path = match data.parent() {
        Some(parent) if parent.as_os_str().is_empty() => PathBuf::from("."),
        Some(parent) => parent.to_path_buf(),
        None => return Ok(()),
    };
    match disk.call(Operation::SyncDirectory { path }) {
        // If ringd may not open the parent, it did not create the data directory there and need not sync it.
        Err(error) if error.source.kind() == std::io::ErrorKind::PermissionDenied => Ok(()),
        other => other.map(|_| ()),
    }
}

/// The states of a stopped member, from the `names` in its `member/snap`.
pub fn stored_states(names: &[String]) -> MemberStates {
    MemberStates::NONE
        .with_if(MemberState::WithoutLog, lost_term::among(names).is_some())
        .with_if(
            MemberState::Installing,
            names.iter().any(|name| name == INSTALLING_FILE),
        )
}
