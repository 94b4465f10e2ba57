//! A disk that runs blocking system calls on a few threads, without io_uring. Durable writes use `pwritev2(RWF_DSYNC)`,
//! or an fdatasync where the file system may ignore that flag.

use super::DiskOptions;
use super::blocking::{DiskJob, DiskJobOutput};
use super::files::FileTable;
use super::pending::PendingOperation;
use super::readers::{CompletedFileRead, FileReadRequest, FileReaderThreadPool};
use super::workers::DiskWorkerThreads;
use crate::Doorbell;
use crate::socket_waits::SocketWaits;
use ringd_disk::disk::{Disk, DiskCompletion, DiskOpOutcome, Operation};
use slab::Slab;
use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

/// A disk that runs blocking system calls on worker threads. Completions wake the owning thread.
pub struct ThreadPoolDisk {
    files: FileTable,
    workers: DiskWorkerThreads,
    /// Reads have their own threads, because startup has many reads in flight.
    readers: FileReaderThreadPool,
    in_flight: Slab<PendingOperation>,
    /// Completions collected from the threads but not yet returned to the caller.
    ready: VecDeque<DiskCompletion>,
    doorbell: Doorbell,
    /// The sockets whose readiness also ends a sleep.
    pub(crate) sockets: SocketWaits,
}

impl ThreadPoolDisk {
    /// Creates a disk whose completions wake the owning thread through `doorbell`.
    pub fn new(options: DiskOptions, doorbell: &Doorbell) -> io::Result<ThreadPoolDisk> {
        Ok(ThreadPoolDisk {
            files: FileTable::default(),
            workers: DiskWorkerThreads::start(options, doorbell)?,
            readers: FileReaderThreadPool::new("disk", doorbell),
            in_flight: Slab::new(),
            ready: VecDeque::new(),
            doorbell: doorbell.clone(),
            sockets: SocketWaits::default(),
        })
    }

    /// Sleeps until an operation completes, another thread wakes this one or `until` has passed. Does not sleep if a
    /// completion is ready or `has_work` returns true.
    pub(crate) fn park(&mut self, until: Option<Duration>, has_work: impl FnOnce() -> bool) {
        let doorbell = self.doorbell.clone();
        let mut sockets = std::mem::take(&mut self.sockets);
        doorbell.sleep_with(&mut sockets, until, || {
            self.collect();
            !self.ready.is_empty() || has_work()
        });
        self.sockets = sockets;
    }

    /// The description and start time of the oldest in-flight operation.
    pub(crate) fn oldest(&self) -> Option<(String, Instant)> {
        let oldest = self
            .in_flight
            .iter()
            .map(|(_, pending)| pending)
            .min_by_key(|pending| pending.since)?;
        Some((oldest.to_string(), oldest.since))
    }

    fn collect(&mut self) {
        while let Some((key, result)) = self.workers.next_report() {
            let pending = self.in_flight.remove(key);
            self.ready.push_back(pending.complete(result, &mut self.files));
        }
        while let Some(CompletedFileRead { key, read, result }) = self.readers.next_report() {
            let pending = self.in_flight.remove(key);
            let buffer = read.buffer;
            let result = result.map(|length| DiskJobOutput::Outcome(DiskOpOutcome::Read { buffer, length }));
            self.ready.push_back(pending.complete(result, &mut self.files));
        }
    }
}

impl Disk for ThreadPoolDisk {
    fn submit(&mut self, token: u64, operation: Operation) {
        let file = self.files.resolve_for_submit(&operation);
        let key = self
            .in_flight
            .insert(PendingOperation::new(token, &operation, file.clone()));
        match (operation, file) {
            (Operation::Read { offset, buffer, .. }, Some(file)) => {
                let done = 0;
                let read = FileReadRequest {
                    file,
                    offset,
                    buffer,
                    done,
                };
                self.readers.begin(key, read);
            }
            (operation, file) => self.workers.send(key, DiskJob { operation, file }),
        }
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.collect();
        completions.extend(self.ready.drain(..));
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.collect();
        while self.ready.is_empty() && !self.in_flight.is_empty() {
            self.park(None, || false);
        }
        completions.extend(self.ready.drain(..));
    }
}
