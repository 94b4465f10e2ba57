//! A standby cluster follows a source that fills up and is cured.

use super::harness::*;
use ringd_client::Reason;
use ringd_client::proto::admin::StandbyStatusRequest;
use ringd_client::proto::{DeleteRangeRequest, PutRequest, StatusRequest, TxnRequest};
use support::server::{Program, Server};
use support::{incompressible, wait};

const QUOTA: [&str; 1] = ["--quota-backend-bytes=4000000"];

fn fill(server: &Server) {
    let put = |key| {
        try_call(
            server,
            PutRequest::new(format!("big/{key}"), incompressible(key, 100_000)),
        )
    };
    wait::until("NOSPACE", || {
        assert_eq!((0..1000).find_map(|key| put(key).err()), Some(Some(Reason::NoSpace)));
        control(server, "alarm list").contains("NOSPACE")
    });
}

fn cure(source: &Server, standby: &Server, replicator: &mut Replicator) {
    let deletion = call(source, DeleteRangeRequest::prefix("big/")).revision();
    replicator.wait_for_present();
    source.compact(deletion);
    wait::until("the cure", || refusal(source, "key").is_none());
    assert_converges(source, standby);
    wait::until("space", || call(standby, StandbyStatusRequest {}).shortage.is_empty());
}

#[test]
fn standby_with_the_same_or_a_lower_quota_follows_a_full_source_and_its_cure() {
    for quota in [QUOTA, ["--quota-backend-bytes=2000000"]] {
        let source = start(Program::Ringd, "source", &QUOTA);
        let standby = start(Program::Ringd, "standby", &quota);
        let mut replicator = Replicator::synced(&source, &standby, "");
        fill(&source);
        assert_converges(&source, &standby);
        if quota != QUOTA {
            wait::until("the shortage", || {
                !call(&standby, StandbyStatusRequest {}).shortage.is_empty()
            });
            assert_fails(
                switchover(&source, &standby, "--yes"),
                &["NOSPACE", "--quota-backend-bytes"],
            );
        }
        cure(&source, &standby, &mut replicator);
        drop(replicator);
        control(&standby, "promote --yes");
        assert_eq!(refusal(&standby, "key"), None);
        fill(&standby);
    }
}

#[test]
fn full_source_that_becomes_a_standby_disarms_its_alarm() {
    let mut small = start(Program::Ringd, "small", &QUOTA);
    let large = start(Program::Ringd, "large", &[]);
    fill(&small);
    drop(Replicator::synced(&small, &large, ""));
    assert_succeeds(switchover(&small, &large, "--yes"));
    small.kill();
    small.spawn().unwrap();
    put(&large, "big/more", incompressible(0, 100_000));
    cure(&large, &small, &mut Replicator::start(&large, &small, ""));
    assert_eq!(control(&small, "alarm list"), "");
}

/// How much of its share of the memory budget the index takes, once that is exceeded; 0 before.
fn index_percent(server: &Server) -> u64 {
    let errors = call(server, StatusRequest {}).errors.concat();
    let mut numbers = errors.split([' ', ':']).filter_map(|word| word.parse::<u64>().ok());
    numbers
        .next()
        .zip(numbers.next())
        .map_or(0, |(bytes, share)| 100 * bytes / share)
}

#[test]
fn standby_with_a_full_index_takes_deletions_and_a_compaction_that_is_queued_behind_a_put() {
    let source = start(Program::Ringd, "source", &[]);
    let standby = start(Program::Ringd, "standby", &["--memory-budget=64MiB"]);
    let replicator = Replicator::synced(&source, &standby, "");
    let follow = |written: i64| wait::until("the revision", || revision(&standby) == written);
    let padding = "k".repeat(8000);
    for round in (0..).take_while(|_| index_percent(&standby) < 112) {
        let puts = (0..100).map(|key| PutRequest::new(format!("{round:03}/{key}/{padding}"), ""));
        follow(call(&source, puts.fold(TxnRequest::new(), TxnRequest::then)).revision());
    }
    follow(call(&source, DeleteRangeRequest::prefix("00")).revision());
    let refused = put(&source, "key", "");
    wait::until("the refusal", || replicator.log().contains("database space exceeded"));
    assert_eq!(revision(&standby), refused - 1);
    source.compact(refused);
    follow(put(&source, "key", ""));
    assert_eq!(control(&standby, "alarm list"), "");
}
