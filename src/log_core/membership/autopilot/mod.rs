//! Automatic membership changes and leader preference: the leader promotes learners, replaces unreachable voters by
//! standby learners, and hands leadership to the voter with the highest priority (safety rules 27 to 29). With
//! `--initial-cluster-state=auto` it also takes the steps of `member replace` for `applicants` (rule 62).
//!
//! [`Autopilot::poll`] runs once per raft tick, and only while some member has turned on a membership flag, or
//! is joining:
//!
//! 1. `observations` records which members respond and keep up. Its timers restart with each leader.
//! 2. `plan` derives at most one action from the observations, the applied membership and the members' `profiles`.
//! 3. The action is returned only once a ReadIndex round that started after the decision has confirmed the quorum.
//!    Otherwise a leader that has just lost its quorum could append a change that commits much later, when it is wrong.
//!
//! The only state that outlives a leader is `Member::replaces`, which the log replicates. So a new leader finishes a
//! replacement that its predecessor began.
//!
//! The `ConfChange` that removes a replaced voter has the context `{"standby":ID}`, which etcd ignores. Applying it
//! adds `"replaces":ID` to the standby learner's member JSON, and the next new voter clears that.

mod applicants;
mod backoff;
mod notices;
mod observations;
mod plan;
mod profiles;
#[cfg(test)]
mod tests;
mod wiring;

pub use plan::AutopilotAction;

use super::conf_change;
use crate::assembly::presence::Applicant;
use crate::consensus::node::Node;
use crate::mailbox::messages::MemberChange;
use crate::mailbox::profile::{AutopilotCounts, MemberRole, MembershipStatus, Profile, SpaceReport};
use crate::options::Options;
use crate::requests::read_index::ReadIndexRounds;
use applicants::Applicants;
use backoff::LeadershipBackoff;
use notices::LoggedMembershipNotices;
use observations::Observations;
use plan::MembershipChangePlanner;
use profiles::Profiles;
use raft::eraftpb::{ConfChange, Message};
use ringd_config::membership::MembershipConfig;
use ringd_injected_bugs::is_injected;
use ringd_state_machine::state::State;
use ringd_state_machine::state::members::Members;
use std::time::Duration;

/// Decides on automatic membership changes and leadership transfers.
pub struct Autopilot {
    config: MembershipConfig,
    election_timeout: Duration,
    learners_max: usize,
    profiles: Profiles,
    applicants: Applicants,
    /// Whether this member leads with `--initial-cluster-state=auto`, and there is an applicant or a learner.
    is_assembling: bool,
    /// The leader's observations of its peers; present only on an established leader, while a membership flag is in
    /// use.
    observations: Option<Observations>,
    /// The planned membership change or leadership transfer that waits for the quorum's confirmation, and when it was
    /// first planned.
    intent: Option<(AutopilotAction, Duration)>,
    /// Since when this member has known of a removed voter that nobody has replaced.
    vacant_since: Option<Duration>,
    backoff: LeadershipBackoff,
    notices: LoggedMembershipNotices,
    counts: AutopilotCounts,
    last_action: Option<AutopilotAction>,
}

impl Autopilot {
    /// Creates an autopilot that knows no peer's profile yet.
    pub(super) fn new(options: &Options, member_id: u64) -> Autopilot {
        Autopilot {
            config: options.membership,
            election_timeout: options.election_timeout,
            learners_max: options.learners_max,
            profiles: Profiles::new(Profile::new(member_id, &options.membership)),
            applicants: Applicants::default(),
            is_assembling: false,
            observations: None,
            intent: None,
            vacant_since: None,
            backoff: LeadershipBackoff::default(),
            notices: LoggedMembershipNotices::default(),
            counts: AutopilotCounts::default(),
            last_action: None,
        }
    }

    /// Whether any member is known to have turned on a membership flag, such as `--learner-role`, or is joining.
    fn is_in_use(&self) -> bool {
        self.is_assembling || self.profiles.has_flags()
    }

    /// Whether the peers' profiles must be polled: any member has a membership flag, joins, or was unfit.
    pub fn needs_profiles(&self) -> bool {
        self.is_assembling || self.profiles.own.is_announced() || self.profiles.peers().any(Profile::is_announced)
    }

    /// Whether member `id` is known to be out of space.
    pub(crate) fn lacks_space(&self, id: u64) -> bool {
        (self.profiles.get(id)).is_some_and(|profile| profile.space.lacks.is_some())
    }

    /// The members that must not get the leadership while another can (safety rule 29).
    pub(crate) fn unfit_members(&self, state: &State) -> impl Iterator<Item = u64> {
        let ids = state.members().iter().map(|member| member.id);
        ids.filter(|id| self.profiles.is_unfit(*id, state.alarms()))
    }

    /// This member's profile, as reported to its peers.
    pub fn own_profile(&self) -> Profile {
        self.profiles.own
    }

    /// A peer's last profile, and when it arrived.
    pub(crate) fn last_profile(&self, id: u64) -> Option<&(Profile, Duration)> {
        self.profiles.last(id)
    }

    /// Whether `id` is known to be a read-only replica.
    pub(crate) fn is_read_only(&self, id: u64, members: &Members) -> bool {
        let role = members.get(id).map(|member| self.profiles.role(member));
        role == Some(MemberRole::ReadOnly)
    }

    /// Records the profile that a peer has just reported.
    pub(crate) fn on_profile(&mut self, profile: Profile, members: &Members, now: Duration) {
        notices::log_space(&profile, self.profiles.get(profile.id), members);
        self.profiles.insert(profile, members, now);
        // A member at the edge of its quota has space now and then. It must keep it for the stable time.
        if let Some(observations) = self.observations.as_mut().filter(|_| profile.is_unfit())
            && !is_injected!(IgnoresFitness)
        {
            observations.interrupt(profile.id);
        }
    }

    /// Records an authorized request to join.
    pub(crate) fn on_applicant(&mut self, applicant: Applicant, now: Duration) {
        if self.config.assembles {
            self.applicants.insert(applicant, now);
        }
    }

    /// Encodes the addition that [`Self::poll`] has just returned.
    pub(crate) fn encode_addition(&self, applicant: u64, id: u64, members: &Members) -> ConfChange {
        let applicant = self.applicants.get(applicant).expect("the plan names an applicant");
        let mut member = applicant.seat.voter(applicant.id);
        let learners = members.iter().filter(|member| member.is_learner).count();
        member.is_learner = learners < self.learners_max && !is_injected!(AdmitsAsVoter);
        conf_change::encode(MemberChange::Add(member), id, members, self.learners_max)
    }

    fn update_assembling(&mut self, members: &Members, may_act: bool, now: Duration) {
        self.applicants.retain(members, now);
        self.is_assembling = self.config.assembles
            && may_act
            && (self.applicants.iter().next().is_some() || members.iter().any(|member| member.is_learner));
    }

    /// Records a raft message from a peer.
    pub(crate) fn on_message(&mut self, message: &Message, now: Duration) {
        if let Some(observations) = &mut self.observations {
            observations.on_message(message, now);
        }
    }

    /// Records that the connection to peer `id` broke. The peer may restart with another profile.
    pub(crate) fn on_disconnect(&mut self, id: u64) {
        if let Some(observations) = &mut self.observations {
            observations.interrupt(id);
        }
    }

    /// Sets this member's space, and whether it would give up leadership if it got it.
    pub(crate) fn set_condition(&mut self, space: SpaceReport, declines_leadership: bool) {
        self.profiles.own.space = space;
        self.profiles.own.declines_leadership = declines_leadership;
    }

    /// Advances by one raft tick. The caller must carry out a returned membership change or leadership transfer
    /// immediately, as the leader. `may_act` is true on an established leader that is not shutting down.
    pub(crate) fn poll(
        &mut self,
        node: &Node,
        state: &State,
        may_act: bool,
        reads: &mut ReadIndexRounds,
        now: Duration,
    ) -> Option<AutopilotAction> {
        let members = state.members();
        let previous = self.intent.take();
        let has_vacancy = members.iter().any(|member| member.replaces.is_some());
        self.vacant_since = has_vacancy.then(|| self.vacant_since.unwrap_or(now));
        self.profiles.retain(members);
        self.update_assembling(members, may_act, now);
        if !self.is_in_use() {
            self.observations = None;
            return None;
        }
        self.backoff.update(node, members, now);
        self.notices.log_roles(members, &self.profiles);
        let Some(observations) = self.observe(node, members, may_act, now) else {
            self.notices.log_limitations(members, &self.profiles, None);
            return None;
        };
        let planner = MembershipChangePlanner {
            config: &self.config,
            members,
            alarms: state.alarms(),
            profiles: &self.profiles,
            observations: &observations,
            backoff: &self.backoff,
            applicants: &self.applicants,
            learners_max: self.learners_max,
            vacant_for: now.saturating_sub(self.vacant_since.unwrap_or(now)),
            now,
        };
        let (planned, obstacle) = planner.plan();
        self.notices.log_limitations(members, &self.profiles, obstacle);
        let is_busy = node.has_pending_conf_change() || node.transferee().is_some();
        let confirmed = planned.filter(|_| !is_busy).filter(|action| {
            let intent = previous.filter(|(intended, _)| intended == action);
            let (_, since) = *self.intent.insert(intent.unwrap_or((*action, now)));
            let led_until = reads.led_until(node, now);
            let is_confirmed = led_until >= since
                && now <= led_until + self.election_timeout
                && observations.have_responded(members, action.subject(), since, now);
            if !is_confirmed && !node.is_sole_voter() {
                reads.request_round();
            }
            is_confirmed || is_injected!(IgnoresQuorum)
        });
        if let Some(action) = confirmed {
            planner.assert_safe(action);
            planner.log(action);
            self.record(action);
        }
        self.observations = Some(observations);
        confirmed
    }

    /// Takes the leader's observations of its peers and brings them up to date. `None` unless `may_act`.
    fn observe(&mut self, node: &Node, members: &Members, may_act: bool, now: Duration) -> Option<Observations> {
        let current = self.observations.take().filter(|old| old.is_current(node, now));
        if !may_act {
            return None;
        }
        let mut observations = current.unwrap_or_else(|| Observations::new(node, self.election_timeout, now));
        let max_lag = (!is_injected!(IgnoresLag)).then_some(self.config.max_lag);
        observations.sample(node, members, max_lag, now);
        if !observations.has_quorum(members, now) && !is_injected!(IgnoresQuorum) {
            observations.restart_silence(now);
        }
        Some(observations)
    }

    fn record(&mut self, action: AutopilotAction) {
        (self.intent, self.last_action) = (None, Some(action));
        match action {
            AutopilotAction::PromoteLearner { .. } => self.counts.learner_promotions += 1,
            AutopilotAction::RemoveVoter { .. } => self.counts.voter_removals += 1,
            AutopilotAction::RemoveFormerSelf { .. } | AutopilotAction::AddApplicant { .. } => {}
            AutopilotAction::PromoteStandby { .. } => self.counts.standby_promotions += 1,
            AutopilotAction::TransferLeadership { to } => {
                self.counts.leader_transfers += 1;
                self.backoff.begin_transfer(to);
            }
        }
    }

    /// A copy of the members' profiles and the counts of automatic membership changes.
    pub(crate) fn status(&self, members: &Members) -> MembershipStatus {
        MembershipStatus {
            own: self.profiles.own,
            peers: self.profiles.peers().map(|profile| (profile.id, *profile)).collect(),
            removed: members.removed().collect(),
            learners_max: self.learners_max,
            actions: self.counts,
        }
    }

    /// The automatic membership change or leadership transfer that was started since the last call, for simulations.
    pub fn take_last_action(&mut self) -> Option<AutopilotAction> {
        self.last_action.take()
    }
}
