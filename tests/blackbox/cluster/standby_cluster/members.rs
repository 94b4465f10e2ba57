//! The role among a cluster's members, in its files and in its backups.

use super::harness::*;
use crate::autopilot;
use ringd_client::Reason;
use ringd_client::proto::admin::standby_change_request::Action;
use std::process::Command;
use support::bump::LARGE_BUMP;
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::{block_on, bump, conversion, incompressible, wait};

#[test]
fn member_that_gets_a_snapshot_is_a_standby_at_the_same_revision() {
    let source = start(Program::Ringd, "source", &[]);
    let mut cluster = autopilot::start(&[Program::Ringd; 3], |_| vec!["--snapshot-catchup-entries=1"]);
    assert!(cluster.members[2].stop().success());
    block_on(cluster.leader());
    let mut replicator = Replicator::between(&source.address(), &cluster.addresses().join(","), "--prefix=a/");
    replicator.wait_for_present();
    for number in 0..200 {
        put(&source, &format!("a/{number}"), incompressible(number, 100_000));
    }
    let last = put(&source, "other", "");
    replicator.wait_for_present();
    drop(replicator);
    cluster.members[2].restart();
    block_on(cluster.settle());
    assert!(cluster.sum_series(2, "etcd_network_snapshot_receive_success") > 0);
    assert_eq!(state(&cluster.members[2]), state(&cluster.members[0]));
    assert_eq!(revision(&cluster.members[2]), last);
    assert_eq!(refusal(&cluster.members[2], "a/0"), Some(Reason::StandbyCluster));
}

#[test]
fn rule_36_etcd_is_kept_out_of_a_fenced_cluster_and_never_replays_a_refused_write() {
    let mut cluster = autopilot::start(&[Program::Ringd; 3], |_| vec![]);
    let destination = start(Program::Ringd, "destination", &[]);
    change(&cluster.members[0], Action::Fence, &destination);
    let etcd = cluster.prepare_with(Program::Reference, "four", &["--log-level=info"]);
    block_on(cluster.add_member(0, etcd, true));
    assert_eq!(refusal(&cluster.members[1], "key"), Some(Reason::Fenced));
    block_on(cluster.spawn_added(etcd));
    let is_reported = || cluster.members[0].log().contains("or open the cluster");
    wait::until("the refusal", is_reported);
    assert!(!cluster.members[etcd].log().contains("elected leader"));
    change(&cluster.members[0], Action::Unfence, &destination);
    let written = put(&cluster.members[0], "key", "");
    let revision = || block_on(cluster.status(etcd)).and_then(|status| Some(status.header?.revision));
    assert_eq!(
        wait::until("etcd", || revision().filter(|revision| *revision > 1)),
        written
    );
    assert!(cluster.members[etcd].log().contains("applying snapshot"));
    Replicator::start(&destination, &cluster.members[0], "").assert_exits(1, "runs etcd or an older ringd");
}

fn page_format(server: &Server) -> Option<u8> {
    let file = std::fs::read(server.page_file()).unwrap();
    let metas = file.windows(9).filter(|bytes| bytes.starts_with(b"ringdpgs"));
    metas.map(|bytes| bytes[8]).min()
}

#[test]
fn backup_of_a_standby_restores_as_an_open_cluster_and_export_needs_one() {
    let (source, mut destination) = pair(Program::Ringd);
    put(&source, "key", "value");
    drop(Replicator::synced(&source, &destination, ""));
    let directory = support::TestDirectory::create().unwrap();
    let file = directory.path().join("db");
    bump::save(&destination, &file);
    for program in [Program::Ringd, Program::Reference] {
        let mut restored = prepare(program, "restored", &[]);
        bump::restore(&restored, &file, None, &[]);
        restored.restart();
        assert_eq!(restored.hash(0).0, source.hash(0).0);
        assert_eq!(refusal(&restored, "key"), None);
    }
    assert!(destination.stop().success());
    assert_eq!(page_format(&destination), Some(4));
    let export = conversion::ringctl(&destination, &["export", "--etcd-version=3.7"]);
    ProcessOutput::of(export).expect(1, &["is a standby or fenced"]);
    destination.restart();
    assert_succeeds(run(
        &destination,
        &format!("promote --yes --bump-revision={LARGE_BUMP}"),
    ));
    assert!(destination.stop().success());
    conversion::export(&mut destination, Program::Reference);
    destination.set_arguments(&[]);
    destination.restart();
    assert_eq!(put(&destination, "key", ""), LARGE_BUMP + 3);
}

/// The sample is a standby for `a/` that was stopped at revision 3, with the key `a/1`.
#[test]
fn stored_sample_of_format_4_opens() {
    let mut server = Server::prepare(Program::Ringd, &SMALL);
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/samples/standby-format-4.tar.gz");
    std::fs::create_dir_all(server.data_directory()).unwrap();
    let mut unpack = Command::new("tar");
    unpack.args(["-xzf", sample, "-C"]).arg(server.data_directory());
    ProcessOutput::of(unpack).expect(0, &[]);
    assert_eq!(page_format(&server), Some(4));
    server.restart();
    assert!(control(&server, "replicate --status").contains(r#"for the keys under "a/", at revision 3"#));
    assert_eq!(contents(&server), ["a/1=value"]);
    assert_eq!(refusal(&server, "a/1"), Some(Reason::StandbyCluster));
}
