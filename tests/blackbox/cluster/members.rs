//! Every member serves requests, and their effects are visible on the others, with any leader and in mixed clusters.

use std::time::{Duration, Instant};

use ringd_proto::etcdserverpb as pb;

use support::{
    block_on,
    cluster::{CLUSTER_TIMEOUT, Cluster, QUICK_ELECTIONS},
    etcd::{self, LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_LEASES, LEASE_REVOKE, LEASE_TIME_TO_LIVE, get},
    grpc::{Channel, Status, Stream},
    server::Program,
    wait,
};

async fn value(channel: &Channel, key: &str) -> Option<String> {
    let found = channel.range(&get(key)).await;
    let value = found.kvs.first().map(|row| row.value.to_vec());
    value.map(|value| String::from_utf8(value).expect("text"))
}

/// A write through any member is immediately readable on every member, and watches everywhere see the writes in order.
async fn writes_are_seen_everywhere(cluster: &Cluster, round: &str) {
    let channels = cluster.channels().await;
    let mut watches = Vec::new();
    for channel in &channels {
        watches.push(watch(channel, round).await);
    }
    for (writer, channel) in channels.iter().enumerate() {
        let (key, text) = (format!("{round}/{writer}"), format!("by {writer}"));
        channel.put(&key, &text).await;
        for (reader, channel) in channels.iter().enumerate() {
            assert_eq!(value(channel, &key).await.as_deref(), Some(&*text), "{reader} reads");
        }
    }
    for (member, watch) in watches.iter_mut().enumerate() {
        let keys = events(watch, channels.len()).await;
        let expected: Vec<String> = (0..channels.len()).map(|writer| format!("{round}/{writer}")).collect();
        assert_eq!(keys, expected, "watched at {member}");
    }
}

async fn watch(channel: &Channel, prefix: &str) -> Stream {
    let request = etcd::watch_range(format!("{prefix}/"), format!("{prefix}0"));
    let mut stream = channel.watch(request).await;
    let created: pb::WatchResponse = stream.next().await.expect("a response").expect("a response");
    assert!(created.created);
    stream
}

async fn events(watch: &mut Stream, count: usize) -> Vec<String> {
    let mut keys = Vec::new();
    while keys.len() < count {
        let next = tokio::time::timeout(CLUSTER_TIMEOUT, watch.next::<pb::WatchResponse>());
        let response = next.await.expect("events in time").expect("no error").expect("no end");
        let events = response.events.iter().filter_map(|event| event.kv.as_ref());
        keys.extend(events.map(|row| String::from_utf8(row.key.to_vec()).expect("text")));
    }
    keys
}

async fn lists(channel: &Channel, id: i64) -> bool {
    let request = pb::LeaseLeasesRequest {};
    let listed: pb::LeaseLeasesResponse = channel.call(LEASE_LEASES, &request).await.expect("a list");
    listed.leases.iter().any(|lease| lease.id == id)
}

/// Grants, renews, inspects and revokes leases through each member.
async fn leases_work_everywhere(cluster: &Cluster) {
    let channels = cluster.channels().await;
    for (granter, channel) in channels.iter().enumerate() {
        let id = 1000 + granter as i64;
        let request = pb::LeaseGrantRequest { ttl: 100, id };
        let granted: pb::LeaseGrantResponse = channel.call(LEASE_GRANT, &request).await.expect("a lease");
        assert_eq!((granted.id, granted.ttl), (id, 100));
        let with_lease = etcd::leased_put(format!("leased/{granter}"), "x", id);
        channel.put_with(&with_lease).await;
        for (other, channel) in channels.iter().enumerate() {
            let renewed_at = Instant::now();
            assert_eq!(keep_alive(channel, id).await, Ok(100), "kept alive at {other}");
            assert_eq!(keep_alive(channel, 77).await, Ok(0), "no such lease at {other}");
            let remaining = time_to_live(channel, id).await.expect("a lease's time");
            let least = 99 - renewed_at.elapsed().as_secs() as i64;
            assert!((least..=100).contains(&remaining.ttl), "at {other}: {remaining:?}");
            assert_eq!((remaining.granted_ttl, remaining.id), (100, id));
            assert_eq!(remaining.keys, [format!("leased/{granter}").into_bytes()]);
            let unknown = time_to_live(channel, 77).await.expect("a response");
            assert_eq!((unknown.ttl, unknown.granted_ttl, unknown.id), (-1, 0, 77));
            // LeaseLeases reads the member's locally applied state.
            wait::until_async(&format!("member {other} lists the lease"), async || {
                lists(channel, id).await
            })
            .await;
        }
        let revoker = &channels[(granter + 1) % channels.len()];
        let request = pb::LeaseRevokeRequest { id };
        let _: pb::LeaseRevokeResponse = revoker.call(LEASE_REVOKE, &request).await.expect("a revocation");
        for (other, channel) in channels.iter().enumerate() {
            assert_eq!(
                value(channel, &format!("leased/{granter}")).await,
                None,
                "read at {other}"
            );
        }
    }
}

async fn keep_alive(channel: &Channel, id: i64) -> Result<i64, Status> {
    let mut stream = channel.stream(LEASE_KEEP_ALIVE, &[]).await?;
    stream.send(&pb::LeaseKeepAliveRequest { id })?;
    let answer: pb::LeaseKeepAliveResponse = stream.next().await?.expect("a response");
    let header = answer.header.expect("a header");
    assert!(header.cluster_id != 0 && header.member_id != 0 && header.revision > 0 && header.raft_term > 0);
    assert_eq!(answer.id, id);
    Ok(answer.ttl)
}

async fn time_to_live(channel: &Channel, id: i64) -> Result<pb::LeaseTimeToLiveResponse, Status> {
    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
    let answer: pb::LeaseTimeToLiveResponse = channel.call(LEASE_TIME_TO_LIVE, &request).await?;
    assert!(answer.header.as_ref().is_some_and(|header| header.revision > 0));
    Ok(answer)
}

#[test]
fn writes_watches_and_leases_work_through_every_member() {
    let mut cluster = Cluster::of_three(Program::subject());
    block_on(async {
        for leader in 0..2 {
            cluster.transfer_leadership(leader).await;
            writes_are_seen_everywhere(&cluster, &format!("led by {leader}")).await;
        }
        leases_work_everywhere(&cluster).await;
        cluster.settle().await;
    });
}

/// A lease renewed through a follower outlives its TTL, and expires once the renewals stop.
#[test]
fn keep_alives_at_a_follower_renew_a_lease() {
    // The shortest TTL follows from the election timeout.
    let cluster = Cluster::start_with(&[Program::subject(); 3], &[QUICK_ELECTIONS]);
    block_on(async {
        cluster.transfer_leadership(0).await;
        let channels = cluster.channels().await;
        let ttl = Duration::from_secs(3);
        let id = wait::until_async("a lease is renewed for twice its TTL", async || {
            let mut sent_at = Instant::now();
            let request = pb::LeaseGrantRequest { ttl: 3, id: 0 };
            let lease: pb::LeaseGrantResponse = channels[1].call(LEASE_GRANT, &request).await.expect("a lease");
            for _ in 0..12 {
                tokio::time::sleep(ttl / 6).await;
                let previous = std::mem::replace(&mut sent_at, Instant::now());
                let renewed = keep_alive(&channels[2], lease.id).await;
                // If the machine stalled for a whole TTL, the lease has rightly expired. Start over.
                if renewed == Ok(0) && previous.elapsed() >= ttl {
                    return None;
                }
                assert_eq!(renewed, Ok(3));
            }
            Some(lease.id)
        })
        .await;
        let has_expired = async || time_to_live(&channels[1], id).await.expect("a response").ttl == -1;
        wait::until_async("the lease expires", has_expired).await;
        assert_eq!(keep_alive(&channels[2], id).await, Ok(0));
    });
}

/// Two ringd members and one etcd member lead in turn, and all see the same data.
#[test]
fn a_mixed_cluster_replicates_both_ways() {
    let mut cluster = Cluster::start(&[Program::Ringd, Program::Reference, Program::Ringd]);
    block_on(async {
        for leader in [1, 0, 2] {
            cluster.transfer_leadership(leader).await;
            writes_are_seen_everywhere(&cluster, &format!("led by {leader}")).await;
            leases_work_everywhere(&cluster).await;
            cluster.settle().await;
        }
    });
}

/// The raft entry with which etcd promotes a learner lacks the member's URLs, unlike ringd's.
#[test]
fn etcd_leader_promotes_a_ringd_learner() {
    let flags = ["--strict-reconfig-check=false"];
    let programs = [Program::Ringd, Program::Reference, Program::Ringd];
    let mut cluster = Cluster::start_with(&programs, &flags);
    block_on(cluster.transfer_leadership(1));
    let new = cluster.prepare(Program::Ringd, "four");
    let id = block_on(cluster.add_member(1, new, true));
    cluster.members[new].spawn().expect("a member starts");
    block_on(cluster.promote_member(1, id));
    cluster.wait();
    block_on(writes_are_seen_everywhere(&cluster, "promoted"));
    for member in &mut cluster.members {
        assert!(member.is_running(), "{}", member.log());
    }
}
