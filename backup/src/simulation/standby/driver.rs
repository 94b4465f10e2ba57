//! Runs the processes of `ringctl` between a source and two standbys, which have the same cluster ID.

use super::clients::{Clients, PREFIX, counter};
use super::link::{DELAY_MAX, Link, Network, RoleChange};
use super::site::Site;
use crate::Result;
use crate::simulation::checks::{Check, Violation};
use crate::standby::metrics::ReplicationMetrics;
use crate::standby::{self, Clusters, RoleStatus, Switchover, SwitchoverOptions, SwitchoverStep};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use ringd_state_machine::state_table::ClusterRole;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

const STEPS: usize = 40;
const ROUND: Duration = Duration::from_millis(250);
/// Fences are polled, so the lag may ignore one for this long.
const FENCE_LAG: Duration = Duration::from_secs(2);
const OPTIONS: SwitchoverOptions = SwitchoverOptions {
    bump: 1_000_000,
    limit: Duration::from_secs(30),
    are_writers_stopped: false,
    waits_for_source_stop: false,
    allows_empty: false,
};

/// The sites of `--endpoints` and `--to`. Site 0 is the first source.
type Route = (usize, usize);
const ROUTES: [Route; 4] = [(0, 1), (0, 2), (1, 0), (2, 0)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setup {
    Ringd,
    Etcd,
    /// The standbys up to this site copy only the prefix.
    Prefix {
        last: usize,
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// The next four start a process, and do not wait for it.
    Replicate(Route),
    Switch(Route),
    SwitchAndStop(Route),
    Undo(Route),
    /// Stops the source, and promotes the destination.
    Promote(Route),
    KillCommands,
    KillReplicator,
    Partition(Option<usize>),
    Hold(RoleChange),
    Release,
    UseLock,
    ReleaseLock,
    ChangePassword,
    Compact,
    /// Lets the clients run for this many milliseconds.
    Wait(u64),
    ExpectOpen(usize),
    ExpectCaughtUp(usize),
}

struct ReplicatorProcess {
    route: Route,
    task: JoinHandle<Result<()>>,
    metrics: Arc<ReplicationMetrics>,
}

struct Simulation {
    random: StdRng,
    setup: Setup,
    network: Rc<Network>,
    clients: Clients,
    replicators: Vec<ReplicatorProcess>,
    commands: Vec<JoinHandle<Result<()>>>,
    /// Whether site 0 has been a standby. The lag behind a standby says nothing about the open cluster.
    was_reversed: bool,
}

pub(super) async fn run_script(seed: u64, setup: Setup, steps: &[Step]) -> Vec<Violation> {
    let mut simulation = Simulation::start(StdRng::seed_from_u64(seed), setup).await;
    simulation.run(&[Step::Wait(3000)]).await;
    simulation.run(steps).await;
    simulation.end().await
}

/// Runs random commands under random faults. Returns the violations, and how often the writes moved meanwhile.
pub(super) async fn run(seed: u64) -> (Vec<Violation>, usize) {
    let mut random = StdRng::seed_from_u64(seed);
    let setups = [
        Setup::Ringd,
        Setup::Ringd,
        Setup::Etcd,
        Setup::Prefix {
            last: random.random_range(1..=2),
        },
    ];
    let setup = *setups.choose(&mut random).unwrap();
    let mut simulation = Simulation::start(StdRng::from_rng(&mut random), setup).await;
    simulation.clients.uses_lock = setup != Setup::Etcd || random.random();
    simulation
        .network
        .delay_rate
        .set(*[0.0, 0.1, 0.4].choose(&mut random).unwrap());
    let mut open_sites = vec![0];
    for _ in 0..STEPS {
        let step = random_step(&mut random, setup, open_sites[open_sites.len() - 1]);
        let longest = *[100, 1000, 2000, 8000].choose(&mut random).unwrap();
        simulation
            .run(&[step, Step::Wait(random.random_range(0..longest))])
            .await;
        open_sites.extend(simulation.clients.open_site);
    }
    open_sites.dedup();
    simulation.recover().await;
    (simulation.end().await, open_sites.len() - 1)
}

/// Most commands name the last open site as the source; the others are an operator's mistakes.
fn random_step(random: &mut StdRng, setup: Setup, open_site: usize) -> Step {
    let route = *ROUTES
        .choose_weighted(random, |route| if route.0 == open_site { 4 } else { 1 })
        .unwrap();
    match random.random_range(0..20) {
        0..3 => Step::Replicate(route),
        3 if setup == Setup::Etcd => Step::SwitchAndStop(route),
        3..8 => Step::Switch(route),
        8..11 => Step::Undo(route),
        11 => Step::KillCommands,
        12 => Step::KillReplicator,
        13 => Step::Partition(Some(route.1)),
        14..16 => Step::Partition(None),
        16 => Step::ReleaseLock,
        17 => Step::Compact,
        _ => Step::ChangePassword,
    }
}

/// What `ringctl switchover` does, with an operator who stops the source when asked.
async fn switch(network: Rc<Network>, route: Route, waits_for_source_stop: bool) -> Result<()> {
    let clusters = clusters(&network, route);
    let options = SwitchoverOptions {
        waits_for_source_stop,
        ..OPTIONS
    };
    let switchover = Switchover::inspect(&clusters).await?;
    if switchover.is_finished {
        return Ok(());
    }
    switchover.check(&options).await?;
    let report = |step| network.sites[route.0].borrow_mut().is_stopped |= step == SwitchoverStep::AwaitingSourceStop;
    if let Err(error) = switchover.run(&options, report).await {
        switchover.roll_back(options.limit).await?;
        return Err(error);
    }
    Ok(())
}

async fn undo(clusters: Clusters<Link>) -> Result<()> {
    Switchover::inspect(&clusters).await?.undo(OPTIONS.limit).await
}

fn clusters(network: &Rc<Network>, route: Route) -> Clusters<Link> {
    Clusters {
        source: network.link(route.0),
        destination: network.link(route.1),
        spool_directory: Default::default(),
    }
}

/// Returns the error with which the process has exited, if it has. It must not have panicked.
async fn kill(task: JoinHandle<Result<()>>) -> Option<crate::Error> {
    task.abort();
    task.await.inspect_err(|error| assert!(!error.is_panic())).ok()?.err()
}

impl Simulation {
    /// Returns once both destinations refuse writes, which is before their initial copies are complete.
    async fn start(mut random: StdRng, setup: Setup) -> Simulation {
        let mut source = Site::new(0xa << 60, setup == Setup::Etcd);
        let clients = Clients::new(&mut source);
        let sites = [source, Site::new(0xb << 60, false), Site::new(0xb << 60, false)];
        let mut simulation = Simulation {
            network: Network::new(StdRng::from_rng(&mut random), sites),
            random,
            setup,
            clients,
            replicators: Vec::new(),
            commands: Vec::new(),
            was_reversed: false,
        };
        for site in [1, 2] {
            simulation.replicate((0, site));
            while simulation.role(site) == ClusterRole::Open {
                assert!(!simulation.replicators[site - 1].task.is_finished());
                sleep(Duration::from_millis(10)).await;
            }
        }
        simulation
    }

    fn role(&self, site: usize) -> ClusterRole {
        self.network.sites[site].borrow().state.standby().role()
    }

    fn replicate(&mut self, route: Route) {
        let has_prefix = matches!(self.setup, Setup::Prefix { last } if (1..=last).contains(&route.1));
        let prefixes = Vec::from_iter(has_prefix.then(|| Bytes::from(PREFIX)));
        let clusters = clusters(&self.network, route);
        let metrics = Arc::<ReplicationMetrics>::default();
        self.replicators.push(ReplicatorProcess {
            route,
            metrics: metrics.clone(),
            task: spawn_local(async move { standby::run_process(&clusters, &prefixes, metrics).await }),
        });
    }

    async fn run(&mut self, steps: &[Step]) {
        let network = self.network.clone();
        for step in steps {
            match *step {
                Step::Replicate(route) => self.replicate(route),
                Step::Switch(route) => self.commands.push(spawn_local(switch(network.clone(), route, false))),
                Step::SwitchAndStop(route) => self.commands.push(spawn_local(switch(network.clone(), route, true))),
                Step::Undo(route) => self.commands.push(spawn_local(undo(clusters(&network, route)))),
                Step::Promote((lost, site)) => {
                    network.sites[lost].borrow_mut().is_stopped = true;
                    let epoch = RoleStatus::read(&network.link(site)).await.unwrap().state.epoch;
                    standby::promote(&network.link(site), epoch, OPTIONS.bump)
                        .await
                        .unwrap();
                }
                Step::KillCommands => {
                    for task in self.commands.drain(..) {
                        kill(task).await;
                    }
                }
                Step::KillReplicator if self.replicators.is_empty() => {}
                Step::KillReplicator => {
                    let index = self.random.random_range(0..self.replicators.len());
                    kill(self.replicators.remove(index).task).await;
                }
                Step::Partition(site) => network.partitioned.set(site),
                Step::Hold(change) => network.hold.set(Some(change)),
                Step::Release => {
                    assert_eq!(network.hold.get(), None, "the request was never sent");
                    network.release.notify_one();
                    sleep(ROUND).await;
                }
                Step::UseLock => self.clients.uses_lock = true,
                Step::ReleaseLock => self.clients.release_lock(&network.sites),
                Step::ChangePassword => self.clients.change_password(&network.sites),
                Step::Compact => self.compact(),
                Step::Wait(milliseconds) => self.wait(Duration::from_millis(milliseconds)).await,
                Step::ExpectOpen(site) => {
                    let is_open = self.clients.open_site == Some(site);
                    self.clients
                        .check(is_open, Check::Liveness, &format!("site {site} is not open"));
                }
                Step::ExpectCaughtUp(site) => {
                    let is_caught_up = counter(&network.sites[site].borrow()) == self.clients.writes.len();
                    self.clients
                        .check(is_caught_up, Check::Liveness, "replication has not resumed");
                }
            }
        }
    }

    async fn wait(&mut self, mut time: Duration) {
        while !time.is_zero() {
            self.clients.run_round(&self.network.sites, &mut self.random);
            self.check_lag();
            sleep(time.min(ROUND)).await;
            time = time.saturating_sub(ROUND);
        }
    }

    fn check_lag(&mut self) {
        self.was_reversed |= self.role(0) == ClusterRole::Standby;
        for process in self.replicators.iter().filter(|_| !self.was_reversed) {
            // A standby of all keys reports a prefix that has moved by its gauge alone.
            let has_all_keys = matches!(self.setup, Setup::Prefix { last } if process.route.1 > last);
            if has_all_keys && process.metrics.fences.metric().1 == "1" {
                continue;
            }
            let first_missed = self
                .clients
                .writes
                .get(counter(&self.network.sites[process.route.1].borrow()));
            let is_honest = first_missed.is_none_or(|at| process.metrics.synced_at() < Some(*at + FENCE_LAG));
            self.clients
                .check(is_honest, Check::Age, "the lag hides a write that the standby lacks");
        }
    }

    /// Compacts only what no standby and no watcher needs any more.
    fn compact(&self) {
        let Some(open) = self.clients.open_site else { return };
        if (0..3).all(|site| self.role(site) != ClusterRole::Copying) {
            let revisions = self.network.sites.iter().map(|site| site.borrow().revision());
            let revision = revisions.fold(self.clients.watched_revision, i64::min);
            let mut site = self.network.sites[open].borrow_mut();
            let _ = site.apply(|entry| entry.compaction.get_or_insert_default().revision = revision);
        }
    }

    /// Ends the faults. Undoing what is unfinished must then leave a site open, and site 0 must be able to switch over.
    async fn recover(&mut self) {
        self.network.delay_rate.set(0.0);
        self.run(&[Step::KillCommands, Step::Partition(None)]).await;
        self.wait(DELAY_MAX + 2 * ROUND).await;
        if self.clients.open_site.is_none() {
            self.network.sites[0].borrow_mut().is_stopped = false;
            // A replicator that has been waiting to start would displace the last switchover.
            self.wait(DELAY_MAX).await;
        }
        for route in ROUTES {
            self.run(&[Step::Undo(route), Step::Wait(1500)]).await;
        }
        self.clients
            .check(self.clients.open_site.is_some(), Check::Liveness, "no site is open");
        if self.clients.open_site == Some(0) {
            let switch = if self.setup == Setup::Etcd {
                Step::SwitchAndStop
            } else {
                Step::Switch
            };
            self.run(&[Step::Replicate((0, 1)), Step::Wait(3000), switch((0, 1))])
                .await;
            self.run(&[Step::Wait(25_000), Step::ExpectOpen(1)]).await;
        }
    }

    async fn end(self) -> Vec<Violation> {
        let mut errors = Vec::new();
        for task in self
            .replicators
            .into_iter()
            .map(|process| process.task)
            .chain(self.commands)
        {
            errors.extend(kill(task).await);
        }
        if !self.clients.violations.is_empty() {
            println!("{:?}, with the errors {errors:?}", self.setup);
            for site in &self.network.sites {
                println!("{:?}", site.borrow().state.standby().state());
            }
        }
        self.clients.violations
    }
}
