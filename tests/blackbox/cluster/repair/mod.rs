//! A member with corrupt files repairs itself from its peers, while the others take writes.

mod medium;
pub mod random;

use prost::Message as _;
use ringd_proto::etcdserverpb as pb;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use support::cluster::Cluster;
use support::corruption::{KEY_ON_DISK, KEYS, SMALL_BUDGET, VALUE_BYTES, alarmed, compare_value, fill, flip_bit};
use support::server::{Program, Server};
use support::{block_on, etcd, incompressible, wait};

const RINGD: Program = Program::Ringd;
const ETCD: Program = Program::Reference;
/// Gives segments their full size, so that one holds all of a test's entries. By default, the duration of the syncs
/// decides where a segment ends, and the last may hold only one small batch.
pub const ONE_SEGMENT: &str = "--max-wals=5";

/// Starts a cluster with data, of which the first member leads. `flags` are for the ringd members.
pub async fn start(programs: &[Program], flags: &[&str]) -> Cluster {
    let short_log = [
        "--snapshot-count=50",
        "--snapshot-catchup-entries=10",
        "--log-level=info",
    ];
    let mut cluster = Cluster::unstarted(programs, &short_log);
    for member in cluster.members.iter_mut().filter(|member| member.program() == RINGD) {
        member.set_arguments(&[&short_log[..], &[SMALL_BUDGET], flags].concat());
    }
    cluster.bootstrap();
    cluster.wait();
    cluster.transfer_leadership(0).await;
    fill(&cluster.members[0]).await;
    cluster
}

/// Corrupts a value, and has the member read it.
pub async fn corrupt_value(server: &Server) {
    flip_bit(server, KEY_ON_DISK).await;
    let hash = etcd::hash_at(&server.channel().await, 0).await;
    assert_eq!(hash.expect_err("no wrong hash").message, "etcdserver: corrupt cluster");
}

/// The WAL's files that end with `suffix`, oldest first.
fn wal_files(server: &Server, suffix: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(server.data_directory().join("member/wal")).expect("a WAL");
    let mut paths: Vec<PathBuf> = files.map(|file| file.expect("a file").path()).collect();
    paths.retain(|path| path.to_string_lossy().ends_with(suffix));
    paths.sort();
    paths
}

pub fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    let file = fs::File::options().write(true).open(path).expect("a file");
    file.write_all_at(bytes, offset).expect("a write");
    file.sync_all().expect("a sync");
}

pub fn corrupt_wal(server: &Server) {
    overwrite(
        wal_files(server, ".wal").last().expect("a segment"),
        100_000,
        &[0xaa; 64],
    );
}

pub fn metric(server: &Server, name: &str) -> Option<u64> {
    let metrics = server.http_body("/metrics").ok()?;
    (metrics.lines()).find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

fn readiness(server: &Server) -> String {
    server.http_body("/readyz?verbose").unwrap_or_default()
}

fn is_ready(server: &Server) -> bool {
    server
        .http_get("/readyz")
        .is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
}

/// Waits until the member has had `count` repairs and serves the same data as the others, without an alarm.
pub async fn expect_repaired(cluster: &mut Cluster, member: usize, count: u64) {
    let server = &cluster.members[member];
    let is_repaired = async || metric(server, "ringd_repairs_total") == Some(count) && is_ready(server);
    wait::until_async("the member is repaired", is_repaired).await;
    let put = etcd::put("after the repair", count.to_string());
    (server.channel().await.call::<()>(etcd::PUT, &put).await).expect("a put");
    cluster.settle().await;
    assert_eq!(alarmed(&cluster.members[member]).await, Some(vec![]));
}

#[test]
fn corrupt_leader_hands_over_and_is_repaired_while_its_watch_continues() {
    block_on(async {
        // A repair ends the watches after three election timeouts.
        let mut cluster = start(&[RINGD; 3], &[]).await;
        let channel = cluster.members[0].channel().await;
        let mut watch = channel.watch(etcd::watch("after the repair")).await;
        watch.next::<pb::WatchResponse>().await.expect("a watch");
        corrupt_value(&cluster.members[0]).await;
        expect_repaired(&mut cluster, 0, 1).await;
        assert_ne!(cluster.leader().await, 0);
        let response = watch.next::<pb::WatchResponse>().await.expect("an event");
        assert_eq!(response.expect("an event").events.len(), 1);
        let log = cluster.members[0].log();
        let is_kept = cluster.members[0].page_file().with_extension("ringd.corrupt").exists();
        assert!(is_kept || log.contains("deleted a corrupt file"), "{log}");
        assert!(!log.contains("restarting"), "{log}");
    });
}

/// With the third member down, each write needs the corrupt member's acknowledgement.
#[test]
fn rule_39_member_that_cannot_apply_an_entry_keeps_its_log_and_its_place_in_the_quorum() {
    block_on(async {
        let mut cluster = start(&[RINGD; 3], &[]).await;
        flip_bit(&cluster.members[1], KEY_ON_DISK).await;
        cluster.members[2].kill();
        let channel = cluster.members[0].channel().await;
        let compared = channel.txn(&compare_value(KEY_ON_DISK)).await;
        assert!(compared.succeeded);
        let is_repaired = async || {
            (channel.call::<()>(etcd::PUT, &etcd::put("during", "")).await).expect("a put");
            metric(&cluster.members[1], "ringd_repairs_total") == Some(1)
        };
        wait::until_async("the member is repaired", is_repaired).await;
        expect_repaired(&mut cluster, 1, 1).await;
        assert_eq!(wal_files(&cluster.members[1], ".corrupt"), [] as [PathBuf; 0]);
    });
}

#[test]
fn member_that_cannot_open_its_page_file_is_repaired_at_startup() {
    block_on(async {
        let mut cluster = start(&[RINGD; 3], &[]).await;
        cluster.members[1].stop();
        overwrite(&cluster.members[1].page_file(), 0, &[0xaa; 8192]);
        cluster.members[1].restart();
        expect_repaired(&mut cluster, 1, 1).await;
        cluster.members[1].kill();
        cluster.members[1].remove_page_file();
        cluster.members[1].restart();
        expect_repaired(&mut cluster, 1, 2).await;
    });
}

/// Only the leader and the corrupt member have the last write. Their vote would make the third member the leader.
#[test]
fn rule_41_member_with_a_corrupt_wal_elects_no_leader_that_lacks_its_entries() {
    block_on(async {
        let mut cluster = start(&[RINGD; 3], &[ONE_SEGMENT]).await;
        cluster.settle().await;
        cluster.members[1].stop();
        cluster.members[1].restart();
        cluster.members[2].kill();
        let put = etcd::put("acknowledged", "by two");
        (cluster.members[0].channel().await.call::<()>(etcd::PUT, &put).await).expect("a put");
        (0..2).for_each(|member| cluster.members[member].kill());
        corrupt_wal(&cluster.members[1]);
        (1..3).for_each(|member| cluster.members[member].spawn().expect("it starts"));
        let is_waiting = async || readiness(&cluster.members[1]).contains("recovering lost WAL entries");
        wait::until_async("the member reports its loss", is_waiting).await;
        // The record of the loss outlasts a restart, after which the WAL is valid.
        cluster.members[1].kill();
        cluster.members[1].spawn().expect("it starts");
        tokio::time::sleep(std::time::Duration::from_secs(6)).await;
        assert_eq!(
            metric(&cluster.members[2], "etcd_server_leader_changes_seen_total"),
            Some(0)
        );
        cluster.members[0].restart();
        expect_repaired(&mut cluster, 1, 1).await;
        let found: pb::RangeResponse = (cluster.members[1]
            .channel()
            .await
            .call(etcd::RANGE, &etcd::get("acknowledged"))
            .await)
            .expect("a get");
        assert_eq!(found.count, 1);
    });
}

/// The leader is down too, so only the member's own record tells that the zeroed entry was acknowledged.
#[test]
fn member_whose_wal_ends_in_zeros_is_repaired_and_deletes_the_old_wal_at_the_next_compaction() {
    block_on(async {
        let mut cluster = start(&[RINGD; 3], &[ONE_SEGMENT]).await;
        cluster.settle().await;
        cluster.members[1].stop();
        cluster.members[1].hold_checkpoints(true);
        cluster.members[1].restart();
        cluster.members[2].kill();
        let channel = cluster.members[0].channel().await;
        channel.put("acknowledged", [b'v'; 2000]).await;
        channel.put("later", "").await;
        // The member records the end of its WAL in the background.
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        (0..2).for_each(|member| cluster.members[member].kill());
        cluster.members[1].hold_checkpoints(false);
        let segment = wal_files(&cluster.members[1], ".wal").pop().expect("a segment");
        let bytes = fs::read(&segment).expect("the segment");
        let at = bytes.windows(12).position(|bytes| bytes == b"acknowledged");
        overwrite(&segment, at.expect("the key") as u64, &[0; 16_384]);
        (1..3).for_each(|member| cluster.members[member].spawn().expect("it starts"));
        let is_waiting = async || readiness(&cluster.members[1]).contains("recovering lost WAL entries");
        wait::until_async("the member reports its loss", is_waiting).await;
        cluster.members[0].restart();
        expect_repaired(&mut cluster, 1, 1).await;
        let channel = cluster.members[1].channel().await;
        let found = channel.range(&etcd::get("acknowledged")).await;
        assert_eq!(found.count, 1);
        channel.compact(found.header.expect("a header").revision, false).await;
        let is_deleted = async || wal_files(&cluster.members[1], ".corrupt").is_empty();
        wait::until_async("the old WAL is deleted", is_deleted).await;
    });
}

/// Nothing else could supply the entries, so the WAL stays as it is.
#[test]
fn member_that_has_become_the_sole_voter_keeps_its_corrupt_wal() {
    block_on(async {
        let mut cluster = start(&[RINGD; 3], &["--strict-reconfig-check=false", ONE_SEGMENT]).await;
        let channel = cluster.members[0].channel().await;
        for member in 1..3 {
            let id = cluster.id(member).await;
            (channel
                .call::<()>(etcd::MEMBER_REMOVE, &pb::MemberRemoveRequest { id })
                .await)
                .expect("a removal");
        }
        (channel.call::<()>(etcd::PUT, &etcd::put("alone", "")).await).expect("a put");
        cluster.members[0].kill();
        corrupt_wal(&cluster.members[0]);
        cluster.members[0].spawn().expect("it starts");
        assert_eq!(cluster.members[0].wait_for_exit().code(), Some(1));
        assert_eq!(wal_files(&cluster.members[0], ".corrupt"), [] as [PathBuf; 0]);
    });
}

#[test]
fn member_whose_files_are_both_corrupt_catches_up_but_bootstraps_no_cluster_before() {
    // Startup needs no segment before the last checkpoint, so corrupting only the oldest may lose nothing.
    repair_both_files(&[], |member| {
        for segment in wal_files(member, ".wal") {
            overwrite(&segment, 0, &[0xaa; 512]);
        }
    });
    // With an intact segment header, startup fails on the page file first.
    repair_both_files(&[ONE_SEGMENT], corrupt_wal);
}

fn repair_both_files(flags: &[&str], corrupt_log: fn(&Server)) {
    block_on(async {
        let mut cluster = start(&[RINGD; 3], flags).await;
        cluster.settle().await;
        cluster.members.iter_mut().for_each(Server::kill);
        let member = &mut cluster.members[1];
        overwrite(&member.page_file(), 0, &[0xaa; 8192]);
        corrupt_log(member);
        member.spawn().expect("it starts");
        wait::until_async("it reports its loss", async || {
            let checks = readiness(member);
            checks.contains("lost WAL entries").then_some(()).ok_or(checks)
        })
        .await;
        member.kill();
        member.set_overrides(&["--force-new-cluster".into()]);
        member.spawn().expect("it starts");
        assert_eq!(member.wait_for_exit().code(), Some(1));
        assert!(
            member
                .log()
                .contains("--force-new-cluster: this member has lost WAL entries")
        );
        member.set_overrides(&[]);
        cluster
            .members
            .iter_mut()
            .for_each(|member| member.spawn().expect("it starts"));
        expect_repaired(&mut cluster, 1, 1).await;
    });
}

/// Zeros in place of the last batches look like the end of the WAL. Only the leader knows better.
#[test]
fn member_whose_wal_has_lost_its_end_recovers_it_from_a_new_leader() {
    block_on(async {
        let mut cluster = start(&[RINGD; 3], &[ONE_SEGMENT]).await;
        cluster.members[1].stop();
        cluster.members[1].restart();
        cluster.settle().await;
        let segment = wal_files(&cluster.members[1], ".wal").pop().expect("a segment");
        cluster.members[1].signal("STOP");
        let before = fs::read(&segment).expect("a segment");
        cluster.members[1].signal("CONT");
        let put = etcd::put("acknowledged", "and lost");
        (cluster.members[1].channel().await.call::<()>(etcd::PUT, &put).await).expect("a put");
        cluster.members[1].kill();
        fs::write(&segment, before).expect("a segment");
        cluster.members[1].spawn().expect("it starts");
        expect_repaired(&mut cluster, 1, 1).await;
    });
}

#[test]
fn member_beside_etcd_is_repaired_by_its_snapshot_and_its_entries() {
    block_on(async {
        let mut cluster = start(&[ETCD, ETCD, RINGD], &[ONE_SEGMENT]).await;
        corrupt_value(&cluster.members[2]).await;
        expect_repaired(&mut cluster, 2, 1).await;
        assert!(cluster.members[2].log().contains("applied snapshot"));
        fill(&cluster.members[2]).await;
        cluster.members[2].kill();
        corrupt_wal(&cluster.members[2]);
        cluster.members[2].spawn().expect("it starts");
        expect_repaired(&mut cluster, 2, 2).await;
    });
}

#[test]
fn member_that_is_repaired_too_often_stays_out_of_service_and_blames_its_disk() {
    let mut cluster = block_on(async {
        let mut cluster = start(&[RINGD; 3], &["--self-repair-limit=1"]).await;
        cluster.members[1].stop();
        overwrite(&cluster.members[1].page_file(), 0, &[0xaa; 8192]);
        cluster.members[1].restart();
        expect_repaired(&mut cluster, 1, 1).await;
        let put = compare_value(KEY_ON_DISK);
        flip_bit(&cluster.members[1], KEY_ON_DISK).await;
        // The preload may have brought the value into memory.
        cluster.members[1].kill();
        cluster.members[1].spawn().expect("it starts");
        (cluster.members[0].channel().await.call::<()>(etcd::TXN, &put).await).expect("a txn");
        let is_failing = async || readiness(&cluster.members[1]).contains("disk is probably failing");
        wait::until_async("/readyz names the disk", is_failing).await;
        assert_eq!(alarmed(&cluster.members[0]).await, Some(vec![]));
        cluster
    });
    cluster.members[0].put("the others", "take writes");
    assert!(cluster.members[1].stop().success());
    overwrite(&cluster.members[1].page_file(), 0, &[0xaa; 8192]);
    let logged = cluster.members[1].log().len();
    cluster.members[1].spawn().expect("it starts");
    assert_eq!(cluster.members[1].wait_for_exit().code(), Some(1));
    assert!(cluster.members[1].log()[logged..].contains("disk is probably failing"));
}

#[test]
fn requests_that_wait_for_halted_apply_do_not_wait_for_the_repair() {
    block_on(async {
        let slow_compaction = ["--compaction-batch-limit=1", "--compaction-sleep-interval=1h"];
        let mut cluster = start(
            &[RINGD; 3],
            &[&["--self-repair-limit=1"][..], &slow_compaction].concat(),
        )
        .await;
        cluster.members[1].stop();
        overwrite(&cluster.members[1].page_file(), 0, &[0xaa; 8192]);
        cluster.members[1].restart();
        expect_repaired(&mut cluster, 1, 1).await;
        let member = &cluster.members[1];
        let (channel, txn) = (member.channel().await, compare_value(KEYS));
        // The preload has filled the resident set, so later writes leave this new value only on disk.
        channel.put(KEYS.to_string(), incompressible(KEYS, VALUE_BYTES)).await;
        fill(member).await;
        flip_bit(member, KEYS).await;
        let revision = channel.status().await.header.expect("a header").revision;
        let compaction = pb::CompactionRequest {
            revision,
            physical: true,
        };
        let compaction = channel.unary(
            etcd::COMPACT,
            compaction.encode_to_vec().into(),
            &[("grpc-timeout", "60S")],
        );
        let later_calls = async {
            let is_compacting = || metric(member, "etcd_debugging_mvcc_compact_revision") == Some(revision as u64);
            wait::until_async("the compaction has begun", async || is_compacting()).await;
            // The write comes last, because the member that it halts takes no further calls. The second repair never
            // begins. The write's deadline is below the request timeout, which gives the same error.
            futures::join!(
                channel.unary(etcd::DEFRAGMENT, Vec::new().into(), &[("grpc-timeout", "60S")]),
                channel.unary(etcd::TXN, txn.encode_to_vec().into(), &[("grpc-timeout", "6S")]),
            )
        };
        let (compaction, (defragmentation, write)) = tokio::join!(compaction, later_calls);
        for response in [compaction, defragmentation, write] {
            assert_eq!(response.status.message, "etcdserver: request timed out");
        }
        assert!(readiness(member).contains("disk is probably failing"));
    });
}

#[test]
fn members_without_a_healthy_peer_raise_the_alarm() {
    block_on(async {
        let cluster = start(&[RINGD; 2], &["--scrub-interval=0"]).await;
        for member in &cluster.members {
            flip_bit(member, KEY_ON_DISK).await;
        }
        let channels = [cluster.members[0].channel().await, cluster.members[1].channel().await];
        let _ = tokio::join!(etcd::hash_at(&channels[0], 0), etcd::hash_at(&channels[1], 0));
        let is_raised = async || alarmed(&cluster.members[0]).await.is_some_and(|ids| ids.len() == 2);
        wait::until_async("both members have an alarm", is_raised).await;
        assert!(!cluster.members[0].page_file().with_extension("ringd.corrupt").exists());
    });
}
