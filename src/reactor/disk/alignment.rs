//! The alignment that direct I/O on a file needs, which is usually the sector size of its device.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

/// A number of bytes whose multiples are valid addresses, offsets and lengths for direct I/O on `file`.
pub(super) fn of(file: &File) -> io::Result<u64> {
    if let Some(alignment) = reported(file) {
        return Ok(alignment.into());
    }
    // A sector is never larger than a block. Kernels that allow it to exceed a memory page also report it.
    // SAFETY: sysconf takes no pointers.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    Ok(file.metadata()?.blksize().min(page as u64))
}

/// The alignment according to statx, which has it since Linux 6.1, and not for all file systems.
fn reported(file: &File) -> Option<u32> {
    // SAFETY: the struct consists of integers.
    let mut status: libc::statx = unsafe { std::mem::zeroed() };
    let wanted = libc::STATX_DIOALIGN;
    // SAFETY: the descriptor is open, the path is a C string, and `status` outlives the call.
    let result = unsafe { libc::statx(file.as_raw_fd(), c"".as_ptr(), libc::AT_EMPTY_PATH, wanted, &mut status) };
    (result == 0 && status.stx_mask & wanted != 0).then_some(status.stx_dio_offset_align.max(status.stx_dio_mem_align))
}
