//! Causes the incidents.

use super::checks::GRACE_US;
use super::host::{ALL, OWN, UNKNOWN_PEER};
use super::incidents::{Incident, UnknownPeer};
use super::state::{PROBE_INTERVAL_US, Site, TICK_US, TOKEN};
use super::volumes::{restore, writes_on};
use ringd_config::assembly::RestoredRevision;
use ringd_disk::faulty::FaultyDisk;
use ringd_log_core::consensus::replica::Identity;
use ringd_log_core::core::LogCore;
use ringd_log_core::mailbox::messages::{MemberChange, Request};

/// The operator stops waiting once nothing has happened for the first time, and at the latest after the second.
const QUIET_US: u64 = 12_000_000;
const PATIENCE_US: u64 = 60_000_000;

impl Site {
    pub fn cause(&mut self, incident: Incident) -> Result<(), String> {
        self.note(format_args!("== {incident:?}"));
        match incident {
            Incident::Scale(size) => self.scale(size),
            Incident::Prune(size) => self.prune(size)?,
            Incident::Roll => self.roll()?,
            Incident::Mislist(host, length) => self.relist(host, length),
            Incident::Stop(host) => self.stop(host),
            Incident::Start(host) => self.start(host),
            Incident::Lose(host) => self.replace_volume(host, None)?,
            Incident::Save => self.save()?,
            Incident::Revert(host) => self.replace_volume(host, self[host].image.clone())?,
            Incident::Duplicate(from, to) => {
                let image = self.take_image(from);
                self.replace_volume(to, Some(image))?;
            }
            Incident::RestoreExcept(absent) => self.restore_except(absent)?,
            Incident::Proxy(host, status) => self.faults.proxy = Some((host, status)),
            Incident::Split(last) => self.faults.split = Some(last),
            Incident::Heal => {
                if self.faults.proxy.take().is_some() | self.faults.split.take().is_some() {
                    self.faults.healed_us = self.now_us;
                }
            }
            Incident::Visit(unknown_peer) => self.visit(unknown_peer)?,
            Incident::Do(act) => self.act(act)?,
            Incident::Run(time_ms) => self.run_for(1_000 * time_ms)?,
            Incident::AwaitLearner(host) => self.await_learner(host)?,
            Incident::Settle => self.settle(|_| Ok(()))?,
            Incident::Obey => self.settle(Site::obey)?,
            Incident::ExpectReady if self.is_ready() => {}
            Incident::ExpectReady => return Err("the hosts are not ready".to_string()),
        }
        Ok(())
    }

    fn settle(&mut self, act: fn(&mut Site) -> Result<(), String>) -> Result<(), String> {
        let end_us = self.now_us + PATIENCE_US;
        let mut quiet_us = 0;
        while self.now_us < end_us
            && quiet_us
                < if self.is_ready() {
                    3 * PROBE_INTERVAL_US
                } else {
                    QUIET_US
                }
        {
            let events = self.journal.len();
            self.run_for(PROBE_INTERVAL_US)?;
            act(self)?;
            quiet_us = if self.journal.len() == events {
                quiet_us + PROBE_INTERVAL_US
            } else {
                0
            };
        }
        Ok(())
    }

    fn await_learner(&mut self, host: usize) -> Result<(), String> {
        for _ in 0..QUIET_US / TICK_US {
            if self[host].core().is_some_and(|core| core.raft_status().is_learner()) {
                break;
            }
            self.run_for(TICK_US)?;
        }
        Ok(())
    }

    pub fn relist(&mut self, host: usize, length: usize) {
        self.stop(host);
        self[host].list = (1..=length).collect();
        self.start(host);
    }

    fn scale(&mut self, size: usize) {
        (self.size + 1..=size).for_each(|host| self.relist(host, size));
        OWN.skip(size).for_each(|host| self.stop(host));
        self.size = size;
    }

    pub fn roll(&mut self) -> Result<(), String> {
        for host in (1..=self.size).rev() {
            if self[host].list.len() != self.size {
                self.relist(host, self.size);
                let pause_us = self.random.below(3_000_000);
                self.run_for(pause_us)?;
            }
        }
        Ok(())
    }

    fn prune(&mut self, size: usize) -> Result<(), String> {
        for _ in 0..QUIET_US / PROBE_INTERVAL_US {
            let Some((id, _)) = self[1].peers().find(|(_, host)| *host > size) else {
                break;
            };
            if (1..=size).all(|host| self[host].process.ready_under.is_some()) {
                self.request(1, |token| Request::ChangeMembers {
                    token,
                    id: token,
                    change: MemberChange::Remove(id),
                    reachable: None,
                    based_on: None,
                });
            }
            self.run_for(PROBE_INTERVAL_US)?;
        }
        Ok(())
    }

    pub fn take_image(&mut self, host: usize) -> FaultyDisk {
        let seed = self.random.bits();
        self[host].member.disk.after_power_cut(seed)
    }

    fn save(&mut self) -> Result<(), String> {
        for host in OWN {
            self[host].image = Some(self.take_image(host));
        }
        if let Some(leader) = self.ready_leader() {
            self.request(leader, |token| Request::Checkpoint { token });
        }
        self.run_for(PROBE_INTERVAL_US)
    }

    pub fn mount(&mut self, host: usize, image: Option<FaultyDisk>) {
        self.stop(host);
        self[host].restoration = None;
        self[host].member.disk = image.unwrap_or_else(|| FaultyDisk::new(self.random.bits()));
        self.start(host);
    }

    /// Gives up the writes that this fault destroys. A voter on an image also breaks raft's promise to keep what it has
    /// acknowledged, so the writes that it lacks stay protected only on a majority.
    fn replace_volume(&mut self, host: usize, image: Option<FaultyDisk>) -> Result<(), String> {
        self.check_copies()?;
        self.stats.replaced_volumes += 1;
        let kept = image.as_ref().map(writes_on);
        self.mount(host, image);
        let copies = self.copies();
        self.truth.writes.retain(|write| {
            let holders = |hosts| copies.iter().take(hosts).filter(|copy| copy.contains(write)).count();
            match &kept {
                Some(kept) => kept.contains(write) || 2 * holders(self.size) > self.size,
                None => holders(copies.len()) > 0,
            }
        });
        Ok(())
    }

    pub fn restore_except(&mut self, absent: usize) -> Result<(), String> {
        let backup = self.backups.last().cloned().ok_or("there is no backup")?;
        self.check_copies()?;
        self.truth.writes.clear();
        self.stats.restores += 1;
        let token = format!("restore-{}", self.stats.restores);
        OWN.for_each(|host| self.stop(host));
        for host in (1..=self.size).filter(|host| *host != absent) {
            self.relist(host, self.size);
            let revision = RestoredRevision::BumpedBy(1_000_000_000);
            restore(&mut self[host], host, &backup, &token, revision)
                .map_err(|error| format!("failed to restore: {error}"))?;
        }
        Ok(())
    }

    /// Checks that an unknown peer does not take a serving cluster down.
    fn visit(&mut self, unknown_peer: UnknownPeer) -> Result<(), String> {
        self[UNKNOWN_PEER].token = if unknown_peer == UnknownPeer::Empty {
            "other"
        } else {
            TOKEN
        };
        self[UNKNOWN_PEER].list = vec![UNKNOWN_PEER];
        self.mount(UNKNOWN_PEER, None);
        let began_us = self.now_us;
        self.run_for(GRACE_US / 2)?;
        let is_alone = OWN.skip(self.size).all(|host| !self[host].is_supervised());
        let serves = self.is_ready() && is_alone && self.is_intact_since(began_us);
        self.stats.visits += u64::from(serves);
        self.stop(UNKNOWN_PEER);
        if !serves && unknown_peer != UnknownPeer::Empty {
            // An empty member cannot tell a cluster that has its token and lists its seat from its own, and joins it.
            return Ok(());
        }
        self[UNKNOWN_PEER].list = (1..=self.size).chain([UNKNOWN_PEER]).collect();
        let image = (unknown_peer != UnknownPeer::Empty).then(|| self.take_image(UNKNOWN_PEER));
        self.mount(UNKNOWN_PEER, image);
        for _ in 0..GRACE_US / TICK_US {
            (1..=self.size).for_each(|host| self.call_as(unknown_peer, host));
            self.run_for(TICK_US)?;
            if serves && !self.is_ready() {
                return Err("an unknown peer takes a serving cluster down".to_string());
            }
        }
        self.stop(UNKNOWN_PEER);
        Ok(())
    }

    fn call_as(&mut self, unknown_peer: UnknownPeer, host: usize) {
        let Some(mut caller) = self[UNKNOWN_PEER].core().map(LogCore::identity) else {
            return;
        };
        let mut address = UNKNOWN_PEER;
        if unknown_peer == UnknownPeer::Forger {
            let known = self[host].core().map(|core| core.identity().cluster_id);
            caller = Identity {
                cluster_id: known.filter(|_| self.random.coin()).unwrap_or(caller.cluster_id),
                member_id: self.random.bits(),
            };
            address = 1 + self.random.below(ALL.count() as u64) as usize;
        }
        self.accept_stream(host, u64::MAX, caller, self[UNKNOWN_PEER].standing(), address);
    }
}
