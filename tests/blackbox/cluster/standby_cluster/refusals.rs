//! States in which going on would open two clusters for the same keys, or send clients to an empty one.

use super::harness::*;
use ringd_client::Reason;
use ringd_client::proto::alarm_request::AlarmAction;
use ringd_client::proto::{AlarmRequest, AlarmType};
use support::server::{Program, Server};

fn wipe(server: &mut Server) {
    server.kill();
    std::fs::remove_dir_all(server.data_directory()).unwrap();
    server.restart();
}

#[test]
fn only_one_of_two_standbys_is_opened() {
    for program in [Program::Ringd, Program::Reference] {
        let ((source, first), second) = (pair(program), start(Program::Ringd, "second", &[]));
        drop([&first, &second].map(|standby| Replicator::synced(&source, standby, "")));
        assert_succeeds(switchover(&source, &first, "--yes"));
        assert_fails(switchover(&source, &second, "--yes"), &["already fenced for cluster"]);
        let report = assert_succeeds(switchover(&source, &second, "--undo")).out;
        assert!(report.contains("stays fenced"), "{report}");
        assert!(refusal(&source, "key").is_some());
        assert_eq!(refusal(&second, "key"), Some(Reason::StandbyCluster));
    }
}

#[test]
fn whole_cluster_does_not_move_while_a_prefix_is_fenced() {
    let ((source, whole), part) = (pair(Program::Ringd), start(Program::Ringd, "part", &[]));
    put(&source, "/pods/1", "");
    drop(Replicator::synced(&source, &whole, ""));
    drop(Replicator::synced(&source, &part, "--prefix=/pods/"));
    assert_succeeds(switchover(&source, &part, "--yes"));
    assert_fails(switchover(&source, &whole, "--yes"), &["promote --prefix"]);
    assert_eq!(refusal(&source, "other"), None);
    assert_succeeds(run(&source, "promote --prefix=/pods/ --yes"));
    assert_succeeds(switchover(&source, &whole, "--yes"));
}

#[test]
fn destination_that_has_lost_its_data_does_not_count_as_opened() {
    for program in [Program::Ringd, Program::Reference] {
        let (source, mut destination) = pair(program);
        put(&source, "key", "");
        let replicator = Replicator::synced(&source, &destination, "");
        wipe(&mut destination);
        replicator.assert_exits(1, "has lost its data");

        drop(Replicator::synced(&source, &destination, ""));
        assert_succeeds(switchover(&source, &destination, "--yes"));
        wipe(&mut destination);
        assert_fails(switchover(&source, &destination, "--yes"), &["has lost its data"]);
        if program == Program::Ringd {
            Replicator::start(&destination, &source, "").assert_exits(1, "has lost revisions");
            assert_eq!(refusal(&source, "key"), Some(Reason::Fenced));
        }
    }
}

#[test]
fn alarms_of_either_cluster_are_reported() {
    let (source, destination) = pair(Program::Ringd);
    drop(Replicator::synced(&source, &destination, ""));
    let alarm = |alarm: AlarmType| AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: cluster_id(&destination),
        alarm: alarm.into(),
    };
    // The source was fenced while it ran an older release.
    call(&source, alarm(AlarmType::Corrupt));
    assert!(control(&source, "replicate --status").contains("by an alarm"));
    assert_fails(run(&source, "promote --yes"), &["alarm disarm"]);
    assert_succeeds(switchover(&source, &destination, "--undo"));
    assert_eq!(refusal(&source, "key"), None);

    call(&destination, alarm(AlarmType::Nospace));
    assert_fails(switchover(&source, &destination, "--yes"), &["NOSPACE"]);
    assert_eq!(refusal(&source, "key"), None);
}

#[test]
fn replicator_exits_when_the_source_refuses_its_credentials() {
    let (source, destination) = pair(Program::Ringd);
    let replicator = Replicator::synced(&source, &destination, "");
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        assert_succeeds(run(&source, line));
    }
    replicator.assert_exits(1, "refuses the credentials");
}

#[test]
fn rule_51_fence_tells_apart_standbys_with_one_cluster_id() {
    for (program, flags) in [
        (Program::Ringd, ""),
        (Program::Ringd, "--prefix=k"),
        (Program::Reference, ""),
    ] {
        let ((source, first), twin) = (pair(program), start(Program::Ringd, "destination", &[]));
        assert_eq!(cluster_id(&first), cluster_id(&twin));
        put(&source, "key", "");
        drop([&first, &twin].map(|standby| Replicator::synced(&source, standby, flags)));
        assert_succeeds(switchover(&source, &first, "--yes"));
        assert_fails(
            switchover(&source, &twin, "--yes"),
            &["another standby with the destination's cluster ID"],
        );
        let report = assert_succeeds(switchover(&source, &twin, "--undo")).out;
        assert!(report.contains("stays fenced"), "{report}");
        assert_eq!(
            [&source, &first, &twin].map(|server| refusal(server, "key").is_none()),
            [false, true, false]
        );
    }
}

#[test]
fn standby_is_not_promoted_while_its_replicator_reaches_the_source() {
    let (source, standby) = pair(Program::Ringd);
    let _replicator = Replicator::synced(&source, &standby, "");
    assert_fails(run(&standby, "promote --yes"), &["the source is running", "switchover"]);
    assert_eq!(refusal(&standby, "key"), Some(Reason::StandbyCluster));
    source.signal("STOP");
    assert_succeeds(run(&standby, "promote --yes"));
}
