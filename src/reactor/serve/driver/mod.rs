//! The I/O driver of a serve core: io_uring, or epoll and threads where io_uring is unavailable.

mod epoll;
mod ring;

use self::epoll::Epoll;
use self::ring::Ring;
use crate::disk::readers::FileReadRequest;
use crate::limits::SERVE_RING_ENTRIES;
use crate::{Doorbell, start};
use rustix::event::PollFlags;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;

/// An I/O operation and the resources that it needs until it completes.
pub(super) enum IoRequest {
    /// Waits until the socket is ready for one of the events, or has an error.
    Ready { socket: Rc<OwnedFd>, events: PollFlags },
    /// One read of a file, which may be short.
    Read(FileReadRequest),
    /// The operation's resources were moved to a reader thread or returned to the caller.
    Moved,
}

/// A completed I/O operation.
pub(super) struct IoCompletion {
    pub key: usize,
    /// The system call's result, or a negative errno.
    pub result: i32,
    /// The operation's file and buffer, if a reader thread had them.
    pub returned: Option<IoRequest>,
}

/// The result of cancelling an operation.
#[derive(PartialEq, Eq)]
pub(super) enum IoCancelResult {
    /// The operation is cancelled, and no completion follows.
    Done,
    /// The cancellation is in progress, and the operation's completion follows soon.
    Pending,
    /// The submission queue is full. Call `enter` and retry.
    QueueFull,
}

/// Runs the I/O operations of one event loop.
pub(super) enum ServeIoDriver {
    Ring(Ring),
    Epoll(Epoll),
}

impl ServeIoDriver {
    /// Creates a driver for the calling thread, whose name is `core`. Falls back to epoll if io_uring setup fails.
    pub(super) fn new(kind: start::IoDriverKind, core: &str, doorbell: &Doorbell) -> io::Result<ServeIoDriver> {
        if kind == start::IoDriverKind::IoUring {
            match Ring::new() {
                Ok(ring) => return Ok(ServeIoDriver::Ring(ring)),
                Err(error) => start::log_fallback(core, SERVE_RING_ENTRIES, error),
            }
        }
        Epoll::new(core, doorbell).map(ServeIoDriver::Epoll)
    }

    /// Lets other threads wake this event loop through `doorbell` from now on.
    pub(super) fn listen(&mut self, doorbell: &Doorbell) -> io::Result<()> {
        match self {
            ServeIoDriver::Ring(ring) => ring.listen(doorbell),
            ServeIoDriver::Epoll(epoll) => epoll.listen(doorbell)?,
        }
        Ok(())
    }

    /// Announces a sleep, so that a wakeup from another thread ends it. Returns `false` if the submission queue is
    /// full; retry after [`ServeIoDriver::enter`].
    pub(super) fn about_to_sleep(&mut self) -> bool {
        match self {
            ServeIoDriver::Ring(ring) => ring.about_to_sleep(),
            ServeIoDriver::Epoll(epoll) => epoll.about_to_sleep(),
        }
    }

    /// Marks this thread awake, so that other threads need no system call to notify it.
    pub(super) fn awake(&self) {
        match self {
            ServeIoDriver::Ring(ring) => ring.awake(),
            ServeIoDriver::Epoll(epoll) => epoll.awake(),
        }
    }

    /// Submits an operation. Returns `false` if the submission queue is full; retry after [`ServeIoDriver::enter`].
    ///
    /// # Safety
    /// `work` must stay alive until the operation completes. It may be moved.
    pub(super) unsafe fn begin(&mut self, key: usize, work: &mut IoRequest) -> bool {
        match self {
            // SAFETY: guaranteed by the caller.
            ServeIoDriver::Ring(ring) => unsafe { ring.begin(key, work) },
            ServeIoDriver::Epoll(epoll) => {
                epoll.begin(key, work);
                true
            }
        }
    }

    /// Cancels an in-flight operation.
    pub(super) fn cancel(&mut self, key: usize, work: &IoRequest) -> IoCancelResult {
        match self {
            ServeIoDriver::Ring(ring) => ring.cancel(key),
            ServeIoDriver::Epoll(epoll) => epoll.cancel(key, work),
        }
    }

    /// Submits queued operations and calls `done` for each completion. If `sleep` is `Some`, waits for a completion,
    /// with the inner value as an optional timeout.
    pub(super) fn enter(&mut self, sleep: Option<Option<Duration>>, done: impl FnMut(IoCompletion)) {
        match self {
            ServeIoDriver::Ring(ring) => ring.enter(sleep, done),
            ServeIoDriver::Epoll(epoll) => epoll.enter(sleep, done),
        }
    }

    /// Whether the kernel uses the operations' buffers directly, so that they must outlive the operations.
    pub(super) fn borrows_buffers(&self) -> bool {
        matches!(self, ServeIoDriver::Ring(_))
    }
}
