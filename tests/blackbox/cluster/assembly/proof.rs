//! Members take an irreversible step, or advise one, only on proof.

use super::{AUTO, Pods, ROOT, password_flag};
use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;
use support::bump::RAISED_REVISIONS;
use support::cluster::Cluster;
use support::exited::ProcessOutput;
use support::proxy::PeerTrafficProxies;
use support::server::Program;
use support::{bump, http, wait};

impl Pods {
    /// Three pods, of which the first `size` are a cluster with one key.
    fn filled(size: usize, flags: &[&str]) -> Pods {
        let mut pods = Pods::prepare(3, flags);
        pods.start(0..size, size);
        pods.await_voters(size);
        pods.ringctl(0, &[ROOT, "put", "colour", "blue"]).expect(0, &["OK"]);
        pods
    }

    /// Three voters, of which the first still lists only itself.
    fn grown(flags: &[&str]) -> Pods {
        let mut pods = Pods::filled(1, flags);
        pods.start(1..3, 3);
        pods.await_voters(3);
        pods
    }

    fn behind_proxies(flags: &[&str]) -> (Pods, PeerTrafficProxies) {
        let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], flags);
        let proxies = PeerTrafficProxies::between(&mut cluster);
        let mut pods = Pods(cluster.members);
        pods.start(0..3, 3);
        proxies.register(&pods.0);
        pods.await_voters(3);
        pods.ringctl(0, &["put", "colour", "blue"]).expect(0, &["OK"]);
        (pods, proxies)
    }

    #[track_caller]
    fn assert_has_key(&self, pod: usize) {
        self.await_readyz(pod..pod + 1, &["200 OK"]);
        self.ringctl(pod, &[ROOT, "get", "colour"]).expect(0, &["blue"]);
    }

    #[track_caller]
    fn assert_refuses_writes(&self, pod: usize) {
        let endpoints = format!("--endpoints={}", self.0[pod].address());
        wait::until("writes fail", || {
            super::ringctl(&[&endpoints, "--command-timeout=2s", "put", "colour", "red"]).code != Some(0)
        });
    }
}

fn copy(from: &Path, to: &Path) {
    let mut command = Command::new("cp");
    command.args(["-a", "--sparse=always"]).args([from, to]);
    ProcessOutput::of(command).expect(0, &[]);
}

#[test]
fn statuses_of_a_proxy_remove_no_member() {
    for flags in [&AUTO[..], &[]] {
        let (pods, proxies) = Pods::behind_proxies(flags);
        for status in [403, 410, 404, 412, 503, 200] {
            proxies.intercept(0..3, status, "removed member");
            let before = proxies.intercepted();
            wait::until("the members keep dialing", || proxies.intercepted() >= before + 60);
        }
        proxies.heal();
        for pod in 0..3 {
            assert!(!pods.0[pod].log().contains("permanently removed"));
            pods.assert_has_key(pod);
        }
    }
}

#[test]
fn restarted_member_is_ready_once_the_running_peers_reach_it() {
    let (mut pods, proxies) = Pods::behind_proxies(&AUTO);
    pods.0[0].stop();
    proxies.intercept(0..1, 503, "an old address");
    pods.start(0..1, 3);
    proxies.register(&pods.0);
    pods.await_readyz(0..1, &["503", "pod-1, pod-2 to reach this member"]);
    pods.0[2].kill();
    proxies.heal();
    pods.assert_has_key(0);
}

#[test]
fn empty_member_that_lists_only_itself_joins_its_callers() {
    let mut pods = Pods::grown(&[]);
    pods.lose(0);
    pods.start(0..1, 1);
    pods.assert_has_key(0);
}

#[test]
fn root_password_is_not_sent_to_callers() {
    let directory = support::TestDirectory::create().expect("a directory");
    let mut pods = Pods::grown(&[&password_flag(&directory, "secret")]);
    pods.lose(0);
    pods.start(0..1, 1);
    pods.await_readyz(0..1, &["503", "add its cluster's members to --initial-cluster"]);
}

/// Forwards the connections of `listener` to `target`, and returns what they send.
fn record(listener: TcpListener, target: String) -> Arc<Mutex<Vec<u8>>> {
    let sent = Arc::new(Mutex::new(Vec::new()));
    let recorded = sent.clone();
    let forward = move |mut client: TcpStream| -> io::Result<()> {
        let mut server = TcpStream::connect(&target)?;
        let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
        let sent = sent.clone();
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = client.read(&mut buffer) {
                sent.lock().expect("no panic").extend(&buffer[..length]);
                let _ = server.write_all(&buffer[..length]);
            }
            server.shutdown(Shutdown::Both)
        });
        Ok(())
    };
    thread::spawn(move || listener.incoming().flatten().for_each(|client| drop(forward(client))));
    recorded
}

#[test]
fn join_without_tls_sends_a_proof_that_fits_no_other_member_and_no_password() {
    let directory = support::TestDirectory::create().expect("a directory");
    let mut pods = Pods::prepare(2, &[&password_flag(&directory, "correct-horse")]);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    pods.0[0].advertise_peers_at(listener.local_addr().expect("an address"));
    let sent = record(listener, pods.0[0].peer_address());
    pods.start(0..1, 1);
    pods.await_voters(1);
    pods.start(1..2, 2);
    pods.await_voters(2);
    let sent = String::from_utf8_lossy(&sent.lock().expect("no panic")).into_owned();
    assert!(!sent.contains("correct-horse"), "the password was sent");

    let start = sent.rfind(r#"{"applicant""#).expect("a request to join");
    let mut values = serde_json::Deserializer::from_str(&sent[start..]).into_iter::<serde_json::Value>();
    let mut join = values.next().expect("a value").expect("JSON");
    let post = |join: &serde_json::Value| {
        let body = join.to_string();
        let head = format!(
            "POST /ringd/assembly HTTP/1.1\r\nHost: x\r\nContent-Length: {}",
            body.len()
        );
        let request = format!("{head}\r\nConnection: close\r\n\r\n{body}");
        http::send_raw(&pods.0[0].peer_address(), "POST", request.as_bytes()).status
    };
    assert_eq!(post(&join), 200);
    let mut other = join.clone();
    other["applicant"]["seat"]["name"] = "other".into();
    assert_eq!(post(&other), 403);
    // This is how ringd 0.5.0 asks.
    join["rootPasswordProof"].take();
    for (password, status) in [("wrong", 403), ("correct-horse", 200)] {
        join["rootPassword"] = password.into();
        assert_eq!(post(&join), status);
    }
}

#[test]
fn second_cluster_withdraws_when_the_first_returns() {
    let mut pods = Pods::filled(3, &[]);
    (1..3).for_each(|pod| pods.0[pod].kill());
    pods.lose(0);
    pods.start(0..1, 1);
    pods.await_voters(1);
    pods.start(1..3, 3);
    // It withdraws before and after the rollout has reached it.
    for _ in 0..2 {
        pods.await_readyz(0..1, &["503", "several clusters", "pod-0 (", "pod-1 (", "pod-2 ("]);
        pods.assert_refuses_writes(0);
        pods.assert_has_key(1);
        pods.0[0].stop();
        pods.start(0..1, 3);
    }
    pods.lose(0);
    pods.start(0..1, 3);
    pods.assert_has_key(0);
}

#[test]
fn volume_of_another_time_or_member_does_not_serve() {
    let directory = support::TestDirectory::create().expect("a directory");
    let old = directory.path().join("old");
    let mut pods = Pods::filled(1, &[]);
    pods.0[0].stop();
    copy(&pods.0[0].data_directory(), &old);
    pods.start(0..3, 3);
    pods.await_voters(3);
    pods.lose(0);
    copy(&old, &pods.0[0].data_directory());
    pods.start(0..1, 3);
    pods.await_readyz(0..1, &["503", "several clusters"]);
    pods.assert_refuses_writes(0);
    pods.assert_has_key(1);

    pods.lose(2);
    copy(&old, &pods.0[2].data_directory());
    pods.start(2..3, 3);
    assert_eq!(pods.0[2].wait_for_exit().code(), Some(1));
    assert!(pods.0[2].log().contains("belongs to the member pod-0"));
}

#[test]
fn calls_in_the_name_of_another_cluster_stop_no_member() {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &AUTO);
    let proxies = PeerTrafficProxies::between(&mut cluster);
    let mut pods = Pods(cluster.members);
    pods.start(0..2, 2);
    let alone = format!("pod-2={}", pods.0[2].peer_url());
    pods.0[2].set_initial_cluster("pod-2", alone, false);
    pods.0[2].spawn().expect("a member starts");
    proxies.register(&pods.0);
    pods.await_voters(3);
    wait::until("the single member has called back in several rounds", || {
        for (to, from) in [(2, 0), (0, 2)] {
            let rest = format!("X-PeerURLs: {}\r\nConnection: close\r\n\r\n", pods.0[from].peer_url());
            let call = http::peer_request("GET /raft/stream/message/7", "7", "c1", "3.7.5", &rest);
            assert_eq!(http::send_raw(&pods.0[to].peer_address(), "GET", &call).status, 412);
        }
        proxies.connections(2, 0) >= 6
    });
    for pod in 0..3 {
        pods.ringctl(pod, &["put", "colour", "blue"]).expect(0, &["OK"]);
        assert!(!pods.0[pod].log().contains("several clusters"));
    }
}

#[test]
fn old_member_offers_no_recovery_beside_a_restored_cluster() {
    let directory = support::TestDirectory::create().expect("a directory");
    let backup = directory.path().join("backup.db");
    let mut pods = Pods::filled(3, &[]);
    pods.ringctl(0, &["snapshot", "save", &backup.to_string_lossy()])
        .expect(0, &[]);
    pods.0[2].kill();
    for pod in 0..2 {
        pods.lose(pod);
        bump::restore(&pods.0[pod], &backup, Some(&pods.list(3)), &bump::BUMP);
    }
    pods.start(0..3, 3);
    pods.await_voters(2);
    pods.await_readyz(2..3, &["503", "several clusters", "pod-0 (", "pod-2 ("]);
    pods.recover(2).expect(1, &["offers no recovery"]);
    pods.assert_has_key(0);
    pods.lose(2);
    pods.start(2..3, 3);
    pods.assert_has_key(2);
}

#[test]
fn survivor_that_lists_only_itself_recovers() {
    let directory = support::TestDirectory::create().expect("a directory");
    let mut pods = Pods::grown(&[&password_flag(&directory, "secret")]);
    (1..3).for_each(|pod| pods.lose(pod));
    pods.start(1..3, 3);
    pods.await_readyz(1..3, &["503", "ringctl recover", "on pod-0"]);
    pods.recover(0).expect(0, &[]);
    pods.assert_has_key(2);
}

#[test]
fn recovery_is_not_advised_while_the_survivor_waits_for_its_longer_list() {
    let mut pods = Pods::filled(2, &[]);
    pods.0[0].stop();
    pods.lose(1);
    pods.start(0..1, 3);
    pods.start(1..2, 2);
    pods.await_readyz(0..2, &["503", "majority of the volumes", "start pod-2"]);
    pods.0[0].stop();
    pods.start(0..1, 2);
    pods.await_readyz(0..2, &["503", "ringctl recover", "on pod-0"]);
    pods.recover(0).expect(0, &[]);
    pods.assert_has_key(1);
}

#[test]
fn recovery_of_a_lagging_survivor_reuses_no_revision() {
    let mut pods = Pods::filled(3, &[]);
    pods.assert_has_key(2);
    pods.0[2].stop();
    pods.await_voters(2);
    for _ in 0..30 {
        pods.ringctl(0, &["put", "lost", "write"]).expect(0, &["OK"]);
    }
    (0..2).for_each(|pod| pods.lose(pod));
    pods.start(0..3, 3);
    pods.await_readyz(2..3, &["503", "ringctl recover", "on pod-2"]);
    pods.recover(2).expect(0, &[]);
    pods.await_voters(3);
    pods.0[2].kill();
    pods.start(2..3, 3);
    pods.await_voters(3);
    for pod in 0..3 {
        pods.ringctl(pod, &["get", "colour"]).expect(0, &["blue"]);
        assert!(RAISED_REVISIONS.contains(&pods.0[pod].hash(0).2));
        let resumed = pods.ringctl(pod, &["watch", "lost", "--rev=33"]).output;
        assert!(resumed.contains("compacted"), "{resumed}");
    }
    pods.ringctl(0, &["put", "colour", "red"]).expect(0, &["OK"]);
}

#[test]
fn voter_added_to_a_single_member_starts_with_auto() {
    for state in ["auto", "new"] {
        let mut pods = Pods::prepare(2, &[]);
        pods.0[0].set_overrides(&[format!("--initial-cluster-state={state}")]);
        pods.start(0..1, 1);
        pods.ringctl(0, &["put", "colour", "blue"]).expect(0, &["OK"]);
        pods.ringctl(0, &["member", "add", "pod-1", "--peer-urls", &pods.0[1].peer_url()])
            .expect(0, &[]);
        pods.start(1..2, 2);
        pods.assert_has_key(1);
    }
}

#[test]
fn files_that_were_set_aside_are_never_deleted() {
    let mut pods = Pods::filled(2, &[]);
    let data = pods.0[1].data_directory();
    fs::create_dir_all(data.join("member.removed/last-copy")).expect("a directory");
    pods.ringctl(0, &["member", "prune", "--initial-cluster=pod-0"])
        .expect(0, &["pod-1"]);
    pods.await_readyz(1..2, &["503", "stop it, or restart it"]);
    assert!(data.join("member.removed-1/last-copy").exists() && data.join("member.removed/snap").exists());
    pods.lose(0);
    pods.start(0..1, 2);
    pods.await_readyz(0..1, &["503", "keep the copies on pod-1"]);
}

#[test]
fn single_member_that_starts_in_a_retired_seat_withdraws_instead_of_the_cluster_that_lists_it() {
    let mut pods = Pods::filled(2, &[]);
    let alone = format!("pod-2={}", pods.0[2].peer_url());
    pods.0[2].set_initial_cluster("pod-2", alone, false);
    pods.0[2].spawn().expect("a member starts");
    pods.await_readyz(2..3, &["200 OK"]);
    pods.0[2].stop();
    pods.0[0].stop();
    pods.start(0..1, 3);
    pods.assert_has_key(0);
    pods.0[2].spawn().expect("a member starts");
    pods.await_readyz(2..3, &["503", "several clusters"]);
    pods.assert_has_key(0);
}
