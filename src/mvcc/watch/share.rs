//! How much the watches that lag are sent in one go.
//!
//! Whoever calls meanwhile waits for that, so it is one small slice beside a few calls. It grows with the core's other
//! work, or watches would never catch up on a busy core; and while there is none, since long sends are cheaper.

use crate::limits::WATCH_SLICE_GROWTH_TURNS;

/// What the core has done beside the watches that lag.
#[derive(Default)]
pub(super) struct Share {
    /// Calls, revisions and messages since the last turn.
    others: usize,
    /// Turns in a row without any.
    alone: usize,
}

impl Share {
    /// The core has worked on so many calls, revisions or messages.
    pub fn count(&mut self, others: usize) {
        self.others = self.others.saturating_add(others);
    }

    /// The slices of this turn.
    pub fn take(&mut self) -> usize {
        let others = std::mem::take(&mut self.others);
        self.alone = if others == 0 { self.alone + 1 } else { 0 };
        others.max(1 + self.alone / WATCH_SLICE_GROWTH_TURNS)
    }
}
