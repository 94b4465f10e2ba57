//! A physical compaction is exempt from the request timeout only once it is applied.

use ringd_proto::etcdserverpb as pb;
use support::cluster::{Cluster, QUICK_ELECTIONS};
use support::etcd::{self, COMPACT};
use support::{block_on, server::Program};

#[test]
fn physical_compactions_time_out_without_a_quorum() {
    let mut cluster = Cluster::start_with(&[Program::Ringd; 3], &[QUICK_ELECTIONS]);
    block_on(async {
        let leader = cluster.leader().await;
        let channel = cluster.members[leader].channel().await;
        for _ in 0..10 {
            channel.put("key", "value").await;
        }
        let compact = async |revision| {
            let request = etcd::compaction(revision, true);
            let response = channel.call::<pb::CompactionResponse>(COMPACT, &request).await;
            response.map(drop).map_err(|status| status.message)
        };
        assert_eq!(compact(5).await, Ok(()));
        (0..3)
            .filter(|member| *member != leader)
            .for_each(|member| cluster.members[member].kill());
        let (repeated, new) = tokio::join!(compact(5), compact(8));
        for result in [repeated, new] {
            let message = result.expect_err("there is no quorum");
            assert!(message.starts_with("etcdserver: request timed out"), "{message}");
        }
    });
}
