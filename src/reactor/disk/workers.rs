//! Worker threads for blocking disk operations. Each has its own queue, so that a durable WAL write never waits behind
//! another file's sync.

use super::DiskOptions;
use super::blocking::{self, DiskJob, DiskJobOutput};
use crate::Doorbell;
use ringd_disk::disk::Operation;
use std::io;
use std::sync::mpsc;
use std::thread;

/// Selects the worker thread that runs a disk operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskWorkerKind {
    /// Durable writes, which client acknowledgements wait for.
    Durable,
    /// Reads, and writes that need not be durable.
    Plain,
    /// Syncs, and metadata and allocation operations, which may be slow.
    Slow,
}

const LANES: [DiskWorkerKind; 3] = [DiskWorkerKind::Durable, DiskWorkerKind::Plain, DiskWorkerKind::Slow];

fn lane_of(operation: &Operation) -> DiskWorkerKind {
    match operation {
        Operation::Write { durable: true, .. } => DiskWorkerKind::Durable,
        Operation::Write { durable: false, .. } | Operation::Read { .. } => DiskWorkerKind::Plain,
        _ => DiskWorkerKind::Slow,
    }
}

/// The result of a blocking disk operation, with the key that identifies it.
pub(super) type JobReport = (usize, io::Result<DiskJobOutput>);

/// The worker threads. Dropping this waits for their queued jobs.
pub(super) struct DiskWorkerThreads {
    queues: [Option<mpsc::Sender<(usize, DiskJob)>>; LANES.len()],
    threads: Vec<thread::JoinHandle<()>>,
    reports: mpsc::Receiver<JobReport>,
}

impl DiskWorkerThreads {
    /// Starts the disk worker threads; `doorbell` wakes the owning thread after every completed operation.
    pub(super) fn start(options: DiskOptions, doorbell: &Doorbell) -> io::Result<DiskWorkerThreads> {
        let (report, reports) = mpsc::channel();
        let mut threads = Vec::with_capacity(LANES.len());
        let mut queues = [const { None }; LANES.len()];
        for lane in LANES {
            let (queue, jobs) = mpsc::channel::<(usize, DiskJob)>();
            let report = report.clone();
            let doorbell = doorbell.clone();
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
        Ok(DiskWorkerThreads {
            queues,
            threads,
            reports,
        })
    }

    pub(super) fn send(&self, key: usize, job: DiskJob) {
        let queue = &self.queues[lane_of(&job.operation) as usize];
        let sent = queue.as_ref().is_some_and(|queue| queue.send((key, job)).is_ok());
        assert!(sent, "a disk thread has exited");
    }

    pub(super) fn next_report(&self) -> Option<JobReport> {
        self.reports.try_recv().ok()
    }
}

impl Drop for DiskWorkerThreads {
    fn drop(&mut self) {
        self.queues = [const { None }; LANES.len()];
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a disk I/O helper thread panicked");
            }
        }
    }
}
