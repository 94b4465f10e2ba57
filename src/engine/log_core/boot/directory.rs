//! Checks and prepares the data directory at startup, including the guard file that keeps etcd out of it.
//!
//! A directory that holds etcd's data, or a WAL without ringd's page file, is refused before anything in it is created,
//! changed or synced.
//!
//! From before its first WAL record, a ringd directory holds [`GUARD_FILE`] under the name of etcd's database. etcd
//! opens that file first, finds no database, and exits with an error that names it. Without the guard, etcd would
//! replay or skip ringd's WAL and serve the result.

use super::{BootError, BootOptions, lost_term};
use crate::consensus::replica::ReplicaError;
use crate::log_core::storage::checkpoint::log_warnings;
use ringd_base::io::buffer::AlignedBuffer;
use ringd_base::io::disk::{Disk, DiskError, OpenMode, Operation};
use ringd_state_machine::state_table::{MemberState, MemberStates};
use ringd_storage::pages::PageStore;
use ringd_storage::wal;
use std::path::{Path, PathBuf};

/// The page file's name in `member/snap`.
pub const PAGE_FILE: &str = "db.ringd";
/// A complete, durable page file built from a snapshot. Startup replaces the member's page file with it.
pub const INSTALLING_FILE: &str = "db.ringd.installing";
/// The page file being built from a received snapshot. Startup deletes it.
pub const RECEIVED_FILE: &str = "db.ringd.received";
/// The snapshot as received, in etcd's database format. Startup deletes it.
pub const SNAPSHOT_FILE: &str = "snapshot.received";
/// The part of a native snapshot that has arrived. Startup keeps it, so that the transfer can resume.
pub const PARTIAL_FILE: &str = "db.ringd.partial";
/// The empty page file of a member that has started without its corrupt one.
pub(super) const EMPTY_PAGE_FILE: &str = "db.ringd.empty";
/// The name of etcd's database in `member/snap`, which ringd uses for the guard file.
pub const GUARD_FILE: &str = "db";
/// The guard file's name while it is being written.
const GUARD_TEMPORARY: &str = "db.guard";
/// The first line of the guard file.
pub const GUARD_MARK: &str = "ringd data directory\n";
/// The text of the guard file after its first line.
const GUARD_TEXT: &str = "
This is not an etcd database. The data is in db.ringd beside this file and in the write-ahead log, and it belongs to
ringd: start ringd on this directory, not etcd. This file is here so that an etcd started by mistake ends with an error
instead of beginning with an empty store. Do not remove it. `ringctl export` converts the directory for etcd.
";
/// The guard file's length: two bbolt pages, so that bbolt rejects the file for its contents and not for its size.
pub const GUARD_BYTES: usize = 8192;

/// The directory of the page file.
pub fn snap_directory(data: &Path) -> PathBuf {
    data.join("member").join("snap")
}

/// Whether a file that has `length` bytes and begins with `start` is the guard file. Every bbolt database is longer, so
/// the length identifies a guard file whose text is corrupt.
pub fn is_guard_content(start: &[u8], length: u64) -> bool {
    start.starts_with(GUARD_MARK.as_bytes()) || length == GUARD_BYTES as u64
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
        lost => BootError::WalLost {
            problem: lost.to_string(),
            pages: snap.join(PAGE_FILE),
        },
    })
}

/// Opens the page store, creating the directories, the guard and the page file if they are missing.
pub(super) fn open_pages<D: Disk>(disk: &mut D, boot: &BootOptions) -> Result<PageStore, BootError> {
    let member = boot.data_directory.join("member");
    let snap = member.join("snap");
    let pages = snap.join(PAGE_FILE);
    let wal = boot.wal_directory.clone();
    let found = DataDirContents::inspect(disk, &snap, &wal)?;
    if found.etcd_data {
        let path = snap.join(GUARD_FILE);
        return Err(BootError::EtcdData { path });
    }
    if found.log && !found.pages {
        return Err(BootError::LogWithoutPages { wal, pages });
    }
    for directory in [&boot.data_directory, &member, &snap] {
        let path = directory.clone();
        disk.call(Operation::CreateDirectory { path })?;
    }
    if !found.guard {
        make_guard(disk, &snap)?;
    }
    let created = if found.pages {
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
    if !found.log && applied > 0 {
        // No file tracks the last WAL segment: an older release's directory, or a restored one that never started.
        let problem = format!(
            "the WAL is missing: {} has no segment, but the page file holds data up to entry {applied}",
            wal.display()
        );
        return Err(BootError::WalLost { problem, pages });
    }
    Ok(store)
}

/// The files found in a data directory.
struct DataDirContents {
    /// Whether ringd's guard file, which keeps etcd from starting in the directory, exists.
    guard: bool,
    /// A file has the guard file's name but other contents, so it is taken for etcd's database.
    etcd_data: bool,
    /// ringd's page file exists.
    pages: bool,
    /// WAL segments exist.
    log: bool,
}

impl DataDirContents {
    /// Finds out which files the data directory holds, without changing anything on disk.
    fn inspect<D: Disk>(disk: &mut D, snap: &Path, wal: &Path) -> Result<DataDirContents, BootError> {
        let names = match disk.list(snap) {
            Err(error) if error.is_not_found() => Vec::new(),
            other => other?,
        };
        let has = |file: &str| names.iter().any(|name| name == file);
        let guard = has(GUARD_FILE) && is_guard(disk, &snap.join(GUARD_FILE))?;
        Ok(DataDirContents {
            guard,
            etcd_data: has(GUARD_FILE) && !guard,
            pages: has(PAGE_FILE),
            log: wal::exists(disk, wal).map_err(ReplicaError::from)?,
        })
    }
}

/// Whether the file is ringd's guard file, which keeps etcd from starting, rather than etcd's database.
pub fn is_guard<D: Disk>(disk: &mut D, path: &Path) -> Result<bool, DiskError> {
    let (file, file_length) = disk.open(path, OpenMode::ReadOnly)?;
    let read = disk.read(file, 0, ringd_base::io::buffer::ALIGNMENT);
    disk.call(Operation::Close { file })?;
    match read {
        Ok((buffer, length)) => Ok(is_guard_content(&buffer[..length], file_length)),
        Err(error) if error.is_medium_error() && is_guard_content(&[], file_length) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Creates the guard file; its contents and name are durable on return.
pub fn make_guard<D: Disk>(disk: &mut D, snap: &Path) -> Result<(), DiskError> {
    let text = [GUARD_MARK, GUARD_TEXT].concat();
    let mut buffer = AlignedBuffer::zeroed(GUARD_BYTES);
    buffer[..text.len()].copy_from_slice(text.as_bytes());
    disk.write_atomically(&snap.join(GUARD_FILE), &snap.join(GUARD_TEMPORARY), buffer)?;
    let path = snap.to_path_buf();
    disk.call(Operation::SyncDirectory { path }).map(|_| ())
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
