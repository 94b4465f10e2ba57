//! The revisions that a serve core's reads pin against compaction, and how long a compaction waits for them.
//!
//! A compaction waits for reads but never for their clients, so that a stalled client cannot block a member's
//! maintenance. A read therefore unpins as soon as it has read everything, and between the chunks of a stream. A read
//! that is in the middle of a message when a compaction passes it gets [`crate::limits::COMPACTION_READER_GRACE`].
//! After that it reads and buffers the rest at once, or fails if there is no memory for that.

use crate::core::observers::call_metrics::LocalMetrics;
use ringd_state_machine::mvcc::readers::ActiveReadRevisions;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// A main revision that is pinned against compaction. The read task that takes it unpins it.
#[must_use]
pub(crate) struct ReadPin(pub(in crate::core) i64);

/// The revisions that one serve core's reads pin against compaction. The lowest is published for compaction to see.
pub(crate) struct ReadPins {
    /// The lowest pinned revision of each serve core, in a table that they share with the log core.
    pub readers: ActiveReadRevisions,
    /// This thread's index in the shared table of lowest pinned revisions, `readers`.
    core: usize,
    /// The number of reads at each main revision.
    counts: BTreeMap<i64, usize>,
    /// The revision of the last compaction that needs no more hashing, if this thread hashes compactions.
    hashed_through: Option<i64>,
    /// The revision of the newest compaction that has had to wait for this thread's reads, which started their
    /// deadline.
    awaited: i64,
    /// Reads below this main revision have delayed a compaction past their deadline.
    overdue: Rc<Cell<i64>>,
    metrics: LocalMetrics,
}

impl ReadPins {
    pub(in crate::core) fn new(readers: ActiveReadRevisions, core: usize, metrics: LocalMetrics) -> ReadPins {
        ReadPins {
            readers,
            core,
            counts: BTreeMap::new(),
            hashed_through: None,
            awaited: 0,
            overdue: Rc::default(),
            metrics,
        }
    }

    /// Keeps compaction from removing the records that are visible at `at_main`.
    pub(crate) fn pin(&mut self, at_main: i64) {
        *self.counts.entry(at_main).or_default() += 1;
        self.metrics.long_reads.add(1);
        self.publish();
    }

    /// Releases one pin that protects revision `at_main` from compaction.
    pub(crate) fn unpin(&mut self, at_main: i64) {
        // A second release of one pin could take that of another read (safety rule 10).
        let count = self.counts.get_mut(&at_main).expect("the revision is pinned");
        *count -= 1;
        self.metrics.long_reads.subtract(1);
        if *count == 0 {
            self.counts.remove(&at_main);
        }
        self.publish();
    }

    pub(crate) fn hashed_through(&self) -> Option<i64> {
        self.hashed_through
    }

    /// Keeps compactions after `revision` from removing anything until they are hashed.
    pub(crate) fn set_hashed_through(&mut self, revision: i64) {
        self.hashed_through = Some(revision);
        self.publish();
    }

    fn publish(&self) {
        let lowest = self.counts.keys().next().copied().unwrap_or(i64::MAX);
        self.readers
            .set(self.core, lowest.min(self.hashed_through.unwrap_or(i64::MAX)));
    }

    /// Returns true, once per compaction, if reads on this thread delay that compaction. The time limit for those reads
    /// starts then.
    pub(in crate::core) fn start_deadline(&mut self, compact_revision: i64) -> bool {
        let is_blocked = self
            .counts
            .keys()
            .next()
            .is_some_and(|lowest| *lowest < compact_revision);
        let is_new = is_blocked && self.awaited < compact_revision;
        if is_new {
            self.awaited = compact_revision;
        }
        is_new
    }

    /// Reads below this revision have delayed a compaction for too long, and must stop waiting for their clients. The
    /// cell is updated as deadlines pass.
    pub(in crate::core) fn overdue(&self) -> &Rc<Cell<i64>> {
        &self.overdue
    }
}
