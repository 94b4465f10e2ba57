//! Locks and campaigns that are canceled while their keys are being written. A paused follower holds up the write.

use ringd_proto::v3lockpb::LockResponse;
use std::time::Duration;
use support::cluster::Cluster;
use support::grpc::{Channel, Stream};
use support::server::{Program, Server};
use support::{block_on, etcd, wait};

const LEASE: i64 = 7;

/// Starts a Lock or Campaign call, and waits until the member has `pending` proposals pending. Both get a
/// `LockRequest`, whose fields `CampaignRequest` shares.
async fn begin(server: &Server, channel: &Channel, (method, name): (&str, &str), pending: usize) -> Stream {
    let mut call = channel.stream(method, &[]).await.expect("a call");
    let request = etcd::lock(name, LEASE);
    call.send(&request).expect("a request");
    let line = format!("\netcd_server_proposals_pending {pending}\n");
    let is_proposed = async || server.metrics().contains(&line);
    wait::until_async(&format!("the key of {name} is proposed"), is_proposed).await;
    call
}

async fn keys(channel: &Channel) -> Vec<String> {
    let all = channel.range(&etcd::get_prefix("job")).await;
    all.kvs.iter().map(|kv| kv.key.escape_ascii().to_string()).collect()
}

#[test]
fn call_canceled_during_its_write_leaves_its_key_which_a_retry_may_own() {
    let cluster = Cluster::start_with(&[Program::Ringd; 2], &["--election-timeout=3000"]);
    block_on(async {
        let leader = cluster.leader().await;
        let (server, follower) = (&cluster.members[leader], &cluster.members[1 - leader]);
        let channel = server.channel().await;
        channel.grant_lease(LEASE, 600).await;
        let held = etcd::lock("job-held", LEASE);
        let _: LockResponse = channel.call(etcd::LOCK, &held).await.expect("the lock");

        follower.signal("STOP");
        let canceled = [
            (etcd::LOCK, "job-lock"),
            (etcd::CAMPAIGN, "job-campaign"),
            (etcd::LOCK, "job-held"),
            (etcd::LOCK, "job-retried"),
        ];
        for (before, call) in canceled.into_iter().enumerate() {
            begin(server, &channel, call, before + 1).await.cancel();
        }
        let mut retry = begin(server, &channel, (etcd::LOCK, "job-retried"), canceled.len() + 1).await;
        // Wait longer than the server takes to cancel the internal requests of the canceled lock and campaign calls.
        tokio::time::sleep(Duration::from_millis(300)).await;
        follower.signal("CONT");

        let locked: Option<LockResponse> = retry.next().await.expect("the retry gets the lock");
        assert_eq!(locked.expect("a response").key, "job-retried/7");
        // Deletions of the canceled calls' keys would be in the raft log before this write.
        channel.put("other", "").await;
        assert_eq!(
            keys(&channel).await,
            ["job-campaign/7", "job-held/7", "job-lock/7", "job-retried/7"]
        );
    });
}
