//! Lets an async task wait for a wakeup from another thread, which arrives through a [`Doorbell`].

use super::executor;
use crate::reactor::Doorbell;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::rc::Rc;
use std::task::Poll;

/// Lets an async task wait for another thread's wakeup signal (a [`Doorbell`]). Use one per doorbell.
pub struct DoorbellWaiter {
    doorbell: Doorbell,
    _on_one_core: PhantomData<Rc<()>>,
}

impl DoorbellWaiter {
    /// Registers the wakeup handle `doorbell` with the calling thread's executor. That thread must own it.
    pub fn new(doorbell: &Doorbell) -> DoorbellWaiter {
        executor::with(|core| core.operations.listen(doorbell));
        DoorbellWaiter {
            doorbell: doorbell.clone(),
            _on_one_core: PhantomData,
        }
    }

    /// Waits until another thread has signalled a wakeup since the last wait, or `has_work` finds a message.
    pub async fn wait_unless(&mut self, mut has_work: impl FnMut() -> bool) {
        poll_fn(|context| {
            if self.doorbell.was_rung() || has_work() {
                return Poll::Ready(());
            }
            executor::with(|core| core.wake_next_poll(context.waker()));
            Poll::Pending
        })
        .await;
    }
}
