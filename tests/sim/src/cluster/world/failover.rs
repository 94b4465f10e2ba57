//! Single faults in an otherwise healthy cluster, which clients must hardly notice. The bounds are in simulated time.

use crate::cluster::SimulatedCluster;
use crate::cluster::network::NetworkConditions;
use ringd_log_core::consensus::node::quorum;

/// The time from one fault to the next: the fault, and the timeout of the requests that it has stranded.
const EPISODE_US: u64 = 7_000_000;
const FAULT_US: u64 = 2_500_000;
/// An election timeout and 200 ms.
const TIMEOUT_BOUND_US: u64 = 1_200_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    LeaderKilled,
    LeaderFrozen,
    LeaderCutOff,
    LeaderDiskStalled,
    FollowerDiskStalled,
    /// Too many disks are stalled for anything to commit.
    QuorumDisksStalled,
    /// Fewer voters than a quorum get a false report that the leader is gone.
    FalseReports,
}

pub const FAULTS: [Fault; 7] = [
    Fault::LeaderKilled,
    Fault::LeaderFrozen,
    Fault::LeaderCutOff,
    Fault::LeaderDiskStalled,
    Fault::FollowerDiskStalled,
    Fault::QuorumDisksStalled,
    Fault::FalseReports,
];

/// A fault and the time until the next one.
struct Episode {
    fault: Fault,
    leader: u64,
    began_us: u64,
    /// The highest term before the fault.
    term: u64,
}

impl Episode {
    /// How long a read or write at `member` may take; `None` if that member can't serve it.
    fn bound_us(&self, member: u64) -> Option<u64> {
        match self.fault {
            Fault::LeaderKilled | Fault::LeaderFrozen | Fault::LeaderCutOff if member == self.leader => None,
            Fault::QuorumDisksStalled => None,
            Fault::LeaderKilled => Some(100_000),
            _ => Some(TIMEOUT_BOUND_US),
        }
    }
}

impl SimulatedCluster {
    pub(super) fn run_episode(&mut self, fault: Fault) -> Result<(), String> {
        (self.is_load_running, self.load_target) = (true, None);
        // The fault comes at any moment between two ticks.
        let jitter_us = self.random.below(100_000);
        self.run_until(self.now_us + 100_000 + jitter_us, |_| Ok(()))?;
        let episode = Episode {
            fault,
            leader: self.leader()?,
            began_us: self.now_us,
            term: self.highest_term(),
        };
        self.begin_fault(&episode)?;
        let check = |world: &mut SimulatedCluster| world.check_episode(&episode);
        // A disk operation that begins in this time takes as long as the whole fault.
        self.run_until(episode.began_us + FAULT_US / 10, check)?;
        for member in self.members.values_mut() {
            member.disk.set_delay_us(10..200);
        }
        self.run_until(episode.began_us + EPISODE_US, check)
    }

    pub(super) fn run_until(
        &mut self,
        until_us: u64,
        check: impl Fn(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        while self.now_us < until_us {
            self.step()?;
            self.heal_due_faults()?;
            check(self)?;
        }
        Ok(())
    }

    fn begin_fault(&mut self, episode: &Episode) -> Result<(), String> {
        let (leader, until_us) = (episode.leader, self.now_us + FAULT_US);
        let followers: Vec<u64> = self.up().filter(|id| *id != leader).collect();
        let quorum = quorum(followers.len() + 1);
        let mut stalled = &followers[..0];
        match episode.fault {
            Fault::LeaderKilled => {
                self.crash(leader);
                // A follower reads a stream to its end before it dials again.
                let drained_us = self.now_us + NetworkConditions::healthy().delay_us.end;
                while self.network.next_due().is_some_and(|due_us| due_us <= drained_us) {
                    self.step()?;
                    self.heal_due_faults()?;
                }
                followers.iter().for_each(|id| self.report_gone(*id, leader));
            }
            Fault::LeaderFrozen => self.members.get_mut(&leader).expect("it leads").paused_us = until_us,
            Fault::LeaderCutOff => {
                followers.iter().for_each(|id| self.network.separate(*id, leader));
                self.nemesis.cut_until_us = until_us;
            }
            Fault::LeaderDiskStalled => stalled = std::slice::from_ref(&episode.leader),
            Fault::FollowerDiskStalled => stalled = &followers[..1],
            Fault::QuorumDisksStalled => stalled = &followers[..quorum],
            Fault::FalseReports => followers[1..quorum].iter().for_each(|id| self.report_gone(*id, leader)),
        }
        for id in stalled {
            let member = self.members.get_mut(id).expect("the member is up");
            member.disk.set_delay_us(FAULT_US..FAULT_US + 1);
        }
        Ok(())
    }

    fn highest_term(&mut self) -> u64 {
        let cores = self.members.values_mut().filter_map(|member| member.core.as_mut());
        cores.map(|core| core.node().term()).max().unwrap_or(0)
    }

    fn check_episode(&mut self, episode: &Episode) -> Result<(), String> {
        let fault = episode.fault;
        for (member, since_us) in self.clients.iter().filter_map(|client| client.pending_operation()) {
            let waited_us = self.now_us - since_us.max(episode.began_us);
            if episode.bound_us(member).is_some_and(|bound_us| waited_us > bound_us) {
                return Err(format!(
                    "{fault:?}: a client of member {member} has waited {waited_us} µs"
                ));
            }
        }
        if matches!(fault, Fault::FalseReports | Fault::FollowerDiskStalled) && self.highest_term() > episode.term {
            return Err(format!("{fault:?} caused an election"));
        }
        self.leading().into_iter().try_for_each(|id| self.check_commit(id))
    }

    /// Fails if leader `id` has committed an entry that no quorum has persisted.
    fn check_commit(&mut self, id: u64) -> Result<(), String> {
        let mut cores = self
            .members
            .values_mut()
            .filter_map(|member| Some(member.core.as_mut()?.node()));
        let leader = cores.find(|node| node.id() == id).expect("it leads");
        let (commit, voters) = (leader.commit_index(), leader.conf_state().voters.len());
        // A member that is down may have the entry.
        let behind = (self.members.values_mut())
            .filter_map(|member| Some(member.core.as_mut()?.node().persisted_index()))
            .filter(|persisted| *persisted < commit);
        match voters - behind.count() >= quorum(voters) {
            true => Ok(()),
            false => Err(format!("entry {commit} is committed, but not durable on a quorum")),
        }
    }
}
