//! The futures that async tasks wait on: timers, socket readiness, file reads and blocking calls.

use super::blocking::{BlockingThreadPool, BlockingWorkerThread};
use super::driver::IoRequest;
use super::executor;
use super::timers::Timers;
use crate::disk::OpenFile;
use crate::disk::readers::FileReadRequest;
use crate::limits::PERIODIC_SLACK;
use ringd_disk::buffer::{ALIGNMENT, AlignedBuffer};
use rustix::event::PollFlags;
use std::future::{Future, poll_fn};
use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

/// A timer future.
pub(super) struct Sleep {
    until: Instant,
    number: Option<u64>,
    has_slack: bool,
}

impl Sleep {
    /// Completes after `duration`, or effectively never if the deadline would overflow.
    pub(super) fn new(duration: Duration) -> Sleep {
        let now = Instant::now();
        let until = now.checked_add(duration).unwrap_or(now + FOREVER);
        Sleep {
            until,
            number: None,
            has_slack: false,
        }
    }

    /// Completes at `due`, or at the thread's first wakeup in the [`PERIODIC_SLACK`] before.
    pub(super) fn with_slack(due: Instant) -> Sleep {
        Sleep {
            until: due - PERIODIC_SLACK,
            number: None,
            has_slack: true,
        }
    }

    fn timers<'a>(&self, core: &'a executor::AsyncTaskExecutor) -> &'a Timers {
        if self.has_slack {
            &core.slack_timers
        } else {
            &core.timers
        }
    }
}

/// The fallback for a deadline that would overflow: about 34 years.
const FOREVER: Duration = Duration::from_secs(1 << 30);

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if Instant::now() >= self.until {
            return Poll::Ready(());
        }
        self.number = executor::with(|core| Some(self.timers(core).wait(self.until, self.number, context.waker())));
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            executor::try_with(|core| self.timers(core).cancel(self.until, number));
        }
    }
}

/// An in-flight I/O operation. Dropping it cancels the operation.
struct IoOperationFuture {
    key: usize,
}

impl IoOperationFuture {
    fn begin(work: IoRequest) -> IoOperationFuture {
        let key = executor::with(|core| core.operations.begin(work));
        IoOperationFuture { key }
    }
}

impl Future for IoOperationFuture {
    type Output = (i32, IoRequest);

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<(i32, IoRequest)> {
        match executor::with(|core| core.operations.outcome(self.key, context.waker())) {
            Some(outcome) => Poll::Ready(outcome),
            None => Poll::Pending,
        }
    }
}

impl Drop for IoOperationFuture {
    fn drop(&mut self) {
        // If the executor is gone, it has already cancelled all operations.
        executor::try_with(|core| core.operations.cancel(self.key));
    }
}

/// Waits until `socket` is ready for one of `events` (`IN`, `OUT`) or has an error, which the next call on it
/// returns. Fails if the socket cannot be polled.
pub(super) async fn ready(socket: &Rc<OwnedFd>, events: PollFlags) -> io::Result<()> {
    let socket = socket.clone();
    match IoOperationFuture::begin(IoRequest::Ready { socket, events }).await {
        (error, _) if error < 0 => Err(io::Error::from_raw_os_error(-error)),
        _ => Ok(()),
    }
}

/// Reads `file` at `offset + done` into `buffer[done..]`. Returns the buffer, and the number of bytes read or a
/// negative errno.
pub(super) async fn read(file: Arc<OpenFile>, offset: u64, buffer: AlignedBuffer, done: usize) -> (AlignedBuffer, i32) {
    assert!(
        offset.is_multiple_of(ALIGNMENT as u64),
        "offset {offset} is not aligned"
    );
    let read = FileReadRequest {
        file,
        offset,
        buffer,
        done,
    };
    match IoOperationFuture::begin(IoRequest::Read(read)).await {
        (result, IoRequest::Read(read)) => (read.buffer, result),
        _ => unreachable!("a completed file read returns its buffer"),
    }
}

/// Wakes a task on drop, even if the blocking call that it waits for panics.
struct WakeOnDrop(Waker);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake_by_ref();
    }
}

/// Passes a result from any thread to the task in [`await_completion`].
pub struct Completer<T> {
    // Fields are dropped in this order, so the result is sent, or the channel closed, before the task wakes.
    result: mpsc::Sender<T>,
    _wakes: WakeOnDrop,
}

impl<T> Completer<T> {
    pub fn complete(self, result: T) {
        // The send fails only if the task is gone.
        let _ = self.result.send(result);
    }
}

/// Calls `begin`, and waits for the result of the completer that it gets; `None` if that is dropped without one.
pub async fn await_completion<T>(begin: impl FnOnce(Completer<T>)) -> Option<T> {
    let (result, outcome) = mpsc::channel();
    let _wakes = WakeOnDrop(poll_fn(|context| Poll::Ready(context.waker().clone())).await);
    begin(Completer { result, _wakes });
    poll_fn(move |_| match outcome.try_recv() {
        Err(mpsc::TryRecvError::Empty) => Poll::Pending,
        ended => Poll::Ready(ended.ok()),
    })
    .await
}

/// Runs a blocking function on a helper thread, in FIFO order, without blocking the event loop.
pub async fn run_blocking<T: Send + 'static>(function: impl FnOnce() -> T + Send + 'static) -> T {
    run(function, |pool| &pool.short).await
}

/// Like [`run_blocking`], for a function that may take minutes. Does not delay short calls.
pub async fn run_long<T: Send + 'static>(function: impl FnOnce() -> T + Send + 'static) -> T {
    run(function, |pool| &pool.long).await
}

/// Like [`run_blocking`], for a function that uses 100 ms of CPU or more. It waits only for the calls of its own
/// `lane`, which is below `HEAVY_LANES`.
pub async fn run_heavy<T: Send + 'static>(lane: usize, function: impl FnOnce() -> T + Send + 'static) -> T {
    run(function, |pool| &pool.heavy[lane]).await
}

/// Runs a TLS handshake step on the TLS helper thread. Skips the step if the calling task is gone by then.
pub(super) async fn run_handshake<T: Send + 'static>(function: impl FnOnce() -> T + Send + 'static) -> T {
    let waiting = Arc::new(());
    let waits = Arc::downgrade(&waiting);
    let part = move || (waits.strong_count() > 0).then(function);
    run(part, |pool| &pool.handshakes)
        .await
        .expect("the caller is still waiting")
}

async fn run<T: Send + 'static>(
    function: impl FnOnce() -> T + Send + 'static,
    choose: impl FnOnce(&BlockingThreadPool) -> &BlockingWorkerThread,
) -> T {
    let begin = |completer: Completer<T>| {
        let call = move || completer.complete(function());
        executor::with(|core| choose(&core.pool).call(Box::new(call)));
    };
    await_completion(begin).await.expect("a blocking call panicked")
}
