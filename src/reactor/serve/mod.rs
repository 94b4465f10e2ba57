//! The reactor of a serve core: an executor of tasks on one thread, with sockets, timers, files and a thread for calls
//! that block.
//!
//! Other modules see only what is public here, so that another executor can take its place. Everything except
//! [`ServeCore`] works only on a thread that [`ServeCore::start`] made, and stays on it.

mod background;
mod bell;
mod blocking;
mod core;
mod driver;
mod either;
mod executor;
mod files;
mod handshake;
mod notify;
mod operations;
mod peer_address;
mod race;
mod session;
mod sockets;
mod stream;
mod tasks;
mod timers;
mod waits;

pub use self::bell::BellWaiter;
pub use self::core::{CoreOptions, ServeCore};
pub use self::either::{Either, either};
pub use self::files::{PageFile, PageFileReader};
pub use self::handshake::{accept_tls, connect_tls, watch_revocations};
pub use self::notify::Notify;
pub use self::stream::Stream;
pub use self::waits::{run_blocking, run_heavy, run_long};

use self::tasks::Queue;
use self::waits::Sleep;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// Adds a task to the calling core. It is scheduled behind what is runnable, never run at once, and runs to its end
/// whether or not anybody waits for it; it is dropped when the core ends.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    executor::with(|core| core.tasks.spawn(core.tasks.current(), task));
}

/// Adds a task that works long, in slices with [`yield_now`] between them. However many of these there are, the other
/// tasks of the core get at least their share of its time ([`crate::limits::SERVE_BACKGROUND_SHARES`]), and wait no longer
/// than a slice or two for it. Whatever such a task spawns works aside too.
pub fn spawn_background(task: impl Future<Output = ()> + 'static) {
    executor::with(|core| core.tasks.spawn(Queue::Background, task));
}

/// Waits for `duration`, at least.
pub async fn sleep(duration: Duration) {
    Sleep::new(duration).await;
}

/// Lets every other runnable task of the core run once.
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

/// Goes on once the core has looked at its sockets and files, behind the tasks that these wake.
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

/// `future`, or `None` if it took longer than `duration`. What it had begun is dropped.
pub async fn timeout<T>(duration: Duration, future: impl Future<Output = T>) -> Option<T> {
    let (mut future, mut end) = (pin!(future), pin!(Sleep::new(duration)));
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => end.as_mut().poll(context).map(|()| None),
    })
    .await
}

/// What all the futures come to, in their order. For a few of them: each wake-up polls all that are not done.
pub async fn join<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut pending: Vec<_> = futures.map(|future| Some(Box::pin(future))).collect();
    let mut done: Vec<Option<F::Output>> = pending.iter().map(|_| None).collect();
    poll_fn(|context| {
        for (place, output) in pending.iter_mut().zip(&mut done) {
            if let Some(future) = place
                && let Poll::Ready(ready) = future.as_mut().poll(context)
            {
                *output = Some(ready);
                *place = None;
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
