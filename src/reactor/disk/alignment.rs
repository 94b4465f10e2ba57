//! The alignment that direct I/O on a file needs, which is usually the sector size of its device.

use rustix::fs::{AtFlags, StatxFlags, statx};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

/// A number of bytes whose multiples are valid addresses, offsets and lengths for direct I/O on `file`.
pub(super) fn of(file: &File) -> io::Result<u64> {
    if let Some(alignment) = reported(file) {
        return Ok(alignment.into());
    }
    // A sector is never larger than a block. Kernels that allow it to exceed a memory page also report it.
    // SAFETY: sysconf takes no pointers. Before Linux 6.4, rustix's `page_size` panics without `/proc`.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    Ok(file.metadata()?.blksize().min(page as u64))
}

/// The alignment according to statx, which has it since Linux 6.1, and not for all file systems.
fn reported(file: &File) -> Option<u32> {
    let status = statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
    let is_reported = status.stx_mask & StatxFlags::DIOALIGN.bits() != 0;
    is_reported.then_some(status.stx_dio_offset_align.max(status.stx_dio_mem_align))
}
