//! The acts on members without `--initial-cluster-state=auto` that begin a lineage, or could mix two.

use super::host::{Mode, OWN, Restoration, seat};
use super::incidents::{Incident, Incident::*, pick};
use super::state::{PROBE_INTERVAL_US, Site, TOKEN};
use super::volumes::restore;
use crate::driver::stream;
use crate::member::data_directory;
use ringd_config::assembly::RestoredRevision;
use ringd_disk::disk::{Disk, OpenMode, Operation};
use ringd_disk::medium::SeededRng;
use ringd_log_core::assembly::volume::RECOVERY_ACCEPTED;
use ringd_log_core::mailbox::messages::{MemberChange, Request};
use ringd_state_machine::state::features::{ClusterFeature, FeatureSet};
use ringd_state_machine::state::members::Member;

/// How long the operator waits for a change of the membership.
const CHANGE_US: u64 = 8_000_000;

/// An act of the operator, or a check of its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    /// Starts this many hosts with `--initial-cluster-state=new`.
    Install(usize),
    /// Adds a host to the cluster of the first one, whose list stays as it is, as with kubeadm.
    Add(usize),
    /// Restores a host as one of the first `size`, from the backup with this number. It keeps its flags.
    Restore {
        host: usize,
        size: usize,
        backup: usize,
        raises: bool,
    },
    /// Runs `ringctl recover` on a host that has no leader.
    Recover(usize),
    /// Sets `--force-new-cluster` on a host, for its next startup and all later ones.
    Force(usize),
    /// Moves the member of the first host to the second with a copy of its volume, and `member update`.
    Move(usize, usize),
    /// Gives all hosts a release without lineages.
    Downgrade,
    /// Restarts a host with this release.
    Upgrade(usize),
    /// Fails unless the host knows that it is outdated.
    ExpectOutdated(usize),
}

impl Site {
    pub fn act(&mut self, act: Act) -> Result<(), String> {
        match act {
            Act::Install(size) => {
                OWN.for_each(|host| self[host].mode = Mode::New);
                (1..=size).for_each(|host| self.relist(host, size));
                self.size = size;
            }
            Act::Add(host) => self.add(host)?,
            Act::Restore {
                host,
                size,
                backup,
                raises,
            } => self.restore(host, size, backup, raises)?,
            Act::Recover(host) => self.request_forced_recovery(host),
            Act::Force(host) => self[host].forces_new_cluster = true,
            Act::Move(from, to) => self.move_member(from, to)?,
            Act::Downgrade => {
                let names = FeatureSet::ALL
                    .names()
                    .filter(|name| *name != ClusterFeature::Lineage.name());
                let features = FeatureSet::from_names(names);
                OWN.for_each(|host| self[host].member.boot.options.features = features);
            }
            Act::ExpectOutdated(host) if self[host].standing().is_outdated => {}
            Act::ExpectOutdated(host) => return Err(format!("m{host} is not outdated")),
            Act::Upgrade(host) => {
                self.stop(host);
                self[host].member.boot.options.features = FeatureSet::ALL;
                self.start(host);
            }
        }
        Ok(())
    }

    /// Requests a change at a host until `is_done` holds for one of its members. Returns whether it does.
    fn change(&mut self, host: usize, change: MemberChange, is_done: impl Fn(&Member) -> bool) -> Result<bool, String> {
        for _ in 0..CHANGE_US / PROBE_INTERVAL_US {
            let Some(core) = self[host].core() else { break };
            if core.state().members().iter().any(&is_done) {
                return Ok(true);
            }
            self.request(host, |token| Request::ChangeMembers {
                token,
                id: token,
                change: change.clone(),
                reachable: None,
                based_on: None,
            });
            self.run_for(PROBE_INTERVAL_US)?;
        }
        Ok(false)
    }

    fn add(&mut self, host: usize) -> Result<(), String> {
        let member = Member {
            id: self.random.bits(),
            peer_urls: seat(host).peer_urls,
            ..Member::default()
        };
        let id = member.id;
        if self.change(1, MemberChange::Add(member), |member| member.id == id)? {
            self.size = self.size.max(host);
            self[host].mode = Mode::Existing;
            self[host].list = (1..=host).collect();
            self.mount(host, None);
        }
        Ok(())
    }

    fn restore(&mut self, host: usize, size: usize, backup: usize, raises: bool) -> Result<(), String> {
        let backup = self.backups[backup % self.backups.len()].clone();
        self.check_copies()?;
        self.truth.writes.clear();
        self.stats.restores += 1;
        self.stop(host);
        let list = std::mem::replace(&mut self[host].list, (1..=size).collect());
        let revision = if raises {
            RestoredRevision::AboveSeen
        } else {
            RestoredRevision::BumpedBy(0)
        };
        let restored = restore(&mut self[host], host, &backup, TOKEN, revision);
        restored.map_err(|error| format!("failed to restore: {error}"))?;
        if !list.is_empty() {
            self[host].list = list;
        }
        let lifetimes = self[host].member.lifetimes;
        self[host].restoration = Some(Restoration { size, lifetimes });
        self.start(host);
        Ok(())
    }

    fn request_forced_recovery(&mut self, host: usize) {
        if self[host].core().is_some_and(|core| core.raft_status().leader() == 0) {
            self.exit(host);
            let member = data_directory().join("member");
            let disk = &mut self[host].member.disk;
            // An earlier request remains if its startup has failed.
            let _ = disk.open(&member.join(RECOVERY_ACCEPTED), OpenMode::CreateNew);
            disk.call(Operation::SyncDirectory { path: member })
                .expect("the disk works");
            disk.close_cleanly();
        }
    }

    fn move_member(&mut self, from: usize, to: usize) -> Result<(), String> {
        let Some(core) = self[from].core().filter(|_| !self[to].is_supervised()) else {
            return Ok(());
        };
        let id = core.identity().member_id;
        let peer_urls = seat(to).peer_urls;
        let is_moved = |member: &Member| member.id == id && member.peer_urls == seat(to).peer_urls;
        if self.change(from, MemberChange::Update { id, peer_urls }, is_moved)? {
            self.run_for(PROBE_INTERVAL_US)?;
            self.stop(from);
            let image = self.take_image(from);
            self[to].list = vec![to];
            self.mount(to, Some(image));
            self.truth.moves.push((from, to));
            self.stats.moves += 1;
        }
        Ok(())
    }
}

/// The incidents of a seed, on members without `auto`.
pub fn draw_acts(seed: u64) -> Vec<Incident> {
    let random = &mut stream(seed, "acts");
    let size = pick(random, &[1, 2, 3, 3, 3]);
    let mut incidents = vec![Do(Act::Install(pick(random, &[1, size]))), Settle];
    if incidents[0] == Do(Act::Install(1)) {
        incidents.extend((2..=size).flat_map(|host| [Save, Do(Act::Add(host)), Settle]));
    }
    incidents.extend([ExpectReady, Save, Run(2_000), Save]);
    for _ in 0..2 + random.below(4) {
        incidents.extend(draw_act(random, size));
        incidents.push(Run(500 + random.below(5_000)));
        incidents.extend(pick(random, &[None, None, Some(Heal), Some(Heal), Some(Save)]));
    }
    incidents.push(Heal);
    incidents.extend((1..=size).map(Start));
    incidents.push(Run(8_000));
    incidents
}

fn draw_act(random: &mut SeededRng, size: usize) -> Vec<Incident> {
    let [host, other] = [(); 2].map(|()| 1 + random.below(size as u64) as usize);
    match random.below(12) {
        0..4 => {
            let restored_size = pick(random, &[1, size, size]);
            let shared = random.bits() as usize;
            let raises = random.coin();
            let mut incidents = Vec::from_iter((1..=size).filter(|_| random.below(4) > 0).map(Stop));
            for host in 1..=restored_size {
                let own = random.bits() as usize;
                let restore = Act::Restore {
                    host,
                    size: restored_size,
                    backup: pick(random, &[shared, shared, shared, own]),
                    raises,
                };
                incidents.extend((random.below(4) > 0).then_some(Do(restore)));
            }
            incidents
        }
        4 => vec![Split(host), Run(4_000), Do(Act::Recover(other))],
        5 => vec![Do(Act::Force(host)), Stop(host), Start(host)],
        6 => vec![Lose(host.min(other))],
        7 => vec![Split(host), Lose(host.min(other))],
        8 => vec![Duplicate(other, host)],
        9 => vec![Save, Do(Act::Move(host, 4)), Run(2_000), Revert(host)],
        10 => vec![Start(other), Stop(host)],
        _ => (1..=size).map(Start).collect(),
    }
}
