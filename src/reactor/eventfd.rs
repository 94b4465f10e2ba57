//! An eventfd, with which one thread wakes another that sleeps in the kernel.
//!
//! It is in blocking mode, because io_uring fails a read of a non-blocking file with EAGAIN instead of waiting.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

/// An eventfd, closed when dropped.
#[derive(Debug)]
pub(super) struct EventFd(OwnedFd);

impl EventFd {
    pub(super) fn new() -> io::Result<EventFd> {
        // SAFETY: eventfd takes no pointers; a non-negative result is a descriptor that nobody else owns.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: `fd` was just created and is owned by nobody else.
        Ok(EventFd(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    /// Wakes the current or next waiter.
    pub(super) fn signal(&self) {
        let one = 1u64.to_ne_bytes();
        loop {
            // SAFETY: the pointer and the length describe `one`, which outlives the call.
            let written = unsafe { libc::write(self.0.as_raw_fd(), one.as_ptr().cast(), one.len()) };
            if written == 8 {
                return;
            }
            let error = io::Error::last_os_error();
            assert_eq!(error.kind(), io::ErrorKind::Interrupted, "eventfd write: {error}");
        }
    }

    /// Waits for a signal, for at most `timeout` if given, and consumes all pending signals. Returns whether there were
    /// any.
    pub(super) fn wait(&self, timeout: Option<Duration>) -> bool {
        wait_until_readable(self, timeout) && self.consume()
    }

    /// Consumes all pending signals, of which there must be one.
    pub(super) fn consume(&self) -> bool {
        let mut count = [0u8; 8];
        // SAFETY: `count` has the eight bytes that an eventfd read fills. It doesn't block: this thread is the only
        // reader.
        let read = unsafe { libc::read(self.0.as_raw_fd(), count.as_mut_ptr().cast(), count.len()) };
        read == 8
    }
}

impl AsRawFd for EventFd {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Sleeps until `descriptor` is readable, for at most `timeout` if given. Returns `false` after a timeout or a signal.
pub(super) fn wait_until_readable(descriptor: &impl AsRawFd, timeout: Option<Duration>) -> bool {
    let polled = libc::pollfd {
        fd: descriptor.as_raw_fd(),
        events: libc::POLLIN,
        revents: 0,
    };
    poll(&mut [polled], timeout)
}

/// Like [`wait_until_readable`], for any of several descriptors and their events.
pub(super) fn poll(descriptors: &mut [libc::pollfd], timeout: Option<Duration>) -> bool {
    let timespec = timeout.map(|timeout| libc::timespec {
        tv_sec: libc::time_t::try_from(timeout.as_secs()).unwrap_or(libc::time_t::MAX),
        tv_nsec: timeout.subsec_nanos().into(),
    });
    let timespec = timespec
        .as_ref()
        .map_or(std::ptr::null(), |timespec| timespec as *const _);
    let count = descriptors.len() as libc::nfds_t;
    // SAFETY: there are `count` descriptors, `timespec` is null or points to a timespec, and both outlive the call.
    let ready = unsafe { libc::ppoll(descriptors.as_mut_ptr(), count, timespec, std::ptr::null()) };
    ready > 0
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
