//! Group commit, shared by all runtimes: requests that arrive while a write is in flight share the next write, and get
//! their responses when it completes.

use crate::job::{self, Answer, BLOCK_BYTES, FILE_BYTES, NOWHERE, Request};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::ops::Range;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// Connects the connection tasks to the writer task.
pub struct GroupCommit {
    writes: bool,
    gathering: RefCell<Rc<Batch>>,
    writer: Cell<Option<Waker>>,
    /// The log position at which the last write ends.
    end: Cell<u64>,
}

/// Requests that share a write.
#[derive(Default)]
struct Batch {
    requests: RefCell<Vec<u8>>,
    waiting: RefCell<Vec<Waker>>,
    /// The log position of the first request, once the batch is durable.
    place: Cell<Option<u64>>,
}

/// A pending write.
pub struct Write {
    batch: Rc<Batch>,
    /// The log position.
    place: u64,
}

impl GroupCommit {
    /// If `writes` is false, every request gets its response immediately.
    pub fn new(writes: bool) -> Rc<GroupCommit> {
        Rc::new(GroupCommit {
            writes,
            gathering: RefCell::default(),
            writer: Cell::default(),
            end: Cell::new(0),
        })
    }

    /// Returns the response to a request, once the request is durable.
    pub async fn answer(&self, request: &Request) -> Answer {
        let place = match self.writes {
            true => self.commit(request).await,
            false => NOWHERE,
        };
        job::answer(request, place)
    }

    async fn commit(&self, request: &Request) -> u64 {
        let batch = self.gathering.borrow().clone();
        let position = batch.requests.borrow().len() as u64;
        batch.requests.borrow_mut().extend_from_slice(request);
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
        poll_fn(|context| match batch.place.get() {
            Some(place) => Poll::Ready(place + position),
            None => {
                batch.waiting.borrow_mut().push(context.waker().clone());
                Poll::Pending
            }
        })
        .await
    }

    /// Waits for requests. The only caller is the writer task, which completes each write before it calls this again.
    pub async fn next_write(&self) -> Write {
        let batch = poll_fn(|context| {
            if self.gathering.borrow().requests.borrow().is_empty() {
                self.writer.set(Some(context.waker().clone()));
                return Poll::Pending;
            }
            Poll::Ready(self.gathering.take())
        })
        .await;
        let mut write = Write {
            batch,
            place: self.end.get(),
        };
        let length = write.length() as u64;
        if write.offset() + length > FILE_BYTES {
            write.place = write.place.next_multiple_of(FILE_BYTES);
        }
        self.end.set(write.place + length);
        write
    }
}

impl Write {
    /// The file offset of the write.
    pub fn offset(&self) -> u64 {
        self.place % FILE_BYTES
    }

    /// The length of the write: a whole number of blocks.
    pub fn length(&self) -> usize {
        self.batch.requests.borrow().len().next_multiple_of(BLOCK_BYTES)
    }

    /// Copies the requests into a zeroed buffer.
    pub fn fill(&self, buffer: &mut [u8]) {
        let requests = self.batch.requests.borrow();
        buffer[..requests.len()].copy_from_slice(&requests);
    }

    /// For runtimes without aligned buffers: a vector, and its aligned range that holds the bytes to write.
    pub fn aligned(&self) -> (Vec<u8>, Range<usize>) {
        let mut bytes = vec![0; self.length() + BLOCK_BYTES];
        let start = bytes.as_ptr().align_offset(BLOCK_BYTES);
        let part = start..start + self.length();
        self.fill(&mut bytes[part.clone()]);
        (bytes, part)
    }

    /// Marks the write as durable and wakes its requests.
    pub fn end(self) {
        self.batch.place.set(Some(self.place));
        self.batch.waiting.take().into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};
    use std::pin::pin;

    #[test]
    fn requests_during_a_write_share_the_next() {
        let commits = GroupCommit::new(true);
        let requests = [1, 2, 3].map(job::request);
        let [mut first, mut second, mut third] = requests.each_ref().map(|request| Box::pin(commits.answer(request)));
        block_on(async {
            assert_eq!(poll_once(&mut first).await, None);
            let write = commits.next_write().await;
            assert_eq!((write.offset(), write.length()), (0, BLOCK_BYTES));
            assert_eq!(poll_once(&mut second).await, None);
            assert_eq!(poll_once(&mut third).await, None);
            assert_eq!(poll_once(&mut first).await, None, "answered before it was durable");
            write.end();
            assert_eq!(job::read_answer(&first.await), (1, 0));
            let write = commits.next_write().await;
            let (bytes, part) = write.aligned();
            assert_eq!(bytes[part][..512], requests[1..].concat());
            write.end();
            assert_eq!(job::read_answer(&second.await), (2, 4096));
            assert_eq!(job::read_answer(&third.await), (3, 4096 + 256));
            assert!(poll_once(pin!(commits.next_write())).await.is_none());
        });
    }

    #[test]
    fn writes_wrap_around_at_the_end_of_the_file() {
        let commits = GroupCommit::new(true);
        commits.end.set(3 * FILE_BYTES);
        block_on(async {
            let request = job::request(1);
            let mut answer = pin!(commits.answer(&request));
            assert_eq!(poll_once(&mut answer).await, None);
            let write = commits.next_write().await;
            assert_eq!(write.offset(), 0);
            write.end();
            assert_eq!(job::read_answer(&answer.await), (1, 3 * FILE_BYTES));
        });
    }
}
