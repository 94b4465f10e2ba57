//! Clients of the other members notice no fault of the leader but by a delay: no call fails, and no write takes effect
//! twice. `RINGD_FAULTS=50` injects each fault fifty times.

use std::{cell::Cell, rc::Rc, time::Duration};

use ringd_proto::etcdserverpb as pb;
use tokio::{
    task::{JoinHandle, LocalSet, spawn_local},
    time::sleep,
};

use super::cluster_features::await_failover;
use support::{
    block_on,
    cluster::{Cluster, QUICK_ELECTIONS},
    etcd::{LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_TIME_TO_LIVE, get},
    grpc::Channel,
    number_from_environment,
    pass_through::PassThroughFuseMount,
    proxy::PeerTrafficProxies,
    server::Program,
    wait,
};

/// The member that has the clients, and never the fault.
const SURVIVOR: usize = 0;
const WRITERS: i64 = 4;
const LEASE: pb::LeaseGrantRequest = pb::LeaseGrantRequest { id: 7, ttl: 600 };

/// Clients of one member that increment a counter, the version of a key, and panic if a call fails.
struct Clients {
    channel: Channel,
    key: &'static str,
    acknowledged: Rc<Cell<i64>>,
    is_stopping: Rc<Cell<bool>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Clients {
    async fn start(cluster: &Cluster, member: usize, key: &'static str) -> Clients {
        let channel = Channel::connect(&cluster.members[member].address()).await;
        let channel = channel.expect("a connection");
        let mut clients = Clients {
            acknowledged: Rc::new(Cell::new(counter(&channel, key).await)),
            channel,
            key,
            is_stopping: Rc::default(),
            tasks: Vec::new(),
        };
        for _ in 0..WRITERS {
            clients.repeat(async move |channel, acknowledged| {
                channel.put(key, "").await;
                acknowledged.set(acknowledged.get() + 1);
            });
        }
        clients.repeat(async move |channel, acknowledged| {
            let before = acknowledged.get();
            assert!(counter(channel, key).await >= before, "a stale read");
        });
        clients.repeat(async |channel, _| use_lease(channel).await);
        clients
    }

    fn repeat(&mut self, call: impl AsyncFn(&Channel, &Cell<i64>) + 'static) {
        let (channel, acknowledged) = (self.channel.clone(), self.acknowledged.clone());
        let is_stopping = self.is_stopping.clone();
        self.tasks.push(spawn_local(async move {
            while !is_stopping.get() {
                call(&channel, &acknowledged).await;
                sleep(Duration::from_millis(support::random_below(10))).await;
            }
        }));
    }

    /// Waits for more acknowledgements than could be on their way already.
    async fn await_writes(&self) {
        let wanted = self.acknowledged.get() + 5 * WRITERS;
        wait::until_async("writes are acknowledged", async || {
            assert!(!self.tasks.iter().any(JoinHandle::is_finished), "a call has failed");
            self.acknowledged.get() >= wanted
        })
        .await;
    }

    /// Waits for the calls in flight, and checks the counter.
    async fn finish(self) {
        self.is_stopping.set(true);
        for task in self.tasks {
            task.await.expect("no call fails");
        }
        assert_eq!(counter(&self.channel, self.key).await, self.acknowledged.get());
    }
}

async fn counter(channel: &Channel, key: &str) -> i64 {
    let response = channel.range(&get(key)).await;
    response.kvs.first().map_or(0, |kv| kv.version)
}

async fn use_lease(channel: &Channel) {
    let mut stream = channel.stream(LEASE_KEEP_ALIVE, &[]).await.expect("a stream");
    stream
        .send(&pb::LeaseKeepAliveRequest { id: LEASE.id })
        .expect("a request");
    let renewed: Option<pb::LeaseKeepAliveResponse> = stream.next().await.expect("a renewal");
    assert_eq!(renewed.map(|renewed| renewed.ttl), Some(LEASE.ttl));
    let request = pb::LeaseTimeToLiveRequest {
        id: LEASE.id,
        keys: false,
    };
    let lease: pb::LeaseTimeToLiveResponse = channel.call(LEASE_TIME_TO_LIVE, &request).await.expect("a TTL");
    assert!(lease.ttl > 0, "{lease:?}");
}

/// Runs `fault` on a leader, once or `RINGD_FAULTS` times. It must heal the fault, but only after the clients that it
/// is given have finished: so none of their calls depends on the healing.
fn run(cluster: &mut Cluster, fault: impl AsyncFn(&mut Cluster, usize, Clients)) {
    cluster.wait();
    block_on(LocalSet::new().run_until(async {
        let channel = Channel::connect(&cluster.members[SURVIVOR].address()).await;
        let channel = channel.expect("a connection");
        let _: pb::LeaseGrantResponse = channel.call(LEASE_GRANT, &LEASE).await.expect("a lease");
        let times = number_from_environment("RINGD_FAULTS", 1);
        for round in 0..times {
            await_failover(cluster, &[0, 1, 2], true);
            let leader = 1 + round as usize % 2;
            cluster.transfer_leadership(leader).await;
            let clients = Clients::start(cluster, SURVIVOR, "counter").await;
            clients.await_writes().await;
            fault(cluster, leader, clients).await;
            cluster.wait();
        }
        cluster.settle().await;
        let count = counter(&channel, "counter").await;
        println!("the counter is exact at {count} after {times} faults");
    }));
}

async fn outlast(clients: Clients) {
    clients.await_writes().await;
    clients.finish().await;
}

fn changes_by(cluster: &Cluster, cause: &str) -> u64 {
    cluster.sum_series(SURVIVOR, &format!("ringd_leader_changes_total{{cause=\"{cause}\"}}"))
}

fn three_members(flags: &[&str]) -> Cluster {
    Cluster::start_with(&[Program::Ringd; 3], flags)
}

#[test]
fn no_call_fails_when_the_leader_stops() {
    run(&mut three_members(&[]), async |cluster, leader, clients| {
        let before = changes_by(cluster, "transfer");
        cluster.members[leader].signal("TERM");
        wait::until_async("the leader exits", async || !cluster.members[leader].is_running()).await;
        outlast(clients).await;
        assert!(changes_by(cluster, "transfer") > before);
        assert!(cluster.members[leader].wait_for_exit().success());
        cluster.members[leader].restart();
    });
}

#[test]
fn no_call_fails_when_the_leader_is_killed() {
    run(
        &mut three_members(&["--log-level=info"]),
        async |cluster, leader, clients| {
            let before = changes_by(cluster, "gone");
            cluster.members[leader].kill();
            outlast(clients).await;
            assert!(changes_by(cluster, "gone") > before);
            let log = cluster.members[SURVIVOR].log();
            assert!(
                log.contains(r#""msg":"leader changed","cause":"gone","took":"#),
                "{log}"
            );
            cluster.members[leader].restart();
        },
    );
}

#[test]
fn no_call_fails_when_the_leader_is_frozen() {
    run(
        &mut three_members(&[QUICK_ELECTIONS]),
        async |cluster, leader, clients| {
            let before = changes_by(cluster, "timeout");
            cluster.members[leader].signal("STOP");
            outlast(clients).await;
            assert!(changes_by(cluster, "timeout") > before);
            cluster.members[leader].signal("CONT");
        },
    );
}

#[test]
fn no_call_fails_when_the_leader_is_cut_off() {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &[QUICK_ELECTIONS]);
    let proxies = PeerTrafficProxies::between(&mut cluster);
    cluster.bootstrap();
    proxies.register_processes(&cluster);
    run(&mut cluster, async |_, leader, clients| {
        for other in (0..3).filter(|other| *other != leader) {
            proxies.cut(leader, other);
            proxies.cut(other, leader);
        }
        outlast(clients).await;
        proxies.heal();
    });
}

#[test]
fn no_call_fails_when_the_leaders_disk_stalls_not_even_its_own() {
    let mounts: Option<Vec<_>> = (0..3).map(|_| PassThroughFuseMount::mount()).collect();
    let Some(mounts) = mounts else { return };
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &[QUICK_ELECTIONS]);
    for (member, mount) in cluster.members.iter_mut().zip(&mounts) {
        member.set_overrides(&[format!("--data-dir={}/data", mount.path().display())]);
    }
    cluster.bootstrap();
    run(&mut cluster, async |cluster, leader, clients| {
        let own = Clients::start(cluster, leader, "own").await;
        let _stall = mounts[leader].stall();
        while cluster.leader().await == leader {
            own.await_writes().await;
        }
        outlast(own).await;
        outlast(clients).await;
    });
}
