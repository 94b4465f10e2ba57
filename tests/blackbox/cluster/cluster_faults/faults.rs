//! Faults injected into the leader, and how long writes are unavailable after each.

use std::{collections::BTreeMap, time::Duration};

use tokio::{
    task::LocalSet,
    time::{Instant, sleep},
};

use super::workload::ClusterWithClients;
use support::{
    block_on,
    cluster::{Cluster, QUICK_ELECTIONS},
    proxy::PeerTrafficProxies,
    server::Program,
};

/// The maximum of the random delays before a fault, and between the recovery of writes and the end of the fault.
const DELAY_MAX_MS: u64 = 1500;

/// A fault of the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaderFault {
    /// The leader gets SIGKILL, and is restarted later.
    Killed,
    /// The leader gets SIGSTOP, and SIGCONT later.
    Paused,
    /// The leader is partitioned in both directions.
    Partitioned,
    /// The leader's outgoing messages are dropped.
    OutgoingDropped,
    /// The leader's incoming messages are dropped.
    IncomingDropped,
}

/// Recovery times by fault.
#[derive(Default)]
struct RecoveryTimes {
    /// The time from the fault until the first write sent after it is acknowledged.
    outages: BTreeMap<LeaderFault, Vec<Duration>>,
    /// The time from the end of the fault until the former leader acknowledges a write.
    returns: BTreeMap<LeaderFault, Vec<Duration>>,
}

impl RecoveryTimes {
    fn print(&self) {
        println!(
            "{:<15} {:>5} {:>26} {:>26}",
            "leader", "times", "without writes p50/max ms", "back after p50/max ms"
        );
        for (fault, outages) in &self.outages {
            let [outage, back] = [outages, &self.returns[fault]].map(|times| {
                let mut times: Vec<u128> = times.iter().map(Duration::as_millis).collect();
                times.sort_unstable();
                format!("{} / {}", times[times.len() / 2], times[times.len() - 1])
            });
            println!(
                "{:<15} {:>5} {outage:>26} {back:>26}",
                format!("{fault:?}"),
                outages.len()
            );
        }
    }
}

/// A cluster of three whose members reach each other through proxies.
struct FaultInjector {
    workload: ClusterWithClients,
    proxies: PeerTrafficProxies,
    times: RecoveryTimes,
}

/// Injects each fault `times` times, then checks the clients' history.
pub fn run(faults: &[LeaderFault], times: u64) {
    let mut cluster = Cluster::unstarted(&[Program::subject(); 3], &[QUICK_ELECTIONS]);
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    block_on(LocalSet::new().run_until(async {
        let mut run = FaultInjector {
            workload: ClusterWithClients::new(cluster, &[0, 1, 2]),
            proxies,
            times: RecoveryTimes::default(),
        };
        run.workload.wait_for_write(&[0, 1, 2]).await;
        for _ in 0..times {
            for fault in faults {
                run.run_fault(*fault).await;
            }
        }
        run.times.print();
        run.workload.finish().await;
    }));
}

impl FaultInjector {
    /// Injects and heals one fault, and waits until the former leader accepts writes again.
    async fn run_fault(&mut self, fault: LeaderFault) {
        let leader = self.workload.cluster.leader().await;
        random_delay().await;
        let others: Vec<usize> = (0..3).filter(|member| *member != leader).collect();
        let began = Instant::now();
        self.inject(fault, leader, &others);
        self.workload.wait_for_write(&others).await;
        self.times.outages.entry(fault).or_default().push(began.elapsed());
        random_delay().await;
        let healed = Instant::now();
        self.heal(fault, leader);
        self.workload.wait_for_write(&[leader]).await;
        self.times.returns.entry(fault).or_default().push(healed.elapsed());
        self.workload.check_clients().await;
    }

    fn inject(&mut self, fault: LeaderFault, leader: usize, others: &[usize]) {
        match fault {
            LeaderFault::Killed => self.workload.cluster.members[leader].kill(),
            LeaderFault::Paused => self.workload.cluster.members[leader].signal("STOP"),
            LeaderFault::Partitioned | LeaderFault::OutgoingDropped | LeaderFault::IncomingDropped => {
                for other in others {
                    if fault != LeaderFault::IncomingDropped {
                        self.proxies.cut(leader, *other);
                    }
                    if fault != LeaderFault::OutgoingDropped {
                        self.proxies.cut(*other, leader);
                    }
                }
            }
        }
    }

    fn heal(&mut self, fault: LeaderFault, leader: usize) {
        match fault {
            LeaderFault::Killed => {
                self.workload.cluster.members[leader]
                    .spawn()
                    .expect("the member restarts");
                self.proxies.register_processes(&self.workload.cluster);
            }
            LeaderFault::Paused => self.workload.cluster.members[leader].signal("CONT"),
            LeaderFault::Partitioned | LeaderFault::OutgoingDropped | LeaderFault::IncomingDropped => {
                self.proxies.heal()
            }
        }
    }
}

/// Sleeps for a random time.
async fn random_delay() {
    sleep(Duration::from_millis(support::random_below(DELAY_MAX_MS))).await;
}
