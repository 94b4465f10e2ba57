//! Keep-alives and TTL queries reach the leader in batches, in bounded memory, whichever program leads.

use futures::future::join_all;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;
use std::time::{Duration, Instant};
use support::{
    block_on,
    cluster::Cluster,
    etcd,
    grpc::{Channel, Stream, frame},
    http, number_from_environment,
    proxy::PeerTrafficProxies,
    server::Program,
    users::{self, AuthTokenClient},
};

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const ONE_WAY: Duration = Duration::from_millis(40);

/// Three members that `leader` leads. RINGD_LEADER_BINARY replaces a ringd leader's program.
fn start(leader: Program) -> (Cluster, PeerTrafficProxies) {
    let flags = ["--bcrypt-cost=4"];
    let mut cluster = Cluster::unstarted(&[leader, Program::Ringd, Program::Ringd], &flags);
    if let Some(binary) = std::env::var_os("RINGD_LEADER_BINARY") {
        cluster.members[LEADER].set_ringd_binary(binary.as_ref());
    }
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    block_on(cluster.transfer_leadership(LEADER));
    (cluster, proxies)
}

/// A TTL by which a response shows whose it is. Every tenth lease does not exist.
fn ttl_of(id: i64) -> i64 {
    if id % 10 == 0 { 0 } else { 1000 + id }
}

/// Grants the leases up to `count` that have a TTL, and returns all IDs.
async fn grant(cluster: &Cluster, count: i64) -> Vec<i64> {
    let channel = cluster.members[LEADER].channel().await;
    let ids = Vec::from_iter(1..=count);
    for chunk in ids.chunks(500) {
        let existing = chunk.iter().filter(|id| ttl_of(**id) > 0);
        join_all(existing.map(|id| channel.grant_lease(*id, ttl_of(*id)))).await;
    }
    ids
}

async fn open(channel: &Channel) -> Stream {
    channel.stream(etcd::LEASE_KEEP_ALIVE, &[]).await.expect("a stream")
}

fn send(stream: &mut Stream, ids: &[i64]) {
    for &id in ids {
        stream.send(&pb::LeaseKeepAliveRequest { id }).expect("an open stream");
    }
}

async fn expect_renewed(stream: &mut Stream, ids: &[i64], ttl_of: impl Fn(i64) -> i64) {
    for &id in ids {
        let response: pb::LeaseKeepAliveResponse = stream.next().await.expect("a renewal").expect("a response");
        assert_eq!((response.id, response.ttl), (id, ttl_of(id)));
    }
}

async fn renew(channel: &Channel, ids: &[i64]) {
    let mut stream = open(channel).await;
    send(&mut stream, ids);
    stream.finish_sending().expect("an open stream");
    expect_renewed(&mut stream, ids, ttl_of).await;
    assert_eq!(stream.next_raw().await, Ok(None));
}

async fn query(channel: &Channel, id: i64) {
    let request = pb::LeaseTimeToLiveRequest { id, keys: id % 3 == 0 };
    let lease: pb::LeaseTimeToLiveResponse = channel.call(etcd::LEASE_TIME_TO_LIVE, &request).await.expect("a TTL");
    assert_eq!(
        (lease.id, lease.granted_ttl, lease.ttl > 0),
        (id, ttl_of(id), ttl_of(id) > 0)
    );
}

/// Runs `load`, and fails if the peak memory of a ringd member grows by `limit_mib`.
async fn within_memory(cluster: &Cluster, limit_mib: u64, load: impl Future) {
    let members = cluster
        .members
        .iter()
        .filter(|member| member.program() == Program::Ringd);
    let before = Vec::from_iter(members.map(|member| (member, member.usage().peak_resident_bytes)));
    load.await;
    for (member, before) in before {
        let grown = member.usage().peak_resident_bytes.saturating_sub(before) >> 20;
        println!("{} grew by {grown} MiB", member.name());
        assert!(grown < limit_mib, "{} grew by {grown} MiB", member.name());
    }
}

/// With a round trip for every few requests, most of each burst would time out.
fn distant_follower_serves_bursts(leader: Program) {
    let (cluster, proxies) = start(leader);
    block_on(async {
        let ids = grant(&cluster, 3000).await;
        proxies.delay(ONE_WAY);
        let channel = cluster.members[FOLLOWER].channel().await;
        renew(&channel, &ids).await;
        join_all(ids.chunks(1).map(|id| renew(&channel, id))).await;
        join_all(ids.iter().map(|id| query(&channel, *id))).await;
    });
}

#[test]
fn distant_follower_of_ringd_serves_one_stream_many_streams_and_queries() {
    distant_follower_serves_bursts(Program::Ringd);
}

#[test]
fn distant_follower_of_etcd_serves_one_stream_many_streams_and_queries() {
    distant_follower_serves_bursts(Program::Reference);
}

#[test]
fn eight_clients_of_a_follower_renew_a_thousand_leases_each_in_little_memory() {
    let (cluster, _proxies) = start(Program::Ringd);
    block_on(async {
        let ids = grant(&cluster, 8000).await;
        let client = async |ids| renew(&cluster.members[FOLLOWER].channel().await, ids).await;
        within_memory(&cluster, 16, join_all(ids.chunks(1000).map(client))).await;
    });
}

#[test]
fn flood_that_is_not_read_gets_backpressure_and_stops_no_other_client() {
    const EACH: usize = 40_000;
    let (cluster, proxies) = start(Program::Ringd);
    block_on(async {
        let ids = grant(&cluster, 10).await;
        proxies.delay(ONE_WAY);
        let follower = &cluster.members[FOLLOWER];
        let flooder = Channel::connect_with_windows(&follower.address(), 1024, 65_535)
            .await
            .expect("a connection");
        let request = frame(&prost::Message::encode_to_vec(&pb::LeaseKeepAliveRequest { id: 1 }));
        let load = async {
            let mut unread = Vec::new();
            for _ in 0..4 {
                let opened = flooder.post(etcd::LEASE_KEEP_ALIVE, &[("content-type", "application/grpc")]);
                let (response, mut body) = opened.await.expect("a stream");
                body.send_data(request.repeat(EACH).into(), false)
                    .expect("an open stream");
                unread.push((response, body));
            }
            let channel = follower.channel().await;
            support::wait::until_async("the flood is served", async || {
                renew(&channel, &ids).await;
                cluster.sum_series(LEADER, "etcd_debugging_lease_renewed_total") >= 4 * EACH as u64
            })
            .await;
        };
        within_memory(&cluster, 48, load).await;
    });
}

#[test]
fn json_stream_at_a_distant_follower_is_answered_in_order() {
    let (cluster, proxies) = start(Program::Ringd);
    let ids = block_on(grant(&cluster, 20)).repeat(500);
    proxies.delay(ONE_WAY);
    let body: String = ids.iter().map(|id| format!(r#"{{"ID":{id}}}"#)).collect();
    let head = "POST /v3/lease/keepalive HTTP/1.1\r\nHost: localhost\r\nConnection: close";
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let response = http::send_raw(&cluster.members[FOLLOWER].address(), "POST", request.as_bytes());
    for (line, id) in response.body.lines().zip(&ids) {
        assert!(line.contains(&format!(r#""ID":"{id}""#)), "{line}");
    }
    assert_eq!(response.body.lines().count(), ids.len());
}

#[test]
fn batches_for_a_silent_leader_go_to_the_next_one() {
    let (cluster, proxies) = start(Program::Ringd);
    block_on(async {
        let ids = grant(&cluster, 100).await.repeat(200);
        let channel = cluster.members[FOLLOWER].channel().await;
        proxies.cut(FOLLOWER, LEADER);
        tokio::join!(
            renew(&channel, &ids),
            query(&channel, 1),
            cluster.transfer_leadership(2)
        );
    });
}

#[test]
fn denied_renewal_ends_only_its_own_stream_after_the_earlier_responses() {
    let (cluster, _proxies) = start(Program::Ringd);
    block_on(async {
        grant(&cluster, 2).await;
        let leader = cluster.members[LEADER].channel().await;
        leader.put_with(&etcd::leased_put("own", "", 1)).await;
        leader.put_with(&etcd::leased_put("other", "", 2)).await;
        let root = users::enable(&leader).await;
        root.ok(&leader, etcd::USER_ADD, &users::user("user", "secret")).await;
        root.ok(&leader, etcd::ROLE_ADD, &pb::AuthRoleAddRequest { name: "role".into() })
            .await;
        root.ok(
            &leader,
            etcd::ROLE_GRANT_PERMISSION,
            &users::permit("role", Type::Readwrite, "own", ""),
        )
        .await;
        root.ok(&leader, etcd::USER_GRANT_ROLE, &users::grant("user", "role"))
            .await;
        for channel in cluster.channels().await {
            let user = AuthTokenClient::login(&channel, "user", "secret")
                .await
                .expect("a token");
            let mut denied = user.stream(&channel, etcd::LEASE_KEEP_ALIVE).await.expect("a stream");
            let mut permitted = root.stream(&channel, etcd::LEASE_KEEP_ALIVE).await.expect("a stream");
            send(&mut denied, &[1, 10, 2]);
            send(&mut permitted, &[2, 1]);
            expect_renewed(&mut denied, &[1, 10], ttl_of).await;
            assert_eq!(
                denied.next_raw().await.unwrap_err().message,
                "etcdserver: permission denied"
            );
            expect_renewed(&mut permitted, &[2, 1], ttl_of).await;
            let keys = async |id| {
                let request = pb::LeaseTimeToLiveRequest { id, keys: true };
                let lease = user.call::<pb::LeaseTimeToLiveResponse>(&channel, etcd::LEASE_TIME_TO_LIVE, &request);
                lease.await.map(|lease| lease.keys).map_err(|status| status.code)
            };
            assert_eq!(tokio::join!(keys(1), keys(2)), (Ok(vec!["own".into()]), Err(7)));
        }
        assert_eq!(cluster.sum_series(LEADER, "etcd_debugging_lease_renewed_total"), 9);
    });
}

/// Each lease is renewed after a third of its TTL, as etcd's client does.
#[test]
#[ignore = "needs a release build and an idle machine: scripts/soak renewals"]
fn short_leases_stay_alive_through_a_distant_follower_across_changes_of_leader() {
    const TTL_S: i64 = 10;
    let ttl = Duration::from_secs(TTL_S as u64);
    let ids = Vec::from_iter(1..=number_from_environment("RINGD_LEASES", 100_000) as i64);
    let streams = number_from_environment("RINGD_LEASE_STREAMS", 1) as usize;
    let (cluster, proxies) = start(Program::Ringd);
    let granted = std::cell::Cell::new(0);
    let slowest = std::cell::Cell::new(Duration::ZERO);
    block_on(async {
        let channel = cluster.members[FOLLOWER].channel().await;
        let client = async |own: &[i64]| {
            let mut stream = open(&channel).await;
            loop {
                let began = Instant::now();
                let live = &own[..own.partition_point(|id| *id <= granted.get())];
                send(&mut stream, live);
                expect_renewed(&mut stream, live, |_| TTL_S).await;
                slowest.set(slowest.get().max(began.elapsed()));
                tokio::time::sleep_until((began + ttl / 3).into()).await;
            }
        };
        let operator = async {
            let leader = cluster.members[LEADER].channel().await;
            for chunk in ids.chunks(500) {
                join_all(chunk.iter().map(|id| leader.grant_lease(*id, TTL_S))).await;
                granted.set(granted.get() + chunk.len() as i64);
            }
            proxies.delay(ONE_WAY);
            tokio::time::sleep(ttl * 3 / 2).await;
            cluster.transfer_leadership(2).await;
            tokio::time::sleep(ttl * 3 / 2).await;
            cluster.members[2].signal("KILL");
            tokio::time::sleep(2 * ttl).await;
        };
        tokio::select! {
            _ = join_all(ids.chunks(ids.len().div_ceil(streams)).map(client)) => {}
            () = operator => {}
        }
        assert_eq!(channel.leases().await.leases.len(), ids.len());
    });
    let peak = cluster.members[FOLLOWER].usage().peak_resident_bytes >> 20;
    println!("slowest round: {:?}; the follower's peak: {peak} MiB", slowest.get());
}
