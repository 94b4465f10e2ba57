//! The rules that select the next automatic membership change or leadership transfer. They are a pure function of the
//! leader's knowledge.
//!
//! A replacement removes the unreachable voter first and promotes the standby second. Each step then tolerates every
//! further failure that the cluster tolerated before it. In the other order, three voters with one down would become
//! four that need all three live ones, so that losing the standby would lose the quorum.

use super::applicants::Applicants;
use super::backoff::LeadershipBackoff;
use super::observations::Observations;
use super::profiles::Profiles;
use crate::assembly::presence::Applicant;
use crate::consensus::node::quorum;
use crate::log_core::mailbox::profile::Profile;
use ringd_base::injected_bug::is_injected;
use ringd_config::membership::{LearnerRole, MembershipConfig};
use ringd_state_machine::state::alarm::Alarms;
use ringd_state_machine::state::members::{Member, Members};
use std::time::Duration;

/// A membership change or leadership transfer that the leader makes automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are member IDs")]
pub enum AutopilotAction {
    /// Promote a learner that has no `--learner-role`.
    PromoteLearner { learner: u64 },
    /// The first step of replacing an unreachable voter: remove it, and mark a standby learner as its replacement.
    RemoveVoter { voter: u64, standby: u64 },
    /// The second step of replacing a voter: promote a standby learner in place of the removed voter.
    PromoteStandby { standby: u64, voter: u64 },
    /// Remove the silent member whose name or peer URL an applicant has.
    RemoveFormerSelf { former: u64, applicant: u64 },
    /// Add an applicant as a learner.
    AddApplicant { applicant: u64 },
    /// Transfer leadership to a voter with a higher priority.
    TransferLeadership { to: u64 },
}

impl AutopilotAction {
    /// The member that the membership change or leadership transfer relies on: the learner to promote, the
    /// applicant or the transferee.
    pub fn subject(self) -> u64 {
        match self {
            AutopilotAction::PromoteLearner { learner } => learner,
            AutopilotAction::RemoveVoter { standby, .. } | AutopilotAction::PromoteStandby { standby, .. } => standby,
            AutopilotAction::RemoveFormerSelf { applicant, .. } | AutopilotAction::AddApplicant { applicant } => {
                applicant
            }
            AutopilotAction::TransferLeadership { to } => to,
        }
    }
}

/// Why an automatic membership change that is due cannot be made: a log message, and the member that it is about.
pub(super) type AutopilotObstacle = (&'static str, u64);

const VOTER_IS_DOWN: &str = "postponing promotion: it would raise the quorum while a voter is unreachable";
const NO_STANDBY_IS_READY: &str = "postponing the replacement of an unreachable voter: no standby has caught up";
const STANDBY_IS_UNFIT: &str =
    "postponing the replacement of an unreachable voter: the standby has an alarm, is out of space or is stopping";
const LEARNER_IS_UNFIT: &str = "postponing promotion: the learner has an alarm, is out of space or is stopping";
const FORMER_SELF_RESPONDS: &str = "postponing a join: a member with the same name or peer URL still responds";
const TOO_MANY_LEARNERS: &str = "postponing a join: the cluster has --max-learners learners; raise that, or remove one";
const VOTER_IS_UNFIT: &str =
    "passing over a voter with a higher --leader-priority: it has an alarm, is out of space or is stopping";

/// A peer that is caught up with the log, and has reported its profile since it caught up.
#[derive(Clone, Copy)]
struct CaughtUpPeer<'a> {
    profile: &'a Profile,
    caught_up_since: Duration,
}

/// The inputs from which the leader selects the next automatic membership change or leadership transfer.
pub(super) struct MembershipChangePlanner<'a> {
    pub config: &'a MembershipConfig,
    pub members: &'a Members,
    pub alarms: &'a Alarms,
    pub profiles: &'a Profiles,
    pub observations: &'a Observations,
    pub backoff: &'a LeadershipBackoff,
    pub applicants: &'a Applicants,
    pub learners_max: usize,
    pub now: Duration,
}

impl MembershipChangePlanner<'_> {
    /// The most urgent membership change or leadership transfer that is possible, and the obstacle to a more urgent
    /// one.
    pub fn plan(&self) -> (Option<AutopilotAction>, Option<AutopilotObstacle>) {
        let mut obstacle = None;
        let mut possible = |result: Result<Option<AutopilotAction>, AutopilotObstacle>| {
            result.unwrap_or_else(|found| {
                obstacle.get_or_insert(found);
                None
            })
        };
        let action = possible(self.replacement())
            .or_else(|| possible(self.succession()))
            .or_else(|| possible(self.promotion()))
            .or_else(|| possible(self.admission()))
            .or_else(|| possible(self.transfer()));
        (action, obstacle)
    }

    /// `member` as a candidate for promotion or leadership, if it is fit and has reported its profile since it caught
    /// up. An older report may come from before a restart with other flags.
    fn candidate(&self, member: &Member) -> Option<CaughtUpPeer<'_>> {
        if self.is_unfit(member.id) {
            return None;
        }
        let caught_up_since = self.observations.caught_up_since(member.id)?;
        let profile = self.profiles.reported_since(member.id, caught_up_since)?;
        Some(CaughtUpPeer {
            profile,
            caught_up_since,
        })
    }

    fn is_unfit(&self, id: u64) -> bool {
        self.profiles.is_unfit(id, self.alarms) && !is_injected!(IgnoresFitness)
    }

    /// The first unfit member for which `is_wanted` holds, to name it in an obstacle.
    fn find_unfit(&self, is_wanted: impl Fn(&Member, &Profile) -> bool) -> Option<u64> {
        let mut unfit = self.members.iter().filter(|member| self.is_unfit(member.id));
        let found =
            unfit.find(|member| (self.profiles.get(member.id)).is_some_and(|profile| is_wanted(member, profile)));
        found.map(|member| member.id)
    }

    fn find_unfit_learner(&self, role: Option<LearnerRole>) -> Option<u64> {
        self.find_unfit(|member, profile| member.is_learner && profile.learner_role == role)
    }

    /// Why no standby can replace `voter`.
    fn lack_of_standby(&self, voter: u64) -> AutopilotObstacle {
        let unfit = self.find_unfit_learner(Some(LearnerRole::Standby));
        unfit.map_or((NO_STANDBY_IS_READY, voter), |standby| (STANDBY_IS_UNFIT, standby))
    }

    fn learners(&self, role: Option<LearnerRole>) -> impl Iterator<Item = CaughtUpPeer<'_>> {
        let ignores_roles = role.is_none() && is_injected!(IgnoresRole);
        let learners = self.members.iter().filter(|member| member.is_learner);
        let candidates = learners.filter_map(|member| self.candidate(member));
        candidates.filter(move |candidate| candidate.profile.learner_role == role || ignores_roles)
    }

    fn stable_time(&self) -> Duration {
        if is_injected!(IgnoresStability) {
            return Duration::ZERO;
        }
        self.config.stable_time
    }

    fn is_stable(&self, candidate: &CaughtUpPeer<'_>) -> bool {
        self.now.saturating_sub(candidate.caught_up_since) >= self.stable_time()
    }

    /// The next step in replacing an unreachable voter by a standby.
    fn replacement(&self) -> Result<Option<AutopilotAction>, AutopilotObstacle> {
        let standbys = || self.learners(Some(LearnerRole::Standby));
        if let Some(voter) = self.members.iter().find_map(|member| member.replaces) {
            // Any standby learner may replace the removed voter, since the chosen one may have failed. A new leader
            // does not wait for it to stay caught up again, because the cluster is short of a voter meanwhile.
            let Some(standby) = standbys().min_by_key(|standby| standby.caught_up_since) else {
                return Err(self.lack_of_standby(voter));
            };
            let standby = standby.profile.id;
            return self.unless_quorum_suffers(AutopilotAction::PromoteStandby { standby, voter });
        }
        let silences = self.members.voters().map(|voter| (self.silent_for(voter.id), voter.id));
        let Some((silence, voter)) = silences.max().filter(|_| self.has_only_ringd_voters()) else {
            return Ok(None);
        };
        let is_due = |standby: &Profile| {
            silence >= Duration::from_millis(standby.standby_delay_ms) || is_injected!(IgnoresDelay)
        };
        if self.observations.is_responsive(voter, self.now) {
            return Ok(None);
        }
        match standbys().find(|standby| self.is_stable(standby) && is_due(standby.profile)) {
            Some(standby) => {
                let standby = standby.profile.id;
                if is_injected!(IgnoresOrder) {
                    return Ok(Some(AutopilotAction::PromoteStandby { standby, voter }));
                }
                Ok(Some(AutopilotAction::RemoveVoter { voter, standby }))
            }
            None => {
                let learners = self.members.iter().filter(|member| member.is_learner);
                let mut profiles = learners.filter_map(|member| self.profiles.get(member.id));
                match profiles.any(|profile| profile.learner_role == Some(LearnerRole::Standby) && is_due(profile)) {
                    true => Err(self.lack_of_standby(voter)),
                    false => Ok(None),
                }
            }
        }
    }

    fn former_self(&self, applicant: &Applicant) -> Option<u64> {
        let is_mistaken = |id| is_injected!(ReplacesStoppedMember) && self.observations.is_absent(id, self.now);
        let mut members = self.members.iter();
        let former = members.find(|member| applicant.seat.is_held_by(member) || is_mistaken(member.id));
        former.map(|member| member.id)
    }

    /// The removal of an applicant's former self. It waits for no learner, whose promotion may be waiting for it.
    fn succession(&self) -> Result<Option<AutopilotAction>, AutopilotObstacle> {
        let mut waiting = Ok(None);
        for applicant in self.applicants.iter() {
            let Some(former) = self.former_self(applicant) else {
                continue;
            };
            if self.observations.is_absent(former, self.now) || is_injected!(ReplacesLiveMember) {
                let applicant = applicant.id;
                return Ok(Some(AutopilotAction::RemoveFormerSelf { former, applicant }));
            }
            if self.observations.is_responsive(former, self.now) {
                waiting = Err((FORMER_SELF_RESPONDS, former));
            }
        }
        waiting
    }

    /// The addition of the first applicant whose seat is free, unless another is still on its way to a vote.
    fn admission(&self) -> Result<Option<AutopilotAction>, AutopilotObstacle> {
        let Some(applicant) = (self.applicants.iter()).find(|applicant| self.former_self(applicant).is_none()) else {
            return Ok(None);
        };
        let learners = || self.members.iter().filter(|member| member.is_learner);
        let is_joining = |learner: &Member| {
            self.profiles.get(learner.id).is_none_or(|profile| profile.assembles)
                && !self.observations.is_absent(learner.id, self.now)
                && !self.is_unfit(learner.id)
        };
        if learners().any(is_joining) && !is_injected!(AdmitsConcurrently) {
            return Ok(None);
        }
        if let Some(learner) = learners().next().filter(|_| learners().count() >= self.learners_max) {
            return Err((TOO_MANY_LEARNERS, learner.id));
        }
        Ok(Some(AutopilotAction::AddApplicant {
            applicant: applicant.id,
        }))
    }

    fn promotion(&self) -> Result<Option<AutopilotAction>, AutopilotObstacle> {
        if !self.config.promotes_learners && !self.config.assembles {
            return Ok(None);
        }
        let is_wanted = |profile: &Profile| self.config.promotes_learners || profile.assembles;
        match self
            .learners(None)
            .find(|learner| is_wanted(learner.profile) && self.is_stable(learner))
        {
            Some(learner) => self.unless_quorum_suffers(AutopilotAction::PromoteLearner {
                learner: learner.profile.id,
            }),
            None => (self.find_unfit_learner(None)).map_or(Ok(None), |learner| Err((LEARNER_IS_UNFIT, learner))),
        }
    }

    /// Allows a promotion unless it raises the quorum while a voter is down.
    fn unless_quorum_suffers(&self, promotion: AutopilotAction) -> Result<Option<AutopilotAction>, AutopilotObstacle> {
        let count = self.members.voters().count();
        let is_responsive = |voter: &Member| self.observations.is_responsive(voter.id, self.now);
        match quorum(count + 1) == quorum(count) || self.members.voters().all(is_responsive) {
            true => Ok(Some(promotion)),
            false => Err((VOTER_IS_DOWN, promotion.subject())),
        }
    }

    /// The leadership transfer to a higher-priority voter, if one is due. Waits for the best candidate rather than
    /// passing leadership through a worse one that is eligible earlier.
    fn transfer(&self) -> Result<Option<AutopilotAction>, AutopilotObstacle> {
        let is_better = |profile: &Profile| profile.leader_priority > self.config.leader_priority;
        let candidates = self.members.voters().filter_map(|voter| self.candidate(voter));
        let better = candidates.filter(|candidate| is_better(candidate.profile));
        let ranked = better.map(
            |CaughtUpPeer {
                 profile,
                 caught_up_since,
             }| {
                let eligible_at = self
                    .backoff
                    .eligible_at(profile.id, caught_up_since, self.stable_time());
                (profile.leader_priority, self.now >= eligible_at, profile.id)
            },
        );
        let Some((_, is_eligible, to)) = ranked.max() else {
            let unfit = self.find_unfit(|member, profile| !member.is_learner && is_better(profile));
            return unfit.map_or(Ok(None), |voter| Err((VOTER_IS_UNFIT, voter)));
        };
        Ok((is_eligible && self.has_only_ringd_voters()).then_some(AutopilotAction::TransferLeadership { to }))
    }

    /// Whether no voter runs etcd. An etcd leader would neither finish replacing a voter nor hand leadership back.
    fn has_only_ringd_voters(&self) -> bool {
        self.profiles.etcd_voter(self.members).is_none()
    }

    fn silent_for(&self, id: u64) -> Duration {
        self.observations.silent_for(id, self.now)
    }

    /// Logs an automatic membership change or leadership transfer that is about to be made, with its reason.
    pub fn log(&self, action: AutopilotAction) {
        let subject = action.subject();
        let member = format!("{subject:x}");
        let name = self.members.get(subject).map_or("", |member| &member.name);
        let since = self.observations.caught_up_since(subject).unwrap_or(self.now);
        let caught_up_for = format!("{:.1?}", self.now.saturating_sub(since));
        match action {
            AutopilotAction::PromoteLearner { .. } => tracing::info!(
                member,
                name,
                "caught-up-for" = caught_up_for,
                "promoting learner automatically: it has stayed caught up"
            ),
            AutopilotAction::RemoveVoter { voter, .. } => tracing::warn!(
                member = format!("{voter:x}"),
                name = self.members.get(voter).map_or("", |voter| &voter.name),
                "unreachable-for" = format!("{:.1?}", self.silent_for(voter)),
                standby = member,
                "removing voter automatically: it is unreachable, and a standby learner (--learner-role=standby) \
                 has caught up to replace it"
            ),
            AutopilotAction::PromoteStandby { voter, .. } => tracing::warn!(
                member,
                name,
                replaces = format!("{voter:x}"),
                "promoting standby learner (--learner-role=standby) automatically: it replaces a removed voter"
            ),
            AutopilotAction::RemoveFormerSelf { former, .. } => tracing::warn!(
                member = format!("{former:x}"),
                name = self.members.get(former).map_or("", |former| &former.name),
                successor = member,
                "removing member automatically: it is unreachable, and a member without data has its name or peer URL"
            ),
            AutopilotAction::AddApplicant { applicant } => tracing::info!(
                member,
                name = self
                    .applicants
                    .get(applicant)
                    .map_or("", |applicant| &applicant.seat.name),
                "adding learner automatically: it has asked to join"
            ),
            AutopilotAction::TransferLeadership { to } => tracing::info!(
                to = member,
                name,
                priority = self.profiles.get(to).map_or(0, |profile| profile.leader_priority),
                "local-priority" = self.config.leader_priority,
                "caught-up-for" = caught_up_for,
                "transferring leadership: a voter with a higher --leader-priority has stayed caught up"
            ),
        }
    }
}
