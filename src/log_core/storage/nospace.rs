//! Gives `log_core::space` its facts. The decisions are made there.

use super::Storage;
use crate::apply::entry::DecodedEntry;
use crate::apply::pause::ApplyPause;
use crate::checkpoint::CheckpointScheduler;
use crate::context::LogContext;
use crate::mailbox::profile::{SpaceReport, SpaceShortage};
use crate::requests::proposals::ClientProposal;
use crate::space::{LimitScopes, SpaceFacts, StorageSpaceTracker, WriteSpaceVerdict};
use ringd_flow::WriteCost;
use ringd_state_machine::state::outcome::Outcome;
use std::time::Duration;

impl Storage {
    pub(crate) fn space(&self) -> &StorageSpaceTracker {
        &self.space
    }

    /// What this member has run out of, and its limits.
    pub(crate) fn space_report(&self, cx: &LogContext) -> SpaceReport {
        SpaceReport {
            is_paused: self.pause() == Some(ApplyPause::Index),
            ..self.space.report(cx.member_id(), &cx.state, &self.checkpoints)
        }
    }

    /// Sets which limits refuse writes, and the member whose alarm this one must disarm once it has space.
    pub(crate) fn set_limit_scopes(&mut self, scopes: LimitScopes, abandoned_alarm: Option<u64>, now: Duration) {
        self.gate.set_index_scope(scopes.index, now);
        self.space.set_scopes(scopes, abandoned_alarm);
    }

    pub(crate) fn set_free_space(&mut self, cx: &LogContext, write_bytes: Option<u64>) {
        self.space.set_free_space(write_bytes, facts(cx, &self.checkpoints));
        self.checkpoints.set_free_space(write_bytes);
    }

    pub(crate) fn expect_large_writes(&mut self) {
        self.space.take_large_writes();
    }

    /// Whether the writes in flight, which store up to `bytes`, may reach the quota.
    pub(crate) fn may_be_filled_by(&self, cx: &LogContext, bytes: usize) -> bool {
        self.space.may_be_filled_by(bytes, facts(cx, &self.checkpoints))
    }

    /// Whether writes wait for a checkpoint, because they near the quota.
    pub(crate) fn awaits_checkpoint(&self, cx: &LogContext) -> bool {
        self.space.awaits_checkpoint(facts(cx, &self.checkpoints))
    }

    /// Whether writes of `bytes` wait for the WAL's next segment.
    pub(crate) fn awaits_segment(&self, cx: &LogContext, bytes: u64, now: Duration) -> bool {
        self.space
            .awaits_segment(bytes, cx.replica.wal_ref(), &self.checkpoints, now)
    }

    /// Whether the volumes of this member and of a quorum can hold an entry of `bytes` after `pending_bytes` of others.
    pub(crate) fn volumes_can_hold(&self, cx: &LogContext, bytes: usize, pending_bytes: usize) -> bool {
        self.space
            .volumes_can_hold(bytes, WriteCost::default(), pending_bytes, facts(cx, &self.checkpoints))
    }

    pub(crate) fn log_as_learner(&mut self, lacks: Option<SpaceShortage>) {
        self.space.log_as_learner(lacks);
    }

    pub(crate) fn update_headroom(&mut self, proposed_bytes: usize, now: Duration) {
        self.checkpoints.update_headroom(proposed_bytes, now);
    }

    /// Whether disk, quota and memory budget allow `write` to be proposed after `pending_bytes` of others.
    pub(crate) fn admit_write(
        &mut self,
        cx: &LogContext,
        write: &ClientProposal,
        pending_bytes: usize,
        now: Duration,
    ) -> WriteSpaceVerdict {
        let facts = facts(cx, &self.checkpoints);
        self.space
            .admit_write(&write.payload, write.cost, pending_bytes, facts, now)
    }

    /// Whether an applied write has filled this member, which must raise NOSPACE.
    pub(crate) fn is_filled_by(
        &mut self,
        cx: &LogContext,
        entry: &DecodedEntry,
        outcome: &Outcome,
        now: Duration,
    ) -> bool {
        self.space
            .is_filled_by(&entry.request, outcome, facts(cx, &self.checkpoints), now)
    }

    #[cfg(test)]
    pub(crate) fn space_mut(&mut self) -> &mut StorageSpaceTracker {
        &mut self.space
    }
}

fn facts<'a>(cx: &'a LogContext, checkpoints: &'a CheckpointScheduler) -> SpaceFacts<'a> {
    SpaceFacts {
        replica: &cx.replica,
        state: &cx.state,
        checkpoints,
    }
}
