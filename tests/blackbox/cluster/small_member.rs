//! A member with less memory than the others survives an index that it cannot hold, and returns (safety rule 19).

use ringd_proto::etcdserverpb as pb;

use support::cgroup::MemoryCgroup;
use support::cluster::Cluster;
use support::server::Program;
use support::{block_on, etcd, wait};

const SMALL: usize = 2;

fn start_confined(cluster: &mut Cluster, cgroup: &MemoryCgroup) {
    let mut command = cluster.members[SMALL].command(Program::Ringd);
    cgroup.confine(&mut command);
    cluster.members[SMALL].spawn_command(command).expect("it starts");
}

#[test]
fn rule_19_member_pauses_within_its_container_and_returns_after_a_deletion() {
    let Some(cgroup) = MemoryCgroup::create(128 << 20) else {
        return;
    };
    // Files on a tmpfs would count as memory.
    let directory = support::TestDirectory::create_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let flags = ["--memory-budget=512MiB", "--unsafe-no-fsync"];
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &flags);
    cluster.configure_initial_cluster();
    let data = format!("--data-dir={}", directory.path().join("data").display());
    cluster.members[SMALL].set_overrides(&[data, "--memory-budget=0".to_string()]);
    (0..SMALL).for_each(|member| cluster.members[member].spawn().expect("it starts"));
    start_confined(&mut cluster, &cgroup);
    cluster.wait();
    block_on(cluster.transfer_leadership(0));

    let padding = "k".repeat(8000);
    for round in 0..150 {
        let puts = (0..125).map(|key| etcd::put(format!("k/{round}/{key}/{padding}"), ""));
        cluster.members[0].call::<()>(etcd::TXN, &etcd::txn(puts.map(pb::request_op::Request::RequestPut)));
    }
    let member = &mut cluster.members[SMALL];
    wait::until("it pauses or dies", || {
        !member.is_running() || member.log().contains("pausing apply for lack of memory")
    });
    assert!(member.is_running(), "it has outgrown its container");

    let leader = &cluster.members[0];
    leader.call::<()>(etcd::DELETE_RANGE, &etcd::delete_prefix("k/"));
    leader.with_channel(async |channel| channel.compact(channel.put("last", "").await, true).await);
    let member = &mut cluster.members[SMALL];
    wait::until("it serves again", || {
        assert!(member.is_running(), "{}", member.log());
        member.try_call::<()>(etcd::PUT, &etcd::put("again", ""))
    });
}
