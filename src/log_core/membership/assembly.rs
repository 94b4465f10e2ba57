//! The log core's part in `--initial-cluster-state=auto`: it reports this member, and passes applicants on.

use super::Membership;
use crate::assembly::presence::{Applicant, MemberReport};
use crate::context::LogContext;
use crate::health::Health;
use crate::mailbox::messages::Reply;
use crate::mailbox::replies::Waiter;
use ringd_state_machine::state_table::MemberState;
use std::time::Duration;

impl Membership {
    /// This member's response to a peer's probe.
    pub(crate) fn member_report(&self, cx: &LogContext, health: &Health) -> MemberReport {
        let node = cx.replica.node_ref();
        let members = cx.state.members();
        let last_index = node.last_index();
        MemberReport {
            cluster_id: cx.replica.identity().cluster_id,
            id: node.id(),
            leader: self.connected_leader(cx),
            has_data: last_index > 0 || node.lost_term().is_some() || health.is_installing(),
            has_lost_log: node.lost_term().is_some(),
            last_term: node.term_at(last_index).unwrap_or(0),
            last_index,
            applied_index: cx.state.applied_index(),
            members: members.iter().cloned().collect(),
            removed: members.removed().collect(),
            is_contested: self.leadership.raft_status().states().contains(MemberState::Contested),
        }
    }

    /// The leader if it is this member or connected, or else 0. In raft, a learner never forgets its last leader.
    fn connected_leader(&self, cx: &LogContext) -> u64 {
        let node = cx.replica.node_ref();
        let is_present = node.is_leader() || self.connected.is_connected(node.leader());
        if is_present { cx.leader() } else { 0 }
    }

    /// Sends this member's report to the thread that waits for it in `SharedRaftStatus::reports`, if one does.
    pub(crate) fn report_if_asked(&self, cx: &LogContext, health: &Health) {
        if let Some(reports) = self.leadership.raft_status().take_report_request() {
            // The send fails only if the waiting thread has ended, or has a report to read already.
            let _ = reports.try_send(self.member_report(cx, health));
        }
    }

    /// Replies with this member's report, and gives the autopilot the `applicant` if that asks to join this cluster.
    pub(crate) fn on_assembly(
        &mut self,
        cx: &mut LogContext,
        health: &Health,
        Waiter { core, token }: Waiter,
        applicant: Option<Box<Applicant>>,
        now: Duration,
    ) {
        let report = Box::new(self.member_report(cx, health));
        if let Some(applicant) = applicant.filter(|applicant| applicant.cluster_id == report.cluster_id) {
            self.autopilot.on_applicant(*applicant, now);
        }
        cx.replies.send(core, Reply::Assembly { token, report });
    }
}
