//! Gives each member's syncs a time from 0.1 ms to 1.5 s, and checks that slow disks only slow the cluster down:
//!
//! * If a quorum's syncs take at most half the election timeout, writes resume.
//! * A quorum elects a leader with any of these times, as etcd's does.
//! * A leader stays if its syncs take at most twice as long as those of the other voters.

use crate::cluster::SimulatedCluster;
use crate::model::Op;
use ringd_disk::medium::SeededRng;
use ringd_log_core::consensus::node::quorum;

const ELECTION_TIMEOUT_US: u64 = 1_000_000;
/// The times that a sync may take. Repeats increase the probability.
const SYNC_US: [u64; 12] = [
    100, 100, 2_000, 20_000, 100_000, 300_000, 500_000, 500_000, 500_000, 600_000, 1_200_000, 1_500_000,
];
/// The most time between two draws of the sync times.
const REDRAW_INTERVAL_MAX_US: u64 = 20_000_000;
/// The time in which a leader is elected and writes resume.
const RESUME_TIMEOUT_US: u64 = 30_000_000;
/// How long a leader is watched on a slow disk.
const WATCH_US: u64 = 6_000_000;

pub(super) struct SyncTimes {
    random: SeededRng,
    redraw_at_us: u64,
}

impl SyncTimes {
    pub fn new(mut random: SeededRng) -> SyncTimes {
        let redraw_at_us = random.below(REDRAW_INTERVAL_MAX_US / 4);
        SyncTimes { random, redraw_at_us }
    }

    fn draw(&mut self) -> u64 {
        SYNC_US[self.random.below(SYNC_US.len() as u64) as usize]
    }
}

impl SimulatedCluster {
    pub(super) fn change_sync_times(&mut self) {
        let Some(times) = (self.mixed.sync_times.as_mut()).filter(|times| times.redraw_at_us <= self.now_us) else {
            return;
        };
        times.redraw_at_us = self.now_us + times.random.below(REDRAW_INTERVAL_MAX_US);
        self.draw_sync_times();
    }

    /// Members often share their storage, so in half of the draws all have the same time.
    fn draw_sync_times(&mut self) {
        let Some(times) = &mut self.mixed.sync_times else {
            return;
        };
        let shared = times.random.coin().then(|| times.draw());
        for member in self.members.values_mut() {
            member.set_sync_us(shared.unwrap_or_else(|| times.draw()));
        }
    }

    pub(super) fn set_sync_times(&mut self, sync_us: u64) {
        (self.members.values_mut()).for_each(|member| member.set_sync_us(sync_us));
    }

    /// The voters, according to the member with the highest applied index.
    pub(super) fn voters(&self) -> Vec<u64> {
        let up = self.members.values().filter_map(|member| member.core.as_ref());
        let newest = up.max_by_key(|core| core.state().applied_index());
        let voters = newest.into_iter().flat_map(|core| core.state().members().voters());
        voters.map(|voter| voter.id).collect()
    }

    /// The slowest sync in the fastest quorum of voters that are up and intact; `None` if there is no such quorum.
    fn quorum_sync_us(&self) -> Option<u64> {
        let voters = self.voters();
        let members = voters.iter().filter_map(|id| self.members.get(id));
        let usable = members.filter(|member| member.core.is_some() && !member.is_tainted);
        let mut times: Vec<u64> = usable.map(|member| member.sync_us()).collect();
        times.sort_unstable();
        times.get(quorum(voters.len()) - 1).copied()
    }

    /// Waits until a write that is sent from now on is acknowledged.
    pub(super) fn await_write(&mut self, what: &str) -> Result<(), String> {
        let first = self.history.operations.len();
        self.wait_within(RESUME_TIMEOUT_US, what, |world| {
            let mut operations = world.history.operations[first..].iter();
            operations.any(|call| !matches!(call.op, Op::Get { .. }) && call.returned.is_some())
        })
    }

    /// Requires of the cluster what its quorum's disks allow.
    pub(super) fn await_progress(&mut self) -> Result<(), String> {
        let Some(sync_us) = self.quorum_sync_us() else {
            return Ok(());
        };
        let times = Vec::from_iter(self.members.values().map(|member| (member.id, member.sync_us())));
        if sync_us <= ELECTION_TIMEOUT_US / 2 {
            return self.await_write(&format!("writes resume with the sync times {times:?}"));
        }
        let what = format!("a leader is elected with the sync times {times:?}");
        self.wait_within(RESUME_TIMEOUT_US, &what, |world| !world.leading().is_empty())
    }

    /// Call this when the other faults have stopped. Afterwards the disks are fast.
    pub(super) fn recover_on_slow_disks(&mut self) -> Result<(), String> {
        if self.mixed.sync_times.is_some() {
            self.await_progress()?;
            self.set_sync_times(0);
        }
        Ok(())
    }

    /// Slows the disks of a cluster that has recovered, watches its leader, and kills it. Afterwards they are fast.
    pub(super) fn fail_over_on_slow_disks(&mut self) -> Result<(), String> {
        let Some(times) = &mut self.mixed.sync_times else {
            return Ok(());
        };
        let (followers_us, watches_leader) = (times.draw(), times.random.coin());
        self.await_settled()?;
        if watches_leader {
            self.watch_slow_leader(followers_us)?;
        }
        self.draw_sync_times();
        if let Some(leader) = self.leading().pop().filter(|_| self.voters().len() >= 3) {
            self.crash(leader);
            self.nemesis.down.remove(&leader);
            let is_slow = self.quorum_sync_us() >= Some(ELECTION_TIMEOUT_US / 2);
            self.await_progress()?;
            self.report.slow_elections += u64::from(is_slow);
            self.nemesis.down.insert(leader, self.now_us);
        }
        self.set_sync_times(0);
        // A member whose slow sync is still in flight could fall behind, and take a snapshot from a diverged member.
        self.run_until(self.now_us + SYNC_US[SYNC_US.len() - 1], |_| Ok(()))?;
        self.await_settled()
    }

    /// Waits until writes succeed, and every member serves them in the term of the only leader.
    pub(super) fn await_settled(&mut self) -> Result<(), String> {
        self.await_write("writes resume on fast disks")?;
        self.await_followers()
    }

    pub(super) fn await_followers(&mut self) -> Result<(), String> {
        self.wait("all members follow one leader", |world| {
            let (leading, applied) = (world.leading(), world.ledger.applied());
            let follows = |id: &u64| {
                let core = world.members.get(id).and_then(|member| member.core.as_ref());
                core.is_some_and(|core| {
                    (core.is_ready() || world.is_outvoted(*id))
                        && leading == [core.raft_status().leader()]
                        && core.state().applied_index() == applied
                })
            };
            world.transfers.is_empty() && leading.len() == 1 && world.current().iter().all(follows)
        })
    }

    pub(super) fn watch_slow_leader(&mut self, followers_us: u64) -> Result<(), String> {
        // The autopilot moves the leadership for its own reasons, and a disk fault may be still to come.
        let has_other_cause = self.plan.roles.is_some() || self.members.values().any(|member| member.is_disk_failing);
        let Some(leader) = self.leading().pop().filter(|_| !has_other_cause) else {
            return Ok(());
        };
        let (leader_us, terms) = ((2 * followers_us).min(1_500_000), self.leaders.len());
        self.set_sync_times(followers_us);
        self.members.get_mut(&leader).expect("it leads").set_sync_us(leader_us);
        self.run_until(self.now_us + WATCH_US, |world| {
            match world.leaders.len() == terms && world.leading() == [leader] {
                true => Ok(()),
                false => Err(format!(
                    "a working leader was replaced: its syncs take {leader_us} µs, the others' {followers_us} µs"
                )),
            }
        })?;
        self.report.slow_leaders += u64::from(leader_us >= ELECTION_TIMEOUT_US);
        Ok(())
    }
}
