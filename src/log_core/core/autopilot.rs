//! Carries out the leader's automatic membership changes and leadership transfers.

use super::LogCore;
use crate::log_core::mailbox::messages::MemberChange;
use crate::log_core::membership::autopilot::{AutoMembershipAction, AutoMembershipManager};
use crate::log_core::membership::conf_change;
use crate::log_core::replication::proposals::Proposal;
use prost::Message as _;
use std::time::Duration;

impl LogCore {
    /// Advances automatic membership management by one raft tick. `is_out_of_space` is true while apply is blocked for
    /// lack of disk space.
    pub(super) fn poll_autopilot(&mut self, is_out_of_space: bool, now: Duration) {
        let is_leaving = self.shutdown.has_begun();
        self.autopilot.set_declines_leadership(is_leaving || is_out_of_space);
        if self.autopilot.is_in_use() {
            self.leadership.raft_status().request_profiles();
        }
        let (node, members) = (self.replica.node(), self.state.members());
        let may_act = node.is_leader() && self.state.applied_term() == node.term() && !is_leaving;
        let Some(action) = self.autopilot.poll(node, members, may_act, &mut self.reads, now) else {
            return;
        };
        let id = self.proposals.next_internal_id();
        let change = match action {
            AutoMembershipAction::TransferLeadership { to } => return node.transfer_leader(to),
            AutoMembershipAction::RemoveVoter { voter, standby } => conf_change::encode_replacement(voter, standby, id),
            AutoMembershipAction::PromoteLearner { .. } | AutoMembershipAction::PromoteStandby { .. } => {
                conf_change::encode(MemberChange::Promote(action.subject()), id, members, 0)
            }
        };
        let proposal = Proposal {
            waiter: None,
            id,
            payload: change.encode_to_vec().into(),
            deadline: now,
            leader_only: true,
        };
        // The change bypasses the queue: after any wait, the membership that it was planned for could be outdated.
        self.proposals.submit_conf_change(proposal, node, &mut self.replies);
    }

    /// The state machine for automatic membership changes, for simulations.
    pub fn autopilot(&mut self) -> &mut AutoMembershipManager {
        &mut self.autopilot
    }
}
