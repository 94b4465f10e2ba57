//! Positional reads of a file from a serve core, without a copy and without blocking it.

use super::notify::Notify;
use super::waits;
use crate::io::buffer::AlignedBuffer;
use crate::io::disk::{DiskError, OpenMode};
use crate::limits::{DISK_CONTINUATIONS, PAGE_READS_IN_FLIGHT};
use crate::reactor::disk::{OpenFile, Progress, after_read, open, read_at};
use crate::reactor::stall;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Instant;

/// An open file for readers on any serve core. It stays what it is when another takes its name.
#[derive(Clone, Debug)]
pub struct PageFile(Arc<OpenFile>);

impl PageFile {
    /// Opens `path` for reading, with O_DIRECT where the file system can, and returns its length with it. Blocks.
    pub fn open(path: &Path) -> Result<(PageFile, u64), DiskError> {
        let (file, length) = open(path, OpenMode::ReadOnly, true).map_err(|source| DiskError {
            operation: "open",
            path: path.to_path_buf(),
            source,
        })?;
        Ok((PageFile(Arc::new(file)), length))
    }
}

/// A file that a serve core reads. Clones share the file and may read at the same time.
#[derive(Clone)]
pub struct PageFileReader {
    file: Arc<OpenFile>,
}

/// Room for [`PAGE_READS_IN_FLIGHT`] reads on one core.
#[derive(Default)]
struct Places {
    taken: Cell<usize>,
    /// Reads that wait for one, the oldest first.
    queue: RefCell<VecDeque<Weak<Waiter>>>,
}

/// A read that waits. It is handed a place, which goes on to the next if the read is given up.
#[derive(Default)]
struct Waiter {
    place: Cell<Option<Place>>,
    handed: Notify,
}

thread_local! {
    static PLACES: Rc<Places> = Rc::default();
}

impl PageFileReader {
    /// As [`PageFile::open`], without blocking the core.
    pub async fn open(path: &Path) -> Result<(PageFileReader, u64), DiskError> {
        let path = path.to_path_buf();
        let (file, length) = waits::run_blocking(move || PageFile::open(&path)).await?;
        Ok((PageFileReader::new(&file), length))
    }

    /// Reads `file` on the calling core.
    pub fn new(file: &PageFile) -> PageFileReader {
        PageFileReader { file: file.0.clone() }
    }

    /// The file's path.
    pub fn path(&self) -> &Path {
        &self.file.path
    }

    /// Reads `length` bytes from `offset`, both multiples of 4096, and how many of them were there: fewer only at the
    /// end of the file. The core goes on meanwhile.
    pub async fn read(&self, offset: u64, length: usize) -> Result<(AlignedBuffer, usize), DiskError> {
        let began = Instant::now();
        let _place = Place::take().await;
        let mut buffer = AlignedBuffer::zeroed(length);
        let mut done = 0;
        for _ in 0..DISK_CONTINUATIONS {
            let result;
            (buffer, result) = waits::read(self.file.clone(), offset, buffer, done).await;
            let moved = match usize::try_from(result) {
                Ok(moved) => moved,
                Err(_) if matches!(-result, libc::EINTR | libc::EAGAIN) => continue,
                // The kernel could not create a worker thread, so neither can we: the core has to read itself.
                Err(_) if -result == libc::ECANCELED => {
                    let read = read_at(&self.file.file, offset + done as u64, &mut buffer[done..]);
                    read.map_err(|error| self.failed(error))?
                }
                Err(_) => return Err(self.failed(io::Error::from_raw_os_error(-result))),
            };
            match after_read(done, moved, buffer.len()) {
                Progress::Continue(reached) => done = reached,
                Progress::Complete(length) => {
                    stall::report(began.elapsed(), &format_args!("read of {}", self.file.path.display()));
                    return Ok((buffer, length));
                }
                Progress::Stuck => break,
            }
        }
        Err(self.failed(io::Error::other("the read came in too many pieces")))
    }

    fn failed(&self, source: io::Error) -> DiskError {
        DiskError {
            operation: "read",
            path: self.file.path.clone(),
            source,
        }
    }
}

/// A place that was taken.
struct Place(Rc<Places>);

impl Place {
    async fn take() -> Place {
        let places = PLACES.with(Rc::clone);
        if places.taken.get() < PAGE_READS_IN_FLIGHT {
            places.taken.set(places.taken.get() + 1);
            return Place(places);
        }
        let waiter = Rc::<Waiter>::default();
        places.queue.borrow_mut().push_back(Rc::downgrade(&waiter));
        waiter.handed.notified().await;
        waiter.place.take().expect("a waiter is woken with its place")
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let places = &self.0;
        let mut queue = std::iter::from_fn(|| places.queue.borrow_mut().pop_front());
        match queue.find_map(|waiter| waiter.upgrade()) {
            Some(next) => {
                next.place.set(Some(Place(places.clone())));
                next.handed.notify();
            }
            None => places.taken.set(places.taken.get() - 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn places_go_to_the_oldest_that_still_waits_and_none_is_lost() {
        let all_free = || std::iter::from_fn(|| Place::take().now_or_never()).collect::<Vec<_>>();
        let mut taken = all_free();
        let [gone, woken, mut older, mut newer] = [(); 4].map(|()| {
            let mut waiting = Box::pin(Place::take());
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
