//! At a thread limit the kernel cannot create io_uring workers, and cancels operations that need one. Writes are still
//! synced before they are acknowledged, and the member keeps running.

use ringd_proto::etcdserverpb as pb;
use ringd_reactor::roles::CpuSet;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use support::exited::KillOnDrop;
use support::pass_through::PassThroughFuseMount;
use support::server::{Program, Server};
use support::{etcd, incompressible, skipped, users, wait};

const PUTS: usize = 20;
/// Root is exempt from RLIMIT_NPROC, so the server runs as this user.
const USER: &str = "--reuid=65534";
/// Time limit for idle io_uring kernel workers to exit. They do after 5 s; kernels before 6.3 keep the last one.
const WORKERS_GONE: Duration = Duration::from_secs(25);

/// A command that runs as the other user, but can still access the test's files.
fn as_user() -> Command {
    let mut command = Command::new("setpriv");
    command.args([USER, "--inh-caps=+dac_override", "--ambient-caps=+dac_override"]);
    command.args(["--pdeathsig=KILL", "--"]);
    command
}

/// The thread IDs of the process's io_uring kernel workers.
fn workers(process: u32) -> Vec<OsString> {
    let threads = fs::read_dir(format!("/proc/{process}/task")).expect("the process runs");
    let is_worker =
        |thread: &fs::DirEntry| fs::read(thread.path().join("comm")).is_ok_and(|name| name.starts_with(b"iou-wrk"));
    let workers = threads.flatten().filter(is_worker);
    workers.map(|thread| thread.file_name()).collect()
}

/// Waits for the idle io_uring workers to exit, if this kernel lets them. A thread's last worker exits only if it wakes
/// on a CPU outside its ring's affinity mask, so this moves them away from the server's only CPU, the first.
fn evict_workers(process: u32) {
    let cpus = CpuSet::of_this_thread().expect("a mask").cpus();
    let last = cpus.last().expect("a CPU").to_string();
    let mut moved = BTreeSet::new();
    let evicted = wait::try_within(WORKERS_GONE, || {
        let workers = workers(process);
        for worker in workers.iter().filter(|worker| moved.insert(worker.to_os_string())) {
            // Ignore errors: the io_uring kernel worker may have exited meanwhile.
            let _ = as_user().args(["taskset", "-pc", &last]).arg(worker).output();
        }
        workers.is_empty()
    });
    println!("eviction of the io_uring workers: {evicted:?}");
}

/// Starts `server`, evicts its kernel workers, and forbids new threads.
fn start_limited(server: &Server, log: &Path) -> Option<KillOnDrop> {
    if !as_user().arg("true").status().is_ok_and(|status| status.success()) {
        skipped("permission to run a server as another user");
        return None;
    }
    let (plain, mut command) = (server.command(Program::Ringd), as_user());
    command.arg(plain.get_program()).args(plain.get_args());
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(fs::File::create(log).expect("a log file"));
    let limited = KillOnDrop(command.spawn().expect("a process"));
    let log = || fs::read_to_string(log).expect("the log");
    let is_healthy = || server.http_get("/health").is_ok_and(|body| body.contains("\"true\""));
    wait::until("the server is healthy", || is_healthy().then_some(()).ok_or_else(log));
    let process = limited.0.id();
    if log().contains("instead of io_uring") {
        skipped("io_uring");
        return None;
    }
    evict_workers(process);
    let mut prlimit = as_user();
    prlimit.args(["prlimit", "--nproc=1", &format!("--pid={process}")]);
    assert!(prlimit.status().expect("prlimit runs").success());
    Some(limited)
}

fn puts_succeed(parent: &Path, after_each: impl Fn(&str)) {
    let cpus = format!("--cpus={}", CpuSet::of_this_thread().expect("a mask").cpus()[0]);
    let flags = [&cpus, "--io-driver=auto", "--memory-budget=64MiB"];
    let value = incompressible(0, 500_000);
    let mut server = Server::start_in(parent, Program::Ringd, &flags);
    server.put("stored", &value);
    assert!(server.stop().success());
    let log = server.data_directory().with_file_name("limited.log");
    let Some(limited) = start_limited(&server, &log) else {
        return;
    };
    server.with_channel(async |channel| {
        for key in 0..PUTS {
            let key = format!("key/{key:02}");
            channel.put(&key, b"value").await;
            after_each(&key);
        }
        // The value is too large to stay in memory, and reading it from disk may need an io_uring worker too.
        let stored = channel.range(&etcd::get("stored")).await;
        assert!(stored.kvs[0].value == value);
        // Hashing a password needs a helper thread that has not been started yet.
        let user = users::user("ann", "ann");
        let added = channel.call::<pb::AuthUserAddResponse>(etcd::USER_ADD, &user).await;
        added.expect("a user");
    });
    // A worker remains if the kernel keeps the last one, or if a checkpoint created one just before the limit was set.
    wait::until("the log reports the cancellation once", || {
        let log = fs::read_to_string(&log).expect("the log");
        let noticed = log.matches("the kernel cancelled a disk operation").count();
        (noticed == 1 || !workers(limited.0.id()).is_empty())
            .then_some(())
            .ok_or(log)
    });
}

#[test]
fn cancelled_direct_write_is_noticed() {
    puts_succeed(&std::env::temp_dir(), |_| {});
}

/// FUSE may ignore RWF_DSYNC, so a sync is linked to each WAL write.
#[test]
fn writes_are_synced_when_the_kernel_cancels_them() {
    let Some(files) = PassThroughFuseMount::mount_for_all_users() else {
        return;
    };
    files.record_wal_writes();
    puts_succeed(files.path(), |key| {
        assert!(files.wal_has_synced(key), "{key} was acknowledged before its sync");
    });
}
