//! The rules that select the next automatic membership change or leadership transfer. They are a pure function of the
//! leader's knowledge.
//!
//! Every replacement removes the unreachable voter first, and then fills the vacancy: with an applicant if one is on
//! its way, or else with a standby learner. Each step tolerates every further failure that the cluster tolerated before
//! it. In the other order, three voters with one down would become four that need all three live ones.

use super::applicants::Applicants;
use super::backoff::LeadershipBackoff;
use super::observations::Observations;
use super::profiles::Profiles;
use crate::assembly::presence::Applicant;
use crate::consensus::node::quorum;
use crate::mailbox::profile::{MemberRole, Profile};
use ringd_config::membership::{LearnerRole, MembershipConfig};
use ringd_injected_bugs::is_injected;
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
    /// Remove the silent member whose name or peer URL an applicant has. `standby` steps in if the applicant fails.
    RemoveFormerSelf {
        former: u64,
        applicant: u64,
        standby: Option<u64>,
    },
    /// Add an applicant: as a learner, unless the cluster has `--max-learners` of them.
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
const NO_STANDBY_IS_READY: &str =
    "postponing the replacement of an unreachable voter: no standby learner has caught up";
const STANDBY_IS_UNFIT: &str = "postponing the replacement of an unreachable voter: the standby learner has an \
    alarm, is out of space or is stopping";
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
    /// For how long this member has known of a removed voter that nobody has replaced.
    pub vacant_for: Duration,
    pub now: Duration,
}

impl MembershipChangePlanner<'_> {
    /// The most urgent membership change or leadership transfer that is possible, and the obstacle to a more urgent
    /// one.
    pub(super) fn plan(&self) -> (Option<AutopilotAction>, Option<AutopilotObstacle>) {
        let mut obstacle = None;
        let mut possible = |result: Result<Option<AutopilotAction>, AutopilotObstacle>| {
            result.unwrap_or_else(|found| {
                obstacle.get_or_insert(found);
                None
            })
        };
        let action = possible(self.standby_promotion())
            .or_else(|| possible(self.removal()))
            .or_else(|| possible(self.promotion()))
            .or_else(|| possible(self.admission()))
            .or_else(|| possible(self.transfer()));
        (action, obstacle)
    }

    /// `member` as a choice for promotion or leadership, if it is fit and has reported its profile since it caught
    /// up. An older report may come from before a restart with other flags.
    fn eligible_peer(&self, member: &Member) -> Option<CaughtUpPeer<'_>> {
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

    /// Why no standby learner can replace `voter`.
    fn lack_of_standby(&self, voter: u64) -> AutopilotObstacle {
        let unfit = self.find_unfit_learner(Some(LearnerRole::Standby));
        unfit.map_or((NO_STANDBY_IS_READY, voter), |standby| (STANDBY_IS_UNFIT, standby))
    }

    fn learners(&self, role: Option<LearnerRole>) -> impl Iterator<Item = CaughtUpPeer<'_>> {
        let ignores_roles = role.is_none() && is_injected!(IgnoresRole);
        let learners = self.members.iter().filter(|member| member.is_learner);
        let peers = learners.filter_map(|member| self.eligible_peer(member));
        peers.filter(move |peer| peer.profile.learner_role == role || ignores_roles)
    }

    fn stable_time(&self) -> Duration {
        if is_injected!(IgnoresStability) {
            return Duration::ZERO;
        }
        self.config.stable_time
    }

    fn is_stable(&self, peer: &CaughtUpPeer<'_>) -> bool {
        self.now.saturating_sub(peer.caught_up_since) >= self.stable_time()
    }

    /// The standby learners, whether or not they have caught up.
    fn standbys(&self) -> impl Iterator<Item = &Profile> {
        let standbys = (self.members.iter()).filter(|member| self.profiles.role(member) == MemberRole::Standby);
        standbys.filter_map(|member| self.profiles.get(member.id))
    }

    fn vacancy(&self) -> Option<u64> {
        self.members.iter().find_map(|member| member.replaces)
    }

    /// Fills a vacancy with any standby learner, since the chosen one may have failed. It need not stay caught up for
    /// the stable time, because the cluster is short of a voter meanwhile.
    fn standby_promotion(&self) -> Result<Option<AutopilotAction>, AutopilotObstacle> {
        let Some(voter) = self.vacancy() else { return Ok(None) };
        let standby = (self.learners(Some(LearnerRole::Standby))).min_by_key(|standby| standby.caught_up_since);
        let standby = standby.ok_or_else(|| self.lack_of_standby(voter))?.profile;
        let has_successor =
            self.config.assembles && (self.has_joining_learner() || matches!(self.admission(), Ok(Some(_))));
        if has_successor && self.vacant_for < Duration::from_millis(standby.standby_delay_ms) {
            return Ok(None);
        }
        let standby = standby.id;
        self.unless_quorum_suffers(AutopilotAction::PromoteStandby { standby, voter })
    }

    /// The removal of a silent member, for an applicant that claims its seat or for a standby learner. The removal does
    /// not wait for a joining learner, because that learner's promotion may be waiting for the removal.
    fn removal(&self) -> Result<Option<AutopilotAction>, AutopilotObstacle> {
        let mut waiting = Ok(None);
        let claims =
            (self.applicants.iter()).filter_map(|applicant| Some((applicant.id, self.former_self(applicant)?)));
        for (applicant, former) in claims {
            if self.observations.is_absent(former, self.now) || is_injected!(ReplacesLiveMember) {
                let is_voter = self.members.voters().any(|voter| voter.id == former) && !is_injected!(ForgetsVacancy);
                let standby = self.standbys().next().map(|standby| standby.id);
                let standby = standby.filter(|_| is_voter && self.has_only_ringd_voters());
                return Ok(Some(AutopilotAction::RemoveFormerSelf {
                    former,
                    applicant,
                    standby,
                }));
            } else if self.observations.is_responsive(former, self.now) {
                waiting = Err((FORMER_SELF_RESPONDS, former));
            }
        }
        let silences = self.members.voters().map(|voter| (self.silent_for(voter.id), voter.id));
        let (silence, voter) = silences.max().unwrap_or_default();
        let is_due = |standby: &Profile| {
            silence >= Duration::from_millis(standby.standby_delay_ms) || is_injected!(IgnoresDelay)
        };
        let is_lost = !self.observations.is_responsive(voter, self.now) && self.standbys().any(is_due);
        if !is_lost || self.vacancy().is_some() || !self.has_only_ringd_voters() {
            return waiting;
        }
        let mut ready = self.learners(Some(LearnerRole::Standby));
        let standby = ready.find(|standby| self.is_stable(standby) && is_due(standby.profile));
        let standby = standby.ok_or_else(|| self.lack_of_standby(voter))?.profile.id;
        if is_injected!(IgnoresOrder) {
            return Ok(Some(AutopilotAction::PromoteStandby { standby, voter }));
        }
        Ok(Some(AutopilotAction::RemoveVoter { voter, standby }))
    }

    fn former_self(&self, applicant: &Applicant) -> Option<u64> {
        let is_mistaken = |id| is_injected!(ReplacesStoppedMember) && self.observations.is_absent(id, self.now);
        let mut members = self.members.iter();
        let former = members.find(|member| applicant.seat.is_held_by(member) || is_mistaken(member.id));
        former.map(|member| member.id)
    }

    fn has_joining_learner(&self) -> bool {
        self.members.iter().any(|member| {
            member.is_learner
                && self.profiles.get(member.id).is_none_or(|profile| profile.assembles)
                && !self.observations.is_absent(member.id, self.now)
                && !self.is_unfit(member.id)
        })
    }

    /// The addition of the first applicant whose seat is free, unless another is still on its way to a vote.
    fn admission(&self) -> Result<Option<AutopilotAction>, AutopilotObstacle> {
        let Some(applicant) = (self.applicants.iter()).find(|applicant| self.former_self(applicant).is_none()) else {
            return Ok(None);
        };
        let learners = || self.members.iter().filter(|member| member.is_learner);
        if self.has_joining_learner() && !is_injected!(AdmitsConcurrently) {
            return Ok(None);
        }
        // A voter that does not raise the quorum costs no fault tolerance while it catches up. A learner beyond the
        // limit is no alternative: etcd would reject that entry whenever it replays the log.
        let voters = self.members.voters().count();
        let may_vote = quorum(voters + 1) == quorum(voters) && !self.config.adds_learners;
        let is_blocked = learners().count() >= self.learners_max && !may_vote;
        if let Some(learner) = learners().next().filter(|_| is_blocked) {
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
        if quorum(count + 1) == quorum(count) || self.members.voters().all(is_responsive) {
            Ok(Some(promotion))
        } else {
            Err((VOTER_IS_DOWN, promotion.subject()))
        }
    }

    /// The leadership transfer to a higher-priority voter, if one is due. Waits for the best voter rather than
    /// passing leadership through a worse one that is eligible earlier.
    fn transfer(&self) -> Result<Option<AutopilotAction>, AutopilotObstacle> {
        let is_better = |profile: &Profile| profile.leader_priority > self.config.leader_priority;
        let peers = self.members.voters().filter_map(|voter| self.eligible_peer(voter));
        let better = peers.filter(|peer| is_better(peer.profile));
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

    /// Checks an action that is about to be carried out against the safety rules.
    pub(super) fn assert_safe(&self, action: AutopilotAction) {
        use AutopilotAction::{AddApplicant, RemoveFormerSelf, RemoveVoter};
        if matches!(action, AddApplicant { .. } | RemoveFormerSelf { .. }) {
            return;
        }
        let subject = action.subject();
        let role = self.members.get(subject).map(|member| self.profiles.role(member));
        assert!(
            self.observations.caught_up_since(subject).is_some(),
            "safety rule 27: {action:?} relies on a member that has not caught up"
        );
        assert!(
            role != Some(MemberRole::ReadOnly) || is_injected!(IgnoresRole),
            "safety rule 27: {action:?} relies on a read-only replica"
        );
        assert!(
            !matches!(action, RemoveVoter { .. }) || self.vacancy().is_none(),
            "safety rule 28: {action:?} begins before the previous replacement has ended"
        );
        assert!(
            !self.is_unfit(subject),
            "safety rule 29: {action:?} relies on an unfit member"
        );
    }

    /// Logs an automatic membership change or leadership transfer that is about to be made, with its reason.
    pub(super) fn log(&self, action: AutopilotAction) {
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
                "adding member automatically: it has asked to join"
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
