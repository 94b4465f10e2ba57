//! Startup, shutdown and removal of members while the quorum is missing or at risk.

use ringd_proto::etcdserverpb as pb;
use std::time::Duration;
use support::cluster::Cluster;
use support::etcd::{self, MEMBER_ADD, MEMBER_REMOVE, MOVE_LEADER, PUT};
use support::grpc::{Channel, Status};
use support::server::Program;
use support::{block_on, wait};

const READY: &str = "ready to serve client requests";

/// Scripts wait for the readiness log line before they write.
#[test]
fn readiness_is_logged_only_once_there_is_a_leader() {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &["--log-level=info"]);
    cluster.configure_initial_cluster();
    cluster.members[0].spawn().expect("a member starts");
    wait::until("it answers", || cluster.members[0].http_get("/version").is_ok());
    assert!(!cluster.members[0].log().contains(READY), "there is no leader yet");
    cluster.members[1].spawn().expect("a member starts");
    for member in &cluster.members[..2] {
        wait::until("it is ready", || member.log().contains(READY));
    }
}

/// The shutdown waits neither for the put to time out, nor for the grace period of its connection.
#[test]
fn shutdown_without_a_quorum_does_not_hang() {
    let mut cluster = Cluster::of_three(Program::Ringd);
    cluster.members[1].kill();
    cluster.members[2].kill();
    let address = cluster.members[0].address();
    let writes = std::thread::spawn(move || {
        block_on(async {
            let channel = Channel::connect(&address).await.expect("a connection");
            channel.call::<pb::PutResponse>(PUT, &etcd::put("a", "b")).await
        })
    });
    let puts = r#"grpc_server_started_total{grpc_method="Put""#;
    wait::until("the put arrives", || cluster.sum_series(0, puts) > 0);
    assert!(cluster.members[0].stop().success());
    assert!(!cluster.members[0].log().contains("graceful shutdown timed out"));
    let refused = writes
        .join()
        .expect("the writer does not panic")
        .expect_err("there is no quorum");
    assert!(refused.message.contains("server stopped"), "{refused:?}");
}

#[test]
fn shutdown_waits_for_a_quorum_that_pauses_for_less_than_the_election_timeout() {
    let mut cluster = Cluster::start_with(&[Program::Ringd; 2], &["--election-timeout=5000"]);
    block_on(cluster.transfer_leadership(1));
    cluster.members[0].put("a", "before");
    let puts = r#"grpc_server_started_total{grpc_method="Put""#;
    let before = cluster.sum_series(0, puts);
    let address = cluster.members[0].address();
    cluster.members[1].signal("STOP");
    let writer = std::thread::spawn(move || {
        block_on(async {
            let channel = Channel::connect(&address).await.expect("a connection");
            channel.try_put("a", "during").await
        })
    });
    wait::until("the put arrives", || cluster.sum_series(0, puts) > before);
    cluster.members[0].signal("TERM");
    // The pause outlasts the default election timeout.
    std::thread::sleep(Duration::from_millis(1300));
    cluster.members[1].signal("CONT");
    writer
        .join()
        .expect("the writer does not panic")
        .expect("the put commits");
    assert!(cluster.members[0].wait_for_exit().success());
}

/// Removing the live member would lose the quorum permanently. The dead member's connection state may be older than the
/// request.
#[test]
fn live_member_is_not_removed_right_after_another_died() {
    let mut cluster = Cluster::of_three(Program::Ringd);
    let (mut ids, mut leader) = (Vec::new(), 0);
    block_on(async {
        for address in cluster.addresses() {
            let channel = Channel::connect(&address).await.expect("a connection");
            let status = channel.status().await;
            ids.push(status.header.expect("a header").member_id);
            leader = status.leader;
        }
    });
    let old_leader = ids.iter().position(|id| *id == leader).expect("a leader");
    let (new_leader, dead, live) = ((old_leader + 1) % 3, old_leader, (old_leader + 2) % 3);
    block_on(async {
        let to_leader = cluster.members[old_leader].channel().await;
        let request = pb::MoveLeaderRequest {
            target_id: ids[new_leader],
        };
        let moved: pb::MoveLeaderResponse = to_leader.call(MOVE_LEADER, &request).await.expect("it moves");
        assert_eq!(moved, pb::MoveLeaderResponse::default(), "etcd's response is empty");

        let channel = cluster.members[new_leader].channel().await;
        let learner = etcd::add_member("http://127.0.0.1:1", true);
        wait::until_async("the cluster is healthy", async || {
            let added = channel.call::<pb::MemberAddResponse>(MEMBER_ADD, &learner).await;
            added.inspect_err(|refused| assert!(refused.message.contains("unhealthy cluster"), "{refused:?}"))
        })
        .await;
        // A member that has not published its name counts as unstarted.
        let names = async || {
            let list = channel.members().await;
            list.members.iter().filter(|member| !member.name.is_empty()).count()
        };
        wait::until_async("all members have published their names", async || names().await >= 3).await;
        cluster.members[dead].kill();
        let remove = |member: usize| pb::MemberRemoveRequest { id: ids[member] };
        let refused: Result<pb::MemberRemoveResponse, Status> = channel.call(MEMBER_REMOVE, &remove(live)).await;
        let refused = refused.expect_err("the removal would lose the quorum");
        assert!(refused.message.contains("unhealthy cluster"), "{refused:?}");
        let removed: Result<pb::MemberRemoveResponse, Status> = channel.call(MEMBER_REMOVE, &remove(dead)).await;
        assert_eq!(
            removed.expect("the dead member can be removed").members.len(),
            3,
            "two and the learner"
        );
    });
}
