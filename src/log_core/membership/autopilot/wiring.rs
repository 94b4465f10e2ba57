//! Carries out the leader's automatic membership changes and leadership transfers.

use crate::context::LogContext;
use crate::health::Health;
use crate::mailbox::messages::{MemberChange, MemberChangeError};
use crate::mailbox::profile::Profile;
use crate::membership::Membership;
use crate::membership::autopilot::{Autopilot, AutopilotAction};
use crate::membership::conf_change;
use crate::requests::Requests;
use crate::space;
use crate::storage::Storage;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::state_table::Operation;
use std::time::Duration;

impl Membership {
    pub(crate) fn autopilot(&self) -> &Autopilot {
        &self.autopilot
    }

    pub(crate) fn autopilot_mut(&mut self) -> &mut Autopilot {
        &mut self.autopilot
    }

    /// Brings this member's profile up to date, and tells raft which members are unfit to lead.
    pub(crate) fn update_fitness(&mut self, cx: &mut LogContext, health: &Health, storage: &mut Storage) {
        let space = storage.space_report(cx);
        let states = self.leadership.raft_status().with_imposed(health.states(cx));
        let may_lead = states.allows(Operation::Lead);
        let node = cx.replica.node();
        if node.conf_state().learners.contains(&node.id()) {
            storage.space_mut().log_as_learner(space.lacks);
        }
        let declines_leadership = !may_lead || storage.stall().fails_requests();
        self.autopilot.set_condition(space, declines_leadership);
        node.set_unfit(self.autopilot.unfit_members(&cx.state));
    }

    /// Records a peer's profile.
    pub(crate) fn on_profile(&mut self, cx: &LogContext, storage: &Storage, mut profile: Profile, now: Duration) {
        let members = cx.state.members();
        if members.get(profile.id).is_some_and(|member| member.is_learner) {
            profile.space.lacks = space::expected_lack(&profile.space, &cx.state, storage.checkpoints());
        }
        self.autopilot.on_profile(profile, members, now);
    }

    /// Refuses the manual promotion of a read-only replica, and of a learner that would stop all writes as a voter.
    pub(crate) fn check_promotion(&self, cx: &LogContext, id: u64) -> Result<(), MemberChangeError> {
        let members = cx.state.members();
        if self.autopilot.is_read_only(id, members) {
            return Err(MemberChangeError::ReadOnlyReplica);
        }
        let lacks_space = self.autopilot.lacks_space(id) || cx.state.alarms().is_raised_for(AlarmType::Nospace, id);
        if lacks_space && members.get(id).is_some_and(|member| member.is_learner) {
            return Err(MemberChangeError::LearnerOutOfSpace);
        }
        Ok(())
    }

    /// Advances the autopilot by one raft tick.
    pub(crate) fn poll_autopilot(
        &mut self,
        cx: &mut LogContext,
        health: &Health,
        requests: &mut Requests,
        now: Duration,
    ) {
        let is_leaving = health.is_stopping();
        if self.needs_profiles(cx) {
            self.leadership.raft_status().request_profiles();
        }
        let node = cx.replica.node();
        let members = cx.state.members();
        let may_act = node.is_leader() && cx.state.applied_term() == node.term() && !is_leaving;
        let reads = requests.reads_mut();
        let Some(action) = self.autopilot.poll(node, &cx.state, may_act, reads, now) else {
            return;
        };
        assert!(
            may_act && !node.has_pending_conf_change() && node.transferee().is_none(),
            "safety rule 27: only an established leader acts on its own, and only while no other change is pending"
        );
        let id = requests.next_internal_id();
        let change = match action {
            AutopilotAction::TransferLeadership { to } => return node.transfer_leader(to),
            AutopilotAction::RemoveVoter { voter, standby }
            | AutopilotAction::RemoveFormerSelf {
                former: voter,
                standby: Some(standby),
                ..
            } => conf_change::encode_replacement(voter, standby, id),
            AutopilotAction::RemoveFormerSelf { former, .. } => {
                conf_change::encode(MemberChange::Remove(former), id, members, 0)
            }
            AutopilotAction::AddApplicant { applicant } => self.autopilot.encode_addition(applicant, id, members),
            AutopilotAction::PromoteLearner { .. } | AutopilotAction::PromoteStandby { .. } => {
                conf_change::encode(MemberChange::Promote(action.subject()), id, members, 0)
            }
        };
        // The change bypasses the queue: after any wait, the membership that it was planned for could be outdated.
        requests.submit_own_change(cx, id, &change, now);
    }
}
