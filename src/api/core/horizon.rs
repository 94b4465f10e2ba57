//! The oldest revision for which a core's page cache keeps records.

use crate::limits::pages::THIN_OLD_READ_PERIODS;

/// A period or two behind the store, since watches ask for what has just been replaced; further while somebody reads
/// in the past, as a list by pages does.
#[derive(Default)]
pub struct Horizon {
    /// The store's revision when the last period began, and when this one did.
    revisions: [i64; 2],
    /// The oldest revision that was read in the last span of periods, and in this one.
    old_reads: [Option<i64>; 2],
    /// Of this span.
    periods: u32,
}

impl Horizon {
    /// Where it is.
    pub fn revision(&self) -> i64 {
        self.old_reads.into_iter().flatten().fold(self.revisions[0], i64::min)
    }

    /// A period begins with the store at `revision`.
    pub fn next_period(&mut self, revision: i64) {
        self.revisions = [self.revisions[1], revision];
        self.periods = (self.periods + 1) % THIN_OLD_READ_PERIODS;
        if self.periods == 0 {
            self.old_reads = [self.old_reads[1], None];
        }
    }

    /// Somebody reads at a revision that is not the newest.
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
        let mut horizon = Horizon::default();
        horizon.next_period(100);
        horizon.next_period(200);
        assert_eq!(horizon.revision(), 100);
        for _page in 0..3 {
            horizon.note_read(150);
            horizon.note_read(190);
            (0..THIN_OLD_READ_PERIODS).for_each(|_| horizon.next_period(300));
            assert_eq!(horizon.revision(), 150);
        }
        // A newer list counts on when the older one is forgotten.
        horizon.note_read(190);
        for expected in [190, 300] {
            (0..THIN_OLD_READ_PERIODS).for_each(|_| horizon.next_period(300));
            assert_eq!(horizon.revision(), expected);
        }
    }
}
