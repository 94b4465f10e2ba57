//! Three members under load while one is killed, one is paused and one is partitioned. `RINGD_FAULTS` sets the rounds.
//!
//! Writers increment a counter with unconditional transactions, so a retry would be applied again. Each transaction
//! carries a unique ID, by which the history is compared with the result that its writer was given.

use super::{balancing::wait_for_round_robin, *};
use futures::future::join_all;
use ringd_client::Error;
use ringd_client::proto::*;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;
use support::{
    cluster::{Cluster, QUICK_ELECTIONS},
    number_from_environment,
    proxy::PeerTrafficProxies,
    wait,
};

#[test]
fn ringd_faults_repeat_no_write_and_lose_no_revision() {
    run(Program::Ringd);
}

#[test]
fn etcd_3_7_faults_repeat_no_write_and_lose_no_revision() {
    run(Program::Reference);
}

#[test]
#[ignore = "soak"]
fn etcd_3_6_faults_repeat_no_write_and_lose_no_revision() {
    run(Program::Etcd36);
}

#[test]
fn etcd_3_5_faults_repeat_no_write_and_lose_no_revision() {
    run(Program::Etcd351);
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum MemberFault {
    Kill,
    Pause,
    Partition,
}

#[derive(Default)]
struct TxnWorkloadState {
    /// The result of each transaction by its ID, as the revision of a successful one.
    results: RefCell<BTreeMap<u64, ringd_client::Result<i64>>>,
    next_id: Cell<u64>,
    /// The highest acknowledged revision.
    revision: Cell<i64>,
    is_stopped: Cell<bool>,
}

impl TxnWorkloadState {
    async fn write(&self, client: Client) {
        while !self.is_stopped.get() {
            let id = self.next_id.replace(self.next_id.get() + 1);
            let put = |key| PutRequest::new(key, id.to_be_bytes());
            let result = client
                .txn(TxnRequest::new().then(put("counter")).then(put("twin")))
                .await;
            let result = result.map(|response| response.revision());
            self.revision
                .set(self.revision.get().max(*result.as_ref().unwrap_or(&0)));
            self.results.borrow_mut().insert(id, result);
            tokio::time::sleep(Duration::from_millis(40)).await;
        }
    }

    /// Waits for more acknowledged writes, and returns the latest revision.
    async fn advance(&self) -> i64 {
        let target = self.revision.get() + 10;
        wait::until_async("acknowledged writes", async || self.revision.get() >= target).await;
        self.revision.get()
    }

    /// `history` has the transaction ID of every revision from 2 on.
    fn verify(&self, history: &[u64]) {
        let applied: BTreeMap<u64, i64> = history.iter().copied().zip(2..).collect();
        assert_eq!(applied.len(), history.len(), "a transaction was applied twice");
        let mut unknown = 0;
        for (id, result) in self.results.borrow().iter() {
            match result {
                Ok(revision) => assert_eq!(applied.get(id), Some(revision)),
                Err(Error::OutcomeUnknown(_)) => unknown += 1,
                Err(Error::Unavailable(_)) => assert_eq!(applied.get(id), None, "{result:?}"),
                Err(error) => panic!("{error}"),
            }
        }
        eprintln!(
            "{} transactions, {} applied, {unknown} unknown",
            self.next_id.get(),
            history.len()
        );
    }
}

/// A watcher, and the transaction IDs that it has seen.
struct TxnIdWatcher {
    watcher: Watcher,
    first_revision: i64,
    history: Vec<u64>,
    /// The member that sent the last response.
    member: u64,
}

impl TxnIdWatcher {
    async fn start(client: &Client, first_revision: i64) -> Self {
        let watcher = client
            .watch(WatchCreateRequest::prefix("").with_start_revision(first_revision))
            .await
            .unwrap();
        Self {
            watcher,
            first_revision,
            history: Vec::new(),
            member: 0,
        }
    }

    async fn follow_to(&mut self, revision: i64) {
        while self.first_revision + self.history.len() as i64 <= revision {
            let response = in_time("a watch to make progress", self.watcher.next())
                .await
                .unwrap()
                .unwrap();
            self.member = response.header.unwrap().member_id;
            for events in response.events.chunks(2) {
                assert_eq!(event_keys(events), ["counter", "twin"], "part of a revision");
                let counter = events[0].kv.as_ref().unwrap();
                assert_eq!(counter.mod_revision, self.first_revision + self.history.len() as i64);
                assert_eq!(counter.version, counter.mod_revision - 1);
                self.history
                    .push(u64::from_be_bytes(counter.value[..].try_into().unwrap()));
            }
        }
    }
}

fn run(program: Program) {
    let mut cluster = Cluster::unstarted(&[program; 3], &["--grpc-keepalive-min-time=100ms", QUICK_ELECTIONS]);
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    block_on(async {
        let client = builder(cluster.addresses()).connect().await.unwrap();
        let (workload, mut observer) = (TxnWorkloadState::default(), TxnIdWatcher::start(&client, 2).await);
        let writers = join_all((0..3).map(|_| workload.write(client.with_timeout(Duration::from_secs(3)))));
        let faults = async {
            for round in 0..number_from_environment("RINGD_FAULTS", 1) as usize {
                for (fault, offset) in [
                    (MemberFault::Kill, 0),
                    (MemberFault::Pause, 1 - round % 2),
                    (MemberFault::Partition, round % 2),
                ] {
                    let victim = (cluster.leader().await + offset) % 3;
                    inject(&mut cluster, &proxies, &workload, fault, victim).await;
                }
            }
            workload.is_stopped.set(true);
        };
        let following = async {
            while !workload.is_stopped.get() {
                observer.follow_to(workload.revision.get()).await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::join!(writers, faults, following);
        observer
            .follow_to(client.get("counter").await.unwrap().revision())
            .await;
        workload.verify(&observer.history);
    });
}

/// Injects a fault, and heals it only after writes, watches and renewals have all moved past it.
async fn inject(
    cluster: &mut Cluster,
    proxies: &PeerTrafficProxies,
    workload: &TxnWorkloadState,
    fault: MemberFault,
    victim: usize,
) {
    eprintln!("{fault:?} of member {victim}");
    // These clients make no other calls, so their watches and renewals have to notice the fault by themselves.
    let quiet = builder(cluster.addresses()).keep_alive(Duration::from_secs(1), Duration::from_secs(2));
    let (watching, renewing) = (quiet.clone().connect().await.unwrap(), quiet.connect().await.unwrap());
    wait_for_round_robin(&renewing, 3).await;
    let lease = renewing.grant_lease(Duration::from_secs(18)).await.unwrap().id;
    let (mut observers, mut members) = (Vec::new(), BTreeSet::new());
    let start = workload.advance().await;
    wait::until_async("a watch on every member", async || {
        let mut observer = TxnIdWatcher::start(&watching, start).await;
        observer.follow_to(start).await;
        observers.extend(members.insert(observer.member).then_some(observer));
        members.len() == 3
    })
    .await;
    let kept_since = Instant::now();
    let mut renewals = renewing.keep_alive(lease).await.unwrap();

    match fault {
        MemberFault::Kill => cluster.members[victim].kill(),
        MemberFault::Pause => cluster.members[victim].signal("STOP"),
        MemberFault::Partition => (0..3).for_each(|other| {
            proxies.cut(victim, other);
            proxies.cut(other, victim);
        }),
    }
    let revision = workload.advance().await;
    join_all(observers.iter_mut().map(|observer| observer.follow_to(revision))).await;
    // Renewals go round-robin, so three more after the first (sent before the fault) reach every member.
    for _ in 0..if fault == MemberFault::Partition { 4 } else { 1 } {
        let renewal = in_time("a renewal", renewals.next()).await.unwrap();
        renewal.unwrap_or_else(|error| panic!("after {:?}: {error}", kept_since.elapsed()));
    }

    match fault {
        MemberFault::Kill => {
            cluster.members[victim].spawn().unwrap();
            proxies.register_processes(cluster);
        }
        MemberFault::Pause => cluster.members[victim].signal("CONT"),
        MemberFault::Partition => proxies.heal(),
    }
    connect(&cluster.members[victim]).await.get("counter").await.unwrap();
    let revision = workload.advance().await;
    join_all(observers.iter_mut().map(|observer| observer.follow_to(revision))).await;
}
