//! Checks each automatic membership change and leadership transfer against the messages that members really sent and
//! received, without using the leader's own observations.

use super::roles::{MAX_LAG, RolePlan, STABLE_TIME};
use raft::eraftpb::{Message, MessageType};
use ringd_config::membership::LearnerRole;
use ringd_log_core::AutopilotAction;
use ringd_log_core::consensus::node::quorum;
use ringd_state_machine::state::members::Members;
use std::collections::BTreeMap;

/// An election timeout on the slowest member's clock, in microseconds of true (drift-free) time.
const ELECTION_US: u64 = 1_120_000;

/// A leader at the moment of an automatic membership change or leadership transfer.
pub struct LeaderAtMemberChange<'a> {
    pub id: u64,
    pub term: u64,
    /// The reading of the leader's clock, in microseconds.
    pub clock_us: u64,
    pub members: &'a Members,
}

/// The message history that automatic membership changes and leadership transfers are checked against.
#[derive(Default)]
pub struct AutopilotChecker {
    /// The simulation's true (drift-free) time at which the last raft response was sent, by (sender, receiver).
    sent_us: BTreeMap<(u64, u64), u64>,
    /// By (sender, receiver, term), the receiver's clock reading when the last raft response arrived.
    received_us: BTreeMap<(u64, u64, u64), u64>,
    /// The highest index that each member has acknowledged.
    acknowledged: BTreeMap<u64, u64>,
    /// The highest applied index, by the true time at which it was reached.
    applied: BTreeMap<u64, u64>,
    /// The leader's clock reading when it was elected, by term.
    elected_us: BTreeMap<u64, u64>,
    /// By member, the members that its applied alarms named before and after its last loop iteration.
    alarms: BTreeMap<u64, [Vec<u64>; 2]>,
    /// By (receiver, sender), how many profiles in a row have reported a lack of space.
    full_reports: BTreeMap<(u64, u64), u64>,
}

fn is_response(message: &Message) -> bool {
    let kinds = [MessageType::MsgAppendResponse, MessageType::MsgHeartbeatResponse];
    kinds.contains(&message.get_msg_type())
}

fn ensure(holds: bool, violation: &str) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| violation.to_string())
}

impl AutopilotChecker {
    pub fn on_send(&mut self, message: &Message, now_us: u64) {
        if is_response(message) {
            self.sent_us.insert((message.from, message.to), now_us);
        }
        if message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject {
            let acknowledged = self.acknowledged.entry(message.from).or_default();
            *acknowledged = message.index.max(*acknowledged);
        }
    }

    pub fn on_receive(&mut self, message: &Message, clock_us: u64) {
        if is_response(message) {
            self.received_us
                .insert((message.from, message.to, message.term), clock_us);
        }
    }

    /// Records the members that the alarms of `member` name after a loop iteration.
    pub fn on_alarms(&mut self, member: u64, named: Vec<u64>) {
        let [before, after] = self.alarms.entry(member).or_default();
        *before = std::mem::replace(after, named);
    }

    pub fn on_space_report(&mut self, receiver: u64, sender: u64, lacks_space: bool) {
        let count = self.full_reports.entry((receiver, sender)).or_default();
        *count = if lacks_space { *count + 1 } else { 0 };
    }

    /// Fails if `leader` knew that `subject` is unfit. The latest alarm or report may have come after its decision.
    fn check_fitness(&self, leader: u64, subject: u64) -> Result<(), String> {
        let has_alarm = self.alarms[&leader].iter().all(|named| named.contains(&subject));
        ensure(!has_alarm, "an alarm names the member")?;
        let reports = self.full_reports.get(&(leader, subject));
        ensure(reports.is_none_or(|count| *count < 2), "the member is out of space")
    }

    /// Records a loop iteration of a member that considers itself the leader.
    pub fn on_leader_iteration(&mut self, leader: &LeaderAtMemberChange<'_>, applied: u64, now_us: u64) {
        self.elected_us.entry(leader.term).or_insert(leader.clock_us);
        if self.applied.last_key_value().is_none_or(|(_, last)| *last < applied) {
            self.applied.insert(now_us, applied);
        }
    }

    /// Fails if `leader` must not make this automatic membership change or leadership transfer now.
    pub fn check(
        &self,
        action: AutopilotAction,
        leader: &LeaderAtMemberChange<'_>,
        roles: &RolePlan,
        now_us: u64,
    ) -> Result<(), String> {
        let voters: Vec<u64> = leader.members.voters().map(|voter| voter.id).collect();
        let has_sent = |id: &&u64| {
            let sent_us = self.sent_us.get(&(**id, leader.id));
            **id == leader.id || sent_us.is_some_and(|sent_us| now_us <= sent_us + ELECTION_US)
        };
        let has_quorum = voters.iter().filter(has_sent).count() >= quorum(voters.len());
        ensure(has_quorum, "there is no quorum")?;
        if roles.flags(leader.id).assembles && leader.members.get(action.subject()).is_none() {
            // The checks of the pods cover applicants.
            return Ok(());
        }
        self.check_fitness(leader.id, action.subject())?;

        // The leader samples its commit index at least once per election timeout.
        let long_ago_us = now_us.saturating_sub(MAX_LAG.as_micros() as u64 * 6 / 5 + ELECTION_US);
        let required = self.applied.range(..=long_ago_us).next_back();
        let acknowledged = self.acknowledged.get(&action.subject());
        let lags = match action {
            AutopilotAction::PromoteLearner { .. } => "the learner lags",
            _ => "the member lags",
        };
        ensure(acknowledged >= required.map(|(_, index)| index), lags)?;

        let led_us = leader.clock_us - self.elected_us[&leader.term];
        let is_settled =
            led_us >= STABLE_TIME.as_micros() as u64 || matches!(action, AutopilotAction::PromoteStandby { .. });
        ensure(is_settled, "the leader has not watched the member for the stable time")?;

        let silent_us = |id: u64| {
            let received_us = self.received_us.get(&(id, leader.id, leader.term));
            received_us.map_or(led_us, |received_us| leader.clock_us - received_us)
        };
        if matches!(
            action,
            AutopilotAction::PromoteLearner { .. } | AutopilotAction::PromoteStandby { .. }
        ) {
            // Allow two election timeouts of silence: a voter's response may wait in the inbox of a paused leader.
            let is_up = |id: &u64| *id == leader.id || silent_us(*id) <= 2 * ELECTION_US;
            let is_safe = quorum(voters.len() + 1) == quorum(voters.len()) || voters.iter().all(is_up);
            ensure(is_safe, "it lowers the fault tolerance")?;
        }
        let (own, subject) = (roles.flags(leader.id), roles.flags(action.subject()));
        let is_standby = subject.learner_role == Some(LearnerRole::Standby);
        match action {
            AutopilotAction::PromoteLearner { .. } => {
                ensure(own.promotes_learners, "the leader lacks the flag")?;
                ensure(subject.learner_role.is_none(), "the learner has a role")
            }
            AutopilotAction::RemoveVoter { voter, .. } => {
                ensure(is_standby, "the member is not a standby")?;
                let is_first = leader.members.iter().all(|member| member.replaces.is_none());
                ensure(is_first, "another replacement is in progress")?;
                let is_due = silent_us(voter) >= subject.standby_delay.as_micros() as u64;
                ensure(is_due, "the voter has responded within the standby's delay")
            }
            AutopilotAction::PromoteStandby { voter, .. } => {
                ensure(is_standby, "the member is not a standby")?;
                ensure(leader.members.is_removed(voter), "the voter was not removed first")
            }
            AutopilotAction::RemoveFormerSelf { .. } | AutopilotAction::AddApplicant { .. } => {
                ensure(false, "nobody has asked to join")
            }
            AutopilotAction::TransferLeadership { .. } => ensure(
                subject.leader_priority > own.leader_priority,
                "the priority is not higher",
            ),
        }
    }
}
