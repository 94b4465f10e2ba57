//! What happens to the pods from outside: Helm resizes and rolls the set, and volumes are lost.

use super::checks::{ASSEMBLY_TIMEOUT_US, lacks_quorum};
use super::{PODS_MAX, Process, seat};
use crate::cluster::SimulatedCluster;
use crate::member::data_directory;
use ringd_disk::disk::Operation;
use ringd_disk::faulty::FaultyDisk;
use ringd_log_core::assembly::presence::Applicant;
use ringd_log_core::assembly::volume::{RECOVERY_OFFERED, RECOVERY_REQUESTED};
use ringd_log_core::mailbox::messages::MemberChange;
use ringd_state_machine::state::members::Member as MemberRecord;

const OPERATOR_INTERVAL_US: u64 = 500_000;
const FAULT_INTERVAL_MAX_US: u64 = 10_000_000;

/// A step of a script with pods, which begins with empty volumes. A single number is that of a pod.
#[derive(Clone, Copy, Debug)]
pub enum PodStep {
    /// Runs until the listed pods are the voters.
    Assemble,
    /// Runs until some writes are acknowledged, and all members have them.
    Fill,
    /// Changes the length of the list.
    Resize(u64),
    /// Gives a pod a list of this length at its next startup.
    Mislist(u64, u64),
    /// Restarts a pod with an empty volume.
    Lose(u64),
    /// Cuts a pod's power until the script ends.
    Halt(u64),
    /// Lets a second process ask for the seat of a pod.
    Duplicate(u64),
    /// Waits for the report of a lost majority, and runs `ringctl recover`.
    Recover(u64),
}

impl SimulatedCluster {
    pub(in crate::cluster) fn take_pod_step(&mut self, step: PodStep) -> Result<(), String> {
        match step {
            PodStep::Assemble => {
                self.wait_within(ASSEMBLY_TIMEOUT_US, "the pods have assembled", |world| {
                    world.is_assembled()
                })?;
            }
            PodStep::Fill => {
                self.is_load_running = true;
                let total = self.report.acknowledged + 5;
                self.wait("writes succeed", |world| world.report.acknowledged >= total)?;
                self.is_load_running = false;
                self.wait("no request is pending", SimulatedCluster::is_quiescent)?;
            }
            PodStep::Resize(size) => self.resize(size),
            PodStep::Mislist(number, listed) => self.set.mislisted = Some((number, listed)),
            PodStep::Lose(number) => self.lose_volume(number),
            PodStep::Halt(number) => {
                let id = self.pod(number).member;
                self.crash(id);
                self.nemesis.down.insert(id, u64::MAX);
            }
            PodStep::Duplicate(number) => {
                let leader = self.leader()?;
                let (cluster_id, id, seat) = (self.members[&leader].cluster_id, u64::MAX, seat(number));
                self.apply_to(leader, Applicant { cluster_id, id, seat });
            }
            PodStep::Recover(number) => self.wait("a recovery is offered", |world| world.request_recovery(number))?,
        }
        Ok(())
    }

    fn request_recovery(&mut self, number: u64) -> bool {
        let id = self.pod(number).member;
        let is_requested = self.on_volume(id, |disk| {
            let names = disk.list(&data_directory())?;
            let Some(offer) = names.iter().find(|name| name.starts_with(RECOVERY_OFFERED)) else {
                return Ok(false);
            };
            let from = data_directory().join(offer);
            let to = data_directory().join(offer.replace(RECOVERY_OFFERED, RECOVERY_REQUESTED));
            disk.call(Operation::Rename { from, to }).map(|_| true)
        });
        is_requested == Some(true)
    }

    pub(super) fn operate(&mut self) -> Result<(), String> {
        if self.has_random_faults() && self.now_us >= self.set.fault_us {
            self.set.fault_us = self.now_us + self.random.below(FAULT_INTERVAL_MAX_US);
            self.disturb_pods();
        }
        if self.now_us < self.set.operator_us {
            return Ok(());
        }
        self.set.operator_us = self.now_us + OPERATOR_INTERVAL_US;
        for leader in self.leading() {
            if (self.member(leader).core.as_mut()).is_some_and(|core| core.autopilot().needs_profiles()) {
                for peer in Vec::from_iter(self.up()) {
                    self.poll_profile(leader, peer);
                }
            }
        }
        self.prune();
        self.roll()
    }

    fn disturb_pods(&mut self) {
        let number = 1 + self.random.below(self.set.size);
        let id = self.pod(number).member;
        match self.random.below(8) {
            0 => self.crash(id),
            1..4 => {
                let size = [1, 2, 3, 3, 4, 5, 5][self.random.below(7) as usize];
                self.resize(size);
            }
            _ => {
                let is_fatal = lacks_quorum(&self.newest_members(), |voter| {
                    voter == id || self.members[&voter].is_gone
                });
                if self.has_witness_besides(number) && (!is_fatal || self.one_in(4)) {
                    self.lose_volume(number);
                }
            }
        }
    }

    /// Whether every list has another pod with data. The loss of all listed volumes looks like a first start.
    fn has_witness_besides(&self, number: u64) -> bool {
        let mut others = (1..=self.set.target).filter(|other| *other != number);
        self.ledger.applied() == self.set.bootstrapped_at
            || others.any(|other| {
                let core = self.members[&self.set.pods[&other].member].core.as_ref();
                core.is_some_and(|core| core.pages().root().fields().applied_index > 0 && core.is_ready())
            })
    }

    fn lose_volume(&mut self, number: u64) {
        let id = self.pod(number).member;
        self.crash(id);
        self.member(id).disk = FaultyDisk::new(self.random.bits());
        self.member(id).is_gone = true;
        self.set.lost.insert(id);
        self.report.lost_volumes += 1;
    }

    fn resize(&mut self, size: u64) {
        self.report.resizes += u64::from(size != self.set.target);
        (self.set.target, self.set.size) = (size, self.set.size.max(size));
    }

    /// Takes a step of `ringctl member prune`, and shortens the list once that has finished.
    fn prune(&mut self) {
        let Some((leader, members)) = self.membership() else {
            return;
        };
        let target = self.set.target;
        let is_listed = |member: &MemberRecord| (1..=target).any(|number| seat(number).is_held_by(member));
        let (kept, unlisted): (Vec<MemberRecord>, Vec<MemberRecord>) = members.into_iter().partition(is_listed);
        let responds =
            |id: u64| self.reaches(leader, id) && self.members[&id].core.as_ref().is_some_and(|core| core.is_ready());
        let is_current = self.members[&leader].applied == self.ledger.applied();
        if !is_current || kept.iter().all(|member| member.is_learner) || lacks_quorum(&kept, |id| !responds(id)) {
            return;
        }
        let next = unlisted
            .iter()
            .min_by_key(|member| (!member.is_learner, responds(member.id), member.id == leader));
        match next {
            Some(member) => self.request_change(leader, MemberChange::Remove(member.id)),
            None => self.set.size = target,
        }
    }

    /// Creates and deletes pods, and restarts one whose list is outdated or that was removed in vain.
    fn roll(&mut self) -> Result<(), String> {
        for number in (1..=PODS_MAX).rev() {
            let pod = &self.set.pods[&number];
            let (id, exists) = (pod.member, pod.process != Process::Deleted);
            let is_outdated = pod.listed != self.set.size && self.set.mislisted.is_none()
                || pod.process == Process::Removed && number <= self.set.target;
            if number > self.set.size {
                if exists {
                    self.crash(id);
                    self.member(id).is_gone = true;
                    self.set.dismissed.insert(id);
                    self.pod(number).process = Process::Deleted;
                }
                self.nemesis.down.remove(&id);
            } else if !exists && !self.nemesis.down.contains_key(&id) {
                self.start_pod(id)?;
            } else if is_outdated && self.nemesis.down.is_empty() && self.one_in(3) {
                self.crash(id);
            }
        }
        Ok(())
    }
}
