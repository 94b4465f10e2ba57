//! The helper threads to which an event loop offloads blocking or CPU-heavy calls: one each for short calls, long
//! calls and TLS handshakes, and one for each lane of password hashing.

use crate::roles::CpuSet;
use std::cell::{Cell, OnceCell};
use std::io;
use std::sync::mpsc;
use std::thread;

/// The number of independent queues for CPU-heavy calls: one for each bcrypt cost.
pub const HEAVY_LANES: usize = 32;

type Call = Box<dyn FnOnce() + Send>;

/// An event loop's helper threads, each spawned on first use. They exit with it, after their queued calls.
pub(super) struct BlockingThreadPool {
    /// The helper thread for short blocking calls.
    pub short: BlockingWorkerThread,
    /// The helper thread for blocking calls that may take minutes.
    pub long: BlockingWorkerThread,
    /// The helper thread for TLS handshakes, each of which costs as much CPU as many requests.
    pub handshakes: BlockingWorkerThread,
    /// The helper threads for password hashing, by lane.
    pub heavy: [BlockingWorkerThread; HEAVY_LANES],
}

/// One helper thread and its queue.
pub(super) struct BlockingWorkerThread {
    name: String,
    calls: OnceCell<mpsc::Sender<Call>>,
    has_warned: Cell<bool>,
}

impl BlockingThreadPool {
    /// Creates the helper thread pool of the serve core named `core`.
    pub(super) fn new(core: &str) -> BlockingThreadPool {
        BlockingThreadPool {
            short: BlockingWorkerThread::new(format!("{core}-blocking")),
            long: BlockingWorkerThread::new(format!("{core}-long")),
            handshakes: BlockingWorkerThread::new(format!("{core}-tls")),
            heavy: std::array::from_fn(|_| BlockingWorkerThread::new(format!("{core}-heavy"))),
        }
    }
}

impl BlockingWorkerThread {
    fn new(name: String) -> BlockingWorkerThread {
        BlockingWorkerThread {
            name,
            calls: OnceCell::new(),
            has_warned: Cell::new(false),
        }
    }

    /// Queues a call, in FIFO order. If the helper thread cannot be spawned, runs the call inline: a stall is better
    /// than exiting.
    pub(super) fn call(&self, call: Call) {
        match self.thread() {
            Ok(calls) => assert!(calls.send(call).is_ok(), "{} has exited: a call panicked", self.name),
            Err(error) => {
                if !self.has_warned.replace(true) {
                    tracing::warn!(thread = self.name, %error, "failed to spawn a helper thread; requests may stall");
                }
                call();
            }
        }
    }

    fn thread(&self) -> io::Result<&mpsc::Sender<Call>> {
        if let Some(calls) = self.calls.get() {
            return Ok(calls);
        }
        let (sender, calls) = mpsc::channel::<Call>();
        let thread = thread::Builder::new().name(self.name.clone());
        thread.spawn(move || {
            // The helper inherits the single CPU of the serve core that spawned it, and would delay its requests.
            CpuSet::of_this_process().iter().for_each(CpuSet::pin_this_thread);
            calls.iter().for_each(|call| call());
        })?;
        Ok(self.calls.get_or_init(|| sender))
    }
}
