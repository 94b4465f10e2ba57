//! Every proposal enters the log the same way: a slow disk refuses none that can finish, and a flood of any method
//! slows only itself.

use futures::future::join_all;
use prost::Message;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;
use std::cell::Cell;
use std::time::Duration;
use support::grpc::{Channel, Status};
use support::pass_through::PassThroughFuseMount;
use support::server::{Program, Server};
use support::users::{self, AuthTokenClient};
use support::{block_on, etcd, incompressible, wait};

const BUDGET: &str = "--memory-budget=256MiB";

async fn call(channel: &Channel, method: &str, request: &impl Message) -> Status {
    channel.unary(method, request.encode_to_vec().into(), &[]).await.status
}

async fn put(channel: &Channel, key: &str, bytes: usize) -> Status {
    call(channel, etcd::PUT, &etcd::put(key, incompressible(key, bytes))).await
}

async fn raft_index(user: &AuthTokenClient, channel: &Channel) -> u64 {
    let status = user.call::<pb::StatusResponse>(channel, etcd::STATUS, &pb::StatusRequest {});
    status.await.expect("a status").raft_index
}

/// Makes 20 puts as `user` while 24 anonymous callers repeat `UserGet` with a long name, and get `expected`.
async fn put_beside_user_gets(server: &Server, user: &AuthTokenClient, expected: &str) {
    let (calls, is_over) = (Cell::new(0), Cell::new(false));
    let get = pb::AuthUserGetRequest {
        name: "n".repeat(200_000),
    };
    let flood = join_all((0..24).map(async |_| {
        let channel = server.channel().await;
        while !is_over.get() {
            assert_eq!(call(&channel, etcd::USER_GET, &get).await.message, expected);
            calls.set(calls.get() + 1);
        }
    }));
    let puts = async {
        let channel = server.channel().await;
        wait::until_async("the flood has begun", async || calls.get() > 48).await;
        for _ in 0..20 {
            let put = user
                .call::<pb::PutResponse>(&channel, etcd::PUT, &etcd::put("key", "value"))
                .await;
            put.expect("a put beside the flood");
        }
        is_over.set(true);
    };
    futures::join!(flood, puts);
}

#[test]
fn flood_of_user_gets_slows_only_itself_and_stays_out_of_the_log_if_denied() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let server = Server::start_in(files.path(), Program::Ringd, &[BUDGET, "--bcrypt-cost=4"]);
    files.delay_syncs(Duration::from_millis(20));
    block_on(async {
        put_beside_user_gets(&server, &AuthTokenClient::default(), "etcdserver: user name not found").await;
        let channel = server.channel().await;
        let root = users::enable(&channel).await;
        let before = raft_index(&root, &channel).await;
        put_beside_user_gets(&server, &root, "etcdserver: user name is empty").await;
        assert_eq!(raft_index(&root, &channel).await, before + 20);
    });
}

#[test]
fn burst_of_large_puts_completes_on_a_slow_disk() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    // The request timeout is then 11 s. The last burst needs five syncs, or eleven with the batches of a fast disk.
    let server = Server::start_in(files.path(), Program::Ringd, &["--election-timeout=3000"]);
    server.with_channel(async |channel| {
        for (sync_ms, count) in [(300, 64), (1200, 12), (1200, 48)] {
            // The write window has learned a fast disk.
            files.delay_syncs(Duration::ZERO);
            assert_eq!(put(&channel, "key", 1).await, Status::ok());
            files.delay_syncs(Duration::from_millis(sync_ms));
            let puts = (0..count).map(async |key| put(&channel, &format!("key/{key}"), 200_000).await);
            let mut failures = join_all(puts).await;
            failures.retain(|status| *status != Status::ok());
            assert_eq!(failures, [], "{count} puts, syncs of {sync_ms} ms");
        }
    });
    files.delay_syncs(Duration::ZERO);
}

/// With 3 MiB in each sync this takes 14 of them, and the request timeout allows 7.
#[test]
fn slow_sync_carries_a_whole_burst_as_in_etcd() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    for (program, budget) in [
        (Program::Reference, &[][..]),
        (Program::Ringd, &["--memory-budget=2GiB"]),
    ] {
        // etcd cannot map its database on this mount.
        let wal = format!("--wal-dir={}/{program:?}", files.path().display());
        let mut server = Server::start(program, &[&["--election-timeout=5000", &wal], budget].concat());
        let value = incompressible("value", 200_000);
        files.delay_syncs(Duration::from_secs(2));
        let stored = server.with_channel(async |channel| {
            let puts = join_all((0..200).map(|key| channel.try_put(format!("key/{key}"), &value))).await;
            puts.iter().flatten().count()
        });
        files.delay_syncs(Duration::ZERO);
        assert_eq!(stored, 200, "{program:?}");
        server.kill_and_restart();
        let count = etcd::count_prefix("key/");
        let found = block_on(async {
            server
                .channel()
                .await
                .call::<pb::RangeResponse>(etcd::RANGE, &count)
                .await
        });
        assert_eq!(found.expect("a count").count, 200);
    }
}

#[test]
fn revocations_compactions_and_role_changes_pass_while_large_puts_wait() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    // The long election timeout keeps the calls from timing out on a loaded machine.
    let flags = [BUDGET, "--max-request-bytes=10485760", "--election-timeout=5000"];
    let server = Server::start_in(files.path(), Program::Ringd, &flags);
    server.with_channel(async |channel| {
        let grant = pb::LeaseGrantRequest { id: 7, ttl: 600 };
        assert_eq!(call(&channel, etcd::LEASE_GRANT, &grant).await, Status::ok());
        let role = pb::AuthRoleAddRequest { name: "role".into() };
        assert_eq!(call(&channel, etcd::ROLE_ADD, &role).await, Status::ok());
        assert_eq!(put(&channel, "key", 1).await, Status::ok());
        // The first leaves the log open for the second, which takes more than the rest of the space for proposals.
        let large = [1 << 20, (10 << 20) - 100].map(|bytes| etcd::put("large", incompressible("large", bytes)));
        files.delay_syncs(Duration::from_secs(3));
        let mut puts = Vec::new();
        for (large, pending) in large.into_iter().zip(1..) {
            let channel = server.channel().await;
            puts.push(tokio::spawn(async move { call(&channel, etcd::PUT, &large).await }));
            let series = format!("\netcd_server_proposals_pending {pending}\n");
            let is_waiting = async || server.metrics().contains(&series);
            wait::until_async("the put waits", is_waiting).await;
        }
        let compaction = etcd::compaction(2, false);
        let permission = users::permit("role", Type::Read, "a", "b");
        let statuses = futures::join!(
            call(&channel, etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id: 7 }),
            call(&channel, etcd::COMPACT, &compaction),
            call(&channel, etcd::ROLE_GRANT_PERMISSION, &permission),
        );
        assert_eq!(statuses, (Status::ok(), Status::ok(), Status::ok()));
        files.delay_syncs(Duration::ZERO);
        for put in puts {
            assert_eq!(put.await.expect("a status"), Status::ok());
        }
    });
}

#[test]
fn users_rate_limit_covers_proposals_without_a_key_apart_from_the_others() {
    let server = Server::start(
        Program::Ringd,
        &["--bcrypt-cost=4", "--flow-rate-limits=user:root=1KiB"],
    );
    server.with_channel(async |channel| {
        let root = users::enable(&channel).await;
        let failure =
            async |method, request: Vec<u8>| root.call_raw(&channel, method, request.into()).await.status.message;
        let put = etcd::put("key", vec![0; 1 << 20]).encode_to_vec();
        let get = pb::AuthUserGetRequest {
            name: "n".repeat(1 << 20),
        }
        .encode_to_vec();
        assert_eq!(failure(etcd::PUT, put.clone()).await, "");
        assert_eq!(failure(etcd::PUT, put).await, "etcdserver: too many requests");
        assert_eq!(
            failure(etcd::USER_GET, get.clone()).await,
            "etcdserver: user name not found"
        );
        assert_eq!(failure(etcd::USER_GET, get).await, "etcdserver: too many requests");
    });
}
