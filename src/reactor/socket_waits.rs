//! Waits for the readiness of sockets, on a thread that has no executor.

use super::eventfd::poll;
use rustix::event::{PollFd, PollFlags};
use smallvec::SmallVec;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

/// Descriptors that are polled without an allocation. The peer streams of a large cluster fit.
const INLINE_DESCRIPTORS: usize = 64;

/// One wait for a socket's readiness. The event loop ends it by dropping it, so the waits of a loop that is replaced
/// end too. It keeps the socket open, so the descriptor cannot be reused meanwhile.
#[derive(Debug)]
pub struct SocketWait(Arc<WaitTarget>);

#[derive(Debug)]
struct WaitTarget {
    socket: Arc<OwnedFd>,
    events: PollFlags,
}

impl SocketWait {
    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        self.0.socket.as_fd()
    }

    pub(super) fn events(&self) -> PollFlags {
        self.0.events
    }
}

/// Whether one direction of a socket is worth a system call.
pub(super) struct Readiness {
    target: Arc<WaitTarget>,
    needs_wait: bool,
}

impl Readiness {
    pub(super) fn new(socket: &Arc<OwnedFd>, events: PollFlags) -> Readiness {
        let socket = socket.clone();
        Readiness {
            target: Arc::new(WaitTarget { socket, events }),
            needs_wait: false,
        }
    }

    fn has_wait(&self) -> bool {
        Arc::strong_count(&self.target) > 1
    }

    pub(super) fn is_ready(&self) -> bool {
        !self.needs_wait && !self.has_wait()
    }

    /// Records that the socket has no more input, or no space.
    pub(super) fn clear(&mut self) {
        self.needs_wait = !self.has_wait();
    }

    pub(super) fn take_wait(&mut self) -> Option<SocketWait> {
        std::mem::take(&mut self.needs_wait).then(|| SocketWait(self.target.clone()))
    }
}

/// The pending waits of a thread without io_uring. They are few, so `ppoll` serves, whose timeout is exact.
#[derive(Default)]
pub struct SocketWaits {
    waits: Vec<SocketWait>,
}

impl SocketWaits {
    pub fn add(&mut self, wait: SocketWait) {
        self.waits.push(wait);
    }

    /// Ends the waits whose sockets are ready. Sleeps for at most `timeout` until there is one.
    pub fn poll(&mut self, timeout: Duration) {
        if !self.waits.is_empty() || !timeout.is_zero() {
            self.poll_with(None, Some(timeout));
        }
    }

    /// Like [`Self::poll`], but also ends the sleep if `other` is readable, and returns whether it is.
    pub(super) fn poll_with(&mut self, other: Option<BorrowedFd<'_>>, timeout: Option<Duration>) -> bool {
        let waits = self.waits.iter().map(|wait| (wait.descriptor(), wait.events()));
        let all = waits.chain(other.map(|descriptor| (descriptor, PollFlags::IN)));
        let all = all.map(|(descriptor, events)| PollFd::from_borrowed_fd(descriptor, events));
        let mut polled: SmallVec<_, INLINE_DESCRIPTORS> = all.collect();
        poll(&mut polled, timeout);
        let are_ready = polled.into_iter().map(|polled| !polled.revents().is_empty());
        let mut are_ready = SmallVec::<_, INLINE_DESCRIPTORS>::from_iter(are_ready).into_iter();
        self.waits.retain(|_| are_ready.next() == Some(false));
        are_ready.next() == Some(true)
    }
}
