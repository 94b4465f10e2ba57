//! A copy of a store is about as large as its source, however it is made.

use crate::autopilot::{add_member, start};
use rand::{SeedableRng, seq::SliceRandom};
use ringd_proto::etcdserverpb::request_op::Request;
use std::path::Path;
use support::{
    block_on,
    cluster::Cluster,
    conversion::{export, ringctl, switch_to_ringd},
    etcd::{self, operation, put},
    exited::ProcessOutput,
    incompressible,
    server::{Program, Server},
    wait,
};

const FAMILIES: usize = 300;
const PODS: usize = 6;
/// Its share for dictionaries holds those of all families.
const BUDGET: &str = "--memory-budget=1GiB";

/// Creates the pods family by family, updates them in random order, and compacts.
async fn fill(server: &Server) {
    let channel = server.channel().await;
    let mut order: Vec<usize> = (0..FAMILIES * PODS).collect();
    let mut revision = 0;
    for version in 0..2 {
        let write = |pod: &usize| {
            let value = [
                incompressible((pod, version), 100),
                incompressible(pod / PODS, 1500).repeat(2),
            ]
            .concat();
            let key = format!("/registry/pods/shop/web{}-{pod}", pod / PODS);
            operation(Request::RequestPut(put(key, value)))
        };
        for pods in order.chunks(100) {
            let success = pods.iter().map(write).collect();
            let response = channel.txn(&etcd::txn_of(success)).await;
            revision = response.header.expect("a header").revision;
        }
        channel.defragment().await;
        order.shuffle(&mut rand_chacha::ChaCha8Rng::seed_from_u64(1));
    }
    channel.compact(revision, true).await;
    channel.defragment().await;
}

/// The size in use, once `member` has the pods.
fn size(cluster: &Cluster, member: usize) -> i64 {
    let mut status = None;
    wait::until("the member has the pods", || {
        status = block_on(cluster.status(member));
        let header = status.as_ref().and_then(|status| status.header);
        header.is_some_and(|header| header.revision > 1)
    });
    status.expect("a status").db_size_in_use
}

/// Replaces the data directory of a stopped member by a restore of `file`, and starts it.
fn restore(server: &mut Server, file: &Path) {
    std::fs::remove_dir_all(server.data_directory()).expect("the old directory is removed");
    let (name, url) = (server.name(), server.peer_url());
    let mut command = ringctl(server, &["snapshot", "restore", "--keep-revisions", "--name", name]);
    command.arg(file).arg(format!("--initial-cluster={name}={url}"));
    command.arg(format!("--initial-advertise-peer-urls={url}"));
    ProcessOutput::of(command).expect(0, &["restored"]);
    server.restart();
}

#[test]
fn restored_imported_and_replicated_copies_are_as_small_as_their_source() {
    let mut cluster = start(&[Program::Ringd], |_| vec![BUDGET]);
    block_on(fill(&cluster.members[0]));
    let source = size(&cluster, 0);
    assert!(
        source < (FAMILIES * PODS * 1000) as i64,
        "the source has dictionaries: {source}"
    );
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let [backup, pages] = ["backup.db", "pages"].map(|name| directory.path().join(name));
    let saved = cluster.etcdctl(&[0], &["snapshot", "save", backup.to_str().expect("UTF-8")]);
    assert_eq!(saved.code, Some(0), "{saved:?}");
    let mut copies = Vec::new();

    let server = &mut cluster.members[0];
    server.stop();
    std::fs::copy(server.page_file(), &pages).expect("a page file");
    export(server, Program::Ringd);
    switch_to_ringd(server);
    server.restart();
    copies.push(("import", size(&cluster, 0)));
    for (name, file) in [("restored page file", &pages), ("restored backup", &backup)] {
        cluster.members[0].stop();
        restore(&mut cluster.members[0], file);
        copies.push((name, size(&cluster, 0)));
    }
    // The log of a restored member lacks the writes, so the learner gets a snapshot.
    add_member(&mut cluster, "learner", &[BUDGET], true);
    copies.push(("learner", size(&cluster, 1)));
    let is_small = |(_, size): &(&str, i64)| *size <= source + source / 10;
    assert!(copies.iter().all(is_small), "{copies:?} for {source}");
}
