//! The facts that the scheduler gets from the rest of the log core, and the events that it reports.

use crate::mailbox::replies::Waiter;
use ringd_disk::disk::DiskError;
use ringd_storage::pages::{DefragmentationError, Root};
use std::time::Duration;

/// What the scheduler needs to know about the rest of the log core in a loop iteration.
#[derive(Clone, Copy, Default)]
pub(crate) struct CheckpointFacts {
    /// Whether disk space has run out, or the page file is at its size limit. Checkpoints may then use the reserve.
    pub is_disk_full: bool,
    /// Whether the disk is full, NOSPACE is raised, or the data is near the quota.
    pub is_space_short: bool,
    /// The growth of the data that makes a flush due, because only a checkpoint shows its compressed size.
    pub growth_max: Option<u64>,
    /// The value for `Notes::short_compactions`.
    pub short_compactions: u8,
    /// Whether no entry is partly applied.
    pub is_apply_idle: bool,
    /// Whether startup is still replaying the WAL.
    pub is_replaying: bool,
    /// Whether checkpoints are to run even without changes, to replace the older meta page.
    pub is_commit_needed: bool,
    /// Whether the WAL has no space for its next segment.
    pub is_wal_waiting: bool,
}

/// The result of a step of the scheduler.
pub(crate) enum CheckpointEvent {
    /// The checkpoint step has nothing to report.
    None,
    /// The checkpoint can continue without waiting.
    Busy,
    /// A checkpoint became durable.
    Committed(CommittedCheckpoint),
    /// The checkpoint ran out of space; writes should be refused until a later one succeeds.
    NoSpace(String),
    /// A page that the checkpoint needed is corrupt.
    Corrupt(String),
    /// Reading a page that the checkpoint needed failed; a retry may succeed.
    Unreadable(DiskError),
    /// The defragmentation that these requests waited for has ended.
    Defragmented(Vec<Waiter>, Result<(), DefragmentationError>),
}

/// A durable checkpoint.
pub(crate) struct CommittedCheckpoint {
    /// The root of the page store's trees as of this checkpoint.
    pub root: Root,
    /// The requests that wait for this checkpoint.
    pub waiters: Vec<Waiter>,
    /// The duration of the final write, which does not depend on the checkpoint's size, plus the time that apply was
    /// blocked waiting for the checkpoint.
    pub took: Duration,
}
