//! Decides whether a write may start in the submitting thread, on a file system that allows it in principle.
//!
//! A write first updates the file's timestamp. ext4 waits for its journal to do so, even in a non-blocking attempt, so
//! the write blocks if a journal commit is stuck on a stalled device. A device that has just completed a write to the
//! same file is not stalled. Only the first write after a pause therefore goes to a kernel worker, and a steady stream
//! of writes pays nothing.

use crate::limits::DISK_INLINE_WRITE_GAP_MAX;
use ringd_base::io::disk::FileId;
use std::time::Instant;

/// When io_uring last completed a write to each file, by [`FileId`].
#[derive(Default)]
pub(super) struct RecentWrites(Vec<Option<Instant>>);

impl RecentWrites {
    /// Records that a write to `file` has completed.
    pub(super) fn completed(&mut self, file: FileId, now: Instant) {
        let index = file.0 as usize;
        if self.0.len() <= index {
            self.0.resize(index + 1, None);
        }
        self.0[index] = Some(now);
    }

    /// Whether a write to `file` has completed just before `now`.
    pub(super) fn is_responsive(&self, file: FileId, now: Instant) -> bool {
        let last = self.0.get(file.0 as usize).copied().flatten();
        last.is_some_and(|last| now <= last + DISK_INLINE_WRITE_GAP_MAX)
    }
}
