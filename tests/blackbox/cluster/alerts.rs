//! Every alert of etcd's fires on ringd by the cause that it names, and not without it; and every panel of dashboards
//! finds its series.

mod dashboards;
mod rules;

use std::time::Duration;

use ringd::proto::etcdserverpb as pb;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use self::rules::{Scrape, firing};
use crate::support::{
    block_on,
    cluster::{Cluster, PATIENCE},
    etcd,
    grpc::{Channel, Status},
    pass_through::PassThrough,
    proxy::Proxies,
    server::{Program, Server},
};

/// With a quota that no growth comes near, not even a checkpoint's between two scrapes, drawn out to hours.
const FLAGS: [&str; 2] = ["--metrics=extensive", "--quota-backend-bytes=9000000000000000"];
/// Longer than the time between two measurements of how long a peer takes to answer.
const PROBED: Duration = Duration::from_millis(4500);

/// Expects that these alerts fire, and no others, by what happens in `cause`. It is tried again for a while: a machine
/// with much else to do makes requests slow by itself.
async fn expect(members: &[Server], expected: &[&str], cause: impl AsyncFn()) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let before = Scrape::all(members);
        cause().await;
        let fired = firing(&before, &Scrape::all(members));
        if fired == expected {
            return;
        }
        assert!(Instant::now() < deadline, "{fired:?} fire, not {expected:?}");
    }
}

/// Puts `count` values of this size, all at once; how many were taken.
async fn put_at_once(server: &Server, count: usize, size: usize) -> usize {
    let channel = Channel::connect(&server.address()).await.expect("a connection");
    let puts = (0..count).map(|key| {
        let channel = channel.clone();
        tokio::spawn(async move {
            let put = etcd::put(format!("key/{key}"), vec![b'v'; size]);
            channel.call::<pb::PutResponse>(etcd::PUT, &put).await.is_ok()
        })
    });
    let mut taken = 0;
    for put in puts.collect::<Vec<_>>() {
        taken += usize::from(put.await.expect("no panic"));
    }
    taken
}

/// Puts and reads small values, one after the other.
async fn work(server: &Server) {
    let channel = Channel::connect(&server.address()).await.expect("a connection");
    for key in 0..100 {
        let put = etcd::put(format!("key/{key}"), "value");
        let _: pb::PutResponse = channel.call(etcd::PUT, &put).await.expect("a put");
        let _: pb::RangeResponse = channel.call(etcd::RANGE, &etcd::get("key/1")).await.expect("a read");
    }
}

#[test]
fn of_members_and_their_leader() {
    let mut cluster = Cluster::unfounded(&[Program::subject(); 3], &FLAGS);
    cluster.found();
    cluster.wait();
    block_on(async {
        expect(&cluster.members, &[], async || {
            for member in &cluster.members {
                work(member).await;
            }
        })
        .await;
        expect(&cluster.members, &[], async || sleep(PROBED).await).await;
        Scrape::all(&cluster.members).iter().for_each(dashboards::expect_series);
        let changes = async || {
            for member in [0, 1, 2, 0, 1, 2] {
                cluster.lead(member).await;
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
        assert_eq!(put_at_once(&cluster.members[2], 200, 1).await, 0);
    }));
}

#[test]
fn of_a_slow_network() {
    let mut cluster = Cluster::unfounded(&[Program::subject(); 2], &FLAGS);
    let proxies = Proxies::between(&mut cluster);
    proxies.delay(Duration::from_millis(120));
    cluster.found();
    proxies.know(&cluster);
    cluster.wait();
    let expected = ["etcdGRPCRequestsSlow", "etcdMemberCommunicationSlow"];
    block_on(expect(&cluster.members, &expected, async || {
        assert_eq!(put_at_once(&cluster.members[0], 3, 1).await, 3);
        sleep(PROBED).await;
    }));
}

/// Stores enough for a checkpoint, and waits for that.
async fn store(server: &Server) {
    let commits = || {
        let page = server.http_body("/metrics").expect("metrics");
        let name = "etcd_disk_backend_commit_duration_seconds_count ";
        page.lines()
            .find_map(|line| line.strip_prefix(name).map(str::to_string))
    };
    let (before, deadline) = (commits(), Instant::now() + PATIENCE);
    for _ in 0..2 {
        assert_eq!(put_at_once(server, 8, 200_000).await, 8);
    }
    while commits() == before {
        assert!(Instant::now() < deadline, "no checkpoint is made");
        sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn of_a_slow_disk() {
    let Some(files) = PassThrough::mount() else { return };
    let flags = [&FLAGS[..], &["--cores=1", "--memory-budget=64MiB"]].concat();
    let members = [Server::start_in(files.path(), Program::subject(), &flags)];
    block_on(async {
        expect(&members, &[], async || store(&members[0]).await).await;
        files.sync_for(Duration::from_millis(1200));
        let expected = [
            "etcdGRPCRequestsSlow",
            "etcdHighFsyncDurations 0.5",
            "etcdHighFsyncDurations 1",
            "etcdHighCommitDurations",
        ];
        expect(&members, &expected, async || store(&members[0]).await).await;
    });
    files.sync_for(Duration::ZERO);
    if members[0].program() == Program::Ringd {
        assert_told(&members[0].log());
    }
}

/// The log has a line about a slow put, with what etcd's has and where the time went, and without the value.
fn assert_told(log: &str) {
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
    let txn = pb::TxnRequest {
        success: puts.collect(),
        ..Default::default()
    };
    channel.call(etcd::TXN, &txn).await
}

/// The alerts that fire, but for the one that a machine with much else to do brings about.
fn fired_but_for_load(before: &[Scrape], members: &[Server]) -> Vec<&'static str> {
    let mut fired = firing(before, &Scrape::all(members));
    fired.retain(|name| *name != "etcdGRPCRequestsSlow");
    fired
}

async fn delete_all(channel: &Channel, prefix: &str) {
    let all = pb::DeleteRangeRequest {
        range_end: etcd::prefix_end(prefix.as_bytes()).into(),
        ..etcd::delete(prefix)
    };
    let deleted: pb::DeleteRangeResponse = channel.call(etcd::DELETE_RANGE, &all).await.expect("a delete");
    let compaction = pb::CompactionRequest {
        revision: deleted.header.expect("a header").revision,
        physical: true,
    };
    let _: pb::CompactionResponse = channel.call(etcd::COMPACT, &compaction).await.expect("a compaction");
}

#[test]
fn of_a_database_that_fills_its_quota() {
    let flags = ["--metrics=extensive", "--cores=1", "--quota-backend-bytes=16777216"];
    let members = [Server::start(Program::subject(), &flags)];
    block_on(async {
        let channel = Channel::connect(&members[0].address()).await.expect("a connection");
        let read = async || {
            let _: pb::RangeResponse = channel.call(etcd::RANGE, &etcd::get("a")).await.expect("a read");
            sleep(Duration::from_millis(500)).await;
        };
        expect(&members, &[], read).await;
        let before = Scrape::all(&members);
        let mut number = 0;
        while put_hundred(&channel, number).await.is_ok() {
            number += 1;
        }
        assert_eq!(put_at_once(&members[0], 20, 1).await, 0);
        let expected = [
            "etcdHighNumberOfFailedGRPCRequests 1",
            "etcdHighNumberOfFailedGRPCRequests 5",
            "etcdDatabaseQuotaLowSpace",
            "etcdExcessiveDatabaseGrowth",
        ];
        assert_eq!(fired_but_for_load(&before, &members), expected);
        delete_all(&channel, "small/").await;
        expect(&members, &[], read).await;
    });
}

#[test]
fn of_a_fragmented_database() {
    let flags = ["--cores=1", "--memory-budget=64MiB", "--unsafe-no-fsync"];
    let flags = [&FLAGS[..], &flags].concat();
    let members = [Server::start(Program::subject(), &flags)];
    let value = crate::support::incompressible(0, 1_000_000);
    block_on(async {
        let channel = Channel::connect(&members[0].address()).await.expect("a connection");
        for (prefix, count) in [("kept", 107), ("gone", 125)] {
            for key in 0..count {
                let put = etcd::put(format!("{prefix}/{key}"), &value);
                let _: pb::PutResponse = channel.call(etcd::PUT, &put).await.expect("a put");
            }
        }
        let before = Scrape::all(&members);
        assert_eq!(fired_but_for_load(&before, &members), [""; 0]);
        delete_all(&channel, "gone/").await;
        // The next checkpoint finds out what is free; later ones give it back.
        store(&members[0]).await;
        let expected = ["etcdDatabaseHighFragmentationRatio"];
        assert_eq!(fired_but_for_load(&before, &members), expected);
    });
}
