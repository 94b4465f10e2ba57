//! Members are killed or restarted while clients write and read.

mod connections;
mod stuck;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use ringd_proto::etcdserverpb as pb;

use support::{
    block_on,
    cluster::Cluster,
    etcd::{PUT, RANGE, get, get_prefix, put},
    failover::FailoverClient,
    grpc::Channel,
    server::Program,
    wait,
};

/// Number of concurrent writers.
const CLIENTS: usize = 4;

/// State shared by the clients.
#[derive(Default)]
struct SharedWorkloadState {
    /// Number of acknowledged writes.
    acknowledged: Cell<u64>,
    /// The acknowledged revision of each key.
    revisions: RefCell<BTreeMap<String, i64>>,
    stop: Cell<bool>,
}

/// Writes keys through one member, and reads each back immediately through another.
async fn write(load: Rc<SharedWorkloadState>, addresses: Vec<String>, number: usize) {
    let client = |at: usize| FailoverClient::new(addresses.clone(), at);
    let (mut writer, mut reader) = (client(number), client(number + 1));
    let mut last_revision = 0;
    for count in 0.. {
        if load.stop.get() {
            return;
        }
        let key = format!("load/{number}/{count:08}");
        let written: pb::PutResponse = writer.call(PUT, &put(&key, &key)).await;
        let revision = written.header.expect("a header").revision;
        assert!(
            revision > last_revision,
            "{key}: revision {revision} after {last_revision}"
        );
        load.revisions.borrow_mut().insert(key.clone(), revision);
        load.acknowledged.set(load.acknowledged.get() + 1);
        let read: pb::RangeResponse = reader.call(RANGE, &get(&key)).await;
        let row = read
            .kvs
            .first()
            .unwrap_or_else(|| panic!("{key} was acknowledged and is not read"));
        // A retried write may have been applied twice.
        assert!(
            row.value == key.as_bytes() && row.mod_revision >= revision,
            "{row:?}, not {revision}"
        );
        last_revision = read.header.expect("a header").revision.max(revision);
    }
}

/// Disturbs a cluster under load, then checks that every member has every acknowledged write.
fn under_load(disturb: impl AsyncFnOnce(&mut Cluster, &SharedWorkloadState)) {
    let mut cluster = Cluster::of_three(Program::subject());
    block_on(tokio::task::LocalSet::new().run_until(async move {
        let load = Rc::new(SharedWorkloadState::default());
        let clients = (0..CLIENTS).map(|number| {
            let writing = write(load.clone(), cluster.addresses(), number);
            tokio::task::spawn_local(writing)
        });
        let clients: Vec<_> = clients.collect();
        progress(&load, 20).await;
        disturb(&mut cluster, &load).await;
        progress(&load, 20).await;
        load.stop.set(true);
        for client in clients {
            client.await.expect("a client detected a violation");
        }
        cluster.wait();
        for address in cluster.addresses() {
            let channel = Channel::connect(&address).await.expect("a connection");
            let found = channel.range(&get_prefix("load/")).await;
            let rows = found.kvs.iter().map(|row| (row.key.to_vec(), row.mod_revision));
            let rows: BTreeMap<Vec<u8>, i64> = rows.collect();
            for (key, revision) in load.revisions.borrow().iter() {
                let found = rows.get(key.as_bytes());
                assert!(
                    found.is_some_and(|found| found >= revision),
                    "{key}: {found:?}, not {revision}"
                );
            }
        }
        cluster.settle().await;
    }));
}

/// Waits until `writes` more writes are acknowledged.
async fn progress(load: &SharedWorkloadState, writes: u64) {
    let wanted = load.acknowledged.get() + writes;
    wait::until_async("writes are acknowledged", async || load.acknowledged.get() >= wanted).await;
}

#[test]
fn all_members_killed_lose_nothing() {
    under_load(async |cluster, _| {
        cluster.members.iter_mut().for_each(|member| member.kill());
        cluster.spawn_all();
        cluster.wait();
    });
}

#[test]
fn a_rolling_restart_loses_nothing() {
    under_load(async |cluster, load| {
        for member in 0..cluster.members.len() {
            cluster.members[member].signal("TERM");
            progress(load, 20).await;
            let status = cluster.members[member].wait_for_exit();
            assert!(status.success(), "{status}");
            cluster.members[member].spawn().expect("the member restarts");
            cluster.wait();
            progress(load, 20).await;
        }
    });
}

#[test]
fn killed_leader_is_replaced_and_catches_up() {
    under_load(async |cluster, load| {
        let leader = cluster.leader().await;
        cluster.members[leader].kill();
        progress(load, 50).await;
        assert_ne!(cluster.leader().await, leader);
        cluster.members[leader].spawn().expect("the member restarts");
    });
}
