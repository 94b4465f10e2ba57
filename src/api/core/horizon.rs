//! The oldest revision for which a core's page cache keeps records.

use crate::limits::pages::THIN_OLD_READ_PERIODS;

/// A period or two behind the store, since watches ask for what has just been replaced; further while somebody reads
/// in the past, as a list by pages does.
#[derive(Default)]
pub struct Horizon {
    /// The store's revision when the last period began, and when this one did.
    revisions: [i64; 2],
    /// The oldest revision that was read of late, and the periods for which that still counts.
    old_read: Option<(i64, u32)>,
}

impl Horizon {
    /// Where it is.
    pub fn revision(&self) -> i64 {
        let read = self.old_read.map_or(i64::MAX, |(at_main, _)| at_main);
        read.min(self.revisions[0])
    }

    /// A period begins with the store at `revision`.
    pub fn next_period(&mut self, revision: i64) {
        self.revisions = [self.revisions[1], revision];
        self.old_read = self
            .old_read
            .and_then(|(at_main, left)| Some((at_main, left.checked_sub(1)?)));
    }

    /// Somebody reads at a revision that is not the newest.
    pub fn note_read(&mut self, at_main: i64) {
        if self.old_read.is_none_or(|(oldest, _)| at_main <= oldest) {
            self.old_read = Some((at_main, THIN_OLD_READ_PERIODS));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_the_store_and_waits_for_a_list_by_pages() {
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
        horizon.next_period(400);
        assert_eq!(horizon.revision(), 300);
    }
}
