//! Clusters of a real etcd and a bare raft-rs node on ringd's transport: either can lead, and entries replicate.

use super::hostile::request;
use super::member::{Member, MemberConfig, TestMemberCommand};
use super::{TICK, listener};
use ringd_proto::etcdserverpb as pb;
use sha1::{Digest, Sha1};
use std::net::TcpListener;
use std::process::{Child, Stdio};
use std::time::Duration;
use support::etcd::{get, put};
use support::grpc::Channel;
use support::http::send_raw;
use support::ports::ReservedPort;
use support::server::{Program, Server};
use support::wait;

fn first_eight(hash: Sha1) -> u64 {
    u64::from_be_bytes(hash.finalize()[..8].try_into().expect("twenty bytes"))
}

/// A member ID as etcd derives it from the peer URL and the cluster token.
fn member_id(url: &str) -> u64 {
    first_eight(Sha1::new().chain_update(url).chain_update("mixed"))
}

/// A two-member cluster of etcd and the bare raft-rs node.
struct EtcdAndRaftRsCluster {
    etcd: Child,
    etcd_id: u64,
    client: String,
    ours: Member,
    _ports: Vec<ReservedPort>,
    _directory: support::TestDirectory,
}

impl EtcdAndRaftRsCluster {
    fn start(program: Program) -> EtcdAndRaftRsCluster {
        let ports: Vec<_> = (0..3).map(|_| ReservedPort::reserve()).collect();
        let [etcd_peer, client, own_peer] = [0, 1, 2].map(|at| format!("127.0.0.1:{}", ports[at].number()));
        let [etcd_url, own_url] = [&etcd_peer, &own_peer].map(|address| format!("http://{address}"));
        let ids = [&etcd_url, &own_url].map(|url| member_id(url));
        let mut sorted = ids;
        sorted.sort_unstable();
        let cluster = sorted
            .iter()
            .fold(Sha1::new(), |hash, id| hash.chain_update(id.to_be_bytes()));
        let setup = MemberConfig {
            id: ids[1],
            cluster_id: first_eight(cluster),
            members: vec![(ids[0], etcd_url.clone()), (ids[1], own_url.clone())],
            removed: vec![],
            tick: TICK,
        };
        let listener = TcpListener::bind(own_peer).expect("a reserved port");
        let ours = Member::start(setup, listener);
        let directory = support::TestDirectory::create().expect("a temporary directory");
        let log = std::fs::File::create(directory.path().join("log")).expect("a log file");
        let mut command = support::server::bound_to_this_thread(program.path());
        command
            .arg("--name=theirs")
            .arg("--data-dir")
            .arg(directory.path().join("data"))
            .arg(format!("--listen-client-urls=http://{client}"))
            .arg(format!("--advertise-client-urls=http://{client}"))
            .arg(format!("--listen-peer-urls={etcd_url}"))
            .arg(format!("--initial-advertise-peer-urls={etcd_url}"))
            .arg(format!("--initial-cluster=theirs={etcd_url},ours={own_url}"))
            .arg("--initial-cluster-token=mixed")
            .arg("--log-level=info")
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log);
        EtcdAndRaftRsCluster {
            etcd: command.spawn().expect("etcd starts"),
            etcd_id: ids[0],
            client,
            ours,
            _ports: ports,
            _directory: directory,
        }
    }

    fn log(&self) -> String {
        let log = std::fs::read_to_string(self._directory.path().join("log")).unwrap_or_default();
        log.lines().rev().take(30).collect::<Vec<_>>().join("\n")
    }

    /// Retries a call until it succeeds, since there may be no leader for a while.
    fn call<R: prost::Message + Default>(&self, method: &str, request: &impl prost::Message) -> R {
        wait::until(method, || {
            let answer = support::block_on(async {
                let channel = Channel::connect(&self.client)
                    .await
                    .map_err(|error| error.to_string())?;
                let called = tokio::time::timeout(Duration::from_secs(10), channel.call::<R>(method, request));
                let answer = called.await.map_err(|_| "no response in 10 seconds".to_string())?;
                answer.map_err(|status| format!("{status:?}"))
            });
            answer.map_err(|error| (error, self.log()))
        })
    }

    /// Writes and reads through etcd, and waits until the raft-rs node has applied the write.
    fn replicates(&self, key: &str) {
        self.call::<pb::PutResponse>(support::etcd::PUT, &put(key, "value"));
        let read: pb::RangeResponse = self.call(support::etcd::RANGE, &get(key));
        assert_eq!(
            (&read.kvs[0].key[..], &read.kvs[0].value[..]),
            (key.as_bytes(), &b"value"[..])
        );
        self.ours.wait("for the write", |state| {
            let holds = |data: &Vec<u8>| data.windows(key.len()).any(|part| part == key.as_bytes());
            state.applied.iter().any(holds)
        });
    }

    fn transfer_leadership_to_ours(&self) {
        let target_id = self.ours.setup.id;
        wait::until("etcd transfers leadership", || {
            if self.ours.state().is_leader {
                return Ok(());
            }
            support::block_on(async {
                let request = pb::MoveLeaderRequest { target_id };
                let channel = Channel::connect(&self.client).await.expect("etcd listens");
                let moved = channel.call::<pb::MoveLeaderResponse>("/etcdserverpb.Maintenance/MoveLeader", &request);
                // The member may be the leader already.
                let _ = tokio::time::timeout(Duration::from_secs(10), moved).await;
            });
            Err(self.log())
        });
    }

    fn transfer_leadership_to_etcd(&self) {
        wait::until("etcd leads", || {
            if self.ours.state().leader == self.etcd_id {
                return Ok(());
            }
            self.ours.send(TestMemberCommand::Transfer(self.etcd_id));
            Err(self.log())
        });
    }
}

impl Drop for EtcdAndRaftRsCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
        let _ = self.etcd.kill();
        let _ = self.etcd.wait();
    }
}

fn works_with(program: Program) {
    let mixed = EtcdAndRaftRsCluster::start(program);
    mixed.ours.wait("for a leader", |state| state.leader != 0);
    mixed.replicates("first");
    mixed.transfer_leadership_to_ours();
    // etcd now forwards proposals and ReadIndex requests to the bare raft-rs node.
    mixed.replicates("under ours");
    for number in 0..100 {
        mixed.call::<pb::PutResponse>(support::etcd::PUT, &put(format!("many {number}"), "x".repeat(10_000)));
    }
    mixed.transfer_leadership_to_etcd();
    mixed.replicates("under etcd");
    for number in 0..100 {
        mixed.call::<pb::PutResponse>(support::etcd::PUT, &put(format!("more {number}"), "x".repeat(10_000)));
    }
    mixed.replicates("last");
    let state = mixed.ours.state();
    assert_eq!(state.refused, [""; 0]);
    assert_eq!(state.active, 1);
    let status: pb::StatusResponse = mixed.call(support::etcd::STATUS, &pb::StatusRequest::default());
    assert_eq!((status.leader, status.raft_term), (mixed.etcd_id, state.term));
    let log = mixed.log();
    assert!(
        !log.contains("panic") && !log.contains("failed to process Raft message"),
        "{log}"
    );
}

#[test]
fn transport_interoperates_with_etcd_3_7() {
    works_with(Program::Reference);
}

#[test]
fn transport_interoperates_with_etcd_3_5_1() {
    works_with(Program::Etcd351);
}

/// A request line, headers and a body.
type RawRequest<'a> = (&'a str, &'a [(&'a str, &'a str)], &'a [u8]);

/// On the raft HTTP endpoints, invalid requests and those that involve no other member get etcd's responses.
#[test]
fn raft_endpoints_match_etcd() {
    let etcd = Server::start(Program::Reference, &[]);
    let members = support::http::request(&etcd.peer_address(), "GET", "/members");
    let hex = |text: &str| u64::from_str_radix(text, 16).expect("an id");
    let cluster_id = hex(members.field("x-etcd-cluster-id").expect("the cluster's id"));
    let list: serde_json::Value = serde_json::from_str(&members.body).expect("JSON");
    let id = list[0]["id"].as_u64().expect("an id");
    let (listener, url) = listener();
    let ours = url.replace("http://", "");
    let setup = MemberConfig {
        id,
        cluster_id,
        members: vec![(id, url)],
        removed: vec![],
        tick: TICK,
    };
    let _member = Member::start(setup, listener);
    let wrong = ("X-Etcd-Cluster-ID", "c2");
    let cases: [RawRequest; 18] = [
        ("GET /raft", &[], b""),
        ("POST /raft", &[wrong], b""),
        ("POST /raft", &[("X-Server-Version", "2.9.0")], b""),
        ("POST /raft", &[("X-Min-Cluster-Version", "3.8.0")], b""),
        ("POST /raft", &[("X-Server-Version", "")], b""),
        ("POST /raft", &[], &[0xff]),
        ("POST /raft", &[], &[8, 8, 16, 5, 24, 7]),
        ("PUT /raft/snapshot", &[], b""),
        ("POST /raft/snapshot", &[wrong], b""),
        ("POST /raft/snapshot", &[], &[0, 0, 0, 0, 0, 0, 0, 2, 8, 8]),
        ("POST /raft/stream/message/77", &[], b""),
        ("GET /raft/stream/message/77", &[wrong], b""),
        ("GET /raft/stream/message/77", &[], b""),
        ("GET /raft/stream/msgapp/77", &[], b""),
        ("GET /raft/stream/msgapp/xyz", &[], b""),
        ("GET /raft/stream/other/77", &[], b""),
        ("GET /raft/other", &[], b""),
        ("DELETE /raft/", &[], b""),
    ];
    for (line, fields, body) in cases {
        let method = line.split(' ').next().expect("a method");
        let bytes = request(line, cluster_id, fields, body);
        let [ours, theirs] =
            [&ours, &etcd.peer_address()].map(|address| send_raw(address, method, &bytes).comparable());
        assert_eq!(ours, theirs, "{line} {fields:?}");
    }
    let probe = |address: &str| send_raw(address, "GET", &request("GET /raft/probing", cluster_id, &[], b""));
    let [ours, theirs] = [&ours, &etcd.peer_address()].map(|address| probe(address));
    assert_eq!(
        (ours.status, ours.field("content-type")),
        (theirs.status, theirs.field("content-type"))
    );
    let shape = |text: &str| {
        text.chars()
            .filter(|letter| !letter.is_ascii_digit())
            .take(16)
            .collect::<String>()
    };
    assert_eq!(shape(&ours.body), shape(&theirs.body));
}
