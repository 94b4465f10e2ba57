//! Peer mTLS: ringd and etcd members in one cluster, and replacing each other.

use ringd_proto::etcdserverpb as pb;

use crate::names::set_peer_urls;
use crate::versions::{expect_keys, replace, write};
use support::cluster::LOOSE;
use support::{
    block_on,
    certificates::{CertificateAuthority, TlsFiles, as_args},
    cluster::Cluster,
    etcd::{LEASE_TIME_TO_LIVE, MEMBER_UPDATE},
    http::status_with_tls,
    server::{Program, Server},
};

/// Writes a key through each member, then checks that every member has all keys.
fn write_everywhere(cluster: &Cluster, keys: &mut Vec<String>) {
    for member in 0..cluster.members.len() {
        keys.push(format!("key/{:03}", keys.len()));
        write(cluster, member, &keys[keys.len() - 1]);
    }
    expect_keys(cluster, keys);
}

#[test]
fn members_with_certificates_replace_each_other() {
    let authority = CertificateAuthority::new("peers");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    let flags = files.for_peers();
    let flags = as_args(&flags);
    let mut cluster = Cluster::start_with(
        &[Program::Ringd, Program::Reference, Program::Ringd],
        &[&flags[..], &[LOOSE]].concat(),
    );
    let mut keys = Vec::new();
    write_everywhere(&cluster, &mut keys);
    // Replace the oldest member by one that runs the other program.
    for (program, name) in [
        (Program::Reference, "four"),
        (Program::Ringd, "five"),
        (Program::Reference, "six"),
    ] {
        replace(&mut cluster, 0, program, name, &flags);
        write_everywhere(&cluster, &mut keys);
    }

    let (another, stranger) = (
        authority.certify("another"),
        CertificateAuthority::new("strangers").certify("member"),
    );
    for member in &cluster.members {
        let is_accepted = |identity| {
            let answer = status_with_tls(&member.peer_address(), &authority.client(identity), "/version");
            answer.is_ok_and(|status| status == "HTTP/1.1 200 OK")
        };
        let name = member.name();
        assert!(is_accepted(Some(&another)), "{name} refuses a member");
        assert!(!is_accepted(None), "{name} accepts a peer without a certificate");
        assert!(
            !is_accepted(Some(&stranger)),
            "{name} accepts a certificate of another CA"
        );
    }
}

#[test]
fn members_move_from_http_to_https_one_by_one() {
    let authority = CertificateAuthority::new("peers");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    // The CA alone makes certificates mandatory, and unlike --peer-client-cert-auth needs no https URL.
    let mut cluster = Cluster::unstarted(&[Program::subject(); 3], &as_args(&files.for_peers()[..3]));
    set_peer_urls(&mut cluster, &[("http://127.0.0.1:PORT", "http://127.0.0.1:PORT"); 3]);
    cluster.spawn_all();
    cluster.wait();
    let mut keys = Vec::new();
    for moved in 0..3 {
        block_on(async {
            let channel = cluster.members[moved].channel().await;
            let update = pb::MemberUpdateRequest {
                id: cluster.id(moved).await,
                peer_ur_ls: vec![cluster.members[moved].peer_url()],
            };
            let _: pb::MemberUpdateResponse = channel.call(MEMBER_UPDATE, &update).await.expect("an update");
            cluster.members[moved].stop();
            cluster.members[moved].set_overrides(&[]);
            cluster.members[moved].restart();
            cluster.transfer_leadership(moved).await;
            // A follower has to dial the leader to forward this request.
            for member in &cluster.members {
                let channel = member.channel().await;
                let request = pb::LeaseTimeToLiveRequest { id: 1, keys: false };
                let lease = channel.call(LEASE_TIME_TO_LIVE, &request).await;
                assert_eq!(lease.map(|lease: pb::LeaseTimeToLiveResponse| lease.ttl), Ok(-1));
            }
        });
        write_everywhere(&cluster, &mut keys);
    }
}

#[test]
fn missing_peer_files_do_not_stop_a_member_without_https_urls() {
    let mut cluster = Cluster::unstarted(
        &[Program::Ringd],
        &["--peer-cert-file=/absent", "--peer-key-file=/absent"],
    );
    set_peer_urls(&mut cluster, &[("http://127.0.0.1:PORT", "http://127.0.0.1:PORT")]);
    let member: &mut Server = &mut cluster.members[0];
    member.restart();
    assert!(member.log().contains("failed to load the peer TLS files"));
}
