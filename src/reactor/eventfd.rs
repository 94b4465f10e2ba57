//! An eventfd, with which one thread wakes another that sleeps in the kernel.
//!
//! It is in blocking mode, because io_uring fails a read of a non-blocking file with EAGAIN instead of waiting.

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd};
use rustix::io::retry_on_intr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

/// An eventfd, closed when dropped.
#[derive(Debug)]
pub(super) struct EventFd(OwnedFd);

impl EventFd {
    pub(super) fn new() -> io::Result<EventFd> {
        Ok(EventFd(eventfd(0, EventfdFlags::CLOEXEC)?))
    }

    /// Wakes the current or next waiter.
    pub(super) fn signal(&self) {
        retry_on_intr(|| rustix::io::write(&self.0, &1u64.to_ne_bytes())).expect("an eventfd never fills");
    }

    /// Waits for a signal, for at most `timeout` if given, and consumes all pending signals. Returns whether there were
    /// any.
    pub(super) fn wait(&self, timeout: Option<Duration>) -> bool {
        wait_until_readable(self, timeout) && self.consume()
    }

    /// Consumes all pending signals, of which there must be one.
    pub(super) fn consume(&self) -> bool {
        // The read does not block, because this thread is the only reader.
        rustix::io::read(&self.0, &mut [0u8; 8]).is_ok()
    }
}

impl AsFd for EventFd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Sleeps until `descriptor` is readable, for at most `timeout` if given. Returns `false` after a timeout or a signal.
pub(super) fn wait_until_readable(descriptor: &impl AsFd, timeout: Option<Duration>) -> bool {
    poll(&mut [PollFd::new(descriptor, PollFlags::IN)], timeout)
}

/// Like [`wait_until_readable`], for any of several descriptors and their events.
pub(super) fn poll(descriptors: &mut [PollFd<'_>], timeout: Option<Duration>) -> bool {
    // A timeout that does not fit never ends.
    let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
    rustix::event::poll(descriptors, timeout.as_ref()).is_ok_and(|ready| ready > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_kept_until_taken() {
        let event = EventFd::new().unwrap();
        assert!(!event.wait(Some(Duration::ZERO)));
        event.signal();
        event.signal();
        assert!(event.wait(None));
        assert!(!event.wait(Some(Duration::from_millis(1))));
    }
}
