//! A serve core: a thread that serves client connections, pinned to a CPU and with its own async executor.

use super::executor::AsyncTaskExecutor;
use crate::activity::ThreadActivity;
use crate::roles::CpuSet;
use crate::stall;
use crate::start::{IoDriverKind, ReactorStartError};
use std::future::Future;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// Interval of the timer that detects a stall of a serve core's event loop.
const SERVE_HEARTBEAT: Duration = Duration::from_millis(250);

/// The name, CPU affinity and I/O driver of a thread that serves client connections.
#[derive(Clone, Debug, Default)]
pub struct ReactorThreadOptions {
    /// The thread's name. The OS shows at most 15 bytes.
    pub name: String,
    /// The CPUs for the thread and its kernel workers. `None` keeps the current affinity.
    pub cpus: Option<CpuSet>,
    /// The I/O driver.
    pub driver: IoDriverKind,
}

/// The handle of a running serve core: a thread that serves client connections.
pub struct ServeCore {
    name: String,
    activity: ThreadActivity,
    thread: thread::JoinHandle<()>,
}

impl ServeCore {
    /// Spawns the thread and runs `main` as its first task. The thread exits when that task does. Returns once the
    /// executor is running, or with an error if it could not be created.
    pub fn start<M, F>(options: ReactorThreadOptions, main: M) -> Result<ServeCore, ReactorStartError>
    where
        M: FnOnce() -> F + Send + 'static,
        F: Future<Output = ()> + 'static,
    {
        let (started, outcome) = mpsc::channel();
        let name = options.name.clone();
        let thread = thread::Builder::new()
            .name(name.clone())
            .spawn(move || run(options, main, &started))?;
        match outcome.recv() {
            Ok(Ok(activity)) => Ok(ServeCore { name, activity, thread }),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(ReactorStartError::Executor(
                "its thread exited during startup".to_string(),
            )),
        }
    }

    /// The thread's name and activity counters.
    pub fn activity(&self) -> (String, ThreadActivity) {
        (self.name.clone(), self.activity.clone())
    }

    /// Waits at most `bound` for the thread to exit. Returns whether it exited cleanly.
    pub fn join(self, bound: Duration) -> bool {
        let until = Instant::now() + bound;
        while !self.thread.is_finished() {
            if Instant::now() >= until {
                tracing::error!(core = self.name, "timed out waiting for a serve core to exit");
                return false;
            }
            thread::sleep(Duration::from_millis(1));
        }
        if self.thread.join().is_err() {
            tracing::error!(core = self.name, "a serve core panicked");
            return false;
        }
        true
    }
}

fn run<M, F>(options: ReactorThreadOptions, main: M, started: &mpsc::Sender<Result<ThreadActivity, ReactorStartError>>)
where
    M: FnOnce() -> F + 'static,
    F: Future<Output = ()> + 'static,
{
    if let Some(cpus) = &options.cpus {
        cpus.pin_this_thread();
    }
    let executor = match AsyncTaskExecutor::new(options.driver, &options.name) {
        Ok(executor) => executor,
        Err(error) => {
            let _ = started.send(Err(ReactorStartError::Executor(error.to_string())));
            return;
        }
    };
    let _ = started.send(Ok(executor.activity.clone()));
    executor.run(async move {
        super::spawn(watch_for_stalls(options.name));
        main().await;
    });
}

/// Detects stalls: if a periodic timer fires late, a task or the OS has blocked this thread.
async fn watch_for_stalls(name: String) {
    let mut heartbeat = super::Periodic::new(SERVE_HEARTBEAT);
    loop {
        let late = heartbeat.tick().await;
        stall::report(late, &format_args!("an event loop iteration of {name}"));
    }
}
