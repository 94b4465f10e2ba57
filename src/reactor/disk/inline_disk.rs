//! A disk that runs each operation on the calling thread when it is polled, for work outside the event loops.

use super::DiskOptions;
use super::blocking::{DiskJob, execute};
use super::files::FileTable;
use super::pending::PendingOperation;
use ringd_disk::disk::{Disk, DiskCompletion, Operation};

/// Buffered I/O: the files that a conversion reads are usually in the kernel's page cache, where etcd has left them.
const OPTIONS: DiskOptions = DiskOptions {
    no_fsync: false,
    direct: false,
};

/// A disk without threads. Unlike other disks, it blocks in `poll`.
#[derive(Default)]
pub(super) struct InlineDisk {
    files: FileTable,
    submitted: Vec<(u64, Operation)>,
}

impl Disk for InlineDisk {
    fn submit(&mut self, token: u64, operation: Operation) {
        self.submitted.push((token, operation));
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        for (token, operation) in self.submitted.drain(..) {
            let file = self.files.resolve_for_submit(&operation);
            let mut pending = PendingOperation::new(token, &operation, file.clone());
            let result = execute(DiskJob { operation, file }, OPTIONS);
            // No event loop waits for this disk, so a long operation, such as the sync of a database, is no stall.
            pending.since = std::time::Instant::now();
            completions.push(pending.complete(result, &mut self.files));
        }
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.poll(completions);
    }
}
