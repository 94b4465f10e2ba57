//! Cluster metrics on `/metrics`, under etcd's names.

use std::time::Duration;

use ringd_proto::etcdserverpb as pb;
use serde_json::Value;

use support::{
    block_on,
    cluster::{CLUSTER_TIMEOUT, Cluster, LOOSE},
    etcd::{RANGE, get},
    server::Program,
    wait,
};

/// A member's series whose names start with `prefix`.
pub fn series(cluster: &Cluster, member: usize, prefix: &str) -> Vec<String> {
    let page = cluster.members[member].metrics();
    let lines = page.lines().filter(|line| line.starts_with(prefix));
    let mut lines: Vec<String> = lines.map(str::to_string).collect();
    lines.sort();
    lines
}

fn number(cluster: &Cluster, member: usize, name: &str) -> f64 {
    let found = series(cluster, member, &format!("{name} "));
    let value = found.first().and_then(|line| line.split(' ').nth(1)).expect(name);
    value.parse().expect("a number")
}

fn wait_for_increment(cluster: &Cluster, member: usize, name: &str) {
    wait::until(name, || number(cluster, member, name) != 0.0);
}

/// A member's log events about rejected promotions, reduced to the fields that etcd logs.
fn refusals(cluster: &Cluster, member: usize) -> Vec<String> {
    let log = cluster.members[member].log();
    let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let refused = events.filter(|event| {
        let message = event["msg"].as_str().unwrap_or_default();
        message.starts_with("rejecting promote learner") || message == "failed to promote a member"
    });
    let parts = [
        "level",
        "msg",
        "learner-ready-percent",
        "ready-percent-threshold",
        "error",
    ];
    let summaries = refused.map(|event| parts.map(|part| event[part].to_string()).join(" "));
    summaries.collect()
}

/// Attempts promotions that fail. Returns the metrics of the leader and a follower, and the leader's log events.
fn promotions(program: Program) -> Vec<Vec<String>> {
    let mut cluster = Cluster::start_with(&[program; 3], &[LOOSE]);
    block_on(cluster.transfer_leadership(0));
    let unstarted = cluster.reserve(program);
    let id = format!("{:x}", block_on(cluster.add_member(0, unstarted, true)));
    let etcdctl = |arguments: &[&str]| cluster.etcdctl(&[0], arguments);
    assert_eq!(etcdctl(&["member", "promote", &id]).code, Some(1));
    assert_eq!(cluster.etcdctl(&[1], &["member", "promote", &id]).code, Some(1));
    assert_eq!(etcdctl(&["member", "promote", "1234"]).code, Some(1));
    let counted = (0..2).map(|member| series(&cluster, member, "etcd_server_learner_promote"));
    counted.chain([refusals(&cluster, 0)]).collect()
}

#[test]
fn promotion_metrics_and_logs_match_etcd() {
    let ours = promotions(Program::Ringd);
    assert_eq!(ours, promotions(Program::Reference));
    assert_eq!(ours[0].len(), 3, "{ours:?}");
    assert_eq!(
        ours[2].len(),
        3,
        "expected two not-ready events and one failure of a forwarded request: {ours:?}"
    );
}

#[test]
fn late_heartbeats_are_counted() {
    let cluster = Cluster::start_with(&[Program::subject(); 3], &["--election-timeout=5000"]);
    let leader = block_on(cluster.leader());
    cluster.members[leader].signal("STOP");
    std::thread::sleep(Duration::from_millis(800));
    cluster.members[leader].signal("CONT");
    wait_for_increment(&cluster, leader, "etcd_server_heartbeat_send_failures_total");
}

#[test]
fn reads_that_lose_their_leader_are_counted() {
    let mut cluster = Cluster::of_three(Program::subject());
    block_on(async {
        cluster.transfer_leadership(0).await;
        let channel = cluster.members[1].channel().await;
        let get = get("key");
        // The reads of a member that is still starting are not counted.
        channel.range(&get).await;
        cluster.members[0].signal("STOP");
        let read = channel.call::<pb::RangeResponse>(RANGE, &get);
        // The ReadIndex request goes to the paused leader, and is pending when the next one is elected.
        let _ = tokio::time::timeout(CLUSTER_TIMEOUT, read).await.expect("a response");
    });
    cluster.members[0].kill();
    wait_for_increment(&cluster, 1, "etcd_server_read_indexes_failed_total");
}
