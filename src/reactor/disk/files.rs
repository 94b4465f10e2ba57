//! Opens files, with O_DIRECT where possible, and maps `FileId`s to open files.

use super::alignment;
use super::guarantees::{self, FileSystemGuarantees};
use ringd_disk::buffer::ALIGNMENT;
use ringd_disk::disk::{FileId, OpenMode, Operation};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use slab::Slab;
use std::fs::{File, OpenOptions};
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The `libc` crate does not define this for every target.
const F_SETSIG: i32 = 10;

/// An open file and the path that it was opened with.
#[derive(Debug)]
pub(crate) struct OpenFile {
    pub(crate) file: ManuallyDrop<File>,
    pub(crate) path: PathBuf,
    pub(super) guarantees: FileSystemGuarantees,
    /// Set if an event loop may drop the last reference. A close waits for the server of a FUSE or network file system,
    /// and for the blocks of a removed file to be freed.
    pub(crate) closes_in_background: bool,
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        // SAFETY: the field is not used again.
        let file = unsafe { ManuallyDrop::take(&mut self.file) };
        if self.closes_in_background {
            // If the thread cannot be spawned, the closure is dropped here, which closes the file too.
            let _ = std::thread::Builder::new().name("close".into()).spawn(|| drop(file));
        }
    }
}

impl OpenFile {
    /// The file's current path, for errors: WAL segments are renamed while open. Without `/proc`, falls back to the
    /// path that it was opened with.
    pub(crate) fn name(&self) -> PathBuf {
        let link = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        std::fs::read_link(link).unwrap_or_else(|_| self.path.clone())
    }

    /// Whether the file is known to have no name and no other descriptor in any process, such as a running `cp`.
    pub(super) fn is_unreachable(&self) -> bool {
        // SAFETY: these commands take an integer, and the descriptor is open.
        let set = |command, value: i32| unsafe { libc::fcntl(self.file.as_raw_fd(), command, value) } == 0;
        // The kernel grants a write lease only to a file's sole descriptor. An open that breaks the lease sends a
        // signal: SIGURG is ignored, whereas the default, SIGIO, would kill the process.
        self.file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
            && set(F_SETSIG, libc::SIGURG)
            && set(libc::F_SETLEASE, libc::F_WRLCK)
            && set(libc::F_SETLEASE, libc::F_UNLCK)
    }
}

/// Opens `path`, with O_DIRECT if `direct` is set and the file system supports it. Also returns the file's length.
pub(crate) fn open(path: &Path, mode: OpenMode, direct: bool) -> io::Result<(OpenFile, u64)> {
    let mut options = OpenOptions::new();
    options.read(true).mode(0o600);
    match mode {
        OpenMode::Existing => options.write(true),
        OpenMode::ReadOnly => &mut options,
        OpenMode::CreateNew => options.write(true).create_new(true),
    };
    let file = if direct {
        match options.clone().custom_flags(libc::O_DIRECT).open(path) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                warn_of_buffering(path, "the file system does not support O_DIRECT");
                // Linux creates the file before it finds that O_DIRECT is unsupported.
                if mode == OpenMode::CreateNew {
                    options.create_new(false).create(true);
                }
                options.open(path)?
            }
            other => other?,
        }
    } else {
        options.open(path)?
    };
    // A read that updates the access time waits for the file system's journal. Only the file's owner may turn that
    // off, so a failure is ignored.
    let _ = change_flags(&file, |flags| flags | OFlags::NOATIME);
    let guarantees = guarantees::of(&file, path)?;
    if !guarantees.has_reliable_direct_writes {
        warn_of_buffering(path, "btrfs can lose writes with O_DIRECT");
        change_flags(&file, |flags| flags - OFlags::DIRECT)?;
    }
    buffer_large_sectors(&file, path)?;
    let length = file.metadata()?.len();
    let open = OpenFile {
        guarantees,
        path: path.to_path_buf(),
        file: ManuallyDrop::new(file),
        closes_in_background: false,
    };
    Ok((open, length))
}

/// Turns off O_DIRECT if a sector is larger than the blocks of ringd's formats.
///
/// A write then changes part of a sector, possibly while another write changes the rest. The kernel's page cache merges
/// them, and writes the sector's other bytes back unchanged. As in rule 3, that is safe if sector writes are atomic.
fn buffer_large_sectors(file: &File, path: &Path) -> io::Result<()> {
    let alignment = alignment::of(file)?;
    if alignment <= ALIGNMENT as u64 {
        return Ok(());
    }
    static WARNED: AtomicBool = AtomicBool::new(false);
    if !WARNED.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            path = %path.display(),
            alignment,
            "O_DIRECT needs an alignment of more than 4096 bytes; falling back to buffered I/O"
        );
    }
    change_flags(file, |flags| flags - OFlags::DIRECT)
}

fn change_flags(file: &File, change: impl FnOnce(OFlags) -> OFlags) -> io::Result<()> {
    Ok(fcntl_setfl(file, change(fcntl_getfl(file)?))?)
}

fn warn_of_buffering(path: &Path, cause: &str) {
    static WARNED: AtomicBool = AtomicBool::new(false);
    if !WARNED.swap(true, Ordering::Relaxed) {
        tracing::warn!(path = %path.display(), "{cause}; falling back to buffered I/O");
    }
}

/// The files of one disk by id.
#[derive(Default)]
pub(crate) struct FileTable {
    files: Slab<Arc<OpenFile>>,
}

impl FileTable {
    pub(crate) fn insert(&mut self, file: OpenFile) -> FileId {
        let index = self.files.insert(Arc::new(file));
        FileId(u32::try_from(index).expect("descriptors are fewer than 2^32"))
    }

    /// The file that an operation targets, if any. Panics on a closed ID, which is a bug in the caller.
    pub(crate) fn resolve(&self, operation: &Operation) -> Option<Arc<OpenFile>> {
        let id = operation.file()?;
        let file = self.files.get(id.0 as usize);
        assert!(file.is_some(), "{operation:?}: the file is not open");
        file.cloned()
    }

    /// Like `resolve`, but a close also takes the file out of the table. The helper thread then drops the descriptor,
    /// which blocks while the blocks of a removed file are freed.
    pub(super) fn resolve_for_submit(&mut self, operation: &Operation) -> Option<Arc<OpenFile>> {
        let file = self.resolve(operation);
        if let Operation::Close { file } = operation {
            self.remove(*file);
        }
        file
    }

    pub(crate) fn remove(&mut self, id: FileId) {
        self.files.remove(id.0 as usize);
    }
}
