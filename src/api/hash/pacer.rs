//! Paces the hash of a compaction under heavy writes.
//!
//! The hash of a large store takes seconds of CPU time. Unpaced, it uses all idle time of its serving thread, and its
//! share of the rest, so that the thread can't catch up after a burst of requests.

use crate::limits::{COMPACTION_HASH_PACED_WRITE_RATE, COMPACTION_HASH_RUN, PIN_AGE_MAX};
use std::cell::Cell;
use std::time::Instant;

/// Decides when the hash of one compaction pauses.
pub(super) struct HashPacer {
    compaction: i64,
    started_at: Instant,
    running_since: Cell<Instant>,
    /// The time and the store's revision at the last decision.
    sampled: Cell<(Instant, i64)>,
}

impl HashPacer {
    /// A pacer for the compaction at revision `compaction`, of a store that is at `revision`.
    pub fn new(compaction: i64, revision: i64, now: Instant) -> HashPacer {
        HashPacer {
            compaction,
            started_at: now,
            running_since: Cell::new(now),
            sampled: Cell::new((now, revision)),
        }
    }

    /// Whether to pause now. `revisions` returns the store's revision and compact revision.
    pub fn should_pause(&self, now: Instant, revisions: impl FnOnce() -> (i64, i64)) -> bool {
        if now < self.running_since.get() + COMPACTION_HASH_RUN {
            return false;
        }
        self.running_since.set(now);
        let (revision, compact_revision) = revisions();
        let (sampled_at, before) = self.sampled.replace((now, revision));
        let write_rate = (revision - before) as f64 / (now - sampled_at).as_secs_f64();
        // Pauses must neither let compactions queue up nor make the hash time out.
        let has_time = compact_revision == self.compaction && now < self.started_at + PIN_AGE_MAX / 4;
        has_time && write_rate >= COMPACTION_HASH_PACED_WRITE_RATE
    }

    /// Records the end of a pause.
    pub fn resume(&self, now: Instant) {
        self.running_since.set(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn pauses_only_under_heavy_writes_and_while_there_is_time() {
        let pauses = |elapsed: Duration, writes_per_second: f64, compact_revision| {
            let began = Instant::now();
            let revision = 100 + (writes_per_second * elapsed.as_secs_f64()) as i64;
            HashPacer::new(50, 100, began).should_pause(began + elapsed, || (revision, compact_revision))
        };
        let heavy = 2.0 * COMPACTION_HASH_PACED_WRITE_RATE;
        assert!(pauses(COMPACTION_HASH_RUN, heavy, 50));
        assert!(!pauses(COMPACTION_HASH_RUN / 2, heavy, 50), "too soon");
        assert!(!pauses(COMPACTION_HASH_RUN, heavy / 4.0, 50), "few writes");
        assert!(!pauses(COMPACTION_HASH_RUN, heavy, 90), "another compaction waits");
        assert!(!pauses(PIN_AGE_MAX / 2, heavy, 50), "close to the timeout");
    }
}
