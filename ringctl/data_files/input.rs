//! Lets every command read a snapshot that is compressed, or that comes through a pipe or standard input.
//!
//! A database is read at random offsets, so such an input is unpacked into a temporary file first. That happens once,
//! because a command opens its input several times and a pipe can be read only once. Commands keep using the input's
//! name, which is what errors should show. Only the places that open it ask for its [`location`].

use super::packing::{Packing, UnpackError, Unpacker, read_start};
use ringctl_output::progress::Activity;
use ringctl_output::stderr_line;
use ringctl_output::temporary::{self, TemporaryFileError};
use ringd_disk::file_system::FileSystem;
use ringd_reactor::disk::OsFileSystem;
use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, IsTerminal};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, Once, PoisonError};

const DASH: &str = "-";
const STANDARD_INPUT: &str = "/dev/stdin";
/// Twice the size that etcd recommends at most.
const UNPACKED_BYTES_MAX: u64 = 16 << 30;

/// The temporary copies by the names of their inputs. They last until the process ends.
static COPIES: Mutex<BTreeMap<PathBuf, File>> = Mutex::new(BTreeMap::new());

/// Why an input can't be used.
#[derive(Debug, thiserror::Error)]
#[error("{name} {cause}")]
pub struct InputError {
    name: String,
    cause: UnpackError,
}

/// A file named `-` wins over standard input, because that is what scripts for 0.4.0 and for etcdutl mean.
pub fn is_standard_input(name: &Path) -> bool {
    name.as_os_str() == DASH && name.symlink_metadata().is_err()
}

/// Fails if two inputs are both standard input, whose one snapshot would silently stand for both.
pub fn check_distinct(first: &Path, second: &Path) -> Result<(), &'static str> {
    let is_input = |name: &Path| is_standard_input(name) || name == Path::new(STANDARD_INPUT);
    if is_input(first) && is_input(second) {
        return Err("standard input can hold only one snapshot");
    }
    Ok(())
}

/// A stray file must not pass unnoticed for the snapshot that the user has piped in.
fn warn_of_unread_input() {
    let is_redirected = |found: Metadata| found.is_file() || found.file_type().is_fifo();
    if std::fs::metadata(STANDARD_INPUT).is_ok_and(is_redirected) {
        stderr_line!("Warning: reading the file named {DASH}; for standard input, write {STANDARD_INPUT}");
    }
}

/// Makes the temporary copy of an input if it needs one, and returns its [`location`]. A path that can't be opened is
/// left to the caller, whose own attempt gives the usual error.
pub fn prepare(name: &Path) -> Result<PathBuf, InputError> {
    if is_copied(name) {
        return Ok(location(name));
    }
    if name.as_os_str() == DASH && !is_standard_input(name) {
        static WARNING: Once = Once::new();
        WARNING.call_once(warn_of_unread_input);
    }
    let shown = if is_standard_input(name) {
        "standard input".to_string()
    } else {
        name.display().to_string()
    };
    let copy = if !is_standard_input(name) {
        File::open(name).map_or(Ok(None), copy_if_needed)
    } else if io::stdin().is_terminal() {
        Err(UnpackError::Terminal)
    } else {
        unpack(|unpacker| unpacker.stream(&mut io::stdin().lock())).map(Some)
    };
    if let Some(copy) = copy.map_err(|cause| InputError { name: shown, cause })? {
        let mut copies = COPIES.lock().unwrap_or_else(PoisonError::into_inner);
        copies.insert(name.to_path_buf(), copy);
    }
    Ok(location(name))
}

/// The path under which the data of a prepared input can be opened. For any other file, that is its name.
pub fn location(name: &Path) -> PathBuf {
    match COPIES.lock().unwrap_or_else(PoisonError::into_inner).get(name) {
        Some(copy) => temporary::path_of(copy),
        None => name.to_path_buf(),
    }
}

pub(super) fn is_copied(name: &Path) -> bool {
    location(name) != name
}

fn copy_if_needed(mut file: File) -> Result<Option<File>, UnpackError> {
    let kind = file.metadata().map_err(UnpackError::Unreadable)?.file_type();
    if kind.is_dir() {
        return Ok(None);
    }
    if file.is_terminal() {
        return Err(UnpackError::Terminal);
    }
    if !kind.is_file() {
        return unpack(|unpacker| unpacker.stream(&mut file)).map(Some);
    }
    // `salvage` must get a file whose first sector is unreadable.
    let start = read_start(&mut file).unwrap_or_default();
    match Packing::of(&start) {
        None => Ok(None),
        Some(Packing::Zip) => unpack(|unpacker| unpacker.zip(file)).map(Some),
        Some(Packing::Gzip | Packing::Zstd) => {
            let mut whole = io::Read::chain(start.as_slice(), file);
            unpack(|unpacker| unpacker.stream(&mut whole)).map(Some)
        }
    }
}

fn unpack(work: impl FnOnce(&mut Unpacker<'_>) -> Result<File, UnpackError>) -> Result<File, UnpackError> {
    let available = OsFileSystem.available_bytes(&temporary::directory());
    // A member may have its data on the same disk, and must not find that full.
    let allowed = available.map_err(TemporaryFileError)? / 10 * 9;
    let activity = Activity::bytes("unpacking");
    let report = |written| activity.report(written, UNPACKED_BYTES_MAX);
    work(&mut Unpacker::new(UNPACKED_BYTES_MAX.min(allowed), &report))
}
