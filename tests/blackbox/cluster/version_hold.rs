//! Members imported from etcd keep the cluster version from rising until `etcdctl downgrade cancel`.

use std::{process::Command, thread, time::Duration};

use ringd_api::limits::VERSION_MONITOR_INTERVAL;

use crate::versions::{expect, expect_keys, write};
use serde_json::Value;
use support::server::{Program, Server};
use support::{block_on, cli::ringctl_path, cluster::Cluster, http, wait};

const HOLDING: &str = "so that etcd can replace this member";
const STOPPED_HOLDING: &str = "no longer keeping the cluster version";
const CANCEL: [&str; 2] = ["downgrade", "cancel"];

/// Waits until the messages of `count` lines of the log name this cause, and returns those lines.
fn wait_for_cause(server: &Server, cause: &str, count: usize) -> Vec<Value> {
    wait::until(cause, || {
        let log = server.log();
        let lines = log.lines().filter(|line| line.contains(cause));
        let lines = Vec::from_iter(lines.filter_map(|line| serde_json::from_str(line).ok()));
        (lines.len() >= count).then_some(lines)
    })
}

/// Restarts a member on its directory with another program.
fn switch(cluster: &mut Cluster, member: usize, program: Program) {
    let server = &mut cluster.members[member];
    if server.is_started() {
        server.stop();
    }
    server.set_program(program);
    match program {
        Program::Ringd => server.set_arguments(&["--cores=1", "--memory-budget=128MiB", "--log-level=info"]),
        _ => server.set_arguments(&[]),
    }
    server.restart();
}

fn succeed(cluster: &Cluster, arguments: &[&str]) {
    let output = cluster.etcdctl(&[0], arguments);
    assert_eq!(output.code, Some(0), "{output:?}");
}

fn expect_refusal(cluster: &Cluster, reason: &str) {
    let output = cluster.etcdctl(&[0], &CANCEL);
    assert!(output.code == Some(1) && output.error.contains(reason), "{output:?}");
}

#[test]
fn one_imported_member_holds_the_version_under_an_etcd_leader() {
    let mut cluster = Cluster::of_three(Program::Etcd36);
    expect(&cluster, "3.6.0");
    // As on kubeadm's first node, the flags list only the member itself.
    let first = &mut cluster.members[0];
    first.set_initial_cluster("one", format!("one={}", first.peer_url()), false);
    switch(&mut cluster, 0, Program::Ringd);
    assert_eq!(
        wait_for_cause(&cluster.members[0], HOLDING, 1)[0]["held-version"],
        "3.6"
    );
    let reported = |address: String| http::request(&address, "GET", "/version").body;
    assert!(reported(cluster.members[0].peer_address()).contains(r#""etcdserver":"3.6.0""#));
    assert!(reported(cluster.members[0].address()).contains(r#""etcdserver":"3.7.5""#));
    expect_refusal(&cluster, "runs etcd 3.6.14");

    switch(&mut cluster, 1, Program::Reference);
    switch(&mut cluster, 2, Program::Reference);
    block_on(cluster.transfer_leadership(1));
    // Give the leader time to raise the version, which it must not do.
    thread::sleep(VERSION_MONITOR_INTERVAL + Duration::from_secs(1));
    expect(&cluster, "3.6.0");
    cluster.members[2].stop();
    expect_refusal(&cluster, "does not respond");
    cluster.members[2].restart();
    succeed(&cluster, &CANCEL);
    expect(&cluster, "3.7.0");
    wait_for_cause(&cluster.members[0], STOPPED_HOLDING, 1);

    // Once released, the cluster version is not held at 3.6 again by a downgrade, even after a restart.
    succeed(&cluster, &["downgrade", "enable", "3.6"]);
    expect(&cluster, "3.6.0");
    switch(&mut cluster, 0, Program::Ringd);
    succeed(&cluster, &CANCEL);
    expect(&cluster, "3.7.0");
}

#[test]
fn hold_survives_a_restart_and_a_canceled_downgrade() {
    let mut cluster = Cluster::start(&[Program::Etcd36]);
    expect(&cluster, "3.6.0");
    write(&cluster, 0, "key/0");
    switch(&mut cluster, 0, Program::Ringd);
    wait_for_cause(&cluster.members[0], HOLDING, 1);
    switch(&mut cluster, 0, Program::Ringd);
    wait_for_cause(&cluster.members[0], HOLDING, 2);
    succeed(&cluster, &["downgrade", "validate", "3.6"]);
    succeed(&cluster, &["downgrade", "enable", "3.6"]);
    expect(&cluster, "3.6.0");
    succeed(&cluster, &["downgrade", "enable", "3.5"]);
    expect(&cluster, "3.5.0");
    succeed(&cluster, &CANCEL);
    expect(&cluster, "3.6.0");
    succeed(&cluster, &CANCEL);
    expect(&cluster, "3.7.0");

    // Once the cluster version has been allowed to rise to 3.7, going back to 3.6 requires a downgrade.
    write(&cluster, 0, "key/1");
    succeed(&cluster, &["downgrade", "enable", "3.6"]);
    expect(&cluster, "3.6.0");
    cluster.members[0].stop();
    let mut export = Command::new(ringctl_path());
    export.args(["export", "--etcd-version=3.6", "--data-dir"]);
    let exported = export.arg(cluster.members[0].data_directory()).output();
    assert!(
        exported.as_ref().is_ok_and(|output| output.status.success()),
        "{exported:?}"
    );
    switch(&mut cluster, 0, Program::Etcd36);
    expect_keys(&cluster, &["key/0".to_string(), "key/1".to_string()]);
}
