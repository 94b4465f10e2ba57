//! A cluster feature is on exactly while every member supports it, and stays so through restarts and exports.

use std::process::Command;

use ringd_proto::etcdserverpb as pb;

use support::{
    block_on,
    cli::{CliProgram, ringctl_path},
    cluster::Cluster,
    conversion::export,
    etcd::{self, MEMBER_ADD, MEMBER_REMOVE, PUT, put},
    failover::FailoverClient,
    server::Program,
    wait,
};

const FAILOVER: &str = r#"ringd_cluster_feature_enabled{name="failover"}"#;

/// Waits until these members report the feature `failover` as on, or as off.
pub fn await_failover(cluster: &Cluster, members: &[usize], is_on: bool) {
    for member in members {
        wait::until(&format!("failover is {is_on} on member {member}"), || {
            cluster.sum_series(*member, FAILOVER) == u64::from(is_on)
        });
    }
}

fn call<R: prost::Message + Default>(cluster: &Cluster, method: &str, request: &impl prost::Message) -> R {
    block_on(FailoverClient::new(cluster.addresses()[..1].to_vec(), 0).call(method, request))
}

#[test]
fn feature_is_stored_and_reported() {
    let mut cluster = Cluster::of_three(Program::Ringd);
    await_failover(&cluster, &[0, 1, 2], true);
    let endpoints = format!("--endpoints={}", cluster.members[0].address());
    let status = |format: &str| {
        let arguments = [&endpoints, "--command-timeout=60s", "endpoint", "status", "-w", format];
        let output = Command::new(ringctl_path())
            .args(arguments)
            .output()
            .expect("ringctl runs");
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).expect("text"))
    };
    let features = concat!(
        r#""ClusterFeatures":["failover","quotas","deltas","standby-cluster","#,
        r#""copied-fences","conditions","allowance-reset","lineage"]"#
    );
    assert!(status("json")[0].contains(features));
    assert!(status("table")[0].contains("failover") && status("fields")[0].contains("[failover"));
    let [line, note] = status("simple");
    assert!(
        line.ends_with(", false\n") && note.contains(": failover"),
        "{line}{note}"
    );
    let as_etcdctl = cluster.run_cli(CliProgram::Ringctl, &[0], &["endpoint", "status", "-w", "table"]);
    assert!(!as_etcdctl.out.contains("failover"), "{as_etcdctl:?}");

    // No leader could turn it on again without the third member, which has advertised nothing to these processes.
    assert!(cluster.members[0].stop().success());
    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    (cluster.members[..2].iter_mut()).for_each(|member| member.spawn().expect("a member restarts"));
    cluster.wait();
    await_failover(&cluster, &[0, 1], true);
}

#[test]
fn feature_is_off_while_etcd_is_a_member() {
    let mut cluster = Cluster::of_three(Program::Ringd);
    await_failover(&cluster, &[0, 1, 2], true);
    let etcd = cluster.prepare(Program::Reference, "four");
    let add = etcd::add_member(cluster.members[etcd].peer_url(), true);
    let added: pb::MemberAddResponse = call(&cluster, MEMBER_ADD, &add);
    assert_eq!(
        cluster.sum_series(0, FAILOVER),
        0,
        "the addition's own entry turns it off"
    );
    block_on(cluster.spawn_added(etcd));
    // etcd replays the entry that turned the feature on.
    let revision = |member| block_on(cluster.status(member)).and_then(|status| Some(status.header?.revision));
    let _: pb::PutResponse = call(&cluster, PUT, &put("key", "value"));
    wait::until("etcd catches up", || revision(etcd) == revision(0));
    await_failover(&cluster, &[0, 1, 2], false);

    let id = added.member.expect("the new member").id;
    let _: pb::MemberRemoveResponse = call(&cluster, MEMBER_REMOVE, &pb::MemberRemoveRequest { id });
    await_failover(&cluster, &[0, 1, 2], true);
}

#[test]
fn feature_follows_an_export_to_etcd_and_the_way_back() {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &[]);
    cluster.members[2].set_arguments(&[]);
    cluster.bootstrap();
    cluster.wait();
    await_failover(&cluster, &[0, 1, 2], true);
    assert!(cluster.members[2].stop().success());
    export(&mut cluster.members[2], Program::Reference);
    cluster.members[2].restart();
    await_failover(&cluster, &[0, 1], false);
    block_on(cluster.transfer_leadership(2));
    let _: pb::PutResponse = call(&cluster, PUT, &put("key", "through etcd"));
    block_on(cluster.settle());

    cluster.members[2].stop();
    cluster.members[2].set_program(Program::Ringd);
    cluster.members[2].restart();
    await_failover(&cluster, &[0, 1, 2], true);
    block_on(cluster.settle());
}
