//! Delta entries on real processes: what they save, and every way in which a log with them is read.

use std::process::Command;

use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;

use crate::autopilot::{arguments, start};
use support::{
    block_on, bump,
    cluster::Cluster,
    conversion, etcd,
    exited::ProcessOutput,
    incompressible,
    server::{Program, Server},
    updates::{OBJECT_BYTES, UpdatedObjects, delta_entries, guarded_put, object},
    users::{self, AuthTokenClient},
    wait,
};

const ALWAYS: [&str; 3] = ["--cores=1", "--memory-budget=128MiB", "--value-deltas=always"];
const NEVER: &str = "--value-deltas=never";

fn await_feature(cluster: &Cluster, members: std::ops::Range<usize>, is_on: bool) {
    let value = |member| cluster.sum_series(member, r#"ringd_cluster_feature_enabled{name="deltas"}"#);
    wait::until("the feature follows the members", || {
        members.clone().all(|member| value(member) == u64::from(is_on))
    });
}

/// Three members that have updated the objects with delta entries.
fn updated_cluster() -> (Cluster, UpdatedObjects) {
    let cluster = start(&[Program::Ringd; 3], |_| vec![]);
    await_feature(&cluster, 0..3, true);
    let mut objects = UpdatedObjects::default();
    objects.update(&cluster.members[0], 4);
    assert!(delta_entries(&cluster.members[0]) > 0);
    (cluster, objects)
}

fn restart_all(cluster: &mut Cluster) {
    cluster.spawn_all();
    cluster.wait();
}

#[test]
fn update_through_a_follower_sends_a_small_part_of_the_object_unless_it_is_encrypted() {
    let (mut cluster, mut objects) = updated_cluster();
    let follower = (block_on(cluster.leader()) + 1) % 3;
    let sent = |cluster: &Cluster| -> u64 {
        let of = |member| cluster.sum_series(member, "etcd_network_peer_sent_bytes_total");
        (0..3).map(of).sum()
    };
    block_on(cluster.settle());
    let before = sent(&cluster);
    objects.update(&cluster.members[follower], 20);
    // The transactions whose compare fails count too. Without deltas, each crosses three links.
    let per_transaction = (sent(&cluster) - before) / 200;
    assert!(per_transaction < 3 * OBJECT_BYTES as u64 / 10, "{per_transaction}");

    block_on(cluster.settle());
    let (member, mut revision) = (&cluster.members[follower], 0);
    let before = delta_entries(member);
    for version in 0..5 {
        let txn = guarded_put(etcd::put("/secret", incompressible(version, OBJECT_BYTES)), revision);
        let response: pb::TxnResponse = member.call(etcd::TXN, &txn);
        revision = response.header.expect("a header").revision;
    }
    assert_eq!(delta_entries(member), before);
    cluster.members.iter().for_each(|member| objects.assert_stored(member));
}

#[test]
fn log_is_replayed_and_sent_to_a_lagging_member_after_its_bases_are_compacted() {
    let (mut cluster, mut objects) = updated_cluster();
    block_on(cluster.settle());
    assert!(cluster.members[2].stop().success());
    block_on(cluster.leader());
    for _ in 0..2 {
        cluster.members[0].compact(objects.update(&cluster.members[0], 3));
    }
    objects.update(&cluster.members[1], 3);
    cluster.members[..2].iter_mut().for_each(Server::kill);
    restart_all(&mut cluster);
    block_on(cluster.settle());
    cluster.members.iter().for_each(|member| objects.assert_stored(member));
    assert_eq!(cluster.sum_series(2, "etcd_network_snapshot_receive_success"), 0);
    assert!(delta_entries(&cluster.members[2]) >= 45);
}

#[test]
fn etcd_joins_a_cluster_whose_log_has_delta_entries() {
    for is_compacted in [false, true] {
        let (mut cluster, mut objects) = updated_cluster();
        let revision = objects.update(&cluster.members[1], 1);
        if is_compacted {
            cluster.members[0].compact(revision);
        }
        let etcd = cluster.prepare_with(Program::Reference, "four", &arguments(Program::Reference, &[]));
        let id = block_on(cluster.add_member(0, etcd, true));
        objects.update(&cluster.members[1], 1);
        block_on(cluster.spawn_added(etcd));
        await_feature(&cluster, 0..3, false);
        block_on(cluster.promote_member(0, id));
        let log = cluster.members[etcd].log();
        assert!(!is_compacted || log.contains("applying snapshot"), "{log}");
        block_on(cluster.transfer_leadership(etcd));
        objects.update(&cluster.members[0], 1);
        block_on(cluster.settle());
        objects.assert_stored(&cluster.members[etcd]);
    }
}

#[test]
fn killed_member_is_exported_and_continues_as_etcd() {
    let (mut cluster, mut objects) = updated_cluster();
    block_on(cluster.settle());
    cluster.members[2].kill();
    block_on(cluster.leader());
    objects.update(&cluster.members[0], 2);
    conversion::export(&mut cluster.members[2], Program::Reference);
    cluster.members[2].set_arguments(&arguments(Program::Reference, &[]));
    cluster.members[2].restart();
    await_feature(&cluster, 0..2, false);
    objects.update(&cluster.members[1], 1);
    block_on(cluster.settle());
    objects.assert_stored(&cluster.members[2]);
}

#[test]
fn rolling_restarts_turn_the_feature_off_and_on() {
    let (mut cluster, mut objects) = updated_cluster();
    for (flags, is_on) in [(&[NEVER][..], false), (&[], true)] {
        for at in 0..3 {
            cluster.members[at].kill();
            block_on(cluster.leader());
            objects.update(&cluster.members[(at + 1) % 3], 1);
            cluster.members[at].set_arguments(&arguments(Program::Ringd, flags));
            cluster.members[at].restart();
            objects.update(&cluster.members[at], 1);
        }
        await_feature(&cluster, 0..3, is_on);
        block_on(cluster.settle());
        let before = delta_entries(&cluster.members[0]);
        objects.update(&cluster.members[0], 1);
        assert_eq!(delta_entries(&cluster.members[0]) > before, is_on);
    }
    block_on(cluster.settle());
    cluster.members.iter().for_each(|member| objects.assert_stored(member));
}

#[test]
fn offline_commands_and_a_new_cluster_read_the_log_of_a_killed_member() {
    let (mut cluster, objects) = updated_cluster();
    let directory = support::TestDirectory::create().expect("a directory");
    // The commit index in the WAL lags, so give it a later write.
    cluster.members[0].put("/later", "");
    cluster.members.iter_mut().for_each(Server::kill);
    let survivor = &mut cluster.members[0];
    ProcessOutput::of(conversion::ringctl(survivor, &["dump-logs"])).expect(0, &["/pods/4", "against revision"]);

    let mut restored = Server::prepare(Program::Ringd, &ALWAYS[..2]);
    let copy = directory.path().join("copy");
    conversion::copy_over(&survivor.data_directory(), &copy);
    bump::restore(&restored, &copy.join("member/snap/db"), None, &["--skip-hash-check"]);
    restored.restart();
    objects.assert_stored(&restored);

    survivor.set_arguments(&[ALWAYS[0], ALWAYS[1], "--force-new-cluster=true"]);
    survivor.restart();
    objects.assert_stored(survivor);
}

#[test]
fn only_member_makes_delta_entries_only_if_asked() {
    for (flags, has_deltas) in [(&ALWAYS[..2], false), (&ALWAYS[..], true)] {
        let (mut server, mut objects) = (Server::start(Program::Ringd, flags), UpdatedObjects::default());
        objects.update(&server, 3);
        server.kill();
        server.set_arguments(&[ALWAYS[0], ALWAYS[1], NEVER]);
        server.restart();
        objects.assert_stored(&server);
        assert_eq!(delta_entries(&server) > 0, has_deltas);
    }
}

#[test]
fn page_file_is_marked_for_older_releases_although_the_member_is_idle() {
    let server = Server::start(Program::Ringd, &ALWAYS);
    let txn = guarded_put(etcd::put("/key", "v".repeat(OBJECT_BYTES)), 0);
    server.call::<()>(etcd::TXN, &txn);
    let path = server.page_file();
    wait::until("both meta pages name the WAL's version", || {
        let file = std::fs::read(&path).expect("the page file");
        let is_marked = |start: &[u8]| start.starts_with(b"ringdpgs") && start[8] > 200;
        file.windows(9).take(16 << 10).filter(|start| is_marked(start)).count() == 2
    });
}

#[test]
fn rule_47_user_who_may_not_read_a_key_gets_no_delta_against_it() {
    let server = Server::start(Program::Ringd, &[&ALWAYS[..], &["--bcrypt-cost=4"]].concat());
    let revision = server.put("/key", object(0, 0, OBJECT_BYTES));
    let txn = guarded_put(etcd::put("/key", object(0, 1, OBJECT_BYTES)), revision);
    server.call::<()>(etcd::ROLE_ADD, &pb::AuthRoleAddRequest { name: "writer".into() });
    let permit = users::permit("writer", Type::Write, "/", "0");
    server.call::<()>(etcd::ROLE_GRANT_PERMISSION, &permit);
    server.call::<()>(etcd::USER_ADD, &users::user("ann", "ann"));
    server.call::<()>(etcd::USER_GRANT_ROLE, &users::grant("ann", "writer"));
    server.with_channel(async |channel| {
        let root = users::enable(&channel).await;
        let ann = AuthTokenClient::login(&channel, "ann", "ann").await.expect("a login");
        assert!(ann.call::<()>(&channel, etcd::TXN, &txn).await.is_err());
        assert_eq!(delta_entries(&server), 0);
        root.call::<()>(&channel, etcd::TXN, &txn).await.expect("an update");
        assert_eq!(delta_entries(&server), 1);
    });
}

/// The sample is the directory of a killed member, as this test writes it to `RINGD_FIXTURE` if that is set.
#[test]
fn stored_sample_of_wal_version_2_is_replayed() {
    let mut objects = UpdatedObjects::default();
    let mut writer = Server::start(Program::Ringd, &ALWAYS);
    objects.update(&writer, 3);
    writer.kill();
    if let Ok(into) = std::env::var("RINGD_FIXTURE") {
        let mut pack = Command::new("tar");
        pack.args([
            "--sparse",
            "--hole-detection=raw",
            "--owner=0",
            "--group=0",
            "-czf",
            &into,
            "-C",
        ]);
        pack.arg(writer.data_directory()).arg(".");
        ProcessOutput::of(pack).expect(0, &[]);
    }
    let mut server = Server::prepare(Program::Ringd, &ALWAYS[..2]);
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/samples/wal-version-2.tar.gz");
    std::fs::create_dir_all(server.data_directory()).expect("a directory");
    let mut unpack = Command::new("tar");
    unpack.args(["-xzf", sample, "-C"]).arg(server.data_directory());
    ProcessOutput::of(unpack).expect(0, &[]);
    server.restart();
    objects.assert_stored(&server);
    assert!(delta_entries(&server) >= 5);
}
