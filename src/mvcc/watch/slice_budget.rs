//! Rate limit for unsynced watches: how many slices of events (`WATCH_SLICE_BYTES` each) they get per loop iteration.
//!
//! Concurrent RPCs wait while a slice is sent, so under light load the budget is one small slice. It grows with the
//! thread's other work, or watches would never catch up on a busy thread. It also grows while the thread is idle, since
//! large sends are cheaper.

use crate::limits::WATCH_SLICE_GROWTH_TURNS;

/// Sizes the per-iteration send budget of unsynced watches according to the thread's other work.
#[derive(Default)]
pub(super) struct UnsyncedWatchWorkLimit {
    /// The number of RPCs, revisions and messages that this thread handled since the last loop iteration.
    other_work: usize,
    /// Consecutive loop iterations in which this thread had no work besides unsynced watches.
    idle_iterations: usize,
}

impl UnsyncedWatchWorkLimit {
    /// Records that this thread handled `other_work` more RPCs, revisions and messages.
    pub fn count(&mut self, other_work: usize) {
        self.other_work = self.other_work.saturating_add(other_work);
    }

    /// Returns how many slices of events (`WATCH_SLICE_BYTES` each) unsynced watches get in this loop iteration.
    pub fn take(&mut self) -> usize {
        let other_work = std::mem::take(&mut self.other_work);
        self.idle_iterations = if other_work == 0 { self.idle_iterations + 1 } else { 0 };
        other_work.max(1 + self.idle_iterations / WATCH_SLICE_GROWTH_TURNS)
    }
}
