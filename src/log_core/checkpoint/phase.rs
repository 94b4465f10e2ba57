//! The scheduler's phases, each with the data that exists only while it lasts.

use crate::mailbox::replies::Waiter;
use bytes::Bytes;
use ringd_state_machine::state::CheckpointChanges;
use ringd_storage::pages::IsSuperseded;
use ringd_storage::wal::AppendDurabilityTicket;
use std::time::Duration;

/// What the scheduler is doing. The page store runs one checkpoint at a time.
#[derive(Default)]
pub(super) enum Phase {
    /// No changes are captured.
    #[default]
    Idle,
    /// The cut waits for its commit index to be durable in the WAL, and for the compression of its values.
    Preparing(Cut, Preparation),
    /// The page store writes the cut.
    Storing { cut: Cut, meta_write: MetaWrite },
    /// The checkpoint of these changes has aborted. The next cut includes them.
    Aborted(CheckpointChanges),
    /// Like `Aborted`, but a checkpoint that only frees space goes before the next cut.
    ReclaimDue(CheckpointChanges),
    /// The page store runs that checkpoint.
    Reclaiming {
        aborted: CheckpointChanges,
        meta_write: MetaWrite,
    },
    /// The page store runs a step of a defragmentation.
    Defragmenting(MetaWrite),
}

/// The changes up to one entry, captured for a checkpoint that is not durable yet.
pub(super) struct Cut {
    pub changes: CheckpointChanges,
    pub size: ChangesSize,
    /// The requests that get their reply when this checkpoint commits.
    pub waiters: Vec<Waiter>,
}

/// What a cut needs only until the page store begins to write it.
pub(super) struct Preparation {
    /// The encoded membership as of the cut's entry.
    pub membership: Bytes,
    /// The bytes of tombstones that deleting all keys would add to the page file.
    pub tombstone_bytes: usize,
    /// Tells which stored records a later compaction will delete.
    pub is_superseded: IsSuperseded,
    /// The WAL sync ticket that completes once the cut's commit index is durable.
    pub ticket: AppendDurabilityTicket,
}

/// The size of applied changes. The two figures differ because an entry that apply refuses takes memory, but no quota.
#[derive(Clone, Copy, Default)]
pub(super) struct ChangesSize {
    /// The bytes that the changes hold in memory.
    pub bytes: u64,
    /// The bytes that the changes will add to the page file.
    pub growth: u64,
    /// The bytes of the records that puts have written.
    pub put_bytes: u64,
}

impl ChangesSize {
    pub(super) fn plus(self, other: ChangesSize) -> ChangesSize {
        ChangesSize {
            bytes: self.bytes + other.bytes,
            growth: self.growth + other.growth,
            put_bytes: self.put_bytes + other.put_bytes,
        }
    }
}

/// Times a checkpoint's last write, that of the meta page. A checkpoint that has come this far cannot abort.
#[derive(Clone, Copy, Default)]
pub(super) struct MetaWrite {
    submitted_at: Option<Duration>,
}

impl MetaWrite {
    /// The time since the write was handed to the disk.
    pub(super) fn took(self, now: Duration) -> Duration {
        now.saturating_sub(self.submitted_at.unwrap_or(now))
    }
}

impl Phase {
    /// Whether a checkpoint is being prepared or written.
    pub(super) fn is_active(&self) -> bool {
        !matches!(self, Phase::Idle | Phase::Aborted(_) | Phase::ReclaimDue(_))
    }

    /// The cut that is being prepared or written.
    pub(super) fn cut(&self) -> Option<&Cut> {
        match self {
            Phase::Preparing(cut, _) | Phase::Storing { cut, .. } => Some(cut),
            _ => None,
        }
    }

    pub(super) fn cut_mut(&mut self) -> Option<&mut Cut> {
        match self {
            Phase::Preparing(cut, _) | Phase::Storing { cut, .. } => Some(cut),
            _ => None,
        }
    }

    /// Records that the page store is writing the meta page.
    pub(super) fn on_meta_write(&mut self, now: Duration) {
        let (Phase::Storing { meta_write, .. }
        | Phase::Reclaiming { meta_write, .. }
        | Phase::Defragmenting(meta_write)) = self
        else {
            unreachable!("no checkpoint is running");
        };
        meta_write.submitted_at.get_or_insert(now);
    }
}
