//! The thread that compresses a checkpoint's values, so that the raft thread only copies the result.

use crate::pages::{CompressedValues, CompressionJob};
use crate::reactor::{Doorbell, roles};
use std::sync::mpsc::{Receiver, Sender, channel};

/// A handle to the compression thread. Dropping it stops the thread after its current job.
pub struct CompressionThread {
    jobs: Sender<CompressionJob>,
    results: Receiver<CompressedValues>,
    result: Option<CompressedValues>,
}

impl CompressionThread {
    /// Starts the compression thread on any of `cpus`. After each job it wakes the caller's thread through `doorbell`.
    pub fn start(cpus: roles::CpuSet, doorbell: Doorbell) -> std::io::Result<CompressionThread> {
        let (jobs, job_receiver) = channel::<CompressionJob>();
        let (result_sender, results) = channel();
        std::thread::Builder::new()
            .name("compress".to_string())
            .spawn(move || {
                cpus.pin_this_thread();
                for job in job_receiver {
                    if result_sender.send(job.run()).is_err() {
                        return;
                    }
                    doorbell.ring();
                }
            })?;
        let result = None;
        Ok(CompressionThread { jobs, results, result })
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
