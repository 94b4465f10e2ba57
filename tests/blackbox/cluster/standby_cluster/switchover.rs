//! `ringctl switchover`: finished, interrupted, undone and reversed.

use super::harness::*;
use ringd_client::proto::admin::StandbyChangeRequest;
use ringd_client::proto::admin::standby_change_request::Action;
use ringd_client::proto::{DeleteRangeRequest, LeaseKeepAliveRequest, WatchCreateRequest};
use ringd_client::{Client, Reason};
use support::block_on;
use support::bump::RAISED_REVISIONS;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::server::{Program, Server};

/// The revisions of the first `count` events under `prefix`, from `start_revision` on.
pub fn watched(server: &Server, prefix: &str, start_revision: i64, count: usize) -> Vec<i64> {
    block_on(async {
        let client = Client::connect([server.address()]).await.unwrap();
        let request = WatchCreateRequest::prefix(prefix).with_start_revision(start_revision);
        let (mut watcher, mut revisions) = (client.watch(request).await.unwrap(), Vec::new());
        while revisions.len() < count {
            let events = watcher.next().await.unwrap().unwrap().events;
            revisions.extend(events.into_iter().map(|event| event.kv.unwrap().mod_revision));
        }
        revisions
    })
}

#[test]
fn switchover_moves_writes_watches_and_leases_and_can_be_reversed() {
    let (mut first, second) = pair(Program::Ringd);
    let replicator = Replicator::synced(&first, &second, "");
    grant(&first, 7, 1000);
    let seen = put_leased(&first, "key", "seen", 7);
    assert_fails(switchover(&first, &second, ""), &["not confirmed"]);
    Replicator::start(&second, &first, "").assert_exits(1, "the source is the standby of the destination");
    let missed = put(&first, "key", "missed");
    let report = assert_succeeds(switchover(&first, &second, "--yes")).out;
    assert!(
        report.contains("so is HashKV") && report.contains("open at revision 3"),
        "{report}"
    );
    replicator.assert_exits(0, "has been opened");
    first.kill();
    first.restart();
    assert_eq!(refusal(&first, "key"), Some(Reason::Fenced));
    assert_eq!(
        try_call(&first, LeaseKeepAliveRequest { id: 7 }).err(),
        Some(Some(Reason::Fenced))
    );
    assert_eq!(call(&second, LeaseKeepAliveRequest { id: 7 }).ttl, 1000);
    let later = put(&second, "key", "later");
    assert_eq!(watched(&second, "key", seen + 1, 2), [missed, later]);
    assert!(
        assert_succeeds(switchover(&first, &second, "--yes"))
            .out
            .contains("already finished")
    );
    assert_fails(switchover(&first, &second, "--undo"), &["cannot be undone"]);
    assert!(control(&first, "replicate --status").contains("is fenced, at revision 3"));

    let _replicator = Replicator::synced(&second, &first, "");
    assert_succeeds(switchover(&second, &first, "--yes"));
    assert_converges(&second, &first);
    assert_eq!(
        (refusal(&first, "key"), refusal(&second, "key")),
        (None, Some(Reason::Fenced))
    );
}

#[test]
fn rule_51_switchover_that_died_after_any_step_is_undone_or_finished() {
    for has_fenced in [false, true] {
        let (source, destination) = pair(Program::Ringd);
        drop(Replicator::synced(&source, &destination, ""));
        let interrupt = || {
            put(&source, "acknowledged", "");
            change(&destination, Action::Follow, &source);
            if has_fenced {
                change(&source, Action::Fence, &destination);
                assert_eq!(refusal(&source, "key"), Some(Reason::Fenced));
            }
        };
        interrupt();
        let in_flight = StandbyChangeRequest {
            action: Action::Open.into(),
            epoch: state(&destination).epoch,
            ..Default::default()
        };
        assert_succeeds(switchover(&source, &destination, "--undo"));
        assert_eq!(
            try_call(&destination, in_flight).err(),
            Some(Some(Reason::StandbyEpochChanged))
        );
        let refusals = || (refusal(&source, "key"), refusal(&destination, "key"));
        assert_eq!(refusals(), (None, Some(Reason::StandbyCluster)));

        interrupt();
        let in_flight = StandbyChangeRequest {
            action: Action::Unfence.into(),
            epoch: state(&source).epoch,
            cluster_id: cluster_id(&destination),
            ..Default::default()
        };
        assert_succeeds(switchover(&source, &destination, "--yes"));
        assert_eq!(
            try_call(&source, in_flight).err(),
            Some(Some(Reason::StandbyEpochChanged))
        );
        assert_converges(&source, &destination);
        assert_eq!(refusals(), (Some(Reason::Fenced), None));
    }
}

#[test]
fn fenced_source_whose_destination_is_lost_is_promoted() {
    let (source, mut destination) = pair(Program::Ringd);
    change(&source, Action::Fence, &destination);
    destination.kill();
    assert_succeeds(run(&source, "promote --yes --bump-revision=50"));
    assert!(
        RAISED_REVISIONS.contains(&put(&source, "key", "")),
        "a small amount gives way"
    );
}

#[test]
fn etcd_is_fenced_by_an_alarm_that_survives_its_restart() {
    for program in [Program::Reference, Program::Etcd351] {
        let (mut source, destination) = pair(program);
        drop(Replicator::synced(&source, &destination, ""));
        grant(&source, 7, 1000);
        put_leased(&source, "key", "", 7);
        let alarm = ringd_client::proto::AlarmRequest {
            action: ringd_client::proto::alarm_request::AlarmAction::Activate.into(),
            member_id: cluster_id(&destination),
            alarm: ringd_client::proto::AlarmType::Corrupt.into(),
        };
        call(&source, alarm);
        assert_succeeds(switchover(&source, &destination, "--undo"));
        assert_eq!(refusal(&source, "after the undo"), None);

        let report = assert_succeeds(switchover(&source, &destination, "--yes --writers-stopped")).out;
        assert!(
            report.contains("CORRUPT alarm") && report.contains("so is HashKV"),
            "{report}"
        );
        assert_converges(&source, &destination);
        source.kill();
        source.spawn().unwrap();
        assert_eq!(refusal(&source, "key"), Some(Reason::Corrupt));
        assert_eq!(
            try_call(&source, DeleteRangeRequest::key("key")).err(),
            Some(Some(Reason::Corrupt))
        );
        assert_eq!(refusal(&destination, "key"), None);
    }
}

#[test]
fn each_cluster_has_its_own_tls_flags() {
    let [(source, source_tls), (destination, destination_tls)] = ["source", "destination"].map(|name| {
        let authority = CertificateAuthority::new(name);
        let files = TlsFiles::of(&authority, &authority.certify("member"));
        (start(Program::Ringd, name, &as_args(&files.for_clients())), files)
    });
    let tls = |files: &TlsFiles, prefix: &str| {
        let flags = [("cacert", "ca.crt"), ("cert", "server.crt"), ("key", "server.key")];
        let flags = flags.map(|(flag, file)| format!("--{prefix}{flag}={}", files.path(file).display()));
        flags.join(" ")
    };
    let flags = format!("{} {}", tls(&source_tls, ""), tls(&destination_tls, "dest-"));
    assert_succeeds(run(&source, &format!("put key secret {}", tls(&source_tls, ""))));
    let _replicator = Replicator::synced(&source, &destination, &flags);
    let bumped = switchover(&source, &destination, &format!("--yes --bump-revision=5 {flags}"));
    assert!(
        bumped.error.contains("only to a standby for prefixes"),
        "{}",
        bumped.error
    );
    assert_succeeds(switchover(&source, &destination, &format!("--yes {flags}")));
    let found = assert_succeeds(run(&destination, &format!("get key {}", tls(&destination_tls, ""))));
    assert_eq!(found.out, "key\nsecret\n");
}

#[test]
fn messages_name_the_other_cluster_by_its_id_and_not_by_the_fence() {
    let (first, second) = pair(Program::Ringd);
    drop(Replicator::synced(&first, &second, ""));
    assert_succeeds(switchover(&first, &second, "--yes"));
    let assert_names_second = |line: &str, words: &str| {
        let output = run(&first, line);
        let text = output.out + &output.error;
        let (_, rest) = text.split_once(words).unwrap_or_else(|| panic!("{text}"));
        let (digits, _) = rest.split_once("...").unwrap_or_else(|| panic!("{text}"));
        let id = format!("{:x}", cluster_id(&second));
        assert_eq!(digits, &id[..id.len() - 9], "{text}");
    };
    assert_names_second("replicate --status", "for cluster ");
    assert_names_second("promote", "does not stop cluster ");
    // The former source now follows the ID of its fence.
    drop(Replicator::synced(&second, &first, ""));
    assert_names_second("replicate --status", "a standby of cluster ");
    assert_names_second("promote", "does not stop cluster ");
}
