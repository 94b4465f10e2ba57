//! Old versions are evicted from the page cache without a compaction, and ranges, watches and hashes still read them.

use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use std::time::Duration;
use support::grpc::Channel;
use support::server::{Program, Server};
use support::{etcd, incompressible, wait};

const KEYS: usize = 1000;
/// Short-lived versions written between two lasting keys, so that every B-tree leaf has only a few current versions.
const BETWEEN: usize = 9;
const USED: &str = "ringd_memory_used_bytes";
const MISSES: &str = "ringd_page_cache_misses_total";

fn value(number: usize) -> String {
    format!("{number:04}").repeat(100)
}

/// Key `number` is written at the revision `number + 2`.
async fn fill(channel: &Channel) {
    for number in 0..KEYS {
        let keys = (0..BETWEEN).map(|other| format!("often/{other}"));
        let keys = keys.chain([format!("once/{number:04}")]);
        let puts = keys.map(|key| etcd::operation(Request::RequestPut(etcd::put(key, value(number)))));
        channel.txn(&etcd::txn_of(puts.collect())).await;
    }
    // At startup these newer values fill the memory for preloading, so older keys must be read from disk.
    for number in 0..KEYS {
        channel
            .put(format!("padding/{number}"), incompressible(number, 24_000))
            .await;
    }
}

/// The sum of a metric family's series for the page caches.
fn metric(server: &Server, family: &str) -> f64 {
    let text = server.metrics();
    let lines = text
        .lines()
        .filter(|line| line.starts_with(family) && line.contains("cache"));
    lines
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

async fn read_live(channel: &Channel) {
    let all = channel.range(&etcd::get_prefix("once/")).await;
    assert!(all.kvs.iter().map(|kv| kv.value.clone()).eq((0..KEYS).map(value)));
    for kv in all.kvs.into_iter().step_by(7) {
        let one = channel.range(&etcd::get(&kv.key)).await;
        assert_eq!(one.kvs, [kv]);
    }
    // Each core publishes its cache metrics four times a second.
    tokio::time::sleep(Duration::from_millis(600)).await;
}

async fn read_old(channel: &Channel) {
    for number in (0..KEYS).step_by(50) {
        let old = channel.range(&etcd::get_at("often/3", number as i64 + 2)).await;
        assert_eq!(old.kvs[0].value, value(number));
    }
    let create = pb::WatchCreateRequest {
        start_revision: KEYS as i64 / 2 + 2,
        prev_kv: true,
        ..etcd::watch("often/5")
    };
    let mut watch = channel.watch(create).await;
    let mut number = KEYS / 2;
    while number < KEYS {
        let response: pb::WatchResponse = watch.next().await.expect("a response").expect("no end");
        for event in response.events {
            assert_eq!(event.kv.expect("a version").value, value(number));
            assert_eq!(event.prev_kv.expect("prev_kv").value, value(number - 1));
            number += 1;
        }
    }
}

#[test]
fn old_versions_leave_the_page_cache_and_are_still_read() {
    let mut server = Server::start(Program::Ringd, &["--cores=1", "--memory-budget=64MiB"]);
    let hash = server.with_channel(async |channel| {
        fill(&channel).await;
        etcd::hash_at(&channel, 0).await.expect("a hash").hash
    });
    server.restart_cleanly();
    // That checkpoint may move pages, which would then be read again.
    wait::until("the first checkpoint", || {
        !(server.metrics()).contains("etcd_disk_backend_commit_duration_seconds_count 0\n")
    });
    server.with_channel(async |channel| {
        read_live(&channel).await;
        let live = (KEYS * value(0).len()) as f64;
        wait::until_async(
            &format!("the cache holds one to three times {live} bytes"),
            async || {
                let used = metric(&server, USED);
                (live..3.0 * live).contains(&used).then_some(()).ok_or(used)
            },
        )
        .await;
        let misses = metric(&server, MISSES);
        assert!(misses > 0.0);
        read_live(&channel).await;
        assert_eq!(metric(&server, MISSES), misses, "live records were read again");
        read_old(&channel).await;
        assert_eq!(etcd::hash_at(&channel, 0).await.expect("a hash").hash, hash);
    });
}
