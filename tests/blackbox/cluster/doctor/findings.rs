//! Each condition is caused, reported, cured, and then no longer reported.

use super::harness::{DOCTOR, ETCD, RINGD, Ringctl, start};
use crate::corruption::diverge_with;
use crate::versions::replace;
use futures::future::join_all;
use ringd_proto::etcdserverpb as pb;
use std::time::Duration;
use std::{fs, thread};
use support::cluster::LOOSE;
use support::cluster::{Cluster, STEADY};
use support::mount::MountedFileSystem;
use support::pass_through::PassThroughFuseMount;
use support::proxy::PeerTrafficProxies;
use support::server::{Program, Server};
use support::{block_on, clock, etcd, incompressible, wait};

fn is_accepted(member: &Server, key: &str, value: &[u8]) -> bool {
    member
        .try_call::<pb::PutResponse>(etcd::PUT, &etcd::put(key, value))
        .is_ok()
}

#[test]
fn differing_hash_is_found_until_its_member_is_replaced() {
    let mut cluster = start(&[RINGD, ETCD, RINGD], &[LOOSE]);
    diverge_with(&mut cluster, 0, b"right", b"wrong");
    cluster.members[2].restart();
    let ringctl = Ringctl::at(&cluster.members[0]);
    let scanning = ringctl.with("--scan-etcd");
    let report = scanning.finds(&["hashes differ", "NOT with a majority evidence two:"]);
    assert_eq!(report.matches("NOT with").count(), 1, "{report}");
    replace(&mut cluster, 2, RINGD, "four", &[]);
    ringctl.finds_nothing();
}

#[test]
fn member_that_has_missed_the_compaction_of_an_empty_store_does_not_differ() {
    let mut cluster = Cluster::unstarted(&[RINGD; 3], &[]);
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    block_on(cluster.transfer_leadership(0));
    let revision = cluster.members[0].put("key", "value");
    cluster.members[0].compact(revision);
    cluster.members[2].call::<()>(etcd::DELETE_RANGE, &etcd::delete("key"));
    proxies.cut(0, 2);
    cluster.members[0].compact(revision + 1);
    wait::until("the leader has hashed the compaction", || {
        cluster.members[0].hash(revision + 1).1 == revision
    });
    let [compacted, lagging] = [0, 2].map(|member| cluster.members[member].hash(revision + 1));
    assert!(compacted.0 != lagging.0 && compacted.1 == lagging.1);
    let report = Ringctl::at(&cluster.members[0]).finds(&["UNCHECKED hashes cause three:"]);
    assert!(!report.contains("hashes differ"), "{report}");
}

#[test]
fn nearly_full_quota_and_alarms_are_found_until_cured() {
    for program in [RINGD, ETCD, Program::Etcd351] {
        let cluster = start(&[program], &["--quota-backend-bytes=16000000"]);
        let member = &cluster.members[0];
        let ringctl = Ringctl::at(member);
        let mut keys = 0..;
        wait::until("the quota refuses a put", || {
            keys.by_ref()
                .take(10)
                .any(|key: u32| !is_accepted(member, &format!("k{key}"), &incompressible(key, 200_000)))
        });
        let report = ringctl.finds(&["NOSPACE for one", "nearly filled its quota", "of 16 MB"]);
        assert!(report.starts_with("CRITICAL The NOSPACE alarm"), "{report}");
        ringctl.prints("status", 0, &["leader NOSPACE", "/16 MB", "Alarms NOSPACE for one"]);
        ringctl.ok("del --prefix k");
        ringctl.follow("The NOSPACE alarm");
        ringctl.finds_nothing();
        for (member_id, expected) in [(block_on(cluster.id(0)), "CORRUPT for one"), (7, "this is the fence")] {
            let request = etcd::raise_alarm(member_id, pb::AlarmType::Corrupt);
            let _: pb::AlarmResponse = member.call(etcd::ALARM, &request);
            ringctl.finds(&[expected]);
            ringctl.follow("CORRUPT alarm");
        }
        ringctl.finds_nothing();
    }
}

#[test]
fn data_that_fits_only_compressed_is_found_until_cured() {
    let mut cluster = start(&[RINGD], &["--quota-backend-bytes=16000000"]);
    let ringctl = Ringctl::at(&cluster.members[0]);
    let write = |member: &Server, keys: std::ops::Range<u32>| {
        for key in keys {
            member.put(&format!("k{key}"), vec![1; 1_000_000]);
        }
        ringctl.ok("defrag");
    };
    write(&cluster.members[0], 0..13);
    ringctl.finds_nothing();
    write(&cluster.members[0], 13..15);
    ringctl.finds(&["outgrowing etcd's quota", "one: about 15 MB of 16 MB"]);
    write(&cluster.members[0], 15..25);
    let report = ringctl.finds(&["outgrowing etcd's quota", "of 16 MB"]);
    assert!(!report.contains("nearly filled"), "{report}");
    ringctl.with("--skip=etcd-quota").prints(DOCTOR, 0, &["No findings"]);

    ringctl.ok("del --prefix k1");
    ringctl.ok("del --prefix k2");
    ringctl.follow("outgrowing etcd's quota");
    ringctl.finds_nothing();
    write(&cluster.members[0], 10..25);
    ringctl.finds(&["outgrowing etcd's quota"]);
    cluster.members[0].set_overrides(&["--quota-backend-bytes=32000000".to_string()]);
    cluster.members[0].restart_cleanly();
    ringctl.finds_nothing();
}

#[test]
fn full_prefix_is_found_until_its_quota_is_raised() {
    let cluster = start(&[RINGD], &[]);
    let ringctl = Ringctl::at(&cluster.members[0]);
    ringctl.ok("quota set /a/ --keys 1");
    ringctl.ok("put /a/1 value");
    ringctl.finds(&["/a/: 1 of 1 keys"]);
    ringctl.ok("quota set /a/ --keys 2");
    ringctl.finds_nothing();
}

#[test]
fn full_disk_is_found_until_space_is_freed() {
    let Some(mount) = MountedFileSystem::tmpfs(224 << 20) else {
        return;
    };
    let ballast = mount.path().join("ballast");
    fs::write(&ballast, vec![1; 218 << 20]).expect("ballast");
    let cluster = start(&[RINGD], &[&format!("--wal-dir={}/wal", mount.path().display())]);
    wait::until("a put is refused", || {
        !is_accepted(&cluster.members[0], "key", &vec![7; 1 << 20])
    });
    let ringctl = Ringctl::at(&cluster.members[0]);
    ringctl.finds(&["CRITICAL A disk is full", "the file system of"]);
    ringctl.prints("status", 0, &["degraded", "is full"]);
    fs::remove_file(ballast).expect("the ballast is removed");
    ringctl.finds_nothing();
}

#[test]
fn history_is_found_until_it_is_compacted_or_will_be() {
    for program in [RINGD, ETCD, Program::Etcd351] {
        let mut cluster = start(&[program], &[]);
        cluster.members[0].set_overrides(&["--auto-compaction-retention=0".to_string()]);
        cluster.members[0].kill_and_restart();
        let member = &mut cluster.members[0];
        member.with_channel(async |channel| {
            for _ in 0..101 {
                join_all((0..100).map(|_| channel.put("key", "value"))).await;
            }
        });
        let ringctl = Ringctl::at(member);
        ringctl.finds(&["revision 10101", "never compacted"]);
        member.stop();
        member.set_overrides(&[]);
        let mut command = member.command(program);
        command.env("ETCD_AUTO_COMPACTION_RETENTION", "1h");
        member.spawn_command(command).expect("it starts");
        if program != RINGD {
            let hidden = "UNCHECKED compaction cause one: --auto-compaction-retention is not on its command line";
            ringctl.prints(DOCTOR, 2, &["Incomplete", hidden]);
            ringctl.ok("compaction latest");
            wait::until("the check passes", || {
                ringctl.json(DOCTOR)["passed"].to_string().contains("compaction")
            });
        }
        ringctl.finds_nothing();
    }
}

#[test]
fn large_history_after_a_manual_compaction_is_found_but_large_live_data_is_not() {
    for program in [RINGD, ETCD, Program::Etcd351] {
        let cluster = start(&[program], &["--quota-backend-bytes=16000000"]);
        let (member, ringctl) = (&cluster.members[0], Ringctl::at(&cluster.members[0]));
        member.compact(member.put("key", "value"));
        for version in 0..48 {
            member.put("key", incompressible(version, 200_000));
        }
        ringctl.finds(&["The history fills much of the quota", "of 16 MB"]);
        ringctl.follow("The history fills");
        ringctl.prints(DOCTOR, 0, &["No findings"]);

        ringctl.ok("defrag");
        for key in 0..40 {
            member.put(&format!("live/{key}"), incompressible(key, 200_000));
        }
        member.with_channel(async |channel| join_all((0..99).map(|_| channel.put("key", "small"))).await);
        ringctl.ok("defrag");
        ringctl.prints(DOCTOR, 0, &["No findings"]);
        // A size that only ringd measures fails no strict run on etcd.
        let report = ringctl.with("--strict").json(DOCTOR);
        assert!(!report["unchecked"].to_string().contains("compaction"), "{report}");
    }
}

#[test]
fn large_history_of_a_few_keys_on_etcd_is_doubted_and_found_by_a_scan() {
    let cluster = start(&[ETCD], &["--quota-backend-bytes=16000000"]);
    let (member, ringctl) = (&cluster.members[0], Ringctl::at(&cluster.members[0]));
    let keys = Vec::from_iter((0..100).map(|key| format!("small/{key}")));
    member.with_channel(async |channel| join_all(keys.iter().map(|key| channel.put(key, "small"))).await);
    member.compact(member.put("key", "value"));
    for version in 0..48 {
        member.put("key", incompressible(version, 200_000));
    }
    ringctl.prints(DOCTOR, 0, &["The size of the history was not checked", "--scan-etcd"]);
    let scanning = ringctl.with("--scan-etcd");
    scanning.finds(&["The history fills much of the quota", "as measured"]);
}

#[test]
fn repaired_member_is_found_also_after_a_restart_until_it_has_run_for_a_day() {
    let directory = support::TestDirectory::create().expect("a directory");
    let mut cluster = start(&[RINGD; 3], &[]);
    let ringctl = Ringctl::at(&cluster.members[0]);
    cluster.members[1].stop();
    crate::repair::overwrite(&cluster.members[1].page_file(), 0, &[0xaa; 8192]);
    cluster.members[1].restart();
    block_on(crate::repair::expect_repaired(&mut cluster, 1, 1));
    let member = &mut cluster.members[1];
    member.stop();
    let mut command = member.command(RINGD);
    command.envs(clock::environment(directory.path()));
    member.spawn_command(command).expect("it starts");
    ringctl.finds(&["A member has repaired corruption", "two: 1 repair of", "--skip=repairs"]);
    ringctl.with("--skip=repairs").prints(DOCTOR, 0, &["No findings"]);
    clock::set_offset(directory.path(), 90_000);
    let strict = ringctl.with("--strict").with("--skip=clocks,scrub");
    strict.prints(DOCTOR, 0, &["two: 1 repair of", "No findings"]);
}

#[test]
fn slow_disk_of_an_idle_member_is_found_until_it_is_fast() {
    for program in [RINGD, ETCD] {
        let Some(disk) = PassThroughFuseMount::mount() else {
            return;
        };
        let cluster = start(&[program], &[&format!("--wal-dir={}/wal", disk.path().display())]);
        let ringctl = Ringctl::at(&cluster.members[0]);
        disk.delay_syncs(Duration::from_millis(400));
        ringctl.finds(&["A disk is slow", "should take less than 10"]);
        disk.delay_syncs(Duration::ZERO);
        ringctl.finds_no_latency("disk-latency");
    }
}

#[test]
fn slow_peers_are_found_until_they_are_fast() {
    let mut cluster = Cluster::unstarted(&[RINGD, ETCD, RINGD], &[]);
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    let ringctl = Ringctl::at(&cluster.members[0]);
    proxies.delay(Duration::from_millis(350));
    ringctl.finds(&["The peers are slow", "one: a round trip takes", "two: a quorum takes"]);
    proxies.delay(Duration::ZERO);
    ringctl.finds_no_latency("peer-latency");
}

#[test]
fn frequent_elections_are_found_until_a_restart_with_a_longer_timeout() {
    let mut cluster = Cluster::start_with(&[RINGD, ETCD, RINGD], &["--election-timeout=500"]);
    let ringctl = Ringctl::at(&cluster.members[0]);
    for _ in 0..5 {
        let leader = block_on(cluster.leader());
        cluster.members[leader].signal("STOP");
        wait::until("another member leads", || {
            (1..3).any(|next| cluster.sum_series((leader + next) % 3, "etcd_server_is_leader") == 1)
        });
        cluster.members[leader].signal("CONT");
        cluster.wait();
    }
    ringctl.finds(&["Elections are frequent", "in the last 15 minutes", "of uptime"]);
    for member in &mut cluster.members {
        member.kill();
        member.set_overrides(&[STEADY.to_string()]);
    }
    cluster.bootstrap();
    ringctl.finds_nothing();
}

#[test]
fn clock_skew_is_found_until_the_clock_is_set() {
    let directory = support::TestDirectory::create().expect("a directory");
    let mut cluster = start(&[RINGD, ETCD, RINGD], &[]);
    let member = &mut cluster.members[2];
    member.stop();
    let mut command = member.command(RINGD);
    command.envs(clock::environment(directory.path()));
    member.spawn_command(command).expect("it starts");
    let ringctl = Ringctl::at(member);
    clock::set_offset(directory.path(), 25);
    ringctl.finds(&["clocks differ", "three: +2"]);
    clock::set_offset(directory.path(), 0);
    ringctl.finds_nothing();
}

#[test]
fn limited_flow_is_found_until_its_client_stops() {
    let cluster = start(&[RINGD], &["--flow-rate-limits=/jobs/=1"]);
    let ringctl = Ringctl::at(&cluster.members[0]);
    thread::scope(|scope| {
        let doctor = scope.spawn(|| ringctl.finds(&["/jobs/=1 refused", "prefix /jobs/; client 127.0.0.1"]));
        while !doctor.is_finished() {
            is_accepted(&cluster.members[0], "/jobs/1", b"");
            thread::sleep(Duration::from_millis(20));
        }
    });
    ringctl.finds_nothing();
}
