//! Targets and flags that do not suit a trial. It names the cause before it waits.

use super::*;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::cluster::Cluster;
use support::etcd::USER_ADD;
use support::mount::MountedFileSystem;
use support::server::Program;
use support::users;

#[test]
fn incomplete_or_conflicting_flags_are_refused() {
    for (flags, text) in [
        ("", "trial needs the --data-dir"),
        ("--before=a --wal-dir=b", "--before, --after and --wal-dir"),
        ("--before=a --after=b", "--before, --after and --wal-dir"),
        (
            "--before=a --after=b --wal-dir=c --duration=1s",
            "--duration does not apply",
        ),
        ("--data-dir=a --data-dir=b", "more than once"),
        ("--data-dir=a --duration=soon", "--duration"),
        ("--data-dir=a operand", "takes no arguments"),
    ] {
        let mut command = ringctl(&["trial", "--endpoints=unix:///nonexistent/socket"]);
        assert_refused(command.args(flags.split_whitespace()), &[text]);
    }
}

#[test]
fn wrong_directory_is_named() {
    let mut server = Server::start(Program::Reference, &[]);
    let (address, data) = (server.address(), server.data_directory());
    assert_refused(&mut at(&address, &data.join("typo"), ""), &["typo: No such file"]);
    assert_refused(
        &mut at(&address, &data.join("member"), ""),
        &["the directory that contains member"],
    );
    for (spool, text) in [
        (data.join("member"), "writes nothing"),
        (data.with_extension("typo"), "No such file"),
    ] {
        assert_refused(
            beside(&server, "").arg(format!("--spool-dir={}", spool.display())),
            &[text],
        );
    }
    server.stop();
    assert_refused(&mut beside(&server, ""), &["no etcd is running on"]);
}

#[test]
fn spool_without_space_is_refused() {
    let Some(mount) = MountedFileSystem::tmpfs(1 << 20) else {
        return;
    };
    let server = Server::start(Program::Reference, &[]);
    assert_refused(
        beside(&server, "").env("TMPDIR", mount.path()),
        &["not enough disk space in", "--spool-dir"],
    );
}

/// Both servers have the same member ID.
#[test]
fn ringd_is_refused_as_the_directory_and_as_the_endpoint() {
    let [ringd, etcd] = [Program::Ringd, Program::Reference].map(|program| Server::start(program, &[]));
    assert_refused(&mut beside(&ringd, ""), &["is ringd's data directory"]);
    assert_refused(&mut at(&ringd.address(), &etcd.data_directory(), ""), &["runs ringd"]);
}

#[test]
fn other_member_and_member_without_a_leader_are_refused() {
    let mut cluster = Cluster::start(&[Program::Reference; 2]);
    let mut command = at(&cluster.members[1].address(), &cluster.members[0].data_directory(), "");
    assert_refused(&mut command, &["which owns", "pass the owner's own client URL"]);
    cluster.members[1].kill();
    let server = &cluster.members[0];
    wait::until("the leader is lost", || {
        server.with_channel(async |channel| channel.status().await.leader == 0)
    });
    assert_refused(&mut beside(server, ""), &["has no leader"]);
}

#[test]
fn member_that_waits_for_its_peers_is_refused() {
    let mut cluster = Cluster::unstarted(&[Program::Reference; 3], &[]);
    cluster.configure_initial_cluster();
    let server = &mut cluster.members[0];
    server.spawn().unwrap();
    wait::until("the WAL exists", || server.data_directory().join("member/wal").exists());
    assert_refused(
        &mut beside(server, "--command-timeout=1s"),
        &["that the member is ready"],
    );
}

#[test]
fn tls_is_named_without_its_flags_and_works_with_them() {
    let authority = CertificateAuthority::new("authority");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    let server = Server::start(Program::Reference, &as_args(&files.for_clients()));
    assert_refused(&mut beside(&server, "--command-timeout=1s"), &["TLS", "--cacert"]);
    let mut command = beside(&server, "--duration=0s -w=json");
    for (flag, name) in [
        ("--cacert", "ca.crt"),
        ("--cert", "server.crt"),
        ("--key", "server.key"),
    ] {
        command.arg(flag).arg(files.path(name));
    }
    let found = report(&output(&mut command), INCONCLUSIVE);
    assert_eq!(found["costs"]["etcd"]["resident_bytes"]["basis"], "measured", "{found}");
}

#[test]
fn only_root_may_run_a_trial_and_its_logins_are_no_traffic() {
    for program in [Program::Etcd351, Program::Reference] {
        let server = Server::start(program, &["--bcrypt-cost=4"]);
        server.with_channel(async |channel| {
            let root = users::enable(&channel).await;
            root.ok(&channel, USER_ADD, &users::user("ann", "ann")).await;
        });
        assert_refused(&mut beside(&server, ""), &["the role root"]);
        assert_refused(
            &mut beside(&server, "--user=ann:ann"),
            &["permission denied", "the role root"],
        );
        assert_refused(&mut beside(&server, "--user=root:wrong"), &["authentication failed"]);
        let result = output(&mut beside(&server, "--user=root:root --duration=0s -w=json"));
        assert_reason(&report(&result, INCONCLUSIVE), "idle");
    }
}
