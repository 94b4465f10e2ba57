//! Switchovers back and forth under load, while leaders, replicators and the switchovers themselves are killed.
//! `RINGD_SWITCHOVERS` sets their number, and `RINGD_SEED` the order of the faults.

use super::harness::*;
use rand::prelude::*;
use rand_chacha::ChaCha8Rng;
use ringd_client::proto::compare::CompareResult;
use ringd_client::proto::{Compare, PutRequest, RangeRequest, TxnRequest};
use ringd_client::{Client, Error};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;
use support::cluster::Cluster;
use support::server::Program;
use support::{block_on, number_from_environment, wait};

const WRITERS: usize = 4;

/// The outcomes of one writer's increments, each of which also puts a key of its own.
#[derive(Default)]
struct Increments {
    /// The key and the revision of those that were acknowledged.
    acknowledged: Vec<(String, i64)>,
    /// The keys of those whose outcome is unknown.
    unknown: Vec<String>,
}

#[derive(Default)]
struct Load {
    is_stopped: AtomicBool,
    acknowledged: AtomicUsize,
}

/// Increments a counter. It tries both clusters at random, so that it would notice if both accepted writes.
async fn write(writer: usize, endpoints: &[Vec<String>; 2], load: &Load) -> Increments {
    let connect = |endpoints| {
        Client::builder(endpoints)
            .timeout(Duration::from_secs(5))
            .connect_lazy()
    };
    let (clients, mut increments) = (
        endpoints.clone().map(|all| connect(all).unwrap()),
        Increments::default(),
    );
    let mut random = ChaCha8Rng::seed_from_u64(writer as u64);
    for attempt in (0..).take_while(|_| !load.is_stopped.load(Relaxed)) {
        tokio::time::sleep(Duration::from_millis(5)).await;
        let client = clients.choose(&mut random).unwrap();
        let Ok(read) = client.get("counter").await else {
            continue;
        };
        let count = |value: &[u8]| String::from_utf8_lossy(value).parse::<u64>().unwrap();
        let (count, seen) = (read.kvs.first()).map_or((0, 0), |pair| (count(&pair.value), pair.mod_revision));
        let key = format!("increment/{writer}/{attempt}");
        let txn = TxnRequest::new()
            .when(Compare::mod_revision("counter", CompareResult::Equal, seen))
            .then(PutRequest::new("counter", (count + 1).to_string()))
            .then(PutRequest::new(&key, [writer as u8; 2000]));
        match client.txn(txn).await {
            Ok(response) if response.succeeded => {
                increments.acknowledged.push((key, response.revision()));
                load.acknowledged.fetch_add(1, Relaxed);
            }
            Err(Error::OutcomeUnknown(_)) => increments.unknown.push(key),
            Ok(_) | Err(_) => {}
        }
    }
    increments
}

struct Sites {
    /// The source first.
    clusters: [Cluster; 2],
    random: ChaCha8Rng,
}

impl Sites {
    fn endpoints(&self) -> [String; 2] {
        self.clusters.each_ref().map(|cluster| cluster.addresses().join(","))
    }

    fn replicate(&self) -> Replicator {
        let [source, destination] = self.endpoints();
        Replicator::between(&source, &destination, "")
    }

    fn pause(&mut self) {
        thread::sleep(Duration::from_millis(self.random.random_range(0..300)));
    }

    fn kill_and_restart_leader(&mut self, site: usize) {
        let leader = block_on(self.clusters[site].leader());
        self.clusters[site].members[leader].kill();
        self.pause();
        self.clusters[site].members[leader].restart();
    }

    /// Injects a fault while the replicator runs and another during a first attempt, and then finishes the switchover.
    fn switch_over(&mut self, load: &Load) {
        let mut replicator = self.replicate();
        replicator.wait_for_present();
        match self.random.random_range(0..3) {
            2 => {
                drop(replicator);
                replicator = self.replicate();
            }
            site => self.kill_and_restart_leader(site),
        }
        let before = load.acknowledged.load(Relaxed);
        wait::until("writes", || load.acknowledged.load(Relaxed) > before + 20);
        let [source, destination] = self.endpoints();
        let command = || between(&source, &destination, "switchover --yes");
        let mut first = command().stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        self.pause();
        match self.random.random_range(0..3) {
            2 => first.kill().unwrap(),
            site => self.kill_and_restart_leader(site),
        }
        first.wait().unwrap();
        if self.random.random_ratio(1, 3) {
            // This fails if the first attempt has opened the destination.
            output(&mut between(&source, &destination, "switchover --undo"));
        }
        drop(replicator);
        assert_succeeds(output(&mut command()));
        self.clusters.swap(0, 1);
    }
}

/// Stops the load when it is dropped, so that a failure does not leave the writers running.
struct StopOnDrop<'a>(&'a Load);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Relaxed);
    }
}

#[test]
fn rule_51_switchovers_under_faults_lose_no_write_and_keep_a_counter_exact() {
    let seed = support::seed(0);
    let mut sites = Sites {
        clusters: [(); 2].map(|()| Cluster::of_three(Program::Ringd)),
        random: ChaCha8Rng::seed_from_u64(seed),
    };
    // The second cluster must be a standby before the writers reach it.
    sites.replicate().wait_for_present();
    let (endpoints, load) = (&sites.clusters.each_ref().map(Cluster::addresses), &Load::default());
    let increments = thread::scope(|scope| {
        let writers = (0..WRITERS).map(|writer| scope.spawn(move || block_on(write(writer, endpoints, load))));
        let (writers, stop) = (Vec::from_iter(writers), StopOnDrop(load));
        for _ in 0..number_from_environment("RINGD_SWITCHOVERS", 3) {
            sites.switch_over(load);
        }
        drop(stop);
        Vec::from_iter(writers.into_iter().map(|writer| writer.join().unwrap()))
    });
    let mut replicator = sites.replicate();
    replicator.wait_for_present();
    let [open, standby] = &mut sites.clusters;
    block_on(open.settle());
    assert_converges(&open.members[0], &standby.members[0]);
    block_on(standby.settle());

    let stored = call(&open.members[0], RangeRequest::prefix("increment/")).kvs;
    let stored = stored
        .iter()
        .map(|pair| (pair.key.escape_ascii().to_string(), pair.mod_revision));
    let mut stored = BTreeMap::from_iter(stored);
    let counter = call(&open.members[0], RangeRequest::key("counter")).kvs.remove(0);
    assert_eq!(counter.value, stored.len().to_string());
    for (key, revision) in increments.iter().flat_map(|writer| &writer.acknowledged) {
        assert_eq!(stored.remove(key), Some(*revision), "{key} was acknowledged");
    }
    let unknown = BTreeSet::from_iter(increments.iter().flat_map(|writer| &writer.unknown));
    assert!(
        stored.keys().all(|key| unknown.contains(key)),
        "a refused write took effect"
    );
}
