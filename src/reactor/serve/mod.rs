//! The reactor of a serve core (a client-facing thread): a single-threaded task executor with sockets, timers, files
//! and helper threads for blocking calls.
//!
//! Other modules see only this public interface, so the executor can be replaced. Everything except [`ServeCore`] works
//! only on a thread started by [`ServeCore::start`], and must stay on it.

mod background;
mod blocking;
mod core;
mod corruption;
mod deadline;
mod doorbell_waiter;
mod driver;
mod either;
mod executor;
mod files;
mod handshake;
mod notify;
mod operations;
mod peer_address;
mod race;
mod read_allowance;
mod session;
mod sockets;
mod stream;
mod tasks;
mod timers;
mod waits;

pub use self::core::{ReactorThreadOptions, ServeCore};
pub use self::corruption::{next_corruption, report_corruption};
pub use self::deadline::DeadlineTimer;
pub use self::doorbell_waiter::DoorbellWaiter;
pub use self::either::{Either, either};
pub use self::files::{PageFile, PageFileReader};
pub use self::handshake::{accept_tls, connect_tls, watch_revocations};
pub use self::notify::Notify;
pub use self::stream::SocketStream;
pub use self::waits::{run_blocking, run_heavy, run_long};

use self::tasks::TaskRunQueueKind;
use self::waits::Sleep;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// Spawns a detached task on the calling thread. It is queued after the runnable tasks, never run inline, and runs
/// until it completes or the thread exits.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    executor::with(|core| core.tasks.spawn(core.tasks.current(), task));
}

/// Spawns a long-running background task, which must call [`yield_now`] between time slices. However many there are,
/// foreground tasks get their share of CPU time (see [`crate::limits::SERVE_BACKGROUND_SHARES`]) and wait for at most
/// one or two time slices. Tasks spawned by a background task also run in the background.
pub fn spawn_background(task: impl Future<Output = ()> + 'static) {
    executor::with(|core| core.tasks.spawn(TaskRunQueueKind::Background, task));
}

/// Waits for at least `duration`.
pub async fn sleep(duration: Duration) {
    Sleep::new(duration).await;
}

/// Reports whether foreground work has a backlog, during which background tasks get less than their share.
pub fn set_backlog(has_backlog: bool) {
    executor::try_with(|core| core.has_backlog.set(has_backlog));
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
pub async fn next_turn() {
    let began = executor::with(|core| core.activity.turns.get());
    poll_fn(|context| {
        executor::with(|core| {
            if core.activity.turns.get() != began {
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
    let (mut future, mut end) = (pin!(future), pin!(Sleep::new(duration)));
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
