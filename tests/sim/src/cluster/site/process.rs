//! The startup and the exit of a host's process.

use super::host::{Mode, Phase, Process, seat};
use super::state::Site;
use super::volumes::create_data_directory;
use crate::member::data_directory;
use ringd_disk::disk::{Disk, DiskError};
use ringd_log_core::assembly::known_peers::KnownPeers;
use ringd_log_core::assembly::obstacle::Obstacle;
use ringd_log_core::assembly::presence::JoiningMember;
use ringd_log_core::assembly::volume::{MemberVolume, SetAside, VolumeContents};
use ringd_log_core::boot::{BootError, repair};
use ringd_log_core::consensus::replica::ReplicaError;
use ringd_log_core::core::{FatalError, LogCore};
use ringd_log_core::lineage::first_start::other_owner;
use ringd_storage::wal::Metadata;
use std::mem::discriminant;
use std::time::Duration;

/// The Unix time at which a run begins.
const BEGINNING: Duration = Duration::from_secs(1_800_000_000);
/// The most time that the supervisor takes to start a process.
const START_US: u64 = 1_000_000;

impl Site {
    pub fn stop(&mut self, host: usize) {
        let seed = self.random.bits();
        self[host].member.crash(seed, true);
        self[host].process = Process::default();
        self[host].restart_us = None;
    }

    pub fn start(&mut self, host: usize) {
        let has_failed = self[host].mode != Mode::Auto && self[host].process.phase == Phase::Failing;
        if !self[host].is_supervised() || has_failed {
            self[host].restart_us = Some(self.now_us + self.random.below(START_US));
        }
    }

    pub fn exit(&mut self, host: usize) {
        self[host].member.exit_cleanly();
        self[host].process = Process::default();
        self.start(host);
    }

    pub fn on_volume<T>(
        &mut self,
        host: usize,
        step: impl FnOnce(&MemberVolume, &mut dyn Disk) -> Result<T, DiskError>,
    ) -> T {
        let volume = MemberVolume {
            data: data_directory(),
            wal: self[host].member.wal_directory().to_path_buf(),
        };
        step(&volume, &mut self[host].member.disk.helper(u64::MAX)).expect("the disk works")
    }

    fn begin(&mut self, host: usize) -> Result<(), String> {
        self[host].process.started_us = self.now_us;
        self[host].known_peers =
            KnownPeers::new(seat(host), self[host].token.to_string(), self[host].flags(), self.now());
        self[host].process.next_us = self.now_us + self[host].known_peers.pause().as_micros() as u64;
        self.on_volume(host, |_, disk| create_data_directory(disk));
        self[host].member.boot.replica.force_new_cluster = false;
        self[host].member.boot.initial_members.clear();
        self[host].member.boot.options.membership.assembles = self[host].mode == Mode::Auto;
        if self[host].mode != Mode::Auto {
            return self.begin_listed(host);
        }
        match self.on_volume(host, MemberVolume::open) {
            VolumeContents::Member { forces_new_cluster } => {
                self[host].member.boot.replica.force_new_cluster = forces_new_cluster;
                self[host].member.boot.repair.bumps_revision = forces_new_cluster;
                self.start_core(host)
            }
            VolumeContents::Joining { has_old_data } => {
                let random = self.random.bits();
                self[host].process.phase = Phase::Joining(JoiningMember {
                    id: self.on_volume(host, |volume, disk| volume.joining_id(disk, random)),
                    has_old_data,
                    flags: self[host].flags(),
                });
                Ok(())
            }
        }
    }

    pub fn start_core(&mut self, host: usize) -> Result<(), String> {
        let now_us = self.now_us;
        let timeouts = self.random.bits();
        self[host].member.boot.options.started_at = BEGINNING + self.now();
        match self[host].member.start(now_us, timeouts) {
            Err(error @ (BootError::Replica(ReplicaError::NoVoter { .. }) | BootError::ForcedDuringRepair(_))) => {
                self.refuse_start(host, &error.to_string());
                return Ok(());
            }
            started => started.map_err(|error| format!("m{host} failed to start: {error}"))?,
        }
        let has_flag = self[host].forces_new_cluster;
        self.on_volume(host, |volume, disk| volume.record_force_flag(disk, has_flag));
        self.on_volume(host, MemberVolume::commit_start);
        self[host].process.phase = Phase::Member;
        let core = self[host].core().expect("it has started");
        let own = core.member_report();
        if self[host].mode != Mode::Auto {
            if other_owner(&seat(host).voter(own.id), &own.members).is_some() {
                self.refuse_start(host, "its directory is another member's");
            }
            return Ok(());
        }
        match self[host].known_peers.check_volume(own.id, &own.members) {
            Ok(leads_alone) => core.raft_status().set_contested(leads_alone),
            Err(obstacle) => {
                self[host].member.exit_cleanly();
                self[host].process.phase = Phase::Failing;
                self.show(host, Some(obstacle));
            }
        }
        Ok(())
    }

    pub fn on_exit(&mut self, host: usize, end: FatalError) -> Result<(), String> {
        let now_us = self.now_us;
        let timeouts = self.random.bits();
        let assembles = self[host].mode == Mode::Auto;
        let member = &mut self[host].member;
        let identity = member.core.as_ref().expect("it has run").identity();
        let result = match end {
            FatalError::Removed if !assembles => {
                self.refuse_start(host, "it was removed");
                Ok(())
            }
            FatalError::Removed => return self.leave(host, SetAside::Removed),
            FatalError::Installed => member.resume_after_install(now_us, timeouts, false),
            FatalError::Restart(restart) => {
                self.note(format_args!("m{host} restarts for {restart:?}"));
                self.exit(host);
                let metadata = Metadata {
                    node_id: identity.member_id,
                    cluster_id: identity.cluster_id,
                };
                let member = &mut self[host].member;
                repair::prepare_restart(&mut member.disk, &mut member.boot.clone(), metadata, restart)
            }
            FatalError::LogLost(_) => {
                self.note(format_args!("m{host} exits: {end}"));
                self.stop(host);
                self[host].process.phase = Phase::Failing;
                Ok(())
            }
            error => Err(error.into()),
        };
        result.map_err(|error| format!("m{host} failed: {error}"))
    }

    pub fn leave(&mut self, host: usize, reason: SetAside) -> Result<(), String> {
        self.note(format_args!("m{host} sets its data aside: {reason:?}"));
        self.stats.set_aside += 1;
        if reason == SetAside::Removed {
            self.check_departure(host)?;
        }
        let stays_out = reason == SetAside::Removed && self[host].known_peers.stays_out;
        self.exit(host);
        self.on_volume(host, |volume, disk| volume.leave(disk, reason));
        if stays_out {
            self.on_volume(host, MemberVolume::open);
            self[host].restart_us = None;
            self[host].process.phase = Phase::Removed;
            self[host].process.obstacle_us = self.now_us;
        }
        self.check_copies()
    }

    pub fn show(&mut self, host: usize, obstacle: Option<Obstacle>) {
        let kind = |obstacle: &Obstacle| {
            let names_survivor = matches!(obstacle, Obstacle::MajorityLost(lost) if lost.survivor.is_some());
            (discriminant(obstacle), names_survivor)
        };
        if self[host].process.obstacle.as_ref().map(kind) != obstacle.as_ref().map(kind) {
            self.note(format_args!("m{host} shows {obstacle:x?}"));
            self[host].process.obstacle_us = self.now_us;
        }
        self[host].process.obstacle = obstacle;
    }

    pub fn supervise(&mut self, host: usize) -> Result<(), String> {
        let now_us = self.now_us;
        if self[host].restart_us.take_if(|at_us| *at_us <= now_us).is_some() {
            self.begin(host)?;
        }
        let number = host;
        let host = &mut self[number];
        if !host.process.has_served && host.core().is_some_and(LogCore::is_ready) {
            host.process.has_served = true;
            host.known_peers.stays_out = true;
            return self.check_first_service(number);
        }
        Ok(())
    }
}
