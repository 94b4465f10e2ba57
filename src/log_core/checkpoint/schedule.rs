//! Decides when a checkpoint begins, and why: [`next_work`].
//!
//! All members count the same bytes, so they would slow down at the same moment, and a quorum with them. Each voter
//! therefore shortens one interval by a part of its own, after startup and after any checkpoint that was off schedule.

use super::CheckpointScheduler;
use crate::consensus::node::Node;
use crate::counters::CheckpointReason;
use crate::mailbox::replies::Waiter;
use ringd_state_machine::state::State;
use std::time::Duration;

/// An early checkpoint also needs entries of at least 1/N of the store's size.
const CHECKPOINT_EARLY_STORE_PART: u64 = 4;
/// An early checkpoint waits this many times as long as the last commit took, which bounds the cost of its syncs.
const CHECKPOINT_EARLY_PAUSE_FACTOR: u32 = 32;
/// The interval between checkpoints under light load. With the time that two checkpoints take, it keeps a copy of the
/// page file less than a second behind.
pub(crate) const CHECKPOINT_LIGHT_INTERVAL: Duration = Duration::from_millis(700);
/// The load counts as light while the changes that await a checkpoint are smaller than this.
const CHECKPOINT_LIGHT_BYTES: u64 = 4 << 20;
/// Like [`CHECKPOINT_EARLY_PAUSE_FACTOR`], under light load.
const CHECKPOINT_LIGHT_PAUSE_FACTOR: u32 = 8;
/// The interval between checkpoints under heavier load. On a slow disk [`CHECKPOINT_EARLY_PAUSE_FACTOR`] stretches it.
const CHECKPOINT_EARLY_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum interval between checkpoints while there are changes.
pub(crate) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
/// A flush of entries that have come this far apart is sparse: most of what it writes is the cost of any checkpoint.
const SPARSE_SPACING: Duration = Duration::from_millis(200);
/// Sparse flushes come [`CHECKPOINT_EARLY_INTERVAL`] apart, after this many at the light interval.
const SPARSE_BURST: u32 = 12;

/// All that decides the next checkpoint.
#[derive(Clone, Copy, Default)]
struct WorkFacts {
    is_requested: bool,
    /// Whether there are changes, and they have reached a limit on their bytes or on their age.
    are_changes_large: bool,
    are_changes_old: bool,
    /// The reclaimer's debts.
    has_records: bool,
    has_old_format: bool,
    has_spare_space: bool,
    has_stale_samples: bool,
    /// Whether the reclaimer pauses for the load, or because its last checkpoints have freed no space.
    is_paced: bool,
    is_backing_off: bool,
    /// Whether compacted records must go without a pause, because space is short or the next compaction has come.
    are_records_urgent: bool,
    is_disk_full: bool,
}

/// Why a checkpoint begins now, if one does. On a full disk the reclaimer never rests: even an empty checkpoint makes
/// the pages reusable that earlier ones have freed, and finds out that space is back.
fn next_work(facts: WorkFacts) -> Option<CheckpointReason> {
    use CheckpointReason::*;
    let may_reclaim = !facts.is_paced && !facts.is_disk_full;
    let reasons = [
        (Request, facts.is_requested),
        (Bytes, facts.are_changes_large),
        (Age, facts.are_changes_old),
        (
            Records,
            facts.has_records && (facts.are_records_urgent || !facts.is_paced),
        ),
        (Format, facts.has_old_format && may_reclaim),
        (
            Space,
            (facts.has_spare_space && may_reclaim || facts.is_disk_full) && !facts.is_backing_off,
        ),
        (Samples, facts.has_stale_samples && may_reclaim),
    ];
    reasons
        .into_iter()
        .find_map(|(reason, is_due)| is_due.then_some(reason))
}

/// What the rest of the log core asks of checkpoints.
#[derive(Default)]
pub(super) struct Demand {
    /// The requests that wait for the next cut.
    pub waiters: Vec<Waiter>,
    /// Whether a checkpoint of the changes was requested without a waiter, as to send a snapshot.
    pub is_wanted: bool,
    /// Whether a test holds the checkpoints that nobody has requested.
    #[cfg(any(test, feature = "testing"))]
    pub is_held: bool,
}

/// What earlier checkpoints imply for the time of the next one.
#[derive(Default)]
pub(super) struct Schedule {
    /// Why the latest checkpoint began, and when the page store began to write it.
    pub reason: CheckpointReason,
    pub began_at: Duration,
    /// When the last checkpoint of changes committed.
    pub last_at: Duration,
    /// How long its meta page took. A slow disk delays checkpoints, except the requested ones.
    pub commit_time: Duration,
    /// The part of the usual interval, in percent, after which the next checkpoint is due.
    interval_percent: u32,
    /// Whether the last checkpoint began under light load.
    was_light: bool,
    /// When the sparse flushes so far would have ended, had each waited for its interval.
    sparse_until: Duration,
    /// Until when no checkpoint is due, because one has aborted.
    pub retry_at: Duration,
    /// When the interval ends, if changes wait for that. A raft tick can be too late.
    wake_at: Option<Duration>,
}

impl Schedule {
    pub(super) fn new() -> Schedule {
        Schedule {
            interval_percent: 100,
            ..Schedule::default()
        }
    }
}

/// This member's place among the voters, from 1. A learner shares that of the voter before it, or has 0.
fn voter_rank(node: &Node) -> u32 {
    node.conf_state().voters.iter().filter(|id| **id <= node.id()).count() as u32
}

impl CheckpointScheduler {
    /// Why a checkpoint begins now, if one does. The page store must be idle.
    pub(super) fn due_work(&self, node: &Node, state: &State, now: Duration) -> Option<CheckpointReason> {
        let facts = self.facts;
        let has_changes = self.has_changes(state);
        let is_removed = self.has_removed(state) && state.compaction_target().is_none();
        let may_erase = !self.is_compacting(state) && !self.is_defragmenting() && !self.is_failing();
        next_work(WorkFacts {
            is_requested: self.is_requested() || facts.is_commit_needed || self.demand.is_wanted && has_changes,
            are_changes_large: has_changes && self.has_due_bytes(now),
            are_changes_old: has_changes && now >= self.flush_at(state, now),
            has_records: self.deletions.needs_checkpoint() || is_removed && facts.is_space_short,
            has_old_format: self.migrates(),
            has_spare_space: self.reclaimer.has_spare_space(),
            has_stale_samples: may_erase
                && !facts.is_replaying
                && self.store.dictionary_usage().bytes > 0
                && self.reclaimer.erasure.is_due(voter_rank(node), now),
            is_paced: now < self.reclaimer.paced_until,
            is_backing_off: now < self.schedule.last_at + self.reclaimer.backoff(),
            are_records_urgent: facts.is_space_short || self.deletions.is_behind(),
            is_disk_full: facts.is_disk_full,
        })
    }

    /// Whether a request waits for the next checkpoint.
    pub(super) fn is_requested(&self) -> bool {
        !self.demand.waiters.is_empty() || self.defragmentations.needs_checkpoint()
    }

    /// Whether the changes since the last cut have reached a limit: that of memory, which follows the size of the
    /// store while commits are cheap, or that of the disk or the quota.
    fn has_due_bytes(&self, now: Duration) -> bool {
        let dirty = self.backlog.dirty;
        let mut usual = self.bounds.checkpoint_at;
        if now >= self.schedule.last_at + CHECKPOINT_EARLY_PAUSE_FACTOR * self.schedule.commit_time {
            let part = self.store.size_in_use() / CHECKPOINT_EARLY_STORE_PART;
            usual = usual.min(part.max(self.bounds.memory.early_checkpoint_at));
        }
        let lacks_space = self.headroom.is_outgrown_by(dirty.bytes, dirty.growth)
            || self.facts.growth_max.is_some_and(|max| dirty.growth > max);
        dirty.bytes * 100 >= usual.saturating_mul(self.schedule.interval_percent.into())
            || lacks_space && !self.facts.is_replaying
    }

    pub(super) fn is_load_light(&self) -> bool {
        self.backlog.dirty.bytes < CHECKPOINT_LIGHT_BYTES
    }

    fn is_sparse(&self, state: &State, now: Duration) -> bool {
        let entries = state
            .applied_index()
            .saturating_sub(self.store.root().fields().applied_index);
        let elapsed = now.saturating_sub(self.schedule.last_at).min(CHECKPOINT_EARLY_INTERVAL);
        u128::from(entries) * SPARSE_SPACING.as_millis() < elapsed.as_millis() && !self.has_removed(state)
    }

    /// The usual interval at the current load, and how many times as long as the last commit a pause lasts at least.
    fn interval(&self) -> (Duration, u32) {
        if self.is_load_light() {
            (CHECKPOINT_LIGHT_INTERVAL, CHECKPOINT_LIGHT_PAUSE_FACTOR)
        } else {
            (CHECKPOINT_EARLY_INTERVAL, CHECKPOINT_EARLY_PAUSE_FACTOR)
        }
    }

    /// When their age makes a flush of the current changes due.
    fn flush_at(&self, state: &State, now: Duration) -> Duration {
        let schedule = &self.schedule;
        let (interval, pause_factor) = self.interval();
        let pause = (pause_factor * schedule.commit_time).max(interval * schedule.interval_percent / 100);
        let mut at = schedule.last_at
            + if self.facts.is_replaying {
                CHECKPOINT_INTERVAL
            } else {
                pause
            };
        if self.is_sparse(state, now) {
            at = at.max(
                schedule
                    .sparse_until
                    .saturating_sub(CHECKPOINT_EARLY_INTERVAL * SPARSE_BURST),
            );
        }
        at.min(schedule.last_at + CHECKPOINT_INTERVAL)
    }

    /// Plans the wakeup for the changes that no checkpoint has yet.
    pub(super) fn plan_wakeup(&mut self, state: &State, now: Duration) {
        let at = self.flush_at(state, now);
        self.schedule.wake_at = (at > now && !self.covers(state)).then_some(at);
    }

    /// The time at which a checkpoint becomes due even if nothing else happens.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.schedule.wake_at
    }

    /// Sets the interval after the checkpoint that begins now. A compaction, or the first write after a pause, makes
    /// one due on all members at once. When the load changes, their offsets no longer fit the interval.
    pub(super) fn plan_next(&mut self, reason: CheckpointReason, node: &Node, state: &State, now: Duration) {
        let is_after_pause = self.schedule.last_at.is_zero() || now >= self.flush_at(state, now) + self.interval().0;
        let is_light = self.is_load_light();
        let has_same_load = std::mem::replace(&mut self.schedule.was_light, is_light) == is_light;
        let is_periodic = matches!(reason, CheckpointReason::Bytes | CheckpointReason::Age);
        let rank = voter_rank(node);
        self.schedule.interval_percent = if is_periodic && has_same_load && !is_after_pause || rank == 0 {
            100
        } else {
            100 * rank / node.conf_state().voters.len() as u32
        };
        if reason == CheckpointReason::Age && self.is_sparse(state, now) {
            self.schedule.sparse_until = self.schedule.sparse_until.max(now) + CHECKPOINT_EARLY_INTERVAL;
        }
    }

    /// Whether the next checkpoint continues compressing old values. That needs space, and must not be why checkpoints
    /// fail.
    pub(super) fn migrates(&self) -> bool {
        self.compression.is_migrating() && !self.facts.is_disk_full && !self.is_failing() && !self.facts.is_replaying
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_decide_the_next_checkpoint() {
        use CheckpointReason::*;
        let cases = [
            ("", None),
            ("requested large old records paced backing-off", Some(Request)),
            ("large old records paced", Some(Bytes)),
            ("old records space paced", Some(Age)),
            ("records format space samples", Some(Records)),
            ("records format space samples paced", None),
            ("records paced urgent backing-off", Some(Records)),
            ("format space samples", Some(Format)),
            ("space samples", Some(Space)),
            ("space backing-off", None),
            ("space samples backing-off", Some(Samples)),
            ("full paced", Some(Space)),
            ("full format samples backing-off", None),
        ];
        for (words, expected) in cases {
            let has = |word| words.split(' ').any(|own| own == word);
            let facts = WorkFacts {
                is_requested: has("requested"),
                are_changes_large: has("large"),
                are_changes_old: has("old"),
                has_records: has("records"),
                has_old_format: has("format"),
                has_spare_space: has("space"),
                has_stale_samples: has("samples"),
                is_paced: has("paced"),
                is_backing_off: has("backing-off"),
                are_records_urgent: has("urgent"),
                is_disk_full: has("full"),
            };
            assert_eq!(next_work(facts), expected, "{words}");
        }
    }
}
