//! A cluster whose keys are written elsewhere gives no answer that claims to be current (safety rule 70).

use super::harness::*;
use ringd_client::proto::{LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, WatchCreateRequest};
use ringd_client::{Client, Reason};
use std::io::Write;
use std::process::Stdio;
use support::bump::RAISED_REVISIONS;
use support::server::{Program, Server};
use support::{block_on, http, wait};

fn read(server: &Server, request: RangeRequest) -> Result<i64, Option<Reason>> {
    try_call(server, request).map(|response| response.count)
}

fn probe(server: &Server, path: &str) -> u16 {
    http::request(&server.address(), "GET", path).status
}

/// Watches a prefix, runs `act`, and returns the error that ends the watch.
fn watch_error(server: &Server, key: &'static str, act: impl FnOnce() + Send) -> String {
    block_on(async {
        let client = Client::builder([server.address()]).timeout(TIMEOUT).connect_lazy();
        let mut watcher = client.unwrap().watch(WatchCreateRequest::prefix(key)).await.unwrap();
        std::thread::scope(|scope| drop(scope.spawn(act)));
        let ended = async {
            loop {
                if let Err(error) = watcher.next().await.expect("a watch ends with an error") {
                    return error.to_string();
                }
            }
        };
        tokio::time::timeout(TIMEOUT, ended).await.expect("the watch is silent")
    })
}

#[track_caller]
fn assert_stale(server: &Server, reason: Reason) {
    assert_eq!(read(server, RangeRequest::key("key")), Err(Some(reason)));
    assert_eq!(try_call(server, LeaseLeasesRequest {}).err(), Some(Some(reason)));
    let time_to_live = LeaseTimeToLiveRequest { id: 1, keys: false };
    assert_eq!(try_call(server, time_to_live).err(), Some(Some(reason)));
    let paths = ["/readyz", "/health", "/livez", "/readyz?exclude=current_data"];
    assert_eq!(paths.map(|path| probe(server, path)), [503, 503, 200, 200]);
    assert_fails(run(server, "watch key"), &["stale"]);
    assert!(control(server, "get key --consistency=s").contains("old"));
    let scratch = support::TestDirectory::create().unwrap();
    let file = scratch.path().join("saved.db");
    let save = format!("snapshot save {}", file.display());
    assert_fails(run(server, &save), &["stale", "--allow-stale"]);
    assert!(!file.exists());
    assert_succeeds(run(server, &format!("{save} --allow-stale")));
}

#[test]
fn rule_70_fenced_source_fails_reads_and_watches_until_it_follows_the_destination() {
    let (source, destination) = pair(Program::Ringd);
    put(&source, "key", "old");
    drop(Replicator::synced(&source, &destination, ""));
    let error = watch_error(&source, "key", || {
        assert_succeeds(switchover(&source, &destination, "--yes"));
        put(&destination, "key", "new");
        assert_eq!(read(&source, RangeRequest::key("key")), Err(Some(Reason::Moved)));
    });
    assert!(error.contains("cluster is fenced"), "{error}");
    assert_stale(&source, Reason::Moved);
    let _way_back = Replicator::synced(&destination, &source, "");
    wait::until("the old source follows", || run(&source, "get key").out.contains("new"));
    assert_eq!(probe(&source, "/readyz"), 200);
}

#[test]
fn rule_70_standby_without_its_replicator_fails_reads_and_watches_and_can_be_promoted() {
    let (source, mut standby) = pair(Program::Ringd);
    put(&source, "key", "old");
    let replicator = Replicator::synced(&source, &standby, "");
    assert_eq!(read(&standby, RangeRequest::key("key")), Ok(1));
    let error = watch_error(&standby, "key", || drop(replicator));
    assert!(error.contains("not following"), "{error}");
    assert_stale(&standby, Reason::StandbyBehind);
    assert!(control(&standby, "replicate --status").contains("not following"));
    assert!(run(&standby, "status").out.contains("STALE"));
    let mut backup = BackupFixture::of(&standby, &[]);
    backup.wait_for_metric("source_fenced", 1.0);
    assert!(backup.metric("age_seconds") > 10.0, "the backup claims to be current");
    backup.kill();

    put(&source, "key2", "");
    drop(Replicator::synced(&source, &standby, ""));
    assert_eq!(read(&standby, RangeRequest::prefix("key")), Ok(2));
    // The replay of the last batches does not make the cluster current.
    standby.kill_and_restart();
    assert_eq!(
        read(&standby, RangeRequest::key("key")),
        Err(Some(Reason::StandbyBehind))
    );
    assert_succeeds(run(&standby, "promote --yes"));
    assert!(
        RAISED_REVISIONS.contains(&revision(&standby)),
        "a restored source may have been there"
    );
    assert_eq!(read(&standby, RangeRequest::prefix("key")), Ok(2));
}

#[test]
fn rule_70_standby_is_stale_while_its_replicator_reaches_no_current_source() {
    let (source, destination) = pair(Program::Ringd);
    let [second, chained] = ["second", "chained"].map(|token| start(Program::Ringd, token, &[]));
    drop(Replicator::synced(&source, &destination, ""));
    let _replicators = [
        Replicator::synced(&source, &second, ""),
        Replicator::synced(&second, &chained, ""),
    ];
    assert_succeeds(switchover(&source, &destination, "--yes"));
    for standby in [&second, &chained] {
        wait::within(TIMEOUT, "the standby cluster is stale", || {
            read(standby, RangeRequest::key("key")) == Err(Some(Reason::StandbyBehind))
        });
    }
}

#[test]
fn rule_70_source_fails_only_the_reads_of_a_prefix_that_has_moved() {
    let (mut source, destination) = pair(Program::Ringd);
    put(&source, "/pods/1", "old");
    put(&source, "/nodes/1", "");
    drop(Replicator::synced(&source, &destination, "--prefix=/pods/"));
    let error = watch_error(&source, "/pods/", || {
        assert_succeeds(switchover(&source, &destination, "--yes"));
    });
    assert!(error.contains("cluster is fenced"), "{error}");
    assert_fails(run(&source, "watch /pods/1"), &["cluster is fenced"]);
    source.restart_cleanly();
    for moved in [RangeRequest::key("/pods/1"), RangeRequest::prefix("/")] {
        assert_eq!(read(&source, moved), Err(Some(Reason::Moved)));
    }
    assert_eq!(read(&source, RangeRequest::prefix("/nodes/")), Ok(1));
    assert_eq!(probe(&source, "/readyz"), 200);
    for operation in ["put /nodes/2 v", "get /nodes/1"] {
        let mut txn = ringctl(&["txn", "--endpoints", &source.address()]);
        let mut txn = txn.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let input = format!("value(\"/pods/1\") = \"old\"\n\n{operation}\n\n\n");
        txn.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let error = txn.wait_with_output().unwrap().stderr;
        assert!(String::from_utf8_lossy(&error).contains("cluster is fenced"));
    }
    assert_succeeds(run(&source, "promote --prefix=/pods/ --yes"));
    assert_eq!(read(&source, RangeRequest::prefix("/")), Ok(2));
}
