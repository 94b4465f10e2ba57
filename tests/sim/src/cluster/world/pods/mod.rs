//! Simulates `--initial-cluster-state=auto` in a StatefulSet. A pod is a seat with a volume, and its process runs the
//! production planner and volume steps as `server::assembly` does. The `operator` resizes the set and loses volumes,
//! and `checks` compares the members' decisions with the truth.
//!
//! A pod's disk belongs to the [`Member`] whose ID it drew last, so the nemesis reaches it like any other.

mod checks;
pub(in crate::cluster) mod operator;

use crate::cluster::SimulatedCluster;
use crate::cluster::member::Member;
use crate::member::data_directory;
use ringd_disk::disk::{Disk, DiskError, Operation};
use ringd_log_core::assembly::known_peers::KnownPeers;
use ringd_log_core::assembly::obstacle::Obstacle;
use ringd_log_core::assembly::plan::{JoiningStep, MemberStep};
use ringd_log_core::assembly::presence::{Applicant, BootstrapFlags, JoiningMember, Presence, Seat};
use ringd_log_core::assembly::volume::{MemberVolume, SetAside, VolumeContents};
use ringd_log_core::boot::backup;
use ringd_log_core::consensus::replica::Identity;
use ringd_log_core::mailbox::messages::Request;
use ringd_state_machine::state::members::Member as MemberRecord;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PODS_MAX: u64 = 5;

/// The true presence in each seat at the time of a round; `None` for silence.
type PresenceSample = Vec<(Seat, Option<Presence>)>;

#[derive(Clone, Debug, PartialEq)]
enum Process {
    /// The pod is deleted, and its volume is retained.
    Deleted,
    Joining(JoiningMember),
    Member,
    Removed,
}

struct Pod {
    /// The member that has the pod's disk. The process is down while the nemesis has that member down.
    member: u64,
    /// The length of its `--initial-cluster`.
    listed: u64,
    process: Process,
    known_peers: KnownPeers,
    /// The responses on their way to it.
    sample: Option<PresenceSample>,
    next_us: u64,
}

/// The pods, numbered from 1, and what the operator and the checks know. Empty in a run without them.
#[derive(Default)]
pub(super) struct StatefulSet {
    pods: BTreeMap<u64, Pod>,
    /// The length of the list that a starting pod gets, and the one that the operator is shrinking it to.
    size: u64,
    target: u64,
    /// A pod that gets a list of another length.
    mislisted: Option<(u64, u64)>,
    has_root_password: bool,
    last_id: u64,
    operator_us: u64,
    fault_us: u64,
    /// The members whose volumes were lost, and those that were removed or deleted.
    lost: BTreeSet<u64>,
    dismissed: BTreeSet<u64>,
    /// The index of the cluster's first state.
    bootstrapped_at: u64,
    /// The initial members, and the learners that a leader has promoted.
    enfranchised: BTreeSet<u64>,
    /// For each applicant, the leader that added it and its clock's reading.
    additions: BTreeMap<u64, (u64, u64)>,
    /// When a lost majority was last reported.
    reported_loss_us: Option<u64>,
}

impl StatefulSet {
    pub fn is_used(&self) -> bool {
        !self.pods.is_empty()
    }

    pub fn next_us(&self) -> Option<u64> {
        let next_us = self.pods.values().map(|pod| pod.next_us).min()?;
        Some(next_us.min(self.operator_us))
    }

    fn number_of(&self, id: u64) -> Option<u64> {
        self.pods.keys().copied().find(|number| self.pods[number].member == id)
    }
}

fn seat(number: u64) -> Seat {
    Seat {
        name: format!("pod-{number}"),
        peer_urls: vec![format!("http://pod-{number}:2380")],
    }
}

fn flags(listed: u64) -> BootstrapFlags {
    BootstrapFlags {
        members: (1..=listed).map(seat).map(|seat| (seat.name, seat.peer_urls)).collect(),
        ..BootstrapFlags::default()
    }
}

fn known_peers(number: u64, listed: u64, now_us: u64) -> KnownPeers {
    KnownPeers::new(
        seat(number),
        String::new(),
        flags(listed),
        Duration::from_micros(now_us),
    )
}

fn volume() -> MemberVolume {
    MemberVolume {
        data: data_directory(),
        wal: data_directory().join("member/wal"),
    }
}

impl SimulatedCluster {
    /// Replaces the initial members by pods with empty volumes.
    pub(super) fn create_pods(&mut self, has_root_password: bool) {
        self.plan.strict_reconfiguration = true;
        self.set = StatefulSet {
            size: self.plan.initial_members,
            target: self.plan.initial_members,
            has_root_password,
            last_id: 2 * PODS_MAX,
            fault_us: self.random.below(4_000_000),
            ..StatefulSet::default()
        };
        for number in 1..=PODS_MAX {
            let pod = Pod {
                member: number,
                listed: self.set.size,
                process: Process::Deleted,
                known_peers: known_peers(number, self.set.size, 0),
                sample: None,
                next_us: 0,
            };
            self.set.pods.insert(number, pod);
            (self.members).insert(number, Member::new(number, &[], &self.plan, &mut self.random));
        }
    }

    fn pod(&mut self, number: u64) -> &mut Pod {
        self.set.pods.get_mut(&number).expect("the pod exists")
    }

    /// The disk operations after which a pod crashes, if it does so within `most`.
    fn operations_until_pod_crash(&mut self, most: u64) -> u64 {
        let crashes = self.has_random_faults() && self.one_in(6);
        if crashes { 1 + self.random.below(most) } else { u64::MAX }
    }

    /// Takes a step on the volume of member `id`. `None` if the process has died of it.
    fn on_volume<T>(&mut self, id: u64, step: impl FnOnce(&mut dyn Disk) -> Result<T, DiskError>) -> Option<T> {
        let left = self.operations_until_pod_crash(24);
        let result = step(&mut self.member(id).disk.helper(left)).ok();
        if result.is_none() {
            self.report.interrupted_steps += 1;
            self.crash(id);
        }
        result
    }

    /// Starts the process of the pod that has the disk of member `id`, if it is listed.
    pub(super) fn start_pod(&mut self, id: u64) -> Result<(), String> {
        let Some(number) = self.set.number_of(id).filter(|number| *number <= self.set.size) else {
            return Ok(());
        };
        let mislisted = self.set.mislisted.filter(|(pod, _)| *pod == number);
        let listed = mislisted.map_or(self.set.size, |(_, listed)| listed);
        self.pod(number).known_peers = known_peers(number, listed, self.now_us);
        let pod = self.pod(number);
        (pod.listed, pod.process, pod.sample) = (listed, Process::Member, None);
        self.member(id).disk.clear_faults();
        let contents = self.on_volume(id, |disk| {
            disk.call(Operation::CreateDirectory { path: data_directory() })?;
            disk.call(Operation::SyncDirectory { path: "/".into() })?;
            volume().open(disk)
        });
        match contents {
            Some(VolumeContents::Member { forces_new_cluster }) => {
                self.member(id).boot.replica.force_new_cluster = forces_new_cluster;
                self.start_member_of_pod(id)
            }
            Some(VolumeContents::Joining { has_old_data }) => {
                self.report.returns += u64::from(has_old_data);
                self.become_joining_member(number, has_old_data, MemberVolume::joining_id)
            }
            None => Ok(()),
        }
    }

    fn start_member_of_pod(&mut self, id: u64) -> Result<(), String> {
        self.member(id).is_gone = false;
        self.set.dismissed.remove(&id);
        self.start_log_core(id)?;
        let member = self.member(id);
        if member.core.is_some() {
            let committed = volume().commit_start(&mut member.disk.helper(u64::MAX));
            committed.map_err(|error| format!("member {id} failed to commit its start: {error}"))?;
        }
        Ok(())
    }

    fn become_joining_member(
        &mut self,
        number: u64,
        has_old_data: bool,
        draw: fn(&MemberVolume, &mut dyn Disk, u64) -> Result<u64, DiskError>,
    ) -> Result<(), String> {
        self.set.last_id += 1;
        let (holder, random) = (self.pod(number).member, seat(number).draw_id(self.set.last_id));
        let Some(id) = self.on_volume(holder, |disk| draw(&volume(), disk, random)) else {
            return Ok(());
        };
        self.check_identity(id)?;
        if id != holder {
            self.pass_disk_on(number, holder, id);
        }
        let flags = flags(self.pod(number).listed);
        self.pod(number).process = Process::Joining(JoiningMember {
            id,
            has_old_data,
            flags,
        });
        Ok(())
    }

    /// Creates member `id` with the disk and the partitions of `holder`.
    fn pass_disk_on(&mut self, number: u64, holder: u64, id: u64) {
        let mut member = Member::new(id, &[], &self.plan, &mut self.random);
        member.assemble_in(&seat(number), self.set.has_root_password);
        std::mem::swap(&mut member.disk, &mut self.member(holder).disk);
        member.disk.set_capacity(None);
        self.member(holder).is_gone = true;
        for other in self.members.keys().copied() {
            if !self.network.connects(holder, other) {
                self.network.cut(id, other);
            }
            if !self.network.connects(other, holder) {
                self.network.cut(other, id);
            }
        }
        self.members.insert(id, member);
        self.pod(number).member = id;
    }

    /// Stops the cores of member `id`, whose files are to be set aside.
    pub(super) fn leave_cluster(&mut self, id: u64, reason: SetAside) -> Result<(), String> {
        let number = self.set.number_of(id).expect("a running member has a pod");
        self.member(id).exit_cleanly();
        self.member(id).is_gone = true;
        self.set.dismissed.extend((reason == SetAside::Removed).then_some(id));
        self.report.abandoned_bootstraps += u64::from(reason == SetAside::Unstarted);
        if self.on_volume(id, |disk| volume().leave(disk, reason)).is_none() {
            return Ok(());
        }
        if reason == SetAside::Removed && self.pod(number).known_peers.stays_out {
            self.pod(number).process = Process::Removed;
            return Ok(());
        }
        self.start_pod(id)
    }

    fn reaches(&self, from: u64, to: u64) -> bool {
        let is_running = !self.nemesis.down.contains_key(&to) && self.members[&to].paused_us <= self.now_us;
        is_running && self.network.connects(from, to) && self.network.connects(to, from)
    }

    /// The response of a pod to member `from`.
    fn presence(&self, from: u64, number: u64) -> Option<Presence> {
        let pod = Some(&self.set.pods[&number]).filter(|pod| self.reaches(from, pod.member))?;
        match &pod.process {
            Process::Deleted => None,
            Process::Joining(joining) => Some(Presence::Joining(joining.clone())),
            Process::Member => Some(Presence::Member(
                self.members[&pod.member].core.as_ref()?.member_report(),
            )),
            Process::Removed => Some(Presence::Removed),
        }
    }

    /// Lets the operator and the pods act that are due.
    pub(super) fn drive_pods(&mut self) -> Result<(), String> {
        if self.set.next_us().is_none_or(|next_us| next_us > self.now_us) {
            return Ok(());
        }
        self.operate()?;
        for number in 1..=PODS_MAX {
            if self.set.pods[&number].next_us <= self.now_us {
                self.pod(number).next_us = self.now_us + self.drive_pod(number)?;
            }
        }
        Ok(())
    }

    /// Takes a sample, or acts on the last one, which is outdated by then. Returns the time until the next step.
    fn drive_pod(&mut self, number: u64) -> Result<u64, String> {
        let pod = self.pod(number);
        let (id, sample) = (pod.member, pod.sample.take());
        let now = Duration::from_micros(self.now_us);
        match (self.presence(id, number), sample) {
            (None | Some(Presence::Removed), _) => {}
            (Some(Presence::Joining(own)), Some(sample)) => self.act_as_joining_member(number, &own, &sample)?,
            (Some(Presence::Member(own)), Some(mut sample)) => {
                sample[number as usize - 1].1 = Some(Presence::Member(own.clone()));
                let step = self.pod(number).known_peers.plan_member(&own, now);
                self.check_member_step(&step, &own, &sample)?;
                if let MemberStep::Leave(reason) = step {
                    self.leave_cluster(id, reason)?;
                } else if matches!(step, MemberStep::OfferRecovery(_))
                    && self.on_volume(id, |disk| volume().offer_recovery(disk, &own)) == Some(true)
                {
                    self.member(id).exit_cleanly();
                    self.start_pod(id)?;
                }
            }
            (Some(own), None) => {
                let sample =
                    PresenceSample::from_iter((1..=PODS_MAX).map(|peer| (seat(peer), self.presence(id, peer))));
                let targets = self.pod(number).known_peers.targets(&own, now);
                let from = own.report().map_or(0, |own| own.id);
                for (peer, (address, presence)) in (1..).zip(&sample) {
                    for target in targets.iter().filter(|target| target.shares_url(&address.peer_urls)) {
                        let known_peers = &mut self.pod(peer).known_peers;
                        let response = presence.clone().map(|presence| {
                            known_peers.note_call(from, &seat(number).peer_urls, now);
                            (200, known_peers.respond(presence).into_bytes())
                        });
                        self.pod(number)
                            .known_peers
                            .record(target, response.ok_or("silent"), now);
                    }
                }
                self.pod(number).sample = Some(sample);
                return Ok(1 + self.random.below(100_000));
            }
        }
        Ok(self.pod(number).known_peers.pause().as_micros() as u64)
    }

    fn act_as_joining_member(
        &mut self,
        number: u64,
        own: &JoiningMember,
        sample: &PresenceSample,
    ) -> Result<(), String> {
        let now = Duration::from_micros(self.now_us);
        let (identity, voters) = match self.pod(number).known_peers.plan_joining(own, now) {
            JoiningStep::Bootstrap(voters) => (None, voters),
            JoiningStep::Start(identity) => (Some(identity), Vec::new()),
            JoiningStep::Apply { leader, applicant, .. } => {
                if self.reaches(own.id, leader.id) && self.members[&leader.id].core.is_some() {
                    self.apply_to(leader.id, applicant);
                }
                return Ok(());
            }
            JoiningStep::Redraw => return self.become_joining_member(number, own.has_old_data, MemberVolume::redraw),
            JoiningStep::Wait(Obstacle::MajorityLost(_)) => return self.check_reported_loss(sample),
            JoiningStep::Wait(_) => return Ok(()),
        };
        match identity {
            Some(identity) => self.check_identity(identity.member_id)?,
            None => self.check_bootstrap()?,
        }
        self.pod(number).process = Process::Member;
        let has_begun = self.on_volume(own.id, |disk| volume().begin_start(disk));
        let Some(identity) = has_begun.and_then(|()| identity.or_else(|| self.bootstrap(own.id, voters))) else {
            return Ok(());
        };
        let member = self.member(own.id);
        (member.boot.replica.identity, member.cluster_id) = (Some(identity), identity.cluster_id);
        self.start_member_of_pod(own.id)
    }

    fn apply_to(&mut self, leader: u64, applicant: Applicant) {
        let applicant = Some(Box::new(applicant));
        self.send_admin_request(leader, |token| Request::Assembly { token, applicant });
    }

    fn bootstrap(&mut self, id: u64, voters: Vec<MemberRecord>) -> Option<Identity> {
        let ids = BTreeSet::from_iter(voters.iter().map(|voter| voter.id));
        let left = self.operations_until_pod_crash(60);
        let member = self.member(id);
        let Ok(identity) = backup::bootstrap(&mut member.disk.helper(left), &member.boot, voters, id, None) else {
            self.report.interrupted_bootstraps += 1;
            self.crash(id);
            return None;
        };
        member.disk.close_cleanly();
        self.report.bootstraps += 1;
        self.ledger.bootstrap(&ids);
        self.leaders.clear();
        (self.set.bootstrapped_at, self.set.enfranchised) = (self.ledger.applied(), ids);
        Some(identity)
    }
}
