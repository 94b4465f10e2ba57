//! Bounds the memory of uncheckpointed changes: throttles writes while checkpoints lag, then pauses apply.
//!
//! Apply pauses when too much data is uncheckpointed, except while checkpoints fail on a full disk: then it must
//! continue in order to reach the delete and the compaction that free space.

use super::CheckpointScheduler;
use super::phase::ChangesSize;
use crate::consensus::node::Node;
use std::time::Duration;

/// Writes are throttled while the bytes not yet checkpointed exceed this many times the checkpoint trigger size.
const CHECKPOINT_LAG_FACTOR: u64 = 3;

/// The changes that no cut has captured yet, and their effect on apply.
#[derive(Default)]
pub(super) struct Backlog {
    /// The changes that were applied since the last cut, and those of an aborted checkpoint.
    pub dirty: ChangesSize,
    /// Since when apply has been blocked waiting for a checkpoint.
    apply_blocked_since: Option<Duration>,
    /// Whether apply continues past the limit for uncheckpointed changes.
    may_overrun: bool,
}

impl Backlog {
    /// For how long apply has waited for the checkpoint that commits `now`.
    pub(super) fn take_blocked_time(&mut self, now: Duration) -> Duration {
        now.saturating_sub(self.apply_blocked_since.take().unwrap_or(now))
    }
}

impl CheckpointScheduler {
    /// The size of the changes that no durable checkpoint has.
    pub(super) fn unstored(&self) -> ChangesSize {
        let captured = self.phase.cut().map(|cut| cut.size);
        self.backlog.dirty.plus(captured.unwrap_or_default())
    }

    /// Bytes of entries that no durable checkpoint has.
    pub(crate) fn unstored_bytes(&self) -> u64 {
        self.unstored().bytes
    }

    /// Counts bytes of entries that were applied.
    pub(crate) fn count_applied(&mut self, bytes: u64) {
        self.backlog.dirty.bytes += bytes;
    }

    /// Whether apply must wait for a checkpoint (backpressure, safety rule 19).
    pub(crate) fn is_saturated(&self) -> bool {
        self.is_over_limit() && !self.backlog.may_overrun
    }

    /// How strongly writes should be throttled because checkpoints succeed, but more slowly than writes arrive.
    /// It reaches 100 halfway between the threshold for that and the limit at which apply stalls.
    pub(crate) fn lag_percent(&self) -> u32 {
        let threshold = (CHECKPOINT_LAG_FACTOR * self.bounds.checkpoint_at).min(self.bounds.unstored_max / 8 * 7);
        if self.is_failing() || self.unstored_bytes() <= threshold {
            return 0;
        }
        let range = ((self.bounds.unstored_max - threshold) / 2).max(1);
        ((self.unstored_bytes() - threshold) * 100).div_ceil(range).min(100) as u32
    }

    /// Whether uncheckpointed changes exceed their share of the memory budget.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.unstored_bytes() > self.bounds.unstored_max
    }

    /// Decides whether apply may pass the limit for uncheckpointed changes while checkpoints fail. Startup may, or it
    /// would never finish. So may a member with a full disk, or it would never reach the deletion and the compaction
    /// that free space. A sole voter then bounds its log by refusing proposals. Any other member applies a bounded
    /// amount, since the rest of its cluster may keep writing.
    pub(crate) fn update_overrun(&mut self, node: &Node, is_replaying: bool) {
        let is_bounded = || {
            let applied = node.entry_bytes() - node.unapplied_bytes();
            node.is_sole_voter()
                || applied <= self.bounds.memory.full_disk_admission_max() + 2 * self.bounds.memory.pending_max
        };
        self.backlog.may_overrun = self.is_failing() && (is_replaying || self.is_out_of_space() && is_bounded());
    }

    /// Records that apply is blocked until a checkpoint completes.
    pub(crate) fn mark_apply_blocked(&mut self, now: Duration) {
        self.backlog.apply_blocked_since.get_or_insert(now);
    }
}
