//! Decides when a checkpoint is due, and paces those that only delete, migrate or free space.
//!
//! All members count the same bytes, so they would slow down at the same moment, and a quorum with them. Each voter
//! therefore shortens one interval by a part of its own, after startup and after any checkpoint that was off schedule.
//! A trigger that all members reach together must therefore scale with `interval_percent`, and count as on schedule in
//! `stagger`.

use super::phase::Phase;
use super::spread::DeletionSpread;
use super::{CheckpointFacts, CheckpointScheduler, StorageSpaceShortage};
use crate::consensus::node::Node;
use crate::limits::CHECKPOINT_NO_PROGRESS_MAX;
use crate::mailbox::replies::Waiter;
use ringd_flow::BackgroundBudget;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::state::State;
use ringd_storage::limits::pages::RELOCATE_FREE_PERCENT;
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
/// While the disk is full, a checkpoint is due at most this long after the last commit of changes, even if there is
/// little to write. The pause after an abort (`Schedule::retry_at`) takes precedence.
const CHECKPOINT_SPACE_RETRY: Duration = Duration::from_secs(2);
/// Interval between the checkpoints that reclaim space near the quota. Doubles after each that reclaims nothing, up to
/// [`CHECKPOINT_INTERVAL`].
const CHECKPOINT_QUOTA_PAUSE: Duration = Duration::from_millis(100);
/// Percentage of the page file that must be garbage for a checkpoint to be run to reclaim space: slightly above what
/// the page store tolerates.
const CHECKPOINT_GARBAGE_PERCENT: u64 = RELOCATE_FREE_PERCENT as u64 + 5;
/// The same share while NOSPACE is raised.
const ALARM_GARBAGE_PERCENT: u64 = 5;

/// What the rest of the log core asks of checkpoints.
#[derive(Default)]
pub(super) struct Demand {
    /// The requests that wait for the next cut.
    pub waiters: Vec<Waiter>,
    /// Whether a checkpoint was requested without a waiter, as to send a snapshot or because a burst has ended.
    pub is_wanted: bool,
    /// Whether the last checkpoint was requested that way, frees space that writes need, or ends a shutdown.
    pub was_awaited: bool,
    pub pressure: StorageSpaceShortage,
    /// Whether a test holds the checkpoints that nobody has requested.
    #[cfg(any(test, feature = "testing"))]
    pub is_held: bool,
}

/// What earlier checkpoints imply for the time of the next one.
#[derive(Default)]
pub(super) struct Schedule {
    /// When the last checkpoint of changes committed.
    last_at: Duration,
    /// The part of the usual interval, in percent, after which the next checkpoint is due.
    interval_percent: u32,
    /// Until when no checkpoint begins only to delete, migrate or move pages.
    paced_until: Duration,
    /// How long the last checkpoint's meta page took. A slow disk delays checkpoints, except the requested ones.
    commit_time: Duration,
    /// Whether the last checkpoint began under light load.
    was_light: bool,
    /// Until when no checkpoint is due, because one has aborted.
    pub retry_at: Duration,
    /// When the interval ends, if changes wait for that. A raft tick can be too late.
    wake_at: Option<Duration>,
    pub deletion_spread: DeletionSpread,
    /// The sum of page file size, bytes in use and queued deletions when the last checkpoint began; it falls if that
    /// checkpoint freed space.
    extent: u64,
    /// Consecutive checkpoints that were made to free space and freed none.
    fruitless: u32,
}

impl Schedule {
    pub(super) fn new() -> Schedule {
        Schedule {
            interval_percent: 100,
            ..Schedule::default()
        }
    }

    /// Expects the next checkpoints to free space, although the last ones did not.
    pub(super) fn forget_fruitless(&mut self) {
        self.fruitless = 0;
    }
}

/// This member's place among the voters, from 1. A learner shares that of the voter before it, or has 0.
pub(super) fn voter_rank(node: &Node) -> u32 {
    node.conf_state().voters.iter().filter(|id| **id <= node.id()).count() as u32
}

impl CheckpointScheduler {
    /// Whether a checkpoint should start: enough bytes are uncheckpointed, enough records were removed, a change has
    /// been uncheckpointed for too long, or heavy writes have ended and free space can be released.
    ///
    /// On a full disk a checkpoint is attempted periodically, even an empty one: it makes pages freed by earlier ones
    /// reusable, and detects that space is back. Under quota pressure checkpoints repeat as long as they reclaim space.
    pub(super) fn is_due(&self, now: Duration, state: &State, facts: CheckpointFacts) -> bool {
        let Schedule {
            last_at,
            paced_until,
            retry_at,
            ..
        } = self.schedule;
        if !matches!(self.phase, Phase::Idle | Phase::Aborted(_)) || !self.store.is_idle() || now < retry_at {
            return false;
        }
        match facts.pressure {
            _ if self.defragmentations.is_step_due() && !self.is_failing() => return false,
            _ if self.is_requested() => return true,
            _ if facts.is_commit_needed => return true,
            _ if !facts.is_replaying && self.headroom_needs_checkpoint() => {
                return true;
            }
            _ if self.store.is_release_deferred() && now >= last_at + CHECKPOINT_INTERVAL => return true,
            _ if self.migrates(facts) && now >= paced_until => return true,
            // Readers need time to release the pages that the last checkpoint has moved.
            StorageSpaceShortage::None | StorageSpaceShortage::Quota
                if self.background_shrink.is_active() && now >= paced_until.max(last_at + CHECKPOINT_QUOTA_PAUSE) =>
            {
                return true;
            }
            StorageSpaceShortage::Disk if now >= last_at + self.quota_pause().min(CHECKPOINT_SPACE_RETRY) => {
                return true;
            }
            StorageSpaceShortage::Quota
                if now >= last_at + self.quota_pause()
                    && (self.has_garbage(state, self.backlog.dirty.growth) || self.may_end_alarm(state)) =>
            {
                return true;
            }
            _ => {}
        }
        (!self.covers(state) || self.has_removed(state))
            && (self.demand.is_wanted
                || self.has_due_bytes(now)
                || self.are_deletions_due(now)
                || !facts.is_replaying && now >= self.interval_ends_at()
                || now >= last_at + CHECKPOINT_INTERVAL)
    }

    /// Whether a request waits for the next checkpoint.
    pub(super) fn is_requested(&self) -> bool {
        !self.demand.waiters.is_empty() || self.defragmentations.needs_checkpoint()
    }

    /// Whether disk space calls for a checkpoint of the changes since the last cut.
    pub(super) fn headroom_needs_checkpoint(&self) -> bool {
        let dirty = self.backlog.dirty;
        self.headroom.needs_checkpoint(dirty.bytes, dirty.growth)
    }

    fn are_deletions_due(&self, now: Duration) -> bool {
        let is_pause_over = now >= self.schedule.paced_until.max(self.schedule.deletion_spread.next_at);
        self.deletions.needs_checkpoint() && (is_pause_over || self.deletions.is_behind())
    }

    fn has_due_bytes(&self, now: Duration) -> bool {
        let usual = if now >= self.schedule.last_at + CHECKPOINT_EARLY_PAUSE_FACTOR * self.schedule.commit_time {
            self.early_bytes()
        } else {
            self.bounds.checkpoint_at
        };
        self.backlog.dirty.bytes * 100 >= usual.saturating_mul(self.schedule.interval_percent.into())
    }

    fn is_load_light(&self) -> bool {
        self.backlog.dirty.bytes < CHECKPOINT_LIGHT_BYTES
    }

    /// The usual interval at the current load, and how many times as long as the last commit a pause lasts at least.
    fn interval(&self) -> (Duration, u32) {
        if self.is_load_light() {
            (CHECKPOINT_LIGHT_INTERVAL, CHECKPOINT_LIGHT_PAUSE_FACTOR)
        } else {
            (CHECKPOINT_EARLY_INTERVAL, CHECKPOINT_EARLY_PAUSE_FACTOR)
        }
    }

    /// When the time alone makes a checkpoint of the current changes due.
    fn interval_ends_at(&self) -> Duration {
        let (interval, pause_factor) = self.interval();
        let pause = pause_factor * self.schedule.commit_time;
        self.schedule.last_at + pause.max(interval * self.schedule.interval_percent / 100)
    }

    /// Whether the checkpoint that is due only stores the changes of a light load, and is not expected to free space.
    pub(super) fn is_routine(&self, now: Duration, state: &State, facts: CheckpointFacts) -> bool {
        self.is_load_light()
            && now >= self.interval_ends_at()
            && !self.covers(state)
            && facts.pressure == StorageSpaceShortage::None
            && !self.has_removed(state)
            && !self.is_failing()
            && !self.migrates(facts)
            && !self.background_shrink.is_active()
            && !self.is_defragmenting()
            && !self.defragmentations.needs_checkpoint()
    }

    /// Plans the wakeup for the changes that no checkpoint has yet.
    pub(super) fn plan_wakeup(&mut self, state: &State, now: Duration) {
        let ends_at = self.interval_ends_at();
        self.schedule.wake_at = (ends_at > now && !self.covers(state)).then_some(ends_at);
    }

    /// The time at which a checkpoint becomes due even if nothing else happens.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.schedule.wake_at
    }

    /// Sets the interval after the checkpoint that begins now. A compaction, or the first write after a pause, makes
    /// one due on all members at once. When the load changes, their offsets no longer fit the interval.
    pub(super) fn stagger(&mut self, node: &Node, now: Duration) {
        let ends_at = self.interval_ends_at();
        let is_after_pause = self.schedule.last_at.is_zero() || now >= ends_at + self.interval().0;
        let is_light = self.is_load_light();
        let has_same_load = std::mem::replace(&mut self.schedule.was_light, is_light) == is_light;
        let is_on_schedule = (self.has_due_bytes(now) || now >= ends_at) && has_same_load && !is_after_pause;
        let rank = voter_rank(node);
        self.schedule.interval_percent = if is_on_schedule || rank == 0 {
            100
        } else {
            100 * rank / node.conf_state().voters.len() as u32
        };
    }

    /// The uncheckpointed bytes that trigger an early checkpoint, which keeps their memory in proportion to the store.
    fn early_bytes(&self) -> u64 {
        let part = self.store.size_in_use() / CHECKPOINT_EARLY_STORE_PART;
        part.max(self.bounds.memory.early_checkpoint_at)
            .min(self.bounds.checkpoint_at)
    }

    /// Records that a checkpoint of `cut_bytes` has committed `now`. It `took` that long in all, and `commit_time` for
    /// its meta page. It is charged to the budget for background work, unless writes made it due.
    pub(super) fn pace(
        &mut self,
        background: &BackgroundBudget,
        cut_bytes: u64,
        took: Duration,
        commit_time: Duration,
        now: Duration,
    ) {
        self.schedule.last_at = now;
        self.schedule.commit_time = commit_time;
        if cut_bytes < self.bounds.checkpoint_at.min(self.bounds.memory.early_checkpoint_at) {
            self.schedule.paced_until = now + background.charge(took);
        }
    }

    /// Whether the next checkpoint continues compressing old values. That needs space, and must not be why checkpoints
    /// fail.
    pub(super) fn migrates(&self, facts: CheckpointFacts) -> bool {
        self.compression.is_migrating()
            && facts.pressure != StorageSpaceShortage::Disk
            && !self.is_failing()
            && !facts.is_replaying
    }

    /// Whether checkpoints are about to reclaim quota space without operator action.
    pub(crate) fn is_reclaiming_space(&self, state: &State) -> bool {
        let is_removing = matches!(&self.phase, Phase::Preparing(cut, _) if !cut.changes.removed.is_empty())
            || self.deletions.is_in_flight()
            || state.compaction_target().is_some();
        self.schedule.fruitless < CHECKPOINT_NO_PROGRESS_MAX && (is_removing || self.has_garbage(state, 0))
    }

    /// The pause between checkpoints that are meant to free space. It backs off exponentially while they free none, as
    /// when readers pin the pages.
    fn quota_pause(&self) -> Duration {
        (CHECKPOINT_QUOTA_PAUSE * (1 << self.schedule.fruitless.min(16))).min(CHECKPOINT_INTERVAL)
    }

    /// Whether the page file still holds records that a compaction removed.
    pub(crate) fn has_removed(&self, state: &State) -> bool {
        self.deletions.queued() > 0 || state.has_removed()
    }

    /// Whether a significant part of what the quota counts may be garbage: compacted records, free pages, or
    /// `dirty_bytes`, whose stored size only a checkpoint reveals.
    fn has_garbage(&self, state: &State, dirty_bytes: u64) -> bool {
        let size = self.store.size();
        let in_use = self.store.size_in_use();
        let garbage = size.saturating_sub(in_use) + dirty_bytes;
        self.has_removed(state) || garbage * 100 > (size + dirty_bytes) * CHECKPOINT_GARBAGE_PERCENT
    }

    /// Whether less garbage than that is worth a checkpoint, because it may be all that keeps NOSPACE raised.
    fn may_end_alarm(&self, state: &State) -> bool {
        let size = self.store.size();
        let garbage = size.saturating_sub(self.store.size_in_use());
        state.alarms().is_raised(AlarmType::Nospace)
            && self.schedule.fruitless < CHECKPOINT_NO_PROGRESS_MAX
            && garbage * 100 > size * ALARM_GARBAGE_PERCENT
    }

    /// Forgets the checkpoints that freed nothing, once a compaction has given the next ones something to free.
    pub(super) fn note_compaction(&mut self, state: &State) {
        if state.has_removed() {
            self.schedule.forget_fruitless();
        }
    }

    /// Records whether the previous checkpoint freed space: whether the page file, its used part or the queued
    /// deletions shrank.
    pub(super) fn track_reclaimed_space(&mut self, pressure: StorageSpaceShortage) {
        let extent = self.store.size() + self.store.size_in_use() + self.deletions.queued() as u64;
        self.schedule.fruitless = match pressure {
            StorageSpaceShortage::Quota | StorageSpaceShortage::Disk if extent >= self.schedule.extent => {
                self.schedule.fruitless.saturating_add(1)
            }
            _ => 0,
        };
        self.schedule.extent = extent;
    }
}
