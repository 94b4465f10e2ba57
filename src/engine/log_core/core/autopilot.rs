//! Carries out the leader's automatic membership changes and leadership transfers.

use super::LogCore;
use crate::log_core::mailbox::messages::{MemberChange, MemberChangeError};
use crate::log_core::mailbox::profile::{Profile, SpaceShortage};
use crate::log_core::membership::autopilot::{Autopilot, AutopilotAction};
use crate::log_core::membership::conf_change;
use crate::log_core::storage::space;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::state_table::Operation;
use std::time::Duration;

impl LogCore {
    /// Brings this member's profile up to date, and tells raft which members are unfit to lead.
    pub(super) fn update_fitness(&mut self) {
        let space = self.space.report(&self.state, &self.checkpoints);
        let may_lead = self.may(Operation::Lead);
        let node = self.replica.node();
        if node.conf_state().learners.contains(&node.id()) {
            self.space.log_as_learner(space.lacks);
        }
        // A leader of an older release reads only this flag.
        let declines_leadership = !may_lead || space.lacks == Some(SpaceShortage::Disk);
        self.autopilot.set_condition(space, declines_leadership);
        node.set_unfit(self.autopilot.unfit_members(&self.state));
    }

    /// Records a peer's profile.
    pub(super) fn on_profile(&mut self, mut profile: Profile, now: Duration) {
        let members = self.state.members();
        if members.get(profile.id).is_some_and(|member| member.is_learner) {
            profile.space.lacks = space::expected_lack(&profile.space, &self.state, &self.checkpoints);
        }
        self.autopilot.on_profile(profile, members, now);
    }

    /// Refuses the manual promotion of a read-only replica, and of a learner that would stop all writes as a voter.
    pub(super) fn check_promotion(&self, id: u64) -> Result<(), MemberChangeError> {
        let members = self.state.members();
        if self.autopilot.is_read_only(id, members) {
            return Err(MemberChangeError::ReadOnlyReplica);
        }
        let lacks_space = self.autopilot.lacks_space(id) || self.state.alarms().is_raised_for(AlarmType::Nospace, id);
        if lacks_space && members.get(id).is_some_and(|member| member.is_learner) {
            return Err(MemberChangeError::LearnerOutOfSpace);
        }
        Ok(())
    }

    /// Advances the autopilot by one raft tick.
    pub(super) fn poll_autopilot(&mut self, now: Duration) {
        let is_leaving = self.shutdown.has_begun();
        if self.autopilot.needs_profiles() {
            self.leadership.raft_status().request_profiles();
        }
        let (node, members) = (self.replica.node(), self.state.members());
        let may_act = node.is_leader() && self.state.applied_term() == node.term() && !is_leaving;
        let Some(action) = self.autopilot.poll(node, &self.state, may_act, &mut self.reads, now) else {
            return;
        };
        let id = self.proposals.next_internal_id();
        let change = match action {
            AutopilotAction::TransferLeadership { to } => return node.transfer_leader(to),
            AutopilotAction::RemoveVoter { voter, standby } => conf_change::encode_replacement(voter, standby, id),
            AutopilotAction::RemoveFormerSelf { former, .. } => {
                conf_change::encode(MemberChange::Remove(former), id, members, 0)
            }
            AutopilotAction::AddApplicant { applicant } => self.autopilot.encode_addition(applicant, id, members),
            AutopilotAction::PromoteLearner { .. } | AutopilotAction::PromoteStandby { .. } => {
                conf_change::encode(MemberChange::Promote(action.subject()), id, members, 0)
            }
        };
        // The change bypasses the queue: after any wait, the membership that it was planned for could be outdated.
        (self.proposals).submit_internal_conf_change(id, &change, node, &mut self.replies, now);
    }

    /// The autopilot, for simulations.
    pub fn autopilot(&mut self) -> &mut Autopilot {
        &mut self.autopilot
    }
}
