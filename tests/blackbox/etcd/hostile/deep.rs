//! Deeply nested requests are applied as etcd applies them, whichever member proposed them, and again after a restart.

use std::path::Path;
use std::process::Command;

use prost::Message;
use support::cluster::Cluster;
use support::grpc::{Channel, Status};
use support::server::{Program, Server};
use support::users::{self, AuthTokenClient};
use support::{block_on, etcd};

use super::protobuf::delimited;
use super::shapes::{self, groups, nested, putting};
use super::store::{self, CHEAP_LOGINS};

/// The directory of a single member that exited while it applied [`fatal_request`], and at its next startup.
const STOPPED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/stopped/340c4f4c.tar.gz");

async fn write(caller: &AuthTokenClient, channel: &Channel, method: &str, request: &[u8]) {
    let reply = store::send(caller, channel, method, request).await;
    assert_eq!(reply.status, Status::ok(), "{method} of {} bytes", request.len());
}

/// Sends deep transactions that lose their oneof to each of `channels`, with and without a token.
async fn write_overridden(channels: &[Channel]) {
    let root = users::enable(&channels[0]).await;
    for channel in channels {
        for depth in [300, 4000] {
            let loser = nested(depth, putting("loser"));
            let empty = shapes::overridden_by_nothing(&loser);
            write(&AuthTokenClient::default(), channel, etcd::TXN, &empty).await;
            write(&root, channel, etcd::TXN, &shapes::overridden_by_put(&loser, "winner")).await;
        }
    }
    root.ok(&channels[0], etcd::AUTH_DISABLE, &()).await;
}

async fn revision_and_hash(server: &Server) -> (i64, u32) {
    store::revision_and_hash(&AuthTokenClient::default(), &server.channel().await).await
}

async fn assert_same_as(control: &Server, members: &[Server]) {
    let expected = revision_and_hash(control).await;
    for member in members {
        assert_eq!(revision_and_hash(member).await, expected, "{}", member.name());
    }
}

#[test]
fn deep_transaction_that_loses_its_oneof_is_ignored_by_all_members() {
    let mut cluster = Cluster::start_with(&[Program::subject(); 3], &[CHEAP_LOGINS]);
    let control = Server::reference(&[CHEAP_LOGINS]);
    block_on(async {
        write_overridden(&vec![control.channel().await; 3]).await;
        write_overridden(&cluster.channels().await).await;
        assert_same_as(&control, &cluster.members).await;
        cluster.members.iter_mut().for_each(Server::kill);
        cluster.spawn_all();
        cluster.wait();
        assert_same_as(&control, &cluster.members).await;
    });
}

/// Has an etcd member with a raised limit propose `requests` to two members with the default flags.
fn assert_applied_beside_etcd(requests: &[(&str, Vec<u8>)]) {
    let mut cluster = Cluster::unstarted(&[Program::Reference, Program::subject(), Program::subject()], &[]);
    cluster.members[0].set_arguments(&[store::PATIENT, store::UNLOGGED, "--max-txn-ops=1000000"]);
    cluster.bootstrap();
    cluster.wait();
    block_on(async {
        // The entries reach ringd first in appends, and then in forwarded proposals.
        for leader in [0, 1] {
            cluster.transfer_leadership(leader).await;
            let channel = cluster.members[0].channel().await;
            for (method, request) in requests {
                write(&AuthTokenClient::default(), &channel, method, request).await;
            }
            assert_same_as(&cluster.members[0], &cluster.members[1..]).await;
            cluster.members[leader + 1].kill_and_restart();
            assert_same_as(&cluster.members[0], &cluster.members[1..]).await;
        }
    });
}

#[test]
fn deep_transactions_that_etcd_proposes_are_applied() {
    let compare = delimited(shapes::COMPARE, &etcd::mod_revision_is("absent", 0).encode_to_vec());
    let level = |inner, number| [compare.clone(), putting(&format!("{number}")), nested(2, inner)].concat();
    let requests = [
        nested(300, putting("a")),
        nested(4000, putting("b")),
        (0..1000).fold(Vec::new(), level),
    ];
    assert_applied_beside_etcd(&requests.map(|request| (etcd::TXN, request)));
}

/// This one has more elements than ringd decodes for a client.
#[test]
fn wide_transactions_that_etcd_proposes_are_applied() {
    let request = [shapes::tree(&[140_000], Vec::new()), putting("a")].concat();
    assert_applied_beside_etcd(&[(etcd::TXN, request)]);
}

/// etcd keeps the unknown fields of a request in its entry.
#[test]
fn deep_unknown_groups_that_etcd_proposes_are_skipped() {
    let with_groups = |request: Vec<u8>| [groups(101), request, groups(9000)].concat();
    let revoke = ringd_proto::etcdserverpb::LeaseRevokeRequest { id: 7 };
    assert_applied_beside_etcd(&[
        (
            etcd::LEASE_GRANT,
            with_groups(etcd::grant_lease(7, 1000).encode_to_vec()),
        ),
        (etcd::PUT, with_groups(etcd::leased_put("a", "v", 7).encode_to_vec())),
        (etcd::TXN, with_groups(putting("b"))),
        (etcd::TXN, nested(4000, with_groups(putting("c")))),
        (etcd::DELETE_RANGE, with_groups(etcd::delete("b").encode_to_vec())),
        (etcd::LEASE_REVOKE, with_groups(revoke.encode_to_vec())),
    ]);
}

/// The request that stops ringd 0.4.0.
fn fatal_request() -> Vec<u8> {
    shapes::overridden_by_put(&nested(300, putting("loser")), "winner")
}

/// Writes the history of the stored sample, half of it before a checkpoint. Returns the status of its last request.
fn write_sample(server: &mut Server) -> Status {
    for number in 0..20 {
        if number == 10 {
            server.restart_cleanly();
        }
        server.put(&format!("key/{}", number % 15), format!("value {number}"));
    }
    let caller = AuthTokenClient::default();
    server.with_channel(async |channel| store::send(&caller, &channel, etcd::TXN, &fatal_request()).await.status)
}

fn tar(directory: &Path, options: &str, arguments: &[&str]) {
    let mut tar = Command::new("tar");
    tar.arg("-C").arg(directory).args(options.split(' ')).args(arguments);
    assert!(tar.status().expect("tar runs").success(), "{tar:?}");
}

/// Creates the sample. Run by `scripts/make-fixture`, with the program in `RINGD_BINARY`.
#[test]
#[ignore = "makes a fixture"]
fn make() {
    let into = std::env::var("RINGD_FIXTURE").expect("RINGD_FIXTURE is the file to make");
    let mut server = Server::start(Program::Ringd, &[]);
    assert_ne!(write_sample(&mut server), Status::ok(), "this program does not stop");
    assert!(!server.wait_for_exit().success());
    server.spawn().expect("a process");
    assert!(!server.wait_for_exit().success());
    let options = "--sparse --hole-detection=raw --owner=0 --group=0 -czf";
    tar(&server.data_directory(), options, &[&into, "."]);
}

#[test]
fn directory_that_a_deep_transaction_has_stopped_starts_with_its_data() {
    let mut control = Server::reference(&[]);
    assert_eq!(write_sample(&mut control), Status::ok());
    let stored = control.hash(0);
    control.put("later", "value");
    for flags in [&[][..], &["--force-new-cluster", "--keep-revisions"]] {
        let mut server = Server::prepare(Program::Ringd, flags);
        std::fs::create_dir(server.data_directory()).expect("a data directory");
        tar(&server.data_directory(), "--no-same-owner -xzf", &[STOPPED]);
        server.restart();
        assert_eq!(server.hash(0), stored, "{flags:?}");
        server.put("later", "value");
        server.set_arguments(&[]);
        server.kill_and_restart();
        assert_eq!(server.hash(0), control.hash(0), "{flags:?}");
    }
}
