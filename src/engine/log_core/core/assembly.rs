//! The log core's part in `--initial-cluster-state=auto`: it reports this member, and passes applicants on.

use super::LogCore;
use crate::assembly::presence::{Applicant, MemberReport};
use crate::log_core::mailbox::messages::Reply;
use std::time::Duration;

impl LogCore {
    /// This member's response to a survey.
    pub fn member_report(&self) -> MemberReport {
        let (node, members) = (self.replica.node_ref(), self.state.members());
        let last_index = node.last_index();
        MemberReport {
            cluster_id: self.identity().cluster_id,
            id: node.id(),
            leader: self.connected_leader(),
            has_data: last_index > 0 || node.lost_term().is_some() || self.snapshot_install.is_in_progress(),
            has_lost_log: node.lost_term().is_some(),
            last_term: node.term_at(last_index).unwrap_or(0),
            last_index,
            applied_index: self.state.applied_index(),
            members: members.iter().cloned().collect(),
            removed: members.removed().collect(),
        }
    }

    /// The leader, or 0. Raft's own is not enough, because a learner never forgets its last one.
    fn connected_leader(&self) -> u64 {
        let node = self.replica.node_ref();
        let is_present = node.is_leader() || self.connected.is_connected(node.leader());
        if is_present { node.leader() } else { 0 }
    }

    pub(super) fn report_if_leaderless(&self) {
        if let Some(reports) = self.raft_status().leaderless_reports()
            && (self.connected_leader() == 0 || self.state.applied_index() == 0)
        {
            // The receiver takes a report only when it needs one.
            let _ = reports.try_send(self.member_report());
        }
    }

    pub(super) fn on_assembly(&mut self, core: usize, token: u64, applicant: Option<Box<Applicant>>, now: Duration) {
        let report = Box::new(self.member_report());
        if let Some(applicant) = applicant.filter(|applicant| applicant.cluster_id == report.cluster_id) {
            self.autopilot.on_applicant(*applicant, now);
        }
        self.replies.send(core, Reply::Assembly { token, report });
    }
}
