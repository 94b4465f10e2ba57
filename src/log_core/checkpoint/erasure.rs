//! Decides when a member defragments by itself, to erase the compacted values that its dictionaries still have.
//!
//! A dictionary consists of sample values, and lives for as long as any record uses it. Only a defragmentation replaces
//! it, and that rewrites the whole store. So one follows each compaction as far as a budget of bytes per second allows:
//! at once in a small store, and within hours in a large one. It would delay the writes of a busy member, so it lets a
//! burst of writes pass first.

use std::time::Duration;

/// The average rate at which these defragmentations may rewrite the store.
const BYTES_PER_SECOND: u64 = 64 << 10;
/// A smaller store is charged as one of this size, which stands for the syncs.
const CHARGED_BYTES_MIN: u64 = 256 << 10;
/// The budget that a member starts with, and that it can save up.
const CREDIT: Duration = Duration::from_secs(10 * 60);
/// The highest charge, which bounds how long a large store keeps a compacted value.
const CHARGE_MAX: Duration = Duration::from_secs(6 * 60 * 60);

/// How long a defragmentation that is due waits for a member to be less busy.
const BUSY_DELAY_MAX: Duration = Duration::from_secs(5 * 60);

/// What has been erased, and the budget that is left.
#[derive(Default)]
pub(super) struct ErasureSchedule {
    /// The page file holds nothing that was compacted up to this revision.
    erased_through: i64,
    /// The compact revision at startup or at a failure, and when to erase it unless a later compaction comes first. The
    /// page file does not record what was erased, and a restart alone must not cause work at once.
    postponed: Option<(i64, Duration)>,
    /// The time until which the budget is spent.
    spent_until: Duration,
    /// Since when a defragmentation has been due on a busy member.
    due_since: Option<Duration>,
}

impl ErasureSchedule {
    /// Takes note of the page file's compact revision. Only the first call has an effect.
    pub(super) fn start(&mut self, compact_revision: i64, now: Duration) {
        if self.postponed.is_none() {
            self.postponed = Some((compact_revision, now + CREDIT));
            self.spent_until = now;
        }
    }

    /// Charges a defragmentation of `store_bytes` and returns true, if one is due. A voter's `rank` shortens its
    /// pauses, so that the members of a cluster do not defragment together.
    pub(super) fn begin_if_due(
        &mut self,
        compact_revision: i64,
        store_bytes: u64,
        rank: u32,
        is_busy: bool,
        now: Duration,
    ) -> bool {
        let is_postponed =
            (self.postponed).is_some_and(|(revision, until)| revision == compact_revision && now < until);
        if compact_revision <= self.erased_through || is_postponed {
            return false;
        }
        let charge = Duration::from_secs(store_bytes.max(CHARGED_BYTES_MIN) / BYTES_PER_SECOND).min(CHARGE_MAX);
        let spent_until = self.spent_until + charge - charge * rank.min(8) / 16;
        if spent_until > now + CREDIT || is_busy && now < *self.due_since.get_or_insert(now) + BUSY_DELAY_MAX {
            return false;
        }
        self.due_since = None;
        self.spent_until = spent_until.max(now);
        true
    }

    /// Records the end of a defragmentation, whether requested or not, that began at `compact_revision`.
    pub(super) fn finished(&mut self, compact_revision: i64, has_succeeded: bool, now: Duration) {
        if has_succeeded {
            self.erased_through = compact_revision;
        } else {
            self.postponed = Some((compact_revision, now + CREDIT));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of one day at which a store that is compacted every `interval` seconds is defragmented.
    fn defragmentations(store_bytes: u64, rank: u32, interval: u64) -> Vec<u64> {
        let mut schedule = ErasureSchedule::default();
        schedule.start(1, Duration::ZERO);
        let runs = |second: &u64| {
            let revision = 1 + (second / interval) as i64;
            let now = Duration::from_secs(*second);
            let is_due = schedule.begin_if_due(revision, store_bytes, rank, false, now);
            if is_due {
                schedule.finished(revision, true, now);
            }
            is_due
        };
        (0..24 * 3600).filter(runs).collect()
    }

    #[test]
    fn small_store_is_erased_after_each_compaction_and_a_large_one_within_its_budget() {
        assert_eq!(defragmentations(10 << 20, 0, 300)[..3], [300, 600, 900]);
        assert_eq!(defragmentations(100 << 20, 0, 300)[..3], [1000, 2600, 4200]);
        assert_eq!(defragmentations(8 << 30, 0, 300), [21_000, 42_600, 64_200, 85_800]);
        assert_eq!(defragmentations(8 << 30, 2, 300)[0], 18_300);
    }

    #[test]
    fn busy_member_is_erased_when_its_burst_ends_or_after_five_minutes() {
        for (busy_until, expected) in [(40, 40), (9999, 310)] {
            let mut schedule = ErasureSchedule::default();
            schedule.start(1, Duration::ZERO);
            let begins =
                |second: &u64| schedule.begin_if_due(2, 1 << 20, 0, *second < busy_until, Duration::from_secs(*second));
            assert_eq!((10..9999).find(begins), Some(expected));
        }
    }

    #[test]
    fn compaction_from_before_the_startup_is_erased_once_and_later() {
        assert_eq!(defragmentations(1 << 20, 0, u64::MAX), [600]);
    }
}
