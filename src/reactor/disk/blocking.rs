//! Runs one disk operation with blocking system calls on the calling thread.

use super::DiskOptions;
use super::files::{self, OpenFile};
use crate::limits::{DISK_BUSY_PAUSE, DISK_CONTINUATIONS};
use ringd_disk::buffer::ALIGNMENT;
use ringd_disk::disk::{DiskOpOutcome, Operation};
use rustix::fs::FallocateFlags;
use rustix::io::{Errno, ReadWriteFlags, pwritev2};
use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::Path;
use std::sync::Arc;

/// A disk operation for a worker thread, with the open file that it targets.
pub(super) struct DiskJob {
    pub(super) operation: Operation,
    pub(super) file: Option<Arc<OpenFile>>,
}

/// The result of a blocking disk operation.
pub(super) enum DiskJobOutput {
    /// The operation has completed.
    Outcome(DiskOpOutcome),
    /// A newly opened file and its length, to be added to the file table.
    Opened(OpenFile, u64),
}

/// Runs `job` to completion.
pub(super) fn execute(job: DiskJob, options: DiskOptions) -> io::Result<DiskJobOutput> {
    let DiskJob { operation, file } = job;
    let open = || match &file {
        Some(open) => open,
        None => unreachable!("operations on a file are resolved before they are sent"),
    };
    let file = || &open().file;
    match operation {
        Operation::Open { path, mode } => {
            return files::open(&path, mode, options.direct).map(|(file, length)| DiskJobOutput::Opened(file, length));
        }
        Operation::Close { .. } => {}
        Operation::Read { offset, mut buffer, .. } => {
            let length = read(file(), offset, &mut buffer)?;
            return Ok(DiskJobOutput::Outcome(DiskOpOutcome::Read { buffer, length }));
        }
        Operation::Write {
            offset,
            buffer,
            durable,
            ..
        } => {
            write(open(), offset, &buffer, durable && !options.no_fsync)?;
            return Ok(DiskJobOutput::Outcome(DiskOpOutcome::Written { buffer }));
        }
        Operation::Sync { .. } if options.no_fsync => {}
        Operation::Sync { .. } => file().sync_data()?,
        Operation::Allocate { offset, length, .. } => fallocate(file(), FallocateFlags::empty(), offset, length)?,
        Operation::PunchHole { offset, length, .. } => fallocate(file(), PUNCH_HOLE, offset, length)?,
        Operation::Truncate { length, .. } => file().set_len(length)?,
        Operation::ShrinkRemoved { length, .. } if open().is_unreachable() => file().set_len(length)?,
        Operation::ShrinkRemoved { .. } => {}
        Operation::Rename { from, to } => fs::rename(from, to)?,
        Operation::Link { from, to } => fs::hard_link(from, to)?,
        Operation::Remove { path } => fs::remove_file(path)?,
        Operation::RemoveDirectory { path } => fs::remove_dir(path)?,
        Operation::CreateDirectory { path } => create_directory(&path)?,
        Operation::SyncDirectory { .. } if options.no_fsync => {}
        Operation::SyncDirectory { path } => File::open(path)?.sync_all()?,
        Operation::List { path } => return Ok(DiskJobOutput::Outcome(DiskOpOutcome::Listed { names: list(&path)? })),
    }
    Ok(DiskJobOutput::Outcome(DiskOpOutcome::Done))
}

/// The fallocate mode that deallocates a range.
pub(super) const PUNCH_HOLE: FallocateFlags = FallocateFlags::PUNCH_HOLE.union(FallocateFlags::KEEP_SIZE);

/// The progress of a file read or write after a system call that may have been short.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum IoProgress {
    /// The read or write is complete, with this many bytes.
    Complete(usize),
    /// The read or write must continue at this offset in the buffer.
    Continue(usize),
    /// A write made no progress.
    Stuck,
}

/// A read is complete at end of file, which with O_DIRECT shows as an unaligned byte count.
pub(crate) fn after_read(done: usize, moved: usize, length: usize) -> IoProgress {
    let done = done + moved;
    assert!(done <= length, "read {done} bytes into {length}");
    if moved == 0 || done == length || !done.is_multiple_of(ALIGNMENT) {
        return IoProgress::Complete(done);
    }
    IoProgress::Continue(done)
}

/// A short write resumes at the last aligned offset, rewriting part of a block.
pub(super) fn after_write(done: usize, moved: usize, length: usize) -> IoProgress {
    let reached = done + moved;
    assert!(reached <= length, "wrote {reached} bytes of {length}");
    if reached == length {
        return IoProgress::Complete(length);
    }
    if moved == 0 {
        return IoProgress::Stuck;
    }
    IoProgress::Continue(reached - reached % ALIGNMENT)
}

/// The error for a write that returned zero.
pub(super) fn write_is_stuck() -> io::Error {
    io::Error::new(io::ErrorKind::WriteZero, "write made no progress")
}

/// Fills `buffer` from `offset` and returns the number of bytes read, which is short only at end of file.
pub(crate) fn read(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut done = 0;
    for _ in 0..DISK_CONTINUATIONS {
        let moved = match wait_while_busy(|| file.read_at(&mut buffer[done..], offset + done as u64)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            other => other?,
        };
        match after_read(done, moved, buffer.len()) {
            IoProgress::Complete(done) => return Ok(done),
            IoProgress::Continue(reached) => done = reached,
            IoProgress::Stuck => unreachable!("a read that moves nothing is at the end of the file"),
        }
    }
    Err(io::Error::other("too many short file reads"))
}

fn write(open: &OpenFile, offset: u64, buffer: &[u8], durable: bool) -> io::Result<()> {
    let file: &File = &open.file;
    // A separate sync keeps its errors apart from those of the write, since only the write may be repeated.
    let syncs_separately = durable && !open.guarantees.honours_dsync;
    let flags = if durable && !syncs_separately {
        ReadWriteFlags::DSYNC
    } else {
        ReadWriteFlags::empty()
    };
    let mut done = 0;
    for _ in 0..DISK_CONTINUATIONS {
        let rest = [IoSlice::new(&buffer[done..])];
        let written = wait_while_busy(|| Ok(pwritev2(file, &rest, offset + done as u64, flags)?));
        let moved = match written {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            other => other?,
        };
        match after_write(done, moved, buffer.len()) {
            IoProgress::Complete(_) if syncs_separately => return file.sync_data(),
            IoProgress::Complete(_) => return Ok(()),
            IoProgress::Continue(reached) => done = reached,
            IoProgress::Stuck => break,
        }
    }
    Err(write_is_stuck())
}

/// Repeats `transfer` for as long as the file system answers with EAGAIN.
fn wait_while_busy(mut transfer: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    loop {
        match transfer() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(DISK_BUSY_PAUSE),
            result => return result,
        }
    }
}

fn fallocate(file: &File, mode: FallocateFlags, offset: u64, length: u64) -> io::Result<()> {
    loop {
        match rustix::fs::fallocate(file, mode, offset, length) {
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => std::thread::sleep(DISK_BUSY_PAUSE),
            result => return Ok(result?),
        }
    }
}

fn create_directory(path: &Path) -> io::Result<()> {
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        other => other,
    }
}

fn list(path: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(path)? {
        // A non-UTF-8 name is not one of ringd's files. With replacement characters it matches nothing.
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_reads_continue_until_end_of_file() {
        assert_eq!(after_read(0, 8192, 8192), IoProgress::Complete(8192));
        assert_eq!(after_read(0, 4096, 8192), IoProgress::Continue(4096));
        assert_eq!(after_read(4096, 0, 8192), IoProgress::Complete(4096));
        assert_eq!(after_read(0, 5000, 8192), IoProgress::Complete(5000));
    }

    #[test]
    fn short_writes_resume_at_a_block_boundary() {
        assert_eq!(after_write(0, 8192, 8192), IoProgress::Complete(8192));
        assert_eq!(after_write(0, 4608, 8192), IoProgress::Continue(4096));
        assert_eq!(after_write(4096, 512, 8192), IoProgress::Continue(4096));
        assert_eq!(after_write(4096, 0, 8192), IoProgress::Stuck);
    }
}
