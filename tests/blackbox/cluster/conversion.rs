//! Import and export of one member of an etcd cluster.

use futures::StreamExt;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use std::fs;
use std::io::Read;
use support::cluster::Cluster;
use support::conversion::{
    LAZY_COMMITS, RootUserConnection, describe, expect_keys, expect_same, export, import, kill_under_load, populate,
    ringctl, switch_to_ringd,
};
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::{block_on, etcd, wait};

/// Both servers log this when they install a snapshot from the leader.
const SNAPSHOT_INSTALLED: &str = "applied snapshot";

fn flags(program: Program) -> Vec<&'static str> {
    let mut flags = vec!["--snapshot-count=100", "--strict-reconfig-check=false"];
    flags.extend(LAZY_COMMITS.iter().filter(|_| program == Program::Etcd351));
    flags
}

/// Three voters, of which the third joined as a learner. etcd 3.5.1 leaves that promotion out of its database.
async fn cluster_with_a_promoted_member(program: Program) -> Cluster {
    let mut cluster = Cluster::start_with(&[program; 2], &flags(program));
    let third = cluster.prepare_with(program, "three", &flags(program));
    let id = cluster.add_member(0, third, true).await;
    cluster.spawn_added(third).await;
    cluster.promote_member(0, id).await;
    cluster.wait();
    cluster
}

/// Starts a member, and asserts that it reaches the state of another one without a snapshot.
fn expect_rejoins(cluster: &mut Cluster, member: usize, other: usize, keys: &[String]) {
    let logged = cluster.members[member].log().len();
    cluster.members[member].set_overrides(&["--log-level=info".to_string()]);
    cluster.members[member].spawn().expect("the member starts");
    // Entries that were in flight at the kill may still be committed.
    block_on(wait::until_async("the members agree on the revision", async || {
        let sessions = [member, other].map(|member| RootUserConnection::open(&cluster.members[member]));
        let [first, second] = sessions;
        first.await.describe().await[0] == second.await.describe().await[0]
    }));
    let found = describe(&cluster.members[member]);
    expect_same(&found, &describe(&cluster.members[other]));
    expect_keys(&found, keys);
    assert!(!cluster.members[member].log()[logged..].contains(SNAPSHOT_INSTALLED));
}

/// Pauses the followers and gives the leader an entry that it cannot commit. Returns the leader and its status, or
/// `None` if it lost its leadership before the entry was in its WAL.
async fn append_uncommitted_entry(cluster: &Cluster) -> Option<(usize, pb::StatusResponse)> {
    let mut found = None;
    for (number, member) in cluster.members.iter().enumerate() {
        let root = RootUserConnection::open(member).await;
        let status: pb::StatusResponse = root.call(etcd::STATUS, &pb::StatusRequest {}).await;
        if status.header.is_some_and(|own| own.member_id == status.leader) {
            found = Some((number, root, status));
        }
    }
    let (leader, root, status) = found?;
    let signal_followers = |name| {
        let followers = (0..3).filter(|member| *member != leader);
        followers.for_each(|member| cluster.members[member].signal(name));
    };
    let segment = "member/wal/0000000000000000-0000000000000000.wal";
    let segment = cluster.members[leader].data_directory().join(segment);
    let is_written = async || {
        let (file, mut bytes) = (fs::File::open(&segment).expect("the first segment"), Vec::new());
        file.take(2 << 20).read_to_end(&mut bytes).expect("its records");
        bytes.windows(12).any(|window| window == b"/uncommitted")
    };
    let put = etcd::put("/uncommitted", "");
    signal_followers("STOP");
    tokio::select! {
        is_committed = root.succeeds(etcd::PUT, &put) => assert!(!is_committed),
        () = wait::until_async("the entry is in the WAL", is_written) => {}
    }
    if is_written().await {
        return Some((leader, status));
    }
    signal_followers("CONT");
    None
}

fn check_member_converts_both_ways(program: Program) {
    let mut cluster = block_on(cluster_with_a_promoted_member(program));
    let learner = Server::prepare(program, &[]);
    let mut keys = block_on(async {
        cluster.transfer_leadership(0).await;
        let root = populate(&cluster.members[0]).await;
        // This membership change is in the raft log, but every member rejects it.
        assert!(!root.add_learner(&cluster.members[1].peer_url()).await);
        assert!(root.add_learner(&learner.peer_url()).await);
        let raise_alarm = async |root: &RootUserConnection| root.set_alarm(AlarmAction::Activate).await;
        kill_under_load(&mut cluster.members[2], "/etcd", raise_alarm).await
    });
    switch_to_ringd(&mut cluster.members[2]);
    expect_rejoins(&mut cluster, 2, 1, &keys);

    keys.extend(block_on(async {
        let root = RootUserConnection::open(&cluster.members[2]).await;
        root.set_alarm(AlarmAction::Deactivate).await;
        kill_under_load(&mut cluster.members[2], "/ringd", async |_| {}).await
    }));
    export(&mut cluster.members[2], program);
    expect_rejoins(&mut cluster, 2, 1, &keys);

    let appended = (0..5).find_map(|_| block_on(append_uncommitted_entry(&cluster)));
    let (leader, status) = appended.expect("a stable leader");
    let term = format!("term {}, vote {:x}", status.raft_term, status.leader);
    let member = &mut cluster.members[leader];
    member.kill();
    import(member, &[]).expect(0, &["imported"]);
    export(member, program);
    import(member, &[]).expect(0, &["imported"]);
    let log = ProcessOutput::of(ringctl(member, &["dump-logs"]));
    log.expect(0, &[&term, "/uncommitted"]);
    let index = log.output.lines().find(|line| line.contains("/uncommitted"));
    let index = index.and_then(|line| line.split('\t').next()).expect("an index");
    assert!(!log.output.contains(&format!("committed up to {index}\n")));
    switch_to_ringd(member);
    // With another member killed, the quorum needs the member whose etcd data ringd has imported.
    let (running, stopped) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.members[stopped].kill();
    cluster.members[running].signal("CONT");
    expect_rejoins(&mut cluster, leader, running, &keys);
}

#[test]
fn member_of_an_etcd_3_5_cluster_converts_both_ways() {
    check_member_converts_both_ways(Program::Etcd351);
}

#[test]
fn member_of_an_etcd_3_6_cluster_converts_both_ways() {
    check_member_converts_both_ways(Program::Etcd36);
}

#[test]
fn member_of_an_etcd_3_7_cluster_converts_both_ways() {
    check_member_converts_both_ways(Program::Reference);
}

/// Puts more entries than a leader retains for a lagging follower.
async fn outrun_follower(server: &Server, program: Program) {
    let channel = server.channel().await;
    let puts = futures::stream::iter(0..if program == Program::Etcd351 { 5300 } else { 300 });
    let put = async |number: usize| {
        let put = etcd::put(format!("/{}", number % 50), number.to_string());
        channel.put_with(&put).await;
    };
    puts.for_each_concurrent(64, put).await;
}

/// etcd records a snapshot from the leader in its WAL before it renames the received database. The test lets it finish,
/// and undoes the rename.
fn check_snapshot_ahead_of_the_database(program: Program) {
    let mut flags = flags(program);
    flags.extend((program != Program::Etcd351).then_some("--snapshot-catchup-entries=10"));
    let mut cluster = Cluster::start_with(&[program; 3], &flags);
    block_on(cluster.transfer_leadership(0));
    cluster.members[2].kill();
    let snap = cluster.members[2].data_directory().join("member/snap");
    let old_database = fs::read(snap.join("db")).expect("a database");
    block_on(outrun_follower(&cluster.members[0], program));
    cluster.members[2].set_overrides(&["--log-level=info".to_string()]);
    cluster.members[2].restart();
    block_on(cluster.settle());
    cluster.members[2].stop();
    let logged = cluster.members[2].log();
    assert!(logged.contains(SNAPSHOT_INSTALLED));
    let names = fs::read_dir(&snap).expect("a directory").flatten();
    let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let index = (names.filter_map(|name| Some(name.strip_suffix(".snap")?.split_once('-')?.1.to_string()))).max();
    let received = format!("{}.snap.db", index.expect("a snapshot file"));
    let new_database = fs::read(snap.join("db")).expect("a database");
    fs::write(snap.join("db"), old_database).expect("a database");
    import(&cluster.members[2], &[]).expect(1, &[&format!("{received} is missing")]);
    fs::write(snap.join(received), new_database).expect("a database");
    switch_to_ringd(&mut cluster.members[2]);
    cluster.members[2].restart();
    block_on(cluster.settle());
    let [found, wanted] = [2, 0].map(|member| block_on(etcd::all_at(&cluster.members[member], &[5, 200, 0])));
    expect_same(&found, &wanted);
    assert!(!cluster.members[2].log()[logged.len()..].contains(SNAPSHOT_INSTALLED));

    // The other members are lost.
    cluster.members.iter_mut().for_each(Server::kill);
    let survivor = &mut cluster.members[1];
    switch_to_ringd(survivor);
    survivor.set_overrides(&["--force-new-cluster", "--keep-revisions"].map(String::from));
    survivor.restart();
    expect_same(&block_on(etcd::all_at(survivor, &[5, 200, 0])), &wanted);
}

#[test]
fn etcd_3_5_snapshot_ahead_of_the_database_is_imported_and_a_survivor_forces_a_new_cluster() {
    check_snapshot_ahead_of_the_database(Program::Etcd351);
}

#[test]
fn etcd_3_6_snapshot_ahead_of_the_database_is_imported_and_a_survivor_forces_a_new_cluster() {
    check_snapshot_ahead_of_the_database(Program::Etcd36);
}

#[test]
fn etcd_3_7_snapshot_ahead_of_the_database_is_imported_and_a_survivor_forces_a_new_cluster() {
    check_snapshot_ahead_of_the_database(Program::Reference);
}
