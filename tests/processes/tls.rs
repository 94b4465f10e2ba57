//! Mutual TLS with clients and between peers.

use crate::keys::read;
use support::certificates::{CertificateAndKey, CertificateAuthority, TlsFiles, as_args};
use support::cluster::Cluster;
use support::grpc::Channel;
use support::server::{Program, Server};
use support::{block_on, etcd};

#[test]
fn only_a_valid_certificate_of_the_trusted_ca_admits_a_client() {
    let authority = CertificateAuthority::new("trusted");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let server = Server::subject(&as_args(&files.for_clients()));
    let put = |identity: Option<CertificateAndKey>| {
        block_on(async {
            let channel = Channel::connect_with_tls(&server.address(), &authority.client(identity.as_ref())).await;
            channel.ok()?.try_put("a", "1").await.ok()
        })
    };
    assert_eq!(put(None), None);
    assert_eq!(put(Some(authority.certify_expired())), None);
    assert_eq!(put(Some(CertificateAuthority::new("other").certify("client"))), None);
    assert_eq!(put(Some(authority.certify("client"))), Some(2));
}

#[test]
fn members_replicate_over_mutual_tls() {
    let authority = CertificateAuthority::new("peers");
    let files = TlsFiles::of(&authority, &authority.certify("peer"));
    let flags = files.for_peers();
    let cluster = Cluster::start_with(&[Program::subject(); 3], &as_args(&flags));
    assert!(cluster.members[0].peer_url().starts_with("https://"));
    cluster.members[0].put("a", "1");
    assert_eq!(read(&cluster.members[2], &etcd::get("a")), ["a=1"]);
}
