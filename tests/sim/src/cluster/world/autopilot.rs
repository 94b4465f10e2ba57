//! Simulates automatic membership changes (the autopilot): members exchange their roles and flags, an operator keeps
//! adding learners, faults are aimed at the autopilot, and its actions are checked. Without the membership flags these
//! functions return at once.

use crate::cluster::SimulatedCluster;
use crate::cluster::audit::LeaderAtMemberChange;
use crate::cluster::roles::LEARNERS_MAX;
use crate::model::Op;
use ringd_config::membership::LearnerRole;
use ringd_log_core::AutopilotAction;
use ringd_log_core::assembly::presence::{Applicant, Seat};
use ringd_log_core::mailbox::messages::{MemberChange, Request};
use ringd_state_machine::state::members::Member as MemberRecord;

const MEMBERS_MAX: usize = 8;
/// In runs with alarms, they are held for the first half of each such period.
const ALARM_PERIOD_US: u64 = 10_000_000;
/// Without faults, all automatic membership changes must finish within this time. It exceeds the longest backoff
/// between leadership transfers to a preferred member.
const SETTLE_TIMEOUT_US: u64 = 100_000_000;

impl SimulatedCluster {
    /// Lets members poll their peers' profiles. In a run with roles, sometimes repairs a slow disk, and adds a learner
    /// if the limits allow another.
    pub(in crate::cluster) fn serve_autopilots(&mut self) {
        let has_roles = self.plan.roles.is_some();
        let up: Vec<u64> = self.up().collect();
        for own in &up {
            if has_roles && !self.is_scripted && self.one_in(8) {
                let member = self.members.get_mut(own).expect("the member is up");
                member.disk.set_delay_us(10..200);
            }
            for peer in up.iter().filter(|peer| *peer != own) {
                let is_in_use = self.autopilot_of(*own).is_some_and(|(is_in_use, _)| is_in_use);
                let is_announced = self.autopilot_of(*peer).is_some_and(|(_, is_announced)| is_announced);
                if is_in_use || is_announced {
                    self.poll_profile(*own, *peer);
                }
            }
        }
        let Some((leader, members)) = self.membership().filter(|_| has_roles && self.has_random_faults()) else {
            return;
        };
        self.raise_alarms(leader, &members);
        let learners = members.iter().filter(|member| member.is_learner).count();
        if learners < LEARNERS_MAX && members.len() < MEMBERS_MAX {
            let id = 1 + self.members.keys().last().copied().unwrap_or_default();
            self.add_learner(leader, id);
        }
    }

    /// The applicant goes away once the voter is removed, so only a standby learner can replace that.
    pub(super) fn claim_seat(&mut self, voter: u64) -> Result<(), String> {
        let (leader, members) = self.membership().ok_or("there is no leader")?;
        let former = members
            .iter()
            .find(|member| member.id == voter)
            .ok_or("no such voter")?;
        let seat = Seat {
            name: former.name.clone(),
            peer_urls: former.peer_urls.clone(),
        };
        let applicant = Applicant {
            cluster_id: self.members[&leader].cluster_id,
            id: members.len() as u64 + 1,
            seat,
        };
        let voters = |world: &mut Self| {
            world
                .membership()
                .map(|(_, all)| all.iter().filter(|one| !one.is_learner).count())
        };
        let before = voters(self);
        self.run_until(self.now_us + 1_500_000, |_| Ok(()))?;
        let applicant = Some(Box::new(applicant));
        self.send_admin_request(leader, |token| Request::Assembly { token, applicant });
        self.wait("the voter is removed", |world| voters(world) < before)?;
        self.wait("the voter is replaced", |world| voters(world) == before)
    }

    /// Whether the operator now keeps alarms raised for some members. A third of the seeds have such periods.
    pub(in crate::cluster) fn holds_alarms(&self) -> bool {
        let has_alarms = (self.plan.roles.and_then(|roles| roles.seed)).is_some_and(|seed| seed % 3 == 1);
        has_alarms && self.now_us < self.nemesis.ends_us && self.now_us % ALARM_PERIOD_US < ALARM_PERIOD_US / 2
    }

    /// Raises an alarm for every other member. It is NOSPACE, the one that the model knows.
    fn raise_alarms(&mut self, leader: u64, members: &[MemberRecord]) {
        for id in members.iter().map(|member| member.id) {
            let is_chosen = self.holds_alarms() && (id + self.now_us / ALARM_PERIOD_US).is_multiple_of(2);
            let is_new = is_chosen && !self.ledger.model().alarms().contains(&id);
            if let Some(client) = self.clients.iter().position(|client| is_new && client.is_idle()) {
                self.send_op(client, leader, Op::Alarm { member: id });
            }
        }
    }

    /// For a running member: whether it polls its peers' profiles, and whether it asks them to poll its own.
    fn autopilot_of(&mut self, id: u64) -> Option<(bool, bool)> {
        let core = self.members.get_mut(&id)?.core.as_mut()?;
        Some((core.needs_profiles(), core.autopilot().own_profile().is_announced()))
    }

    /// Delivers the profile of `peer` to the member `own`. Returns false if the peer is unreachable.
    pub(in crate::cluster) fn poll_profile(&mut self, own: u64, peer: u64) -> bool {
        let now_us = self.now_us;
        let is_connected = self.network.connects(own, peer) && self.network.connects(peer, own);
        let source = self.members.get_mut(&peer);
        let source = source.filter(|member| is_connected && member.is_awake(now_us));
        let Some(core) = source.and_then(|member| member.core.as_mut()) else {
            return false;
        };
        let profile = core.autopilot().own_profile();
        self.audit.on_space_report(own, peer, profile.space.lacks.is_some());
        let is_short = self.members[&peer].refusals.is_volume_short();
        let member = self.members.get_mut(&own).expect("the member exists");
        if is_short {
            member.refusals.on_short_peer(peer);
        }
        member.requests.push(Request::PeerProfile { profile });
        member.wake(now_us);
        true
    }

    /// Sometimes injects a fault that is aimed at automatic membership changes. Returns whether it did.
    pub(in crate::cluster) fn disturb_autopilot(&mut self) -> bool {
        if self.plan.roles.is_none() || self.random.coin() {
            return false;
        }
        let Some((leader, members)) = self.membership() else {
            return false;
        };
        let (learners, voters): (Vec<_>, Vec<_>) = members.iter().partition(|member| member.is_learner);
        match self.random.below(5) {
            0 => {
                // Partition the leader and its learners from the other voters, so that it loses its quorum.
                let side = learners.iter().map(|learner| learner.id).chain([leader]);
                for own in side {
                    for voter in voters.iter().filter(|voter| voter.id != leader) {
                        self.network.separate(own, voter.id);
                    }
                }
                self.report.partitions += 1;
                self.nemesis.cut_until_us = self.now_us + 2_000_000 + self.random.below(3_000_000);
            }
            1 => {
                // The learners respond to heartbeats, but lag.
                for learner in learners {
                    if let Some(member) = self.members.get_mut(&learner.id) {
                        member.disk.set_delay_us(1_500_000..2_500_000);
                    }
                }
            }
            2 => {
                // The operator tries to promote a read-only replica.
                let is_replica = |id: &u64| self.plan.roles.is_some_and(|roles| roles.is_read_only(*id));
                let replica = learners.iter().map(|learner| learner.id).find(is_replica);
                if let Some(id) = replica.filter(|id| self.poll_profile(leader, *id)) {
                    self.request_change(leader, MemberChange::Promote(id));
                }
            }
            _ => {
                // A voter stays down long enough to be replaced, and then comes back.
                let id = voters[self.random.below(voters.len() as u64) as usize].id;
                if self.up().any(|up| up == id) {
                    self.crash(id);
                    let until_us = self.now_us + 2_000_000 + self.random.below(8_000_000);
                    self.nemesis.down.insert(id, until_us);
                }
            }
        }
        true
    }

    /// After a member's loop iteration, checks that no read-only replica has become a voter, and checks any automatic
    /// membership change or leadership transfer that the member made.
    pub(in crate::cluster) fn check_autopilot(&mut self, id: u64) -> Result<(), String> {
        let Some(roles) = self.plan.roles else { return Ok(()) };
        let member = self.members.get_mut(&id).expect("the member exists");
        let core = member.core.as_mut().expect("the member is up");
        let (action, is_leader, term) = (
            core.autopilot().take_last_action(),
            core.is_leader(),
            core.node().term(),
        );
        let actor = LeaderAtMemberChange {
            id,
            term,
            clock_us: member.clock.at(self.now_us),
            members: core.state().members(),
        };
        let is_named = |id: &u64| core.state().alarms().names(*id);
        let named = actor.members.iter().map(|member| member.id).filter(is_named);
        self.audit.on_alarms(id, named.collect());
        if is_leader {
            self.audit
                .on_leader_iteration(&actor, self.ledger.applied(), self.now_us);
        }
        if actor.members.voters().any(|voter| voter.id == id) && roles.is_read_only(id) {
            return Err(format!("the read-only replica {id} has become a voter"));
        }
        let Some(action) = action else { return Ok(()) };
        let checked = self.audit.check(action, &actor, &roles, self.now_us);
        checked.map_err(|violation| format!("member {id} started {action:?}, but {violation}"))?;
        match action {
            AutopilotAction::PromoteLearner { .. } => self.report.automatic_promotions += 1,
            AutopilotAction::RemoveVoter { voter, .. } => {
                self.report.automatic_removals += 1;
                self.removal_terms.insert(voter, term);
                if !self.is_scripted && self.random.coin() {
                    // Crash the leader between removing a voter and promoting the standby learner in its place.
                    self.nemesis.doomed = Some(id);
                }
            }
            AutopilotAction::PromoteStandby { voter, .. } => {
                self.report.standby_promotions += 1;
                self.report.inherited_replacements += u64::from(self.removal_terms.get(&voter) != Some(&term));
            }
            AutopilotAction::RemoveFormerSelf { .. } | AutopilotAction::AddApplicant { .. } => {}
            AutopilotAction::TransferLeadership { .. } => self.report.automatic_transfers += 1,
        }
        Ok(())
    }

    /// Waits until no automatic membership change or leadership transfer remains to be made.
    pub(in crate::cluster) fn await_autopilot(&mut self) -> Result<(), String> {
        let what = "the autopilot has finished";
        let waited = self.wait_within(SETTLE_TIMEOUT_US, what, |world| world.autopilot_work().is_none());
        waited.map_err(|reason| format!("{}: {reason}", self.autopilot_work().unwrap_or_default()))
    }

    fn autopilot_work(&mut self) -> Option<&'static str> {
        let roles = self.plan.roles?;
        let Some((leader, members)) = self.membership() else {
            return Some("there is no leader");
        };
        let own = roles.flags(leader);
        let alarms = self.ledger.model().alarms();
        let mut fit = members.iter().filter(|member| !alarms.contains(&member.id));
        fit.find_map(|member| {
            let flags = roles.flags(member.id);
            match flags.learner_role {
                _ if !member.is_learner => {
                    (flags.leader_priority > own.leader_priority).then_some("a voter has a higher priority")
                }
                None => own.promotes_learners.then_some("a learner is not promoted"),
                Some(LearnerRole::Standby) => member.replaces.map(|_| "a replacement is unfinished"),
                Some(LearnerRole::ReadOnly) => None,
            }
        })
    }
}
