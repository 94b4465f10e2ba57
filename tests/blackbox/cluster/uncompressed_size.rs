//! `ringd_uncompressed_size_bytes` compared with the snapshots that the member writes.

use crate::backup::harness::{assert_succeeds, output};
use ringd_proto::etcdserverpb::request_op::Request;
use std::fs;
use support::cluster::Cluster;
use support::conversion::{export, switch_to_ringd};
use support::server::{Program, Server};
use support::{etcd, incompressible};

/// Writes a key for each length, and returns the last revision. The values differ in only 64 bytes, like pods.
fn write(server: &Server, prefix: &str, lengths: impl Iterator<Item = usize>) -> i64 {
    let template = incompressible("template", 4000).repeat(300);
    let puts = Vec::from_iter(lengths.enumerate().map(|(number, length)| {
        let mut value = [&incompressible(number, 64)[..], &template[..length]].concat();
        value.truncate(length);
        etcd::put(format!("{prefix}/{number}"), value)
    }));
    let largest = puts.iter().map(|put| put.value.len()).max().expect("a value");
    server.with_channel(async |channel| {
        for puts in puts.chunks((1_200_000 / largest).min(100)) {
            channel
                .txn(&etcd::txn(puts.iter().cloned().map(Request::RequestPut)))
                .await;
        }
        channel.status().await.header.expect("a header").revision
    })
}

fn metric(server: &Server) -> u64 {
    let metrics = server.metrics();
    let mut lines = metrics.lines();
    let value = lines.find_map(|line| line.strip_prefix("ringd_uncompressed_size_bytes "));
    value.expect("the metric").parse::<f64>().expect("a number") as u64
}

/// The metric is a bound at once, and close when checkpoints have caught up.
#[track_caller]
fn assert_close(server: &Server, case: &str) {
    let early = metric(server);
    let directory = support::TestDirectory::create().unwrap();
    let file = directory.path().join("snapshot");
    assert_succeeds(output(server.ringctl("snapshot save").arg(&file)));
    let real = fs::metadata(file).unwrap().len();
    let close = real..=real + real / 16 + (64 << 10);
    server.await_idle();
    let settled = metric(server);
    assert!(close.contains(&settled), "{case}: {settled} is not in {close:?}");
    println!("{case}: snapshot {real}, metric {settled}, before the checkpoint {early}");
    assert!(early >= real, "{case}: {early} < {real}");
}

#[test]
fn metric_closely_bounds_the_snapshot_for_every_size_of_value() {
    let mixed = [10, 300, 33_000, 2100, 9000, 40, 17_000];
    for (case, count, lengths) in [
        ("small", 30_000, &[10][..]),
        ("inline", 8000, &[380]),
        ("above half of bbolt's page", 3000, &[2100]),
        ("above half of ringd's page", 2000, &[4200]),
        ("pods", 1500, &[10_000]),
        ("above half a leaf", 600, &[16_400]),
        ("above a leaf", 300, &[32_800]),
        ("large", 10, &[1_000_000]),
        ("mixed", 1400, &mixed),
    ] {
        let server = Server::start(Program::Ringd, &[]);
        write(&server, "/key", lengths.iter().copied().cycle().take(count));
        assert_close(&server, case);
    }
}

#[test]
fn metric_follows_history_restarts_compactions_and_imports() {
    let mut server = Server::start(Program::Ringd, &[]);
    assert_close(&server, "empty");
    write(&server, &"long".repeat(500), (0..200).map(|_| 1));
    for _ in 0..3 {
        write(&server, "/pods", (0..500).map(|number| 5000 + number * 13));
    }
    assert_close(&server, "history");
    let revision = write(&server, "/more", (0..100).map(|_| 10_000));
    server.kill_and_restart();
    assert_close(&server, "crash");
    server.compact(revision);
    assert_close(&server, "compaction");
    server.with_channel(async |channel| channel.defragment().await);
    assert_close(&server, "defragmentation");
    let running = metric(&server);
    server.restart_cleanly();
    assert_close(&server, "restart");
    assert!(metric(&server).abs_diff(running) < 1000, "the sum has drifted");
    server.stop();
    export(&mut server, Program::Reference);
    switch_to_ringd(&mut server);
    server.restart();
    assert_close(&server, "import");
}

#[test]
fn metric_is_right_after_a_snapshot_from_the_leader() {
    let flags = ["--snapshot-count=50", "--snapshot-catchup-entries=10"];
    let mut cluster = Cluster::start_with(&[Program::Ringd; 3], &flags);
    cluster.members[2].stop();
    write(&cluster.members[0], "/pods", (0..500).map(|_| 10_000));
    for round in 0..4 {
        for number in 0..60 {
            cluster.members[0].put(&format!("{round}/{number}"), "value");
        }
        for member in &cluster.members[..2] {
            member.with_channel(async |channel| channel.defragment().await);
        }
    }
    cluster.members[2].restart();
    cluster.await_count(&[2], "etcd_network_snapshot_receive_success", 1);
    cluster.members[2].put("caught", "up");
    assert_close(&cluster.members[2], "installed");
}
