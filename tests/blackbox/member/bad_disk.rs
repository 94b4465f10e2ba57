//! ringd above its quota, and on disks that fill up, fail reads, return corrupt data, fail WAL writes, or lack
//! O_DIRECT.

use rustix::process::{Pid, Resource, Rlimit, prlimit};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use ringd_proto::etcdserverpb as pb;
use support::grpc::{Channel, Status};
use support::mount::MountedFileSystem;
use support::server::{Program, Server};
use support::{block_on, confined, etcd, incompressible, wait};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const TIMED_OUT: &str = "etcdserver: request timed out";
const CORRUPT: &str = "etcdserver: corrupt cluster";
const SMALL_BYTES: u64 = 400 << 20;
const VALUE_BYTES: usize = 256 << 10;
/// If writes are rejected for this long, they will be until space is freed.
const FULL_FOR: Duration = Duration::from_secs(4);
const CODE_RESOURCE_EXHAUSTED: i32 = 8;
const CODE_INTERNAL: i32 = 13;
const CODE_DATA_LOSS: i32 = 15;

async fn get(channel: &Channel, key: &str) -> Result<Option<Vec<u8>>, Status> {
    let response: pb::RangeResponse = channel.call(etcd::RANGE, &etcd::get(key)).await?;
    Ok(response.kvs.first().map(|pair| pair.value.to_vec()))
}

async fn alarms(channel: &Channel) -> Vec<i32> {
    let response = channel.alarms().await;
    response.alarms.iter().map(|alarm| alarm.alarm).collect()
}

/// Puts new keys until they are rejected persistently. Returns the total number accepted.
async fn fill(channel: &Channel, mut accepted: usize) -> usize {
    let mut refused_since: Option<Instant> = None;
    loop {
        match channel
            .try_put(format!("fill/{accepted:05}"), incompressible(accepted, VALUE_BYTES))
            .await
        {
            Ok(_) => {
                accepted += 1;
                refused_since = None;
                assert!(
                    accepted as u64 * (VALUE_BYTES as u64) < SMALL_BYTES,
                    "more was accepted than the disk holds"
                );
            }
            // A put can time out on a loaded machine.
            Err(status) if status.message == TIMED_OUT => {}
            Err(status) => {
                assert_eq!(
                    (status.code, status.message.as_str()),
                    (CODE_RESOURCE_EXHAUSTED, NO_SPACE)
                );
                if refused_since.get_or_insert_with(Instant::now).elapsed() > FULL_FOR {
                    return accepted;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Returns the revision of the first accepted write.
async fn wait_for_space(channel: &Channel, value: &[u8]) -> i64 {
    wait::until_async("writes are accepted again", async || {
        let is_expected = |status: &Status| [NO_SPACE, TIMED_OUT].contains(&status.message.as_str());
        channel
            .try_put("room", value)
            .await
            .inspect_err(|status| assert!(is_expected(status), "{status:?}"))
    })
    .await
}

/// Asserts that reads and lease renewals work while writes are rejected.
async fn assert_reads_and_renewals_work(channel: &Channel, accepted: usize) {
    let last = get(channel, &format!("fill/{:05}", accepted - 1))
        .await
        .expect("reads still work");
    assert_eq!(last, Some(incompressible(accepted - 1, VALUE_BYTES)));
    let mut renewals = channel.stream(etcd::LEASE_KEEP_ALIVE, &[]).await.expect("a stream");
    renewals.send(&pb::LeaseKeepAliveRequest { id: 7 }).expect("a renewal");
    let renewed: Option<pb::LeaseKeepAliveResponse> = renewals.next().await.expect("renewals still work");
    assert_eq!(renewed.expect("a response").ttl, 1000);
}

#[test]
fn full_disk_rejects_writes_until_space_is_freed() {
    let Some(mount) = MountedFileSystem::tmpfs(SMALL_BYTES) else {
        return;
    };
    block_on(async {
        let mut server = Server::start_in(&mount.path(), Program::Ringd, &[]);
        let channel = server.channel().await;
        channel.grant_lease(7, 1000).await;
        // The member may notice the full disk before the next put, so there must already be a key to read.
        channel.put("fill/00000", incompressible(0_usize, VALUE_BYTES)).await;
        // Another file fills the disk, and is then removed.
        let ballast = mount.path().join("ballast");
        let file = File::create(&ballast).expect("a file");
        let full = (0..SMALL_BYTES / VALUE_BYTES as u64)
            .map(|at| file.write_all_at(&[1; VALUE_BYTES], at * VALUE_BYTES as u64))
            .find_map(Result::err);
        assert_eq!(full.and_then(|error| error.raw_os_error()), Some(libc::ENOSPC));
        let accepted = fill(&channel, 1).await;
        assert_reads_and_renewals_work(&channel, accepted).await;
        drop(file);
        std::fs::remove_file(&ballast).expect("remove the ballast");
        wait_for_space(&channel, b"?").await;
        // The server's own data fills the disk, and a compaction frees it.
        let accepted = fill(&channel, accepted).await;
        assert_reads_and_renewals_work(&channel, accepted).await;
        let all = etcd::delete_prefix("fill/");
        let deleted: pb::DeleteRangeResponse = channel
            .call(etcd::DELETE_RANGE, &all)
            .await
            .expect("deletes still work");
        channel.compact(deleted.header.expect("a header").revision, true).await;
        wait_for_space(&channel, b"?").await;
        let revision = channel
            .try_put("last", b"write")
            .await
            .expect("writes are accepted again");
        server.kill_and_restart();
        let channel = server.channel().await;
        assert_eq!(get(&channel, "last").await, Ok(Some(b"write".to_vec())));
        // Checkpoints may not have deleted the compacted records yet. Then the disk is still full, and the member
        // starts by refusing writes until they have.
        assert_eq!(wait_for_space(&channel, b"").await, revision + 1);
    });
}

/// Recovery from a full quota works as in etcd, except that no defragmentation is needed.
#[test]
fn compaction_and_one_disarm_recover_from_a_full_quota() {
    block_on(async {
        let server = Server::start(Program::Ringd, &["--quota-backend-bytes=33554432"]);
        let channel = server.channel().await;
        let accepted = fill(&channel, 0).await;
        assert!(accepted * VALUE_BYTES > 24 << 20, "refused after {accepted}");
        assert_eq!(alarms(&channel).await, [pb::AlarmType::Nospace as i32]);
        let all = etcd::delete_prefix("fill/");
        let deleted: pb::DeleteRangeResponse = channel
            .call(etcd::DELETE_RANGE, &all)
            .await
            .expect("deletes still work");
        let compaction = etcd::compaction(deleted.header.expect("a header").revision, true);
        let compacted: pb::CompactionResponse = channel.call(etcd::COMPACT, &compaction).await.expect("a compaction");
        let disarm = etcd::disarm(compacted.header.expect("a header").member_id, pb::AlarmType::Nospace);
        channel.alarm(&disarm).await;
        wait_for_space(&channel, &incompressible(0, VALUE_BYTES)).await;
        assert!(alarms(&channel).await.is_empty(), "the alarm was raised again");
    });
}

/// A restarted server whose older keys are on disk only: with the smallest memory budget, startup preloads just the
/// newest quarter.
async fn start_with_keys_on_disk(parent: &Path, arguments: &[&str]) -> (Server, Channel) {
    let mut server = Server::start_in(
        parent,
        Program::Ringd,
        &[&["--memory-budget=64MiB"], arguments].concat(),
    );
    let channel = server.channel().await;
    for key in 0..1600 {
        channel.put(format!("{key}"), incompressible(key, 20_000)).await;
    }
    server.restart_cleanly();
    let channel = server.channel().await;
    (server, channel)
}

#[test]
fn unreadable_page_fails_only_its_request() {
    let Some(mount) = MountedFileSystem::ext4(256 << 20) else {
        return;
    };
    let log = support::TestDirectory::create().expect("a directory for the WAL");
    block_on(async {
        let flag = format!("--wal-dir={}", log.path().join("wal").display());
        let (mut server, channel) = start_with_keys_on_disk(&mount.path(), &[&flag]).await;
        // A later write would lengthen the device again, and the lost pages would read as zeros.
        server.await_idle();
        mount.truncate_device(1 << 20);
        for _ in 0..2 {
            let status = get(&channel, "77").await.expect_err("the device is truncated");
            assert_eq!(status.code, CODE_INTERNAL, "{status:?}");
            let names = ["snap/db", "at byte offset ", "(os error 5)"];
            assert!(names.iter().all(|part| status.message.contains(part)), "{status:?}");
        }
        assert!(server.log().contains("failed to read a database page: read "));
        assert!(
            alarms(&channel).await.is_empty(),
            "a read error does not imply corruption"
        );
        channel.try_put("new", b"value").await.expect("writes still work");
        assert_eq!(get(&channel, "new").await, Ok(Some(b"value".to_vec())));
        assert!(server.is_running());
        server.kill();
    });
}

#[test]
fn corrupt_page_raises_the_corrupt_alarm_and_is_logged() {
    let directory = support::TestDirectory::create().expect("a directory");
    block_on(async {
        let (mut server, channel) = start_with_keys_on_disk(directory.path(), &[]).await;
        server.await_idle();
        let path = server.page_file();
        let file = File::options().write(true).open(&path).expect("the page file");
        let length = file.metadata().expect("its length").len();
        // Overwrite all pages but the two meta pages.
        file.write_all_at(&vec![0xa5; (length - 16384) as usize], 16384)
            .expect("damage");
        file.sync_all().expect("a sync");
        let status = get(&channel, "77").await.expect_err("the page is corrupt");
        assert_eq!((status.code, status.message.as_str()), (CODE_DATA_LOSS, CORRUPT));
        let is_raised = async || alarms(&channel).await == [pb::AlarmType::Corrupt as i32];
        wait::until_async("the alarm is raised", is_raised).await;
        let log = server.log();
        let line = log
            .lines()
            .find(|line| line.contains("raising the CORRUPT alarm"))
            .expect("it is logged");
        for part in ["snap/db", "page ", "at byte offset "] {
            assert!(line.contains(part), "{part} in {line}");
        }
        assert!(server.is_running());
        server.kill();
    });
}

#[test]
fn failed_wal_write_is_fatal_and_logs_the_file() {
    /// The server's RLIMIT_FSIZE. The page file and the log output stay below it.
    const FILE_BYTES: u64 = 2 << 20;
    for driver in confined::io_driver_flags() {
        let mut server = Server::start(Program::Ringd, &[driver, "--max-wals=5"]);
        let accepted = block_on(async {
            let channel = server.channel().await;
            limit_file_size(server.process_id(), FILE_BYTES);
            let mut accepted = 0;
            let refusal = loop {
                match channel
                    .try_put(format!("{accepted}"), vec![accepted as u8; VALUE_BYTES])
                    .await
                {
                    Ok(_) => accepted += 1,
                    Err(status) => break status,
                }
                assert!(
                    accepted as u64 * (VALUE_BYTES as u64) < FILE_BYTES,
                    "the file size limit had no effect"
                );
            };
            // The process may exit before it responds, or before it receives the request.
            let stopped = refusal.message == "etcdserver: server stopped" || refusal.code == Status::TRANSPORT;
            assert!(stopped, "{driver}: {refusal:?}");
            accepted
        });
        assert_eq!(server.wait_for_exit().code(), Some(1), "{driver}");
        let log = server.log();
        // A checkpoint may meet the limit first, which is not fatal.
        let line = (log.lines()).find(|line| line.contains("(os error 27)") && line.contains("\"fatal\""));
        let line = line.unwrap_or_else(|| panic!("{driver}: the errno is not logged: {log}"));
        let wal = server.data_directory().join("member/wal");
        let names = |file: std::fs::DirEntry| line.contains(&file.path().display().to_string());
        let mut files = std::fs::read_dir(wal).expect("the WAL directory");
        assert!(
            files.any(|file| names(file.expect("a file"))),
            "{driver}: no file is named: {line}"
        );
        server.restart();
        server.with_channel(async |channel| {
            for key in 0..accepted {
                let value = get(&channel, &format!("{key}")).await.expect("a read");
                assert_eq!(
                    value,
                    Some(vec![key as u8; VALUE_BYTES]),
                    "{driver}: {key} was acknowledged"
                );
            }
        });
    }
}

#[test]
fn a_file_system_without_direct_io_is_used_with_one_warning() {
    let Some(mount) = MountedFileSystem::ramfs() else {
        return;
    };
    block_on(async {
        let mut server = Server::start_in(&mount.path(), Program::Ringd, &[]);
        let channel = server.channel().await;
        channel.put("key", b"value").await;
        let warnings = server
            .log()
            .matches("the file system does not support O_DIRECT")
            .count();
        assert_eq!(warnings, 1, "{}", server.log());
        server.kill_and_restart();
        let channel = server.channel().await;
        assert_eq!(get(&channel, "key").await, Ok(Some(b"value".to_vec())));
        server.kill();
    });
}

/// Sets RLIMIT_FSIZE of a running process: writes beyond that size fail with EFBIG.
fn limit_file_size(process: u32, bytes: u64) {
    let limit = Rlimit {
        current: Some(bytes),
        maximum: Some(bytes),
    };
    let process = Pid::from_raw(process.cast_signed()).expect("a process ID");
    prlimit(Some(process), Resource::Fsize, limit).expect("a new limit");
}
