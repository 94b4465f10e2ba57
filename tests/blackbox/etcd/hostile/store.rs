//! The store that the requests meet, and the calls that these tests share.

use bytes::Bytes;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use support::grpc::{Channel, Reply};
use support::users::AuthTokenClient;
use support::{etcd, wait};

/// The prefix of the 100 000 keys that make a scan expensive.
pub const BULK: &str = "B";
pub const BULK_KEYS: usize = 100_000;
/// Makes logins cheap.
pub const CHEAP_LOGINS: &str = "--bcrypt-cost=4";
/// Gives a write 25 seconds, and keeps the leader in office on a loaded machine.
pub const PATIENT: &str = "--election-timeout=10000";
/// Keeps etcd from formatting a slow request for its log, which takes far longer than serving it.
pub const UNLOGGED: &str = "--warning-apply-duration=1h";

/// Writes the bulk keys, with the same revisions in every server.
pub async fn fill(channel: &Channel) {
    // Nested transactions carry more than `--max-txn-ops` puts, which saves syncs.
    let put = |number| Request::RequestPut(etcd::put(format!("{BULK}{number:05}"), "v"));
    let fifty = |from| Request::RequestTxn(etcd::txn((from..from + 50).map(put)));
    for from in (0..BULK_KEYS).step_by(2500) {
        channel
            .txn(&etcd::txn((from..from + 2500).step_by(50).map(fifty)))
            .await;
    }
}

/// Makes a call with these bytes as its message.
pub async fn send(caller: &AuthTokenClient, channel: &Channel, method: &str, request: &[u8]) -> Reply {
    let call = caller.call_raw(channel, method, Bytes::copy_from_slice(request));
    tokio::time::timeout(wait::LIMIT, call).await.expect("a response")
}

/// A member's revision and hash, once it has applied all that is committed.
pub async fn revision_and_hash(root: &AuthTokenClient, channel: &Channel) -> (i64, u32) {
    let read: pb::RangeResponse = wait::until_async("a linearizable read", async || {
        root.call(channel, etcd::RANGE, &etcd::get("any")).await
    })
    .await;
    // For revision 0, a member that has compacted at 0 would return the hash of that compaction.
    let request = pb::HashKvRequest {
        revision: read.header.expect("a header").revision,
    };
    let response: pb::HashKvResponse = root.call(channel, etcd::HASH_KV, &request).await.expect("a hash");
    (response.hash_revision, response.hash)
}
