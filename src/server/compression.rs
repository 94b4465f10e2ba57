//! The thread that compresses a checkpoint's values, so that the log core only copies the result.

use crate::limits::{COMPRESS_YIELD_BYTES, COMPRESS_YIELD_TIME_MAX};
use ringd_runtime::reactor::{Doorbell, roles, time_slice};
use ringd_storage::pages::{CompressedValues, CompressionJob};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Instant;

/// A handle to the compression thread. Dropping it stops the thread after its current job.
pub struct CompressionThread {
    jobs: Sender<CompressionJob>,
    results: Receiver<CompressedValues>,
    result: Option<CompressedValues>,
    is_urgent: Arc<AtomicBool>,
}

impl CompressionThread {
    /// Starts the compression thread on any of `cpus`. After each job it wakes the caller's thread through `doorbell`.
    pub fn start(cpus: roles::CpuSet, doorbell: Doorbell) -> std::io::Result<CompressionThread> {
        let (jobs, job_receiver) = channel::<CompressionJob>();
        let (result_sender, results) = channel();
        let is_urgent = Arc::new(AtomicBool::new(false));
        let thread_is_urgent = is_urgent.clone();
        std::thread::Builder::new()
            .name("compress".to_string())
            .spawn(move || {
                cpus.pin_this_thread();
                time_slice::set(time_slice::DEFAULT);
                for job in job_receiver {
                    if result_sender.send(run_yielding(job, &thread_is_urgent)).is_err() {
                        return;
                    }
                    doorbell.ring();
                }
            })?;
        Ok(CompressionThread {
            jobs,
            results,
            result: None,
            is_urgent,
        })
    }

    /// Sets whether the running job must finish soon, instead of yielding its CPU to other threads.
    pub fn set_urgent(&self, is_urgent: bool) {
        self.is_urgent.store(is_urgent, Ordering::Relaxed);
    }

    /// Starts a compression job. At most one runs at a time.
    pub fn submit(&self, job: CompressionJob) {
        assert!(self.jobs.send(job).is_ok(), "the compression thread has panicked");
    }

    /// Whether a compression job has finished.
    pub fn has_result(&mut self) -> bool {
        self.result = self.result.take().or_else(|| self.results.try_recv().ok());
        self.result.is_some()
    }

    /// The result of the compression job, if it has finished.
    pub fn take_result(&mut self) -> Option<CompressedValues> {
        self.has_result();
        self.result.take()
    }
}

/// Runs `job`, yielding to other threads on its CPU until it is urgent. Compression then fills the time in which they
/// wait for the disk. A lower thread priority would do that too, but an unprivileged process can't raise it again.
fn run_yielding(job: CompressionJob, is_urgent: &AtomicBool) -> CompressedValues {
    let (mut bytes, until) = (0, Instant::now() + COMPRESS_YIELD_TIME_MAX);
    job.run(|length| {
        bytes += length;
        if bytes >= COMPRESS_YIELD_BYTES {
            bytes = 0;
            if !is_urgent.load(Ordering::Relaxed) && Instant::now() < until {
                std::thread::yield_now();
            }
        }
    })
}
