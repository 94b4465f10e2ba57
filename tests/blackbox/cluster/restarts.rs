//! Members that restart with different flags, or without their data directory.

use ringd_proto::etcdserverpb::MemberUpdateRequest;
use std::net::{TcpListener, TcpStream};
use support::{block_on, cluster::Cluster, etcd::MEMBER_UPDATE, server::Program, wait};

/// Waits until the output of `member list` contains `expected`.
fn wait_until_listed(cluster: &Cluster, expected: &str) {
    wait::until(expected, || {
        let listed = cluster.etcdctl(&[0], &["member", "list"]);
        listed.out.contains(expected).then_some(()).ok_or(listed)
    });
}

/// The `--initial-*` flags apply only at bootstrap: the member keeps its peer URL, and publishes its new name.
#[test]
fn member_with_data_ignores_initial_cluster_flags() {
    let mut cluster = Cluster::of_three(Program::subject());
    let member = &mut cluster.members[2];
    let (peer, client) = (member.peer_address(), member.address());
    let initial = ["one", "two", "three"].map(|name| format!("{name}=http://{peer}"));
    let lists = [&initial.join(",")[..], "q=http://127.0.0.1:9", "three"];
    for (number, list) in lists.iter().enumerate() {
        let member = &mut cluster.members[2];
        assert!(member.stop().success());
        member.advertise_peers_at("127.0.0.1:9".parse().expect("an address"));
        member.set_initial_cluster(format!("new-{number}"), list.to_string(), number == 0);
        member.restart();
        wait_until_listed(
            &cluster,
            &format!("started, new-{number}, http://{peer}, http://{client}, false"),
        );
    }
    block_on(cluster.settle());
}

/// Whether a running member has requested `/version` on this connection, which is left unread.
fn asks_for_version(connection: &TcpStream) -> bool {
    connection.set_nonblocking(true).expect("a connection");
    let mut request = [0; 1024];
    let length = connection.peek(&mut request).unwrap_or(0);
    request[..length].starts_with(b"GET /version?")
}

/// The leader decides the version only once every member has responded or timed out.
#[test]
fn member_that_joins_a_new_cluster_waits_for_its_version() {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &["--log-level=info"]);
    cluster.configure_initial_cluster();
    let silent = TcpListener::bind(cluster.members[2].peer_address()).expect("the peer port is free");
    (cluster.members[..2].iter_mut()).for_each(|member| member.spawn().expect("a process"));
    (cluster.members[..2].iter_mut()).for_each(|member| member.wait_until_healthy().expect("a quorum"));
    silent.set_nonblocking(true).expect("a listener");
    let mut unanswered = Vec::new();
    wait::until("the leader requests the third member's version", || {
        unanswered.extend(silent.incoming().map_while(Result::ok));
        unanswered.iter().any(asks_for_version)
    });
    drop(silent);
    cluster.join(2, "three", &[0, 1]);
    cluster.members[2].spawn().expect("a process");
    wait::until("the member waits, unless the leader's request has timed out", || {
        let is_decided =
            (cluster.members[0].http_body("/version")).is_ok_and(|body| body.contains(r#""etcdcluster":"3."#));
        let member = &mut cluster.members[2];
        assert!(member.is_running(), "{}", member.log());
        is_decided || member.log().contains("waiting for the cluster to decide its version")
    });
    drop(unanswered);
    cluster.members[2].wait_until_healthy().expect("the member joins");
}

/// Starts the third member without data as a joining member, and expects it to exit with an explanation.
fn assert_join_refused(cluster: &mut Cluster) {
    cluster.join(2, "three", &[0, 1]);
    let member = &mut cluster.members[2];
    member.spawn().expect("a process");
    let ended = member.wait_until_healthy().expect_err("the member must exit");
    assert!(ended.contains("exit status: 1"), "{ended}");
    let log = member.log();
    assert!(log.contains("has already been bootstrapped"), "{log}");
    assert!(!member.data_directory().join("member").exists(), "nothing is written");
}

/// The third member, a ringd, loses its data directory. The other two, of either program, know that it has run before.
fn loses_its_directory(programs: [Program; 2]) -> (Cluster, u64) {
    let mut cluster = Cluster::start(&[programs[0], programs[1], Program::Ringd]);
    let member = &cluster.members[2];
    let (peer, client) = (member.peer_address(), member.address());
    let id = block_on(cluster.id(2));
    let line = format!("{id:x}, started, three, http://{peer}, http://{client}, false");
    wait_until_listed(&cluster, &line);
    // Without a leader, etcd may accept a membership change and then drop it.
    block_on(cluster.transfer_leadership(0));
    cluster.members[2].kill();
    std::fs::remove_dir_all(cluster.members[2].data_directory()).expect("a directory");
    assert_join_refused(&mut cluster);
    // A member that lost its data is still refused after a `member update`.
    for address in ["127.0.0.1:9", &peer] {
        let peer_ur_ls = vec![format!("http://{address}")];
        block_on(cluster.change_membership::<()>(0, MEMBER_UPDATE, &MemberUpdateRequest { id, peer_ur_ls }));
    }
    assert_join_refused(&mut cluster);
    (cluster, id)
}

/// A member without its data directory has forgotten how it voted, so it may only rejoin as a new member, even after a
/// leader change.
#[test]
fn a_member_that_lost_its_directory_is_refused() {
    let (mut cluster, id) = loses_its_directory([Program::Ringd; 2]);
    let other = 1 - block_on(cluster.leader());
    block_on(cluster.transfer_leadership(other));
    assert_join_refused(&mut cluster);
    block_on(cluster.remove_member(0, id));
    block_on(cluster.add_member(0, 2, false));
    cluster.members[2].restart();
    block_on(cluster.settle());
}

#[test]
fn a_member_that_lost_its_directory_is_refused_by_etcd_peers() {
    loses_its_directory([Program::Reference; 2]);
    loses_its_directory([Program::Etcd351, Program::Ringd]);
}
