//! Spreads the checkpoints that delete a compaction's records over the first half of the time until the next one.
//!
//! In a large store those records lie in nearly every leaf, so deleting them takes a hundred checkpoints. Back to back,
//! their reads, writes and syncs would compete with the WAL all the time. An idle member does not pause.

use crate::limits::COMPACTION_INTERVAL_MAX;
use std::time::Duration;

/// The timing of the checkpoints that only delete.
#[derive(Default)]
pub(super) struct DeletionSpread {
    /// The newest compact revision, and when a checkpoint first stored it.
    compaction: Option<(i64, Duration)>,
    /// When the deletions of that compaction should be done.
    ends_at: Duration,
    /// No checkpoint begins only to delete before this time.
    pub next_at: Duration,
}

/// What a checkpoint has done about the queued deletions.
#[derive(Clone, Copy)]
pub(super) struct DeletionProgress {
    pub compact_revision: i64,
    pub deleted: usize,
    pub left: usize,
    pub took: Duration,
}

impl DeletionSpread {
    /// Plans the pause after a checkpoint that has committed `now`.
    pub(super) fn on_commit(&mut self, progress: DeletionProgress, load_percent: u32, now: Duration) {
        let DeletionProgress {
            compact_revision,
            deleted,
            left,
            took,
        } = progress;
        if (deleted > 0 || left > 0) && self.compaction.is_none_or(|(revision, _)| revision != compact_revision) {
            let previous = self.compaction.replace((compact_revision, now));
            let interval = previous.map_or(Duration::MAX, |(_, at)| now.saturating_sub(at));
            self.ends_at = now + interval.min(COMPACTION_INTERVAL_MAX) / 2;
        }
        let checkpoints_left = u32::try_from(left.div_ceil(deleted.max(1))).unwrap_or(u32::MAX);
        let share = self.ends_at.saturating_sub(now).checked_div(checkpoints_left);
        self.next_at = now + share.unwrap_or_default().saturating_sub(took) * load_percent / 100;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECKPOINT_TIME: Duration = Duration::from_millis(100);

    /// Deletes the records of a compaction at second `at` in 100 checkpoints. Returns the seconds that this takes.
    fn delete_all(spread: &mut DeletionSpread, at: u64, load_percent: u32) -> u64 {
        let mut now = Duration::from_secs(at);
        for left in (0..100).rev() {
            now = now.max(spread.next_at) + CHECKPOINT_TIME;
            let progress = DeletionProgress {
                compact_revision: at as i64,
                deleted: 3000,
                left: 3000 * left,
                took: CHECKPOINT_TIME,
            };
            spread.on_commit(progress, load_percent, now);
        }
        now.as_secs() - at
    }

    #[test]
    fn busy_member_takes_half_of_the_interval_between_compactions_and_an_idle_one_does_not_pause() {
        let spread = &mut DeletionSpread::default();
        assert_eq!(
            delete_all(spread, 1000, 100),
            150,
            "Kubernetes' interval is assumed at first"
        );
        assert_eq!(delete_all(spread, 1200, 100), 100);
        assert_eq!(delete_all(spread, 9000, 100), 150);
        assert_eq!(delete_all(spread, 9300, 0), 10);
        assert_eq!(delete_all(spread, 9311, 100), 10, "no time is left for pauses");
    }
}
