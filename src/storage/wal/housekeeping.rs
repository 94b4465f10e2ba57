//! Closes full WAL segments and purges released ones, one operation at a time.
//!
//! A file system delays other writes while it frees blocks: with online discard, by tens of milliseconds for a whole
//! segment. So a segment stays open while its name is removed, and its blocks are then freed in small, paced steps.
//!
//! Segments are removed oldest first, one at a time, with a directory sync after each. Only segments below `release_to`
//! are removed; the log core calls it after a checkpoint is durable. A segment that has another hard link or is open
//! elsewhere is left whole.

use super::Error;
use super::segment::SegmentName;
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, FileId, OpenMode, Operation};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A removed segment is freed in steps of this size. With online discard, a step can delay WAL writes by 2 ms.
pub(super) const WAL_SHRINK_BYTES: u64 = 2 << 20;
/// Minimum interval between the starts of two steps that free a removed segment, unless purging falls behind the WAL.
pub(super) const WAL_SHRINK_INTERVAL: Duration = Duration::from_millis(10);

/// The queue of background operations that close full WAL segments and remove old ones.
pub(crate) struct SegmentCleanupQueue {
    directory: PathBuf,
    sync: bool,
    token: u64,
    /// Full segments to close, and the length to truncate each to first.
    full: VecDeque<(FileId, Option<u64>)>,
    /// Released segments, oldest first. `step` applies to the first.
    released: VecDeque<PathBuf>,
    step: PurgeStep,
    /// The segment that is being purged and its remaining length, unless it could not be opened.
    open: Option<(FileId, u64)>,
    in_flight: Option<CleanupOperation>,
    /// When the next shrink step may start.
    shrink_at: Duration,
    /// By how many segments the WAL has outgrown purging since the queue was last empty.
    lag: u32,
    /// Whether to free space as fast as possible, until the queue is empty.
    is_urgent: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PurgeStep {
    Open,
    Remove,
    /// Precedes the next removal and any shrinking, so that power loss leaves no gap and no short segment in the WAL.
    SyncDirectory,
    Shrink,
    Close,
}

enum CleanupOperation {
    TruncateFull,
    CloseFull,
    Purge,
}

impl SegmentCleanupQueue {
    /// Creates an empty queue.
    pub(super) fn new(directory: &Path, sync: bool, token: u64) -> SegmentCleanupQueue {
        SegmentCleanupQueue {
            directory: directory.to_path_buf(),
            sync,
            token,
            full: VecDeque::new(),
            released: VecDeque::new(),
            step: PurgeStep::Open,
            open: None,
            in_flight: None,
            shrink_at: Duration::ZERO,
            lag: 0,
            is_urgent: false,
        }
    }

    /// Whether an operation is in flight.
    pub(super) fn in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Whether the segment that is being purged is open, so that its space is not free yet.
    pub(super) fn holds_space(&self) -> bool {
        self.open.is_some()
    }

    /// The oldest segment whose removal is not finished.
    pub(super) fn oldest(&self) -> Option<SegmentName> {
        SegmentName::parse(self.released.front()?.file_name()?.to_str()?)
    }

    /// Queues the closing of a full segment, which has only zeros from `length` on.
    pub(super) fn close(&mut self, file: FileId, length: Option<u64>) {
        self.lag += u32::from(!self.released.is_empty());
        self.full.push_back((file, length));
    }

    /// Queues a removal.
    pub(super) fn remove(&mut self, path: PathBuf) {
        self.released.push_back(path);
    }

    /// When the next shrink step is due, if a segment is waiting for it.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let is_paced = self.lag == 0 && !self.is_urgent;
        (self.step == PurgeStep::Shrink && !self.in_flight()).then_some(if is_paced {
            self.shrink_at
        } else {
            Duration::ZERO
        })
    }

    /// Performs the queued removals without pauses.
    pub(super) fn skip_pauses(&mut self) {
        self.is_urgent = !self.released.is_empty();
    }

    /// Submits the next operation if one is due.
    pub(super) fn pump<D: Disk + ?Sized>(&mut self, disk: &mut D, now: Duration) {
        if self.in_flight() {
            return;
        }
        if let Some((file, length)) = self.full.front_mut()
            && let Some(length) = length.take()
        {
            self.in_flight = Some(CleanupOperation::TruncateFull);
            disk.submit(self.token, Operation::Truncate { file: *file, length });
        } else if let Some((file, _)) = self.full.pop_front() {
            self.in_flight = Some(CleanupOperation::CloseFull);
            disk.submit(self.token, Operation::Close { file });
        } else if let Some(operation) = self.next_purge_operation(now) {
            self.in_flight = Some(CleanupOperation::Purge);
            disk.submit(self.token, operation);
        }
    }

    fn next_purge_operation(&mut self, now: Duration) -> Option<Operation> {
        if self.deadline().is_some_and(|due| now < due) {
            return None;
        }
        let path = self.released.front()?.clone();
        if self.is_urgent && self.step == PurgeStep::Open {
            self.step = PurgeStep::Remove;
        }
        Some(match self.step {
            PurgeStep::Open => Operation::Open {
                path,
                mode: OpenMode::Existing,
            },
            PurgeStep::Remove => Operation::Remove { path },
            PurgeStep::SyncDirectory => Operation::SyncDirectory {
                path: self.directory.clone(),
            },
            PurgeStep::Shrink => {
                let (file, length) = self.open.as_mut()?;
                // If even unpaced steps do not keep up with the WAL, free the rest at once.
                let is_behind = self.is_urgent || self.lag > 1;
                *length = length.saturating_sub(if is_behind { u64::MAX } else { WAL_SHRINK_BYTES });
                self.shrink_at = now + WAL_SHRINK_INTERVAL;
                let file = *file;
                let length = *length;
                Operation::ShrinkRemoved { file, length }
            }
            PurgeStep::Close => Operation::Close { file: self.open?.0 },
        })
    }

    /// Handles the completion of the in-flight operation.
    pub(super) fn completed(&mut self, result: Result<DiskOpOutcome, DiskError>) -> Result<(), Error> {
        match self.in_flight.take() {
            Some(CleanupOperation::TruncateFull) => {
                // The segment is valid with either length.
                if let Err(error) = result {
                    tracing::warn!(%error, "failed to truncate a full WAL segment; keeping its length");
                }
                return Ok(());
            }
            Some(CleanupOperation::CloseFull) => return Ok(result.map(drop)?),
            Some(CleanupOperation::Purge) => {}
            None => unreachable!("a completion although nothing was in flight"),
        }
        // Opening and shrinking only spread the work, so their failures are not fatal: the removal frees the blocks
        // too.
        match (self.step, result) {
            (_, Ok(DiskOpOutcome::Opened { file, length })) => self.open = Some((file, length)),
            (PurgeStep::Open, Err(error)) if !error.is_not_found() => {
                tracing::warn!(%error, "failed to open a released WAL segment; removing it in one step");
            }
            (PurgeStep::Open | PurgeStep::Shrink, _) => {}
            (_, Err(error)) if !error.is_not_found() => return Err(error.into()),
            _ => {}
        }
        self.step = match (self.step, self.open) {
            (PurgeStep::Open, _) => PurgeStep::Remove,
            (PurgeStep::Remove, _) if self.sync => PurgeStep::SyncDirectory,
            (PurgeStep::Close, _) | (_, None) => self.finish_purge(),
            (_, Some((_, 0))) => PurgeStep::Close,
            _ => PurgeStep::Shrink,
        };
        Ok(())
    }

    fn finish_purge(&mut self) -> PurgeStep {
        self.released.pop_front();
        self.open = None;
        self.lag = self.lag.saturating_sub(1);
        if self.released.is_empty() {
            (self.lag, self.is_urgent) = (0, false);
        }
        PurgeStep::Open
    }
}
