//! The revision of a restored cluster, and the marker record of a bump, which etcd hashes for ever after.

use ringd_proto::etcdserverpb as pb;
use ringd_storage::bbolt::{self, FileSizingPass, ValueOrBucket, Writer};
use std::fs;
use std::path::Path;
use support::bump::{BUMP, restore, restore_with_only, save};
use support::cluster::{Cluster, STEADY};
use support::conversion::export;
use support::server::{Program, Server};
use support::{block_on, etcd, incompressible, wait};
use tempfile::NamedTempFile;

const RINGD: Program = Program::Ringd;
const ETCD: Program = Program::Reference;
const CHECKS: [&str; 6] = [
    STEADY,
    "--log-level=info",
    "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true",
    "--corrupt-check-time=300ms",
    "--compact-hash-check-time=300ms",
    "--strict-reconfig-check=false",
];

fn backup() -> NamedTempFile {
    let (server, file) = (Server::start(ETCD, &[]), NamedTempFile::new().expect("a file"));
    for key in ["a", "b", "a"] {
        server.put(key, "before the restore");
    }
    save(&server, file.path());
    file
}

fn member_list(cluster: &Cluster) -> String {
    let url = |member: &Server| format!("{}={}", member.name(), member.peer_url());
    cluster.members.iter().map(url).collect::<Vec<_>>().join(",")
}

fn restored(programs: &[Program], file: &Path, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::unstarted(programs, &CHECKS);
    cluster.configure_initial_cluster();
    let all = member_list(&cluster);
    for member in &cluster.members {
        restore(member, file, Some(&all), flags);
    }
    cluster.bootstrap();
    cluster.wait();
    cluster
}

/// Makes `leader` lead, writes 10 KB values through every member, and compacts. Then waits for the leader's checks, and
/// asserts that all members have the same hashes and that no alarm is raised.
fn serve_load(cluster: &mut Cluster, leader: usize) {
    block_on(cluster.transfer_leadership(leader));
    let mut revision = 0;
    for (number, member) in cluster.members.iter().cycle().take(30).enumerate() {
        revision = member.put(&format!("pods/{}", number % 7), incompressible(revision, 10_000));
    }
    block_on(cluster.settle());
    let compacted = revision - 5;
    cluster.members[leader].compact(compacted);
    // A compaction's own hash is reported with the previous compact revision, as is any hash before it is applied.
    block_on(cluster.settle());
    let stored = |member: &Server| Some(member.hash(compacted)).filter(|found| found.1 < compacted);
    wait::until("all members have hashed the compaction", || {
        cluster.members.iter().all(|member| stored(member).is_some())
    });
    let hashes: Vec<_> = cluster.members.iter().map(stored).collect();
    assert!(hashes.iter().all(|found| *found == hashes[0]), "{hashes:?}");
    block_on(cluster.settle());
    let leader = &cluster.members[leader];
    let logged = leader.log().len();
    wait::until("the leader has run both checks", || {
        let log = leader.log();
        let checks = ["finished peer corruption check", "finished compaction hash check"];
        checks.iter().all(|check| log[logged..].matches(check).count() >= 2)
    });
    let alarms: pb::AlarmResponse = leader.call(etcd::ALARM, &pb::AlarmRequest::default());
    assert_eq!(alarms.alarms, []);
}

#[test]
fn cluster_switched_in_place_after_a_bumped_restore_passes_all_corruption_checks() {
    let mut cluster = restored(&[ETCD; 3], backup().path(), &BUMP);
    for member in 0..3 {
        cluster.members[member].stop();
        cluster.members[member].set_program(RINGD);
        cluster.members[member].set_overrides(&["--cores=1".into(), "--memory-budget=128MiB".into()]);
        cluster.members[member].restart();
        // In the mixed cluster, first etcd and then ringd does the checking.
        serve_load(&mut cluster, 1);
    }
    cluster.members[0].kill_and_restart();
    cluster.members[2].stop();
    export(&mut cluster.members[2], ETCD);
    cluster.members[2].set_overrides(&[]);
    cluster.members[2].restart();
    serve_load(&mut cluster, 2);
}

/// Adds a voter, which gets a snapshot from `leader`, because a restored log starts after its first entries.
fn join(cluster: &mut Cluster, program: Program, name: &str, leader: usize) {
    block_on(cluster.transfer_leadership(leader));
    let new = cluster.prepare_with(program, name, &CHECKS);
    block_on(cluster.add_member(leader, new, false));
    cluster.members[new].restart();
    block_on(cluster.settle());
    assert!(cluster.members[new].log().contains("applied snapshot"));
}

#[test]
fn marker_travels_in_snapshots_between_ringd_and_etcd() {
    let file = backup();
    let mut cluster = restored(&[RINGD], file.path(), &BUMP);
    let mut reference = Server::prepare(ETCD, &[]);
    restore(&reference, file.path(), None, &BUMP);
    reference.restart();
    for server in [&cluster.members[0], &reference] {
        server.put("c", "after the restore");
    }
    join(&mut cluster, ETCD, "two", 0);
    join(&mut cluster, RINGD, "three", 1);
    assert_eq!(cluster.members[2].hash(0), reference.hash(0));
    serve_load(&mut cluster, 2);
}

/// A copy of a database without its marker.
fn without_marker(database: &[u8]) -> Vec<u8> {
    let mut source = database;
    let file = bbolt::File::open(&mut source, "database").expect("a database");
    let (mut buckets, mut root) = (Vec::new(), file.cursor(&file.root()));
    while let Some(element) = root.next(&mut source).expect("a bucket") {
        let ValueOrBucket::Bucket(bucket) = element.content else {
            continue;
        };
        let (mut pairs, mut cursor) = (Vec::new(), file.cursor(&bucket));
        while let Some(pair) = cursor.next(&mut source).expect("a pair") {
            match pair.content {
                ValueOrBucket::Value(b"") | ValueOrBucket::Bucket(_) => {}
                ValueOrBucket::Value(value) => pairs.push((pair.key.to_vec(), value.to_vec())),
            }
        }
        buckets.push((element.key.to_vec(), pairs));
    }
    let mut sizing = FileSizingPass::new();
    for (name, pairs) in &buckets {
        sizing.bucket(name).expect("a bucket");
        (pairs.iter()).for_each(|(key, value)| sizing.put(key, value.len()).expect("a pair"));
    }
    let mut writer = Writer::new(sizing.finish());
    for (name, pairs) in &buckets {
        writer.bucket(name).expect("a bucket");
        (pairs.iter()).for_each(|(key, value)| writer.put(key, value).expect("a pair"));
    }
    writer.finish().expect("a database")
}

/// Earlier releases dropped the marker. Their members must not get one now, or they would differ from each other during
/// an upgrade. etcd, restored from the same data, stands in for a member that is not upgraded yet.
#[test]
fn members_without_a_marker_stay_without_one() {
    let (file, bumped) = (backup(), Server::prepare(ETCD, &[]));
    restore(&bumped, file.path(), None, &BUMP);
    let database = fs::read(bumped.data_directory().join("member/snap/db")).expect("a database");
    fs::write(file.path(), without_marker(&database)).expect("a file");
    let mut cluster = restored(&[RINGD, ETCD], file.path(), &["--skip-hash-check"]);
    assert_eq!(cluster.members[0].hash(0).2, 1_000_000_004);
    join(&mut cluster, RINGD, "three", 0);
    serve_load(&mut cluster, 2);
}

/// Writes, and asserts that the cluster has continued above `seen` and compacted it. Returns the new revision.
fn assert_continues_above(member: &Server, seen: i64) -> i64 {
    let request = pb::RangeRequest {
        revision: seen,
        ..etcd::get("a")
    };
    let old = block_on(async {
        member
            .channel()
            .await
            .call::<pb::RangeResponse>(etcd::RANGE, &request)
            .await
    });
    assert!(
        old.as_ref().is_err_and(|status| status.message.contains("compacted")),
        "{old:?}"
    );
    let revision = member.put("a", "after the restore");
    assert!(seen < revision && revision < 10i64.pow(14), "{revision}");
    revision
}

#[test]
fn each_default_restore_continues_above_the_last_one_on_all_members() {
    let file = backup();
    let mut seen = 4;
    for _ in 0..2 {
        let mut cluster = Cluster::unstarted(&[RINGD; 3], &CHECKS);
        cluster.configure_initial_cluster();
        let all = member_list(&cluster);
        // The last member is restored only after the others have served.
        for members in [0..2, 2..3] {
            for member in &mut cluster.members[members.clone()] {
                restore_with_only(member, file.path(), Some(&all), &[]);
                member.spawn().expect("a member starts");
            }
            let member = &mut cluster.members[members.start];
            member.wait_until_healthy().expect("the member serves");
            if members.start == 0 {
                seen = assert_continues_above(member, seen);
            }
        }
        serve_load(&mut cluster, 2);
        seen = cluster.members[0].put("a", "the last write");
    }
}

#[test]
fn each_start_from_the_initial_snapshot_continues_above_the_last_one() {
    let file = backup();
    let snapshot = format!("--initial-snapshot={}", file.path().display());
    let start = |flag: &str| {
        let mut cluster = Cluster::unstarted(&[RINGD; 3], &[STEADY]);
        cluster.configure_initial_cluster();
        for member in &mut cluster.members {
            member.set_overrides(&["--initial-cluster-state=auto", &snapshot, flag].map(String::from));
        }
        cluster.spawn_all();
        cluster.wait();
        cluster
    };
    let seen = assert_continues_above(&start(STEADY).members[1], 4);
    assert_continues_above(&start(STEADY).members[2], seen);
    assert_eq!(start("--keep-revisions").members[0].put("a", "kept"), 5);
}

#[test]
fn member_that_kept_its_revisions_cannot_join_those_that_raise_them() {
    let file = backup();
    let mut cluster = Cluster::unstarted(&[RINGD, RINGD, ETCD], &CHECKS);
    cluster.configure_initial_cluster();
    let all = member_list(&cluster);
    for member in &mut cluster.members {
        restore_with_only(member, file.path(), Some(&all), &[]);
        member.spawn().expect("a member starts");
    }
    cluster.members[0].wait_until_healthy().expect("a quorum serves");
    assert_continues_above(&cluster.members[0], 4);
    wait::until("etcd is refused", || {
        cluster.members[2].log().contains("cluster ID mismatch")
    });
}
