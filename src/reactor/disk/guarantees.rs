//! What a file system guarantees beyond the system calls' common contract. The kernel accepts RWF_DSYNC and O_DIRECT
//! for many file systems, but leaves it to each whether the write is durable.

use rustix::fs::{FsWord, fstatfs};
use rustix::io::retry_on_intr;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

/// File systems that honour RWF_DSYNC: those whose write paths all end in the kernel's `generic_write_sync`, with or
/// without O_DIRECT, and tmpfs, which is never durable. Excluded: FUSE and virtiofs, whose server may ignore the flag;
/// btrfs, which ignored it for direct io_uring writes before Linux 6.1; overlayfs, which depends on its upper layer;
/// and the network file systems 9p, CIFS, NFS and Ceph.
const HONOURING: [FsWord; 4] = [
    libc::EXT4_SUPER_MAGIC, // ext2 and ext3 as well
    libc::XFS_SUPER_MAGIC,
    libc::F2FS_SUPER_MAGIC,
    libc::TMPFS_MAGIC,
];

/// The guarantees of one file's file system.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileSystemGuarantees {
    /// Whether a write with RWF_DSYNC is durable when it returns. If not, an fdatasync follows each durable write.
    pub(super) honours_dsync: bool,
    /// Whether a direct write stores any buffer. On Linux 6.1, btrfs loses one that is only partly mapped, and may
    /// still report success. Touching it first would not do: the kernel can unmap a page at any time.
    pub(super) has_reliable_direct_writes: bool,
}

/// The guarantees for `file`. The first file system that may ignore RWF_DSYNC is logged.
pub(super) fn of(file: &File, path: &Path) -> io::Result<FileSystemGuarantees> {
    let kind = retry_on_intr(|| fstatfs(file))?.f_type;
    let honoured = HONOURING.contains(&kind);
    static LOGGED: AtomicBool = AtomicBool::new(false);
    if !honoured && !LOGGED.swap(true, Ordering::Relaxed) {
        tracing::info!(
            path = %path.display(),
            "file-system" = format!("{kind:#x}"),
            "the file system is not known to honour RWF_DSYNC: an fdatasync follows each durable write"
        );
    }
    Ok(FileSystemGuarantees {
        honours_dsync: honoured,
        has_reliable_direct_writes: kind != libc::BTRFS_SUPER_MAGIC,
    })
}
