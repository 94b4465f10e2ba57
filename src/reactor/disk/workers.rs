//! Worker threads for blocking disk operations. Each has its own queue, so that a durable WAL write never waits behind
//! another file's sync.

use super::DiskOptions;
use super::blocking::{self, Job, JobOutput};
use crate::io::disk::Operation;
use crate::reactor::Doorbell;
use std::io;
use std::sync::mpsc;
use std::thread;

/// Which thread runs an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WorkerLane {
    /// Durable writes, which client acknowledgements wait for.
    Durable,
    /// Plain reads and writes.
    Plain,
    /// Syncs, and metadata and allocation operations, which may be slow.
    Slow,
}

const LANES: [WorkerLane; 3] = [WorkerLane::Durable, WorkerLane::Plain, WorkerLane::Slow];

fn lane_of(operation: &Operation) -> WorkerLane {
    match operation {
        Operation::Write { durable: true, .. } => WorkerLane::Durable,
        Operation::Write { durable: false, .. } | Operation::Read { .. } => WorkerLane::Plain,
        _ => WorkerLane::Slow,
    }
}

/// The result of a job, with its key.
pub(super) type JobReport = (usize, io::Result<JobOutput>);

/// The worker threads. Dropping this waits for their queued jobs.
pub(super) struct Workers {
    queues: [Option<mpsc::Sender<(usize, Job)>>; LANES.len()],
    threads: Vec<thread::JoinHandle<()>>,
    reports: mpsc::Receiver<JobReport>,
}

impl Workers {
    /// Starts the threads; `doorbell` is rung after every report.
    pub(super) fn start(options: DiskOptions, doorbell: &Doorbell) -> io::Result<Workers> {
        let (report, reports) = mpsc::channel();
        let mut threads = Vec::with_capacity(LANES.len());
        let mut queues = [const { None }; LANES.len()];
        for lane in LANES {
            let (queue, jobs) = mpsc::channel::<(usize, Job)>();
            let (report, doorbell) = (report.clone(), doorbell.clone());
            let name = format!("disk-{lane:?}").to_lowercase();
            threads.push(thread::Builder::new().name(name).spawn(move || {
                for (key, job) in jobs {
                    let result = blocking::execute(job, options);
                    if report.send((key, result)).is_err() {
                        return;
                    }
                    doorbell.ring();
                }
            })?);
            queues[lane as usize] = Some(queue);
        }
        Ok(Workers {
            queues,
            threads,
            reports,
        })
    }

    pub(super) fn send(&self, key: usize, job: Job) {
        let queue = &self.queues[lane_of(&job.operation) as usize];
        let sent = queue.as_ref().is_some_and(|queue| queue.send((key, job)).is_ok());
        assert!(sent, "a disk thread has exited");
    }

    pub(super) fn next_report(&self) -> Option<JobReport> {
        self.reports.try_recv().ok()
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.queues = [const { None }; LANES.len()];
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a disk thread panicked");
            }
        }
    }
}
