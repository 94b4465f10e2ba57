//! The oldest revision for which a serving thread's page cache keeps key versions.

use crate::limits::pages::EVICTION_OLD_READ_PERIODS;

/// The oldest revision whose records the page cache keeps. It trails the store's revision by one or two cache eviction
/// periods, because watches read the values that were just replaced. It trails further while clients read old
/// revisions, as a paginated list does.
#[derive(Default)]
pub struct OldestCachedRevision {
    /// The store's revision at the start of the previous and of the current cache eviction period.
    revisions: [i64; 2],
    /// The oldest revision that clients read in the previous and in the current tracking interval, which lasts
    /// `EVICTION_OLD_READ_PERIODS` cache eviction periods.
    old_reads: [Option<i64>; 2],
    /// Cache eviction periods since the current interval of tracking reads at old revisions (`old_reads`) began.
    periods: u32,
}

impl OldestCachedRevision {
    /// The oldest revision to keep cached.
    pub fn revision(&self) -> i64 {
        self.old_reads.into_iter().flatten().fold(self.revisions[0], i64::min)
    }

    /// Starts a new cache eviction period with the store at `revision`.
    pub fn next_period(&mut self, revision: i64) {
        self.revisions = [self.revisions[1], revision];
        self.periods = (self.periods + 1) % EVICTION_OLD_READ_PERIODS;
        if self.periods == 0 {
            self.old_reads = [self.old_reads[1], None];
        }
    }

    /// Records a read at a past revision.
    pub fn note_read(&mut self, at_main: i64) {
        let oldest = self.old_reads[1].get_or_insert(at_main);
        *oldest = at_main.min(*oldest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_the_store_and_waits_for_a_paginated_list() {
        let mut horizon = OldestCachedRevision::default();
        horizon.next_period(100);
        horizon.next_period(200);
        assert_eq!(horizon.revision(), 100);
        for _page in 0..3 {
            horizon.note_read(150);
            horizon.note_read(190);
            (0..EVICTION_OLD_READ_PERIODS).for_each(|_| horizon.next_period(300));
            assert_eq!(horizon.revision(), 150);
        }
        // One paginated list has ended. The revision that a newer list still reads must stay in the page cache.
        horizon.note_read(190);
        for expected in [190, 300] {
            (0..EVICTION_OLD_READ_PERIODS).for_each(|_| horizon.next_period(300));
            assert_eq!(horizon.revision(), expected);
        }
    }
}
