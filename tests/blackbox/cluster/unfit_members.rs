//! Members that are out of space or have an alarm get neither a vote nor the leadership.

use crate::autopilot::{add_member, arguments, await_role, roles, start};
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_proto::ringdpb::member_role::Role;
use support::{
    block_on,
    cluster::Cluster,
    etcd::{self, ALARM},
    incompressible,
    server::Program,
    wait,
};

const SMALL_QUOTA: &str = "--quota-backend-bytes=1000000";

fn await_log(cluster: &Cluster, member: usize, message: &str) {
    wait::until(message, || cluster.members[member].log().contains(message));
}

/// Writes twice the small quota.
fn write(cluster: &Cluster, round: usize) {
    cluster.members[0].with_channel(async |channel| {
        for number in 0..10 {
            channel
                .put(format!("key{round}/{number}"), incompressible((round, number), 200_000))
                .await;
        }
    });
}

/// Adds a learner with the small quota to a voter that has more data, and checks that it stays a harmless learner.
fn with_small_learner(flags: &[&'static str]) -> (Cluster, u64) {
    let mut cluster = start(&[Program::Ringd], |_| flags.to_vec());
    write(&cluster, 0);
    let learner = add_member(&mut cluster, "small", &[SMALL_QUOTA], true);
    write(&cluster, 1);
    await_log(&cluster, 1, "this learner is out of space");
    await_log(&cluster, 0, "peer is out of space");
    write(&cluster, 2);
    assert_eq!(cluster.etcdctl(&[0], &["alarm", "list"]).out, "");
    let refused = cluster.etcdctl(&[0], &["member", "promote", &format!("{learner:x}")]);
    assert!(refused.error.contains("learner that is out of space"), "{refused:?}");
    (cluster, learner)
}

fn restart_learner_with_space(cluster: &mut Cluster) {
    cluster.members[1].stop();
    cluster.members[1].set_arguments(&arguments(Program::Ringd, &[]));
    cluster.members[1].restart();
}

#[test]
fn learner_over_its_quota_stops_no_writes_and_is_promoted_only_with_a_larger_one() {
    let (mut cluster, learner) = with_small_learner(&[]);
    let errors = block_on(cluster.status(1)).expect("a status").errors;
    assert_eq!(
        errors,
        ["this learner is out of space: its data exceeds its --quota-backend-bytes"]
    );
    let metrics = cluster.members[1].metrics();
    assert!(metrics.contains("ringd_out_of_space 1\n"));
    restart_learner_with_space(&mut cluster);
    wait::until("the learner is promoted", || {
        cluster
            .etcdctl(&[0], &["member", "promote", &format!("{learner:x}")])
            .code
            == Some(0)
    });
}

#[test]
fn autopilot_promotes_a_learner_only_once_it_is_within_its_quota() {
    let (mut cluster, learner) = with_small_learner(&["--auto-promote-learners"]);
    await_log(
        &cluster,
        0,
        "postponing promotion: the learner has an alarm, is out of space",
    );
    assert_eq!(block_on(roles(&cluster.members[0]))[&learner], Role::Learner);
    restart_learner_with_space(&mut cluster);
    await_role(&cluster.members[0], learner, Role::Voter);
}

fn set_corrupt(cluster: &Cluster, member: usize, action: AlarmAction) {
    let request = etcd::alarm(action, block_on(cluster.id(member)), pb::AlarmType::Corrupt);
    wait::until("the alarm request is applied", || {
        cluster.members[0]
            .with_channel(async |channel| channel.call::<pb::AlarmResponse>(ALARM, &request).await.is_ok())
    });
}

#[test]
fn preferred_leader_is_passed_over_while_corrupt_names_it() {
    let priorities = [vec![], vec!["--leader-priority=1"], vec!["--leader-priority=2"]];
    let cluster = start(&[Program::Ringd; 3], |at| priorities[at].clone());
    set_corrupt(&cluster, 2, AlarmAction::Activate);
    block_on(cluster.transfer_leadership(0));
    wait::until("member 1 leads", || block_on(cluster.leader()) == 1);
    await_log(&cluster, 1, "passing over a voter with a higher --leader-priority");
    set_corrupt(&cluster, 2, AlarmAction::Deactivate);
    wait::until("member 2 leads", || block_on(cluster.leader()) == 2);
}
