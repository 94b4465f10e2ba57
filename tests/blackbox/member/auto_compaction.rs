//! `--auto-compaction-retention` and `--feature-gates` on a running member.

use crate::support;
use crate::support::grpc::Channel;
use crate::support::server::Server;
use crate::support::{etcd, wait};
use ringd::proto::etcdserverpb as pb;

/// gRPC's code of a read below the compacted revision.
const OUT_OF_RANGE: i32 = 11;

#[test]
fn history_older_than_the_retention_is_compacted() {
    let server = Server::subject(&["--auto-compaction-retention=1s", "--feature-gates=LeaseCheckpoint=true"]);
    support::block_on(async {
        let channel = Channel::connect(&server.address()).await.expect("a connection");
        let old = pb::RangeRequest {
            revision: 2,
            ..etcd::get("a")
        };
        // Keep writing: a compaction removes the history before the revision that was current a second ago.
        let status = wait::until_async("a compaction", async || {
            let _: pb::PutResponse = channel.call(etcd::PUT, &etcd::put("a", "b")).await.expect("a put");
            channel.call::<pb::RangeResponse>(etcd::RANGE, &old).await.err()
        })
        .await;
        assert_eq!(status.code, OUT_OF_RANGE, "{status:?}");
        // The current version is never compacted.
        let newest: pb::RangeResponse = channel.call(etcd::RANGE, &etcd::get("a")).await.expect("a read");
        assert_eq!(newest.kvs.len(), 1);
    });
}
