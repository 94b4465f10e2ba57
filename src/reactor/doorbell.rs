//! A doorbell: wakes one thread, and costs its ringer a system call only while that thread sleeps.
//!
//! Protocol. The owner looks for work; finding none it calls `about_to_sleep`, looks once more, and only then sleeps on
//! the eventfd. A ringer first makes the work visible and then rings. Both sides put a sequentially consistent fence
//! between their write and their read, so either the owner sees the work or the ringer sees it asleep.

use super::eventfd::EventFd;
use super::socket_waits::SocketWaits;
use super::stall;
use super::sync::{AtomicBool, AtomicU64, Ordering, fence};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

/// A handle that wakes one thread through an eventfd; clones wake the same thread.
#[derive(Clone, Debug)]
pub struct Doorbell {
    doorbell: Arc<ThreadWakeupState>,
}

#[derive(Debug)]
struct ThreadWakeupState {
    owner: String,
    sleeping: AtomicBool,
    /// Whether the owning thread will soon wake by itself.
    is_dozing: AtomicBool,
    /// Whether another thread has requested a wakeup since the owning thread last checked.
    rung: AtomicBool,
    /// When another thread woke the sleeping thread, as `stall::now_ns`; 0 once that thread is running again.
    rung_at_ns: AtomicU64,
    event: EventFd,
}

impl Doorbell {
    /// Creates the wakeup handle of the thread named `owner`. The name is used only in log messages.
    pub fn new(owner: &str) -> io::Result<Doorbell> {
        Ok(Doorbell {
            doorbell: Arc::new(ThreadWakeupState {
                owner: owner.to_string(),
                sleeping: AtomicBool::new(false),
                is_dozing: AtomicBool::new(false),
                rung: AtomicBool::new(false),
                rung_at_ns: AtomicU64::new(0),
                event: EventFd::new()?,
            }),
        })
    }

    /// Wakes the owning thread if it sleeps or is about to. The caller's earlier writes are then visible to it.
    pub fn ring(&self) {
        self.doorbell.rung.store(true, Ordering::Release);
        fence(Ordering::SeqCst);
        if self.doorbell.sleeping.load(Ordering::Relaxed) && self.doorbell.sleeping.swap(false, Ordering::AcqRel) {
            self.doorbell.rung_at_ns.store(stall::now_ns(), Ordering::Relaxed);
            self.doorbell.event.signal();
        }
    }

    /// Like [`Doorbell::ring`], for work that can wait for an owner that is dozing.
    pub(crate) fn ring_unless_dozing(&self) {
        // The owner ends its dozing before the fence of its next sleep, so it then sees the work.
        fence(Ordering::SeqCst);
        if !self.doorbell.is_dozing.load(Ordering::Relaxed) {
            self.ring();
        }
    }

    /// Announces whether the owning thread's next sleep is so short that some work need not end it.
    pub fn set_dozing(&self, is_dozing: bool) {
        self.doorbell.is_dozing.store(is_dozing, Ordering::Relaxed);
    }

    /// Like [`Doorbell::was_rung`], without consuming the request.
    pub(super) fn is_rung(&self) -> bool {
        self.doorbell.rung.load(Ordering::Relaxed)
    }

    /// Whether another thread has requested a wakeup since the last call, even while the owning thread was awake. If
    /// so, that thread's earlier writes are visible.
    pub(super) fn was_rung(&self) -> bool {
        self.is_rung() && self.doorbell.rung.swap(false, Ordering::AcqRel)
    }

    /// Announces that the owning thread will sleep, unless one more check after this call finds work.
    pub(crate) fn about_to_sleep(&self) {
        self.doorbell.sleeping.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Marks the owning thread awake, so that waking it needs no system call. Logs a stall if the wakeup was slow.
    pub(crate) fn awake(&self) {
        self.doorbell.sleeping.store(false, Ordering::Relaxed);
        let rung_at_ns = self.doorbell.rung_at_ns.swap(0, Ordering::Relaxed);
        if rung_at_ns != 0 {
            let waited = Duration::from_nanos(stall::now_ns().saturating_sub(rung_at_ns));
            stall::report(waited, &format_args!("mailboxes of {}", self.doorbell.owner));
        }
    }

    /// Drains the eventfd after an external poll, so that stale signals do not end the next wait.
    pub(super) fn clear(&self) {
        self.doorbell.event.wait(Some(Duration::ZERO));
    }

    /// Sleeps until another thread wakes this one, for at most `timeout`, unless `has_work` returns true after the
    /// sleep is announced.
    pub fn sleep_unless(&self, timeout: Option<Duration>, has_work: impl FnOnce() -> bool) {
        self.about_to_sleep();
        if !has_work() {
            self.doorbell.event.wait(timeout);
        }
        self.awake();
    }

    /// Like [`Doorbell::sleep_unless`], but a ready socket ends the sleep too. Polls the sockets even without a sleep.
    pub(super) fn sleep_with(
        &self,
        sockets: &mut SocketWaits,
        timeout: Option<Duration>,
        has_work: impl FnOnce() -> bool,
    ) {
        self.about_to_sleep();
        if has_work() {
            sockets.poll(Duration::ZERO);
        } else if sockets.poll_with(Some(self.as_fd()), timeout) {
            self.doorbell.event.consume();
        }
        self.awake();
    }
}

impl AsFd for Doorbell {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.doorbell.event.as_fd()
    }
}

#[cfg(test)]
#[cfg(not(loom))]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicUsize;
    use std::thread;

    /// Two threads hand a counter back and forth; a lost wake-up would hang one of them.
    #[test]
    fn no_wake_up_is_lost() {
        const ROUNDS: usize = 20_000;
        let doorbells = [Doorbell::new("left").unwrap(), Doorbell::new("right").unwrap()];
        let turn = Arc::new(AtomicUsize::new(0));
        let player = |side: usize| {
            let mine = doorbells[side].clone();
            let other = doorbells[1 - side].clone();
            let turn = turn.clone();
            thread::spawn(move || {
                for round in 0..ROUNDS {
                    let expected = 2 * round + side;
                    while turn.load(Ordering::Acquire) != expected {
                        mine.sleep_unless(None, || turn.load(Ordering::Acquire) == expected);
                    }
                    turn.store(expected + 1, Ordering::Release);
                    other.ring();
                }
            })
        };
        let threads = [player(0), player(1)];
        for thread in threads {
            thread.join().unwrap();
        }
        assert_eq!(turn.load(Ordering::Acquire), 2 * ROUNDS);
    }

    #[test]
    fn dozing_owner_is_woken_only_for_work_that_cannot_wait() {
        let doorbell = Doorbell::new("test").unwrap();
        let wakes = |is_dozing, ring: fn(&Doorbell)| {
            doorbell.set_dozing(is_dozing);
            doorbell.about_to_sleep();
            ring(&doorbell);
            doorbell.doorbell.event.wait(Some(Duration::ZERO))
        };
        assert!(!wakes(true, Doorbell::ring_unless_dozing));
        assert!(wakes(true, Doorbell::ring));
        assert!(wakes(false, Doorbell::ring_unless_dozing));
    }

    #[test]
    fn ringing_an_awake_owner_does_not_signal_the_eventfd() {
        let doorbell = Doorbell::new("test").unwrap();
        doorbell.ring();
        assert!(!doorbell.doorbell.event.wait(Some(Duration::ZERO)));
        doorbell.about_to_sleep();
        doorbell.ring();
        doorbell.ring();
        assert!(doorbell.doorbell.event.wait(Some(Duration::ZERO)));
    }
}
