//! A member that is joining, restarting or lagging gives nobody access that the cluster would refuse, and shows no
//! state from before it started (safety rules 30 and 31).

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use prost::Message;
use ringd_api::method::{Method, Permission};
use ringd_proto::etcdserverpb as pb;

use crate::backup::harness::{output, ringctl};
use support::cluster::LOOSE;
use support::{
    block_on,
    cli::CliProgram,
    cluster::{CLUSTER_TIMEOUT, Cluster},
    etcd::{self, create_watch, get, get_prefix, put},
    grpc::Channel,
    proxy::PeerTrafficProxies,
    server::{Program, Server},
    users::{self, AuthTokenClient},
    wait,
};

/// The short log makes a member that misses the large writes need a snapshot.
const FLAGS: [&str; 4] = [
    LOOSE,
    "--bcrypt-cost=4",
    "--snapshot-count=50",
    "--snapshot-catchup-entries=10",
];
const LEASE: i64 = 7;
const KEYS: i64 = 300;

/// A request that would have an effect, or disclose something, if it were served. `voter` is a member's id.
fn request(method: Method, voter: u64) -> Vec<u8> {
    let peer_ur_ls = vec!["http://127.0.0.1:1".to_string()];
    match method {
        Method::Range | Method::RangeStream => etcd::get_serializable("key/0").encode_to_vec(),
        Method::Put => put("intruder", "").encode_to_vec(),
        Method::DeleteRange => etcd::delete("key/0").encode_to_vec(),
        Method::Txn => etcd::txn_of(vec![etcd::operation(pb::request_op::Request::RequestPut(put(
            "intruder", "",
        )))])
        .encode_to_vec(),
        Method::Compact => etcd::compaction(2, false).encode_to_vec(),
        Method::Watch => watch_from_now().encode_to_vec(),
        Method::LeaseGrant => pb::LeaseGrantRequest { ttl: 600, id: 8 }.encode_to_vec(),
        Method::LeaseRevoke | Method::LeaseKeepAlive | Method::LeaseTimeToLive => {
            pb::LeaseRevokeRequest { id: LEASE }.encode_to_vec()
        }
        Method::MemberAdd => pb::MemberAddRequest {
            peer_ur_ls,
            is_learner: true,
        }
        .encode_to_vec(),
        Method::MemberUpdate => pb::MemberUpdateRequest { id: voter, peer_ur_ls }.encode_to_vec(),
        Method::MemberRemove | Method::MemberPromote | Method::MoveLeader => {
            pb::MemberRemoveRequest { id: voter }.encode_to_vec()
        }
        Method::Alarm => etcd::raise_alarm(voter, pb::AlarmType::Corrupt).encode_to_vec(),
        Method::UserAdd => users::user("intruder", "password").encode_to_vec(),
        Method::RoleAdd | Method::Lock | Method::Campaign => get("intruder").encode_to_vec(),
        _ => Vec::new(),
    }
}

fn watch_from_now() -> pb::WatchRequest {
    create_watch(etcd::watch_prefix("key/"))
}

/// Calls every method that needs a permission, and returns those that were served within `timeout` (in gRPC's form).
pub async fn served(member: &Server, token: Option<&str>, voter: u64, timeout: &str) -> Vec<Method> {
    let Ok(channel) = Channel::connect(&member.address()).await else {
        return Vec::new();
    };
    let mut metadata = vec![("grpc-timeout", timeout), ("ringd-allow-stale", "true")];
    metadata.extend(token.map(|token| ("token", token)));
    let methods = Method::ALL.iter().copied();
    let calls = methods
        .filter(|method| method.permission() != Permission::Anybody)
        .map(async |method| {
            let (service, name) = method.path();
            let path = format!("/{service}/{name}");
            let reply = channel.unary(&path, request(method, voter).into(), &metadata).await;
            let first = reply.messages.first()?.clone();
            let is_refused = method == Method::Watch && pb::WatchResponse::decode(first).expect("a response").canceled;
            (!is_refused).then_some(method)
        });
    futures::future::join_all(calls).await.into_iter().flatten().collect()
}

/// Calls every method on a member that lags. Only reads of its own state may be served.
async fn assert_serves_only_local_reads(member: &Server, token: Option<&str>, voter: u64) {
    use Method::*;
    let mut served = served(member, token, voter, "1S").await;
    served.retain(|method| {
        !matches!(
            method,
            Range | RangeStream | Watch | LeaseLeases | MemberList | MemberRoles
        )
    });
    served.retain(|method| !matches!(method, Status | Hash | HashKv | Snapshot));
    served.retain(|method| !matches!(method, Usage | Load | Settings | Clients | QuotaList));
    if member.metrics().contains("etcd_server_has_leader 0") {
        served.retain(|method| *method != Defragment);
    }
    assert_eq!(served, []);
}

fn is_healthy(member: &Server) -> bool {
    let health = member.http_body("/health");
    health.is_ok_and(|health| health.contains(r#""health":"true""#))
}

/// Calls every method until the member is healthy, and once more. Only `allowed` may be served.
async fn assert_refused_until_healthy(member: &Server, voter: u64, allowed: &[Method]) {
    let deadline = Instant::now() + CLUSTER_TIMEOUT;
    loop {
        let is_last = is_healthy(member);
        let mut served = served(member, None, voter, "300m").await;
        served.retain(|method| is_last || !allowed.contains(method));
        assert_eq!(served, []);
        if is_last {
            return;
        }
        assert!(Instant::now() < deadline, "{}", member.log());
    }
}

/// Writes the keys and the lease.
async fn fill(channel: &Channel, value_bytes: usize) {
    let puts = (0..KEYS).map(async |number| {
        let request = put(format!("key/{number}"), vec![b'v'; value_bytes]);
        channel.put_with(&request).await
    });
    futures::future::join_all(puts).await;
    let lease = pb::LeaseGrantRequest { ttl: 600, id: LEASE };
    let granted = channel.call::<pb::LeaseGrantResponse>(etcd::LEASE_GRANT, &lease).await;
    granted.expect("a lease");
}

/// Everything that the requests of [`served`] could change.
async fn state(leader: &Server, root: &AuthTokenClient) -> String {
    let channel = leader.channel().await;
    let members: pb::MemberListResponse = root.call(&channel, etcd::MEMBER_LIST, &()).await.expect("members");
    let members: Vec<_> = members.members.iter().map(|it| (it.id, &it.peer_ur_ls)).collect();
    let hash: pb::HashKvResponse = root.call(&channel, etcd::HASH_KV, &()).await.expect("a hash");
    let alarms: pb::AlarmResponse = root.call(&channel, etcd::ALARM, &()).await.expect("alarms");
    let leases: pb::LeaseLeasesResponse = root.call(&channel, etcd::LEASE_LEASES, &()).await.expect("leases");
    let auth: pb::AuthStatusResponse = root.call(&channel, etcd::AUTH_STATUS, &()).await.expect("a status");
    let metrics = leader.metrics();
    let renewed = metrics
        .lines()
        .find(|line| line.starts_with("etcd_debugging_lease_renewed_total"));
    let auth = (auth.enabled, auth.auth_revision);
    let hash = (hash.hash, hash.compact_revision);
    format!(
        "{members:?} {hash:?} {:?} {:?} {auth:?} {renewed:?}",
        alarms.alarms, leases.leases
    )
}

fn started(flags: &[&str]) -> Cluster {
    Cluster::start_with(&[Program::Ringd; 3], flags)
}

/// Adds a member through member 0, and does not start it.
async fn add_member(cluster: &mut Cluster, client: &AuthTokenClient, name: &str, is_learner: bool) -> usize {
    let new = cluster.prepare_with(Program::Ringd, name, &FLAGS);
    let request = etcd::add_member(cluster.members[new].peer_url(), is_learner);
    let channel = cluster.members[0].channel().await;
    let added = client
        .call::<pb::MemberAddResponse>(&channel, etcd::MEMBER_ADD, &request)
        .await;
    added.expect("a new member");
    new
}

#[test]
fn joining_voter_and_learner_serve_no_anonymous_call() {
    let mut cluster = started(&FLAGS);
    block_on(async {
        let voter = cluster.id(1).await;
        let channel = cluster.members[0].channel().await;
        fill(&channel, 40_000).await;
        let root = users::enable(&channel).await;
        for (name, is_learner) in [("voter", false), ("learner", true)] {
            let new = add_member(&mut cluster, &root, name, is_learner).await;
            let before = state(&cluster.members[0], &root).await;
            cluster.members[new].spawn().expect("it starts");
            assert_refused_until_healthy(&cluster.members[new], voter, &[]).await;
            assert_eq!(state(&cluster.members[0], &root).await, before);
        }
    });
}

#[test]
fn joining_member_serves_no_read_or_watch_from_before_it_started() {
    let mut cluster = started(&FLAGS);
    block_on(async {
        let channel = cluster.members[0].channel().await;
        fill(&channel, 1).await;
        let new = add_member(&mut cluster, &AuthTokenClient::default(), "four", false).await;
        cluster.members[new].spawn().expect("it starts");
        let read = pb::RangeRequest {
            serializable: true,
            count_only: true,
            ..get_prefix("key/")
        };
        let deadline = Instant::now() + CLUSTER_TIMEOUT;
        loop {
            assert!(Instant::now() < deadline, "{}", cluster.members[new].log());
            let Ok(channel) = Channel::connect(&cluster.members[new].address()).await else {
                continue;
            };
            let Ok(mut watch) = channel.stream(etcd::WATCH, &[]).await else {
                continue;
            };
            let _ = watch.send(&watch_from_now());
            let read = channel.call::<pb::RangeResponse>(etcd::RANGE, &read).await;
            if let (Ok(read), Ok(Some(created))) = (read, watch.next::<pb::WatchResponse>().await) {
                assert_eq!(read.count, KEYS);
                assert_eq!(created.header.expect("a header").revision, KEYS + 1);
                return;
            }
        }
    });
}

#[test]
fn restarted_member_without_a_quorum_gives_only_its_status_and_a_backup() {
    const ALLOWED: [Method; 3] = [Method::Status, Method::Snapshot, Method::MemberRoles];
    let mut cluster = started(&FLAGS);
    block_on(async {
        cluster.transfer_leadership(0).await;
        let voter = cluster.id(1).await;
        let channel = cluster.members[0].channel().await;
        fill(&channel, 1).await;
        cluster.settle().await;
        cluster.members[2].kill();
        let root = users::enable(&channel).await;
        let before = state(&cluster.members[0], &root).await;
        cluster.members[..2].iter().for_each(|member| member.signal("STOP"));
        cluster.members[2].spawn().expect("it starts");
        let member = &cluster.members[2];
        wait::until("it is live", || {
            member.http_body("/livez").is_ok_and(|body| body == "ok\n")
        });
        // Every other call waits until its deadline.
        assert_eq!(served(member, None, voter, "8S").await, ALLOWED);
        let readiness = member.http_get("/readyz").expect("a response");
        assert!(readiness.contains(" 503 "), "{readiness}");
        assert!(readiness.contains("no leader"), "it waited for a read: {readiness}");
        let metrics = member.metrics();
        assert!(metrics.contains("etcd_server_has_leader 0"));
        let restarted = member.channel().await;
        let probe = restarted
            .unary("/grpc.health.v1.Health/Check", Default::default(), &[])
            .await;
        assert_eq!(probe.messages, [&[0x08, 2][..]], "NOT_SERVING");
        cluster.members[..2].iter().for_each(|member| member.signal("CONT"));
        assert_refused_until_healthy(member, voter, &ALLOWED).await;
        assert_eq!(state(&cluster.members[0], &root).await, before);
    });
}

/// The member receives nothing, but its own messages reach the leader. It misses `auth enable`, later a change of
/// root's password, and then enough writes to need a snapshot.
#[test]
fn lagging_member_authorizes_no_change() {
    // The long timeout keeps the member following its leader while it hears nothing.
    let flags = [&FLAGS[..], &["--election-timeout=4000"]].concat();
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &flags);
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    let cut = || [0, 1].into_iter().for_each(|from| proxies.cut(from, 2));
    block_on(async {
        cluster.transfer_leadership(0).await;
        let voter = cluster.id(1).await;
        let channel = cluster.members[0].channel().await;
        fill(&channel, 1).await;
        cluster.settle().await;
        let (leader, lagging) = (&cluster.members[0], &cluster.members[2]);
        cut();
        let root = users::enable(&channel).await;
        let before = state(leader, &root).await;
        assert_serves_only_local_reads(lagging, None, voter).await;
        proxies.heal();
        wait::until("it catches up", || is_healthy(lagging));
        assert_eq!(state(leader, &root).await, before);

        let (name, password) = ("root".to_string(), "root".to_string());
        let login = pb::AuthenticateRequest { name, password };
        let login: pb::AuthenticateResponse = channel.call(etcd::AUTHENTICATE, &login).await.expect("a login");
        wait::until("it knows the token", || is_healthy(lagging));
        cut();
        let change = users::change_password("root", "new");
        let changed = root.call::<pb::AuthUserChangePasswordResponse>(&channel, etcd::USER_CHANGE_PASSWORD, &change);
        changed.await.expect("a new password");
        let root = AuthTokenClient::login(&channel, "root", "new").await.expect("a login");
        let before = state(leader, &root).await;
        assert_serves_only_local_reads(lagging, Some(&login.token), voter).await;
        assert_eq!(state(leader, &root).await, before);

        for number in 0..200 {
            let request = put(format!("large/{number}"), vec![b'v'; 100_000]);
            let written = root.call::<pb::PutResponse>(&channel, etcd::PUT, &request).await;
            written.expect("a put");
        }
        let before = state(leader, &root).await;
        // The messages in flight are lost.
        proxies.sever();
        proxies.heal();
        let deadline = Instant::now() + CLUSTER_TIMEOUT;
        while !served(lagging, Some(&login.token), voter, "300m").await.is_empty() {
            assert!(Instant::now() < deadline, "the old token stays valid");
        }
        wait::until("it catches up", || is_healthy(lagging));
        cluster.await_count(&[2], "etcd_network_snapshot_receive_success{", 1);
        assert_eq!(state(leader, &root).await, before);
    });
}

#[test]
fn etcdctl_watch_continues_after_all_members_restart() {
    let mut cluster = started(&[]);
    let endpoints = format!("--endpoints={}", cluster.addresses().join(","));
    let mut watch = CliProgram::Etcdctl.command();
    let watch = watch
        .args([&endpoints, "watch", "--rev=1", "key"])
        .stdout(Stdio::piped());
    let mut watch = watch.stderr(Stdio::null()).spawn().expect("etcdctl runs");
    let lines = BufReader::new(watch.stdout.take().expect("a pipe")).lines();
    // An event has three lines: its type, key and value.
    let mut values = lines.map_while(Result::ok).skip(2).step_by(3);
    assert_eq!(cluster.etcdctl(&[], &["put", "key", "before"]).code, Some(0));
    let before = values.next();
    cluster.members.iter_mut().for_each(Server::kill);
    // The first member has no leader for longer than streams that require one stay open.
    cluster.members[0].spawn().expect("it starts");
    std::thread::sleep(Duration::from_secs(5));
    cluster.members[1].spawn().expect("it starts");
    cluster.members[2].spawn().expect("it starts");
    cluster.wait();
    assert_eq!(cluster.etcdctl(&[], &["put", "key", "after"]).code, Some(0));
    let after = values.next();
    let _ = watch.kill();
    watch.wait().expect("etcdctl exits");
    assert_eq!([before.as_deref(), after.as_deref()], [Some("before"), Some("after")]);
}

#[test]
fn rule_70_member_without_a_quorum_gives_a_snapshot_only_if_stale_data_is_allowed() {
    let mut cluster = Cluster::of_three(Program::Ringd);
    block_on(cluster.transfer_leadership(0));
    cluster.members[2].stop();
    cluster.members[0].put("missed", "");
    cluster.members[1].kill();
    wait::until("the leader has stepped down", || {
        cluster.members[0].metrics().contains("etcd_server_has_leader 0")
    });
    let scratch = support::TestDirectory::create().expect("a directory");
    let file = scratch.path().join("saved.db").display().to_string();
    let assert_needs_the_flag = |cluster: &Cluster, member: usize| {
        let address = cluster.members[member].address();
        let save = |flag| {
            output(&mut ringctl(&[
                "snapshot",
                "save",
                &file,
                flag,
                "--endpoints",
                &address,
            ]))
        };
        let refused = save("--command-timeout=3s");
        assert!(
            refused.code != Some(0) && !std::path::Path::new(&file).exists(),
            "{refused:?}"
        );
        let saved = save("--allow-stale");
        assert_eq!(saved.code, Some(0), "{saved:?}");
        std::fs::remove_file(&file).expect("the snapshot");
    };
    // etcd's recovery from a lost quorum begins like this.
    assert_eq!(cluster.etcdctl(&[0], &["snapshot", "save", &file]).code, Some(0));
    std::fs::remove_file(&file).expect("the snapshot");
    assert_needs_the_flag(&cluster, 0);
    cluster.members[0].kill();
    cluster.members[2].spawn().expect("it starts");
    wait::until("it is live", || {
        cluster.members[2].http_body("/livez").is_ok_and(|body| body == "ok\n")
    });
    assert_needs_the_flag(&cluster, 2);
}
