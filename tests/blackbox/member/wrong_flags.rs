//! A start that fails on a mistake in the flags names the flag, and changes no file.

use crate::data_directory::contents;
use std::fs;
use std::path::Path;
use support::cluster::Cluster;
use support::conversion::ringctl;
use support::exited::ProcessOutput;
use support::server::{Program, Server};

fn flag(name: &str, path: &Path) -> String {
    format!("--{name}={}", path.display())
}

/// Starts ringd with further `flags`. Neither its data directory nor `other` may change.
#[track_caller]
fn expect_refusal(server: &Server, flags: &[&str], other: &Path, expected: &str) {
    let files = || [contents(&server.data_directory()), contents(other)];
    let before = files();
    let mut command = server.command(Program::Ringd);
    command.args(flags);
    ProcessOutput::of(command).expect(1, &[expected]);
    assert_eq!(files(), before);
}

#[test]
fn swapped_wal_directories_change_no_file() {
    let volume = support::TestDirectory::create().expect("a directory");
    let wals = ["a", "b", "c"].map(|name| flag("wal-dir", &volume.path().join(name)));
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &[]);
    for (member, wal) in cluster.members.iter_mut().zip(&wals) {
        member.set_overrides(std::slice::from_ref(wal));
    }
    cluster.bootstrap();
    cluster.wait();
    // A page file names its member only after the first checkpoint.
    for has_checkpoint in [false, true] {
        let revision = cluster.members[0].put("key", "value");
        for member in &mut cluster.members {
            if has_checkpoint {
                member.stop();
            } else {
                member.kill();
            }
        }
        for (own, other) in [(0, 1), (1, 0)] {
            expect_refusal(&cluster.members[own], &[&wals[other]], volume.path(), "--wal-dir");
        }
        cluster.spawn_all();
        cluster.wait();
        assert_eq!(cluster.members[0].put("key", "value"), revision + 1);
    }
}

#[test]
fn shorter_wal_of_another_cluster_is_not_repaired() {
    let mut cluster = Cluster::of_three(Program::Ringd);
    cluster.members.iter_mut().for_each(Server::kill);
    let wal = cluster.members[0].data_directory().join("member/wal");
    let mut server = Server::start(Program::Ringd, &[]);
    let has_rotated = || {
        let mut files = fs::read_dir(server.data_directory().join("member/snap"))
            .expect("a directory")
            .flatten();
        !files.any(|file| {
            file.file_name()
                .to_string_lossy()
                .starts_with("last-wal-0000000000000000")
        })
    };
    while !has_rotated() {
        server.put("key", vec![7; 1_400_000]);
    }
    server.kill();
    expect_refusal(&server, &[&flag("wal-dir", &wal)], &wal, "--wal-dir");
}

#[test]
fn moved_wal_is_missed_by_name_whatever_the_initial_flags() {
    let volume = support::TestDirectory::create().expect("a directory");
    let wal = volume.path().join("wal");
    let mut cluster = Cluster::of_three(Program::Ringd);
    let member = &mut cluster.members[0];
    member.stop();
    ProcessOutput::of(ringctl(member, &["move-wal", &flag("to", &wal)])).expect(0, &[]);
    for initial in [
        "--initial-cluster-state=new",
        "--initial-cluster-state=existing",
        "--initial-cluster-state=auto",
        "--name=renamed",
    ] {
        expect_refusal(member, &[initial], volume.path(), "Check --wal-dir");
    }
    member.set_overrides(&[flag("wal-dir", &wal)]);
    member.restart();
}

#[test]
fn mistyped_directory_is_not_created() {
    let volume = support::TestDirectory::create().expect("a directory");
    let mistyped = volume.path().join("mistyped");
    let mut server = Server::start(Program::Ringd, &[]);
    server.kill();
    for mode in ["--peer-auto-tls", "--initial-cluster-state=auto"] {
        expect_refusal(
            &server,
            &[&flag("wal-dir", &mistyped), mode],
            volume.path(),
            "--wal-dir",
        );
    }
    let wal = flag("wal-dir", &server.data_directory().join("member/wal"));
    expect_refusal(
        &server,
        &[&flag("data-dir", &mistyped), &wal],
        volume.path(),
        "--data-dir",
    );
}

#[test]
fn wal_directory_is_not_taken_for_a_new_data_directory() {
    let volume = support::TestDirectory::create().expect("a directory");
    let mut server = Server::start(Program::Ringd, &[&flag("wal-dir", volume.path())]);
    server.put("key", "value");
    server.kill();
    let data = flag("data-dir", volume.path());
    for wal in [server.data_directory(), volume.path().join("member/wal")] {
        expect_refusal(&server, &[&data, &flag("wal-dir", &wal)], volume.path(), "exchanged");
    }
}

#[test]
fn mistyped_data_directory_keeps_the_staged_wal_of_a_conversion() {
    let volume = support::TestDirectory::create().expect("a directory");
    let staging = volume.path().join("converting");
    fs::create_dir(&staging).expect("a directory");
    fs::write(staging.join("0000000000000000-0000000000000000.wal"), "entries").expect("a file");
    let server = Server::prepare(Program::Ringd, &[]);
    fs::create_dir_all(server.data_directory()).expect("a directory");
    expect_refusal(&server, &[&flag("wal-dir", volume.path())], volume.path(), "--data-dir");
}

#[test]
fn unusable_audit_log_is_refused_before_an_import() {
    let logs = support::TestDirectory::create().expect("a directory");
    let mut server = Server::reference(&[]);
    server.stop();
    expect_refusal(&server, &[&flag("audit-log", logs.path())], logs.path(), "--audit-log");
}
