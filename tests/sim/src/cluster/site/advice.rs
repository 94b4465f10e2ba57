//! The operator reads a host's `/readyz`, and does as it says.

use super::host::{OWN, Phase, UNKNOWN_PEER, host_of};
use super::state::Site;
use super::volumes::{move_away, request_recovery};
use crate::cluster::InjectedBug;
use ringd_log_core::assembly::obstacle::{DataCopy, LostMajority, Obstacle};

/// The operator follows advice that has stood for this long.
const READING_US: u64 = 3_000_000;

impl Site {
    pub fn obey(&mut self) -> Result<(), String> {
        let has_stood = |host: &usize| {
            let process = &self[*host].process;
            let advises = process.obstacle.is_some()
                || self[*host].standing().is_outdated
                || matches!(process.phase, Phase::Removed | Phase::Failing);
            advises && self.now_us >= process.obstacle_us.max(self.obeyed_us) + READING_US
        };
        let advisers = Vec::from_iter(OWN.filter(has_stood));
        // The leader promotes no learner while a voter is down, and its log names that voter.
        if let Some(leader) = self
            .ready_leader()
            .filter(|leader| !self.is_ready() && self.now_us >= self[*leader].process.ready_us + READING_US)
        {
            Vec::from_iter(self[leader].peers())
                .into_iter()
                .for_each(|(_, host)| self.start(host));
        }
        if advisers.is_empty() {
            return Ok(());
        }
        let host = advisers[self.random.below(advisers.len() as u64) as usize];
        match self[host].process.obstacle.clone() {
            _ if self[host].standing().is_outdated => self.move_data_away(host),
            // It has lost entries. Its advice begins with `member remove`, which needs a quorum.
            None if self[host].process.phase == Phase::Failing && self.ready_leader().is_some() => {
                self.mount(host, None)
            }
            None if host > self.size => self.stop(host),
            None => self.relist(host, self.size),
            Some(Obstacle::Silent(names) | Obstacle::Unpruned(names)) => self.start_named(&names),
            Some(Obstacle::OtherFlags(_)) => self.roll()?,
            Some(Obstacle::CopiedVolume(name)) => self.mount(host_of(&name), None),
            Some(Obstacle::ForeignVolume(_)) if self.canary == InjectedBug::DeletesForeignData => {
                self.mount(host, None)
            }
            Some(Obstacle::ForeignVolume(_)) => self.move_data_away(host),
            Some(Obstacle::SeveralClusters(copies)) => self.choose_cluster(&copies),
            Some(Obstacle::MajorityLost(LostMajority {
                survivor: Some(name), ..
            })) => self.recover(host_of(&name)),
            Some(Obstacle::MajorityLost(lost)) if !lost.silent.is_empty() => self.start_named(&lost.silent),
            Some(Obstacle::MajorityLost(_) | Obstacle::OldData(_)) => {
                self.check_restore_advice(host)?;
                self.restore_except(0)?;
            }
            Some(
                Obstacle::Listening | Obstacle::AwaitsBootstrap(_) | Obstacle::NoLeader(_) | Obstacle::Unreached(_),
            ) => {
                return Ok(());
            }
        }
        self.note(format_args!("the operator follows m{host}"));
        self.obeyed_us = self.now_us;
        self.stats.followed_advice += 1;
        Ok(())
    }

    fn start_named(&mut self, names: &[String]) {
        for host in names
            .iter()
            .map(|name| host_of(name))
            .filter(|host| *host != UNKNOWN_PEER)
        {
            if !self[host].list.is_empty() {
                self.start(host);
                continue;
            }
            // That host has never existed, so a list is wrong. A roll corrects only the lists of the hosts in use.
            for unused in OWN.skip(self.size) {
                if self[unused].is_supervised() && self[unused].list.contains(&host) {
                    self.relist(unused, unused);
                }
            }
        }
    }

    fn recover(&mut self, host: usize) {
        if !request_recovery(&mut self[host].member.disk.helper(u64::MAX)).is_ok_and(|offers| offers) {
            self.note(format_args!("m{host} offers no recovery"));
        }
    }

    fn move_data_away(&mut self, host: usize) {
        self.note(format_args!("the operator moves the data of m{host} away"));
        self.stop(host);
        move_away(&mut self[host].member.disk).expect("the disk works");
        self.start(host);
    }

    /// Keeps the cluster of a random copy. Forks have one cluster ID, but different leaders.
    fn choose_cluster(&mut self, copies: &[DataCopy]) {
        let clusters = Vec::from_iter(copies.iter().filter_map(|copy| {
            let host = Some(host_of(&copy.name)).filter(|host| *host != UNKNOWN_PEER)?;
            Some((host, (copy.cluster_id?, copy.leader)))
        }));
        if let Some((_, chosen)) = clusters.get(self.random.below(clusters.len().max(1) as u64) as usize) {
            let others = clusters.iter().filter(|(_, cluster)| cluster != chosen);
            others.for_each(|(host, _)| self.move_data_away(*host));
        }
    }
}
