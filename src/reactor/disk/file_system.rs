//! The operating system's implementation of [`FileSystem`], for work before the event loops start.

use super::DiskOptions;
use super::inline_disk::InlineDisk;
use super::thread_disk::ThreadPoolDisk;
use crate::Doorbell;
use ringd_disk::disk::Disk;
use ringd_disk::file_system::{FileLock, FileStatus, FileSystem};
use rustix::fs::{Access, Advice, StatVfs, access, fadvise, fstatvfs};
use rustix::io::Errno;
use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

/// Bytes of one read-ahead request. The kernel truncates a request to the device's largest transfer.
const PREFETCH_BYTES: u64 = 128 << 10;

/// The machine's real files.
#[derive(Debug)]
pub struct OsFileSystem;

impl OsFileSystem {
    /// The size of the file system that has `path` or will have it; `u64::MAX` if it reports none.
    pub fn volume_bytes(&self, path: &Path) -> u64 {
        let status = path.ancestors().find_map(|directory| volume_status(directory).ok());
        let bytes = status.map(|status| status.f_blocks.saturating_mul(status.f_frsize));
        bytes.filter(|&bytes| bytes > 0).unwrap_or(u64::MAX)
    }

    /// Checks, without writing, that this process may write to `path`, or create it with its missing parents.
    pub fn check_writable(&self, path: &Path) -> io::Result<()> {
        for ancestor in std::path::absolute(path)?.ancestors() {
            match access(ancestor, Access::WRITE_OK) {
                Err(Errno::NOENT) => {}
                result => return Ok(result?),
            }
        }
        Ok(())
    }
}

impl FileSystem for OsFileSystem {
    fn disk(&self) -> Box<dyn Disk> {
        Box::new(InlineDisk::default())
    }

    fn concurrent_disk(&self) -> io::Result<Box<dyn Disk>> {
        let doorbell = Doorbell::new("import")?;
        Ok(Box::new(ThreadPoolDisk::new(DiskOptions::default(), &doorbell)?))
    }

    fn status(&self, path: &Path) -> io::Result<FileStatus> {
        let own = fs::symlink_metadata(path)?;
        let target = own.is_symlink().then(|| fs::metadata(path).ok()).flatten();
        let found = target.as_ref().unwrap_or(&own);
        Ok(FileStatus {
            is_directory: own.is_dir(),
            is_link: own.is_symlink(),
            device: found.dev(),
            inode: found.ino(),
            length: found.len(),
            modified: found.modified().ok(),
        })
    }

    fn available_bytes(&self, directory: &Path) -> io::Result<u64> {
        ringd_disk::space::available_bytes(directory)
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<FileLock>> {
        let file = File::open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Box::new(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        let file = File::open(path)?;
        // etcd falls back to `flock` where it finds no open file description locks.
        Ok(is_write_locked(&file) || matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    /// Root often converts the directory of a service user, whereas a service user may have access only through its
    /// group. So each part of the ownership is attempted separately.
    fn copy_ownership(&self, model: &Path, path: &Path, mode_min: u32) -> io::Result<()> {
        let model = fs::metadata(model)?;
        let file = File::open(path)?;
        let unless_denied = |result: io::Result<()>| {
            result.or_else(|error| match error.raw_os_error() {
                Some(libc::EPERM | libc::EINVAL | libc::EOPNOTSUPP) => Ok(()),
                _ => Err(error),
            })
        };
        unless_denied(fchown(&file, None, Some(model.gid())))?;
        unless_denied(file.set_permissions(Permissions::from_mode(model.mode() & 0o2777 | mode_min)))?;
        unless_denied(fchown(&file, Some(model.uid()), None))?;
        // A disk's `Sync` is an fdatasync, which leaves out these attributes.
        file.sync_all()
    }

    fn prefetch(&self, path: &Path, is_needed: &dyn Fn() -> bool) {
        let Ok(file) = File::open(path) else { return };
        let length = file.metadata().map_or(0, |found| found.len());
        for offset in (0..length).step_by(PREFETCH_BYTES as usize).take_while(|_| is_needed()) {
            let _ = fadvise(&file, offset, NonZeroU64::new(PREFETCH_BYTES), Advice::WillNeed);
        }
    }
}

fn volume_status(directory: &Path) -> io::Result<StatVfs> {
    Ok(fstatvfs(File::open(directory)?)?)
}

/// Whether another open file description holds an `fcntl` write lock on any part of `file`. A file system without such
/// locks has none.
fn is_write_locked(file: &File) -> bool {
    // SAFETY: `flock` consists of integers, for which zero is valid. A start and length of zero mean the whole file.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_RDLCK as libc::c_short;
    // SAFETY: the descriptor is open, and `lock` is valid for reads and writes during the call.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_GETLK, &raw mut lock) };
    result == 0 && lock.l_type != libc::F_UNLCK as libc::c_short
}
