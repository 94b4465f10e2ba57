//! Without self-repair, a member with a corrupt page raises its alarm and does not keep the others from catching up.

use ringd_proto::etcdserverpb as pb;
use support::cluster::Cluster;
use support::corruption::{KEY_ON_DISK, SMALL_BUDGET, alarmed, compare_value, fill, flip_bit};
use support::grpc::Channel;
use support::server::Program;
use support::{block_on, etcd, wait};

/// Starts three members, of which the first leads. Their logs are short, so that a lagging one soon needs a snapshot.
async fn start() -> Cluster {
    let flags = [
        SMALL_BUDGET,
        "--self-repair-limit=0",
        "--snapshot-count=50",
        "--snapshot-catchup-entries=10",
        "--unsafe-no-fsync",
    ];
    let cluster = Cluster::start_with(&[Program::Ringd; 3], &flags);
    cluster.transfer_leadership(0).await;
    cluster
}

/// Starts a cluster whose leader has a flipped bit, and whose third member is down and needs a snapshot.
async fn start_with_corrupt_leader() -> Cluster {
    let mut cluster = start().await;
    cluster.members[2].kill();
    fill(&cluster.members[0]).await;
    flip_bit(&cluster.members[0], KEY_ON_DISK).await;
    cluster
}

async fn expect_alarm_and_catch_up(cluster: &Cluster) {
    let id = cluster.id(0).await;
    let is_raised = async || alarmed(&cluster.members[1]).await == Some(vec![id]);
    wait::until_async("the alarm names the corrupt member", is_raised).await;
    wait::until_async("leadership moves", async || cluster.leader().await != 0).await;
    let hash = async |member: usize| {
        let channel = Channel::connect(&cluster.members[member].address()).await.ok()?;
        let hash = etcd::hash_at(&channel, 0).await.ok()?;
        Some((hash.hash_revision, hash.hash))
    };
    let expected = hash(1).await.expect("a hash");
    wait::until_async("the follower catches up", async || hash(2).await == Some(expected)).await;
}

#[test]
fn leader_that_cannot_send_a_snapshot_raises_the_alarm_and_hands_over() {
    block_on(async {
        let mut cluster = start_with_corrupt_leader().await;
        cluster.members[2].spawn().expect("it restarts");
        expect_alarm_and_catch_up(&cluster).await;
    });
}

/// The only follower lacks the log, so the alarm can't be committed until the third member returns.
#[test]
fn corrupt_leader_is_unhealthy_even_if_it_cannot_commit_the_alarm() {
    block_on(async {
        let mut cluster = start_with_corrupt_leader().await;
        cluster.members[1].kill();
        // Once elected again, it commits nothing in its term, so its linearizable reads fail too.
        let has_no_leader = async || cluster.status(0).await.is_some_and(|status| status.leader == 0);
        wait::until_async("the leader steps down", has_no_leader).await;
        cluster.members[2].spawn().expect("it restarts");
        let health = || cluster.members[0].http_body("/health").expect("a response");
        wait::until_async("/health fails", async || health().contains("ALARM CORRUPT")).await;
        cluster.members[1].spawn().expect("it restarts");
        expect_alarm_and_catch_up(&cluster).await;
    });
}

#[test]
fn each_corrupt_member_gets_its_own_alarm_and_the_intact_one_leads() {
    block_on(async {
        let cluster = start().await;
        fill(&cluster.members[0]).await;
        let mut corrupt = Vec::new();
        for member in [0, 1] {
            flip_bit(&cluster.members[member], KEY_ON_DISK).await;
            let channel = Channel::connect(&cluster.members[member].address()).await;
            let hash = etcd::hash_at(&channel.expect("a connection"), 0).await;
            assert_eq!(hash.unwrap_err().message, "etcdserver: corrupt cluster");
            corrupt.push(cluster.id(member).await);
            corrupt.sort_unstable();
            let is_raised = async || alarmed(&cluster.members[2]).await.as_ref() == Some(&corrupt);
            wait::until_async("each corrupt member has an alarm", is_raised).await;
        }
        wait::until_async("the intact member leads", async || cluster.leader().await == 2).await;
    });
}

#[test]
fn member_that_cannot_apply_an_entry_raises_the_alarm_before_it_exits() {
    block_on(async {
        let mut cluster = start().await;
        fill(&cluster.members[0]).await;
        flip_bit(&cluster.members[0], KEY_ON_DISK).await;
        let id = cluster.id(0).await;
        let channel = cluster.members[1].channel().await;
        let compared = channel
            .call::<pb::TxnResponse>(etcd::TXN, &compare_value(KEY_ON_DISK))
            .await;
        assert!(compared.expect("an intact member applies it").succeeded);
        let is_raised = async || alarmed(&cluster.members[1]).await == Some(vec![id]);
        wait::until_async("the alarm names the corrupt member", is_raised).await;
        assert_eq!(cluster.members[0].wait_for_exit().code(), Some(1));
        let log = cluster.members[0].log();
        let is_report = |line: &str| line.contains("snap/db: ") && line.contains("raising the CORRUPT alarm");
        assert!(log.lines().any(is_report), "{log}");
    });
}
