//! etcd continues a key's history from a database that ringd has made right after a compaction.

use ringd_proto::etcdserverpb as pb;

use crate::autopilot::{arguments, start};
use support::{
    bump, conversion, etcd,
    server::{Program, Server},
    wait,
};

const FLAGS: [&str; 2] = ["--cores=1", "--memory-budget=128MiB"];

/// Gives a key a history of which the compaction keeps one record: version 3 of a creation at revision 4.
fn recreate_and_compact(server: &Server) {
    server.put("key", "first");
    server.call::<()>(etcd::DELETE_RANGE, &etcd::delete("key"));
    let revisions = ["1", "2", "3"].map(|value| server.put("key", value));
    assert_eq!(revisions, [4, 5, 6]);
    server.compact(6);
}

/// The key's create revision and version, from a server's own state.
fn history(server: &Server) -> Option<(i64, i64)> {
    let get = etcd::get_serializable("key");
    let response: pb::RangeResponse = server.call(etcd::RANGE, &get);
    response.kvs.first().map(|found| (found.create_revision, found.version))
}

fn assert_continued_by_etcd(server: &mut Server) {
    server.set_arguments(&[]);
    server.restart();
    server.put("key", "4");
    assert_eq!(history(server), Some((4, 4)));
}

#[test]
fn export_and_backup_after_a_compaction_keep_versions() {
    let mut server = Server::start(Program::Ringd, &FLAGS);
    recreate_and_compact(&server);
    let directory = support::TestDirectory::create().expect("a directory");
    let (backup, mut restored) = (
        directory.path().join("backup"),
        Server::prepare(Program::Reference, &[]),
    );
    bump::save(&server, &backup);
    bump::restore(&restored, &backup, None, &[]);
    assert_continued_by_etcd(&mut restored);

    server.kill();
    conversion::export(&mut server, Program::Reference);
    assert_continued_by_etcd(&mut server);
}

#[test]
fn snapshot_after_a_compaction_keeps_versions() {
    let mut cluster = start(&[Program::Ringd], |_| vec!["--snapshot-catchup-entries=0"]);
    recreate_and_compact(&cluster.members[0]);
    let new = cluster.prepare_with(Program::Reference, "two", &arguments(Program::Reference, &[]));
    support::block_on(cluster.add_member(0, new, true));
    // A backup makes the checkpoint that the leader then sends.
    let directory = support::TestDirectory::create().expect("a directory");
    bump::save(&cluster.members[0], &directory.path().join("backup"));
    cluster.members[new].spawn().expect("etcd starts");
    let learner = &cluster.members[new];
    wait::until("etcd serves", || {
        learner.log().contains("ready to serve client requests")
    });
    cluster.members[0].put("key", "4");
    wait::until("etcd applies the put", || history(learner) != Some((4, 3)));
    assert_eq!(history(learner), Some((4, 4)));
    assert!(learner.log().contains("applying snapshot"), "{}", learner.log());
}
