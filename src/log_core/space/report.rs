//! The figures about space that a member reports to its peers, its metrics and its log.

use super::admission::NEGLIGIBLE_BYTES;
use super::capacity::data_bytes;
use super::index::{charged_index_bytes, charged_within};
use super::{StorageSpaceTracker, has_margin};
use crate::checkpoint::CheckpointScheduler;
use crate::mailbox::profile::{SpaceReport, SpaceShortage};
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::state::State;

impl StorageSpaceTracker {
    /// What this member has run out of, and its limits.
    pub(crate) fn report(&self, member_id: u64, state: &State, checkpoints: &CheckpointScheduler) -> SpaceReport {
        let mut report = SpaceReport {
            lacks: None,
            is_paused: false,
            applied_index: state.applied_index(),
            quota_bytes: self.quota_bytes,
            index_bytes_max: Some(self.memory.index_max as u64),
            owns_alarm: self.alarm.was_exhausted && state.alarms().is_raised_for(AlarmType::Nospace, member_id),
            takes_large_writes: self.free.takes_large_writes,
            write_bytes_max: self.free.write_bytes,
        };
        let disk = self.shortage().is_some().then_some(SpaceShortage::Disk);
        let index = charged_index_bytes(state, &self.memory) as u64;
        let unstored = checkpoints.unstored_growth().saturating_sub(NEGLIGIBLE_BYTES);
        report.lacks = disk.or(report.exceeded_by(data_bytes(state, checkpoints) - unstored, index));
        report
    }

    /// Logs a change in what this member `lacks`. A learner has no alarm that would show it.
    pub(crate) fn log_as_learner(&mut self, lacks: Option<SpaceShortage>) {
        if std::mem::replace(&mut self.logged_lack, lacks) == lacks {
            return;
        }
        match lacks {
            Some(lacks) => tracing::warn!(
                cause = lacks.cause(),
                "this learner is out of space; it raises no alarm, and is not promoted until it has space"
            ),
            None => tracing::info!("this learner has space again"),
        }
    }
}

/// The database size, with and without the page file's free pages.
pub(crate) fn sizes(checkpoints: &CheckpointScheduler) -> (u64, u64) {
    let size = checkpoints.size();
    let store = checkpoints.store();
    (size, size - store.size().saturating_sub(store.size_in_use()))
}

/// What a learner that sent `report` lacks, or will lack once it has applied all that this member has.
pub(crate) fn expected_lack(
    report: &SpaceReport,
    state: &State,
    checkpoints: &CheckpointScheduler,
) -> Option<SpaceShortage> {
    let index_max = report.index_bytes_max.map_or(usize::MAX, |max| max as usize);
    let index = charged_within(state, index_max);
    let expected = report.exceeded_by(data_bytes(state, checkpoints), index as u64);
    (report.lacks).or(expected.filter(|_| report.applied_index < state.applied_index()))
}

/// Whether the index has less than the usual margin left of the limit in this member's `report`.
pub(crate) fn is_index_nearly_full(report: &SpaceReport, state: &State) -> bool {
    let is_near = |max: u64| !has_margin(charged_within(state, max as usize) as u64, max);
    report.index_bytes_max.is_some_and(is_near)
}
