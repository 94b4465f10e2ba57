//! A five-member cluster stays available without two members, loses quorum without three, and converges again.

use prost::Message;
use ringd_proto::etcdserverpb as pb;

use support::{
    block_on,
    cluster::{CLUSTER_TIMEOUT, Cluster},
    etcd::{PUT, get_prefix, put},
    failover::FailoverClient,
    grpc::{Channel, Status},
    server::Program,
    wait,
};

/// Number of writes in each phase of the test.
const WRITES: i64 = 50;

/// Writes through each member in turn, retrying until each write is acknowledged.
async fn write(cluster: &Cluster, part: &str) {
    for number in 0..WRITES {
        let mut client = FailoverClient::new(cluster.addresses(), number as usize);
        let key = format!("five/{part}/{number}");
        let _: pb::PutResponse = client.call(PUT, &put(&key, part)).await;
    }
}

/// The status that a member without a quorum returns for a write.
async fn refusal(cluster: &Cluster, member: usize, metadata: &[(&str, &str)]) -> Status {
    let address = cluster.members[member].address();
    let channel = Channel::connect(&address).await.expect("a connection");
    let write = put("refused", "").encode_to_vec();
    let reply = tokio::time::timeout(CLUSTER_TIMEOUT, channel.unary(PUT, write.into(), metadata)).await;
    reply.expect("a response").status
}

#[test]
fn five_members_tolerate_two_failures_but_not_three() {
    let mut cluster = Cluster::start(&[Program::subject(); 5]);
    block_on(async {
        write(&cluster, "all").await;
        let leader = cluster.leader().await;
        cluster.members[leader].kill();
        cluster.members[(leader + 1) % 5].kill();
        write(&cluster, "three").await;

        // The third member killed is a follower, so that the leader has to detect the loss of quorum itself.
        let leader = cluster.leader().await;
        let running: Vec<usize> = (0..5).filter(|member| cluster.members[*member].is_started()).collect();
        let follower = running.iter().find(|member| **member != leader);
        cluster.members[*follower.expect("two follow")].kill();
        let has_no_leader = async || cluster.status(leader).await.is_some_and(|status| status.leader == 0);
        wait::until_async("the leader steps down", has_no_leader).await;
        let (waits, requires_leader) = futures::join!(
            refusal(&cluster, leader, &[]),
            refusal(&cluster, leader, &[("hasleader", "true")]),
        );
        assert_eq!(waits.message, "context deadline exceeded");
        assert_eq!(requires_leader.message, "etcdserver: no leader");

        for member in cluster.members.iter_mut().filter(|member| !member.is_started()) {
            member.spawn().expect("the member restarts");
        }
        cluster.wait();
        write(&cluster, "again").await;
        cluster.settle().await;
        assert!(cluster.members.iter_mut().all(|member| member.is_running()));
        let channel = cluster.members[0].channel().await;
        let found = channel.range(&get_prefix("five/")).await;
        assert_eq!(found.count, 3 * WRITES);
    });
}
