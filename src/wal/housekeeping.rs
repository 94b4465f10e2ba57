//! Closes full WAL segments and purges released ones, one operation at a time. Removals are spaced out because a file
//! system delays other writes while it frees blocks.

use super::Error;
use crate::io::disk::{Disk, DiskError, DiskOpOutcome, FileId, Operation};
use crate::limits::WAL_REMOVE_PAUSE;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The queue of background operations that close full WAL segments and remove old ones.
pub struct SegmentCleanupQueue {
    directory: PathBuf,
    sync: bool,
    token: u64,
    tasks: VecDeque<SegmentCleanupTask>,
    in_flight: bool,
    /// When the next file may be removed.
    remove_at: Duration,
    /// Whether to remove files without pauses.
    is_urgent: bool,
}

enum SegmentCleanupTask {
    Close(FileId),
    Remove(PathBuf),
    SyncDirectory,
}

impl SegmentCleanupQueue {
    /// Creates an empty queue.
    pub fn new(directory: &Path, sync: bool, token: u64) -> SegmentCleanupQueue {
        SegmentCleanupQueue {
            directory: directory.to_path_buf(),
            sync,
            token,
            tasks: VecDeque::new(),
            in_flight: false,
            remove_at: Duration::ZERO,
            is_urgent: false,
        }
    }

    /// Whether an operation is in flight.
    pub fn in_flight(&self) -> bool {
        self.in_flight
    }

    /// Queues the closing of a full segment. Also ends the pause between removals, so that purging keeps up.
    pub fn close(&mut self, file: FileId) {
        self.remove_at = Duration::ZERO;
        self.tasks.push_back(SegmentCleanupTask::Close(file));
    }

    /// Queues a removal. The directory is synced before the next one, so that power loss leaves no gap in the WAL.
    pub fn remove(&mut self, path: PathBuf) {
        self.tasks.push_back(SegmentCleanupTask::Remove(path));
        if self.sync {
            self.tasks.push_back(SegmentCleanupTask::SyncDirectory);
        }
    }

    /// When the pause between segment removals ends, if a removal is waiting for it.
    pub fn deadline(&self) -> Option<Duration> {
        let waits = matches!(self.tasks.front(), Some(SegmentCleanupTask::Remove(_))) && !self.in_flight;
        waits.then_some(if self.is_urgent { Duration::ZERO } else { self.remove_at })
    }

    /// Performs the queued removals without pauses.
    pub fn skip_pauses(&mut self) {
        self.is_urgent = !self.tasks.is_empty();
    }

    /// Submits the next queued close, removal or directory sync.
    pub fn pump<D: Disk + ?Sized>(&mut self, disk: &mut D, now: Duration) {
        if self.in_flight {
            return;
        }
        if let Some(SegmentCleanupTask::Remove(_)) = self.tasks.front() {
            if now < self.remove_at && !self.is_urgent {
                return;
            }
            self.remove_at = now + WAL_REMOVE_PAUSE;
        }
        let Some(task) = self.tasks.pop_front() else {
            self.is_urgent = false;
            return;
        };
        self.in_flight = true;
        let operation = match task {
            SegmentCleanupTask::Close(file) => Operation::Close { file },
            SegmentCleanupTask::Remove(path) => Operation::Remove { path },
            SegmentCleanupTask::SyncDirectory => Operation::SyncDirectory {
                path: self.directory.clone(),
            },
        };
        disk.submit(self.token, operation);
    }

    /// Handles the completion of the in-flight operation.
    pub fn completed(&mut self, result: Result<DiskOpOutcome, DiskError>) -> Result<(), Error> {
        assert!(self.in_flight, "a completion although nothing was in flight");
        self.in_flight = false;
        match result {
            Err(error) if error.is_not_found() => Ok(()),
            Err(error) => Err(error.into()),
            Ok(_) => Ok(()),
        }
    }
}
