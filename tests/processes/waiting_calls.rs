//! Locks, campaigns and observers that are waiting when their lease ends or their member stops.

use ringd_proto::etcdserverpb as pb;
use ringd_proto::v3electionpb::{CampaignResponse, LeaderRequest, ResignRequest};
use ringd_proto::v3lockpb::LockRequest;
use std::thread;
use support::grpc::{Channel, Status};
use support::server::{Program, Server};
use support::{block_on, etcd, http, wait};

const UNKNOWN: i32 = 2;
const UNAVAILABLE: i32 = 14;

async fn grant(channel: &Channel, id: i64, ttl: i64) {
    let grant = pb::LeaseGrantRequest { id, ttl };
    channel.call::<()>(etcd::LEASE_GRANT, &grant).await.expect("a lease");
}

/// The request of a Lock call, whose fields `CampaignRequest` shares.
fn request(lease: i64) -> LockRequest {
    let name = "job".into();
    LockRequest { name, lease }
}

async fn await_queue(channel: &Channel, length: i64) {
    wait::until_async(&format!("{length} keys in the queue"), async || {
        let keys = channel.range(&etcd::get_prefix("job/")).await;
        keys.count == length
    })
    .await;
}

async fn await_watches(server: &Server, count: usize) {
    let line = format!("\netcd_debugging_mvcc_watcher_total {count}\n");
    let are_waiting = async || server.metrics().contains(&line);
    wait::until_async("the calls are waiting", are_waiting).await;
}

/// Starts a server on which lease 1 leads.
async fn start() -> (Server, Channel, ResignRequest) {
    let server = Server::start(Program::Ringd, &[]);
    let channel = server.channel().await;
    grant(&channel, 1, 600).await;
    let first: CampaignResponse = channel.call(etcd::CAMPAIGN, &request(1)).await.expect("a leader");
    (server, channel, ResignRequest { leader: first.leader })
}

fn expired() -> Status {
    Status {
        code: UNKNOWN,
        message: "mutex: session is expired".into(),
    }
}

#[test]
fn waiter_whose_lease_has_expired_gets_an_error() {
    block_on(async {
        let (server, channel, resign) = start().await;
        let mut calls = Vec::new();
        for (lease, method) in [(2, etcd::CAMPAIGN), (3, etcd::LOCK)] {
            grant(&channel, lease, 4).await;
            calls.push(channel.begin(method, &request(lease)).await);
            await_watches(&server, calls.len()).await;
        }
        await_queue(&channel, 1).await;
        channel.call::<()>(etcd::RESIGN, &resign).await.expect("a resignation");
        for mut call in calls {
            assert_eq!(call.next_raw().await, Err(expired()));
        }
    });
}

/// The waiter's key exists again, but behind that of another waiter, which must be the only one to get its turn.
#[test]
fn waiter_whose_key_was_created_again_gets_an_error() {
    for method in [etcd::CAMPAIGN, etcd::LOCK] {
        block_on(async {
            let (server, channel, resign) = start().await;
            grant(&channel, 2, 600).await;
            grant(&channel, 3, 600).await;
            let mut overtaken = channel.begin(method, &request(2)).await;
            await_watches(&server, 1).await;
            let revoke = pb::LeaseRevokeRequest { id: 2 };
            (channel.call::<()>(etcd::LEASE_REVOKE, &revoke).await).expect("a revocation");
            let mut next = channel.begin(method, &request(3)).await;
            await_queue(&channel, 2).await;
            grant(&channel, 2, 600).await;
            let _last = channel.begin(method, &request(2)).await;
            await_queue(&channel, 3).await;
            channel.call::<()>(etcd::RESIGN, &resign).await.expect("a resignation");
            assert!(next.next_raw().await.expect("its turn").is_some());
            assert_eq!(overtaken.next_raw().await, Err(expired()), "{method}");
        });
    }
}

#[test]
fn calls_that_wait_at_a_stopping_member_are_unavailable_and_leave_no_key() {
    block_on(async {
        let (mut server, channel, _) = start().await;
        for lease in 2..=5 {
            grant(&channel, lease, 600).await;
        }
        let calls = [
            channel.begin(etcd::LOCK, &request(2)).await,
            channel.begin(etcd::CAMPAIGN, &request(3)).await,
            channel
                .begin(etcd::OBSERVE, &LeaderRequest { name: "none".into() })
                .await,
        ];
        let posts = [
            ("lock/lock", r#"{"name":"am9i","lease":4}"#),
            ("election/campaign", r#"{"name":"am9i","lease":5}"#),
            ("election/observe", r#"{"name":"bm9uZQ=="}"#),
        ];
        let posts = posts.map(|(path, body)| {
            let (address, length) = (server.address(), body.len());
            let post = format!("POST /v3/{path} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
            thread::spawn(move || http::send_raw(&address, "POST", post.as_bytes()))
        });
        await_watches(&server, calls.len() + posts.len()).await;
        server.signal("TERM");
        for mut call in calls {
            let status = call.next_raw().await.expect_err("no turn");
            assert_eq!(
                (status.code, &*status.message),
                (UNAVAILABLE, "etcdserver: server stopped")
            );
        }
        for post in posts {
            let response = post.join().expect("a response");
            assert!(
                response.status == 503 && response.body.contains(r#""code":14"#),
                "{response:?}"
            );
        }
        drop(channel);
        assert!(server.wait_for_exit().success());
        server.restart();
        await_queue(&server.channel().await, 1).await;
    });
}
