//! Startup failures of the real binary. Each has its own message that says what to do, and an exit code: 2 for an
//! invalid command line, 1 for a problem with the environment.

use socket2::{Domain, Socket, Type};
use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use support::exited::ProcessOutput;
use support::server::{Program, Server, bound_to_this_thread};
use support::{confined, wait};

/// A command for ringd in a directory, on ports that the system chooses.
fn ringd(directory: &Path) -> Command {
    let mut command = bound_to_this_thread(Program::Ringd.path());
    command
        .arg("--data-dir")
        .arg(directory.join("data"))
        .arg("--listen-client-urls=http://127.0.0.1:0")
        .arg("--advertise-client-urls=http://127.0.0.1:2379")
        .arg("--listen-peer-urls=http://127.0.0.1:0");
    command
}

/// Runs ringd with these flags, and asserts that it exits before it creates the data directory.
fn refused(flags: &[&str]) -> ProcessOutput {
    let directory = support::TestDirectory::create().expect("a directory");
    let exited = ProcessOutput::of({
        let mut command = ringd(directory.path());
        command.args(flags);
        command
    });
    assert!(!directory.path().join("data").exists(), "{flags:?} left a directory");
    exited
}

#[test]
fn unknown_flag_suggests_the_closest_one() {
    refused(&["--data-dri=x"]).expect(
        2,
        &["not defined: --data-dri", "did you mean --data-dir?", "ringd --help"],
    );
    refused(&["--listen-client-url", "x"]).expect(2, &["did you mean --listen-client-urls?"]);
    refused(&["--discovery=http://x"]).expect(2, &["not defined: --discovery"]);
    refused(&["stray"]).expect(2, &["\"stray\" is not a valid flag"]);
}

#[test]
fn https_without_a_certificate_and_invalid_numbers_are_refused() {
    for (flag, certificate) in [
        ("--listen-client-urls", "(--cert-file, --key-file)"),
        ("--listen-client-http-urls", "(--cert-file, --key-file)"),
        ("--listen-metrics-urls", "(--cert-file, --key-file)"),
        ("--listen-peer-urls", "(--peer-cert-file, --peer-key-file)"),
    ] {
        let url = "https://127.0.0.1:0";
        let kind = if flag == "--listen-metrics-urls" {
            "metrics secure url"
        } else {
            "url"
        };
        let expected = format!("TLS key/cert {certificate} must be provided for {kind} {url}");
        refused(&[&format!("{flag}={url}")]).expect(2, &[&expected]);
    }
    // All invalid flags are reported at once.
    refused(&["--max-wals=many", "--cores=some"]).expect(2, &["--max-wals", "--cores"]);
}

#[test]
fn invalid_and_conflicting_flags_are_named() {
    let endpoints = "--discovery-endpoints=127.0.0.1:1";
    refused(&[endpoints]).expect(2, &["both --discovery-token and --discovery-endpoints must be set"]);
    let both = [endpoints, "--discovery-token=x", "--discovery-srv=example.com"];
    refused(&both).expect(2, &["multiple discovery or bootstrap flags are set"]);
    let gate = "--feature-gates: unrecognized feature gate: Nope";
    refused(&["--feature-gates=Nope=true"]).expect(2, &[gate]);
    refused(&["--feature-gates=LeaseCheckpointPersist=true"])
        .expect(2, &["requires enabling feature gate LeaseCheckpoint"]);
    refused(&["--auto-compaction-retention=soon"]).expect(2, &["--auto-compaction-retention: \"soon\""]);
    refused(&["--cores=1000"]).expect(2, &["--cores 1000: this process may use", "CPUs only"]);
    for name in ["--listen-client-urls", "--listen-metrics-urls"] {
        let host = format!("{name}=http://example.com:1");
        refused(&[&host]).expect(2, &[name, "expected IP in URL for binding (http://example.com:1)"]);
    }
    refused(&["--io-driver=aio"]).expect(2, &["--io-driver: \"aio\" is not one of auto, io_uring, epoll"]);
    refused(&["--auto-compaction-mode=size"]).expect(2, &["--auto-compaction-mode", "periodic, revision"]);
}

#[test]
fn io_uring_setup_errors_name_their_cause() {
    for (errno, expected) in [
        (libc::ENOSYS, "no io_uring (ENOSYS): run Linux 5.13 or newer"),
        (libc::EPERM, "seccomp profile"),
        (libc::EPERM, "docs/seccomp-ringd.json"),
    ] {
        let disabled = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default();
        // If a sysctl also disables io_uring, the error names the sysctl instead. A unit test covers that choice.
        let expected = match (errno, disabled.trim()) {
            (libc::EPERM, "1" | "2") => "sysctl kernel.io_uring_disabled=0",
            _ => expected,
        };
        let directory = support::TestDirectory::create().expect("a directory");
        let mut command = ringd(directory.path());
        command.arg("--io-driver=io_uring");
        confined::without_io_uring(&mut command, errno);
        ProcessOutput::of(command).expect(1, &[expected]);
    }
}

#[test]
fn port_in_use_is_detected_despite_so_reuseport() {
    let address: SocketAddr = "127.0.0.1:0".parse().expect("an address");
    let holder = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    holder.set_reuse_port(true).expect("a shared port");
    holder.bind(&address.into()).expect("a free port");
    holder.listen(1).expect("a listener");
    let port = TcpListener::from(holder);
    let taken = port.local_addr().expect("its address");
    for flag in [
        "listen-client-urls",
        "listen-peer-urls",
        "listen-client-http-urls",
        "listen-metrics-urls",
    ] {
        let exited = refused(&[&format!("--{flag}=http://{taken}")]);
        exited.expect(1, &[&format!("--{flag}: {taken}: address already in use"), "ss -ltnp"]);
    }
    // With `--socket-reuse-port` the occupied port can be shared, so startup proceeds to the next error.
    let shared = format!("--listen-client-urls=http://{taken}");
    let exited = refused(&["--socket-reuse-port", &shared, "--listen-peer-urls=http://192.0.2.1:1"]);
    exited.expect(
        1,
        &[
            "--listen-peer-urls: 192.0.2.1:1",
            "it must be an address of this machine",
        ],
    );
}

#[test]
fn locked_directory_is_refused() {
    let logs = support::TestDirectory::create().expect("a directory");
    let log = format!("--wal-dir={}", logs.path().join("wal").display());
    let server = Server::start(Program::Ringd, &[&log]);
    let second = |directory: &Path, log: &str| {
        let mut command = ringd(directory);
        command.args(["--initial-advertise-peer-urls=http://127.0.0.1:2380", log]);
        ProcessOutput::of(command)
    };
    let data = server.data_directory();
    let locked = "directory is locked by another ringd process";
    let exited = second(data.parent().expect("a parent"), "--wal-dir=");
    exited.expect(1, &[&format!("--data-dir: {}", data.display()), locked]);
    let other = support::TestDirectory::create().expect("a directory");
    second(other.path(), &log).expect(1, &["--wal-dir: ", locked]);
}

/// A killed process releases its ports and its lock with a delay, during which its successor may start.
#[test]
fn startup_waits_for_a_port_and_a_lock_to_be_released() {
    let mut server = Server::start(Program::Ringd, &[]);
    server.stop();
    let port = TcpListener::bind(server.address()).expect("the server's port");
    let lock = File::open(server.data_directory()).expect("the data directory");
    lock.lock().expect("its lock");
    let wait_until_blocked = |server: &mut Server, count: usize| {
        wait::until("startup is blocked", || {
            assert!(server.is_running());
            server.log().matches("waiting for its release").count() >= count
        });
    };
    server.spawn().expect("it starts");
    wait_until_blocked(&mut server, 1);
    drop(port);
    wait_until_blocked(&mut server, 2);
    drop(lock);
    server.wait_until_healthy().expect("it serves");
}

#[test]
fn joining_an_unreachable_cluster_fails() {
    let existing = "--initial-cluster-state=existing";
    refused(&[existing]).expect(1, &[existing, "lists no other member"]);
    let members = "--initial-cluster=default=http://localhost:2380,other=http://127.0.0.1:1";
    refused(&[existing, members]).expect(1, &[existing, "cannot fetch cluster info", "http://127.0.0.1:1: "]);
}

#[test]
fn unreadable_jwt_key_is_named() {
    let flag = "--auth-token=jwt,sign-method=ES256,priv-key=/nowhere/token.key";
    refused(&[flag]).expect(1, &["--auth-token: /nowhere/token.key: No such file"]);
}

#[test]
fn directory_that_cannot_be_created_is_named() {
    let directory = support::TestDirectory::create().expect("a directory");
    std::fs::write(directory.path().join("data"), "a file").expect("a file");
    let exited = ProcessOutput::of(ringd(directory.path()));
    exited.expect(1, &["--data-dir: ", "failed to create directory"]);
    assert_eq!(
        exited.output.matches("failed to create directory").count(),
        1,
        "{}",
        exited.output
    );
}
