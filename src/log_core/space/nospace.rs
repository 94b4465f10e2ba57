//! Raises and disarms this member's NOSPACE alarm.

use super::index::charged_index_bytes;
use super::{LimitScope, StorageSpaceTracker, has_margin};
use crate::checkpoint::CheckpointScheduler;
use crate::limits::STANDBY_INDEX_ALARM_PERCENT;
use crate::mailbox::profile::SpaceShortage;
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_proto::etcdserverpb::{AlarmRequest, AlarmType, InternalRaftRequest};
use ringd_state_machine::state::State;
use std::time::Duration;

/// Whether there is space for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteSpaceVerdict {
    /// There is space for the write.
    Accepted,
    /// There is no space, and the alarm is already raised or the shortage clears by itself.
    Refused,
    /// There is no space, and the caller must raise NOSPACE.
    Exhausted,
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
    /// Whether NOSPACE was disarmed and checkpoints have been reclaiming quota space ever since.
    disarmed: bool,
    /// Whether the quota or the index refused the latest write since the NOSPACE alarm last changed.
    has_refused: bool,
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
    /// Records what the member `lacks` for a write that needs space, and decides whether NOSPACE must be raised.
    pub(super) fn conclude(
        &mut self,
        lacks: Option<SpaceShortage>,
        state: &State,
        checkpoints: &CheckpointScheduler,
        now: Duration,
    ) -> WriteSpaceVerdict {
        self.alarm.has_refused = lacks.is_some();
        let Some(lacks) = lacks else {
            self.alarm.disarmed &= checkpoints.is_reclaiming_space(state);
            return WriteSpaceVerdict::Accepted;
        };
        let scope = if lacks == SpaceShortage::Quota {
            self.scopes.quota
        } else {
            self.scopes.index
        };
        assert_eq!(scope, LimitScope::Cluster, "rule 69: a quorum has more room");
        if lacks == SpaceShortage::Quota && self.is_reclaiming_space(state, checkpoints) {
            return WriteSpaceVerdict::Refused;
        }
        self.alarm.was_exhausted = true;
        let is_proposed = self.alarm.is_proposed(now);
        if is_proposed || state.alarms().is_raised(AlarmType::Nospace) {
            return WriteSpaceVerdict::Refused;
        }
        self.alarm.proposed_until = Some(now + self.alarm.timeout);
        let size = checkpoints.charged_size();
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
        WriteSpaceVerdict::Exhausted
    }

    /// Whether the alarm was disarmed while compacted records are still being removed from the page file. Until then, a
    /// write refused by the quota raises no alarm, so that the operator need not disarm twice.
    pub(crate) fn is_reclaiming_space(&self, state: &State, checkpoints: &CheckpointScheduler) -> bool {
        self.alarm.disarmed && checkpoints.is_reclaiming_space(state)
    }

    /// Whether a write was refused and no alarm shows it: NOSPACE is still in flight, or is not raised because space is
    /// being freed.
    pub(crate) fn is_over_quota(&self, state: &State, checkpoints: &CheckpointScheduler, now: Duration) -> bool {
        let is_proposed = self.alarm.was_exhausted && self.alarm.is_proposed(now);
        is_proposed || self.alarm.has_refused && self.is_reclaiming_space(state, checkpoints)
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
        // Unlike `charged_size`, this counts a tiny page file in full. The margin of a tiny quota is less than a page,
        // so the alarm would otherwise be raised and disarmed in turns.
        let uncharged = checkpoints.store().totals.padding_bytes + checkpoints.added_by_readers();
        let size = checkpoints.size().saturating_sub(uncharged);
        let fits_quota = (self.quota_bytes).is_none_or(|quota| has_margin(size, quota));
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
        self.alarm.disarmed = request.action == AlarmAction::Deactivate as i32;
        self.alarm.has_refused = false;
        if self.alarm.disarmed {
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
