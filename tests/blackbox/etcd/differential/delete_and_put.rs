//! Revisions that delete and re-create a key, which etcd allows in a txn with a from-key delete.

use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;

use super::pair::ComparedServers;
use support::{block_on, etcd, server::Program};

/// For HashKV at a revision that deletes all keys, etcd hashes every record that the last compaction left. It does the
/// same if the revision only re-creates existing keys, but not if it puts a new key.
#[test]
fn hashes_match_etcd_when_a_txn_deletes_all_keys_and_recreates_some() {
    for put in [&[][..], &["a"], &["c"], &["a", "c"]] {
        block_on(async {
            let mut pair = ComparedServers::start(Program::subject()).await;
            for key in ["a", "b"] {
                pair.expect_same(etcd::PUT, &etcd::put(key, "old")).await;
            }
            let compaction = etcd::compaction(3, true);
            pair.expect_same(etcd::COMPACT, &compaction).await;
            let delete = etcd::delete_range("\0", "\0");
            let put = put.iter().map(|key| Request::RequestPut(etcd::put(key, "new")));
            let operations = [Request::RequestDeleteRange(delete)].into_iter().chain(put);
            let txn = etcd::txn(operations);
            pair.expect_same(etcd::TXN, &txn).await;
            pair.expect_same(etcd::PUT, &etcd::put("d", "later")).await;
            for revision in [0, compaction.revision + 1, compaction.revision + 2] {
                pair.expect_same(etcd::HASH_KV, &pb::HashKvRequest { revision }).await;
            }
        });
    }
}
