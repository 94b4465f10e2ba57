//! A lease that its client renews outlives the times in which the leader is slow or does not run.

use futures::future::join_all;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use std::time::{Duration, Instant};
use support::cluster::{Cluster, QUICK_ELECTIONS};
use support::grpc::Channel;
use support::pass_through::PassThroughFuseMount;
use support::server::{Program, Server};
use support::{block_on, etcd, wait};

const LEASE: i64 = 7;
const TTL_S: i64 = 3;
const OUTAGE: Duration = Duration::from_secs(TTL_S as u64 + 1);
const OPERATIONS: usize = 125;

async fn renew(channel: &Channel) {
    let request = pb::LeaseKeepAliveRequest { id: LEASE };
    let response: pb::LeaseKeepAliveResponse = channel.call(etcd::LEASE_KEEP_ALIVE, &request).await.expect("a renewal");
    assert_eq!(response.ttl, TTL_S, "the lease has expired");
}

/// Apply must scan all keys for each of the ranges, because they lie between writes.
fn slow_transaction() -> pb::TxnRequest {
    let range = pb::RangeRequest {
        sort_target: pb::range_request::SortTarget::Mod as i32,
        sort_order: pb::range_request::SortOrder::Descend as i32,
        limit: 1,
        ..etcd::get_prefix("key")
    };
    let mut operations = vec![Request::RequestRange(range); OPERATIONS];
    operations[0] = Request::RequestPut(etcd::put("key-first", ""));
    operations.push(Request::RequestPut(etcd::put("key-last", "")));
    etcd::txn(operations)
}

/// Sends ever more slow transactions at once, until they keep apply busy for longer than the TTL.
async fn occupy_apply(channel: &Channel) {
    let txn = slow_transaction();
    channel.txn(&txn).await;
    let mut count = 1;
    loop {
        let began = Instant::now();
        // They may time out.
        join_all((0..count).map(|_| channel.call::<()>(etcd::TXN, &txn))).await;
        if began.elapsed() > OUTAGE {
            return;
        }
        count = (1.3 * count as f64 * OUTAGE.div_duration_f64(began.elapsed())).ceil() as usize;
    }
}

#[test]
fn rule_20_renewed_lease_outlives_a_slow_apply() {
    let cluster = Cluster::start_with(&[Program::Ringd; 2], &["--election-timeout=2000"]);
    block_on(async {
        let channel = cluster.members[cluster.leader().await].channel().await;
        for batch in 0..400 {
            let put = |key| Request::RequestPut(etcd::put(format!("key{batch}/{key}"), ""));
            channel.txn(&etcd::txn((0..OPERATIONS).map(put))).await;
        }
        channel.grant_lease(LEASE, TTL_S).await;
        let keep_alive = async {
            loop {
                renew(&channel).await;
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        tokio::select! {
            () = occupy_apply(&channel) => renew(&channel).await,
            () = keep_alive => {}
        }
    });
}

#[test]
fn rule_20_lease_outlives_a_frozen_sole_voter_and_expires_afterwards() {
    let server = Server::start(Program::Ringd, &[]);
    server.with_channel(async |channel| {
        channel.grant_lease(LEASE, TTL_S).await;
        renew(&channel).await;
        server.signal("STOP");
        tokio::time::sleep(OUTAGE).await;
        server.signal("CONT");
        renew(&channel).await;
        wait::until_async("the lease expires", async || channel.leases().await.leases.is_empty()).await;
    });
}

/// An etcd follower responds to no heartbeat during a sync, so the leader hears a quorum only between short outages.
#[test]
fn rule_20_abandoned_lease_expires_beside_etcd_followers_with_slow_syncs() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let mut cluster = Cluster::unstarted(&[Program::Ringd], &[QUICK_ELECTIONS]);
    for follower in 0..2 {
        // etcd maps its database into memory, which this file system does not allow.
        let wal = format!("--wal-dir={}/{follower}", files.path().display());
        cluster.members.push(Server::prepare(Program::Reference, &[&wal]));
    }
    cluster.configure_initial_cluster();
    cluster.bootstrap();
    block_on(async {
        cluster.transfer_leadership(0).await;
        let channel = cluster.members[0].channel().await;
        files.delay_syncs(Duration::from_millis(700));
        channel.grant_lease(LEASE, TTL_S).await;
        let write = async |_| loop {
            // A write may time out.
            let _ = channel.try_put("key", "").await;
        };
        let has_expired = async || channel.leases().await.leases.is_empty();
        tokio::select! {
            _ = join_all((0..4).map(write)) => {}
            () = wait::within_async(Duration::from_secs(14), "the lease expires", has_expired) => {}
        }
        files.delay_syncs(Duration::ZERO);
    });
}
