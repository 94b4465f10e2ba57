//! A member without a leader, and a learner, serve and reject the same requests as in etcd.

use std::time::{Duration, Instant};

use prost::Message;
use ringd_proto::etcdserverpb as pb;

use support::{
    block_on,
    cluster::{CLUSTER_TIMEOUT, Cluster, LOOSE, QUICK_ELECTIONS},
    etcd::{
        self, ALARM, COMPACT, HASH_KV, LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_LEASES, LEASE_TIME_TO_LIVE, MEMBER_LIST,
        MEMBER_PROMOTE, PUT, RANGE, RANGE_STREAM, STATUS, TXN, WATCH, create_watch, get, put,
    },
    grpc::{Channel, Status, Stream},
    http::request,
    server::Program,
    wait,
};

const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";
const HEALTH_WATCH: &str = "/grpc.health.v1.Health/Watch";

/// The metadata of clientv3's `WithRequireLeader`.
const REQUIRE_LEADER: &[(&str, &str)] = &[("hasleader", "true")];

/// The status of a call, ignoring any response message.
async fn outcome(channel: &Channel, path: &str, message: Vec<u8>, metadata: &[(&str, &str)]) -> String {
    let called = channel.unary(path, message.into(), metadata);
    match tokio::time::timeout(CLUSTER_TIMEOUT, called).await {
        // Go's protobuf writes a no-break space in some builds, to discourage relying on its error texts.
        Ok(reply) => format!("{:?}", reply.status).replace("\\u{a0}", " "),
        Err(_) => "no response".to_string(),
    }
}

fn serializable() -> pb::RangeRequest {
    etcd::get_serializable("a")
}

/// One request of each kind: name, method and message.
fn calls() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    vec![
        ("put", PUT, put("a", "b").encode_to_vec()),
        ("read", RANGE, get("a").encode_to_vec()),
        ("serializable read", RANGE, serializable().encode_to_vec()),
        ("malformed read", RANGE, vec![0xff]),
        ("range stream", RANGE_STREAM, serializable().encode_to_vec()),
        ("transaction", TXN, pb::TxnRequest::default().encode_to_vec()),
        ("compaction", COMPACT, vec![]),
        ("status", STATUS, vec![]),
        ("hash", HASH_KV, vec![]),
        ("alarms", ALARM, vec![]),
        (
            "lease",
            LEASE_GRANT,
            pb::LeaseGrantRequest { ttl: 60, id: 9 }.encode_to_vec(),
        ),
        ("time to live", LEASE_TIME_TO_LIVE, vec![8, 9]),
        ("leases", LEASE_LEASES, vec![]),
        ("members", MEMBER_LIST, vec![]),
        ("linearizable members", MEMBER_LIST, vec![8, 1]),
        ("promotion", MEMBER_PROMOTE, vec![8, 1]),
        ("health", HEALTH_CHECK, vec![]),
    ]
}

/// Opens a stream, and reports whether a first message arrived, or else the status.
async fn first(channel: &Channel, path: &str, message: &[u8], metadata: &[(&str, &str)]) -> (String, Option<Stream>) {
    let begun = async {
        let mut stream = channel.stream(path, metadata).await?;
        stream.send_raw(message)?;
        if path == HEALTH_WATCH {
            stream.finish_sending()?;
        }
        let first = stream.next_raw().await?;
        Ok::<_, Status>((first.is_some(), stream))
    };
    match tokio::time::timeout(CLUSTER_TIMEOUT, begun).await {
        Ok(Ok((came, stream))) => (format!("begun {came}"), Some(stream)),
        Ok(Err(status)) => (format!("{status:?}"), None),
        Err(_) => ("no response".to_string(), None),
    }
}

fn streams() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    let watch = create_watch(etcd::watch(b"a"));
    vec![
        ("watch", WATCH, watch.encode_to_vec()),
        ("health watch", HEALTH_WATCH, vec![]),
    ]
}

/// The responses of the HTTP health endpoints.
fn health(address: &str) -> Vec<String> {
    let paths = [
        "/health",
        "/health?serializable=true",
        "/livez",
        "/readyz",
        "/readyz?verbose",
    ];
    let responses = paths.map(|path| {
        let answer = request(address, "GET", path).comparable();
        format!("{path}: {} {}", answer.status, answer.body.trim())
    });
    responses.to_vec()
}

/// The responses of the last running member of three.
async fn leaderless_responses(program: Program) -> Vec<String> {
    let mut responses = Vec::new();
    let mut cluster = Cluster::start_with(&[program; 3], &[QUICK_ELECTIONS]);
    cluster.transfer_leadership(1).await;
    let address = cluster.members[0].address();
    let channel = Channel::connect(&address).await.expect("a connection");
    let (_, path, watch) = streams().swap_remove(0);
    let (began, requiring) = first(&channel, path, &watch, REQUIRE_LEADER).await;
    responses.push(format!("a watch that requires a leader: {began}"));
    let (began, plain) = first(&channel, path, &watch, &[]).await;
    responses.push(format!("one that does not: {began}"));
    cluster.members[1].kill();
    cluster.members[2].kill();
    let has_no_leader = async || cluster.status(0).await.is_some_and(|status| status.leader == 0);
    wait::until_async("the member has no leader", has_no_leader).await;
    let lost = Instant::now();
    // etcd decodes a message before it checks for a leader.
    for (name, path, message) in calls().into_iter().filter(|(name, ..)| *name != "malformed read") {
        responses.push(format!(
            "{name} requires a leader: {}",
            outcome(&channel, path, message, REQUIRE_LEADER).await
        ));
    }
    for (name, path, message) in streams() {
        responses.push(format!(
            "{name} requires a leader: {}",
            first(&channel, path, &message, REQUIRE_LEADER).await.0
        ));
    }
    // These calls wait for a timeout, so they run concurrently.
    let slow = calls().into_iter().map(|(name, path, message)| {
        let channel = &channel;
        async move { format!("{name}: {}", outcome(channel, path, message, &[]).await) }
    });
    responses.extend(futures::future::join_all(slow).await);
    let end = tokio::time::timeout(CLUSTER_TIMEOUT, requiring.expect("it began").next_raw()).await;
    responses.push(format!(
        "the watch that requires a leader: {:?}",
        end.map(|end| end.map(|message| message.is_some()))
    ));
    assert!(lost.elapsed() > Duration::from_secs(2), "too early: {responses:?}");
    let still = tokio::time::timeout(Duration::from_secs(1), plain.expect("it began").next_raw()).await;
    responses.push(format!("the other: {}", still.is_err()));
    let status = cluster.status(0).await.expect("a response");
    responses.push(format!("{:?}", status.errors));
    responses.extend(
        tokio::task::spawn_blocking(move || health(&address))
            .await
            .expect("answers"),
    );
    responses
}

/// The responses of a learner.
async fn learner_responses(program: Program) -> Vec<String> {
    let mut cluster = Cluster::start_with(&[program; 3], &[LOOSE]);
    cluster.transfer_leadership(0).await;
    let new = cluster.prepare(program, "four");
    cluster.add_member(0, new, true).await;
    cluster.spawn_added(new).await;
    let leader = cluster.members[0].channel().await;
    leader.put("a", "1").await;
    let address = cluster.members[new].address();
    let channel = wait::until_async("the learner catches up", async || {
        let channel = Channel::connect(&address).await.ok()?;
        let read: pb::RangeResponse = channel.call(RANGE, &serializable()).await.ok()?;
        (read.count == 1).then_some(channel)
    })
    .await;
    cluster.members[new].wait_until_healthy().expect("a healthy learner");
    let mut responses = Vec::new();
    for (name, path, message) in calls() {
        responses.push(format!("{name}: {}", outcome(&channel, path, message, &[]).await));
    }
    for (name, path, message) in streams() {
        responses.push(format!("{name}: {}", first(&channel, path, &message, &[]).await.0));
    }
    let keep_alive = pb::LeaseKeepAliveRequest { id: 1 }.encode_to_vec();
    let kept = first(&channel, LEASE_KEEP_ALIVE, &keep_alive, &[]).await.0;
    responses.push(format!("keep-alive: {kept}"));
    let status = cluster.status(new).await.expect("a response");
    responses.push(format!("learner {}, {:?}", status.is_learner, status.errors));
    let learner_address = address.clone();
    responses.extend(
        tokio::task::spawn_blocking(move || health(&learner_address))
            .await
            .expect("answers"),
    );
    promoted(&mut cluster, new, responses).await
}

/// Promotes the learner through a follower, and appends its responses as a voter.
async fn promoted(cluster: &mut Cluster, new: usize, mut responses: Vec<String>) -> Vec<String> {
    cluster.promote_member(1, cluster.id(new).await).await;
    let channel = cluster.members[new].channel().await;
    wait::until_async("the promoted member accepts writes", async || {
        outcome(&channel, PUT, put("b", "2").encode_to_vec(), &[]).await == "status 0 \"\""
    })
    .await;
    for (name, path, message) in calls() {
        responses.push(format!(
            "promoted, {name}: {}",
            outcome(&channel, path, message, &[]).await
        ));
    }
    responses
}

fn assert_same(ours: Vec<String>, theirs: Vec<String>) {
    let pairs = ours.iter().zip(&theirs).filter(|(ours, theirs)| ours != theirs);
    let differences: Vec<String> = pairs
        .map(|(ours, theirs)| format!(" ours   {ours}\n theirs {theirs}"))
        .collect();
    assert!(
        differences.is_empty() && ours.len() == theirs.len(),
        "{}",
        differences.join("\n")
    );
}

#[test]
fn leaderless_member_responses_match_etcd() {
    let theirs = std::thread::spawn(|| block_on(leaderless_responses(Program::Reference)));
    let ours = block_on(leaderless_responses(Program::subject()));
    assert_same(ours, theirs.join().expect("etcd responses"));
}

#[test]
fn learner_responses_match_etcd() {
    let theirs = std::thread::spawn(|| block_on(learner_responses(Program::Reference)));
    let ours = block_on(learner_responses(Program::subject()));
    assert_same(ours, theirs.join().expect("etcd responses"));
}
