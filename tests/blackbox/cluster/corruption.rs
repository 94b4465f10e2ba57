//! Detection of a member whose data has diverged: by the initial corruption check, the leader's periodic check, and the
//! compaction hash check. The tests cause divergence by appending to the member's WAL an entry that differs from the
//! cluster's.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringd_disk::disk::{Disk, DiskCompletion};
use ringd_proto::etcdserverpb as pb;
use ringd_reactor::Doorbell;
use ringd_reactor::disk::{DiskOptions, ThreadPoolDisk};
use ringd_storage::wal::{self, Entry, HardState};

use support::{
    block_on,
    cluster::Cluster,
    etcd::{PUT, hash_at, put},
    grpc::{Channel, Status},
    http,
    server::Program,
    wait,
};

/// Appends a committed entry to the WAL of a stopped ringd member.
pub fn append(log: &Path, index: u64, term: u64, data: Bytes) {
    let doorbell = Doorbell::new("test").expect("a doorbell");
    let mut disk = ThreadPoolDisk::new(DiskOptions::default(), &doorbell).expect("a disk");
    let options = wal::Options::new(1, 0..wal::TOKENS);
    let recovered = wal::recover(&mut disk, log, options, index - 1, 0).expect("a log");
    let (mut writer, state) = (recovered.writer, recovered.hard_state);
    assert_eq!((writer.last_index(), state.term), (index - 1, term));
    let entry = Entry {
        kind: 0,
        term,
        index,
        data,
    };
    let state = HardState { commit: index, ..state };
    writer.append([entry], Some(&state));
    let mut completions = Vec::new();
    while !writer.is_idle() {
        writer.submit(&mut disk, Duration::ZERO);
        disk.wait(&mut completions);
        for DiskCompletion { token, result } in completions.drain(..) {
            writer.completed(token, result).expect("a write");
        }
    }
}

async fn write(
    cluster: &Cluster,
    member: usize,
    key: &str,
    value: impl AsRef<[u8]>,
) -> Result<pb::PutResponse, Status> {
    let channel = cluster.members[member].channel().await;
    channel.call(PUT, &put(key, value)).await
}

fn diverge(cluster: &mut Cluster, leader: usize) {
    diverge_with(cluster, leader, b"right", b"wrong");
}

/// Stops member 2, a ringd follower, and appends to its WAL a put of the key `other` that differs from the cluster's.
/// The member stays stopped.
pub fn diverge_with(cluster: &mut Cluster, leader: usize, right: &[u8], wrong: &[u8]) {
    diverge_at(cluster, leader, "other", right, wrong);
}

/// As [`diverge_with`], for any key.
pub fn diverge_at(cluster: &mut Cluster, leader: usize, key: &str, right: &[u8], wrong: &[u8]) {
    block_on(async {
        cluster.transfer_leadership(leader).await;
        write(cluster, leader, "key", "value").await.expect("a write");
    });
    // Once the cluster version is set, the leader proposes nothing more on its own.
    super::versions::expect(cluster, "3.7.0");
    let before = wait::until("the member has applied the leader's log", || {
        let applied = block_on(cluster.status(2))?.raft_applied_index;
        block_on(cluster.status(leader)).filter(|status| status.raft_index == applied)
    });
    cluster.members[2].stop();
    block_on(write(cluster, leader, key, right)).expect("a write");
    let after = block_on(cluster.status(leader)).expect("a status");
    let (index, term) = (after.raft_index, after.raft_term);
    assert_eq!(
        (index, term),
        (before.raft_index + 1, before.raft_term),
        "the put is the only new entry"
    );
    let request = pb::InternalRaftRequest {
        header: Some(pb::RequestHeader {
            id: 1,
            ..Default::default()
        }),
        put: Some(put(key, wrong)),
        ..Default::default()
    };
    append(
        &cluster.members[2].data_directory().join("member/wal"),
        index,
        term,
        request.encode_to_vec().into(),
    );
}

/// Waits for the CORRUPT alarm, checks that writes are rejected, and returns the IDs of the alarmed members.
fn alarmed(cluster: &Cluster, member: usize) -> Vec<u64> {
    block_on(async {
        let channel = cluster.members[member].channel().await;
        let raised = wait::until_async("an alarm", async || {
            let listed = channel.alarms().await;
            let raised = listed
                .alarms
                .iter()
                .filter(|alarm| alarm.alarm == pb::AlarmType::Corrupt as i32);
            let raised: Vec<u64> = raised.map(|alarm| alarm.member_id).collect();
            (!raised.is_empty()).then_some(raised)
        })
        .await;
        let refused = write(cluster, member, "key", "value").await.expect_err("no writes");
        assert_eq!((refused.code, &*refused.message), (15, "etcdserver: corrupt cluster"));
        raised
    })
}

fn start_cluster(programs: &[Program; 3], flags: &[&str]) -> Cluster {
    Cluster::start_with(programs, flags)
}

const RINGD: Program = Program::Ringd;

#[test]
fn diverged_member_that_may_not_be_repaired_fails_the_initial_check() {
    let mut cluster = start_cluster(
        &[RINGD, Program::Reference, RINGD],
        &["--feature-gates=InitialCorruptCheck=true"],
    );
    block_on(cluster.transfer_leadership(0));
    block_on(write(&cluster, 0, "key", "value")).expect("a write");
    block_on(cluster.settle());
    // Members with consistent data pass the initial corruption check, both ringd and etcd.
    for member in [2, 1] {
        cluster.members[member].stop();
        cluster.members[member].restart();
    }
    diverge(&mut cluster, 0);
    cluster.members[2].set_overrides(&["--self-repair-limit=0".into()]);
    cluster.members[2].spawn().expect("a process");
    let problem = cluster.members[2].wait_until_healthy().expect_err("it must not serve");
    assert!(problem.contains("exit status: 1"), "{problem}");
    let log = cluster.members[2].log();
    assert!(log.contains("found data inconsistency with peers"), "{log}");
    block_on(write(&cluster, 0, "key", "value")).expect("the other members still serve");
}

#[test]
fn initial_check_works_when_members_start_together() {
    let mut cluster = start_cluster(&[RINGD; 3], &["--feature-gates=InitialCorruptCheck=true"]);
    diverge(&mut cluster, 0);
    // The diverged member also lags behind the others.
    block_on(write(&cluster, 0, "later", "value")).expect("a write");
    block_on(cluster.settle());
    for member in [0, 1] {
        cluster.members[member].kill();
    }
    cluster.spawn_all();
    block_on(crate::repair::expect_repaired(&mut cluster, 2, 1));
    assert!(cluster.members[2].log().contains("found data inconsistency with peers"));
    for member in &cluster.members[..2] {
        assert_eq!(crate::repair::metric(member, "ringd_repairs_total"), Some(0));
    }
    block_on(write(&cluster, 0, "key", "value")).expect("the other members still serve");
}

#[test]
fn initial_check_without_peers_does_not_claim_to_have_passed() {
    let mut cluster = Cluster::start_with(&[RINGD; 3], &["--feature-gates=InitialCorruptCheck=true"]);
    cluster.members.iter_mut().for_each(|member| member.kill());
    let member = &mut cluster.members[0];
    member.set_overrides(&["--log-level=info".to_string()]);
    member.spawn().expect("a process");
    wait::until("the check is over", || member.http_get("/version").is_ok());
    let log = member.log();
    assert!(
        log.contains("check skipped") && !log.contains("checking passed"),
        "{log}"
    );
}

/// The leader, ringd or etcd, raises the alarm for the diverged member only.
fn assert_leader_detects_divergence(leader: usize, flags: &[&str], act: impl Fn(&Cluster)) {
    let mut cluster = start_cluster(&[RINGD, Program::Reference, RINGD], flags);
    let id = block_on(cluster.id(2));
    diverge(&mut cluster, leader);
    act(&cluster);
    cluster.members[2].spawn().expect("a member starts");
    assert_eq!(alarmed(&cluster, leader), [id]);
    for (member, is_ringd) in cluster.members.iter().zip([true, false]) {
        let labels = [format!(r#"server_id="{id:x}""#), r#"alarm_type="CORRUPT""#.to_string()];
        let is_alarm_series = |line: &&str| {
            line.starts_with("etcd_debugging_server_alarms{") && labels.iter().all(|label| line.contains(label))
        };
        // A follower applies the alarm after the leader.
        let series = wait::until("the member exports the alarm", || {
            member.metrics().lines().find(is_alarm_series).map(str::to_string)
        });
        // etcd counts an alarm each time it is raised, and a slow leader may raise it again.
        assert!(
            series.ends_with(" 1") || !is_ringd && !series.ends_with(" 0"),
            "{series}"
        );
    }
}

#[test]
fn periodic_check_detects_divergence() {
    for leader in [0, 1] {
        assert_leader_detects_divergence(leader, &["--corrupt-check-time=1s"], |_| {});
    }
}

#[test]
fn compact_hash_check_detects_divergence() {
    let flags = ["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=1s"];
    for leader in [0, 1] {
        assert_leader_detects_divergence(leader, &flags, |cluster| {
            block_on(async {
                // etcd must have its hash before the diverged member does, or no hash has a majority.
                let channel = cluster.members[1].channel().await;
                channel.compact(3, true).await;
            });
        });
    }
}

/// The peer endpoint `/members/hashkv` responds as etcd's does.
#[test]
fn peer_hashkv_endpoint_matches_etcd() {
    let mut cluster = start_cluster(
        &[RINGD, Program::Reference, RINGD],
        &["--feature-gates=CompactHashCheck=true"],
    );
    let addresses: Vec<String> = cluster.members.iter().map(|member| member.peer_address()).collect();
    let request_hash = |member: usize, method: &str, fields: &str, body: &str| {
        let address = &addresses[member];
        let length = body.len();
        let request = format!(
            "{method} /members/hashkv HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{fields}Content-Length: \
             {length}\r\n\r\n{body}"
        );
        http::send_raw(address, method, request.as_bytes()).comparable()
    };
    let same = |fields: &str, body: &str, status: u16| {
        let ours = request_hash(0, "GET", fields, body);
        assert_eq!(ours, request_hash(1, "GET", fields, body), "{fields}{body}");
        assert_eq!(ours.status, status, "{ours:?}");
        ours
    };
    block_on(async {
        cluster.transfer_leadership(0).await;
        for key in ["a", "b", "a", "c"] {
            write(&cluster, 0, key, "value").await.expect("a write");
        }
        cluster.settle().await;
    });
    let newest = same("", "{}", 200);
    assert_eq!(same("", r#"{"revision":0}"#, 200), newest);
    assert_eq!(same("", r#"{"revision":5}"#, 200).body, newest.body);
    assert_ne!(same("", r#"{"revision":3}"#, 200).body, newest.body);
    let cluster_id = newest.field("x-etcd-cluster-id").expect("a cluster").to_string();
    same(&format!("X-Etcd-Cluster-ID: {cluster_id}\r\n"), "{}", 200);
    same("X-Etcd-Cluster-ID: 1\r\n", "{}", 412);
    same("", r#"{"revision":6}"#, 400);
    same("", "", 400);
    same("", r#"{"revision":"3"}"#, 400);
    assert_eq!(request_hash(0, "POST", "", "{}"), request_hash(1, "POST", "", "{}"));
    cluster.members[0].with_channel(async |channel| {
        for revision in [3, 4] {
            channel.compact(revision, true).await;
            wait::until_async("all members compact", async || hash_compacted(&cluster, revision).await).await;
        }
    });
    same("", r#"{"revision":1}"#, 400);
    same("", r#"{"revision":2}"#, 400);
    // The hash that each compaction computed is retained.
    let kept = same("", r#"{"revision":3}"#, 200);
    assert!(kept.body.contains(r#""compact_revision":-1"#), "{kept:?}");
    let kept = same("", r#"{"revision":4}"#, 200);
    assert!(kept.body.contains(r#""compact_revision":3"#), "{kept:?}");
    same("", "{}", 200);
}

/// Returns `Some` once the first two members report the hash of the compaction at `revision`.
async fn hash_compacted(cluster: &Cluster, revision: i64) -> Option<()> {
    for member in &cluster.members[..2] {
        // Check this first: before the compaction is applied, a freshly computed hash looks like the stored one.
        let channel = Channel::connect(&member.address()).await.ok()?;
        let now = hash_at(&channel, 0).await.ok()?;
        (now.compact_revision == revision).then_some(())?;
        let address = member.peer_address();
        let body = format!(r#"{{"revision":{revision}}}"#);
        let length = body.len();
        let request = format!(
            "GET /members/hashkv HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: \
             {length}\r\n\r\n{body}"
        );
        let answer = http::send_raw(&address, "GET", request.as_bytes());
        let is_kept = !answer.body.contains(&format!(r#""compact_revision":{revision},"#));
        (answer.status == 200 && is_kept).then_some(())?;
    }
    Some(())
}
