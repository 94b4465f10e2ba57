//! Load shedding with a WAL that stays slow: excess writes are rejected, and all other requests are served, even
//! on the same connection.

use ringd_proto::etcdserverpb as pb;
use std::cell::Cell;
use std::time::Duration;
use support::grpc::Channel;
use support::pass_through::PassThroughFuseMount;
use support::server::{Program, Server};
use support::{block_on, etcd, wait};

/// Puts that the flooding client always has in flight: more than the member holds for a slow log.
const IN_FLIGHT: usize = 2 * ringd_server::limits::WRITES_IN_FLIGHT_MAX + 500;
/// Just longer than the latency from which the log counts as slow.
const SYNC: Duration = Duration::from_millis(2100);
/// A write takes up to three syncs: one in the queue, that of the batch ahead, and its own. This makes the request
/// timeout 15 s; the default of 7 s leaves no time for anything else.
const LONG_TIMEOUT: &str = "--election-timeout=5000";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RESOURCE_EXHAUSTED: i32 = 8;

/// The flooding client, and the results of its puts.
#[derive(Default)]
struct FloodingClient {
    accepted: Cell<usize>,
    refused: Cell<usize>,
    is_over: Cell<bool>,
}

impl FloodingClient {
    async fn run(&self, channel: &Channel) {
        futures::future::join_all((0..IN_FLIGHT).map(|writer| self.write(channel, writer))).await;
    }

    /// Puts one key repeatedly.
    async fn write(&self, channel: &Channel, writer: usize) {
        let put = etcd::put(format!("flood/{writer}"), "value");
        while !self.is_over.get() {
            match channel.call::<pb::PutResponse>(etcd::PUT, &put).await {
                Ok(_) => self.accepted.set(self.accepted.get() + 1),
                Err(status) => {
                    let error = (status.code, status.message.as_str());
                    assert_eq!(error, (RESOURCE_EXHAUSTED, "etcdserver: too many requests"));
                    self.refused.set(self.refused.get() + 1);
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }
}

/// Checks what is served during the flood: renewals, gets and revokes on its connection, and writes on another.
async fn check_other_requests(flooded: &Channel, other: &Channel) {
    let mut renewals = flooded.stream(etcd::LEASE_KEEP_ALIVE, &[]).await.expect("a stream");
    renewals.send(&pb::LeaseKeepAliveRequest { id: 7 }).expect("a renewal");
    let renewed: Option<pb::LeaseKeepAliveResponse> = renewals.next().await.expect("keep-alives pass");
    assert_eq!(renewed.expect("a response").ttl, 1000);
    let read: pb::RangeResponse = flooded.call(etcd::RANGE, &etcd::get("key")).await.expect("gets pass");
    assert_eq!(read.count, 1);
    other.try_put("key", "other").await.expect("other flows pass");
    let revoke = pb::LeaseRevokeRequest { id: 8 };
    let _: pb::LeaseRevokeResponse = flooded.call(etcd::LEASE_REVOKE, &revoke).await.expect("revokes pass");
}

#[test]
fn slow_wal_sheds_only_excess_writes() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let server = Server::start_in(files.path(), Program::Ringd, &[LONG_TIMEOUT]);
    block_on(async {
        let flooded = server.channel().await;
        let other = server.channel().await;
        other.put("key", "value").await;
        for id in [7, 8] {
            other.grant_lease(id, 1000).await;
        }
        files.delay_syncs(SYNC);
        let flood = FloodingClient::default();
        let checks = async {
            wait::until_async("a write is refused", async || flood.refused.get() > 0).await;
            check_other_requests(&flooded, &other).await;
            files.delay_syncs(Duration::ZERO);
            // Once the WAL is fast again, no more writes are rejected.
            let (refused, since) = (Cell::new(0), Cell::new(0));
            let has_recovered = async || {
                if refused.replace(flood.refused.get()) != flood.refused.get() {
                    since.set(flood.accepted.get());
                }
                flood.accepted.get() > since.get() + 3 * IN_FLIGHT
            };
            wait::until_async("all writes are accepted", has_recovered).await;
            flood.is_over.set(true);
        };
        futures::join!(flood.run(&flooded), checks);
    });
}
