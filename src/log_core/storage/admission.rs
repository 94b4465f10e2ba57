//! Gives `log_core::space` its facts, and carries out what its decisions mean for checkpoints and compactions.

use super::Storage;
use crate::apply::entry::DecodedEntry;
use crate::apply::pause::ApplyPause;
use crate::checkpoint::CheckpointScheduler;
use crate::context::LogContext;
use crate::counters::Refusal;
use crate::health::Health;
use crate::mailbox::profile::{SpaceReport, SpaceShortage};
use crate::requests::proposals::ClientProposal;
use crate::space::{self, Admission, InFlight, LimitScopes, SpaceFacts, StorageSpaceTracker, Write};
use ringd_flow::WaitReason;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::state::entry::decode_entry;
use ringd_state_machine::state::outcome::Outcome;
use ringd_state_machine::state_table::Operation;
use std::time::Duration;

impl Storage {
    pub(crate) fn space(&self) -> &StorageSpaceTracker {
        &self.space
    }

    pub(crate) fn space_mut(&mut self) -> &mut StorageSpaceTracker {
        &mut self.space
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

    /// The free space of this member and of a quorum, for a large write.
    pub(crate) fn free_bytes_for(&self, cx: &LogContext, write: &Write) -> Option<u64> {
        write
            .is_large()
            .then(|| self.space.free_bytes(facts(cx, &self.checkpoints)))?
    }

    /// Decides on a client's write. If it is to wait for a checkpoint or a compaction, that is requested.
    pub(crate) fn admit(
        &mut self,
        cx: &LogContext,
        health: &Health,
        (proposal, is_urgent): (&ClientProposal, bool),
        in_flight: InFlight,
        now: Duration,
    ) -> Admission {
        let mut write = Write {
            cost: proposal.cost,
            entry_bytes: proposal.payload.len(),
            is_urgent,
        };
        write.cost.deleted_keys = space::deleted_keys(write.cost, &cx.state);
        if write.is_large() {
            self.space.take_large_writes();
        }
        let pending_bytes = in_flight.disk_bytes();
        let mut capacity = self.space.capacity(facts(cx, &self.checkpoints), pending_bytes, now);
        capacity.disk.lacks_headroom = capacity.disk.lacks_headroom && health.may(cx, Operation::Checkpoint);
        capacity.disk.free_bytes = self.free_bytes_for(cx, &write);
        let forecast = || {
            let mut request = InternalRaftRequest::default();
            let decoded = decode_entry(&proposal.payload, &mut request);
            decoded.map(|()| cx.state.forecast(&request)).unwrap_or_default()
        };
        let admission = space::admit(&write, in_flight, &capacity, forecast);
        match admission {
            // Whether this refuses the write depends on the disks of the other members.
            Admission::Exhausted(SpaceShortage::Disk) => {
                self.space.on_missing_segment(cx.replica.wal_ref());
                return self.admit(cx, health, (proposal, is_urgent), in_flight, now);
            }
            Admission::Wait(WaitReason::Quota) => self.checkpoints.request_checkpoint(&cx.state),
            Admission::Wait(WaitReason::History) => {
                self.checkpoints.request_checkpoint(&cx.state);
                self.space.history.on_waiting_write();
            }
            Admission::Refuse(Refusal::Disk) if write.is_large() => write.log_refusal(capacity.disk.free_bytes),
            _ => {}
        }
        admission
    }

    /// The request that raises NOSPACE because this member `lacks` space, unless that is raised or proposed.
    pub(crate) fn raise_nospace(
        &mut self,
        cx: &LogContext,
        lacks: SpaceShortage,
        now: Duration,
    ) -> Option<InternalRaftRequest> {
        self.space.raise(lacks, facts(cx, &self.checkpoints), now)
    }

    /// Takes note of an applied entry. Returns the request that raises NOSPACE if the entry has filled this member.
    pub(crate) fn check_space(
        &mut self,
        cx: &mut LogContext,
        entry: &DecodedEntry,
        outcome: &Outcome,
        now: Duration,
    ) -> Option<InternalRaftRequest> {
        let has_succeeded = outcome.result.is_ok();
        if self.space.history.on_compaction(&entry.request, has_succeeded, now) && has_succeeded && !cx.is_replaying {
            cx.counters.early_compactions += 1;
            cx.counters.early_compacted_at = Some(now);
        }
        let facts = facts(cx, &self.checkpoints);
        let lacks = self.space.exhausted_by(&entry.request, outcome, facts, now)?;
        self.space.raise(lacks, facts, now)
    }
}

pub(super) fn facts<'a>(cx: &'a LogContext, checkpoints: &'a CheckpointScheduler) -> SpaceFacts<'a> {
    SpaceFacts {
        replica: &cx.replica,
        state: &cx.state,
        checkpoints,
    }
}
