//! Tells what `member/snap/db` is: ringd's page file has the name of etcd's database.
//!
//! So a copy of that file holds the data, as etcd's procedures expect. It also keeps etcd out of the directory: etcd
//! opens the file first, finds no database, and exits. Without that file, etcd would replay or skip ringd's WAL and
//! serve the result.

use ringd_disk::disk::{Disk, DiskError, OpenMode, Operation};
use ringd_storage::limits::pages::PAGE_BYTES;
use ringd_storage::pages::is_page_file;
use ringd_storage::{bbolt, wal};
use std::io::ErrorKind;
use std::path::Path;

/// The name of the page file, and of etcd's database, in `member/snap`.
pub const PAGE_FILE: &str = "db";
/// The page file's name during a conversion, and in the directories of earlier releases until startup converts them.
pub const OLD_PAGE_FILE: &str = "db.ringd";
/// The first line of the guard file, which keeps etcd out while the page file has its old name.
pub const GUARD_MARK: &str = "ringd data directory\n";
/// The guard file's length: two bbolt pages, so that bbolt rejects the file for its contents and not for its size.
pub const GUARD_BYTES: usize = 8192;

/// The contents of `member/snap/db`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseKind {
    Missing,
    /// ringd's page file, which may be corrupt.
    PageFile,
    Guard,
    /// etcd's database, which may be corrupt or have zero length.
    Etcd,
}

impl DatabaseKind {
    /// Inspects the directory `snap`, and changes nothing.
    pub fn of<D: Disk>(disk: &mut D, snap: &Path) -> Result<DatabaseKind, DiskError> {
        let (start, length) = match read_start(disk, &snap.join(PAGE_FILE)) {
            Err(error) if matches!(error.source.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(DatabaseKind::Missing);
            }
            Err(error) if error.is_medium_error() && has_files_of_ringd(&disk.list(snap)?) => {
                return Ok(DatabaseKind::PageFile);
            }
            read => read?,
        };
        Ok(if is_page_file(&start) {
            DatabaseKind::PageFile
        } else if bbolt::is_database(&start) {
            DatabaseKind::Etcd
        } else if start.starts_with(GUARD_MARK.as_bytes()) || length == GUARD_BYTES as u64 {
            // Every database and page file is longer, so the length identifies a guard file whose text is corrupt.
            DatabaseKind::Guard
        } else if has_files_of_ringd(&disk.list(snap)?) {
            DatabaseKind::PageFile
        } else {
            DatabaseKind::Etcd
        })
    }
}

/// Whether a file begins like the `db` of etcd or of 0.3.0, as after an old copy was written over the directory.
pub fn is_foreign(start: &[u8]) -> bool {
    bbolt::is_database(start) || start.starts_with(GUARD_MARK.as_bytes())
}

/// Whether the `names` in `member/snap` show that ringd has used the directory, whatever has become of its page file.
pub fn has_files_of_ringd(names: &[String]) -> bool {
    wal::NewestSegmentFile::is_among(names) || names.iter().any(|name| name == OLD_PAGE_FILE)
}

/// A file's first page, and its length.
fn read_start<D: Disk>(disk: &mut D, path: &Path) -> Result<(Vec<u8>, u64), DiskError> {
    let (file, length) = disk.open(path, OpenMode::ReadOnly)?;
    let read = disk.read(file, 0, PAGE_BYTES);
    disk.call(Operation::Close { file })?;
    read.map(|(buffer, filled)| (buffer[..filled].to_vec(), length))
}
