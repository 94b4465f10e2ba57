//! The reactor's real queue, mailbox and doorbell, with stand-ins for the kernel and the clock.

#[path = "../../../src/reactor/doorbell.rs"]
mod doorbell;
#[path = "../../../src/reactor/mailbox.rs"]
mod mailbox;
#[path = "../../../src/reactor/spsc.rs"]
mod spsc;

mod canaries;
mod models;
mod sync;

mod eventfd {
    use loom::sync::{Condvar, Mutex};
    use std::time::Duration;

    /// Never wakes its waiter without a signal, so loom reports a lost wakeup as a deadlock.
    #[derive(Debug, Default)]
    pub struct EventFd {
        is_signalled: Mutex<bool>,
        changed: Condvar,
    }

    impl EventFd {
        pub fn new() -> std::io::Result<Self> {
            Ok(Self::default())
        }

        pub fn signal(&self) {
            *self.is_signalled.lock().unwrap() = true;
            self.changed.notify_one();
        }

        /// Any timeout expires at once.
        pub fn wait(&self, timeout: Option<Duration>) -> bool {
            let mut is_signalled = self.is_signalled.lock().unwrap();
            while !*is_signalled && timeout.is_none() {
                is_signalled = self.changed.wait(is_signalled).unwrap();
            }
            std::mem::take(&mut *is_signalled)
        }

        pub fn consume(&self) -> bool {
            self.wait(None)
        }

        pub fn as_fd(&self) -> std::os::fd::BorrowedFd<'_> {
            unreachable!("no model has sockets")
        }
    }
}

mod socket_waits {
    use std::time::Duration;

    /// No model has sockets.
    pub enum SocketWaits {}

    impl SocketWaits {
        pub fn poll(&mut self, _timeout: Duration) {}

        pub fn poll_with(&mut self, _other: Option<std::os::fd::BorrowedFd<'_>>, _timeout: Option<Duration>) -> bool {
            match *self {}
        }
    }
}

mod stall {
    pub fn now_ns() -> u64 {
        0
    }

    pub fn report(_waited: std::time::Duration, _what: &dyn std::fmt::Display) {}
}
