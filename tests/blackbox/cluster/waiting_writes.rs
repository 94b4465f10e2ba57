//! Writes that wait while a member is frozen or cut off: those whose clients have given up never take effect later.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

use futures::future::join_all;
use prost::Message;
use ringd_proto::etcdserverpb as pb;
use tokio::time::{sleep, timeout};

use super::cluster_features::await_failover;
use support::{
    block_on,
    cluster::Cluster,
    etcd::{self, PUT, get_prefix, put},
    frames::{self, DATA, END_STREAM, RST_STREAM, RawConnection},
    grpc::{self, Channel, Status},
    proxy::PeerTrafficProxies,
    server::Program,
    users::{self, AuthTokenClient},
    wait,
};

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const LEASE: i64 = 7;
const WRITERS: usize = 96;
const VALUE_BYTES: usize = 500_000;

async fn start(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(&[Program::Ringd; 3], flags);
    await_failover(&cluster, &[0, 1, 2], true);
    cluster.transfer_leadership(LEADER).await;
    cluster
}

/// The frames of a unary call.
pub fn call_frames(stream: u32, path: &str, request: &impl Message) -> Vec<u8> {
    let fields: [(&[u8], &[u8]); 5] = [
        (b":method", b"POST"),
        (b":scheme", b"http"),
        (b":path", path.as_bytes()),
        (b":authority", b"member"),
        (b"content-type", b"application/grpc"),
    ];
    let data = frames::frame(DATA, END_STREAM, stream, &grpc::frame(&request.encode_to_vec()));
    [frames::header_frames(stream, &fields, false), data].concat()
}

fn cancel_frame(stream: u32) -> Vec<u8> {
    frames::frame(RST_STREAM, 0, stream, &8u32.to_be_bytes())
}

/// Sends a put of the key `old/json`, which has no deadline.
fn send_json_put(address: &str) -> TcpStream {
    let body = r#"{"key":"b2xkL2pzb24="}"#;
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nConnection: close";
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut socket = TcpStream::connect(address).expect("a connection");
    socket.write_all(request.as_bytes()).expect("a write");
    socket
}

async fn write_through(channel: &Channel) {
    let write = async || channel.call::<pb::PutResponse>(PUT, &put("newer", "")).await;
    wait::until_async("a put succeeds", write).await;
}

/// Checks that nothing that was given up has taken effect, once `member` has had every chance to propose it.
async fn assert_nothing_abandoned_is_applied(cluster: &Cluster, member: usize) {
    let channel = cluster.members[member].channel().await;
    write_through(&channel).await;
    sleep(Duration::from_secs(1)).await;
    write_through(&channel).await;
    let found = channel.range(&get_prefix("old/")).await;
    assert_eq!(
        Vec::from_iter(found.kvs.iter().map(|kv| &kv.key)),
        Vec::<&bytes::Bytes>::new()
    );
    let request = pb::LeaseTimeToLiveRequest { id: LEASE, keys: false };
    let lease: pb::LeaseTimeToLiveResponse = channel.call(etcd::LEASE_TIME_TO_LIVE, &request).await.expect("a TTL");
    assert!(lease.ttl > 0, "the lease is revoked");
}

#[test]
fn writes_given_up_in_the_sockets_of_a_frozen_leader_are_never_proposed() {
    block_on(async {
        let cluster = start(&[]).await;
        let (address, channel) = (
            cluster.members[LEADER].address(),
            cluster.members[LEADER].channel().await,
        );
        channel.grant_lease(LEASE, 600).await;
        let patient = cluster.members[LEADER].channel().await;
        write_through(&patient).await;
        let raw = || RawConnection::connect(&address).expect("a connection");
        let (mut reset, mut closed) = (raw(), raw());
        cluster.members[LEADER].signal("STOP");

        // This client never cancels: only its timeout says that it has given up.
        let request = put("old/silent", "").encode_to_vec().into();
        let silent = tokio::spawn(async move { patient.unary(PUT, request, &[("grpc-timeout", "200m")]).await.status });
        let request = put("old/expired", "").encode_to_vec().into();
        let expiring = channel.unary(PUT, request, &[("grpc-timeout", "500m")]);
        assert!(timeout(Duration::from_millis(500), expiring).await.is_err());
        // The cancellations are more than one read behind the first requests.
        let streams = || (1..16).step_by(2);
        let puts = streams().map(|stream| call_frames(stream, PUT, &put(format!("old/reset/{stream}"), [0; 10_000])));
        let revoke = call_frames(17, etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id: LEASE });
        let frames = puts.chain([revoke]).chain(streams().chain([17]).map(cancel_frame));
        reset.send(&frames.collect::<Vec<_>>().concat()).expect("a write");
        closed
            .send(&call_frames(1, PUT, &put("old/closed", "")))
            .expect("a write");
        drop(closed);
        drop(send_json_put(&address));
        // This client has given up too, but nothing says so.
        let _unnoticed = send_json_put(&address);

        write_through(&cluster.members[FOLLOWER].channel().await).await;
        cluster.members[LEADER].signal("CONT");
        assert_nothing_abandoned_is_applied(&cluster, LEADER).await;
        assert_ne!(silent.await.expect("a status"), Status::ok());
    });
}

/// Cuts `member` off with a put in flight whose client gives up unnoticed, and returns the response to that put.
async fn response_after_a_partition(member: usize, loses_messages: bool) -> String {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &[]);
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    await_failover(&cluster, &[0, 1, 2], true);
    cluster.transfer_leadership(LEADER).await;
    cluster.members[member].channel().await.grant_lease(LEASE, 600).await;
    for other in (0..3).filter(|other| *other != member) {
        proxies.cut(member, other);
        proxies.cut(other, member);
    }
    let mut put = send_json_put(&cluster.members[member].address());
    sleep(Duration::from_secs(2)).await;
    write_through(&cluster.members[2].channel().await).await;
    if loses_messages {
        proxies.sever();
    }
    proxies.heal();
    let mut response = String::new();
    put.read_to_string(&mut response).expect("a response");
    assert_nothing_abandoned_is_applied(&cluster, member).await;
    response
}

#[test]
fn rule_33_leader_that_was_cut_off_fails_its_pending_write() {
    let response = block_on(response_after_a_partition(LEADER, false));
    assert!(response.starts_with("HTTP/1.1 503"), "{response}");
}

#[test]
fn rule_33_follower_that_was_cut_off_does_not_send_its_lost_write_again() {
    let response = block_on(response_after_a_partition(FOLLOWER, true));
    assert!(response.starts_with("HTTP/1.1 503"), "{response}");
}

#[test]
fn writes_given_up_at_a_follower_are_not_proposed_to_the_next_leader() {
    block_on(async {
        let cluster = start(&[]).await;
        let channel = cluster.members[FOLLOWER].channel().await;
        channel.grant_lease(LEASE, 600).await;
        let mut raw = RawConnection::connect(&cluster.members[FOLLOWER].address()).expect("a connection");
        // Without a quorum, there is no next leader before the clients have given up.
        [LEADER, 2]
            .iter()
            .for_each(|member| cluster.members[*member].signal("STOP"));
        let lock = etcd::lock("old/lock", LEASE);
        let calls = [
            call_frames(1, PUT, &put("old/reset", "")),
            call_frames(3, etcd::LOCK, &lock),
            call_frames(5, etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id: LEASE }),
        ];
        raw.send(&calls.concat()).expect("a write");
        let request = put("old/expired", "").encode_to_vec().into();
        assert_ne!(
            channel.unary(PUT, request, &[("grpc-timeout", "300m")]).await.status,
            Status::ok()
        );
        raw.send(&[1, 3, 5].map(cancel_frame).concat()).expect("a write");
        let canceled = r#"grpc_server_handled_total{grpc_code="Canceled""#;
        wait::until("the calls are canceled", || cluster.sum_series(FOLLOWER, canceled) >= 3);

        cluster.members[2].signal("CONT");
        assert_nothing_abandoned_is_applied(&cluster, FOLLOWER).await;
        let found = channel.range(&etcd::get("newer")).await;
        assert_eq!(found.kvs[0].create_revision, 2, "the lock was taken and released");
        cluster.members[LEADER].signal("CONT");
    });
}

#[test]
fn large_puts_at_a_follower_with_a_small_budget_wait_for_the_next_leader() {
    block_on(async {
        // The long election timeout keeps the puts from timing out on a loaded machine.
        let cluster = start(&["--memory-budget=64MiB", "--cores=1", "--election-timeout=5000"]).await;
        let channels = join_all((0..WRITERS).map(|_| cluster.members[FOLLOWER].channel())).await;
        let resident = || cluster.members[FOLLOWER].usage().resident_bytes;
        let before = resident();
        // Without a quorum, there is no next leader before all puts wait.
        [LEADER, 2]
            .iter()
            .for_each(|member| cluster.members[*member].signal("STOP"));
        let handled = || {
            ["grpc_server_msg_received_total", "ringd_flow_pauses_total"]
                .map(|series| cluster.sum_series(FOLLOWER, series))
        };
        let earlier: u64 = handled().iter().sum();
        let mut puts = Vec::new();
        for (number, channel) in channels.into_iter().enumerate() {
            let put = put(format!("key/{number}"), vec![0; VALUE_BYTES]);
            puts.push(tokio::spawn(async move {
                channel.call::<pb::PutResponse>(PUT, &put).await.err()
            }));
        }
        // A put can count in both series, so the sum must also have stopped rising.
        let mut last = 0;
        wait::until_async("all puts are received or deferred", async || {
            let sum: u64 = handled().iter().sum();
            std::mem::replace(&mut last, sum) == sum && sum >= earlier + WRITERS as u64
        })
        .await;
        let growth = resident().saturating_sub(before) as usize;
        cluster.members[2].signal("CONT");
        let results = join_all(puts).await.into_iter();
        let failures: Vec<Status> = results.filter_map(|result| result.expect("no panic")).collect();
        cluster.members[LEADER].signal("CONT");
        assert_eq!(failures, []);
        println!("the waiting puts took {} MiB", growth >> 20);
        assert!(growth < WRITERS * VALUE_BYTES * 3 / 4, "the follower holds all puts");
    });
}

#[test]
fn denied_writes_get_no_log_entry() {
    block_on(async {
        let cluster = start(&["--bcrypt-cost=4"]).await;
        let channel = cluster.members[FOLLOWER].channel().await;
        let root = users::enable(&channel).await;
        let _: pb::AuthUserAddResponse =
            (root.call(&channel, etcd::USER_ADD, &users::user("ann", "ann")).await).expect("a user");
        let ann = AuthTokenClient::login(&channel, "ann", "ann").await.expect("a login");
        let raft_index = async || {
            let status = root.call::<pb::StatusResponse>(&channel, etcd::STATUS, &pb::StatusRequest {});
            status.await.expect("a status").raft_index
        };
        let before = raft_index().await;
        let txn = etcd::txn([pb::request_op::Request::RequestPut(put("key", ""))]);
        for (method, request) in [
            (PUT, put("key", "").encode_to_vec()),
            (etcd::DELETE_RANGE, etcd::delete("key").encode_to_vec()),
            (etcd::TXN, txn.encode_to_vec()),
            (etcd::USER_ADD, users::user("bob", "bob").encode_to_vec()),
            (etcd::ROLE_LIST, Vec::new()),
            (etcd::AUTH_DISABLE, Vec::new()),
        ] {
            let anonymous = AuthTokenClient::default();
            for (user, expected) in [(&anonymous, "user name is empty"), (&ann, "permission denied")] {
                let status = user.call_raw(&channel, method, request.clone().into()).await.status;
                assert_eq!(status.message, format!("etcdserver: {expected}"), "{method}");
            }
        }
        assert_eq!(raft_index().await, before);
    });
}
