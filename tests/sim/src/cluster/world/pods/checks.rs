//! Checks the decisions of `--initial-cluster-state=auto` against what only the simulation knows.

use super::{PresenceSample, Process, seat};
use crate::cluster::SimulatedCluster;
use ringd_log_core::AutopilotAction;
use ringd_log_core::assembly::obstacle::Obstacle;
use ringd_log_core::assembly::plan::MemberStep;
use ringd_log_core::assembly::presence::{MemberReport, Presence};
use ringd_log_core::assembly::volume::SetAside;
use ringd_state_machine::state::members::Member as MemberRecord;

/// Without faults, the pods must have assembled within this time.
pub(super) const ASSEMBLY_TIMEOUT_US: u64 = 60_000_000;
/// No learner is promoted or given up sooner than this after its addition.
const JOIN_MIN_US: u64 = 1_000_000;

/// Whether the voters among `members` lack a quorum without those that are missing.
pub(super) fn lacks_quorum(members: &[MemberRecord], is_missing: impl Fn(u64) -> bool) -> bool {
    let voters = || members.iter().filter(|member| !member.is_learner);
    let missing = voters().filter(|voter| is_missing(voter.id)).count();
    missing > 0 && 2 * missing >= voters().count()
}

impl SimulatedCluster {
    pub(super) fn reports(&self) -> impl Iterator<Item = MemberReport> {
        (self.members.values()).filter_map(|member| Some(member.core.as_ref()?.member_report()))
    }

    /// The membership according to the running member that has applied the most.
    pub(super) fn newest_members(&self) -> Vec<MemberRecord> {
        let newest = self.reports().max_by_key(|report| report.applied_index);
        newest.map(|report| report.members).unwrap_or_default()
    }

    pub(super) fn check_bootstrap(&self) -> Result<(), String> {
        if self.ledger.applied() > self.set.bootstrapped_at || self.reports().any(|report| report.has_data) {
            return Err("a second cluster is bootstrapped".to_string());
        }
        Ok(())
    }

    pub(super) fn check_identity(&self, id: u64) -> Result<(), String> {
        if self.set.lost.contains(&id) {
            return Err(format!(
                "an empty member takes the ID {id}, whose promises it has forgotten"
            ));
        }
        Ok(())
    }

    pub(super) fn check_member_step(
        &mut self,
        step: &MemberStep,
        own: &MemberReport,
        sample: &PresenceSample,
    ) -> Result<(), String> {
        let is_silent = |member: &MemberRecord| {
            let mut responses = sample.iter();
            responses.any(|(seat, response)| response.is_none() && seat.is_held_by(member))
        };
        let is_outdated = own.applied_index < self.ledger.applied();
        let misses_voter = !is_outdated && own.members.iter().any(|member| !member.is_learner && is_silent(member));
        match step {
            MemberStep::Leave(SetAside::Unstarted) if own.last_index > 0 => {
                Err(format!("member {} gives up its data without being removed", own.id))
            }
            MemberStep::OfferRecovery(lost) | MemberStep::Unready(Obstacle::MajorityLost(lost)) => {
                self.check_reported_loss(sample)?;
                match &lost.survivor {
                    Some(survivor) if misses_voter => Err(format!("{survivor} may recover while a voter is silent")),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_reported_loss(&mut self, sample: &PresenceSample) -> Result<(), String> {
        let is_true = sample.iter().any(|(_, response)| match response {
            Some(Presence::Member(report)) => lacks_quorum(&report.members, |id| self.members[&id].is_gone),
            _ => false,
        });
        if !is_true {
            return Err("a lost majority is reported, but a quorum has its volumes".to_string());
        }
        self.set.reported_loss_us = Some(self.now_us);
        Ok(())
    }

    /// Checks a member after its loop iteration.
    pub(in crate::cluster) fn check_pod(&mut self, id: u64) -> Result<(), String> {
        let Some(number) = self.set.number_of(id) else {
            return Ok(());
        };
        let member = self.members.get_mut(&id).expect("the member exists");
        let clock_us = member.clock.at(self.now_us);
        let core = member.core.as_mut().expect("the member is up");
        let action = core.autopilot().take_last_action();
        let (state, set) = (core.state(), &mut self.set);
        if set.has_root_password && core.is_ready() && state.accounts().permissions().is_none() {
            return Err(format!("member {id} serves without authentication"));
        }
        let is_joining = |learner: &&MemberRecord| {
            let is_recent = |(leader, at_us): &(u64, u64)| *leader == id && clock_us < at_us + JOIN_MIN_US;
            learner.is_learner && set.additions.get(&learner.id).is_some_and(is_recent)
        };
        let joining = state.members().iter().find(is_joining).map(|learner| learner.id);
        match action {
            Some(AutopilotAction::AddApplicant { applicant }) => {
                if let Some(other) = joining.filter(|other| !state.alarms().names(*other)) {
                    return Err(format!("members {applicant} and {other} join at the same time"));
                }
                let voters = state.members().voters().count();
                if voters % 2 == 0 && state.members().iter().count() - voters >= 2 {
                    // Learners fill `--max-learners`, and this voter does not raise the quorum.
                    set.enfranchised.insert(applicant);
                }
                self.report.joined += 1;
                set.additions.insert(applicant, (id, clock_us));
            }
            Some(AutopilotAction::RemoveFormerSelf { former, .. }) => {
                if set.number_of(former).is_some() && !set.lost.contains(&former) {
                    return Err(format!("member {former} is removed although it has its volume"));
                }
                self.report.automatic_removals += 1;
            }
            Some(AutopilotAction::PromoteLearner { learner }) => {
                self.report.automatic_promotions += 1;
                set.enfranchised.insert(learner);
            }
            _ => {}
        }
        if let Some(voter) = state
            .members()
            .voters()
            .find(|voter| !set.enfranchised.contains(&voter.id))
        {
            return Err(format!("member {} votes without having been a learner", voter.id));
        }
        let is_served = core.is_ready() && core.raft_status().leader() != 0;
        self.pod(number).known_peers.stays_out |= is_served;
        Ok(())
    }

    /// Whether exactly the listed pods are the voters, have the current list, and serve.
    pub(super) fn is_assembled(&self) -> bool {
        let size = self.set.size;
        let serves = |number: u64| {
            let pod = &self.set.pods[&number];
            self.members[&pod.member].core.as_ref().is_some_and(|core| {
                let members = core.state().members();
                let is_seated = |voter: &&MemberRecord| self.members[&voter.id].core.is_some();
                pod.listed == size
                    && core.is_ready()
                    && core.raft_status().leader() != 0
                    && members.get(pod.member).is_some()
                    && [members.iter().count(), members.voters().filter(is_seated).count()] == [size as usize; 2]
            })
        };
        size == self.set.target && (1..=size).all(serves)
    }

    /// Whether no quorum's data has survived, and that was reported after `since_us` if a sample can show it.
    pub(super) fn has_lost_majority(&self, since_us: u64) -> bool {
        if !self.nemesis.down.is_empty()
            || self.members.values().any(|member| {
                member
                    .core
                    .as_ref()
                    .is_some_and(|core| core.raft_status().leader() == member.id)
            })
        {
            return false;
        }
        let (members, set) = (self.newest_members(), &self.set);
        let is_listed = |member: &MemberRecord| (1..=set.size).any(|number| seat(number).is_held_by(member));
        let is_shown = |id| set.lost.contains(&id) && members.iter().any(|member| member.id == id && is_listed(member));
        if lacks_quorum(&members, is_shown) {
            return set.reported_loss_us > Some(since_us);
        }
        lacks_quorum(&members, |id| set.lost.contains(&id) || set.dismissed.contains(&id))
    }

    /// Waits for the pods after the faults have stopped. Returns whether clients can use their cluster.
    pub(in crate::cluster) fn await_assembly(&mut self) -> Result<bool, String> {
        if !self.set.is_used() {
            return Ok(true);
        }
        self.set.mislisted = None;
        self.is_load_running = !self.set.has_root_password;
        // The changes that the operator has requested take effect or time out first.
        self.run_until(self.now_us + if self.is_scripted { 0 } else { 8_000_000 }, |_| Ok(()))?;
        let since_us = self.now_us;
        let is_over = |world: &mut SimulatedCluster| world.is_assembled() || world.has_lost_majority(since_us);
        let waited = self.wait_within(ASSEMBLY_TIMEOUT_US, "the pods have assembled", is_over);
        waited.map_err(|reason| format!("{reason}; {}", self.describe_pods()))?;
        self.report.lost_majorities += u64::from(!self.is_assembled());
        Ok(self.is_assembled() && self.is_load_running)
    }

    fn describe_pods(&self) -> String {
        let pods = self.set.pods.values().map(|pod| match &pod.process {
            Process::Joining(own) => format!("joining member {}, old data {}", own.id, own.has_old_data),
            process => format!("{process:?} {}", pod.member),
        });
        let members = self.newest_members().into_iter();
        let members = Vec::from_iter(members.map(|member| (member.id, member.name, member.is_learner)));
        let (pods, size, target, lost) = (Vec::from_iter(pods), self.set.size, self.set.target, &self.set.lost);
        format!("pods {pods:?}, size {size}, target {target}, lost {lost:?}, members {members:?}")
    }
}
