//! The cores of a running member make only the system calls that the manual lists, and none of them on a file.

use ringd_proto::etcdserverpb as pb;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use support::cluster::Cluster;
use support::corruption::{KEY_ON_DISK, SMALL_BUDGET, compare_value, fill, flip_bit};
use support::exited::KillOnDrop;
use support::server::{Program, Server, thread_directory};
use support::{block_on, etcd, skipped, wait};

const MANUAL: &str = include_str!("../../../docs/internals/system-calls.md");

/// The names in the first column of the manual's table.
fn listed_calls() -> BTreeSet<&'static str> {
    let cells = MANUAL
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect()
}

/// Attaches strace to both cores. It writes the calls of each to a file in `directory`.
fn trace(server: &Server, directory: &Path) -> Vec<KillOnDrop> {
    let attach = |core| {
        let thread = thread_directory(server.process_id(), core).expect("a core");
        let mut strace = Command::new("strace");
        strace
            .args(["-q", "-y", "-s0", "-e", "signal=none", "-o"])
            .arg(directory.join(core));
        let strace = strace.arg("-p").arg(thread.file_name().expect("an ID")).spawn();
        let strace = KillOnDrop(strace.expect("strace runs"));
        let is_traced = |status: String| !status.contains("TracerPid:\t0\n");
        wait::until("strace attaches", || {
            fs::read_to_string(thread.join("status")).is_ok_and(is_traced)
        });
        strace
    };
    ["log", "serve-0"].map(attach).into()
}

/// Whether a traced call names a path or a descriptor of a file that the kernel does not keep in memory.
fn touches_a_file(line: &str) -> bool {
    // The working directory is only named.
    let line = line.split_once("AT_FDCWD<").map_or(line, |(_, rest)| rest);
    let mut paths = ["</", "\"/"].into_iter().flat_map(|start| line.split(start).skip(1));
    paths.any(|path| !path.starts_with("proc/") && !path.starts_with("sys/"))
}

/// Writes, reads from the disk, watches, checkpoints, scrapes and finds a corrupt page.
async fn use_member(server: &Server) {
    fill(server).await;
    let channel = server.channel().await;
    let mut watch = channel
        .watch(pb::WatchCreateRequest {
            key: "compared".into(),
            ..Default::default()
        })
        .await;
    channel.grant_lease(1, 60).await;
    let revision = channel
        .txn(&compare_value(KEY_ON_DISK + 1))
        .await
        .header
        .expect("a header")
        .revision;
    watch.watch_response().await;
    channel.compact(revision, true).await;
    for path in ["/metrics", "/livez", "/readyz", "/debug/vars", "/debug/restart"] {
        server.http_get(path).expect("a response");
    }
    flip_bit(server, KEY_ON_DISK).await;
    let read = channel
        .call::<pb::RangeResponse>(etcd::RANGE, &etcd::get(KEY_ON_DISK.to_string()))
        .await;
    assert!(read.is_err(), "the value was not read from the disk");
    wait::until_async("the alarm is raised", async || {
        !channel.alarms().await.alarms.is_empty()
    })
    .await;
}

fn cores_make_only_listed_calls(driver: &str) {
    let may_trace = Command::new("strace").args(["-o", "/dev/null", "true"]).status();
    if !may_trace.is_ok_and(|status| status.success()) || !rustix::process::geteuid().is_root() {
        return skipped("strace, and permission to attach it");
    }
    // A repair would restart the log core, and startup may wait for the disk.
    let flags = [
        driver,
        SMALL_BUDGET,
        "--cores=2",
        "--self-repair-limit=0",
        "--log-level=debug",
    ];
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 2], &flags);
    cluster.configure_initial_cluster();
    cluster.members[0].spawn().expect("a process");
    wait::until("the cores run", || {
        let metrics = cluster.members[0].http_body("/metrics");
        metrics.is_ok_and(|metrics| metrics.contains("etcd_server_has_leader 0"))
    });
    let directory = support::TestDirectory::create().expect("a directory");
    let tracers = trace(&cluster.members[0], directory.path());
    cluster.members[1].spawn().expect("a process");
    cluster.wait();
    block_on(use_member(&cluster.members[0]));
    drop(tracers);

    let listed = listed_calls();
    let mut unlisted = BTreeSet::new();
    for core in ["log", "serve-0"] {
        let calls = fs::read_to_string(directory.path().join(core)).expect("a trace");
        assert!(calls.contains("sendmsg("), "{core} was not traced: {calls}");
        // The last line may be incomplete.
        for line in calls.lines().rev().skip(1) {
            let name = line.split('(').next().unwrap_or_default();
            if !listed.contains(name) || touches_a_file(line) {
                unlisted.insert(format!("{core}: {line:.120}"));
            }
        }
    }
    let examples = Vec::from_iter(unlisted.iter().take(40));
    assert!(examples.is_empty(), "{examples:#?}");
}

#[test]
fn cores_make_only_listed_calls_with_io_uring() {
    cores_make_only_listed_calls("--io-driver=auto");
}

#[test]
fn cores_make_only_listed_calls_with_epoll() {
    cores_make_only_listed_calls("--io-driver=epoll");
}
