//! `status`, and the findings about members and the quorum.

use super::harness::{DOCTOR, ETCD, PATIENT, RINGD, Ringctl, start};
use ringd_proto::ringdpb::standby_change_request::Action;
use ringd_proto::ringdpb::{StandbyChangeRequest, StandbyChangeResponse};
use std::io::Write;
use support::cli::CliProgram;
use support::cluster::Cluster;
use support::exited::ProcessOutput;
use support::ports::ReservedPort;
use support::server::{Program, Server};
use support::{block_on, wait};

const OWN_VERSION: &str = concat!("ringd ", env!("CARGO_PKG_VERSION"));

#[test]
fn healthy_mixed_clusters_show_each_program_and_raise_no_false_alarm() {
    for (programs, versions) in [
        (
            [RINGD, ETCD, Program::Etcd36],
            [OWN_VERSION, "etcd 3.7.5", "etcd 3.6.14"],
        ),
        (
            [Program::Etcd351, RINGD, Program::Etcd351],
            ["etcd 3.5.1", OWN_VERSION, "etcd 3.5.1"],
        ),
    ] {
        let mut cluster = start(&programs, &[]);
        let ringctl = Ringctl::at(&cluster.members[2]);
        // The hashes are hardest to compare at the revision of a compaction that removed a deleted key.
        for line in ["put a 1", "put a 2", "put b 1", "del b", "compaction --physical 5"] {
            ringctl.ok(line);
        }
        cluster.members[0].stop();
        cluster.members[0].restart();
        let text = ringctl.prints(
            "status",
            0,
            &["1 more member may fail", "leader healthy", "Features none"],
        );
        for (member, version) in cluster.members.iter().zip(versions) {
            assert!(text.contains(&format!("{} {version}", member.name())), "{text}");
        }
        // No retry, but an overloaded machine is slow indeed.
        ringctl.ok("doctor --skip=cpu-latency,disk-latency,peer-latency");
        ringctl.finds_nothing();
        let status = ringctl.with(PATIENT).json("status");
        assert!(status["may_fail"] == 1 && status["revision"] == 5, "{status}");
        for member in status["members"].as_array().expect("members") {
            assert!(
                member["quota_bytes"] == 1u64 << 31 && member["sync_p99_seconds"].is_f64(),
                "{member}"
            );
        }
        ringctl.ok("put c 1");
        ringctl.finds_nothing();
    }
}

#[test]
fn dead_and_frozen_members_cost_the_margin_and_the_quorum_even_without_a_login() {
    for program in [RINGD, ETCD] {
        let mut cluster = start(&[program, RINGD, RINGD], &["--bcrypt-cost=4"]);
        block_on(cluster.transfer_leadership(0));
        let root = Ringctl::at(&cluster.members[0]).enable_authentication("secret");
        cluster.members[1].kill();
        root.prints("status", 0, &["two - voter unreachable", "0 more members may fail"]);
        root.finds(&["No margin", "2 of 3 voters", "two: unreachable", "UNCHECKED hashes"]);
        cluster.members[2].signal("STOP");
        root.prints(
            "status",
            1,
            &["Quorum LOST", "voter no leader", "three - voter unreachable"],
        );
        let report = root.finds(&["has no quorum", "--force-new-cluster"]);
        assert!(report.starts_with("CRITICAL The cluster has no quorum"), "{report}");
        cluster.members[2].signal("CONT");
        cluster.members[1].restart();
        root.finds_nothing();
    }
}

#[test]
fn no_check_passes_once_two_of_three_members_are_dead() {
    for (program, has_authentication) in [(RINGD, false), (RINGD, true), (ETCD, false), (ETCD, true)] {
        let mut cluster = start(&[program; 3], &["--bcrypt-cost=4"]);
        block_on(cluster.transfer_leadership(0));
        let ringctl = Ringctl::at_all(&cluster);
        if has_authentication {
            ringctl.enable_authentication("secret");
            wait::until("the quorum passes without a login", || {
                ringctl.json(DOCTOR)["passed"].to_string().contains("quorum")
            });
        }
        cluster.members[1..].iter_mut().for_each(Server::kill);
        // No retry: the survivor still takes itself for the leader.
        assert_ne!(ringctl.run("status").code, Some(0), "{program:?}");
        let report = ringctl.json(DOCTOR);
        assert_eq!(report["passed"], serde_json::json!([]), "{program:?}: {report}");
    }
}

#[test]
fn no_check_passes_for_members_that_die_during_the_examination() {
    let mut cluster = start(&[RINGD; 3], &[]);
    let ringctl = Ringctl::at(&cluster.members[0]).with("--skip=hashes");
    let report = std::thread::scope(|scope| {
        let doctor = scope.spawn(|| ringctl.json("doctor --duration=8s"));
        // The doctor is past its cluster probe and its first sample when it asks for the load.
        wait::until("the examination", || {
            let is_measured = |member: &Server| {
                let is_load = |line: &str| line.starts_with("grpc_server_started_total") && line.contains("\"Load\"");
                (member.metrics().lines()).any(|line| is_load(line) && !line.ends_with(" 0"))
            };
            cluster.members.iter().all(is_measured)
        });
        cluster.members[1..].iter_mut().for_each(Server::kill);
        doctor.join().expect("a report")
    });
    assert_eq!(report["passed"], serde_json::json!([]), "{report}");
    assert!(report.to_string().contains("failed during the examination"), "{report}");
}

#[test]
fn learner_finds_the_cluster_and_does_not_count_for_the_margin() {
    let mut cluster = start(&[RINGD], &[]);
    let ringctl = Ringctl::at(&cluster.members[0]);
    let new = cluster.prepare(ETCD, "new");
    ringctl.ok(&format!(
        "member add new --learner --peer-urls={}",
        cluster.members[new].peer_url()
    ));
    ringctl.finds(&["unstarted", "has never started"]);
    block_on(cluster.spawn_added(new));
    let at_learner = Ringctl::at(&cluster.members[new]);
    at_learner.prints("status", 0, &["new etcd 3.7.5 learner healthy", "1 of 1 voter healthy"]);
    at_learner.finds_nothing();
}

#[test]
fn features_fences_and_the_source_of_a_standby_are_shown() {
    for (action, prefixes, expected) in [
        (Action::Follow, vec![], "follows all keys of abc"),
        (
            Action::Fence,
            vec![],
            "Role fenced; fence for cluster abc0000... on all keys",
        ),
        (
            Action::Fence,
            vec!["/a/".into()],
            "Role open; fence for cluster abc0000... on /a/",
        ),
    ] {
        let cluster = start(&[RINGD; 3], &[]);
        let ringctl = Ringctl::at(&cluster.members[0]);
        ringctl.prints("status", 0, &["failover", "Role open Quorum"]);
        let is_whole = prefixes.is_empty();
        let request = StandbyChangeRequest {
            action: action.into(),
            cluster_id: 0xabc << 52,
            prefixes,
            ..Default::default()
        };
        let _: StandbyChangeResponse = cluster.members[0].call("/ringdpb.Admin/StandbyChange", &request);
        ringctl.prints("status", 0, &[expected]);
        match (action, is_whole) {
            (Action::Fence, true) => drop(ringctl.finds(&[
                "CRITICAL The cluster is fenced",
                "fence for cluster abc0000... on all keys",
            ])),
            (Action::Fence, false) => ringctl.finds_nothing(),
            _ => drop(ringctl.finds(&["The initial copy is incomplete"])),
        }
    }
}

#[test]
fn port_for_grpc_alone_gives_a_status_and_the_doctor_needs_the_metrics_urls() {
    let port = ReservedPort::reserve();
    let url = format!("http://127.0.0.1:{}", port.number());
    let mut cluster = Cluster::unstarted(&[RINGD], &[&format!("--listen-client-http-urls={url}")]);
    cluster.bootstrap();
    let ringctl = Ringctl::at(&cluster.members[0]);
    ringctl.prints("status", 0, &["leader healthy"]);
    ringctl.prints(DOCTOR, 2, &["UNCHECKED", "--metrics-urls"]);
    ringctl.with(&format!("--metrics-urls={url}")).finds_nothing();
    let wrong = ringctl.with(&format!("--metrics-urls={}", cluster.members[0].peer_url()));
    wrong.prints(DOCTOR, 2, &["none of --metrics-urls has its metrics"]);
    // The TLS flags do not apply to a port without TLS.
    let secure = Ringctl::at_all(&cluster).with("--insecure-skip-tls-verify");
    let bare = secure.with(&format!("--metrics-urls=127.0.0.1:{}", port.number()));
    bare.prints(DOCTOR, 0, &["No findings"]);
}

/// etcd's peer port does this, but only at random.
#[test]
fn response_is_read_although_its_connection_stays_open() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoints = format!("--endpoints={}", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        let mut open = Vec::new();
        for mut socket in listener.incoming().map_while(Result::ok) {
            let _ = std::io::Read::read(&mut socket, &mut [0; 1024]);
            let _ = socket.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 25\r\n\r\netcd_server_has_leader 0\n");
            open.push(socket);
        }
    });
    let mut command = std::process::Command::new(support::cli::ringctl_path());
    command
        .env_clear()
        .args(["status", "--command-timeout=30s", &endpoints]);
    ProcessOutput::of(command).expect(2, &["has not joined"]);
}

#[test]
fn bad_input_is_named_and_abbreviations_keep_their_meaning() {
    let mut cluster = start(&[RINGD], &[]);
    let ringctl = Ringctl::at(&cluster.members[0]);
    ringctl.prints("doctor --skip=hashs", 128, &["\"hashs\" is none of quorum, hashes"]);
    ringctl.prints("doctor --duration=2h", 128, &["--duration must be between"]);
    let directory = format!("--bundle={}", cluster.members[0].data_directory().display());
    ringctl
        .with(&directory)
        .prints("doctor", 6, &["failed to write the bundle"]);
    for (short, long) in [("do", "downgrade"), ("s", "snapshot"), ("s s", "snapshot status")] {
        let mut help = std::process::Command::new(support::cli::ringctl_path());
        let help = help.args(short.split(' ')).arg("-h").output().expect("ringctl runs");
        assert!(
            String::from_utf8_lossy(&help.stdout).contains(&format!("ringctl {long} ")),
            "{help:?}"
        );
    }
    for command in ["status", "doctor"] {
        assert!(
            cluster
                .run_cli(CliProgram::Ringctl, &[], &[command])
                .error
                .contains("unknown command")
        );
    }
    cluster.members[0].kill();
    ringctl.prints("status", 2, &["Connection refused"]);
    ringctl.finds(&["No member responds", "0 checks passed"]);
}
