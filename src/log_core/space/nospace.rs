//! Raises and disarms this member's NOSPACE alarm.

use super::admission::{Fit, NEGLIGIBLE_BYTES};
use super::capacity::{SpaceFacts, data_bytes};
use super::index::charged_index_bytes;
use super::{LimitScope, StorageSpaceTracker, has_margin};
use crate::checkpoint::CheckpointScheduler;
use crate::limits::STANDBY_INDEX_ALARM_PERCENT;
use crate::mailbox::profile::SpaceShortage;
use ringd_flow::WaitReason;
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_proto::etcdserverpb::{AlarmRequest, AlarmType, InternalRaftRequest};
use ringd_state_machine::state::outcome::Outcome;
use ringd_state_machine::state::{State, quota};
use std::time::Duration;

/// The state before a write that apply has begun.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppliedWrite {
    previous_revision: i64,
    index: Fit,
}

/// What this member knows about NOSPACE beyond the alarms in the replicated state.
#[derive(Default)]
pub(super) struct NospaceAlarm {
    /// How long to wait for a proposed alarm request to be applied.
    timeout: Duration,
    /// The deadline of this member's pending request to raise or disarm NOSPACE.
    proposed_until: Option<Duration>,
    /// Whether this member has run out of space since its NOSPACE alarm was last disarmed.
    pub was_exhausted: bool,
    /// A member that is gone and has left its NOSPACE alarm.
    pub abandoned_by: Option<u64>,
}

impl NospaceAlarm {
    pub(super) fn new(timeout: Duration) -> NospaceAlarm {
        NospaceAlarm {
            timeout,
            ..NospaceAlarm::default()
        }
    }

    fn is_proposed(&self, now: Duration) -> bool {
        self.proposed_until.is_some_and(|until| until > now)
    }
}

impl StorageSpaceTracker {
    /// Notes that apply begins an entry which costs at most `quota_bytes`.
    pub(crate) fn begin_write(
        &mut self,
        request: &InternalRaftRequest,
        quota_bytes: usize,
        facts: SpaceFacts<'_>,
        now: Duration,
    ) {
        assert!(self.applying.is_none(), "rule 55: the previous write was not checked");
        let state = facts.state;
        let mut index = Fit::Fits;
        if self.index_reaches(100, state) && self.scopes.index == LimitScope::Cluster {
            let capacity = self.capacity(facts, 0, now);
            if !state.standby().has_source() && !capacity.is_unblocked_by(quota_bytes) {
                index = capacity.index.fit(0, 0);
            } else if self.index_reaches(STANDBY_INDEX_ALARM_PERCENT, state)
                && state.standby().has_source()
                && !state.is_shrinking_batch(request)
            {
                index = Fit::Full;
            }
        }
        let previous_revision = state.readable().revision;
        self.applying = Some(AppliedWrite {
            previous_revision,
            index,
        });
    }

    /// Ends an applied entry. Returns the limit that it has exhausted, if it was a write. The write's proposer may have
    /// a larger quota or memory budget. Only a voter raises NOSPACE (safety rule 29).
    pub(crate) fn exhausted_by(
        &mut self,
        request: &InternalRaftRequest,
        outcome: &Outcome,
        facts: SpaceFacts<'_>,
        now: Duration,
    ) -> Option<SpaceShortage> {
        let write = self.applying.take()?;
        let has_stored = outcome.revision > write.previous_revision || quota::stores_metadata(request);
        let is_stored = outcome.result.is_ok() && has_stored;
        let is_over_quota = (self.quota_bytes).is_some_and(|max| data_bytes(facts.state, facts.checkpoints) >= max);
        let is_at_limit = is_over_quota || write.index != Fit::Fits;
        if !is_stored || !is_at_limit || !facts.is_voter() || self.is_disk_full(facts.replica.wal_ref()) {
            return None;
        }
        let quota = self.capacity(facts, 0, now).quota.fit(0, 0);
        if [quota, write.index].contains(&Fit::Waits(WaitReason::History)) {
            self.history.on_waiting_write();
        }
        let limits = [(quota, SpaceShortage::Quota), (write.index, SpaceShortage::Index)];
        limits
            .into_iter()
            .find_map(|(fit, limit)| (fit == Fit::Full).then_some(limit))
    }

    /// Records that the member `lacks` the quota or the index for a write. Returns the request that raises NOSPACE,
    /// unless that is raised or proposed already.
    pub(crate) fn raise(
        &mut self,
        lacks: SpaceShortage,
        facts: SpaceFacts<'_>,
        now: Duration,
    ) -> Option<InternalRaftRequest> {
        let state = facts.state;
        self.alarm.was_exhausted = true;
        if self.alarm.is_proposed(now) || state.alarms().is_raised(AlarmType::Nospace) {
            return None;
        }
        self.alarm.proposed_until = Some(now + self.alarm.timeout);
        let size = data_bytes(state, facts.checkpoints);
        let index = charged_index_bytes(state, &self.memory);
        let reason = (self.memory.index_overflow(index)).filter(|_| lacks == SpaceShortage::Index);
        let reason = reason.as_deref().unwrap_or("message exceeded backend quota");
        let quota = self.quota_bytes;
        let index_max = self.memory.index_max;
        tracing::warn!(
            quota,
            size,
            index,
            index_max,
            alarm = "NOSPACE",
            "{reason}; raising alarm"
        );
        Some(alarm(AlarmType::Nospace, facts.replica.identity().member_id))
    }

    /// Whether a write was refused and no alarm shows it, because NOSPACE is still in flight.
    pub(crate) fn is_over_quota(&self, now: Duration) -> bool {
        self.alarm.was_exhausted && self.alarm.is_proposed(now)
    }

    /// Returns the request that disarms this member's NOSPACE, or an abandoned one, once there is space again, with a
    /// margin. An alarm that was raised manually or before the startup stays, unless this is a standby cluster, or the
    /// member is alone at its limit.
    pub(crate) fn disarm(
        &mut self,
        member_id: u64,
        state: &State,
        checkpoints: &CheckpointScheduler,
        now: Duration,
    ) -> Option<InternalRaftRequest> {
        if !state.alarms().is_raised(AlarmType::Nospace) || self.alarm.is_proposed(now) {
            return None;
        }
        let index_bytes = charged_index_bytes(state, &self.memory) as u64;
        // The margin of a tiny quota is less than a write, so the alarm would be raised and disarmed in turns.
        let size = data_bytes(state, checkpoints);
        let fits_quota = (self.quota_bytes).is_none_or(|max| has_margin(size, max) && size + NEGLIGIBLE_BYTES < max);
        let fits_index = has_margin(index_bytes, self.memory.index_max as u64);
        let has_space = fits_quota && fits_index;
        let is_alone = !has_space
            && (fits_quota || self.scopes.quota == LimitScope::DispensableMember)
            && (fits_index || self.scopes.index == LimitScope::DispensableMember);
        let is_standby = state.standby().has_source();
        let is_raised_for = |id| state.alarms().is_raised_for(AlarmType::Nospace, id);
        let abandoned = self.alarm.abandoned_by.filter(|id| has_space && is_raised_for(*id));
        if let Some(id) = abandoned {
            let member = format_args!("{id:x}");
            tracing::info!(%member, "the member that was out of space is gone; disarming the NOSPACE alarm");
        } else if !is_raised_for(member_id) {
            return None;
        } else if has_space && (self.alarm.was_exhausted || is_standby) {
            tracing::info!("database is below the backend quota again; disarming the NOSPACE alarm");
        } else if is_standby && !self.index_reaches(STANDBY_INDEX_ALARM_PERCENT, state) {
            tracing::info!("a standby cluster follows its source beyond the quota; disarming the NOSPACE alarm");
        } else if is_alone {
            tracing::info!("a quorum of the other members has space; disarming the NOSPACE alarm");
        } else {
            return None;
        }
        self.alarm.proposed_until = Some(now + self.alarm.timeout);
        let owner = abandoned.unwrap_or(member_id);
        Some(alarm_request(AlarmAction::Deactivate, AlarmType::Nospace, owner))
    }

    /// Updates the NOSPACE state; call it before any alarm request is applied. `is_own` is whether this member proposed
    /// the request by itself.
    pub(crate) fn alarm_applied(&mut self, request: &AlarmRequest, is_own: bool, member_id: u64, state: &State) {
        self.alarm.proposed_until = None;
        if request.alarm != AlarmType::Nospace as i32 {
            return;
        }
        if request.action == AlarmAction::Deactivate as i32 {
            // Each member has its own alarm, which it must still disarm after a faster member has disarmed another.
            let is_raised = state.alarms().is_raised_for(AlarmType::Nospace, member_id);
            self.alarm.was_exhausted &= is_raised && request.member_id != member_id;
        } else {
            // This member's NOSPACE request may have been overtaken by a request to disarm, which cleared the flag.
            self.alarm.was_exhausted |= is_own;
        }
    }
}

/// Logs at startup the stored alarms, which already block writes.
pub(crate) fn log_stored_alarms(state: &State) {
    for alarm in state.alarms().list(AlarmType::None as i32) {
        let kind = AlarmType::try_from(alarm.alarm).unwrap_or(AlarmType::None);
        tracing::warn!(
            alarm = kind.as_str_name(),
            from = format_args!("{:x}", alarm.member_id),
            "alarm raised before this startup is still active; fix its cause, then run `etcdctl alarm disarm`"
        );
    }
}

/// Builds the request that raises an alarm for a member. `member_id` is 0 if the member can't be identified.
pub(crate) fn alarm(alarm: AlarmType, member_id: u64) -> InternalRaftRequest {
    alarm_request(AlarmAction::Activate, alarm, member_id)
}

fn alarm_request(action: AlarmAction, alarm: AlarmType, member_id: u64) -> InternalRaftRequest {
    let request = AlarmRequest {
        action: action as i32,
        member_id,
        alarm: alarm as i32,
    };
    InternalRaftRequest {
        alarm: Some(request),
        ..Default::default()
    }
}
