//! Sends structurally mutated requests to three members with 100 000 keys and capped memory, and to etcd.
//!
//! `RINGD_SEED` selects the requests. `RINGD_MUTATIONS` sets their number.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use prost::Message;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;
use support::cgroup::MemoryCgroup;
use support::cluster::Cluster;
use support::grpc::{Channel, Reply, Status};
use support::server::{Program, Server};
use support::users::{self, AuthTokenClient};
use support::{block_on, etcd, number_from_environment};

use super::protobuf::delimited;
use super::requests::{self, Caller, MutatedRequest};
use super::store::{self, BULK, BULK_KEYS, CHEAP_LOGINS, PATIENT};
use crate::differential::responses;

/// A member takes half of its container as its budget.
const CONTAINER_BYTES: u64 = 256 << 20;
/// The default of `--max-request-bytes`, less room for an entry's header.
const REQUEST_BYTES_MAX: usize = (3 << 19) - 100;
/// The members are killed and restarted after this many requests, and at the end.
const ROUND_REQUESTS: usize = 10_000;

/// A connection to each member of one cluster, and a token for each kind of caller.
pub struct Clients {
    pub channels: Vec<Channel>,
    pub root: AuthTokenClient,
    tenant: AuthTokenClient,
}

impl Clients {
    pub async fn log_in(channels: Vec<Channel>) -> Self {
        let log_in = async |name| AuthTokenClient::login(&channels[0], name, name).await.expect("a token");
        let root = log_in("root").await;
        let tenant = log_in("tenant").await;
        Self { channels, root, tenant }
    }

    /// The members take turns, so that the leader and the followers all get requests.
    async fn send(&self, turn: usize, request: &MutatedRequest) -> Reply {
        let channel = &self.channels[turn % self.channels.len()];
        // A follower that lags would respond differently to a request that is not linearizable.
        self.root.ok(channel, etcd::RANGE, &etcd::get("any")).await;
        normalized(self.send_through(channel, request).await)
    }

    pub async fn send_through(&self, channel: &Channel, request: &MutatedRequest) -> Reply {
        let caller = match request.caller {
            Caller::Anonymous => &AuthTokenClient::default(),
            Caller::Forged => &AuthTokenClient::with("forged"),
            Caller::Tenant => &self.tenant,
            Caller::Root => &self.root,
        };
        store::send(caller, channel, request.method, &request.bytes).await
    }

    pub async fn assert_same_hashes(&self, control: &Clients) {
        let expected = store::revision_and_hash(&control.root, &control.channels[0]).await;
        for channel in &self.channels {
            assert_eq!(store::revision_and_hash(&self.root, channel).await, expected);
        }
    }
}

/// Keeps only the revision of each header, without decoding what follows it.
fn normalized(mut reply: Reply) -> Reply {
    responses::normalize_go_text(&mut reply.status);
    for message in &mut reply.messages {
        let Some(mut rest) = message.strip_prefix(&[0x0a]) else {
            continue;
        };
        let header = pb::ResponseHeader {
            revision: pb::ResponseHeader::decode_length_delimited(&mut rest)
                .expect("a header")
                .revision,
            ..Default::default()
        };
        *message = [&delimited(1, &header.encode_to_vec()), rest].concat().into();
    }
    reply
}

pub async fn prepare(server: &Server) {
    let channel = server.channel().await;
    store::fill(&channel).await;
    let root = users::enable(&channel).await;
    let role = pb::AuthRoleAddRequest { name: "tenant".into() };
    root.ok(&channel, etcd::ROLE_ADD, &role).await;
    let permit = users::permit("tenant", Type::Readwrite, "a", "s");
    root.ok(&channel, etcd::ROLE_GRANT_PERMISSION, &permit).await;
    root.ok(&channel, etcd::USER_ADD, &users::user("tenant", "tenant"))
        .await;
    root.ok(&channel, etcd::USER_GRANT_ROLE, &users::grant("tenant", "tenant"))
        .await;
}

/// Three members, each in a container of its own.
pub fn start_cluster() -> Option<(Vec<MemoryCgroup>, Cluster)> {
    let containers: Option<Vec<_>> = (0..3).map(|_| MemoryCgroup::create(CONTAINER_BYTES)).collect();
    let containers = containers?;
    // The usual temporary directory may be a tmpfs, whose files would count as a member's memory.
    let disk = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let members = [(); 3].map(|()| Server::prepare_in(disk, Program::Ringd, &["--cores=1", CHEAP_LOGINS, PATIENT]));
    let mut cluster = Cluster {
        members: members.into(),
    };
    cluster.configure_initial_cluster();
    start_members(&mut cluster, &containers);
    Some((containers, cluster))
}

pub fn start_members(cluster: &mut Cluster, containers: &[MemoryCgroup]) {
    for (member, container) in cluster.members.iter_mut().zip(containers) {
        let mut command = member.command(Program::Ringd);
        container.confine(&mut command);
        member.spawn_command(command).expect("a process");
    }
    cluster.wait();
}

/// The second client: reads, writes and probes at every member, until the sender of `stop` is dropped.
pub async fn assert_served(cluster: &Cluster, root: &AuthTokenClient, stop: mpsc::Receiver<()>) {
    let channels = cluster.channels().await;
    // A deletion of nothing goes through the log, and leaves the revision equal to etcd's.
    let calls = [
        (etcd::RANGE, etcd::get("absent").encode_to_vec()),
        (etcd::DELETE_RANGE, etcd::delete("absent").encode_to_vec()),
    ];
    while stop.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout) {
        for (member, channel) in cluster.members.iter().zip(&channels) {
            for (method, request) in &calls {
                let mut reply = store::send(root, channel, method, request).await;
                // As in etcd, a call that races with a change of users or roles must be repeated.
                while reply.status.message == "etcdserver: revision of auth store is old" {
                    reply = store::send(root, channel, method, request).await;
                }
                assert_eq!(reply.status, Status::ok(), "the second client's {method}");
            }
            assert_eq!(member.http_body("/livez").expect("a response"), "ok\n");
        }
    }
}

/// Whether ringd has refused a request for a limit that etcd does not have, and that the manual lists.
fn is_own_limit(request: &MutatedRequest, status: &Status) -> bool {
    match status.message.strip_prefix("etcdserver: request is too large") {
        // etcd does not count the fields that later ones override.
        Some("") => request.bytes.len() > REQUEST_BYTES_MAX,
        Some(_) => true,
        None => status.message.starts_with("etcdserver: name exceeds the limit"),
    }
}

/// Whether ringd has refused the caller, where etcd first fails to decode the request or to hash its password.
fn is_denied_first(caller: Caller, ours: &Status, theirs: &Status) -> bool {
    let denial = match caller {
        Caller::Anonymous => "etcdserver: user name is empty",
        Caller::Forged => "etcdserver: invalid auth token",
        Caller::Tenant => "etcdserver: permission denied",
        Caller::Root => return false,
    };
    let failures = ["grpc: error unmarshalling request", "bcrypt: password length"];
    ours.message == denial && failures.iter().any(|start| theirs.message.starts_with(start))
}

/// Sends a request to both clusters, and returns its outcome.
async fn compare(members: &Clients, control: &Clients, number: usize, request: &MutatedRequest) -> &'static str {
    let MutatedRequest { caller, method, bytes } = request;
    let ours = members.send(number, request).await;
    if is_own_limit(request, &ours.status) {
        return "over a limit of ringd's";
    }
    let theirs = control.send(number, request).await;
    if ours != theirs
        && !is_denied_first(*caller, &ours.status, &theirs.status)
        && let Err(problem) = responses::compare(method, bytes, &ours, &theirs)
    {
        let [ours, theirs] = [&ours, &theirs].map(|reply| responses::describe(method, reply));
        panic!(
            "request {number}, {caller:?} {method}: {problem}\nringd: {ours:.2000}\netcd: {theirs:.2000}\n\
             {} bytes: {:.2000}",
            bytes.len(),
            format!("{bytes:x}")
        );
    }
    if ours.status == Status::ok() {
        "served"
    } else {
        "refused"
    }
}

#[test]
fn three_members_respond_as_etcd_does_serve_others_and_restart() {
    let seed = support::seed(1);
    let count = number_from_environment("RINGD_MUTATIONS", 1500) as usize;
    let Some((containers, mut cluster)) = start_cluster() else {
        return;
    };
    let reference = Server::reference(&[CHEAP_LOGINS, PATIENT, store::UNLOGGED, "--unsafe-no-fsync"]);
    block_on(futures::future::join(prepare(&reference), prepare(&cluster.members[0])));

    let mut requests = requests::scripted()
        .chain(requests::of_seed(seed))
        .take(count)
        .enumerate()
        .peekable();
    let mut outcomes = BTreeMap::new();
    loop {
        std::thread::scope(|scope| {
            block_on(async {
                let members = Clients::log_in(cluster.channels().await).await;
                let control = Clients::log_in(vec![reference.channel().await]).await;
                let (_stop, stopped) = mpsc::channel();
                let cluster = &cluster;
                let root = members.root.clone();
                scope.spawn(move || block_on(assert_served(cluster, &root, stopped)));
                for (number, request) in requests.by_ref().take(ROUND_REQUESTS) {
                    *outcomes
                        .entry(compare(&members, &control, number, &request).await)
                        .or_insert(0) += 1;
                }
                members.assert_same_hashes(&control).await;
            })
        });
        let peaks = cluster
            .members
            .iter()
            .map(|member| member.usage().peak_resident_bytes >> 20);
        println!("{outcomes:?}; peaks of {:?} MiB", Vec::from_iter(peaks));
        cluster.members.iter_mut().for_each(Server::kill);
        start_members(&mut cluster, &containers);
        block_on(assert_intact(&cluster, &reference));
        if requests.peek().is_none() {
            break;
        }
    }
    assert!(outcomes.contains_key("served") && outcomes.contains_key("refused"));
}

async fn assert_intact(cluster: &Cluster, reference: &Server) {
    let members = Clients::log_in(cluster.channels().await).await;
    let control = Clients::log_in(vec![reference.channel().await]).await;
    members.assert_same_hashes(&control).await;
    let request = etcd::count_prefix(BULK);
    let bulk = members
        .root
        .call::<pb::RangeResponse>(&members.channels[0], etcd::RANGE, &request);
    assert!(
        bulk.await.expect("a count").count as usize >= BULK_KEYS - 100,
        "the store has shrunk"
    );
}
