//! The reactor of a serve core: a single-threaded task executor with sockets, timers, files and helper threads for
//! blocking calls.
//!
//! Other modules see only this public interface, so the executor can be replaced. Everything except [`ServeCore`] works
//! only on a thread started by [`ServeCore::start`], and must stay on it.

mod blocking;
mod core;
mod corruption;
mod doorbell_waiter;
mod driver;
mod either;
mod executor;
mod files;
mod handshake;
mod notify;
mod operations;
mod peer_address;
mod periodic;
mod polled;
mod race;
mod session;
mod sockets;
mod stream;
mod tasks;
mod timers;
mod waits;

pub use self::blocking::HEAVY_LANES;
pub use self::core::{ReactorThreadOptions, ServeCore};
pub use self::corruption::next_corruption;
pub use self::doorbell_waiter::DoorbellWaiter;
pub use self::either::{Either, either};
pub use self::files::{PageFile, PageFileReader, report_corruption};
pub use self::handshake::{accept_tls, receive_hello};
pub use self::handshake::{connect_tls, watch_revocations};
pub use self::notify::Notify;
pub use self::periodic::Periodic;
pub use self::polled::{PolledSocket, SocketHandle};
pub use self::stream::{DetachedSocket, SocketStream};
pub use self::waits::{Completer, await_completion, run_blocking, run_heavy, run_long};

use self::tasks::TaskRunQueueKind;
use self::waits::Sleep;
use crate::limits::WAIT_MIN;
use ringd_flow::{BackgroundBudget, Flow};
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// Spawns a detached task on the calling thread. It is queued after the runnable tasks, never run inline, and runs
/// until it completes or the thread exits.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    executor::with(|core| {
        let running = core.tasks.running.get();
        let is_long = running.queue == TaskRunQueueKind::Long;
        let queue = if is_long {
            running.queue
        } else {
            TaskRunQueueKind::Foreground
        };
        core.tasks.spawn(queue, running.flow, task);
    });
}

/// Spawns the task that reads a connection. It is scheduled in the flow that it has last [set](set_flow).
pub fn spawn_input(task: impl Future<Output = ()> + 'static) {
    executor::with(|core| core.tasks.spawn(TaskRunQueueKind::Input, Flow::default(), task));
}

/// Spawns a long task of `flow`, which must call [`yield_now`] between slices. However many there are, other tasks
/// wait for only a few slices. The tasks that it spawns are long tasks too.
pub fn spawn_long(flow: Flow, task: impl Future<Output = ()> + 'static) {
    executor::with(|core| core.tasks.spawn(TaskRunQueueKind::Long, flow, task));
}

/// Spawns a long task for the member's own work. It should call [`pace`] between slices.
pub fn spawn_background(task: impl Future<Output = ()> + 'static) {
    spawn_long(Flow::default(), task);
}

/// Charges the CPU time of the running task to `flow`, if that task reads a connection.
pub fn set_flow(flow: Flow) {
    executor::try_with(|core| core.tasks.set_flow(flow));
}

/// How long the running task has waited for the CPU: a long task in total, a connection's before its current run.
pub fn waited() -> Duration {
    executor::try_with(|core| core.tasks.running.get().waited).unwrap_or_default()
}

/// Whether a connection's input waits for its turn.
pub fn has_input() -> bool {
    executor::with(|core| core.tasks.due(TaskRunQueueKind::Input) > 0)
}

/// Sets the budget that [`pace`] charges on this thread.
pub fn set_background_budget(budget: BackgroundBudget) {
    executor::with(|core| core.background.replace(budget));
}

/// Charges the running task's CPU time to the budget for background work. Then pauses as that requires, or yields.
pub async fn pace() {
    match executor::with(|core| core.background.borrow().charge(core.tasks.take_unpaced())) {
        pause if pause >= WAIT_MIN => sleep(pause).await,
        _ => yield_now().await,
    }
}

/// Waits for at least `duration`.
pub async fn sleep(duration: Duration) {
    Sleep::new(duration).await;
}

/// Lets every other runnable task of this thread run once.
pub async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Yields until the executor has polled for I/O and has run the tasks that the poll woke.
pub async fn next_iteration() {
    let began = executor::with(|core| core.activity.iterations.get());
    poll_fn(|context| {
        executor::with(|core| {
            if core.activity.iterations.get() != began {
                return Poll::Ready(());
            }
            core.defer(context.waker());
            Poll::Pending
        })
    })
    .await;
}

/// Runs `future` for at most `duration`. On timeout, drops it and returns `None`.
pub async fn timeout<T>(duration: Duration, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let mut end = pin!(Sleep::new(duration));
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => end.as_mut().poll(context).map(|()| None),
    })
    .await
}

/// Awaits all futures and returns their outputs in order. Only for a few futures: each wakeup polls all pending ones.
pub async fn join<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut pending: Vec<_> = futures.map(|future| Some(Box::pin(future))).collect();
    let mut done: Vec<Option<F::Output>> = pending.iter().map(|_| None).collect();
    poll_fn(|context| {
        for (slot, output) in pending.iter_mut().zip(&mut done) {
            if let Some(future) = slot
                && let Poll::Ready(ready) = future.as_mut().poll(context)
            {
                *output = Some(ready);
                *slot = None;
            }
        }
        match pending.iter().all(Option::is_none) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
    done.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests;
