//! The nemesis: injects faults and later heals them.

use crate::cluster::network::NetworkConditions;
use crate::cluster::{InjectedBug, SimulatedCluster};
use crate::load::SHORT_LEASES;
use ringd_disk::faulty::DiskFaultRule;
use ringd_disk::medium::SeededRng;
use ringd_log_core::peer_protocol::messages::TransportEvent;
use ringd_proto::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often members are notified of their peers' connectivity, in microseconds.
const CONNECTIONS_US: u64 = 1_000_000;
/// The time before the first fault.
const QUIET_US: u64 = 3_000_000;

/// The disk operations that can fail. Repeats increase the probability.
const OPERATIONS: [&str; 9] = [
    "write",
    "write",
    "sync",
    "sync",
    "read",
    "open",
    "rename",
    "allocate",
    "sync directory",
];

/// The fault schedule.
pub struct FaultSchedule {
    /// No new faults are injected after this time.
    pub ends_us: u64,
    next_us: u64,
    connections_us: u64,
    /// The maximum time between two faults.
    interval_max_us: u64,
    /// Members that are down, and until when.
    pub down: BTreeMap<u64, u64>,
    /// Members whose disk is full, and until when.
    pub full: BTreeMap<u64, u64>,
    /// Whether disks fail and fill up.
    bad_disks: bool,
    /// When the current partition heals.
    pub cut_until_us: u64,
    /// A member to crash right after the current simulation step.
    pub doomed: Option<u64>,
    /// The only members that get the leader's entries, until the next fault.
    pub only_holders: Option<Vec<u64>>,
    /// Whether clocks drift and jump.
    clocks: bool,
    /// Whether members are added and removed during the simulation.
    pub membership: bool,
    /// Whether a partition leaves its links some bandwidth.
    pub narrows_links: bool,
    /// The last reported connectivity of each pair of members.
    connected: BTreeMap<(u64, u64), bool>,
}

impl FaultSchedule {
    pub fn draw(random: &mut SeededRng) -> FaultSchedule {
        let intervals_us = [400_000, 1_500_000, 4_000_000];
        FaultSchedule {
            ends_us: QUIET_US + 5_000_000 + random.below(25_000_000),
            next_us: QUIET_US,
            connections_us: 0,
            interval_max_us: intervals_us[random.below(3) as usize],
            down: BTreeMap::new(),
            full: BTreeMap::new(),
            bad_disks: random.coin(),
            cut_until_us: 0,
            doomed: None,
            only_holders: None,
            clocks: random.below(3) == 0,
            membership: false,
            narrows_links: false,
            connected: BTreeMap::new(),
        }
    }

    /// Delays and spreads out the faults, so that learners can join before the first one, and members can stay caught
    /// up long enough for automatic membership changes.
    pub fn make_time_for_the_autopilot(&mut self) {
        self.next_us += 7_000_000;
        self.ends_us += 15_000_000;
        self.interval_max_us += 2_000_000;
    }

    pub fn inject_next_at(&mut self, time_us: u64) {
        self.next_us = time_us;
    }

    /// Leaves the choice of faults to a script.
    pub fn disable(&mut self) {
        (self.next_us, self.ends_us) = (u64::MAX, u64::MAX);
    }

    /// Makes the next report of connectivity tell member `id`, which has restarted, and the others of each other.
    pub fn forget_connections_of(&mut self, id: u64) {
        self.connected.retain(|(own, peer), _| *own != id && *peer != id);
    }

    /// The time at which the next fault is injected or healed.
    pub fn next_us(&self) -> u64 {
        let over = self.down.values().chain(self.full.values()).min();
        let over = over.copied().unwrap_or(u64::MAX);
        self.next_us.min(self.connections_us).min(over)
    }
}

impl SimulatedCluster {
    /// Heals the faults that have run out, and injects the next one if it is due.
    pub(in crate::cluster) fn inject_faults(&mut self) -> Result<(), String> {
        self.heal_due_faults()?;
        if let Some(id) = self.nemesis.doomed.take().filter(|id| self.members[id].core.is_some()) {
            self.crash(id);
        }
        if self.now_us < self.nemesis.next_us {
            return Ok(());
        }
        self.nemesis.next_us = self.now_us + 1 + self.random.below(self.nemesis.interval_max_us);
        if self.disturb_autopilot() {
            return Ok(());
        }
        if self.rewrites.is_some() && self.random.coin() {
            return self.provoke_rewrite();
        }
        if self.nemesis.only_holders.is_some() || self.plan.has_corruption && self.one_in(3) {
            return self.inject_corruption();
        }
        match self.random.below(23) {
            20 if self.nemesis.bad_disks => self.break_a_disk(&OPERATIONS),
            // Skip this fault with small WAL segments: a batch larger than one needs space beyond the preallocation.
            21 if self.nemesis.bad_disks && self.plan.segment_bytes.is_none() => self.fill_a_disk(),
            0..4 => self.crash_members(),
            4..6 => self.pause_member(),
            6..10 => self.partition_network(),
            10..12 => {
                let conditions = NetworkConditions::draw(&mut self.random);
                self.network.set_conditions(conditions);
            }
            12..14 => self.slow_a_disk(),
            14 if self.nemesis.clocks => self.disturb_a_clock(),
            15..17 => self.move_watches(),
            17 => self.move_leadership(),
            22 => self.report_falsely_gone(),
            _ if self.nemesis.membership => self.change_membership(),
            _ => {}
        }
        Ok(())
    }

    /// Heals the faults that have run out, and reports connectivity.
    pub(in crate::cluster) fn heal_due_faults(&mut self) -> Result<(), String> {
        let now_us = self.now_us;
        for (id, _) in self.nemesis.full.extract_if(.., |_, until| *until <= now_us) {
            let member = self.members.get_mut(&id).expect("the member exists");
            member.disk.set_capacity(None);
            if self.rewrites.is_some() {
                member.disk.clear_faults();
            }
        }
        let due: Vec<u64> = self
            .nemesis
            .down
            .iter()
            .filter(|(_, until)| **until <= self.now_us)
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            self.nemesis.down.remove(&id);
            self.start(id)?;
        }
        if self.nemesis.cut_until_us <= self.now_us {
            self.network.heal();
        }
        if self.nemesis.connections_us <= self.now_us {
            self.nemesis.connections_us = self.now_us + CONNECTIONS_US;
            self.report_connectivity();
            self.start_added_members()?;
            self.serve_autopilots();
            if self.plan.has_corruption {
                self.scrub()?;
            }
        }
        Ok(())
    }

    /// Heals all faults and stops injecting new ones.
    pub(in crate::cluster) fn stop_faults(&mut self) -> Result<(), String> {
        self.network.heal();
        self.network.set_conditions(NetworkConditions::healthy());
        self.nemesis.cut_until_us = 0;
        self.nemesis.next_us = u64::MAX;
        for until in self.nemesis.down.values_mut().chain(self.nemesis.full.values_mut()) {
            *until = self.now_us;
        }
        for member in self.members.values_mut() {
            member.paused_us = member.paused_us.min(self.now_us);
            member.wake_us = member.wake_us.min(self.now_us);
            member.clock.drift(self.now_us, 0);
            member.disk.set_delay_us(10..200);
        }
        self.heal_due_faults()
    }

    pub(in crate::cluster) fn pick_member(&mut self) -> Option<u64> {
        let leading = self.leading();
        // Prefer a leader as the target of a fault.
        if !leading.is_empty() && self.random.coin() {
            return leading.last().copied();
        }
        let up: Vec<u64> = self.up().collect();
        (!up.is_empty()).then(|| up[self.random.below(up.len() as u64) as usize])
    }

    fn crash_members(&mut self) {
        let all = self.one_in(6);
        let Some(one) = self.pick_member() else { return };
        let ids: Vec<u64> = if all { self.up().collect() } else { vec![one] };
        ids.into_iter().for_each(|id| self.crash(id));
    }

    /// Crashes a member and schedules its restart.
    pub(in crate::cluster) fn crash(&mut self, id: u64) {
        self.report.crashes += 1;
        let (seed, is_power_cut) = (self.random.bits(), self.is_scripted || self.random.below(3) > 0);
        self.report.power_cuts += u64::from(is_power_cut);
        let down_us = self.random.below(3_000_000);
        let member = self.members.get_mut(&id).expect("the member is up");
        if let Some(core) = &member.core {
            self.report.checkpoints += core.pages().root().generation();
            self.report.read_back += core.entries_read_back();
        }
        // A sole voter's startup waits for space if its WAL segment is used up, and no fault heals during a startup.
        let is_sole_voter = member.core.as_mut().is_some_and(|core| core.node().is_sole_voter());
        let full_until_us = self.nemesis.full.get(&id).filter(|_| is_sole_voter);
        let down_us = down_us.max(full_until_us.map_or(0, |until| until.saturating_sub(self.now_us)));
        member.crash(seed, is_power_cut);
        if !is_power_cut {
            self.up()
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|own| self.report_gone(own, id));
        }
        self.nemesis.down.insert(id, self.now_us + 1 + down_us);
    }

    /// Tells member `own` that the connections of member `id` have closed and its port refuses.
    pub(super) fn report_gone(&mut self, own: u64, id: u64) {
        let member = self.members.get_mut(&own).expect("the member exists");
        let follows = member
            .core
            .as_ref()
            .is_some_and(|core| core.raft_status().leader() == id);
        self.report.leaders_gone += u64::from(follows);
        member.inbox.push(TransportEvent::Gone(id));
        member.wake(self.now_us);
    }

    /// A firewall makes a living member look gone to another.
    fn report_falsely_gone(&mut self) {
        if let (Some(id), Some(own)) = (self.pick_member(), self.pick_member()) {
            self.report_gone(own, id);
        }
    }

    fn pause_member(&mut self) {
        let Some(id) = self.pick_member() else { return };
        self.report.pauses += 1;
        let time_us = 100_000 + self.random.below(6_000_000);
        let member = self.members.get_mut(&id).expect("the member is up");
        member.paused_us = self.now_us + time_us;
    }

    /// Splits the cluster in two or isolates one member, in one or both directions.
    fn partition_network(&mut self) {
        self.report.partitions += 1;
        let ids: Vec<u64> = self.members.keys().copied().collect();
        let alone = self.pick_member();
        let is_split = self.random.below(3) == 0;
        let bits = self.random.bits();
        let one_way = self.random.below(4);
        let side = |id: u64| {
            if is_split {
                bits >> (id % 64) & 1 == 1
            } else {
                Some(id) == alone
            }
        };
        for from in &ids {
            for to in ids.iter().filter(|to| side(**to) != side(*from)) {
                let is_cut = match one_way {
                    0 => side(*from),
                    1 => side(*to),
                    _ => true,
                };
                if is_cut && self.nemesis.narrows_links {
                    self.network.narrow(*from, *to, 16 << self.random.below(6));
                } else if is_cut {
                    self.network.cut(*from, *to);
                }
            }
        }
        self.nemesis.cut_until_us = self.now_us + 200_000 + self.random.below(6_000_000);
    }

    fn slow_a_disk(&mut self) {
        let Some(id) = self.pick_member() else { return };
        let delays = [10..200, 1_000..20_000, 20_000..100_000, 300_000..2_500_000];
        let delay = delays[self.random.below(4) as usize].clone();
        let member = self.members.get_mut(&id).expect("the member is up");
        member.disk.set_delay_us(delay);
    }

    /// Makes an upcoming operation on a member's WAL, page file or any file fail.
    pub(super) fn break_a_disk(&mut self, operations: &[&'static str]) {
        let Some(id) = self.pick_member() else { return };
        let operation = operations[self.random.below(operations.len() as u64) as usize];
        let path = ["wal", "db", ""][self.random.below(3) as usize];
        let skip = self.random.below(5);
        self.break_disk(id, operation, path, skip);
    }

    pub(super) fn break_disk(&mut self, id: u64, operation: &'static str, path: &str, skip: u64) {
        let fault = DiskFaultRule {
            operation,
            path: path.to_string(),
            skip,
            times: 1,
            errno: Errno::IO,
        };
        let member = self.members.get_mut(&id).expect("the member is up");
        member.disk.add_fault(fault);
        member.is_disk_failing = true;
    }

    /// Temporarily leaves a member's disk with little or no free space, or those of all running members. Only then are
    /// writes refused, because a member that alone is out of space goes out of service.
    fn fill_a_disk(&mut self) {
        let Some(id) = self.pick_member() else { return };
        let free_bytes = [0, 64 << 10, 2 << 20][self.random.below(3) as usize];
        let free_bytes = self.random.below(free_bytes + 1);
        let until_us = self.now_us + 500_000 + self.random.below(8_000_000);
        let fills_all = until_us.is_multiple_of(3);
        for other in Vec::from_iter(self.up().filter(|other| fills_all || *other == id)) {
            self.fill_disk(other, free_bytes, until_us);
        }
    }

    pub(super) fn fill_disk(&mut self, id: u64, free_bytes: u64, until_us: u64) {
        self.report.full_disks += 1;
        let member = self.members.get_mut(&id).expect("the member is up");
        let allocated = member.disk.volume().allocated();
        member.disk.set_capacity(Some(allocated + free_bytes));
        self.nemesis.full.insert(id, until_us);
    }

    fn disturb_a_clock(&mut self) {
        let Some(id) = self.pick_member() else { return };
        let jumps = self.random.coin();
        let by = self.random.below(4_000_000);
        let drift = self.random.below(200_000) as i64 - 100_000;
        let member = self.members.get_mut(&id).expect("the member is up");
        if jumps {
            self.report.jumps += 1;
            member.clock.jump(self.now_us, by);
        } else {
            member.clock.drift(self.now_us, drift);
        }
        member.wake(self.now_us);
    }

    /// Moves a client's watches from one member to another.
    fn move_watches(&mut self) {
        let up: Vec<u64> = self.up().collect();
        if up.len() < 2 {
            return;
        }
        let one = up[self.random.below(up.len() as u64) as usize];
        let other = up[self.random.below(up.len() as u64) as usize];
        if one == other {
            return;
        }
        let now_us = self.now_us;
        let mut one = self.members.remove(&one).expect("the member is up");
        let other = self.members.get_mut(&other).expect("the member is up");
        if let [Some(core), Some(other_core)] = [&one.core, &other.core] {
            let (now, other_now) = (one.now(now_us), other.now(now_us));
            one.watchers
                .exchange(core, now, &mut other.watchers, other_core, other_now);
        }
        self.members.insert(one.id, one);
    }

    fn report_connectivity(&mut self) {
        let ids: Vec<u64> = self.members.keys().copied().collect();
        let now_us = self.now_us;
        for own in &ids {
            for id in ids.iter().filter(|id| *id != own) {
                let other_is_up = self.members[id].is_awake(now_us);
                let is_connected = other_is_up && self.network.connects(*id, *own) && self.network.connects(*own, *id);
                let features = self.members[id].features();
                let other = self.members[id].core.as_ref();
                let is_removed = is_connected && other.is_some_and(|core| core.state().members().is_removed(*own));
                let member = self.members.get_mut(own).expect("the member exists");
                if member.core.is_none() {
                    self.nemesis.connected.remove(&(*own, *id));
                    continue;
                }
                if is_removed {
                    // A removed member that sends nothing learns of its removal when its streams are rejected.
                    member.inbox.push(TransportEvent::Removed { by: *id });
                    member.wake(now_us);
                }
                if self.nemesis.connected.insert((*own, *id), is_connected) != Some(is_connected) {
                    member.inbox.push(TransportEvent::Connected { id: *id, is_connected });
                    let is_hidden = self.canary == InjectedBug::NoDeltaSubstitutes && features.is_empty();
                    if is_connected && !is_hidden {
                        member.inbox.push(TransportEvent::Supports { id: *id, features });
                    }
                    member.wake(now_us);
                }
            }
        }
    }

    /// Injects the bug `UnconfirmedExpiry`: a member revokes a lease at the deadline that it saw as leader, even if it
    /// is no longer the leader.
    pub(in crate::cluster) fn expire_without_quorum(&mut self, id: u64) {
        if self.canary != InjectedBug::UnconfirmedExpiry {
            return;
        }
        let member = self.members.get_mut(&id).expect("the member exists");
        let now = member.now(self.now_us);
        let Some(core) = member.core.as_mut() else { return };
        for lease in SHORT_LEASES {
            let left = core.state().lessor().time_to_live(lease, false, now);
            if let Some(left) = left.as_ref().and_then(|lease| lease.remaining_s) {
                // The remaining TTL is rounded down to whole seconds.
                let ends = now + Duration::from_secs(left.unsigned_abs() + 1);
                member.deadlines.insert(lease, ends);
            } else if member.deadlines.get(&lease).is_some_and(|ends| *ends <= now) {
                member.deadlines.remove(&lease);
                let request = InternalRaftRequest {
                    lease_revoke: Some(LeaseRevokeRequest { id: lease }),
                    ..Default::default()
                };
                core.propose_internal(request, now);
            }
        }
    }
}
