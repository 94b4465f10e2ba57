//! The invariants of a site.
//!
//! * Two clusters are not both ready for longer than [`GRACE_US`] while they can reach each other: the network is
//!   intact, and a member of one has the address of one of the other in its list or its membership. Clusters can
//!   form apart, and need a probe to notice each other afterwards.
//! * Ready members under one leader have the same data, and each has the writes that it has acknowledged.
//! * A restored member first serves in a lineage that a restore has founded since its member last ran.
//! * No member, and no advice, destroys the last copy of an acknowledged write.
//! * An unknown peer never makes a serving member unready.
//! * No member bootstraps while a cluster calls it, recovers beside a ready cluster, or leaves without being removed.

use super::host::{Mode, OWN, Restoration};
use super::state::Site;
use super::volumes::writes_on;
use ringd_log_core::lineage::Claim;
use std::collections::BTreeSet;

/// A peer that agreed is asked again after 5 s, and the greater cluster leaves the other 3 s, each plus a round.
pub const GRACE_US: u64 = 12_000_000;
/// Without `auto` there are no probes to wait for: a call, and two probes of readiness.
const LINEAGE_GRACE_US: u64 = 2_000_000;
const ROUND_MAX_US: u64 = 2_000_000;

impl Site {
    pub fn is_intact_since(&self, time_us: u64) -> bool {
        self.faults.proxy.is_none() && self.faults.split.is_none() && self.faults.healed_us <= time_us
    }

    fn rivals(&self) -> Option<(usize, usize)> {
        let ready = || OWN.filter_map(|host| Some((host, self[host].process.ready_under?)));
        let mut pairs = ready().flat_map(|one| ready().map(move |other| (one, other)));
        let members = |leader: usize| OWN.filter(move |host| self.leader_of(*host) == Some(leader));
        let reaches = |host: usize, peer| self[host].knows(peer) || self.has_moved(peer, host);
        let knows = |one, other| members(one).any(|host| members(other).any(|peer| reaches(host, peer)));
        let rivals = pairs.find(|(one, other)| one.1 != other.1 && knows(one.1, other.1));
        rivals.map(|(one, other)| (one.0, other.0))
    }

    /// Whether a member has moved from one host to the other, and both still have its lineage.
    fn has_moved(&self, from: usize, to: usize) -> bool {
        self.truth.moves.contains(&(from, to)) && self[from].standing().claim == self[to].standing().claim
    }

    /// With `auto`, the operator also reverts volumes, whose members then break raft's promises.
    pub fn check_data(&self) -> Result<(), String> {
        let ready = OWN.filter(|host| self[*host].mode != Mode::Auto);
        let ready = Vec::from_iter(ready.filter_map(|host| Some((host, self[host].process.ready_under?))));
        let state = |host: usize| self[host].core().expect("it is ready").state();
        for &(host, leader) in &ready {
            let keys = state(host).keys();
            let lacks = |write: &&u64| keys.get(write.to_string().as_bytes(), i64::MAX).is_none();
            if let Some(write) = self[host].process.writes.iter().find(lacks) {
                return Err(format!(
                    "m{host} serves different data than it has acknowledged: {write} is gone"
                ));
            }
            let summary = |host| (state(host).readable().revision, state(host).keys().keys());
            let is_level = |other: usize| state(other).applied_index() == state(host).applied_index();
            let differs =
                |other: &&(usize, usize)| other.1 == leader && is_level(other.0) && summary(other.0) != summary(host);
            if let Some((other, _)) = ready.iter().find(differs) {
                return Err(format!("m{host} and m{other} serve different data"));
            }
        }
        Ok(())
    }

    /// Records the lineage in which a host begins to serve.
    pub fn check_first_service(&mut self, host: usize) -> Result<(), String> {
        let standing = self[host].standing();
        let Claim::Founded(lineage) = standing.claim else {
            return Ok(());
        };
        let is_new = self.truth.served.insert((lineage.id, standing.member_id));
        if self[host].restoration.take().is_some() && !is_new {
            return Err(format!(
                "m{host} undoes a restore: it serves in a lineage in which it has served before"
            ));
        }
        Ok(())
    }

    /// Checks a startup that is about to remove all other members.
    pub fn check_forced_start(&self, host: usize) -> Result<(), String> {
        let is_first = |restore: Restoration| restore.size > 1 && restore.lifetimes == self[host].member.lifetimes;
        if self[host].restoration.is_some_and(is_first) {
            return Err(format!("m{host} undoes a restore: it removes the other members"));
        }
        Ok(())
    }

    pub fn check_rivalry(&mut self) -> Result<(), String> {
        let Some((one, other)) = self.rivals().filter(|_| self.is_intact_since(self.now_us)) else {
            self.truth.rivalry_us = None;
            return Ok(());
        };
        self.stats.rivalries += 1;
        let grace_us = if self[one].mode == Mode::Auto {
            GRACE_US
        } else {
            LINEAGE_GRACE_US
        };
        if self.now_us > *self.truth.rivalry_us.get_or_insert(self.now_us) + grace_us {
            return Err(format!("two clusters are ready: those of m{one} and m{other}"));
        }
        Ok(())
    }

    pub fn copies(&self) -> Vec<BTreeSet<u64>> {
        OWN.map(|host| writes_on(&self[host].member.disk)).collect()
    }

    pub fn check_copies(&self) -> Result<(), String> {
        let mut missing = self.truth.writes.clone();
        for host in OWN {
            if !missing.is_empty() {
                missing = &missing - &writes_on(&self[host].member.disk);
            }
        }
        match missing.len() {
            0 => Ok(()),
            count => Err(format!("the last copy of {count} acknowledged writes is destroyed")),
        }
    }

    pub fn check_bootstrap(&self, host: usize) -> Result<(), String> {
        let started_us = self[host].process.started_us;
        let calls = |caller: &usize| self[*caller].dials(host) && self[*caller].process.started_us <= started_us;
        match OWN.into_iter().find(calls).filter(|_| self.is_intact_since(started_us)) {
            Some(caller) => Err(format!("m{host} bootstraps a second cluster while m{caller} calls it")),
            None => Ok(()),
        }
    }

    /// A host that `host` can know of, and that has been ready for longer than a round takes.
    fn ready_neighbour(&self, host: usize) -> Option<usize> {
        let since_us = self.now_us.saturating_sub(ROUND_MAX_US);
        let serves = |other: &usize| {
            let process = &self[*other].process;
            let is_known = self[host].knows(*other) || self[*other].dials(host);
            is_known && process.ready_under.is_some() && process.ready_us <= since_us
        };
        OWN.into_iter().find(serves).filter(|_| self.is_intact_since(since_us))
    }

    pub fn check_restore_advice(&self, host: usize) -> Result<(), String> {
        match self.ready_neighbour(host) {
            Some(other) => Err(format!(
                "m{host} advises a restore beside the ready cluster of m{other}"
            )),
            None => Ok(()),
        }
    }

    pub fn check_recovery(&self, host: usize) -> Result<(), String> {
        match self.ready_neighbour(host) {
            Some(other) => Err(format!("m{host} recovers beside the ready cluster of m{other}")),
            None => Ok(()),
        }
    }

    pub fn check_departure(&self, host: usize) -> Result<(), String> {
        let id = self[host].core().map(|core| core.identity().member_id);
        if id.is_some_and(|id| !self.truth.removed.contains(&id)) {
            return Err(format!("m{host} sets its data aside without having been removed"));
        }
        Ok(())
    }
}
