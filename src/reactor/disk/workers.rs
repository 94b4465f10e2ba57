//! Worker threads for blocking disk operations. Each has its own queue, so that a durable WAL write never waits behind
//! another file's sync.
//!
//! The page file's directory has lanes of its own. It may lie on another disk than the WAL, and a delay of that disk
//! must not reach the WAL.

use super::DiskOptions;
use super::blocking::{self, DiskJob, DiskJobOutput};
use crate::Doorbell;
use ringd_disk::disk::Operation;
use std::io;
use std::path::Path;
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

/// The name of the page file's directory.
const PAGE_FILE_DIRECTORY: &str = "snap";

fn is_beside_page_file(job: &DiskJob) -> bool {
    let directory = match &job.operation {
        Operation::SyncDirectory { path } | Operation::List { path } => Some(path.as_path()),
        Operation::Open { path, .. }
        | Operation::Remove { path }
        | Operation::Rename { to: path, .. }
        | Operation::Link { to: path, .. } => path.parent(),
        _ => job.file.as_ref().and_then(|file| file.path.parent()),
    };
    directory.and_then(Path::file_name) == Some(PAGE_FILE_DIRECTORY.as_ref())
}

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
    /// The lanes for other directories, followed by those for that of the page file.
    queues: Vec<mpsc::Sender<(usize, DiskJob)>>,
    threads: Vec<thread::JoinHandle<()>>,
    reports: mpsc::Receiver<JobReport>,
}

impl DiskWorkerThreads {
    /// Starts the disk worker threads; `doorbell` wakes the owning thread after every completed operation.
    pub(super) fn start(options: DiskOptions, doorbell: &Doorbell) -> io::Result<DiskWorkerThreads> {
        let (report, reports) = mpsc::channel();
        let mut threads = Vec::new();
        let mut queues = Vec::new();
        for lane in [LANES; 2].as_flattened() {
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
            queues.push(queue);
        }
        Ok(DiskWorkerThreads {
            queues,
            threads,
            reports,
        })
    }

    pub(super) fn send(&self, key: usize, job: DiskJob) {
        let lane = usize::from(is_beside_page_file(&job)) * LANES.len() + lane_of(&job.operation) as usize;
        assert!(self.queues[lane].send((key, job)).is_ok(), "a disk thread has exited");
    }

    pub(super) fn next_report(&self) -> Option<JobReport> {
        self.reports.try_recv().ok()
    }
}

impl Drop for DiskWorkerThreads {
    fn drop(&mut self) {
        self.queues.clear();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a disk I/O helper thread panicked");
            }
        }
    }
}
