//! `--auto-compaction-retention` and `--feature-gates` on a running member.

use ringd_proto::etcdserverpb as pb;
use support::server::Server;
use support::{etcd, wait};

/// gRPC's code of a read below the compacted revision.
const OUT_OF_RANGE: i32 = 11;

#[test]
fn history_older_than_the_retention_is_compacted() {
    let server = Server::subject(&["--auto-compaction-retention=1s", "--feature-gates=LeaseCheckpoint=true"]);
    server.with_channel(async |channel| {
        let old = etcd::get_at("a", 2);
        // Keep writing: a compaction removes the history before the revision that was current a second ago.
        let status = wait::until_async("a compaction", async || {
            channel.put("a", "b").await;
            channel.call::<pb::RangeResponse>(etcd::RANGE, &old).await.err()
        })
        .await;
        assert_eq!(status.code, OUT_OF_RANGE, "{status:?}");
        // The current version is never compacted.
        let newest = channel.range(&etcd::get("a")).await;
        assert_eq!(newest.kvs.len(), 1);
    });
}
