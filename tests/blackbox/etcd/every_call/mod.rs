//! Sends every unary RPC, including its error cases, to a single node, a leader and a follower. All responses must
//! match etcd's. Ids, addresses and other member-specific values are replaced by placeholders first.

mod concurrency;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringd_api::method::Method;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_proto::etcdserverpb::downgrade_request::DowngradeAction;

use super::differential::responses;
use support::{
    block_on,
    cluster::{CLUSTER_TIMEOUT, Cluster},
    etcd,
    grpc::{Channel, Reply},
    server::Program,
    users::{self, AuthTokenClient},
    wait,
};

const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";
const HEALTH_LIST: &str = "/grpc.health.v1.Health/List";

/// Member-specific numeric fields; only whether they are zero is compared.
const MEMBER_SPECIFIC_FIELDS: [&str; 5] = [
    "raft_term",
    "raft_index",
    "raft_applied_index",
    "db_size",
    "db_size_in_use",
];

/// Delay before each call of the Cluster service.
const PAUSE: Duration = Duration::from_millis(30);

/// A method, the encoded request, and its description.
type Call = (&'static str, Bytes, String);

fn call(method: &'static str, request: &(impl Message + Debug)) -> Call {
    (method, request.encode_to_vec().into(), format!("{request:?}"))
}

/// A cluster and the transcript of its responses.
struct RpcTranscriptRecorder {
    cluster: Cluster,
    channels: Vec<Channel>,
    /// Ids and addresses, each with its placeholder.
    names: Vec<(String, String)>,
    transcript: Vec<String>,
    /// The credentials that requests are sent with.
    client: AuthTokenClient,
    /// The methods that succeeded.
    succeeded: BTreeSet<&'static str>,
}

impl RpcTranscriptRecorder {
    /// Starts a cluster of one program, with member 0 as the leader.
    async fn start(program: Program, members: usize) -> Self {
        // Otherwise a membership change must wait until the members have been connected for five seconds.
        let loose = "--strict-reconfig-check=false";
        let cluster = Cluster::start_with(&vec![program; members], &[loose]);
        cluster.transfer_leadership(0).await;
        let mut recorder = Self {
            channels: Vec::new(),
            names: Vec::new(),
            transcript: Vec::new(),
            client: AuthTokenClient::default(),
            succeeded: BTreeSet::new(),
            cluster,
        };
        for member in 0..members {
            let server = &recorder.cluster.members[member];
            let name = server.name().to_string();
            recorder.names.push((server.address(), format!("clients of {name}")));
            recorder.names.push((server.peer_address(), format!("peers of {name}")));
            recorder.channels.push(server.channel().await);
            let status = recorder.wait_until_ready(member).await;
            let header = status.header.expect("a header");
            recorder
                .names
                .push((header.member_id.to_string(), format!("id of {name}")));
            recorder
                .names
                .push((header.cluster_id.to_string(), "id of the cluster".to_string()));
        }
        recorder
    }

    /// Waits until the cluster version is set and all members have published their client URLs. Returns the status.
    async fn wait_until_ready(&self, member: usize) -> pb::StatusResponse {
        wait::until_async("the member is ready", async || {
            let version = self.cluster.members[member].http_body("/version").unwrap_or_default();
            let listed = self.channels[member].members().await;
            let is_ready = version.contains(r#""etcdcluster":"3.7.0""#)
                && version.contains(r#""storage":"3.7.0""#)
                && listed.members.iter().all(|member| !member.client_ur_ls.is_empty());
            is_ready.then_some(()).ok_or((version, listed))
        })
        .await;
        self.cluster.status(member).await.expect("a status")
    }

    /// Sends a call to a member and records the response.
    async fn send(&mut self, member: usize, call: Call) -> Reply {
        let reply = self.send_with_retry(member, &call).await;
        self.record(member, &call, reply)
    }

    /// An etcd leader silently drops a membership change that a follower forwards while the previous one is still
    /// pending, so such calls are delayed and retried. A leadership transfer is retried too, because on a loaded
    /// machine it can exceed the election timeout.
    async fn send_with_retry(&self, member: usize, (method, request, _): &Call) -> Reply {
        if method.starts_with("/etcdserverpb.Cluster/") {
            tokio::time::sleep(PAUSE).await;
        }
        for _ in 0..3 {
            let called = self.client.call_raw(&self.channels[member], method, request.clone());
            match tokio::time::timeout(CLUSTER_TIMEOUT / 3, called).await {
                Ok(reply) if reply.status.message.ends_with("leader transfer took too long") => {}
                Ok(reply) => return reply,
                Err(_) => {}
            }
        }
        panic!("member {member} did not respond to {method}");
    }

    fn record(&mut self, member: usize, (method, _, description): &Call, mut reply: Reply) -> Reply {
        if reply.status.code == 0 {
            self.succeeded.insert(method);
        }
        sort_members_by_name(method, &mut reply);
        normalize_version(method, &mut reply);
        responses::normalize_go_text(&mut reply.status);
        let response = responses::describe(method, &reply);
        let transcript = self.named(format!("member {member}, {method} {description}:\n    {response}"));
        self.transcript.push(transcript);
        reply
    }

    async fn send_all(&mut self, member: usize, calls: impl IntoIterator<Item = Call>) {
        for call in calls {
            self.send(member, call).await;
        }
    }

    /// In the last transcript entry, replaces `value` by `name` and applies newly added placeholders.
    fn normalize_last(&mut self, value: &str, name: &str) {
        let last = self.transcript.pop().expect("a response");
        let last = if value.is_empty() {
            last
        } else {
            last.replace(value, name)
        };
        let last = self.named(last);
        self.transcript.push(last);
    }

    /// Replaces cluster-specific values by their placeholders.
    fn named(&self, mut text: String) -> String {
        for (value, name) in &self.names {
            text = text.replace(value, name);
        }
        for field in MEMBER_SPECIFIC_FIELDS {
            text = mask_number(&text, field);
        }
        text
    }

    fn id(&self, member: usize) -> u64 {
        let name = format!("id of {}", self.cluster.members[member].name());
        let named = self.names.iter().find(|(_, other)| *other == name);
        named.expect("a member").0.parse().expect("a number")
    }
}

/// Replaces the number after `field: ` by `none` if it is zero, and by `some` otherwise.
fn mask_number(text: &str, field: &str) -> String {
    let mark = format!(" {field}: ");
    let mut parts = text.split(&mark);
    let mut mask_number = parts.next().unwrap_or_default().to_string();
    for part in parts {
        let rest = part.trim_start_matches(|digit: char| digit.is_ascii_digit());
        let number = &part[..part.len() - rest.len()];
        mask_number += &format!("{mark}{}{rest}", if number == "0" { "none" } else { "some" });
    }
    mask_number
}

/// Members are listed by id, and ids differ between clusters. Checks that order, then sorts by name.
fn sort_members_by_name(method: &str, reply: &mut Reply) {
    fn normalize<R: Message + Default>(reply: &mut Reply, members: fn(&mut R) -> &mut Vec<pb::Member>) {
        let Ok(mut response) = reply.message::<R>() else { return };
        assert_eq!(response.encode_to_vec(), reply.messages[0], "not canonical");
        let listed = members(&mut response);
        assert!(listed.is_sorted_by_key(|member| member.id), "not in order: {listed:?}");
        listed.sort_by(|one, other| one.name.cmp(&other.name));
        reply.messages[0] = response.encode_to_vec().into();
    }
    match method {
        etcd::MEMBER_LIST => normalize::<pb::MemberListResponse>(reply, |response| &mut response.members),
        etcd::MEMBER_ADD => normalize::<pb::MemberAddResponse>(reply, |response| &mut response.members),
        etcd::MEMBER_REMOVE => normalize::<pb::MemberRemoveResponse>(reply, |response| &mut response.members),
        etcd::MEMBER_UPDATE => normalize::<pb::MemberUpdateResponse>(reply, |response| &mut response.members),
        etcd::MEMBER_PROMOTE => normalize::<pb::MemberPromoteResponse>(reply, |response| &mut response.members),
        _ => {}
    }
}

/// After a downgrade is enabled, the leader lowers the cluster version within a few seconds. Whether that happens
/// before the next call is timing-dependent.
fn normalize_version(method: &str, reply: &mut Reply) {
    if method != etcd::DOWNGRADE {
        return;
    }
    if let Ok(mut response) = reply.message::<pb::DowngradeResponse>()
        && response.version == "3.6"
    {
        response.version = "3.7".to_string();
        reply.messages[0] = response.encode_to_vec().into();
    }
}

/// KV and lease calls, both valid and rejected.
async fn store(recorder: &mut RpcTranscriptRecorder, member: usize) {
    let lease = 100 + member as i64;
    let grant = pb::LeaseGrantRequest { id: lease, ttl: 9000 };
    let revoke = pb::LeaseRevokeRequest { id: lease };
    let put = etcd::operation(pb::request_op::Request::RequestPut(etcd::put("t", "v")));
    let calls = [
        call(etcd::PUT, &etcd::put("k", "v")),
        call(etcd::PUT, &etcd::put("", "v")),
        call(etcd::RANGE, &etcd::get("k")),
        call(etcd::RANGE, &etcd::get("")),
        call(etcd::TXN, &etcd::txn_of(vec![put.clone()])),
        call(etcd::TXN, &etcd::txn_of(vec![put.clone(), put])),
        call(etcd::LEASE_GRANT, &grant),
        call(etcd::LEASE_GRANT, &grant),
        call(etcd::LEASE_LEASES, &pb::LeaseLeasesRequest {}),
        call(
            etcd::LEASE_TIME_TO_LIVE,
            &pb::LeaseTimeToLiveRequest { id: 7, keys: true },
        ),
        call(etcd::LEASE_REVOKE, &revoke),
        call(etcd::LEASE_REVOKE, &revoke),
        call(etcd::DELETE_RANGE, &etcd::delete("")),
    ];
    recorder.send_all(member, calls).await;
    let deleted = recorder
        .send(member, call(etcd::DELETE_RANGE, &etcd::delete("k")))
        .await;
    let deleted: pb::DeleteRangeResponse = deleted.message().expect("a deletion");
    let newest = deleted.header.expect("a header").revision;
    let compact = |revision| {
        let physical = true;
        call(etcd::COMPACT, &pb::CompactionRequest { revision, physical })
    };
    let compactions = [newest - 1, newest - 1, newest + 9].map(compact);
    recorder.send_all(member, compactions).await;
    let hash = |revision| call(etcd::HASH_KV, &pb::HashKvRequest { revision });
    recorder.send_all(member, [0, newest, 1, newest + 9].map(hash)).await;
}

/// Status, member list, alarm, hash, defragment and health calls.
async fn maintenance(recorder: &mut RpcTranscriptRecorder, member: usize) {
    use AlarmAction::{Activate, Deactivate, Get};
    let alarm = |action: AlarmAction| {
        let alarm = etcd::alarm(action, 7, pb::AlarmType::Nospace);
        call(etcd::ALARM, &alarm)
    };
    let list = |linearizable| call(etcd::MEMBER_LIST, &pb::MemberListRequest { linearizable });
    recorder.send(member, call(etcd::STATUS, &pb::StatusRequest {})).await;
    recorder.send_all(member, [false, true].map(list)).await;
    recorder
        .send_all(member, [Activate, Get, Deactivate, Deactivate].map(alarm))
        .await;
    let hash = recorder.send(member, call(etcd::HASH, &pb::HashRequest {})).await;
    let hash: pb::HashResponse = hash.message().expect("a hash");
    // The hash covers the whole bbolt or page file, which is member-specific.
    recorder.normalize_last(&format!(" hash: {}", hash.hash), " hash: some");
    recorder
        .send(member, call(etcd::DEFRAGMENT, &pb::DefragmentRequest {}))
        .await;
    for service in ["", "etcdserverpb.KV", "none"] {
        let check = [&[0x0a, service.len() as u8], service.as_bytes()].concat();
        recorder
            .send(member, (HEALTH_CHECK, check.into(), service.to_string()))
            .await;
    }
    recorder.send(member, (HEALTH_LIST, Bytes::new(), String::new())).await;
}

/// Validates, enables and cancels downgrades in various orders, with valid and invalid versions.
async fn downgrades(recorder: &mut RpcTranscriptRecorder, member: usize) {
    const VALIDATE: i32 = DowngradeAction::Validate as i32;
    const ENABLE: i32 = DowngradeAction::Enable as i32;
    const CANCEL: i32 = DowngradeAction::Cancel as i32;
    let calls = [
        (VALIDATE, ""),
        (VALIDATE, "x"),
        (VALIDATE, "3.6.0"),
        (VALIDATE, "3.7"),
        (VALIDATE, "3.5"),
        (ENABLE, "3.5"),
        (ENABLE, "3.6.1"),
        (CANCEL, ""),
        (VALIDATE, "3.6"),
        (ENABLE, "3.6"),
        (ENABLE, "3.6"),
        (VALIDATE, "3.6"),
        (CANCEL, "3.6"),
        (CANCEL, ""),
        (9, "3.6"),
    ];
    let downgrade = |(action, version): (i32, &str)| {
        let version = version.to_string();
        call(etcd::DOWNGRADE, &pb::DowngradeRequest { action, version })
    };
    // The version monitor lowers the cluster version if it happens to run while the downgrade is enabled, which changes
    // the later responses. It raises the version again some seconds after the cancellation.
    let recorded = recorder.transcript.len();
    loop {
        recorder.send_all(member, calls.map(downgrade)).await;
        let version = recorder.cluster.members[member].http_body("/version");
        if version.is_ok_and(|version| version.contains(r#""etcdcluster":"3.7.0""#)) {
            return;
        }
        recorder.transcript.truncate(recorded);
        recorder.wait_until_ready(member).await;
    }
}

/// Adds, updates and removes a learner that is never started. An update with invalid URLs is not sent, because it makes
/// etcd's other members panic.
async fn members(recorder: &mut RpcTranscriptRecorder, member: usize) {
    // Member ids are derived from the URLs and the current second, so each round uses different URLs.
    let unused_url = |index: usize| format!("http://127.0.0.1:{}", 1 + 10 * member + index);
    let own = format!("http://{}", recorder.cluster.members[0].peer_address());
    let add = |urls: &[&str], is_learner| {
        let peer_ur_ls = urls.iter().map(|url| url.to_string()).collect();
        call(etcd::MEMBER_ADD, &pb::MemberAddRequest { peer_ur_ls, is_learner })
    };
    let (first, second) = (unused_url(0), unused_url(1));
    let refused: [&[&str]; 7] = [
        &[],
        &[""],
        &["x"],
        &["http://127.0.0.1"],
        &["ftp://127.0.0.1:1"],
        &[&first, "y"],
        &[&own],
    ];
    recorder.send_all(member, refused.map(|urls| add(urls, true))).await;
    let added = recorder.send(member, add(&[&second, &first], true)).await;
    let added: pb::MemberAddResponse = added.message().expect("a member");
    let learner = added.member.expect("a member").id;
    recorder
        .names
        .push((learner.to_string(), "id of the learner".to_string()));
    recorder.normalize_last("", "");
    recorder
        .send_all(member, [add(&[&unused_url(2)], true), add(&[&first], true)])
        .await;
    let promote = |id| call(etcd::MEMBER_PROMOTE, &pb::MemberPromoteRequest { id });
    recorder
        .send_all(member, [7, recorder.id(0), learner].map(promote))
        .await;
    let update = |(id, urls): (u64, &[&str])| {
        let peer_ur_ls = urls.iter().map(|url| url.to_string()).collect();
        call(etcd::MEMBER_UPDATE, &pb::MemberUpdateRequest { id, peer_ur_ls })
    };
    let updates: [(u64, &[&str]); 3] = [
        (7, &[&first]),
        (learner, &[&own]),
        (learner, &[&unused_url(4), &unused_url(3)]),
    ];
    recorder.send_all(member, updates.map(update)).await;
    let list = pb::MemberListRequest { linearizable: true };
    recorder.send(member, call(etcd::MEMBER_LIST, &list)).await;
    let remove = |id| call(etcd::MEMBER_REMOVE, &pb::MemberRemoveRequest { id });
    recorder.send_all(member, [7, learner, learner].map(remove)).await;
    recorder.send(member, update((learner, &[&first]))).await;
}

/// Adds a learner and promotes it through a follower.
async fn promotion(program: Program, recorder: &mut RpcTranscriptRecorder) {
    let new = recorder.cluster.prepare(program, "four");
    let server = &recorder.cluster.members[new];
    let (url, clients) = (format!("http://{}", server.peer_address()), server.address());
    recorder
        .names
        .push((server.peer_address(), "peers of four".to_string()));
    recorder.names.push((clients, "clients of four".to_string()));
    let add = etcd::add_member(url, true);
    let added = recorder.send(0, call(etcd::MEMBER_ADD, &add)).await;
    let added: pb::MemberAddResponse = added.message().expect("a member");
    let id = added.member.expect("a member").id;
    recorder.names.push((id.to_string(), "id of four".to_string()));
    recorder.normalize_last("", "");
    recorder.cluster.spawn_added(new).await;
    recorder.cluster.wait();
    let promote = call(etcd::MEMBER_PROMOTE, &pb::MemberPromoteRequest { id });
    let reply = wait::until_async("the learner is promoted", async || {
        let reply = recorder.send_with_retry(1, &promote).await;
        if reply.status.code == 0 { Ok(reply) } else { Err(reply) }
    })
    .await;
    recorder.record(1, &promote, reply);
}

fn login(password: &str) -> Call {
    let (name, password) = ("root".into(), password.into());
    call(etcd::AUTHENTICATE, &pb::AuthenticateRequest { name, password })
}

/// Valid and rejected requests for a user `ann` and a role `reader`.
fn auth_calls() -> Vec<Call> {
    let (name, role) = (|| "ann".to_string(), || "reader".to_string());
    let add = call(etcd::USER_ADD, &users::user("ann", "secret"));
    let grant = call(etcd::USER_GRANT_ROLE, &users::grant("ann", "reader"));
    let permit = users::permit("reader", Type::Read, "a", "c");
    let add_role = call(etcd::ROLE_ADD, &pb::AuthRoleAddRequest { name: role() });
    let change = pb::AuthUserChangePasswordRequest {
        name: name(),
        password: "other".into(),
        ..Default::default()
    };
    let revoke = pb::AuthRoleRevokePermissionRequest {
        role: role(),
        key: "a".into(),
        range_end: "c".into(),
    };
    let take = pb::AuthUserRevokeRoleRequest {
        name: name(),
        role: role(),
    };
    let revoke = call(etcd::ROLE_REVOKE_PERMISSION, &revoke);
    let take = call(etcd::USER_REVOKE_ROLE, &take);
    vec![
        add.clone(),
        add,
        grant.clone(),
        add_role.clone(),
        add_role,
        grant,
        call(etcd::ROLE_GRANT_PERMISSION, &permit),
        call(etcd::USER_GET, &pb::AuthUserGetRequest { name: name() }),
        call(etcd::ROLE_GET, &pb::AuthRoleGetRequest { role: role() }),
        call(etcd::USER_LIST, &pb::AuthUserListRequest {}),
        call(etcd::ROLE_LIST, &pb::AuthRoleListRequest {}),
        call(etcd::USER_CHANGE_PASSWORD, &change),
        revoke.clone(),
        revoke,
        take.clone(),
        take,
        call(etcd::USER_DELETE, &pb::AuthUserDeleteRequest { name: name() }),
        call(etcd::ROLE_DELETE, &pb::AuthRoleDeleteRequest { role: role() }),
    ]
}

/// User and role calls, followed by enabling and disabling authentication.
async fn users(recorder: &mut RpcTranscriptRecorder, member: usize) {
    let status = call(etcd::AUTH_STATUS, &pb::AuthStatusRequest {});
    let enable = call(etcd::AUTH_ENABLE, &pb::AuthEnableRequest {});
    recorder
        .send_all(member, [status.clone(), enable.clone(), login("root")])
        .await;
    recorder.send_all(member, auth_calls()).await;
    let calls = [
        call(etcd::USER_ADD, &users::user("root", "root")),
        call(etcd::USER_GRANT_ROLE, &users::grant("root", "root")),
        enable.clone(),
        login("wrong"),
        status.clone(),
    ];
    recorder.send_all(member, calls).await;
    let token = recorder.send(member, login("root")).await;
    let token: pb::AuthenticateResponse = token.message().expect("a token");
    recorder.normalize_last(&token.token, "a token");
    recorder.client = AuthTokenClient::with(&token.token);
    let disable = call(etcd::AUTH_DISABLE, &pb::AuthDisableRequest {});
    let delete = call(etcd::USER_DELETE, &pb::AuthUserDeleteRequest { name: "root".into() });
    recorder.send_all(member, [enable, delete.clone(), disable]).await;
    recorder.client = AuthTokenClient::default();
    recorder.send_all(member, [delete, status]).await;
}

/// MoveLeader on a follower, then on the leader: to unknown members, to itself, and to another member.
async fn leaders(recorder: &mut RpcTranscriptRecorder) {
    let to = |target_id| call(etcd::MOVE_LEADER, &pb::MoveLeaderRequest { target_id });
    let last = recorder.channels.len() - 1;
    let (leader, follower) = (recorder.id(0), recorder.id(last));
    if last > 0 {
        recorder.send(last, to(leader)).await;
    }
    recorder.send_all(0, [0, 7, leader, follower].map(to)).await;
}

/// Runs all calls on a new cluster. Returns the transcript and the methods that succeeded.
async fn run_all_calls(program: Program, count: usize) -> (Vec<String>, BTreeSet<&'static str>) {
    let mut recorder = RpcTranscriptRecorder::start(program, count).await;
    // Call the followers first, then the leader.
    for member in (0..count).rev() {
        // The previous round's canceled downgrade may have lowered the cluster version for a few seconds.
        recorder.wait_until_ready(member).await;
        store(&mut recorder, member).await;
        concurrency::locks_and_elections(&mut recorder, member).await;
        maintenance(&mut recorder, member).await;
        members(&mut recorder, member).await;
        downgrades(&mut recorder, member).await;
        users(&mut recorder, member).await;
    }
    if count > 1 {
        promotion(program, &mut recorder).await;
    }
    leaders(&mut recorder).await;
    (recorder.transcript, recorder.succeeded)
}

/// Compares both programs' transcripts, and returns the methods that succeeded.
fn assert_same_responses(count: usize) -> BTreeSet<&'static str> {
    let theirs = std::thread::spawn(move || block_on(run_all_calls(Program::Reference, count)));
    let (ours, succeeded) = block_on(run_all_calls(Program::subject(), count));
    let (theirs, _) = theirs.join().expect("etcd's transcript");
    let differ = |(ours, theirs): &(&String, &String)| ours != theirs;
    let pairs = ours.iter().zip(&theirs).filter(differ);
    let differences: Vec<String> = pairs
        .map(|(ours, theirs)| format!("ours   {ours}\ntheirs {theirs}"))
        .collect();
    assert!(
        differences.is_empty() && ours.len() == theirs.len(),
        "{}",
        differences.join("\n\n")
    );
    succeeded
}

#[test]
fn single_node_responses_match_etcd() {
    assert_same_responses(1);
}

#[test]
fn leader_and_follower_responses_match_etcd() {
    let succeeded = assert_same_responses(3);
    let unary = Method::ALL
        .iter()
        .filter(|method| method.is_unary() && !method.is_extension());
    let paths = unary.map(|method| format!("/{}/{}", method.path().0, method.path().1));
    let missing: Vec<String> = paths.filter(|path| !succeeded.contains(&**path)).collect();
    assert!(missing.is_empty(), "never called, or never successful: {missing:?}");
}
