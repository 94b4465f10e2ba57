//! The file system of a blocking job with several threads, such as the conversion of a data directory.
//!
//! Contents and names are read and changed only through the [`Disk`]s that it hands out, so that a simulated disk
//! decides what survives a power cut. The other methods cover what `Disk` leaves out: attributes, locks and hints.

use super::disk::Disk;
use std::any::Any;
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::time::SystemTime;

/// The attributes of a file or directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileStatus {
    /// Whether the path is a directory, and not a link to one.
    pub is_directory: bool,
    /// Whether the path is a symbolic link. The fields below then describe its target, if that exists.
    pub is_link: bool,
    pub device: u64,
    pub inode: u64,
    pub length: u64,
    pub modified: Option<SystemTime>,
}

/// An exclusive lock on a file, which is released when it is dropped.
pub type FileLock = Box<dyn Any>;

/// A file system that threads share. All methods block.
pub trait FileSystem: Debug + Send + Sync {
    /// A disk that is cheap to create, runs one operation at a time, and uses the kernel's page cache.
    fn disk(&self) -> Box<dyn Disk>;

    /// A disk that runs many operations concurrently, for writing a page file.
    fn concurrent_disk(&self) -> io::Result<Box<dyn Disk>>;

    fn status(&self, path: &Path) -> io::Result<FileStatus>;

    /// The bytes that an unprivileged process can still write to the volume of `directory`; `u64::MAX` if it
    /// reports no size.
    fn available_bytes(&self, directory: &Path) -> io::Result<u64>;

    /// Takes the lock that bbolt holds on its database. `None` if another process has it.
    fn try_lock(&self, path: &Path) -> io::Result<Option<FileLock>>;

    /// Whether another process holds a write lock of any kind on the file.
    fn is_locked(&self, path: &Path) -> io::Result<bool>;

    /// Durably gives `path` the owner, group and mode of `model`, as far as this process may, and at least the
    /// permissions `mode_min`.
    fn copy_ownership(&self, model: &Path, path: &Path, mode_min: u32) -> io::Result<()>;

    /// Reads a file into the kernel's page cache, until its end or until `is_needed` returns false. Only a hint.
    fn prefetch(&self, path: &Path, is_needed: &dyn Fn() -> bool);
}
