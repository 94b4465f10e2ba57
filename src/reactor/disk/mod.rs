//! The real disks behind `disk::Disk`: [`IoUringDisk`] on an io_uring ring, [`ThreadPoolDisk`] on blocking threads.
//!
//! Both open files with O_DIRECT, and fall back to buffered I/O with one warning where it is unsupported or needs
//! more than 4 KiB of alignment.
//!
//! A durable write uses RWF_DSYNC, or is followed by an fdatasync where the file system may ignore that flag
//! (`guarantees`). A failed operation is reported once and never retried. Only interrupted and short transfers are
//! continued, and operations that the kernel cancelled without running them go to a helper thread (`attempt`). A file
//! system that answers a transfer with EAGAIN is treated like a stalled disk: the transfer waits until it succeeds.

mod alignment;
mod attempt;
mod blocking;
mod file_system;
mod files;
mod guarantees;
mod inline_disk;
mod pending;
pub(super) mod readers;
mod ring_disk;
mod thread_disk;
mod workers;

pub(super) use blocking::{IoProgress, after_read, read as read_at};
pub use file_system::OsFileSystem;
pub(super) use files::{OpenFile, open};
pub use ring_disk::IoUringDisk;
pub use thread_disk::ThreadPoolDisk;

/// Options common to the io_uring disk and the thread-based disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskOptions {
    /// `--unsafe-no-fsync`: nothing is synced and durable writes are plain ones. For tests only.
    pub no_fsync: bool,
    /// Use O_DIRECT where supported. Disabled only in tests of the fallback.
    pub direct: bool,
}

impl Default for DiskOptions {
    fn default() -> DiskOptions {
        DiskOptions {
            no_fsync: false,
            direct: true,
        }
    }
}

#[cfg(test)]
mod tests;
