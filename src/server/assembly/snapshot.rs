//! Decides whether `--initial-snapshot` can be restored, for startup and for `--check-config`.

use ringd_config::assembly::{InitialSnapshot, RestoredRevision};
use ringd_conversion::backup_hash::{self, BackupError};
use ringd_disk::file_system::FileSystem;
use ringd_log_core::revision_for_bump;
use ringd_reactor::disk::OsFileSystem;
use ringd_state_machine::state::backend::{EtcdDbImportError, EtcdDbImporter};
use ringd_state_machine::state::members::Member;
use ringd_storage::bbolt::is_database;
use ringd_storage::pages::is_page_file;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The bytes at the start of a file that cover both meta pages of a database.
const START_BYTES: u64 = 8192;

/// The formats in which snapshots are stored: the offset and the bytes of a signature, and the words for the file.
const PACKINGS: &[(usize, &[u8], &str)] = &[
    (0, b"\x1f\x8b", "compressed with gzip"),
    (0, b"\x28\xb5\x2f\xfd", "compressed with zstd"),
    // pzstd begins with a skippable frame.
    (0, b"\x50\x2a\x4d\x18", "compressed with zstd"),
    (0, b"\xfd7zXZ", "compressed with xz"),
    (0, b"BZh", "compressed with bzip2"),
    (0, b"\x04\x22\x4d\x18", "compressed with lz4"),
    (0, b"PK", "a zip archive"),
    (257, b"ustar", "a tar archive"),
];

#[derive(Debug, thiserror::Error)]
pub enum InitialSnapshotError {
    #[error(transparent)]
    Hash(#[from] BackupError),
    #[error("{} is not a regular file; save the snapshot in one, and name that", .0.display())]
    NotAFile(PathBuf),
    #[error("{} is empty", .0.display())]
    Empty(PathBuf),
    #[error("{} is {}; unpack it, and name the snapshot that it holds", .0.display(), .1)]
    Packed(PathBuf, &'static str),
    #[error("{} is a page file; make a snapshot of it with `ringctl snapshot convert`", .0.display())]
    PageFile(PathBuf),
    #[error("{} does not begin like a snapshot; if it is encrypted or encoded, decode it first", .0.display())]
    Foreign(PathBuf),
    #[error(
        "{} does not end with a hash; it is truncated, or not from `ringctl snapshot save` or `ringctl backup restore`",
        .0.display()
    )]
    NoHash(PathBuf),
    #[error(transparent)]
    Contents(#[from] EtcdDbImportError),
}

/// Verifies the file's format and hash. Returns the snapshot with the revision for a restore at `unix_time`.
pub(super) fn verify(snapshot: &InitialSnapshot, unix_time: Duration) -> Result<InitialSnapshot, InitialSnapshotError> {
    let path = snapshot.path.clone();
    check_format(&path)?;
    if !backup_hash::check(&path, |_| drop::<u64>)? {
        return Err(InitialSnapshotError::NoHash(path));
    }
    let revision = match snapshot.revision {
        RestoredRevision::BumpedBy(amount @ 1..) => revision_for_bump(amount, unix_time),
        revision => revision,
    };
    Ok(InitialSnapshot { path, revision })
}

/// Runs the bootstrap of a cluster of `members` from the snapshot, without writing a file.
pub(crate) fn rehearse(
    snapshot: &InitialSnapshot,
    members: &[Member],
    unix_time: Duration,
) -> Result<(), InitialSnapshotError> {
    let InitialSnapshot { path, revision } = verify(snapshot, unix_time)?;
    let disk = &mut OsFileSystem.disk();
    Ok(EtcdDbImporter::rehearse_restore(disk, &path, members, revision)?)
}

fn check_format(path: &Path) -> Result<(), InitialSnapshotError> {
    let unreadable = |source: io::Error| BackupError::Unreadable {
        path: path.to_path_buf(),
        source,
    };
    // Opening a named pipe would block, and a restore reads the file more than once.
    if !path.metadata().map_err(unreadable)?.is_file() {
        return Err(InitialSnapshotError::NotAFile(path.to_path_buf()));
    }
    let mut start = Vec::new();
    let read = File::open(path).and_then(|file| file.take(START_BYTES).read_to_end(&mut start));
    read.map_err(unreadable)?;
    let has = |offset: usize, signature| start.get(offset..).is_some_and(|rest| rest.starts_with(signature));
    let packing = PACKINGS.iter().find(|(offset, signature, _)| has(*offset, signature));
    let path = path.to_path_buf();
    // A page file begins with a checksum, which can look like a signature.
    Err(match packing {
        _ if is_page_file(&start) => InitialSnapshotError::PageFile(path),
        Some((_, _, packing)) => InitialSnapshotError::Packed(path, packing),
        None if is_database(&start) => return Ok(()),
        None if start.is_empty() => InitialSnapshotError::Empty(path),
        None => InitialSnapshotError::Foreign(path),
    })
}
