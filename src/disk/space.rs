//! The check of free space that precedes the writing of a database or a snapshot. Everything here blocks.
//!
//! A member may have its data on the same disk, so a command must not find the limit by filling that.

use rustix::fs::{FileType, StatVfs, fstat, fstatvfs, statvfs};
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

/// The disk space that is needed on the volume of a directory.
#[derive(Clone, Debug)]
pub struct VolumeSpace {
    pub directory: PathBuf,
    pub needed: u64,
    pub available: u64,
}

/// A volume has less space than is needed.
#[derive(Debug)]
pub struct NoSpace(VolumeSpace);

impl VolumeSpace {
    pub fn check(&self) -> Result<(), NoSpace> {
        if self.needed <= self.available {
            return Ok(());
        }
        Err(NoSpace(self.clone()))
    }
}

impl fmt::Display for NoSpace {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let VolumeSpace {
            directory,
            needed,
            available,
        } = &self.0;
        write!(
            formatter,
            "not enough disk space in {}: {} MiB are needed, and {} MiB are available ({needed} and {available} bytes)",
            directory.display(),
            needed.div_ceil(1 << 20),
            available >> 20
        )
    }
}

impl std::error::Error for NoSpace {}

/// The bytes that an unprivileged process can still write to the volume of `path`; `u64::MAX` if it reports no size.
pub fn available_bytes(path: &Path) -> io::Result<u64> {
    Ok(available_on(&statvfs(path)?))
}

/// ramfs and some FUSE file systems report zeros, although they take writes.
fn available_on(volume: &StatVfs) -> u64 {
    if volume.f_blocks == 0 {
        return u64::MAX;
    }
    volume.f_bavail.saturating_mul(volume.f_frsize)
}

/// Fails if the volume of `directory` lacks `needed` bytes. One that cannot be measured is left to the writes.
pub fn check_directory(directory: &Path, needed: u64) -> Result<(), NoSpace> {
    let space = VolumeSpace {
        directory: directory.to_path_buf(),
        needed,
        available: available_bytes(directory).unwrap_or(u64::MAX),
    };
    space.check()
}

/// Like [`check_directory`], for bytes that are to be added to an open file. Pipes and devices always pass.
pub fn check_file(file: &impl AsFd, needed: u64) -> Result<(), NoSpace> {
    if !fstat(file).is_ok_and(|status| FileType::from_raw_mode(status.st_mode) == FileType::RegularFile) {
        return Ok(());
    }
    // The link also shows the directory of a redirected output, and of a file without a name.
    let path = fs::read_link(format!("/proc/self/fd/{}", file.as_fd().as_raw_fd())).unwrap_or_default();
    let space = VolumeSpace {
        directory: path.parent().unwrap_or(Path::new("the file's directory")).to_path_buf(),
        needed,
        available: fstatvfs(file).map_or(u64::MAX, |volume| available_on(&volume)),
    };
    space.check()
}
