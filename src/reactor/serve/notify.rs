//! A notification between async tasks of one thread.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Poll, Waker};

/// A single permit for a single waiter. `notify` stores the permit, and `notified` waits for it and consumes it.
/// Notifications coalesce.
#[derive(Debug, Default)]
pub struct Notify {
    permit: Cell<bool>,
    waiter: RefCell<Option<Waker>>,
}

impl Notify {
    /// Creates a `Notify` without a permit.
    pub fn new() -> Notify {
        Notify::default()
    }

    /// Wakes the waiting task, or lets its next wait return immediately.
    pub fn notify(&self) {
        self.permit.set(true);
        if let Some(waiter) = self.waiter.take() {
            waiter.wake();
        }
    }

    /// Waits for a notification and consumes it. Only one task may wait: a second would replace the first one's waker.
    pub async fn notified(&self) {
        poll_fn(|context| {
            if self.permit.take() {
                return Poll::Ready(());
            }
            self.waiter.replace(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }
}
