//! A reusable timer, for a task that waits many times for the same deadline.

use super::executor;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Instant;

/// A timer that stays registered between waits, so that waiting again for an unchanged deadline costs nothing. Only one
/// task may use it.
#[derive(Default)]
pub struct DeadlineTimer {
    /// The deadline, and its number among the executor's timers.
    registered: Option<(Instant, u64)>,
}

impl DeadlineTimer {
    /// Waits until `deadline`, or forever if there is none. Cancels the deadline of an earlier wait.
    pub async fn wait_until(&mut self, deadline: Option<Instant>) {
        if self.registered.map(|(until, _)| until) != deadline {
            self.cancel();
        }
        poll_fn(|context| {
            let Some(until) = deadline else { return Poll::Pending };
            executor::with(|core| {
                let register = || (until, core.timers.wait(until, None, context.waker()));
                let (_, number) = *self.registered.get_or_insert_with(register);
                if core.timers.is_pending(until, number) {
                    return Poll::Pending;
                }
                self.registered = None;
                Poll::Ready(())
            })
        })
        .await;
    }

    fn cancel(&mut self) {
        if let Some((until, number)) = self.registered.take() {
            executor::try_with(|core| core.timers.cancel(until, number));
        }
    }
}

impl Drop for DeadlineTimer {
    fn drop(&mut self) {
        self.cancel();
    }
}
