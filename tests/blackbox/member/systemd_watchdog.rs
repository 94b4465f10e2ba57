//! systemd restarts a member that stops notifying it. Only a stuck core may cause that.

use prost::Message;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::{Duration, Instant};
use support::TestDirectory;
use support::cluster::Cluster;
use support::pass_through::PassThroughFuseMount;
use support::server::{Program, Server};
use support::stuck::StuckCoreBug;
use support::{block_on, etcd, wait};

const WATCHDOG_TIMEOUT: Duration = Duration::from_millis(400);
/// Longer than it takes to find a stuck core.
const STALL: Duration = Duration::from_secs(4);

/// The notification socket of a fake service manager.
struct Manager {
    socket: UnixDatagram,
    _directory: TestDirectory,
}

impl Manager {
    fn watch(command: &mut Command) -> Manager {
        let directory = TestDirectory::create().expect("a directory");
        let path = directory.path().join("notify");
        let socket = UnixDatagram::bind(&path).expect("a socket");
        socket.set_nonblocking(true).expect("a mode");
        command
            .env("NOTIFY_SOCKET", path)
            .env("WATCHDOG_USEC", WATCHDOG_TIMEOUT.as_micros().to_string());
        Manager {
            socket,
            _directory: directory,
        }
    }

    /// Whether a keep-alive has arrived since the last call.
    fn was_notified(&self) -> bool {
        let mut buffer = [0; 64];
        let next = || {
            self.socket
                .recv(&mut buffer)
                .ok()
                .map(|length| &buffer[..length] == b"WATCHDOG=1")
        };
        std::iter::from_fn(next).filter(|is_keep_alive| *is_keep_alive).count() > 0
    }

    /// Expects keep-alives until `duration` has passed, and two after that. The first of those may be an old one.
    fn expect_keep_alives(&self, duration: Duration) {
        let began = Instant::now();
        let next = || wait::within(Duration::from_secs(20), "a keep-alive", || self.was_notified());
        while began.elapsed() < duration {
            next();
        }
        next();
        next();
    }
}

#[test]
fn keep_alives_pause_while_a_core_is_stuck() {
    let mut server = Server::prepare(Program::Ringd, &["--cores=2"]);
    let (bug, mut command) = StuckCoreBug::prepare(&mut server);
    let manager = Manager::watch(&mut command);
    server.spawn_command(command).expect("a process");
    manager.expect_keep_alives(Duration::ZERO);
    for thread in ["log", "serve-0"] {
        // The socket holds few messages, and the member's readiness is among them.
        wait::until("the member is healthy", || {
            manager.was_notified() && server.http_get("/livez").is_ok()
        });
        bug.stick(&server, thread, "block");
        wait::within(Duration::from_secs(20), "the keep-alives pause", || {
            std::thread::sleep(2 * WATCHDOG_TIMEOUT);
            !manager.was_notified()
        });
        bug.release(&mut server, thread);
        manager.expect_keep_alives(Duration::ZERO);
    }
}

/// systemd's watchdog stays on while a member restarts itself for a repair, so this holds before readiness too.
#[test]
fn keep_alives_continue_during_a_slow_startup_without_a_quorum() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let data = format!("--data-dir={}", files.path().join("data").display());
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 2], &[&data]);
    cluster.configure_initial_cluster();
    let member = &mut cluster.members[0];
    let mut command = member.command(Program::Ringd);
    let manager = Manager::watch(&mut command);
    let stall = files.stall();
    member.spawn_command(command).expect("a process");
    manager.expect_keep_alives(WATCHDOG_TIMEOUT);
    drop(stall);
    manager.expect_keep_alives(STALL);
}

#[test]
fn keep_alives_continue_while_the_disk_is_stalled() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let data = format!("--data-dir={}", files.path().join("data").display());
    let mut server = Server::prepare(Program::Ringd, &[&data]);
    let mut command = server.command(Program::Ringd);
    let manager = Manager::watch(&mut command);
    server.spawn_command(command).expect("a process");
    manager.expect_keep_alives(Duration::ZERO);
    server.wait_until_healthy().expect("a healthy member");
    let _stall = files.stall();
    block_on(async {
        let channel = server.channel().await;
        let put = channel.unary(etcd::PUT, etcd::put("key", "value").encode_to_vec().into(), &[]);
        assert!(
            tokio::time::timeout(WATCHDOG_TIMEOUT, put).await.is_err(),
            "the put needs no disk"
        );
    });
    manager.expect_keep_alives(STALL);
}
