//! Positional file reads from async tasks, without copying or blocking.

use super::notify::Notify;
use super::{corruption, waits};
use crate::disk::{IoProgress, OpenFile, after_read, open, read_at};
use crate::limits::{DISK_BUSY_PAUSE, DISK_CONTINUATIONS, KERNEL_WORKER_RETRY_DELAY, PAGE_READS_IN_FLIGHT};
use crate::stall;
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::damage::Damage;
use ringd_disk::disk::{DiskError, OpenMode, Operation};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fmt::Display;
use std::io;
use std::path::Path;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Instant;

/// An open file that any serve core can read. Remains valid when another file replaces its path.
#[derive(Clone, Debug)]
pub struct PageFile(Arc<OpenFile>);

impl PageFile {
    /// Opens `path` for reading, with O_DIRECT where supported, and also returns its length. Blocks.
    pub fn open(path: &Path) -> Result<(PageFile, u64), DiskError> {
        let (mut file, length) = open(path, OpenMode::ReadOnly, true).map_err(|source| DiskError {
            operation: Operation::OPEN,
            path: path.to_path_buf(),
            source,
        })?;
        file.closes_in_background = true;
        Ok((PageFile(Arc::new(file)), length))
    }
}

/// A file that the async tasks of one thread read. Clones share the file and may read at the same time.
#[derive(Clone)]
pub struct PageFileReader {
    file: Arc<OpenFile>,
}

/// A per-thread semaphore that limits file reads in flight to [`PAGE_READS_IN_FLIGHT`].
#[derive(Default)]
struct FileReadSemaphore {
    taken: Cell<usize>,
    /// File reads that wait for a semaphore permit, oldest first.
    queue: RefCell<VecDeque<Weak<ReadPermitWaiter>>>,
}

/// A file read that waits for a semaphore permit. If it is cancelled after receiving one, the next waiter gets it.
#[derive(Default)]
struct ReadPermitWaiter {
    permit: Cell<Option<FileReadPermit>>,
    granted: Notify,
}

thread_local! {
    static READ_PERMITS: Rc<FileReadSemaphore> = Rc::default();
    /// When the kernel last cancelled a read because it could not create a worker thread. Such cancellations are slow.
    static LACKED_WORKER_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

impl PageFileReader {
    /// Like [`PageFile::open`], without blocking the event loop.
    pub async fn open(path: &Path) -> Result<(PageFileReader, u64), DiskError> {
        let path = path.to_path_buf();
        let (file, length) = waits::run_blocking(move || PageFile::open(&path)).await?;
        Ok((PageFileReader::new(&file), length))
    }

    /// Creates a reader of `file` for the calling thread.
    pub fn new(file: &PageFile) -> PageFileReader {
        PageFileReader { file: file.0.clone() }
    }

    /// The file's path.
    fn path(&self) -> &Path {
        &self.file.path
    }

    /// Reads `length` bytes at `offset`, both multiples of 4096. Also returns the number of bytes read, which is short
    /// only at end of file. An error of the medium that repeats is also reported, which begins a repair.
    pub async fn read(&self, offset: u64, length: usize) -> Result<(AlignedBuffer, usize), DiskError> {
        let mut may_retry = true;
        loop {
            match self.read_unreported(offset, length).await {
                Err(error) if error.is_medium_error() => {
                    if !std::mem::take(&mut may_retry) {
                        corruption::report(
                            &self.file,
                            Damage::Unreadable,
                            format!("{error}, at byte offset {offset}"),
                        );
                        return Err(error);
                    }
                }
                result => return result,
            }
        }
    }

    /// Like [`Self::read`], for a caller that reports errors itself.
    pub async fn read_unreported(&self, offset: u64, length: usize) -> Result<(AlignedBuffer, usize), DiskError> {
        let began = Instant::now();
        let _permit = FileReadPermit::acquire().await;
        let mut buffer = AlignedBuffer::zeroed(length);
        let mut done = 0;
        for _ in 0..DISK_CONTINUATIONS {
            let moved;
            (buffer, moved) = self.read_part(offset, buffer, done).await;
            let moved = moved.map_err(|error| self.failed(error))?;
            match after_read(done, moved, buffer.len()) {
                IoProgress::Continue(reached) => done = reached,
                IoProgress::Complete(length) => {
                    stall::report(began.elapsed(), &format_args!("read of {}", self.file.path.display()));
                    return Ok((buffer, length));
                }
                IoProgress::Stuck => break,
            }
        }
        Err(self.failed(io::Error::other("too many short file reads")))
    }

    /// Reads once into `buffer[done..]`, and returns the number of bytes read.
    async fn read_part(
        &self,
        offset: u64,
        mut buffer: AlignedBuffer,
        done: usize,
    ) -> (AlignedBuffer, io::Result<usize>) {
        let lacks_worker = || {
            LACKED_WORKER_AT
                .get()
                .is_some_and(|at| at.elapsed() < KERNEL_WORKER_RETRY_DELAY)
        };
        while !lacks_worker() {
            let result;
            (buffer, result) = waits::read(self.file.clone(), offset, buffer, done).await;
            match usize::try_from(result).map_err(|_| -result) {
                Ok(moved) => return (buffer, Ok(moved)),
                Err(libc::EINTR | libc::EAGAIN) => super::sleep(DISK_BUSY_PAUSE).await,
                Err(libc::ECANCELED) => LACKED_WORKER_AT.set(Some(Instant::now())),
                Err(errno) => return (buffer, Err(io::Error::from_raw_os_error(errno))),
            }
        }
        // A helper thread may exist already.
        let file = self.file.clone();
        waits::run_blocking(move || {
            let moved = read_at(&file.file, offset + done as u64, &mut buffer[done..]);
            (buffer, moved)
        })
        .await
    }

    fn failed(&self, source: io::Error) -> DiskError {
        DiskError {
            operation: Operation::READ,
            path: self.file.path.clone(),
            source,
        }
    }
}

/// Reports that `file` is corrupt. Returns the description, which names the file.
pub fn report_corruption(file: &PageFileReader, problem: &dyn Display) -> String {
    let description = format!("page file {}: {problem}", file.path().display());
    corruption::report(&file.file, Damage::Corrupt, description.clone());
    description
}

/// A permit for one in-flight read, released on drop.
struct FileReadPermit(Rc<FileReadSemaphore>);

impl FileReadPermit {
    async fn acquire() -> FileReadPermit {
        let semaphore = READ_PERMITS.with(Rc::clone);
        if semaphore.taken.get() < PAGE_READS_IN_FLIGHT {
            semaphore.taken.set(semaphore.taken.get() + 1);
            return FileReadPermit(semaphore);
        }
        let waiter = Rc::<ReadPermitWaiter>::default();
        semaphore.queue.borrow_mut().push_back(Rc::downgrade(&waiter));
        waiter.granted.notified().await;
        waiter.permit.take().expect("a waiter is woken with its permit")
    }
}

impl Drop for FileReadPermit {
    fn drop(&mut self) {
        let semaphore = &self.0;
        let mut queue = std::iter::from_fn(|| semaphore.queue.borrow_mut().pop_front());
        match queue.find_map(|waiter| waiter.upgrade()) {
            Some(next) => {
                next.permit.set(Some(FileReadPermit(semaphore.clone())));
                next.granted.notify();
            }
            None => semaphore.taken.set(semaphore.taken.get() - 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn permits_are_granted_in_order_and_survive_cancellation() {
        let all_free = || std::iter::from_fn(|| FileReadPermit::acquire().now_or_never()).collect::<Vec<_>>();
        let mut taken = all_free();
        let [gone, woken, mut older, mut newer] = [(); 4].map(|()| {
            let mut waiting = Box::pin(FileReadPermit::acquire());
            assert!(waiting.as_mut().now_or_never().is_none());
            waiting
        });
        drop(gone);
        taken.pop();
        assert!(older.as_mut().now_or_never().is_none());
        drop(woken);
        assert!(newer.as_mut().now_or_never().is_none());
        assert!(older.now_or_never().is_some());
        drop((taken, newer));
        assert_eq!(all_free().len(), PAGE_READS_IN_FLIGHT);
    }
}
