//! `--initial-cluster-state=auto`, `--initial-root-password-file`, `ringctl member prune` and `ringctl recover`.

mod proof;

use std::fs;
use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use support::bump::LARGE_BUMP;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::cli::ringctl_path;
use support::cluster::{CLUSTER_TIMEOUT, Cluster, STEADY};
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::{block_on, http, wait};

const AUTO: [&str; 3] = [
    "--initial-cluster-state=auto",
    "--member-stable-time=500ms",
    "--bcrypt-cost=4",
];
const ROOT: &str = "--user=root:secret";

/// Members that differ only in their names and addresses, as in a StatefulSet.
struct Pods(Vec<Server>);

impl Pods {
    fn prepare(count: usize, flags: &[&str]) -> Pods {
        Pods(Cluster::unstarted(&vec![Program::Ringd; count], &[&AUTO, flags].concat()).members)
    }

    fn list(&self, size: usize) -> String {
        Vec::from_iter((0..size).map(|pod| format!("pod-{pod}={}", self.0[pod].peer_url()))).join(",")
    }

    /// Starts `pods` with a list of the first `size`.
    fn start(&mut self, pods: Range<usize>, size: usize) {
        for pod in pods {
            let (name, members, joins) = (format!("pod-{pod}"), self.list(size), false);
            self.0[pod].set_initial_cluster(name, members, joins);
            self.0[pod].spawn().expect("a member starts");
        }
    }

    fn lose(&mut self, pod: usize) {
        self.0[pod].kill();
        fs::remove_dir_all(self.0[pod].data_directory()).expect("a data directory");
    }

    #[track_caller]
    fn await_readyz(&self, pods: Range<usize>, parts: &[&str]) {
        for pod in &self.0[pods] {
            wait::until(&format!("/readyz of {} has {parts:?}", pod.name()), || {
                let response = pod.http_get("/readyz").map_err(|error| error.to_string())?;
                parts
                    .iter()
                    .all(|part| response.contains(part))
                    .then_some(())
                    .ok_or(response)
            });
            assert!(pod.http_get("/livez").expect("a response").contains("200 OK"));
        }
    }

    #[track_caller]
    fn await_voters(&self, count: usize) {
        self.await_readyz(0..count, &["200 OK"]);
    }

    fn ringctl(&self, pod: usize, arguments: &[&str]) -> ProcessOutput {
        let endpoints = format!("--endpoints={}", self.0[pod].address());
        ringctl(&[&["--dial-timeout=60s", "--command-timeout=60s", &endpoints], arguments].concat())
    }

    #[track_caller]
    fn await_status(&self, pod: usize, part: &str) {
        let endpoints = format!("--endpoints={}", self.0[pod].address());
        wait::until(&format!("the status has {part:?}"), || {
            let text = ringctl(&["status", "--command-timeout=5s", &endpoints]).output;
            text.contains(part).then_some(()).ok_or(text)
        });
    }

    fn recover(&self, pod: usize) -> ProcessOutput {
        ringctl(&[
            "recover",
            &format!("--data-dir={}", self.0[pod].data_directory().display()),
        ])
    }

    /// The cluster's ID and the member's.
    fn identity(&self, pod: usize) -> [u64; 2] {
        let body = http::request(&self.0[pod].peer_address(), "GET", "/ringd/assembly").body;
        let response: serde_json::Value = serde_json::from_str(&body).expect("JSON");
        ["clusterId", "id"].map(|field| response["presence"]["member"][field].as_u64().expect("an ID"))
    }
}

fn ringctl(arguments: &[&str]) -> ProcessOutput {
    let mut command = Command::new(ringctl_path());
    command.env_clear().args(arguments);
    ProcessOutput::of(command)
}

fn password_flag(directory: &support::TestDirectory, password: &str) -> String {
    let path = directory.path().join("password");
    fs::write(&path, password).expect("a file");
    format!("--initial-root-password-file={}", path.display())
}

#[test]
fn members_wait_for_all_replace_themselves_and_recover_only_on_request() {
    let mut pods = Pods::prepare(3, &[]);
    pods.start(0..2, 3);
    pods.await_readyz(0..2, &["503", "waiting for pod-2"]);
    wait::until("the log names pod-2", || pods.0[0].log().contains("waiting for pod-2"));
    pods.await_status(0, "waiting for pod-2");
    pods.start(2..3, 3);
    pods.await_voters(3);
    pods.ringctl(0, &["put", "colour", "blue"]).expect(0, &["OK"]);
    let [cluster, former] = pods.identity(0);

    pods.lose(0);
    pods.start(0..1, 3);
    pods.await_voters(3);
    assert!(matches!(pods.identity(0), [same, id] if same == cluster && id != former));
    pods.recover(2).expect(1, &["offers no recovery"]);

    pods.0[2].kill();
    (0..2).for_each(|pod| pods.lose(pod));
    pods.start(0..2, 3);
    pods.await_readyz(0..2, &["503", "waiting for pod-2"]);
    pods.start(2..3, 3);
    pods.await_readyz(0..3, &["503", "majority of the volumes", "ringctl recover", "on pod-2"]);
    pods.await_status(2, "pod-2: a majority of the volumes is lost");
    pods.recover(2).expect(0, &[]);
    pods.await_voters(3);
    let recovered = pods.identity(0);
    // The next startup forces nothing.
    assert!(pods.0[2].stop().success());
    pods.start(2..3, 3);
    pods.await_voters(3);
    pods.ringctl(2, &["member", "list"])
        .expect(0, &[&format!("{:x}", recovered[1])]);
    pods.ringctl(0, &["get", "colour"]).expect(0, &["blue"]);
}

#[test]
fn voter_that_returns_empty_is_replaced_although_a_learner_fills_the_limit() {
    for (role, adds_learners, voters) in [("standby", false, 3), ("read-only", false, 3), ("standby", true, 4)] {
        let flag = format!("--add-members-as-learners={adds_learners}");
        let mut pods = Pods::prepare(3, &[&flag, "--strict-reconfig-check=false"]);
        pods.start(0..3, 3);
        pods.await_voters(3);
        pods.0
            .push(Server::prepare(Program::Ringd, &[&format!("--learner-role={role}")]));
        let url = format!("--peer-urls={}", pods.0[3].peer_url());
        pods.ringctl(0, &["member", "add", "pod-3", "--learner", &url])
            .expect(0, &[]);
        let list = pods.list(4);
        pods.0[3].set_initial_cluster("pod-3", list, true);
        pods.0[3].spawn().expect("a member starts");
        pods.await_status(0, role);
        pods.lose(2);
        pods.start(2..3, 3);
        pods.await_voters(3);
        let members = block_on(async { pods.0[2].channel().await.members().await.members });
        assert_eq!(members.len(), 4);
        assert_eq!(members.iter().filter(|member| !member.is_learner).count(), voters);
    }
}

/// Writes through `endpoints` during `action`, and panics if a write fails.
fn under_load(endpoints: Vec<String>, action: impl FnOnce()) {
    let is_done = Arc::new(AtomicBool::new(false));
    let (connected, is_connected) = mpsc::channel();
    let stops = is_done.clone();
    let writer = std::thread::spawn(move || {
        block_on(async {
            let builder = ringd_client::Client::builder(endpoints).dial_timeout(CLUSTER_TIMEOUT);
            let client = builder.timeout(CLUSTER_TIMEOUT).connect().await.expect("a client");
            connected.send(()).expect("the test waits");
            while !stops.load(Ordering::Relaxed) {
                client.put("load", "value").await.expect("a write succeeds");
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
    });
    is_connected.recv().expect("the client connects");
    action();
    is_done.store(true, Ordering::Relaxed);
    writer.join().expect("no write fails");
}

#[test]
fn list_grows_and_shrinks_and_removed_members_return() {
    let mut pods = Pods::prepare(3, &[STEADY]);
    pods.start(0..1, 1);
    pods.await_voters(1);
    pods.start(1..3, 3);
    pods.await_voters(3);
    assert_eq!(pods.identity(0)[0], pods.identity(2)[0]);
    let prune = |pods: &Pods, list: &str| pods.ringctl(0, &["member", "prune", "--initial-cluster", list]);
    prune(&pods, "other").expect(1, &["lists no voter"]);
    prune(&pods, "").expect(128, &["--initial-cluster"]);
    // Without this feature, a write can be lost while the leadership moves.
    let failover = r#"ringd_cluster_feature_enabled{name="failover"} 1"#;
    wait::until("failover is on", || {
        pods.0.iter().all(|pod| pod.metrics().contains(failover))
    });
    assert!(pods.0[2].stop().success());
    let leaving = format!("{:x}", pods.identity(1)[1]);
    // This fails harmlessly if an election has already moved the leadership.
    pods.ringctl(0, &["move-leader", &leaving]);
    under_load(pods.0.iter().map(Server::address).collect(), || {
        prune(&pods, &pods.list(1)).expect(0, &["pod-1", "pod-2"]);
        pods.await_readyz(1..2, &["503", "was removed"]);
    });
    let repeated = prune(&pods, "pod-0");
    assert_eq!(
        (repeated.code, repeated.output.trim()),
        (Some(0), "No unlisted member is left")
    );
    let add = [
        "member",
        "add",
        "spare",
        "--learner",
        &format!("--peer-urls={}", pods.0[2].peer_url()),
    ];
    pods.ringctl(0, &add).expect(0, &[]);
    prune(&pods, "pod-0").expect(0, &["may be a standby"]);

    pods.start(2..3, 3);
    pods.await_readyz(2..3, &["200 OK"]);
    pods.await_readyz(1..2, &["503", "was removed"]);
    assert!(pods.0[1].stop().success());
    pods.start(1..2, 3);
    pods.await_voters(3);
    for pod in 1..3 {
        assert!(pods.0[pod].data_directory().join("member.removed/snap/db").exists());
        pods.ringctl(pod, &["get", "load"]).expect(0, &["value"]);
    }
}

#[test]
fn join_without_a_certificate_needs_the_root_password() {
    let directory = support::TestDirectory::create().expect("a directory");
    let mut pods = Pods::prepare(2, &[]);
    pods.0[0].set_overrides(&[password_flag(&directory, "\u{feff}secret\r\n")]);
    pods.start(0..1, 1);
    pods.ringctl(0, &["put", "colour", "red"])
        .expect(1, &["user name is empty"]);
    pods.start(1..2, 2);
    pods.await_readyz(1..2, &["503", "authentication is enabled"]);
    for (password, outcome) in [("wrong", "the password is wrong"), ("secret", "200 OK")] {
        let members = pods.ringctl(0, &[ROOT, "member", "list"]).output;
        assert!(members.contains("pod-0") && !members.contains("pod-1"), "{members}");
        assert!(pods.0[1].stop().success());
        pods.0[1].set_overrides(&[password_flag(&directory, password)]);
        pods.start(1..2, 2);
        pods.await_readyz(1..2, &[outcome]);
    }
    // The password closes the cluster again at the next startup.
    pods.ringctl(0, &[ROOT, "auth", "disable"]).expect(0, &[]);
    pods.0[0].stop();
    pods.start(0..1, 2);
    pods.await_voters(2);
    pods.ringctl(0, &["put", "colour", "red"])
        .expect(1, &["user name is empty"]);
}

#[test]
fn join_needs_a_certificate_if_clients_do() {
    let authority = CertificateAuthority::new("clients");
    let identity = authority.certify("member");
    let files = TlsFiles::of(&authority, &identity);
    let mut pods = Pods::prepare(2, &as_args(&files.for_clients()));
    pods.start(0..1, 1);
    pods.start(1..2, 2);
    pods.await_readyz(1..2, &["503", "a join needs one too"]);
    let live = http::status_with_tls(&pods.0[1].address(), &authority.client(Some(&identity)), "/livez");
    assert_eq!(live.expect("a response"), "HTTP/1.1 200 OK");
}

#[test]
fn cluster_starts_from_a_backup_once_and_members_join_by_certificate() {
    let directory = support::TestDirectory::create().expect("a directory");
    let backup = directory.path().join("backup.db").display().to_string();
    let mut source = Pods::prepare(1, &[]);
    source.start(0..1, 1);
    source.await_voters(1);
    source.ringctl(0, &["put", "colour", "blue"]).expect(0, &["OK"]);
    source.ringctl(0, &["snapshot", "save", &backup]).expect(0, &[]);
    let [first, _] = source.identity(0);
    source.lose(0);
    source.start(0..1, 1);
    source.await_voters(1);
    assert_ne!(source.identity(0)[0], first, "the same flags give another identity");
    drop(source);

    let authority = CertificateAuthority::new("peers");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    let mut flags = files.for_peers();
    flags.push(password_flag(&directory, "secret"));
    flags.push(format!("--initial-snapshot={backup}"));
    flags.push(format!("--initial-snapshot-bump-revision={LARGE_BUMP}"));
    let mut pods = Pods::prepare(3, &as_args(&flags));
    let intact = fs::read(&backup).expect("a backup");
    fs::write(&backup, &intact[..intact.len() - 1]).expect("a file");
    pods.start(0..3, 3);
    assert_eq!(pods.0[0].wait_for_exit().code(), Some(1));
    assert!(pods.0[0].log().contains("does not end with a hash"));
    assert!(!pods.0[0].data_directory().join("member").exists());
    fs::write(&backup, intact).expect("a file");
    pods.start(0..1, 3);
    pods.await_voters(3);
    pods.ringctl(2, &["get", "colour"]).expect(1, &["user name is empty"]);
    pods.ringctl(2, &[ROOT, "get", "colour", "-w", "fields"])
        .expect(0, &["blue", &(LARGE_BUMP + 2).to_string()]);
    pods.ringctl(2, &[ROOT, "put", "colour", "red"]).expect(0, &["OK"]);

    password_flag(&directory, "outdated");
    pods.lose(0);
    pods.start(0..1, 3);
    pods.await_voters(3);
    pods.ringctl(0, &[ROOT, "get", "colour"]).expect(0, &["red"]);
}

#[test]
fn member_that_loses_one_of_its_two_volumes_replaces_itself() {
    let directory = support::TestDirectory::create().expect("a directory");
    let wal = directory.path().join("wal");
    let mut pods = Pods::prepare(3, &[]);
    pods.0[0].set_overrides(&[format!("--wal-dir={}", wal.display())]);
    pods.start(0..3, 3);
    let data = pods.0[0].data_directory();
    for (lost, kept) in [(&wal, &data), (&data, &wal)] {
        pods.await_voters(3);
        pods.0[0].kill();
        fs::remove_dir_all(lost).expect("a directory");
        pods.start(0..1, 3);
        pods.await_voters(3);
        assert!(kept.join("member.removed").exists());
    }
}

#[test]
fn root_password_also_applies_to_a_static_bootstrap() {
    let directory = support::TestDirectory::create().expect("a directory");
    let flags = [&*password_flag(&directory, "secret\n"), "--bcrypt-cost=4"];
    let pods = Pods(Cluster::start_with(&[Program::Ringd; 3], &flags).members);
    pods.ringctl(1, &["get", "colour"]).expect(1, &["user name is empty"]);
    pods.ringctl(2, &[ROOT, "put", "colour", "blue"]).expect(0, &["OK"]);
}

#[test]
fn restored_root_password_is_replaced_only_on_request_and_a_mismatch_is_logged() {
    let directory = support::TestDirectory::create().expect("a directory");
    let backup = directory.path().join("backup.db").display().to_string();
    let mut pods = Pods::prepare(1, &[]);
    pods.0[0].set_overrides(&[password_flag(&directory, "secret")]);
    pods.start(0..1, 1);
    pods.ringctl(0, &[ROOT, "user", "add", "app:own"]).expect(0, &[]);
    pods.ringctl(0, &[ROOT, "snapshot", "save", &backup]).expect(0, &[]);
    let mut flags = vec![password_flag(&directory, "new"), format!("--initial-snapshot={backup}")];
    for (valid, invalid) in [(ROOT, "--user=root:new"), ("--user=root:new", ROOT)] {
        pods.lose(0);
        pods.0[0].set_overrides(&flags);
        pods.start(0..1, 1);
        pods.ringctl(0, &[valid, "user", "list"]).expect(0, &["app"]);
        pods.ringctl(0, &[invalid, "user", "list"])
            .expect(2, &["authentication failed"]);
        pods.ringctl(0, &["--user=app:own", "user", "list"])
            .expect(1, &["permission denied"]);
        let report = if valid == ROOT {
            "stored password differs"
        } else {
            "root gets the password"
        };
        wait::until(report, || pods.0[0].log().contains(report));
        flags.push("--enforce-root-password".to_string());
    }
}

#[test]
fn root_password_closes_an_open_cluster_but_never_opens_a_closed_one() {
    let directory = support::TestDirectory::create().expect("a directory");
    for size in [1, 3] {
        let mut pods = Pods::prepare(size, &[]);
        pods.start(0..size, size);
        pods.await_voters(size);
        pods.ringctl(0, &["put", "colour", "blue"]).expect(0, &["OK"]);
        for password in ["secret", "other"] {
            assert!(pods.0[0].stop().success());
            pods.0[0].set_overrides(&[password_flag(&directory, password)]);
            pods.start(0..1, size);
            pods.ringctl(0, &["get", "colour", "--consistency=s"])
                .expect(1, &["user name is empty"]);
            pods.ringctl(0, &[ROOT, "get", "colour"]).expect(0, &["blue"]);
        }
    }
}

#[test]
fn root_password_closes_an_open_standby_cluster_once_it_is_promoted() {
    let directory = support::TestDirectory::create().expect("a directory");
    let source = Server::start(Program::Ringd, &[]);
    let mut pods = Pods::prepare(1, &[]);
    pods.start(0..1, 1);
    pods.await_voters(1);
    let mut replicate = support::server::bound_to_this_thread(ringctl_path());
    replicate.args([
        "replicate",
        "--endpoints",
        &source.address(),
        "--to",
        &pods.0[0].address(),
    ]);
    let mut replicator = replicate.spawn().expect("ringctl starts");
    wait::until("the copy is complete", || {
        let metrics = pods.0[0].http_body("/metrics");
        metrics.is_ok_and(|metrics| metrics.contains(r#"ringd_cluster_role{role="standby"} 1"#))
    });
    replicator.kill().and_then(|()| replicator.wait()).expect("it ends");
    assert!(pods.0[0].stop().success());
    pods.0[0].set_overrides(&[password_flag(&directory, "secret")]);
    pods.start(0..1, 1);
    let get = || pods.ringctl(0, &["get", "colour", "--consistency=s"]);
    get().expect(0, &[]);
    pods.ringctl(0, &["promote", "--yes"]).expect(0, &[]);
    wait::until("the cluster is closed", || get().output.contains("user name is empty"));
    pods.ringctl(0, &[ROOT, "put", "colour", "blue"]).expect(0, &["OK"]);
}

#[test]
fn root_password_applies_to_a_root_without_one() {
    let directory = support::TestDirectory::create().expect("a directory");
    let mut pods = Pods::prepare(1, &[]);
    pods.start(0..1, 1);
    pods.await_voters(1);
    pods.ringctl(0, &["user", "add", "root", "--no-password"])
        .expect(0, &[]);
    assert!(pods.0[0].stop().success());
    pods.0[0].set_overrides(&[password_flag(&directory, "secret")]);
    pods.start(0..1, 1);
    pods.await_voters(1);
    pods.ringctl(0, &["get", "colour"]).expect(1, &["user name is empty"]);
    pods.ringctl(0, &[ROOT, "put", "colour", "blue"]).expect(0, &["OK"]);
}

#[test]
fn invalid_flags_are_named() {
    let directory = support::TestDirectory::create().expect("a directory");
    let long = password_flag(&directory, &"x".repeat(73));
    let missing = format!("{long}.missing");
    for (flags, problem) in [
        (&[&*long][..], "longer than 72 bytes"),
        (&[&*missing], "password.missing: No such file"),
        (&["--enforce-root-password"], "requires --initial-root-password-file"),
        (&["--initial-snapshot=a"], "requires --initial-cluster-state=auto"),
        (&["--initial-snapshot-bump-revision=1"], "requires --initial-snapshot"),
        (&[AUTO[0], "--max-learners=0"], "auto contradicts --max-learners=0"),
        (
            &[AUTO[0], "--learner-role=standby"],
            "contradicts --initial-cluster-state=auto",
        ),
    ] {
        let server = Server::prepare(Program::Ringd, flags);
        ProcessOutput::of(server.command(Program::Ringd)).expect(2, &[problem]);
    }
}

#[test]
fn commands_name_the_peers_that_a_member_waits_for_and_no_ca() {
    let authority = CertificateAuthority::new("ca");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let client_flags = [("cacert", "ca.crt"), ("cert", "server.crt"), ("key", "server.key")];
    let client_flags = client_flags.map(|(flag, file)| format!("--{flag}={}", files.path(file).display()));
    for (server_flags, client_flags) in [(Vec::new(), &[][..]), (files.for_clients(), &client_flags[..])] {
        let mut pods = Pods::prepare(2, &as_args(&server_flags));
        pods.start(0..1, 2);
        let endpoints = format!("--endpoints={}", pods.0[0].address());
        for command in [
            "endpoint health",
            "endpoint status",
            "endpoint health --user=a:b",
            "get key",
        ] {
            let mut arguments = vec![&endpoints, "--command-timeout=300ms", "--dial-timeout=300ms"];
            arguments.extend(command.split(' ').chain(client_flags.iter().map(String::as_str)));
            // A timeout can end the command before its first connection.
            wait::until(command, || {
                let output = ringctl(&arguments).output;
                assert!(
                    !output.contains("cacert") && !output.contains("CA certificate"),
                    "{output}"
                );
                let is_explained = output.contains("the member is not ready") && output.contains("pod-1");
                is_explained.then_some(()).ok_or(output)
            });
        }
    }
}
