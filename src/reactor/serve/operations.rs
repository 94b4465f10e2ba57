//! The in-flight I/O operations of one thread's async tasks.
//!
//! All operations go to the thread's I/O driver, which reports completions in [`IoOperationTable::enter`], once per
//! loop iteration. An operation's resources are owned by its entry here, or by a reader thread, until it completes,
//! even if it was cancelled.

use super::driver::{IoCancelResult, IoCompletion, IoRequest, ServeIoDriver};
use crate::{Doorbell, start};
use slab::Slab;
use std::cell::RefCell;
use std::io;
use std::task::Waker;
use std::time::Duration;

/// An event loop's I/O driver and its in-flight operations.
pub(super) struct IoOperationTable {
    driver: RefCell<ServeIoDriver>,
    in_flight: RefCell<Slab<InFlightIoOperation>>,
}

struct InFlightIoOperation {
    work: IoRequest,
    waiter: Option<Waker>,
    result: Option<i32>,
    is_cancelled: bool,
}

impl IoOperationTable {
    /// Creates the I/O driver for the calling thread. `core` is the thread's name, and `doorbell` wakes it.
    pub(super) fn new(kind: start::IoDriverKind, core: &str, doorbell: &Doorbell) -> io::Result<IoOperationTable> {
        let mut driver = ServeIoDriver::new(kind, core, doorbell)?;
        driver.listen(doorbell)?;
        Ok(IoOperationTable {
            driver: RefCell::new(driver),
            in_flight: RefCell::default(),
        })
    }

    /// The driver in use, which after a fallback is not the requested one.
    #[cfg(test)]
    pub(super) fn driver_kind(&self) -> start::IoDriverKind {
        match *self.driver.borrow() {
            ServeIoDriver::Ring(_) => start::IoDriverKind::IoUring,
            ServeIoDriver::Epoll(_) => start::IoDriverKind::Epoll,
        }
    }

    /// Lets other threads wake this event loop through `doorbell`, for the rest of its lifetime.
    pub(super) fn listen(&self, doorbell: &Doorbell) {
        if let Err(error) = self.driver.borrow_mut().listen(doorbell) {
            panic!("failed to register a doorbell: {error}");
        }
    }

    /// Announces a sleep, so that the senders of messages wake this thread from now on.
    pub(super) fn about_to_sleep(&self) {
        while !self.driver.borrow_mut().about_to_sleep() {
            self.enter(None);
        }
    }

    /// Marks this thread awake, so that other threads need no system call to notify it.
    pub(super) fn awake(&self) {
        self.driver.borrow().awake();
    }

    /// Submits queued operations and processes completions. If `sleep` is `Some`, waits for a completion, with the
    /// inner value as an optional timeout.
    pub(super) fn enter(&self, sleep: Option<Option<Duration>>) {
        let mut in_flight = self.in_flight.borrow_mut();
        self.driver.borrow_mut().enter(sleep, |done| {
            let IoCompletion { key, result, returned } = done;
            let entry = &mut in_flight[key];
            entry.result = Some(result);
            if let Some(work) = returned {
                entry.work = work;
            }
            if let Some(waiter) = entry.waiter.take() {
                waiter.wake();
            } else if entry.is_cancelled {
                in_flight.remove(key);
            }
        });
    }

    /// Submits an operation and returns its key. The caller must eventually pass the key to `cancel`, even on success.
    pub(super) fn begin(&self, work: IoRequest) -> usize {
        let key = self.in_flight.borrow_mut().insert(InFlightIoOperation {
            work,
            waiter: None,
            result: None,
            is_cancelled: false,
        });
        // SAFETY: the `in_flight` entry owns the request's socket, file and buffer until its completion is reported.
        while !unsafe {
            self.driver
                .borrow_mut()
                .begin(key, &mut self.in_flight.borrow_mut()[key].work)
        } {
            self.enter(None);
        }
        key
    }

    /// Takes an operation's result and resources. If it is still in flight, registers `waiter` and returns `None`.
    pub(super) fn outcome(&self, key: usize, waiter: &Waker) -> Option<(i32, IoRequest)> {
        let entry = &mut self.in_flight.borrow_mut()[key];
        if entry.result.is_none() {
            entry.waiter = Some(waiter.clone());
        }
        let result = entry.result?;
        Some((result, std::mem::replace(&mut entry.work, IoRequest::Moved)))
    }

    /// Cancels the operation if it is in flight. Its entry is removed now or on completion.
    pub(super) fn cancel(&self, key: usize) {
        loop {
            let mut in_flight = self.in_flight.borrow_mut();
            // The operation may have completed while the submission queue was drained.
            let Some(entry) = in_flight.get_mut(key) else { return };
            let outcome = match entry.result {
                Some(_) => IoCancelResult::Done,
                None => self.driver.borrow_mut().cancel(key, &entry.work),
            };
            (entry.waiter, entry.is_cancelled) = (None, true);
            match outcome {
                IoCancelResult::Done => return drop(in_flight.remove(key)),
                IoCancelResult::Pending => return,
                IoCancelResult::QueueFull => {}
            }
            drop(in_flight);
            self.enter(None);
        }
    }
}

impl Drop for IoOperationTable {
    /// Waits for in-flight operations if the kernel owns their buffers.
    fn drop(&mut self) {
        let waiting = |(key, entry): (usize, &InFlightIoOperation)| (!entry.is_cancelled).then_some(key);
        let keys: Vec<usize> = self.in_flight.borrow().iter().filter_map(waiting).collect();
        keys.into_iter().for_each(|key| self.cancel(key));
        while self.driver.borrow().borrows_buffers() && !self.in_flight.borrow().is_empty() {
            self.enter(Some(None));
        }
    }
}
