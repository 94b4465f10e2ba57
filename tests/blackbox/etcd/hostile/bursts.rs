//! Sends each mutated request many times at once, to three members with capped memory, a history and deleted keys.
//!
//! Which requests of a burst are shed depends on timing, so there is no comparison with etcd. The variables of
//! `mutated` apply.

use std::sync::mpsc;

use futures::future::join_all;
use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use support::grpc::{Channel, Status};
use support::server::Server;
use support::{block_on, etcd, incompressible, number_from_environment};

use super::mutated::{Clients, assert_served, prepare, start_cluster, start_members};
use super::requests::{self, Caller, MutatedRequest};
use super::store::{BULK, BULK_KEYS};

const BURST_REQUESTS: usize = 60;
/// A burst of large requests has fewer of them.
const BURST_BYTES: usize = 16 << 20;
/// The bursts of a run, unless `RINGD_MUTATIONS` is set.
const BURSTS: u64 = 100;
/// Keys that the generator draws often. They get large values, which a small request can copy or compare.
const LARGE_KEYS: [&str; 3] = ["a", "b", "k"];

/// Rewrites the large keys, and deletes runs of the bulk keys, so that live keys and tombstones alternate.
async fn add_history(clients: &Clients, channel: &Channel) {
    for (seed, key) in LARGE_KEYS.iter().cycle().take(12).enumerate() {
        let put = etcd::put(key, incompressible(seed, 500_000));
        clients.root.ok(channel, etcd::PUT, &put).await;
    }
    let key = |number: usize| format!("{BULK}{number:05}");
    let delete = |from| Request::RequestDeleteRange(etcd::delete_range(key(from), key(from + 20)));
    for from in (0..BULK_KEYS).step_by(5000) {
        let deletions = etcd::txn((from..from + 5000).step_by(50).map(delete));
        clients.root.ok(channel, etcd::TXN, &deletions).await;
    }
}

/// Requests of a few bytes that cost much in this store.
fn amplifying() -> impl Iterator<Item = MutatedRequest> {
    let keep = |key| {
        Request::RequestPut(pb::PutRequest {
            ignore_value: true,
            ..etcd::put(key, "")
        })
    };
    let put = |key| Request::RequestPut(etcd::put(key, "v"));
    let compare = pb::Compare {
        range_end: etcd::prefix_end(BULK.as_bytes()).into(),
        result: pb::compare::CompareResult::Greater as i32,
        ..etcd::mod_revision_is(BULK, 0)
    };
    let filtered = pb::RangeRequest {
        min_mod_revision: 1 << 40,
        ..etcd::get_prefix(BULK)
    };
    let transactions = [
        etcd::txn(LARGE_KEYS.map(keep)),
        etcd::txn([put("x"), Request::RequestRange(filtered), put("y")]),
        pb::TxnRequest {
            compare: vec![compare],
            ..etcd::txn([put("x")])
        },
    ];
    transactions.into_iter().map(|txn| MutatedRequest {
        caller: Caller::Root,
        method: etcd::TXN,
        bytes: txn.encode_to_vec().into(),
    })
}

#[test]
fn three_members_serve_others_during_bursts_and_restart() {
    let seed = support::seed(1);
    let count = number_from_environment("RINGD_MUTATIONS", BURSTS) as usize;
    let Some((containers, mut cluster)) = start_cluster() else {
        return;
    };
    block_on(prepare(&cluster.members[0]));
    std::thread::scope(|scope| {
        block_on(async {
            let clients = Clients::log_in(cluster.channels().await).await;
            add_history(&clients, &clients.channels[0]).await;
            let (_stop, stopped) = mpsc::channel();
            let (cluster, root) = (&cluster, clients.root.clone());
            scope.spawn(move || block_on(assert_served(cluster, &root, stopped)));
            let requests = amplifying().chain(requests::of_seed(seed)).take(count).enumerate();
            for (number, request) in requests {
                let copies = BURST_REQUESTS.min(BURST_BYTES / (1 + request.bytes.len()));
                let channels = clients.channels.iter().cycle().take(copies);
                for reply in join_all(channels.map(|channel| clients.send_through(channel, &request))).await {
                    assert_ne!(
                        reply.status.code,
                        Status::TRANSPORT,
                        "burst {number}: {:?}",
                        reply.status
                    );
                }
            }
        })
    });
    cluster.members.iter_mut().for_each(Server::kill);
    start_members(&mut cluster, &containers);
    block_on(async {
        let clients = Clients::log_in(cluster.channels().await).await;
        clients.assert_same_hashes(&clients).await;
    });
}
