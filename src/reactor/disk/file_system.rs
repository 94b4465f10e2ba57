//! Blocking file system calls that the standard library lacks, for work before the event loops start.

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;

/// The bytes that an unprivileged process can still write to the file system of `file`.
pub fn available_bytes(file: &File) -> io::Result<u64> {
    let mut status = MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: the descriptor is open, and `status` is large enough for the result.
    if unsafe { libc::fstatvfs(file.as_raw_fd(), status.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call succeeded, so it initialized `status`.
    let status = unsafe { status.assume_init() };
    Ok(status.f_bavail.saturating_mul(status.f_frsize))
}

/// Extends the file to `length` bytes, with allocated blocks where the file system supports that.
pub fn preallocate(file: &File, length: u64) -> io::Result<()> {
    // SAFETY: the descriptor is open; the call takes no pointer.
    if unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, length as libc::off_t) } == 0 {
        return Ok(());
    }
    match io::Error::last_os_error() {
        error if error.raw_os_error() == Some(libc::EOPNOTSUPP) => file.set_len(length),
        error => Err(error),
    }
}

/// Starts reading a range into the kernel's page cache. This is only a hint, so failures are ignored.
pub fn prefetch(file: &File, offset: u64, length: u64) {
    let (offset, length) = (offset as libc::off_t, length as libc::off_t);
    // SAFETY: the descriptor is open; the call takes no pointer.
    unsafe { libc::posix_fadvise(file.as_raw_fd(), offset, length, libc::POSIX_FADV_WILLNEED) };
}

/// Whether another open file description holds an `fcntl` write lock on any part of `file`. A file system without such
/// locks has none.
pub fn is_write_locked(file: &File) -> bool {
    // SAFETY: `flock` consists of integers, for which zero is valid. A start and length of zero mean the whole file.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_RDLCK as libc::c_short;
    // SAFETY: the descriptor is open, and `lock` is valid for reads and writes during the call.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_GETLK, &raw mut lock) };
    result == 0 && lock.l_type != libc::F_UNLCK as libc::c_short
}
