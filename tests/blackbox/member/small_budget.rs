//! Checkpoints, startup and recovery from a full disk with small memory budgets, and how a stall is reported.

use ringd_proto::etcdserverpb as pb;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};
use support::grpc::{Channel, Status};
use support::mount::MountedFileSystem;
use support::pass_through::PassThroughFuseMount;
use support::server::{Program, Server};
use support::{block_on, etcd, incompressible, wait};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const TXN_OPERATIONS: usize = 128;

/// Puts an incompressible value of `length` bytes, and returns the revision.
async fn put(channel: &Channel, key: &str, length: usize) -> Result<i64, Status> {
    channel.try_put(key, incompressible(key, length)).await
}

async fn put_all(channel: &Channel, keys: &[String], length: usize) -> Result<(), Status> {
    for keys in keys.chunks(TXN_OPERATIONS) {
        let put = |key| {
            etcd::operation(pb::request_op::Request::RequestPut(etcd::put(
                key,
                incompressible(key, length),
            )))
        };
        let txn = etcd::txn_of(keys.iter().map(put).collect());
        let _: pb::TxnResponse = channel.call(etcd::TXN, &txn).await?;
    }
    Ok(())
}

/// Compacts at the current revision, as `etcdctl compaction` does.
async fn compact(channel: &Channel) {
    let range = channel.range(&etcd::get("any")).await;
    channel.compact(range.header.expect("a header").revision, false).await;
}

async fn count(channel: &Channel, prefix: &str) -> i64 {
    let range = channel.range(&etcd::count_prefix(prefix)).await;
    range.count
}

#[test]
fn a_checkpoint_repacks_more_extents_than_its_cache_holds() {
    let mut server = Server::subject_of_fixed_size("128MiB", &[]);
    server.with_channel(async |channel| {
        for key in (0..400).chain((0..400).step_by(2)) {
            put(&channel, &format!("key/{key:03}"), 14_000).await.expect("a put");
        }
        channel.defragment().await;
        compact(&channel).await;
        for key in 0..100 {
            put(&channel, &format!("more/{key}"), 300_000).await.expect("a put");
        }
    });
    server.restart_cleanly();
    server.with_channel(async |channel| {
        let range = channel.range(&etcd::get("key/001")).await;
        assert_eq!(range.kvs[0].value, incompressible("key/001", 14_000));
        assert_eq!(count(&channel, "key/").await + count(&channel, "more/").await, 500);
    });
}

#[test]
fn startup_takes_no_more_memory_than_serving_did() {
    let mut server = Server::subject_of_fixed_size("64MiB", &[]);
    server.with_channel(async |channel| {
        for _ in 0..700 {
            put(&channel, "key", 300_000).await.expect("a put");
        }
        compact(&channel).await;
    });
    let serving = server.usage().peak_resident_bytes;
    server.restart_cleanly();
    let startup = server.usage().peak_resident_bytes;
    assert!(startup <= serving, "startup took {startup} bytes, serving {serving}");
}

/// The deleted keys alternate with surviving keys in the history, and their tombstones exceed the memory budgeted for
/// uncheckpointed changes.
#[test]
fn mass_deletion_and_compaction_recover_a_restarted_member_from_a_full_disk() {
    const DISK_BYTES: u64 = 512 << 20;
    const KEYS: usize = 42_000;
    let Some(mount) = MountedFileSystem::tmpfs(DISK_BYTES) else {
        return;
    };
    let mut server = Server::start_in(&mount.path(), Program::Ringd, &["--memory-budget=160MiB"]);
    let padding = "k".repeat(500);
    let prefix = |number: usize| if number.is_multiple_of(10) { "kept" } else { "gone" };
    let keys = (0..KEYS).map(|number| format!("{}/{number:06}/{padding}", prefix(number)));
    server.with_channel(async |channel| {
        put_all(&channel, &keys.collect::<Vec<_>>(), 700).await.expect("puts");
        channel.defragment().await;
        let ballast = File::create(mount.path().join("ballast")).expect("a file");
        let full = (0..DISK_BYTES >> 16).find_map(|at| ballast.write_all_at(&[1; 1 << 16], at << 16).err());
        assert_eq!(full.and_then(|error| error.raw_os_error()), Some(libc::ENOSPC));
        channel.delete(&etcd::delete_prefix("gone/")).await;
        compact(&channel).await;
    });
    server.kill_and_restart();
    server.with_channel(async |channel| {
        assert_eq!(count(&channel, "kept/").await, KEYS as i64 / 10);
        assert_eq!(count(&channel, "gone/").await, 0);
        // Exceed the limit on uncheckpointed changes, which forces a checkpoint that needs the freed space.
        for written in 0..20 {
            wait::until_async("a put is accepted", async || {
                let response = put(&channel, &format!("new/{written}"), 1 << 20).await;
                response.inspect_err(|status| assert_eq!(status.message, NO_SPACE))
            })
            .await;
        }
    });
}

/// The bytes that the log core's `share` holds.
fn used(server: &Server, share: &str) -> u64 {
    let series = format!("ringd_memory_used_bytes{{core=\"log\",share=\"{share}\"}} ");
    let metrics = server.metrics();
    let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
    value.expect("the series").parse::<f64>().expect("a number") as u64
}

/// The default budget of a 512 MiB container, in which etcd holds these keys.
#[test]
fn the_index_takes_the_memory_of_the_caches() {
    const KEYS: i64 = 600_000;
    let mut server = Server::subject_of_fixed_size("256MiB", &["--unsafe-no-fsync"]);
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key/{number:028}")).collect();
    block_on(async { put_all(&server.channel().await, &keys, 1).await.expect("puts") });
    assert!(server.usage().peak_resident_bytes < 256 << 20, "{}", server.metrics());
    server.restart_cleanly();
    server.with_channel(async |channel| {
        put(&channel, "key/more", 1).await.expect("a put");
        assert_eq!(count(&channel, "key/").await, KEYS + 1);
    });
}

#[test]
fn history_takes_memory_only_once_it_is_read() {
    const VERSIONS: i64 = 300;
    const VALUE_BYTES: usize = 200_000;
    let server = Server::start(Program::Ringd, &["--memory-budget=2GiB", "--unsafe-no-fsync"]);
    server.with_channel(async |channel| {
        for version in 0..VERSIONS {
            channel.put("key", incompressible(version, VALUE_BYTES)).await;
        }
        wait::until_async("the caches have shrunk", async || {
            let bytes = used(&server, "window") + used(&server, "resident-pages");
            (bytes < 16 << 20).then_some(()).ok_or(bytes)
        })
        .await;
        for version in 0..VERSIONS {
            let range = channel.range(&etcd::get_at("key", version + 2)).await;
            assert!(range.kvs[0].value == incompressible(version, VALUE_BYTES));
        }
    });
    assert!(used(&server, "resident-pages") > 40 << 20, "{}", server.metrics());
}

#[test]
fn an_index_beyond_its_share_is_named_at_startup_and_in_the_status() {
    const CAUSE: &str = "but its share of --memory-budget is 46137344";
    let mut server = Server::subject_of_fixed_size("256MiB", &[]);
    let keys: Vec<String> = (0..66_000).map(|number| format!("{number:0>800}")).collect();
    block_on(async { put_all(&server.channel().await, &keys, 1).await.expect("puts") });
    let restart_with = |server: &mut Server, budget: &str| {
        assert!(server.stop().success());
        server.set_arguments(&[budget]);
        server.spawn().expect("a process");
        wait::until("it is live", || {
            server.http_body("/livez").is_ok_and(|body| body == "ok\n")
        });
    };
    restart_with(&mut server, "--memory-budget=64MiB");
    let log = server.log();
    assert!(log.contains(CAUSE), "{log}");
    let advised = log
        .split("restart with ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next());
    server.with_channel(async |channel| {
        let status = channel.status().await;
        assert!(status.errors.iter().any(|error| error.contains(CAUSE)), "{status:?}");
        assert_eq!(put(&channel, "key", 1).await.expect_err("a refusal").message, NO_SPACE);
    });
    wait::until("NOSPACE is raised", || {
        server.http_body("/health").is_ok_and(|body| body.contains("NOSPACE"))
    });
    restart_with(&mut server, advised.expect("a budget"));
    let log = server.log();
    let stored = log
        .lines()
        .find(|line| line.contains("before this startup is still active"));
    assert!(stored.is_some_and(|line| line.contains("NOSPACE")), "{log}");
    server.with_channel(async |channel| {
        let raised = channel.alarms().await;
        let disarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Deactivate as i32,
            member_id: raised.alarms[0].member_id,
            alarm: raised.alarms[0].alarm,
        };
        channel.alarm(&disarm).await;
        put(&channel, "key", 1).await.expect("the advised budget is enough");
    });
}

#[test]
fn writes_that_wait_for_a_minute_fail_readyz_until_they_complete() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let wal = format!("--wal-dir={}", files.path().join("wal").display());
    let server = Server::start(Program::Ringd, &[&wal, "--io-driver=epoll"]);
    let get = |path| server.http_body(path).expect("a response");
    let healthy = get("/readyz?verbose");
    assert!(!healthy.contains("apply_progress") && get("/metrics").contains("\nringd_apply_stalled 0\n"));
    files.delay_syncs(Duration::from_secs(70));
    let began = Instant::now();
    block_on(async { put(&server.channel().await, "key", 1).await.expect_err("a timeout") });
    files.delay_syncs(Duration::ZERO);
    wait::until("/readyz fails", || get("/readyz") != "ok\n");
    assert!(began.elapsed() >= Duration::from_secs(60));
    let ready = server.http_get("/readyz").expect("a response");
    assert!(ready.starts_with("HTTP/1.1 503"), "{ready}");
    assert!(
        ready.contains("[-]apply_progress failed: writes wait for a WAL write in"),
        "{ready}"
    );
    assert!(get("/metrics").contains("\nringd_apply_stalled 1\n"));
    assert_eq!(get("/livez") + &get("/readyz?exclude=apply_progress"), "ok\nok\n");
    assert!(server.log().contains("apply is stalled"), "{}", server.log());
    wait::until("/readyz recovers", || get("/readyz?verbose") == healthy);
    assert!(get("/metrics").contains("\nringd_apply_stalled 0\n"));
}
