//! A cluster under client load, and the checks that run after the clients stop.

use std::{rc::Rc, time::Duration};

use ringd_proto::etcdserverpb as pb;
use ringd_sim::model::Op;
use tokio::{
    task::{JoinHandle, JoinSet, spawn_local},
    time::sleep,
};

use super::clients::{ResumingWatcher, SharedWorkloadState, let_leases_expire, read, renew_leases, write};
use support::{
    cluster::{CLUSTER_TIMEOUT, Cluster},
    etcd::{RANGE, get_prefix},
    failover::FailoverClient,
    wait,
};

/// The interval between writes that probe whether the cluster is available again.
const PROBE_INTERVAL: Duration = Duration::from_millis(25);

/// A cluster and its clients.
pub struct ClusterWithClients {
    pub cluster: Cluster,
    load: Rc<SharedWorkloadState>,
    clients: Vec<JoinHandle<()>>,
    watchers: Vec<JoinHandle<Vec<Op>>>,
}

impl ClusterWithClients {
    /// Starts the load on a running cluster. The clients use all members, including those not started yet. Each member
    /// in `fixed` also gets clients of its own.
    pub fn new(cluster: Cluster, fixed: &[usize]) -> Self {
        let mut workload = Self {
            cluster,
            load: Rc::default(),
            clients: Vec::new(),
            watchers: Vec::new(),
        };
        let all = workload.cluster.addresses();
        let load = &workload.load;
        workload
            .clients
            .push(spawn_local(let_leases_expire(load.clone(), all.clone())));
        for at in 0..3 {
            workload.clients.push(spawn_local(write(load.clone(), all.clone(), at)));
            workload
                .clients
                .push(spawn_local(renew_leases(load.clone(), all.clone(), at)));
        }
        workload.clients.push(spawn_local(read(load.clone(), all.clone())));
        workload
            .watchers
            .push(spawn_local(ResumingWatcher::new(load.clone(), all).watch()));
        fixed.iter().for_each(|member| workload.pin_clients_to(*member));
        workload
    }

    /// Adds a reader and a watcher that use only this member.
    pub fn pin_clients_to(&mut self, member: usize) {
        let address = vec![self.cluster.members[member].address()];
        let watcher = ResumingWatcher::new(self.load.clone(), address.clone());
        self.clients.push(spawn_local(read(self.load.clone(), address)));
        self.watchers.push(spawn_local(watcher.watch()));
    }

    /// Waits until one of `members` acknowledges a write sent after this call. Probes are sent repeatedly, so that a
    /// lost request delays nothing.
    pub async fn wait_for_write(&self, members: &[usize]) {
        let mut probes = JoinSet::new();
        for number in 0.. {
            // Limit the number of probe writes, not the time, which also passes while the whole test is suspended.
            assert!(number * PROBE_INTERVAL < CLUSTER_TIMEOUT, "no writes by {members:?}");
            for member in members {
                let (load, address) = (self.load.clone(), self.cluster.members[*member].address());
                probes.spawn_local(async move {
                    let mut client = FailoverClient::new(vec![address], 0);
                    load.write(&mut client, format!("probe/{number}"), 0, CLUSTER_TIMEOUT)
                        .await
                });
            }
            let pause = sleep(PROBE_INTERVAL);
            tokio::pin!(pause);
            loop {
                tokio::select! {
                    () = &mut pause => break,
                    Some(written) = probes.join_next() => if written.expect("a probe") { return },
                }
            }
        }
    }

    /// Propagates the panic of any client that has detected a violation.
    pub async fn check_clients(&mut self) {
        let ended = self
            .clients
            .extract_if(.., |client| client.is_finished())
            .collect::<Vec<_>>();
        for client in ended {
            client.await.expect("a client detected a violation");
        }
        let ended = self.watchers.iter().position(|watcher| watcher.is_finished());
        if let Some(ended) = ended {
            self.watchers
                .swap_remove(ended)
                .await
                .expect("a watcher detected a violation");
        }
    }

    /// Stops the load and checks the recorded history.
    pub async fn finish(mut self) {
        self.load.stop.set(true);
        for client in std::mem::take(&mut self.clients) {
            client.await.expect("a client detected a violation");
        }
        self.load.until.set(self.wait_for_lease_expiry().await);
        self.load.check_history(&mut self.watchers).await;
        self.cluster.settle().await;
        println!("watches begun: {}", self.load.watches.get());
        self.check_leases();
    }

    /// Waits until the keys of all leases have expired, and returns the store's revision.
    async fn wait_for_lease_expiry(&self) -> i64 {
        let mut client = FailoverClient::new(self.cluster.addresses(), 0);
        wait::within_async(CLUSTER_TIMEOUT, "no key outlives its lease", async || {
            let (mut left, mut revision) = (0, 0);
            for prefix in ["kept/", "expiring/"] {
                let answer: pb::RangeResponse = client.call(RANGE, &get_prefix(prefix)).await;
                (left, revision) = (left + answer.count, answer.header.expect("a header").revision);
            }
            (left == 0).then_some(revision).ok_or(left)
        })
        .await
    }

    /// Checks that no lease expired early.
    fn check_leases(&self) {
        let gone = self.load.gone.borrow();
        let leases = self.load.leases.borrow();
        let (mut renewals, mut late) = (0, Duration::ZERO);
        for (key, lease) in leases.iter() {
            renewals += lease.renewals;
            for ended in [gone.get(key).copied(), lease.lost].into_iter().flatten() {
                let lived = ended.checked_duration_since(lease.since);
                assert!(
                    lived.is_some_and(|lived| lived >= lease.ttl),
                    "{key} ended {lived:?} after it was kept alive for {:?}",
                    lease.ttl
                );
                late = late.max(lived.unwrap_or_default() - lease.ttl);
            }
            assert!(
                !lease.has_key || gone.contains_key(key),
                "{key} was written, but no watcher saw its deletion"
            );
        }
        let lost = leases.values().filter(|lease| lease.lost.is_some()).count();
        println!(
            "{} leases, {renewals} renewals, {lost} lost, at most {late:?} late",
            leases.len()
        );
    }
}
