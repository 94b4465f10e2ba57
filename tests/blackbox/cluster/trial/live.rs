//! Trials beside a running etcd.

use super::*;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut, RequestTxn};
use ringd_proto::etcdserverpb::{self as pb, AlarmType, compare};
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use support::cluster::Cluster;
use support::etcd::*;
use support::grpc::Channel;
use support::server::Program;
use support::users::{self, AuthTokenClient};
use support::{block_on, incompressible};

/// A transaction that puts `key` if the key `guard` has this value, and otherwise deletes `key`.
fn put_if(guard: &str, value: &[u8], key: &str) -> pb::TxnRequest {
    let compare = pb::Compare {
        target: compare::CompareTarget::Value as i32,
        key: guard.to_string().into(),
        target_union: Some(compare::TargetUnion::Value(value.to_vec().into())),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: vec![compare],
        success: vec![operation(RequestPut(put(key, "chosen")))],
        failure: vec![operation(RequestDeleteRange(delete(key)))],
    }
}

async fn write_keys_and_leases(channel: &Channel) {
    channel.grant_lease(1, 1).await;
    channel.put_with(&leased_put("expiring", "x", 1)).await;
    channel.grant_lease(2, 3600).await;
    channel.put_with(&leased_put("leased", "x", 2)).await;
    assert!(channel.txn(&put_if("old", b"secret", "won")).await.succeeded);
    assert!(!channel.txn(&put_if("old", b"other", "lost")).await.succeeded);
    assert!(channel.call::<()>(PUT, &leased_put("no lease", "x", 3)).await.is_err());
    channel.alarm(&raise_alarm(7, AlarmType::Nospace)).await;
    assert!(channel.try_put("no space", "x").await.is_err());
    channel.alarm(&disarm(7, AlarmType::Nospace)).await;
    wait::until_async("the lease expires", async || {
        channel.range(&get("expiring")).await.count == 0
    })
    .await;
    channel.put("replaced", "first").await;
    channel.put("replaced", "second").await;
    let deleted = channel.delete(&delete_prefix("deleted/")).await;
    channel.compact(deleted.header.unwrap().revision, true).await;
    let nested = txn([RequestTxn(put_if("replaced", b"second", "nested"))]);
    channel.txn(&nested).await;
    // The election timeout raises this TTL to 5 seconds, which the trial is not told.
    channel.grant_lease(4, 3).await;
}

async fn change_users(channel: &Channel) {
    let root = AuthTokenClient::login(channel, "root", "root").await.unwrap();
    for name in ["team", "gone"] {
        let role = pb::AuthRoleAddRequest { name: name.into() };
        root.ok(channel, ROLE_ADD, &role).await;
    }
    let permission = users::permit("team", Type::Readwrite, "team/", "team0");
    root.ok(channel, ROLE_GRANT_PERMISSION, &permission).await;
    root.ok(channel, USER_ADD, &users::user("ann", "first")).await;
    root.ok(channel, USER_GRANT_ROLE, &users::grant("ann", "team")).await;
    root.ok(channel, USER_GRANT_ROLE, &users::grant("ann", "gone")).await;
    root.ok(channel, ROLE_DELETE, &pb::AuthRoleDeleteRequest { role: "gone".into() })
        .await;
    root.ok(channel, USER_CHANGE_PASSWORD, &users::change_password("ann", "second"))
        .await;
    let ann = AuthTokenClient::login(channel, "ann", "second").await.unwrap();
    ann.ok(channel, PUT, &put("team/key", "x")).await;
    assert!(ann.call::<()>(channel, PUT, &put("other/key", "x")).await.is_err());
}

fn is_equal_on_three_members(program: Program) {
    let cluster = Cluster::start_with(&[program; 3], &["--bcrypt-cost=4"]);
    block_on(async {
        cluster.transfer_leadership(0).await;
        let channel = cluster.members[0].channel().await;
        for key in ["old", "lost", "deleted/1", "deleted/2"] {
            channel.put(key, "secret").await;
        }
        // The last endpoint owns the directory. A linearizable read waits until it has applied everything so far.
        let (observed, follower) = (&cluster.members[2], cluster.members[2].channel().await);
        follower.range(&get("old")).await;
        let endpoints = cluster.addresses().join(",");
        let trial = RunningTrial::start(at(&endpoints, &observed.data_directory(), "--user=root:root"));
        channel.put("under the first leader", "x").await;
        cluster.transfer_leadership(1).await;
        let channel = cluster.members[1].channel().await;
        write_keys_and_leases(&channel).await;
        users::enable(&channel).await;
        change_users(&channel).await;
        let applied = AuthTokenClient::login(&follower, "root", "root").await.unwrap();
        applied.ok(&follower, RANGE, &get("old")).await;

        let result = trial.finish();
        let replay = &report(&result, EQUAL)["replay"];
        let count = |total, rejected, failed| json!({"total": total, "rejected": rejected, "failed_compares": failed});
        assert_eq!(replay["requests"]["txn"], count(3, 0, 1), "{replay}");
        assert_eq!(replay["requests"]["compaction"], count(1, 0, 0), "{replay}");
        assert_eq!(replay["requests"]["auth_change"], count(11, 0, 0), "{replay}");
        assert_eq!(replay["requests"]["put"]["rejected"], 3, "{replay}");
        assert!(
            replay["requests"]["lease_revoke"]["total"].as_u64() >= Some(1),
            "{replay}"
        );
        assert!(replay["leader_changes"].as_u64() >= Some(1), "{replay}");
        assert!(replay["compacted_versions"].as_u64() >= Some(1), "{replay}");
        assert_eq!(replay["compared"]["users"], 2, "{replay}");
        assert!(!result.out.contains("secret"));
    });
}

#[test]
fn etcd_3_5_is_equal_across_a_compaction_and_a_change_of_leader() {
    is_equal_on_three_members(Program::Etcd351);
}

#[test]
fn etcd_3_6_is_equal_across_a_compaction_and_a_change_of_leader() {
    is_equal_on_three_members(Program::Etcd36);
}

#[test]
fn etcd_3_7_is_equal_across_a_compaction_and_a_change_of_leader() {
    is_equal_on_three_members(Program::Reference);
}

/// The values exceed the trial's event window, so the compare and the compaction need its page file.
#[test]
fn separate_wal_of_several_segments_is_equal_and_without_one_inconclusive() {
    let directory = support::TestDirectory::create().unwrap();
    let [wal, before, after] = ["wal", "before", "after"].map(|name| directory.path().join(name).display().to_string());
    let flag = format!("--wal-dir={wal}");
    let server = Server::start(Program::Reference, &[&flag]);
    let save = |path: &str| {
        assert!(
            server
                .ringctl(&format!("snapshot save {path}"))
                .output()
                .unwrap()
                .status
                .success()
        )
    };
    assert_refused(&mut beside(&server, ""), &["member/wal", "pass the member's --wal-dir"]);
    save(&before);
    let trial = RunningTrial::start(beside(&server, &flag));
    let value = incompressible(0, 1_000_000);
    server.with_channel(async |channel| {
        channel.put("guard", &value).await;
        let mut revision = 0;
        for number in 0..135 {
            revision = channel.put(format!("key {}", number % 5), &value).await;
            if number % 45 == 44 {
                channel.compact(revision - 2, true).await;
            }
        }
        assert_eq!(revision, 137);
        assert!(channel.txn(&put_if("guard", &value, "won")).await.succeeded);
    });
    let replay = &report(&trial.finish(), EQUAL)["replay"];
    assert_eq!(replay["requests"]["put"]["total"], 136, "{replay}");
    assert_eq!(replay["compared"]["live_keys"], 7, "{replay}");

    server.with_channel(async |channel| channel.defragment().await);
    save(&after);
    let mut segments = Vec::from_iter(fs::read_dir(&wal).unwrap().map(|entry| entry.unwrap().path()));
    segments.retain(|path| path.extension().unwrap() == "wal");
    segments.sort();
    for (removed, reason) in [(1, "lacks segment 0000000000000001"), (0, "the WAL lacks entries")] {
        fs::remove_file(&segments[removed]).unwrap();
        let result = output(&mut ringctl(&[
            "trial", "-w=json", "--before", &before, "--after", &after, &flag,
        ]));
        assert_reason(&report(&result, INCONCLUSIVE), reason);
    }
}

#[test]
fn member_that_catches_up_by_snapshot_is_inconclusive() {
    let flags = ["--snapshot-count=5", "--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::start_with(&[Program::Reference; 3], &flags);
    block_on(async {
        cluster.transfer_leadership(0).await;
        let trial = RunningTrial::start(beside(&cluster.members[2], ""));
        cluster.members[2].kill();
        let channel = cluster.members[0].channel().await;
        // etcd trims its log in memory only every hundred entries.
        for number in 0..250 {
            channel.put("key", number.to_string()).await;
        }
        cluster.members[2].spawn().unwrap();
        cluster.wait();
        cluster.settle().await;
        assert_reason(&report(&trial.finish(), INCONCLUSIVE), "caught up by a snapshot");
    });
}

fn names_below(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten();
    let mut names = Vec::from_iter(entries.flat_map(|entry| names_below(&entry.unwrap().path())));
    names.push(path.to_path_buf());
    names.sort();
    names
}

#[test]
fn idle_cluster_is_inconclusive_and_untouched() {
    let server = Server::start(Program::Reference, &["--quota-backend-bytes=1000000"]);
    wait::until("the cluster version is decided", || {
        !server.http_body("/version").unwrap().contains("not_decided")
    });
    server.put("key", incompressible(0, 950_000));
    let index = || server.with_channel(async |channel| channel.status().await.raft_index);
    let before = (index(), names_below(&server.data_directory()));
    let result = output(&mut beside(&server, "--duration=100ms"));
    assert_eq!(result.code, Some(INCONCLUSIVE), "{result:?}");
    for text in [
        "inconclusive: the cluster was idle",
        "near or above the quota",
        "Unproven:",
        "estimated",
    ] {
        assert!(result.out.contains(text), "{text}: {}", result.out);
    }
    let costs = &report(&output(&mut beside(&server, "--duration=0s -w=json")), INCONCLUSIVE)["costs"];
    for (server, field, basis, least) in [
        ("ringd", "file_bytes", "measured", 950_000.0),
        ("ringd", "index_bytes", "measured", 1.0),
        ("ringd", "pause_seconds", "estimated", 0.0),
        ("etcd", "in_use_bytes", "measured", 950_000.0),
        ("etcd", "resident_bytes", "measured", 1e6),
    ] {
        let cost = &costs[server][field];
        assert!(
            cost["basis"] == basis && cost["value"].as_f64() >= Some(least),
            "{field}: {costs}"
        );
    }
    assert_eq!((index(), names_below(&server.data_directory())), before);
    let metrics = server.metrics();
    let started = metrics
        .lines()
        .filter(|line| line.starts_with("grpc_server_started_total") && !line.ends_with(" 0"));
    let mut methods = Vec::from_iter(started.filter_map(|line| line.split('"').nth(1)));
    // The client checks a new connection's health.
    methods.retain(|method| *method != "Check");
    assert_eq!(methods, ["Put", "Snapshot", "Status"]);
}

#[test]
fn copies_have_no_name_and_vanish_with_any_signal() {
    let server = Server::start(Program::Reference, &[]);
    server.put("key", "secret");
    for (signal, number) in [("TERM", libc::SIGTERM), ("KILL", libc::SIGKILL)] {
        let mut trial = RunningTrial::start(beside(&server, ""));
        let process = trial.process.0.id();
        let descriptors = fs::read_dir(format!("/proc/{process}/fd")).unwrap();
        let mut copies = Vec::from_iter(descriptors.map(|entry| entry.unwrap().path()));
        copies.retain(|path| fs::read_link(path).is_ok_and(|target| target.starts_with(trial.spool())));
        for copy in &copies {
            let found = fs::metadata(copy).unwrap();
            assert_eq!((found.nlink(), found.mode() & 0o777), (0, 0o600));
        }
        let holds_secret = |copy| fs::read(copy).unwrap().windows(6).any(|bytes| bytes == b"secret");
        assert!(copies.iter().any(holds_secret));
        assert_eq!(trial.end_with(signal).signal(), Some(number));
        assert_eq!(trial.read("out"), "");
    }
}

#[test]
fn member_that_stops_during_the_trial_gives_no_verdict() {
    let mut server = Server::start(Program::Reference, &[]);
    let trial = RunningTrial::start(beside(&server, "--command-timeout=5s"));
    server.kill();
    let result = trial.finish();
    assert!(result.code == Some(1) && result.out.is_empty(), "{result:?}");
    assert!(result.error.contains("that the member is ready"), "{result:?}");
}
