//! What is about to run out, and what etcd does not show.

use super::harness::{DOCTOR, ETCD, PATIENT, RINGD, Ringctl, STRICT, start};
use ringd_disk::file_system::FileSystem;
use ringd_reactor::disk::OsFileSystem;
use ringd_reactor::limits::DESCRIPTORS_RESERVED;
use std::fs;
use std::process::Command;
use std::time::Duration;
use support::clock;
use support::cluster::Cluster;
use support::mount::MountedFileSystem;
use support::pass_through::PassThroughFuseMount;
use support::server::Server;

#[test]
fn nearly_full_disk_is_found_and_is_the_nearest_limit() {
    const SIZE: u64 = 256 << 20;
    let Some(mount) = MountedFileSystem::tmpfs(SIZE) else {
        return;
    };
    let cluster = start(&[RINGD], &[&format!("--wal-dir={}/wal", mount.path().display())]);
    let ringctl = Ringctl::at(&cluster.members[0]);
    ringctl.finds_nothing();
    let available = OsFileSystem.available_bytes(&mount.path()).expect("a file system");
    let ballast = mount.path().join("ballast");
    fs::write(&ballast, vec![1; (available - SIZE / 50) as usize]).expect("ballast");
    ringctl.finds(&["A disk is nearly full", "one: WAL's disk:"]);
    ringctl.prints("status", 0, &["Limit one, WAL's disk:"]);
    fs::remove_file(ballast).expect("the ballast is removed");
    ringctl.finds_nothing();
}

#[test]
fn nearly_full_index_is_found_and_is_the_nearest_limit() {
    let mut cluster = start(&[RINGD], &["--memory-budget=64MiB"]);
    let ringctl = Ringctl::at(&cluster.members[0]);
    let index = |name: &str| cluster.sum_series(0, &format!("ringd_memory_{name}_bytes{{core=\"log\",share=\"index\""));
    for round in 0.. {
        let missing = (index("limit") * 93 / 100).saturating_sub(index("used"));
        if missing == 0 {
            break;
        }
        let length = (missing / 2).clamp(50_000, 1_000_000) as usize;
        cluster.members[0].put(&format!("{round}{}", "k".repeat(length)), "");
    }
    let report = ringctl.finds(&["Memory is low", "one: key index:"]);
    assert!(!report.contains("NOSPACE"), "{report}");
    let nearest = &ringctl.with(PATIENT).json("status")["members"][0]["nearest_limit"];
    let share = nearest["used"].as_f64().zip(nearest["limit"].as_f64());
    assert!(share.is_some_and(|(used, limit)| used > 0.9 * limit), "{nearest}");
    cluster.members[0].set_overrides(&["--memory-budget=256MiB".to_string()]);
    cluster.members[0].restart_cleanly();
    ringctl.finds_nothing();
}

#[test]
fn descriptors_that_run_out_are_found() {
    let mut cluster = Cluster::unstarted(&[RINGD], &[]);
    cluster.configure_initial_cluster();
    let command = cluster.members[0].command(RINGD);
    // The member inherits 500 descriptors, so that the doctor's own few make no difference.
    let mut shell = Command::new("bash");
    shell.args([
        "-c",
        r#"for _ in {1..500}; do exec {file}</dev/null; done; exec "$@""#,
        "bash",
    ]);
    shell.arg(command.get_program()).args(command.get_args());
    cluster.members[0].spawn_command(shell).expect("it starts");
    cluster.wait();
    let ringctl = Ringctl::at(&cluster.members[0]);
    ringctl.finds_nothing();
    let open = cluster.sum_series(0, "process_open_fds");
    let mut prlimit = Command::new("prlimit");
    prlimit.arg(format!("--pid={}", cluster.members[0].process_id()));
    prlimit.arg(format!("--nofile={}", open + DESCRIPTORS_RESERVED + 30));
    assert!(prlimit.status().expect("prlimit runs").success());
    ringctl.finds(&["File descriptors are running out"]);
}

#[test]
fn stalled_disk_is_found_although_reads_are_confirmed() {
    let Some(disk) = PassThroughFuseMount::mount() else {
        return;
    };
    let cluster = start(&[RINGD], &[&format!("--wal-dir={}/wal", disk.path().display())]);
    let ringctl = Ringctl::at(&cluster.members[0]);
    ringctl.finds_nothing();
    let stall = disk.stall();
    ringctl
        .with("--command-timeout=2s")
        .finds(&["The cluster commits nothing"]);
    drop(stall);
    ringctl.finds_nothing();
}

#[test]
fn scrub_is_overdue_after_a_day_unless_it_is_disabled() {
    let directory = support::TestDirectory::create().expect("a directory");
    for (flag, code, expected) in [("12h", 1, "A scrub is overdue"), ("0s", 0, "No findings")] {
        let mut cluster = start(&[RINGD], &[&format!("--scrub-interval={flag}")]);
        let member = &mut cluster.members[0];
        member.stop();
        let mut command = member.command(RINGD);
        command.envs(clock::environment(directory.path()));
        member.spawn_command(command).expect("it starts");
        member.wait_until_healthy().expect("a healthy member");
        clock::set_offset(directory.path(), 2 * 86_400);
        Ringctl::at(member).prints(DOCTOR, code, &[expected]);
    }
}

#[test]
fn what_etcd_does_not_show_is_neither_passed_nor_guessed() {
    let Some(disk) = PassThroughFuseMount::mount() else {
        return;
    };
    // Not a prepared member, whose election timeout would be on its command line.
    let members = vec![Server::prepare(
        ETCD,
        &[&format!("--wal-dir={}/wal", disk.path().display())],
    )];
    let mut cluster = Cluster { members };
    cluster.configure_initial_cluster();
    let mut command = cluster.members[0].command(ETCD);
    command.env("ETCD_ELECTION_TIMEOUT", "10000");
    cluster.members[0].spawn_command(command).expect("it starts");
    cluster.wait();
    disk.delay_syncs(Duration::from_millis(150));
    let ringctl = Ringctl::at(&cluster.members[0]);
    // The disk is slow whatever the election timeout is.
    ringctl.finds(&["A disk is slow"]);
    ringctl.with("--election-timeout=10s").finds(&["A disk is slow"]);
    disk.delay_syncs(Duration::ZERO);
    ringctl.prints(STRICT, 2, &["Incomplete", "UNCHECKED disk-space"]);
    ringctl.prints("status", 0, &["not all disks are visible"]);
    let passed = ringctl.json(DOCTOR)["passed"].to_string();
    for check in [
        "disk-space",
        "memory",
        "restart",
        "cpu-latency",
        "write-latency",
        "clients",
    ] {
        assert!(passed.contains("quorum") && !passed.contains(check), "{passed}");
    }
    ringctl.with("--skip=disk-space,memory,restart").prints(STRICT, 0, &[]);
}

#[test]
fn healthy_etcd_exits_with_0_unless_the_doctor_is_strict() {
    for programs in [&[ETCD][..], &[ETCD, RINGD, ETCD]] {
        // Without flags, the election timeout is not visible either.
        let members = Vec::from_iter(programs.iter().map(|program| Server::prepare(*program, &[])));
        let mut cluster = Cluster { members };
        cluster.bootstrap();
        cluster.wait();
        let ringctl = Ringctl::at(&cluster.members[0]).with("--skip=elections");
        let line = "Not visible on etcd or an older ringd: disk-space,";
        let report = ringctl.prints(DOCTOR, 0, &[line, "No findings in what is visible"]);
        assert!(!report.contains("UNCHECKED"), "{report}");
        ringctl.prints(STRICT, 2, &["UNCHECKED disk-space", "Incomplete"]);
    }
}
