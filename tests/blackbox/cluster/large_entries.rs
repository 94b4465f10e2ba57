//! An entry that the leader has accepted reaches every follower, however large it is.

use ringd::proto::etcdserverpb as pb;
use support::{
    block_on,
    cluster::Cluster,
    etcd::{PUT, get, put},
    incompressible,
    server::Program,
    wait,
};

/// More than a pipeline request and a WAL segment hold.
const VALUE_BYTES: usize = 65 << 20;

#[test]
fn put_above_64_mib_reaches_the_followers_and_writes_go_on() {
    block_on(async {
        let flags = ["--max-request-bytes=100000000", "--election-timeout=5000"];
        let cluster = Cluster::start_with(&[Program::Ringd; 3], &flags);
        cluster.transfer_leadership(0).await;
        let value = incompressible(0, VALUE_BYTES);
        cluster.members[0].channel().await.put("large", &value).await;
        for member in &cluster.members {
            let channel = member.channel().await;
            let write = async || channel.call::<pb::PutResponse>(PUT, &put("small", "")).await;
            wait::until_async("a put succeeds", write).await;
            assert!(channel.range(&get("large")).await.kvs[0].value == value);
        }
    });
}
