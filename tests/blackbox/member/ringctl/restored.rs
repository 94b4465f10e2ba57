//! Inspecting and restoring backups of ringd and of every etcd version.

use super::{backup, etcdutl, expect_same, fill, ringctl, save, text};
use crate::compression::page_format;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use support::cluster::Cluster;
use support::server::{Program, Server};
use support::{block_on, etcd};

/// etcdutl gets a copy, because it modifies the file that it hashes.
fn hashes(backup: &Path, revision: &str, form: &str) -> [String; 2] {
    let copy = backup.with_extension("copy");
    fs::copy(backup, &copy).expect("a copy");
    let arguments = |path| ["hashkv", path, "--rev", revision, "-w", form];
    [ringctl(&arguments(text(backup))), etcdutl(&arguments(text(&copy)))]
}

fn check_restore(program: Program) {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let mut server = Server::start(program, &["--unsafe-no-fsync"]);
    let newest = fill(&server);
    let backup = save(&server, directory.path());
    for form in ["simple", "json", "fields", "table"] {
        let arguments = ["snapshot", "status", text(&backup), "-w", form];
        assert_eq!(ringctl(&arguments), etcdutl(&arguments));
        for revision in ["0", "250"] {
            let [ours, theirs] = hashes(&backup, revision, form);
            assert_eq!(ours, theirs);
        }
    }
    let revisions = [0, newest - 1, 250, 201, 199];
    let wanted = block_on(etcd::all_at(&server, &revisions));
    server.kill();

    let mut restored = Server::prepare(Program::Ringd, &[]);
    let data = restored.data_directory();
    // A trailing slash as from shell completion, and a boolean spelling that Go's flags accept.
    let (target, flag) = (format!("{}/", text(&data)), "--skip-hash-check=FALSE");
    ringctl(&[
        "snapshot",
        "restore",
        text(&backup),
        "--data-dir",
        &target,
        flag,
        "--keep-revisions",
    ]);
    restored.restart();
    expect_same(&block_on(etcd::all_at(&restored, &revisions)), &wanted);
    // The restored data survives a kill.
    restored.kill();
    restored.restart();
    expect_same(&block_on(etcd::all_at(&restored, &revisions)), &wanted);
}

#[test]
fn a_backup_of_ringd_is_restored() {
    check_restore(Program::Ringd);
}

#[test]
fn a_backup_of_3_5_1_is_restored() {
    check_restore(Program::Etcd351);
}

#[test]
fn a_backup_of_3_6_is_restored() {
    check_restore(Program::Etcd36);
}

#[test]
fn a_backup_of_3_7_is_restored() {
    check_restore(Program::Reference);
}

/// A rollback to a release that reads only page format 1.
#[test]
fn a_restore_without_compression_has_page_format_1() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let (backup, _) = backup(Program::Ringd, directory.path());
    for (flag, format) in [("--value-compression=false", 1), ("--value-compression", 2)] {
        let restored = Server::prepare(Program::Ringd, &[]);
        let data = restored.data_directory();
        let data = format!("--data-dir={}", text(&data));
        ringctl(&["snapshot", "restore", text(&backup), &data, flag, "--keep-revisions"]);
        assert_eq!(page_format(&restored), format);
    }
}

async fn newest(server: &Server) -> i64 {
    let channel = server.channel().await;
    let range = channel.range(&etcd::get("x")).await;
    range.header.expect("a header").revision
}

/// Under the name etcdutl, `--bump-revision` adds exactly its amount and marks earlier revisions as compacted.
#[test]
fn bump_revision_matches_etcdutl() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let (backup, before) = backup(Program::Reference, directory.path());
    let mut servers = [Program::Ringd, Program::Reference].map(|program| Server::prepare(program, &[]));
    let [ours, theirs] = servers.each_ref().map(Server::data_directory);
    let arguments = |data| {
        let raised = ["--bump-revision", "1000000", "--mark-compacted"];
        [
            ["snapshot", "restore", text(&backup), "--data-dir", data].as_slice(),
            &raised,
        ]
        .concat()
    };
    let mut as_etcdutl = super::command(&arguments(text(&ours)));
    as_etcdutl.arg0("etcdutl");
    super::printed(as_etcdutl);
    etcdutl(&arguments(text(&theirs)));
    let raised = before + 1_000_000;
    let responses = servers.each_mut().map(|server| {
        server.restart();
        assert_eq!(block_on(newest(server)), raised, "{:?}", server.program());
        block_on(etcd::all_at(server, &[0, raised, raised - 1, before]))
    });
    expect_same(&responses[0], &responses[1]);
}

/// A new cluster of two members restored by ringctl and one by etcdutl has the same data everywhere, and a member that
/// joins later receives all of it.
#[test]
fn backup_bootstraps_a_mixed_cluster() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let (backup, revision) = backup(Program::Reference, directory.path());
    let mut cluster = Cluster::unstarted(&[Program::Ringd, Program::Reference, Program::Ringd], &[]);
    cluster.configure_initial_cluster();
    let named = ["one", "two", "three"].iter().zip(&cluster.members);
    let all: Vec<String> = named
        .map(|(name, member)| format!("{name}=http://{}", member.peer_address()))
        .collect();
    for member in &cluster.members {
        let (restore, unchanged_revision): (fn(&[&str]) -> String, _) = match member.program() {
            Program::Ringd => (ringctl, "--keep-revisions"),
            _ => (etcdutl, "--bump-revision=0"),
        };
        restore(&[
            "snapshot",
            "restore",
            text(&backup),
            &format!("--data-dir={}", text(&member.data_directory())),
            &format!("--name={}", member.name()),
            &format!("--initial-cluster={}", all.join(",")),
            &format!("--initial-advertise-peer-urls=http://{}", member.peer_address()),
            "--initial-cluster-token=restored",
            "--skip-hash-check=false",
            unchanged_revision,
        ]);
    }
    cluster
        .members
        .iter_mut()
        .for_each(|member| member.spawn().expect("a member starts"));
    cluster.wait();
    block_on(async {
        cluster.transfer_leadership(0).await;
        let channel = cluster.members[2].channel().await;
        let put = channel.put_with(&etcd::put("new", "1")).await;
        assert_eq!(put.header.expect("a header").revision, revision + 1);
        cluster.settle().await;
    });
    let new = cluster.prepare(Program::Ringd, "four");
    block_on(cluster.add_member(0, new, false));
    cluster.members[new].restart();
    block_on(cluster.settle());
}
