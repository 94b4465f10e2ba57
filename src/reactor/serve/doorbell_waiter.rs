//! Lets an async task wait for a wakeup from another thread, which arrives through a [`Doorbell`].

use super::executor;
use crate::Doorbell;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::rc::Rc;
use std::task::Poll;

/// Lets an async task wait for another thread's wakeup signal (a [`Doorbell`]). Use one per doorbell.
pub struct DoorbellWaiter {
    doorbell: Doorbell,
    key: usize,
    _on_one_core: PhantomData<Rc<()>>,
}

impl DoorbellWaiter {
    /// Registers the wakeup handle `doorbell` with the calling thread's executor. That thread must own it.
    pub fn new(doorbell: &Doorbell) -> DoorbellWaiter {
        DoorbellWaiter {
            doorbell: doorbell.clone(),
            key: executor::with(|core| core.register_doorbell(doorbell)),
            _on_one_core: PhantomData,
        }
    }

    /// Waits until another thread has signalled a wakeup since the last wait. Returns at once if `has_work` finds a
    /// message.
    pub async fn wait_unless(&mut self, mut has_work: impl FnMut() -> bool) {
        poll_fn(|context| {
            if self.doorbell.was_rung() || has_work() {
                return Poll::Ready(());
            }
            executor::with(|core| core.wake_when_rung(self.key, context.waker()));
            Poll::Pending
        })
        .await;
    }
}
