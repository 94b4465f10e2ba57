//! Where temporary files go. They have no name, so no other user can open them, and they vanish with the process, also
//! if that is killed.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// /tmp comes second, because it is often in memory. The pods of the Helm chart can write only to the first.
const DEFAULT_DIRECTORIES: [&str; 2] = ["/var/tmp", "/tmp"];
/// Copies are synced in pieces of this size, because a burst of writeback delays etcd's syncs on the same disk.
const SYNC_BYTES: u64 = 16 << 20;

/// A temporary file can't be created, written or read.
#[derive(Debug, thiserror::Error)]
#[error("failed to use a temporary file in {}: {}; TMPDIR names another directory", directory().display(), .0)]
pub struct TemporaryFileError(#[from] pub io::Error);

/// `TMPDIR`, or else the default directories, the better one first.
pub fn directories() -> Vec<PathBuf> {
    match std::env::var_os("TMPDIR").filter(|chosen| !chosen.is_empty()) {
        Some(chosen) => vec![chosen.into()],
        None => DEFAULT_DIRECTORIES.map(PathBuf::from).to_vec(),
    }
}

/// The first of the [`directories`] that can be written to, or else the first.
pub fn directory() -> PathBuf {
    let mut directories = directories();
    let writable = directories.iter().position(|directory| file_in(directory).is_ok());
    directories.swap_remove(writable.unwrap_or(0))
}

pub fn file() -> Result<File, TemporaryFileError> {
    Ok(file_in(&directory())?)
}

pub fn file_in(directory: &Path) -> io::Result<File> {
    let file = tempfile::tempfile_in(directory)?;
    // A file system without modes refuses this, and the missing name protects the file there too.
    let _ = file.set_permissions(Permissions::from_mode(0o600));
    Ok(file)
}

/// A path that opens the same file for as long as `file` is open, even if it has no name.
pub fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Appends to a file of `length` bytes, which may share its disk with a member.
pub fn append(file: &mut File, length: u64, bytes: &[u8]) -> io::Result<()> {
    file.write_all(bytes)?;
    if (length + bytes.len() as u64) / SYNC_BYTES > length / SYNC_BYTES {
        file.sync_data()?;
    }
    Ok(())
}
