//! Protects the file that a command is told to write to. A command replaces only what it has written itself, so that
//! scripts can reuse a name. Any other file is kept under a new name, or refused.

use crate::stderr_line;
use ringd_backup::restore::is_restored_file;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf, absolute};

/// Enough to recognize each kind of output.
const START_BYTES: u64 = 4096;
/// The magic number of bbolt, after the header of the first page.
const BBOLT_MAGIC: [u8; 4] = 0xed0c_daed_u32.to_le_bytes();
const BBOLT_MAGIC_OFFSET: usize = 16;
/// The hash after a snapshot's last page.
const HASH_BYTES: u64 = 32;

/// The first bytes and the length of the regular file that `path` leads to; `None` if there is none, or it is empty.
/// An unreadable file has no first bytes, and so passes for nobody's output.
pub fn existing(path: &Path) -> Option<(Vec<u8>, u64)> {
    let metadata = fs::metadata(path)
        .ok()
        .filter(|found| found.is_file() && found.len() > 0)?;
    let mut start = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(START_BYTES).read_to_end(&mut start));
    Some((start, metadata.len()))
}

/// Whether a file is from `snapshot save`. etcd's own database has no hash.
pub fn is_saved_snapshot(start: &[u8], length: u64) -> bool {
    let is_bbolt = start
        .get(BBOLT_MAGIC_OFFSET..)
        .is_some_and(|rest| rest.starts_with(&BBOLT_MAGIC));
    is_bbolt && length % 512 == HASH_BYTES && !is_restored_file(start)
}

/// Whether renaming a file to `path` would lose one that `is_own` does not recognize by its start and length. Fails if
/// it would replace a device or one of a member's files.
pub fn must_keep(path: &Path, is_own: impl Fn(&[u8], u64) -> bool) -> Result<bool, String> {
    let Some(found) = path.symlink_metadata().ok().filter(|found| !found.is_dir()) else {
        return Ok(false);
    };
    let directory = absolute(path).and_then(|path| path.with_file_name("").canonicalize());
    let is_in_member = directory.is_ok_and(|directory| directory.ends_with("member/snap"));
    if is_in_member || path.extension().is_some_and(|extension| extension == "wal") {
        return Err(format!(
            "{} is one of a member's files; name another file",
            path.display()
        ));
    }
    // Only the link is replaced.
    if found.is_symlink() {
        return Ok(false);
    }
    if !found.is_file() {
        return Err(format!(
            "{}: the output exists and is not a regular file",
            path.display()
        ));
    }
    Ok(existing(path).is_some_and(|(start, length)| !is_own(&start, length)))
}

/// The first of `PATH.LABEL-1`, `PATH.LABEL-2` and so on that does not exist.
pub fn unused_name(path: &Path, label: &str) -> PathBuf {
    let mut names = (1..u64::MAX).map(|number| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{label}-{number}"));
        PathBuf::from(name)
    });
    names.find(|name| name.symlink_metadata().is_err()).unwrap_or_default()
}

/// Moves the file at `path` out of the way of `command`, and says so.
pub fn keep(path: &Path, command: &str) -> Result<(), String> {
    let kept = unused_name(path, "kept");
    let (from, to) = (path.display(), kept.display());
    fs::rename(path, &kept).map_err(|error| format!("failed to rename the existing {from} to {to}: {error}"))?;
    stderr_line!("Warning: {from} existed and is not an earlier output of `{command}`; it is kept as {to}");
    Ok(())
}

/// Creates a file that only this user can read, in place of any file or link at `path`. An old file is never reused,
/// because it would keep its mode, its owner, its other names, and whoever has it open.
pub fn create_private(path: &Path) -> io::Result<File> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::options().write(true).create_new(true).mode(0o600).open(path),
    }
}

/// Renames a file or directory durably.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    for path in [to, from] {
        File::open(absolute(path)?.with_file_name(""))?.sync_all()?;
    }
    Ok(())
}
