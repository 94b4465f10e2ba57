//! The startup of a member with `--initial-cluster-state=new` or `existing`, as in `server::bootstrap` and
//! `server::first_start`. Such a member has no probes, so only its lineage keeps it from a second cluster.

use super::host::{Mode, Phase, seat};
use super::state::Site;
use super::transport::Link;
use crate::member::data_directory;
use ringd_log_core::assembly::volume::MemberVolume;
use ringd_log_core::boot::backup::unstarted_voters;
use ringd_log_core::consensus::replica::Identity;
use ringd_log_core::lineage::first_start::{LISTEN_TIME, NewDirectory};
use ringd_state_machine::state::identity::{cluster_id, member_id};
use ringd_state_machine::state::members::{Member, initial_members};
use ringd_storage::wal;

impl Site {
    pub fn begin_listed(&mut self, host: usize) -> Result<(), String> {
        let member = &mut self[host].member;
        let has_log = wal::exists(&mut member.disk, &member.boot.wal_directory).expect("the disk works");
        let voters = unstarted_voters(&mut member.disk, &data_directory());
        let directory = match (has_log, self[host].mode) {
            (true, _) if voters.is_some() => NewDirectory::Restored,
            (true, _) => return self.restart_listed(host),
            (false, Mode::Existing) => return self.join(host),
            (false, _) if self[host].list.len() > 1 => return self.bootstrap(host),
            (false, _) => NewDirectory::Empty,
        };
        self[host].process.phase = Phase::Listening(directory);
        self[host].process.next_us = self.now_us + LISTEN_TIME.as_micros() as u64;
        Ok(())
    }

    /// Starts a member that has listened for long enough.
    pub fn end_listening(&mut self, host: usize) -> Result<(), String> {
        match self[host].process.phase {
            _ if self.now_us < self[host].process.next_us => Ok(()),
            Phase::Listening(NewDirectory::Empty) => {
                self.check_bootstrap(host)?;
                self.bootstrap(host)
            }
            Phase::Listening(NewDirectory::Restored) => self.restart_listed(host),
            _ => Ok(()),
        }
    }

    pub fn refuse_start(&mut self, host: usize, reason: &str) {
        self.note(format_args!("m{host} exits: {reason}"));
        self.stop(host);
        self.stats.refused_starts += 1;
        self[host].process.phase = Phase::Failing;
    }

    fn restart_listed(&mut self, host: usize) -> Result<(), String> {
        let has_flag = self[host].forces_new_cluster;
        let volume = MemberVolume {
            data: data_directory(),
            wal: self[host].member.wal_directory().to_path_buf(),
        };
        let forces = volume.forces_new_cluster(&mut self[host].member.disk, has_flag);
        let forces = forces.expect("the disk works");
        let boot = &mut self[host].member.boot;
        boot.replica.force_new_cluster = forces;
        boot.repair.bumps_revision = forces;
        if forces {
            self.note(format_args!("m{host} recovers"));
            self.stats.recoveries += 1;
            self.check_forced_start(host)?;
        }
        self.start_core(host)
    }

    /// The member in the seat of `host`, and its cluster's ID, as each listed peer knows them.
    fn known_as(&self, host: usize) -> Vec<(u64, Member)> {
        let peers = self[host]
            .list
            .iter()
            .filter(|peer| self.link(host, **peer) == Link::Open);
        let known = peers.filter_map(|peer| {
            let core = self[*peer].core()?;
            let mut members = core.state().members().iter();
            let member = members.find(|member| seat(host).shares_url(&member.peer_urls))?;
            Some((core.identity().cluster_id, member.clone()))
        });
        known.collect()
    }

    fn start_empty(&mut self, host: usize, identity: Identity, initial_members: Vec<Member>) -> Result<(), String> {
        if self.known_as(host).iter().any(|(_, own)| !own.client_urls.is_empty()) {
            self.refuse_start(host, "it has already been bootstrapped");
            return Ok(());
        }
        self.stats.bootstraps += u64::from(!initial_members.is_empty());
        let boot = &mut self[host].member.boot;
        boot.replica.identity = Some(identity);
        boot.initial_members = initial_members;
        self.start_core(host)
    }

    fn bootstrap(&mut self, host: usize) -> Result<(), String> {
        let token = self[host].token;
        let members = initial_members(&self[host].flags().members, token);
        let identity = Identity {
            cluster_id: cluster_id(&Vec::from_iter(members.iter().map(|member| member.id))),
            member_id: member_id(&seat(host).peer_urls, token),
        };
        self.start_empty(host, identity, members)
    }

    fn join(&mut self, host: usize) -> Result<(), String> {
        let Some((cluster_id, own)) = self.known_as(host).pop() else {
            self.refuse_start(host, "no peer knows it");
            return Ok(());
        };
        let member_id = own.id;
        self.start_empty(host, Identity { cluster_id, member_id }, Vec::new())
    }
}
