//! Thousands of clients that wait for a lock or observe an election.

use crate::large_writes::{assert_within_budget, start_small};
use futures::future::join_all;
use ringd_grpc_server::limits::NET_LOCAL_STREAMS;
use ringd_proto::v3electionpb::{LeaderRequest, LeaderResponse};
use ringd_proto::v3lockpb::{LockResponse, UnlockRequest};
use support::server::Server;
use support::{etcd, wait};

#[test]
fn waiters_that_arrive_together_stay_within_the_budget() {
    const WAITERS: i64 = 3000;
    let server = start_small();
    server.with_channel(async |channel| {
        let grant = async |lease| {
            channel
                .call::<()>(etcd::LEASE_GRANT, &etcd::grant_lease(lease, 600))
                .await
                .expect("a lease")
        };
        join_all((1..=WAITERS).map(grant)).await;
        let mut waiters = Vec::new();
        for lease in 1..=WAITERS {
            waiters.push(channel.begin(etcd::LOCK, &etcd::lock("lock", lease)).await);
        }
        wait::until_async("all but the holder watch their predecessors", async || {
            server
                .metrics()
                .contains(&format!("\netcd_debugging_mvcc_watcher_total {}\n", WAITERS - 1))
        })
        .await;
    });
    assert_within_budget(&server);
}

#[test]
fn concurrent_unlocks_succeed_while_observers_take_all_nested_streams() {
    let server = Server::subject_of_fixed_size("1GiB", &[]);
    server.with_channel(async |channel| {
        channel
            .call::<()>(etcd::LEASE_GRANT, &etcd::grant_lease(1, 600))
            .await
            .expect("a lease");
        let held: LockResponse = channel
            .call(etcd::LOCK, &etcd::lock("lock", 1))
            .await
            .expect("the lock");
        channel.put("election/1", "").await;
        let request = LeaderRequest {
            name: "election".into(),
        };
        let observe = async |_| {
            let mut observer = channel.begin(etcd::OBSERVE, &request).await;
            observer.next::<LeaderResponse>().await.expect("the leader");
            observer
        };
        let mut observers = Vec::new();
        while observers.len() < NET_LOCAL_STREAMS {
            // The reads of those that arrive together take room too.
            let together = (NET_LOCAL_STREAMS - observers.len()).div_ceil(4).min(256);
            observers.extend(join_all((0..together).map(observe)).await);
        }
        let refused = channel.call::<()>(etcd::LOCK, &etcd::lock("lock", 0)).await;
        assert_eq!(
            refused.expect_err("no room to wait").message,
            "too many calls in flight"
        );
        let unlock = UnlockRequest { key: held.key };
        for unlocked in join_all((0..32).map(|_| channel.call::<()>(etcd::UNLOCK, &unlock))).await {
            unlocked.expect("an unlock");
        }
    });
}
