//! Slow syncs slow a cluster down, but neither prevent an election nor cause one. etcd passes these tests too.

use std::time::Duration;

use ringd_proto::etcdserverpb as pb;

use support::{
    block_on,
    cluster::{Cluster, QUICK_ELECTIONS},
    etcd::{PUT, put},
    grpc::Channel,
    pass_through::PassThroughFuseMount,
    server::Program,
    wait,
};

/// Three members, each with its WAL on a file system of its own. etcd could not map its database there.
struct SlowCluster {
    // Dropped in this order.
    cluster: Cluster,
    mounts: Vec<PassThroughFuseMount>,
}

impl SlowCluster {
    fn start() -> Option<SlowCluster> {
        let mounts: Vec<_> = (0..3).map(|_| PassThroughFuseMount::mount()).collect::<Option<_>>()?;
        let mut cluster = Cluster::unstarted(&[Program::subject(); 3], &[QUICK_ELECTIONS]);
        for (member, mount) in cluster.members.iter_mut().zip(&mounts) {
            member.set_overrides(&[format!("--wal-dir={}/wal", mount.path().display())]);
        }
        cluster.bootstrap();
        cluster.wait();
        Some(SlowCluster { cluster, mounts })
    }

    fn delay_syncs(&self, milliseconds: impl Fn(usize) -> u64) {
        for (member, mount) in self.mounts.iter().enumerate() {
            let time = Duration::from_millis(milliseconds(member));
            mount.delay_syncs(time);
            mount.delay_directory_syncs(time);
        }
    }

    async fn put(&self, member: usize) -> Result<(), String> {
        let channel = Channel::connect(&self.cluster.members[member].address()).await;
        let response: Result<pb::PutResponse, _> = channel.expect("a connection").call(PUT, &put("key", "")).await;
        response.map(drop).map_err(|status| format!("{status:?}"))
    }

    async fn term(&self, member: usize) -> u64 {
        let status = wait::until_async("a status", async || self.cluster.status(member).await);
        status.await.raft_term
    }
}

/// Kills the leader, and waits for a write. Each failed election takes a term, so those are counted, and not seconds.
#[test]
fn leader_is_elected_when_syncs_take_the_election_timeout() {
    let Some(mut slow) = SlowCluster::start() else { return };
    block_on(async {
        let leader = slow.cluster.leader().await;
        let survivor = (leader + 1) % 3;
        let before = slow.term(survivor).await;
        slow.delay_syncs(|_| 1_000);
        slow.cluster.members[leader].kill();
        wait::until_async("a write succeeds", async || {
            let written = slow.put(survivor).await;
            let elections = slow.term(survivor).await - before;
            assert!(elections <= 6, "{elections} elections: {written:?}");
            written
        })
        .await;
    });
}

#[test]
fn slow_leader_stays_when_its_followers_are_slow_too() {
    let Some(slow) = SlowCluster::start() else { return };
    block_on(async {
        let leader = slow.cluster.leader().await;
        let before = slow.term(leader).await;
        slow.delay_syncs(|member| if member == leader { 1_200 } else { 600 });
        for number in 0..6 {
            assert_eq!(slow.put((leader + number) % 3).await, Ok(()), "put {number}");
        }
        assert_eq!(slow.term(leader).await, before);
    });
}
