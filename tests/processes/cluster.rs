//! Three members: failovers, the quorum and changes of the membership.

use crate::keys::read;
use crate::leases::{put_leased, renew};
use crate::watches::{events, watch};
use std::time::Duration;
use support::cluster::{Cluster, LOOSE};
use support::failover::FailoverClient;
use support::server::Program;
use support::{block_on, etcd};

/// Three members, of which the first leads.
fn start() -> Cluster {
    let cluster = Cluster::start_with(&[Program::subject(); 3], &[LOOSE]);
    block_on(cluster.transfer_leadership(0));
    cluster
}

#[test]
fn watch_at_a_follower_continues_across_a_failover() {
    let mut cluster = start();
    block_on(async {
        let channel = cluster.members[1].channel().await;
        let mut stream = watch(&channel, 0).await;
        channel.put("a1", "1").await;
        cluster.members[0].kill();
        cluster.leader().await;
        channel.put("a2", "1").await;
        assert_eq!(events(&mut stream, 2).await, ["Put a1 2", "Put a2 3"]);
    });
}

#[test]
fn lease_is_renewed_at_each_survivor_of_a_failover() {
    let mut cluster = start();
    let lease = put_leased(&cluster.members[0], "a", 600);
    cluster.members[0].kill();
    block_on(cluster.leader());
    for member in &cluster.members[1..] {
        assert_eq!(read(member, &etcd::get("a")), ["a=1"]);
        assert_eq!(renew(member, lease), 600);
    }
}

#[test]
fn member_without_a_quorum_serves_only_serializable_reads() {
    let mut cluster = start();
    cluster.members[0].put("a", "1");
    cluster.members[1].kill();
    cluster.members[2].kill();
    let mut get = etcd::get("a");
    block_on(async {
        let mut client = FailoverClient::new(vec![cluster.members[0].address()], 0);
        let limit = Duration::from_secs(1);
        client
            .once::<()>(etcd::PUT, &etcd::put("a", "2"), limit)
            .await
            .unwrap_err();
        client.once::<()>(etcd::RANGE, &get, limit).await.unwrap_err();
    });
    get.serializable = true;
    assert_eq!(read(&cluster.members[0], &get), ["a=1"]);
}

#[test]
fn promoted_learner_has_the_data_and_replaces_a_voter() {
    let mut cluster = start();
    cluster.members[0].put("a1", "1");
    let new = cluster.prepare(Program::subject(), "four");
    block_on(async {
        let learner = cluster.add_member(0, new, true).await;
        cluster.spawn_added(new).await;
        cluster.promote_member(0, learner).await;
        cluster.wait();
        cluster.remove_member(0, cluster.id(2).await).await;
    });
    cluster.members[1].kill();
    cluster.members[new].put("a2", "1");
    assert_eq!(read(&cluster.members[new], &etcd::get_prefix("a")), ["a1=1", "a2=1"]);
}
