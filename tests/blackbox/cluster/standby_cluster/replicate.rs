//! `ringctl replicate` and `promote`.

use super::harness::*;
use prost::Message;
use ringd_client::proto::admin::standby_change_request::Action;
use ringd_client::proto::admin::{ReplicatedChanges, ReplicatedRecord, StandbyAppendRequest};
use ringd_client::proto::{
    DeleteRangeRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest, RangeRequest, TxnRequest,
    WatchCreateRequest,
};
use ringd_client::{Client, Reason};
use support::bump;
use support::bump::LARGE_BUMP;
use support::server::{Program, Server};
use support::{block_on, incompressible, wait};

/// Overwrites, deletes and leases keys, some in one revision, and compacts at a deletion.
fn write_history(server: &Server, lease: i64) {
    grant(server, lease, 1000 + lease);
    grant(server, lease + 1, 2000);
    for round in 0..3 {
        let puts = (0..4).map(|key| PutRequest::new(format!("key/{key}"), format!("{lease} {round}")));
        call(server, puts.fold(TxnRequest::new(), TxnRequest::then));
    }
    put_leased(server, "leased", "", lease);
    let deletion = call(server, DeleteRangeRequest::range("key/1", "key/3")).revision();
    put(server, "key/1", "again");
    server.compact(deletion);
}

#[test]
fn standby_gets_the_history_leases_and_compactions_of_ringd_and_each_etcd() {
    for program in [Program::Ringd, Program::Reference, Program::Etcd36, Program::Etcd351] {
        let (source, mut destination) = pair(program);
        write_history(&source, 10);
        let replicator = Replicator::synced(&source, &destination, "");
        assert_converges(&source, &destination);
        assert_eq!(refusal(&destination, "key"), Some(Reason::StandbyCluster));
        let renewal = try_call(&destination, LeaseKeepAliveRequest { id: 10 });
        assert_eq!(renewal.err(), Some(Some(Reason::StandbyCluster)));
        write_history(&source, 20);
        assert_converges(&source, &destination);
        if program != Program::Ringd {
            continue;
        }
        drop(replicator);
        call(&source, LeaseRevokeRequest { id: 20 });
        grant(&source, 30, 300);
        put_leased(&source, "late", "", 30);
        destination.kill();
        let _replicator = Replicator::start(&source, &destination, "");
        destination.restart();
        assert_converges(&source, &destination);
        let metrics = destination.http_body("/metrics").unwrap();
        assert!(metrics.contains(r#"ringd_cluster_role{role="standby"} 1"#));
    }
}

#[test]
fn revisions_larger_than_a_request_arrive_whole_and_a_bumped_source_keeps_its_hash() {
    let original = start(Program::Ringd, "source", &[]);
    put(&original, "large", incompressible(0, 200_000));
    let directory = support::TestDirectory::create().unwrap();
    bump::save(&original, &directory.path().join("db"));
    let mut source = prepare(Program::Ringd, "source", &[]);
    bump::restore(&source, &directory.path().join("db"), None, &bump::BUMP);
    source.restart();
    let destination = start(Program::Ringd, "destination", &["--max-request-bytes=20000"]);
    let _replicator = Replicator::synced(&source, &destination, "");
    for round in 0..5 {
        let puts = (0..100).map(|key| PutRequest::new(format!("{round}/{key:0100}"), incompressible(key, 1000)));
        call(&source, puts.fold(TxnRequest::new(), TxnRequest::then));
    }
    let deleted = call(&source, DeleteRangeRequest::range("0", "5"));
    assert!(deleted.deleted == 500 && deleted.revision() > 1_000_000_000);
    assert_converges(&source, &destination);
}

#[test]
fn users_guard_the_standby_and_follow_their_changes() {
    for program in [Program::Ringd, Program::Reference] {
        let directory = support::TestDirectory::create().unwrap();
        let audit = directory.path().join("audit.log");
        let source = start(program, "source", &[]);
        let flag = format!("--audit-log={}", audit.display());
        let mut destination = start(Program::Ringd, "destination", &[&flag]);
        for line in [
            "put a 1",
            "user add root:r",
            "user grant-role root root",
            "user add ann:old",
            "role add reader",
            "role grant-permission reader read a",
            "user grant-role ann reader",
            "auth enable",
        ] {
            control(&source, line);
        }
        let replicator = Replicator::synced(&source, &destination, "--user=root:r");
        assert_fails(run(&destination, "get a"), &["user name is empty"]);
        assert_eq!(control(&destination, "--user=ann:old get a"), "a\n1\n");
        assert_fails(run(&destination, "--user=ann:old get b"), &["permission denied"]);
        assert_fails(
            run(&destination, "--user=ann:old promote --yes"),
            &["permission denied"],
        );
        assert_fails(run(&destination, "--user=root:r user delete ann"), &["is a standby"]);
        let flags = "--user=root:r --dest-user=ann:old";
        Replicator::start(&source, &destination, flags).assert_exits(1, "the destination refuses the credentials");
        control(&source, "--user=root:r user delete ann");
        wait::until("the deletion of the user", || {
            run(&destination, "--user=ann:old get a").code != Some(0)
        });
        assert_succeeds(switchover(&source, &destination, "--user=root:r --yes"));
        replicator.assert_exits(0, "has been opened");
        assert!(destination.stop().success());
        let lines = std::fs::read_to_string(audit).unwrap();
        for text in [
            r#""call":"StandbyChange","result":"OK","action":"OPEN""#,
            r#""call":"StandbyAppend","result":"OK""#,
            r#""call":"StandbyStatus","result":"PermissionDenied""#,
        ] {
            assert!(lines.contains(text), "{text}");
        }
    }
}

#[test]
fn unsuitable_destinations_are_refused() {
    let (source, destination) = pair(Program::Ringd);
    Replicator::start(&source, &source, "").assert_exits(1, "the same cluster ID");
    let etcd = start(Program::Reference, "etcd", &[]);
    Replicator::start(&source, &etcd, "").assert_exits(1, "etcd or an older ringd");
    Replicator::start(&source, &destination, "--prefix=").assert_exits(128, "1 to 512 bytes");
    assert_fails(run(&source, "replicate"), &["--to must name"]);
    assert_fails(
        switchover(&source, &destination, "--yes"),
        &["not a standby of this source"],
    );
    assert_fails(run(&destination, "promote --yes"), &["the cluster is open"]);
    put(&destination, "key", "");
    Replicator::start(&source, &destination, "").assert_exits(1, "neither empty nor fenced");
    for line in ["user add root:r", "user grant-role root root", "auth enable"] {
        control(&destination, line);
    }
    Replicator::start(&source, &destination, "--dest-user=root:r").assert_exits(1, "would disable it");
}

#[test]
fn newer_replicator_displaces_the_older_which_takes_over_when_it_dies() {
    let (source, destination) = pair(Program::Ringd);
    let first = Replicator::synced(&source, &destination, "");
    let second = Replicator::synced(&source, &destination, "");
    write_history(&source, 10);
    assert_converges(&source, &destination);
    wait::until("the spare", || first.log().contains("taken over"));
    drop(second);
    put(&source, "later", "");
    assert_converges(&source, &destination);
}

#[test]
fn restored_replaced_or_compacted_source_is_never_spliced() {
    let directory = support::TestDirectory::create().unwrap();
    let file = directory.path().join("db");
    let restored = || {
        let mut server = prepare(Program::Ringd, "source", &[]);
        bump::restore(&server, &file, None, &[]);
        server.restart();
        server
    };
    let (original, destination) = pair(Program::Ringd);
    put(&original, "common", "");
    bump::save(&original, &file);
    let write = |server: &Server, value| [put(server, "differs", value), put(server, "last", "same")];
    let source = restored();
    write(&source, "original");
    drop(Replicator::synced(&source, &destination, ""));

    let copy = restored();
    Replicator::start(&copy, &destination, "").assert_exits(1, "the revision went back from 4 to 2");
    write(&copy, "other");
    put(&copy, "later", "");
    Replicator::start(&copy, &destination, "").assert_exits(1, "revision 4 differs");
    assert_fails(
        switchover(&copy, &destination, "--yes"),
        &["revision 4 differs", "has not fenced the source"],
    );
    Replicator::start(&original, &destination, "").assert_exits(1, "the source's cluster ID is");
    source.compact(write(&source, "missed")[1]);
    Replicator::start(&source, &destination, "").assert_exits(1, "compacted at revision 6, after 4");
    assert_eq!(contents(&destination), ["common=", "differs=original", "last=same"]);
}

/// Leaves the destination as a replicator that has died after copying a first put of `a`.
fn begin_copy(source: &Server, destination: &Server, value: &'static str) {
    change(destination, Action::Follow, source);
    let record = ReplicatedRecord {
        key: "a".into(),
        main: 2,
        create_revision: 2,
        version: 1,
        value: value.into(),
        ..Default::default()
    };
    let changes = ReplicatedChanges {
        records: vec![record],
        revision: 2,
        ..Default::default()
    };
    let batch = StandbyAppendRequest {
        epoch: state(destination).epoch,
        sequence: 1,
        changes: changes.encode_to_vec().into(),
        ..Default::default()
    };
    call(destination, batch);
}

#[test]
fn rule_50_interrupted_copy_serves_nothing_and_resumes_only_from_the_same_history() {
    let (source, destination) = pair(Program::Ringd);
    put(&source, "a", "1");
    put(&source, "a", "2");
    let seen = block_on(async {
        let client = Client::connect([destination.address()]).await.unwrap();
        let mut watcher = client.watch(WatchCreateRequest::key("a")).await.unwrap();
        std::thread::scope(|scope| scope.spawn(|| begin_copy(&source, &destination, "1")).join().unwrap());
        watcher.next().await.unwrap()
    });
    assert!(
        seen.as_ref()
            .is_err_and(|error| error.to_string().contains("initial copy")),
        "{seen:?}"
    );
    assert_eq!(
        try_call(&destination, RangeRequest::key("a")).err(),
        Some(Some(Reason::StandbyCopying))
    );
    let directory = support::TestDirectory::create().unwrap();
    let save = format!("snapshot save {}", directory.path().join("db").display());
    for line in [&save, "promote --yes"] {
        assert_fails(run(&destination, line), &["initial copy"]);
    }
    assert!(control(&destination, "replicate --status").contains("in its initial copy"));
    let _replicator = Replicator::synced(&source, &destination, "");
    assert_converges(&source, &destination);

    let other = start(Program::Ringd, "other", &[]);
    begin_copy(&source, &other, "of another history");
    Replicator::start(&source, &other, "").assert_exits(1, "since the interrupted initial copy");
}

#[test]
fn standby_expires_and_compacts_nothing_until_promote_which_bumps_and_compacts() {
    let mut source = start(Program::Ringd, "source", &[]);
    let flags = ["--auto-compaction-mode=periodic", "--auto-compaction-retention=1s"];
    let mut destination = start(Program::Ringd, "destination", &flags);
    let replicator = Replicator::synced(&source, &destination, "");
    put(&source, "key", "old");
    grant(&source, 7, 1000);
    let last = put_leased(&source, "key", "new", 7);
    assert_converges(&source, &destination);
    source.kill();
    // The lease becomes one that would expire at once.
    drop(replicator);
    let lease = ringd_client::proto::admin::ReplicatedLease { id: 7, ttl: 2 };
    let changes = ReplicatedChanges {
        leases: vec![lease],
        ..Default::default()
    };
    let state = state(&destination);
    let batch = StandbyAppendRequest {
        epoch: state.epoch,
        sequence: state.source.unwrap().sequence + 1,
        changes: changes.encode_to_vec().into(),
        ..Default::default()
    };
    call(&destination, batch);
    destination.kill();
    destination.restart();
    std::thread::sleep(std::time::Duration::from_secs(4));
    assert_eq!(
        (listing(&destination, last - 1).len(), revision(&destination)),
        (1, last)
    );

    assert_fails(run(&destination, "promote"), &["not confirmed"]);
    let promoted = assert_succeeds(run(
        &destination,
        &format!("promote --yes --bump-revision={LARGE_BUMP}"),
    ))
    .out;
    assert!(
        promoted.contains(&format!("last revision was 3; it continues at {}", LARGE_BUMP + 3)),
        "{promoted}"
    );
    let old = RangeRequest::key("key").with_revision(last + 1);
    assert_eq!(try_call(&destination, old).err(), Some(Some(Reason::Compacted)));
    wait::until("the expiry", || contents(&destination).is_empty());
    destination.compact(put(&destination, "key", ""));
    assert_eq!(revision(&destination), LARGE_BUMP + 5);
}
