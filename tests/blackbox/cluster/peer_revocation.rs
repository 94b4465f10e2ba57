//! `--peer-crl-file` cuts a peer off, whichever side dials, and also on connections that are already open.

use crate::versions::write;
use ringd_proto::etcdserverpb as pb;
use std::collections::BTreeSet;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::cluster::Cluster;
use support::server::{Program, Server};
use support::{block_on, etcd, wait};

/// Gives a member its certificate, and the CRL in the file `crl`.
fn secure(member: &mut Server, files: &TlsFiles) {
    let mut flags = files.for_peers();
    flags.push(format!("--peer-crl-file={}", files.path("crl").display()));
    flags.extend(["--cores=1", "--memory-budget=128MiB"].map(String::from));
    member.set_arguments(&as_args(&flags));
}

/// The source addresses of the established connections to a member's peer port.
fn connections_to(member: &Server) -> BTreeSet<String> {
    let address: std::net::SocketAddr = member.peer_address().parse().expect("an address");
    let port = format!(":{:04X}", address.port());
    let table = std::fs::read_to_string("/proc/net/tcp").expect("the kernel's connections");
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let established = rows.filter(|row| row[2].ends_with(&port) && row[3] == "01");
    established.map(|row| row[1].to_string()).collect()
}

#[test]
fn revoked_peer_loses_its_connections_and_receives_no_more_writes() {
    let authority = CertificateAuthority::new("peers");
    let identities = ["one", "two", "three"].map(|name| authority.certify(name));
    let files = identities.each_ref().map(|identity| TlsFiles::of(&authority, identity));
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &[]);
    for (member, files) in cluster.members.iter_mut().zip(&files) {
        files.write("crl", authority.revoke([]).der());
        secure(member, files);
    }
    cluster.bootstrap();
    cluster.wait();
    block_on(async {
        // A follower forwards this call to the leader, and keeps the connection for the next one.
        cluster.transfer_leadership(2).await;
        let request = pb::LeaseTimeToLiveRequest { id: 1, keys: false };
        let lease = cluster.members[0]
            .channel()
            .await
            .call(etcd::LEASE_TIME_TO_LIVE, &request)
            .await;
        assert_eq!(lease.map(|lease: pb::LeaseTimeToLiveResponse| lease.ttl), Ok(-1));
        cluster.transfer_leadership(0).await;
    });
    let revoked = &cluster.members[2];
    let earlier = connections_to(revoked);
    assert!(!earlier.is_empty());

    // The revoked member keeps its old CRL, and so closes nothing itself.
    for files in &files[..2] {
        files.write("crl", authority.revoke([&identities[2]]).der());
    }
    wait::until("the connections are closed", || {
        connections_to(revoked).is_disjoint(&earlier)
    });
    let is_cut_off = || block_on(cluster.status(2)).is_some_and(|status| status.leader == 0);
    wait::until("the revoked member hears from no leader", is_cut_off);
    write(&cluster, 0, "key");
    let count = || {
        let request = etcd::get_serializable("key");
        let found = block_on(async { cluster.members[2].channel().await.call(etcd::RANGE, &request).await });
        found.map(|found: pb::RangeResponse| found.count)
    };
    assert_eq!(count(), Ok(0));
    let names_cause = |line: &str| line.contains("failed to connect to") && line.contains("has been revoked");
    wait::until("the cause is logged", || {
        cluster.members[0].log().lines().any(names_cause)
    });

    for files in &files[..2] {
        files.write("crl", authority.revoke([]).der());
    }
    wait::until("the member has caught up", || count() == Ok(1));
}

#[test]
fn joining_member_does_not_query_a_revoked_peer() {
    let authority = CertificateAuthority::new("peers");
    let identities = ["one", "new"].map(|name| authority.certify(name));
    let files = identities.each_ref().map(|identity| TlsFiles::of(&authority, identity));
    files[0].write("crl", authority.revoke([]).der());
    files[1].write("crl", authority.revoke([&identities[0]]).der());
    let mut cluster = Cluster::unstarted(&[Program::Ringd], &[]);
    secure(&mut cluster.members[0], &files[0]);
    cluster.bootstrap();
    cluster.wait();
    let new = cluster.reserve(Program::Ringd);
    secure(&mut cluster.members[new], &files[1]);
    cluster.join(new, "new", &[0]);
    let new = &mut cluster.members[new];
    new.spawn().expect("it starts");
    let is_refused = |member: &Server| member.log().to_lowercase().contains("revoked");
    wait::until("the query has ended", || is_refused(new) || !new.is_running());
    assert!(is_refused(new));
}
