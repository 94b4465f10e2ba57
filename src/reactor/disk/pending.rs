//! The bookkeeping for an in-flight disk operation: its token, target and start time.

use super::blocking::DiskJobOutput;
use super::files::{FileTable, OpenFile};
use crate::stall;
use ringd_disk::disk::{DiskCompletion, DiskError, DiskOpOutcome, Operation};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

/// The file or path that an operation targets.
pub(super) enum TargetFileOrPath {
    File(Arc<OpenFile>),
    Path(PathBuf),
}

impl TargetFileOrPath {
    pub(super) fn path(&self) -> PathBuf {
        match self {
            TargetFileOrPath::File(file) => file.name(),
            TargetFileOrPath::Path(path) => path.clone(),
        }
    }
}

/// A disk operation in flight.
pub(super) struct PendingOperation {
    pub(super) token: u64,
    pub(super) name: &'static str,
    pub(super) subject: TargetFileOrPath,
    pub(super) since: Instant,
}

impl PendingOperation {
    pub(super) fn new(token: u64, operation: &Operation, file: Option<Arc<OpenFile>>) -> PendingOperation {
        PendingOperation {
            token,
            name: match operation {
                Operation::Write { durable: true, .. } => "durable write",
                _ => operation.name(),
            },
            subject: match file {
                // The helper thread must hold the last reference to a file that it closes.
                Some(file) if matches!(operation, Operation::Close { .. }) => TargetFileOrPath::Path(file.path.clone()),
                Some(file) => TargetFileOrPath::File(file),
                None => TargetFileOrPath::Path(operation.path().unwrap_or(Path::new("")).to_path_buf()),
            },
            since: Instant::now(),
        }
    }

    pub(super) fn error(&self, source: io::Error) -> DiskError {
        DiskError {
            operation: self.name,
            path: self.subject.path(),
            source,
        }
    }

    /// Converts a helper thread's result to a completion, and updates the file table after an open.
    pub(super) fn complete(&self, result: io::Result<DiskJobOutput>, files: &mut FileTable) -> DiskCompletion {
        self.report_stall();
        let result = match result {
            Ok(DiskJobOutput::Outcome(outcome)) => Ok(outcome),
            Ok(DiskJobOutput::Opened(file, length)) => Ok(DiskOpOutcome::Opened {
                file: files.insert(file),
                length,
            }),
            Err(source) => Err(self.error(source)),
        };
        DiskCompletion {
            token: self.token,
            result,
        }
    }

    /// Logs a stall warning if the disk operation took too long.
    pub(super) fn report_stall(&self) {
        stall::report(self.since.elapsed(), self);
    }
}

impl fmt::Display for PendingOperation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} of {}", self.name, self.subject.path().display())
    }
}
