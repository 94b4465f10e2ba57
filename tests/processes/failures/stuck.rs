//! Members in which an injected bug makes a core spin or block.

use crate::keys::read;
use crate::leases::{put_leased, renew};
use crate::watches::watch;
use ringd_proto::etcdserverpb as pb;
use std::io::ErrorKind;
use std::thread;
use std::time::Duration;
use support::cluster::Cluster;
use support::server::{Program, Server};
use support::stuck::StuckCoreBug;
use support::{block_on, etcd};

/// Three members with one serve core each. The first leads, and has the bug.
fn cluster() -> (Cluster, StuckCoreBug) {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &[]);
    cluster.configure_initial_cluster();
    let bug = StuckCoreBug::spawn(&mut cluster.members[0]);
    for member in &mut cluster.members[1..] {
        member.spawn().unwrap();
    }
    cluster.wait();
    block_on(cluster.transfer_leadership(0));
    (cluster, bug)
}

fn single_member(flags: &[&str]) -> (Server, StuckCoreBug) {
    let mut server = Server::prepare(Program::Ringd, flags);
    let bug = StuckCoreBug::spawn(&mut server);
    server.wait_until_healthy().unwrap();
    (server, bug)
}

fn assert_probes_name(member: &Server, thread: &str) {
    for path in ["/livez", "/readyz", "/health?serializable=true"] {
        let response = member.http_get(path).unwrap();
        assert!(response.starts_with("HTTP/1.1 503"), "{response}");
        assert!(response.contains(&format!("thread {thread} is stuck")), "{response}");
    }
}

#[test]
fn rule_67_leader_whose_only_serve_core_is_stuck_hands_over_and_loses_no_lease() {
    let (mut cluster, bug) = cluster();
    let lease = put_leased(&cluster.members[1], "a", 10);
    bug.stick(&cluster.members[0], "serve-0", "block");
    assert_eq!(renew(&cluster.members[1], lease), 10);
    assert_ne!(block_on(cluster.leader()), 0);
    match cluster.members[0].http_get("/livez") {
        Ok(response) => assert_eq!(response, ""),
        Err(error) => assert_ne!(error.kind(), ErrorKind::WouldBlock, "the probe hangs"),
    }
    bug.release(&mut cluster.members[0], "serve-0");
    block_on(cluster.transfer_leadership(0));
    cluster.members[0].put("b", "1");
}

#[test]
fn rule_67_leader_with_a_stuck_log_core_is_replaced_and_catches_up_when_it_resumes() {
    let (mut cluster, bug) = cluster();
    let lease = put_leased(&cluster.members[1], "a", 10);
    bug.stick(&cluster.members[0], "log", "block");
    assert_eq!(renew(&cluster.members[1], lease), 10);
    cluster.members[1].put("b", "1");
    assert_probes_name(&cluster.members[0], "log");
    assert_eq!(cluster.sum_series(0, r#"ringd_member_state{state="Z"}"#), 1);
    bug.release(&mut cluster.members[0], "log");
    assert_eq!(read(&cluster.members[0], &etcd::get("b")), ["b=1"]);
}

#[test]
fn rule_67_other_serve_cores_report_a_spinning_one_and_take_its_new_clients() {
    let (mut server, bug) = single_member(&["--cores=3"]);
    bug.stick(&server, "serve-1", "spin");
    assert_probes_name(&server, "serve-1");
    assert_eq!(server.http_body("/livez?exclude=thread_progress").unwrap(), "ok\n");
    assert_eq!([server.put("a", "1"), server.put("a", "2")], [2, 3]);
    bug.release(&mut server, "serve-1");
}

#[test]
fn rule_67_member_with_a_stuck_log_core_ends_its_watches_and_obeys_sigterm() {
    let (mut server, bug) = single_member(&[]);
    server.put("b", "1");
    server.with_channel(async |channel| {
        let mut stream = watch(&channel, 0).await;
        bug.stick(&server, "log", "block");
        stream.next::<pb::WatchResponse>().await.unwrap_err();
    });
    assert_eq!(server.stop().code(), Some(1));
    server.restart();
    assert_eq!(read(&server, &etcd::get("b")), ["b=1"]);
}

#[test]
fn rule_67_paused_process_is_not_stuck() {
    let (server, bug) = single_member(&[]);
    server.signal("STOP");
    thread::sleep(ringd_tls::limits::STUCK_TIME_MIN + Duration::from_secs(1));
    server.signal("CONT");
    assert_eq!(server.http_body("/livez").unwrap(), "ok\n");
    // The watchdog has taken many samples by the time that it reports this one.
    bug.stick(&server, "serve-0", "block");
    assert_eq!(server.log().matches("a thread is stuck").count(), 1);
}
