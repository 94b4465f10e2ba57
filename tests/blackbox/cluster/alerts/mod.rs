//! Each of etcd's alerts fires on ringd when its cause is present, and not otherwise. Every dashboard panel finds its
//! series.

mod dashboards;
pub(super) mod rules;

use std::time::Duration;

use ringd_proto::etcdserverpb as pb;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use self::rules::{MetricsScrape, firing};
use support::{
    block_on,
    cluster::{CLUSTER_TIMEOUT, Cluster},
    etcd,
    grpc::{Channel, Status},
    pass_through::PassThroughFuseMount,
    proxy::PeerTrafficProxies,
    server::{Program, Server},
    wait,
};

/// The quota is too large for any growth to reach, even a checkpoint between two scrapes extrapolated over hours.
const FLAGS: [&str; 2] = ["--metrics=extensive", "--quota-backend-bytes=9000000000000000"];
/// Longer than the interval between two peer round-trip probes.
const PROBE_WAIT: Duration = Duration::from_millis(4500);

/// Expects `cause` to fire exactly the `expected` alerts. Retries for a while, because a loaded machine also slows
/// requests down.
async fn expect(members: &[Server], expected: &[&str], cause: impl AsyncFn()) {
    wait::until_async(&format!("exactly {expected:?} fire"), async || {
        let before = MetricsScrape::all(members);
        cause().await;
        let fired = firing(&before, &MetricsScrape::all(members));
        (fired == expected).then_some(()).ok_or(fired)
    })
    .await;
}

/// Puts `count` values of `size` bytes concurrently, and returns how many puts succeeded.
async fn put_concurrently(server: &Server, count: usize, size: usize) -> usize {
    let channel = server.channel().await;
    let puts = (0..count).map(|key| {
        let channel = channel.clone();
        tokio::spawn(async move {
            let put = etcd::put(format!("key/{key}"), vec![b'v'; size]);
            channel.call::<pb::PutResponse>(etcd::PUT, &put).await.is_ok()
        })
    });
    let mut succeeded = 0;
    for put in puts.collect::<Vec<_>>() {
        succeeded += usize::from(put.await.expect("no panic"));
    }
    succeeded
}

/// Puts and reads small values sequentially.
async fn work(server: &Server) {
    let channel = server.channel().await;
    for key in 0..100 {
        channel.put(format!("key/{key}"), "value").await;
        channel.range(&etcd::get("key/1")).await;
    }
}

#[test]
fn leader_changes_and_member_loss_fire_alerts() {
    // Some panels of the dashboard need these flags.
    let flags = [&FLAGS[..], &["--metrics-prefixes=key/", "--audit-log=/dev/null"]].concat();
    let mut cluster = Cluster::start_with(&[Program::subject(); 3], &flags);
    // And some need a quota.
    crate::prefix_quotas::ringctl(&cluster.members[0], "quota set key/ --bytes 1GiB --keys 1000").expect(0, &[]);
    block_on(async {
        expect(&cluster.members, &[], async || {
            for member in &cluster.members {
                work(member).await;
            }
        })
        .await;
        expect(&cluster.members, &[], async || sleep(PROBE_WAIT).await).await;
        MetricsScrape::all(&cluster.members)
            .iter()
            .for_each(dashboards::expect_series);
        let changes = async || {
            for member in [0, 1, 2, 0, 1, 2] {
                cluster.transfer_leadership(member).await;
            }
        };
        expect(&cluster.members, &["etcdHighNumberOfLeaderChanges"], changes).await;
    });
    cluster.members[0].kill();
    let mut expected = vec!["etcdMembersDown", "etcdMembersDown, by the others"];
    block_on(expect(&cluster.members, &expected, async || {
        work(&cluster.members[2]).await;
        sleep(Duration::from_secs(1)).await;
    }));
    cluster.members[1].kill();
    expected.extend([
        "etcdInsufficientMembers",
        "etcdNoLeader",
        "etcdHighNumberOfFailedGRPCRequests 1",
        "etcdHighNumberOfFailedGRPCRequests 5",
        "etcdGRPCRequestsSlow",
        "etcdHighNumberOfFailedProposals",
    ]);
    block_on(expect(&cluster.members, &expected, async || {
        assert_eq!(put_concurrently(&cluster.members[2], 200, 1).await, 0);
    }));
}

#[test]
fn slow_network_fires_alerts() {
    let mut cluster = Cluster::unstarted(&[Program::subject(); 2], &FLAGS);
    let proxies = PeerTrafficProxies::between(&mut cluster);
    proxies.delay(Duration::from_millis(120));
    cluster.bootstrap();
    proxies.register_processes(&cluster);
    cluster.wait();
    let expected = ["etcdGRPCRequestsSlow", "etcdMemberCommunicationSlow"];
    block_on(expect(&cluster.members, &expected, async || {
        assert_eq!(put_concurrently(&cluster.members[0], 3, 1).await, 3);
        sleep(PROBE_WAIT).await;
    }));
}

/// Writes enough to trigger a checkpoint, and waits for it.
async fn force_checkpoint(server: &Server) {
    let commits = || {
        let page = server.metrics();
        let name = "etcd_disk_backend_commit_duration_seconds_count ";
        page.lines()
            .find_map(|line| line.strip_prefix(name).map(str::to_string))
    };
    let before = commits();
    for _ in 0..2 {
        assert_eq!(put_concurrently(server, 8, 200_000).await, 8);
    }
    wait::until_async("a checkpoint", async || commits() != before).await;
}

#[test]
fn slow_disk_fires_alerts() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let flags = [&FLAGS[..], &["--cores=1", "--memory-budget=64MiB"]].concat();
    let members = [Server::start_in(files.path(), Program::subject(), &flags)];
    block_on(async {
        expect(&members, &[], async || force_checkpoint(&members[0]).await).await;
        files.delay_syncs(Duration::from_millis(1200));
        let expected = [
            "etcdGRPCRequestsSlow",
            "etcdHighFsyncDurations 0.5",
            "etcdHighFsyncDurations 1",
            "etcdHighCommitDurations",
        ];
        expect(&members, &expected, async || force_checkpoint(&members[0]).await).await;
    });
    files.delay_syncs(Duration::ZERO);
    if members[0].program() == Program::Ringd {
        assert_slow_put_logged(&members[0].log());
    }
}

/// Checks the log line of a slow put: it has etcd's fields and a breakdown of the time, but not the value.
fn assert_slow_put_logged(log: &str) {
    let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut slow = events.filter(|event| event["msg"] == "apply request took too long");
    let event = slow.next().expect("a line about a slow request");
    let text = |field: &str| event[field].as_str().unwrap_or_default().to_string();
    assert_eq!(
        (text("expected-duration"), text("prefix")),
        ("100ms".to_string(), String::new())
    );
    assert!(text("request").starts_with("put:<key:\"key/"), "{event}");
    assert!(text("request").contains("value_size:200000"), "{event}");
    assert!(text("response").starts_with("size:"), "{event}");
    for part in ["took", "commit", "apply", "respond"] {
        assert!(text(part).ends_with('s'), "{part} in {event}");
    }
    assert!(!log.contains("vvvv"), "a value is in the log");
}

/// Puts a hundred small values in one transaction.
async fn put_hundred(channel: &Channel, number: usize) -> Result<pb::TxnResponse, Status> {
    let put = |key| etcd::put(format!("small/{number}/{key}"), [b'v'; 50]);
    let puts = (0..100).map(|key| etcd::operation(pb::request_op::Request::RequestPut(put(key))));
    let txn = etcd::txn_of(puts.collect());
    channel.call(etcd::TXN, &txn).await
}

/// The firing alerts, except the one that a loaded machine can cause by itself.
fn firing_except_slow_requests(before: &[MetricsScrape], members: &[Server]) -> Vec<&'static str> {
    let mut fired = firing(before, &MetricsScrape::all(members));
    fired.retain(|name| *name != "etcdGRPCRequestsSlow");
    fired
}

async fn delete_all(channel: &Channel, prefix: &str) {
    let deleted = channel.delete(&etcd::delete_prefix(prefix)).await;
    channel.compact(deleted.header.expect("a header").revision, true).await;
}

#[test]
fn exhausted_quota_fires_alerts() {
    let flags = ["--metrics=extensive", "--cores=1", "--quota-backend-bytes=16777216"];
    let members = [Server::start(Program::subject(), &flags)];
    members[0].with_channel(async |channel| {
        let read = async || {
            channel.range(&etcd::get("a")).await;
            sleep(Duration::from_millis(500)).await;
        };
        expect(&members, &[], read).await;
        let before = MetricsScrape::all(&members);
        let (mut number, mut member_id) = (0, 0);
        let expected = [
            "etcdHighNumberOfFailedGRPCRequests 1",
            "etcdHighNumberOfFailedGRPCRequests 5",
            "etcdDatabaseQuotaLowSpace",
            "etcdExcessiveDatabaseGrowth",
        ];
        // The size of recent writes is an estimate. If a checkpoint lowers it, the quota has to be filled up again.
        wait::until_async("the alerts of a full quota fire", async || {
            let disarm = etcd::disarm(member_id, pb::AlarmType::Nospace);
            if number > 0 {
                channel.alarm(&disarm).await;
            }
            while let Ok(response) = put_hundred(&channel, number).await {
                member_id = response.header.expect("a header").member_id;
                number += 1;
            }
            let accepted = put_concurrently(&members[0], 20, 1).await;
            let fired = firing_except_slow_requests(&before, &members);
            (accepted == 0 && fired == expected)
                .then_some(())
                .ok_or((accepted, fired))
        })
        .await;
        delete_all(&channel, "small/").await;
        expect(&members, &[], read).await;
    });
}

#[test]
fn fragmented_database_fires_alert() {
    let flags = ["--cores=1", "--memory-budget=64MiB", "--unsafe-no-fsync"];
    let flags = [&FLAGS[..], &flags].concat();
    let members = [Server::start(Program::subject(), &flags)];
    let value = support::incompressible(0, 1_000_000);
    members[0].with_channel(async |channel| {
        // Free pages at the end of the file do not count towards its size, so the deleted values must come first.
        for (prefix, count) in [("gone", 125), ("kept", 107)] {
            for key in 0..count {
                channel.put(format!("{prefix}/{key}"), &value).await;
            }
        }
        let before = MetricsScrape::all(&members);
        assert_eq!(firing_except_slow_requests(&before, &members), [""; 0]);
        delete_all(&channel, "gone/").await;
        // The first checkpoint to commit may have begun before the compaction. Only later ones would reclaim the space.
        let (mut fired, deadline) = (Vec::new(), Instant::now() + CLUSTER_TIMEOUT);
        while fired.is_empty() && Instant::now() < deadline {
            force_checkpoint(&members[0]).await;
            fired = firing_except_slow_requests(&before, &members);
        }
        assert_eq!(fired, ["etcdDatabaseHighFragmentationRatio"]);
    });
}
