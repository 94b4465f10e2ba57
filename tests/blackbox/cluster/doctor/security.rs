//! Open ports, certificates, and what a user without the root role can check.

use super::harness::{DOCTOR, ETCD, RINGD, Ringctl, start};
use crate::backup::harness::{assert_succeeds, output, ringctl};
use std::time::{Duration, SystemTime};
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::cluster::Cluster;
use support::confined::in_network_namespace;
use support::server::{Program, Server};

const DAY: Duration = Duration::from_secs(86_400);

pub fn with_tls(member: &Server, files: &TlsFiles) -> Ringctl {
    let flag = |flag: &str, name: &str| format!("--{flag}={}", files.path(name).display());
    Ringctl::at(member)
        .with(&flag("cacert", "ca.crt"))
        .with(&flag("cert", "server.crt"))
        .with(&flag("key", "server.key"))
}

fn listen_everywhere(member: &mut Server, scheme: &str, flags: &[String]) {
    let flag = |kind, address: String| {
        format!(
            "--listen-{kind}-urls={scheme}://{}",
            address.replace("127.0.0.1", "0.0.0.0")
        )
    };
    member.set_arguments(&[&["--bcrypt-cost=4"], &as_args(flags)[..]].concat());
    member.set_overrides(&[flag("client", member.address()), flag("peer", member.peer_address())]);
}

#[test]
fn open_ports_are_found_until_they_need_a_login_or_a_certificate() {
    in_network_namespace(|| {
        let authority = CertificateAuthority::new("authority");
        let files = TlsFiles::of(&authority, &authority.certify("root"));
        let mutual = [files.for_clients(), files.for_peers()].concat();
        let one_way = [&files.for_clients()[..2], &files.for_peers()[..2]].concat();
        let both = ["client port is open", "peer port is open", "://0.0.0.0:"];
        for program in [RINGD, ETCD, Program::Etcd351] {
            let mut cluster = Cluster::unstarted(&[program], &[]);
            listen_everywhere(&mut cluster.members[0], "http", &[]);
            cluster.bootstrap();
            cluster.wait();
            let plain = Ringctl::at(&cluster.members[0]);
            plain.finds(&both);
            let root = plain.enable_authentication("secret");
            root.with("--skip=Peer-Port,disk_space")
                .prints(DOCTOR, 0, &["checks passed, 2 skipped"]);

            let mut cluster = Cluster::unstarted(&[program], &[]);
            listen_everywhere(&mut cluster.members[0], "https", &one_way);
            cluster.bootstrap();
            cluster.wait();
            let member = &mut cluster.members[0];
            with_tls(member, &files).finds(&both);
            member.kill();
            listen_everywhere(member, "https", &mutual);
            member.restart();
            with_tls(member, &files).finds_nothing();
        }
    });
}

#[test]
fn expiring_and_expired_certificates_are_found_until_they_are_replaced() {
    let authority = CertificateAuthority::new("authority");
    let identity = authority.certify("member");
    let [clients, peers, own] = [(); 3].map(|()| TlsFiles::of(&authority, &identity));
    let renew = |files: &TlsFiles, end: SystemTime| files.write("server.crt", authority.renew_until(&identity, end));
    let cluster = start(
        &[RINGD, ETCD, RINGD],
        &as_args(&[clients.for_clients(), peers.for_peers()].concat()),
    );
    let ringctl = with_tls(&cluster.members[0], &own);
    for (files, places) in [
        (&clients, ["one, client port", "two, client port"]),
        (&peers, ["one, peer port", "two, peer port"]),
        (&own, ["--cert:", "CN=renewed"]),
    ] {
        renew(files, SystemTime::now() + 3 * DAY);
        ringctl.finds(&["expires soon", "3.0 more days", places[0], places[1]]);
        renew(files, SystemTime::now() + 90 * DAY);
    }
    renew(&clients, SystemTime::now() - DAY);
    ringctl.finds(&["CRITICAL A certificate has expired"]);
    renew(&clients, SystemTime::now() + 90 * DAY);
    ringctl.finds_nothing();
}

#[test]
fn healthy_clusters_with_tls_and_authentication_get_no_finding() {
    let authority = CertificateAuthority::new("authority");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    let flags = [files.for_clients(), files.for_peers(), vec!["--bcrypt-cost=4".into()]].concat();
    for programs in [&[RINGD][..], &[RINGD; 3], &[ETCD], &[ETCD; 3]] {
        let cluster = start(programs, &as_args(&flags));
        let ringctl = with_tls(&cluster.members[0], &files);
        ringctl.finds_nothing();
        ringctl.enable_authentication("secret").finds_nothing();
    }
}

#[test]
fn checks_that_need_root_do_not_pass_without_it() {
    let cluster = start(&[RINGD, ETCD, RINGD], &["--bcrypt-cost=4"]);
    let anonymous = Ringctl::at(&cluster.members[0]);
    anonymous.ok("user add ann:secret");
    anonymous.enable_authentication("secret").finds_nothing();
    let ann = anonymous.with("--user=ann:secret");
    ann.prints("status", 0, &["1 more member may fail"]);
    ann.prints(DOCTOR, 2, &["UNCHECKED hashes", "needs the role root", "Incomplete"]);
    anonymous.prints(DOCTOR, 2, &["UNCHECKED alarms", "--user"]);
    anonymous
        .with("--user=ann:wrong")
        .prints("status", 2, &["authentication failed"]);
}

#[test]
fn empty_password_of_root_is_found_until_it_is_changed() {
    for program in [RINGD, ETCD] {
        let cluster = start(&[program], &["--bcrypt-cost=4"]);
        assert_succeeds(cluster.etcdctl(&[0], &["user", "add", "root:"]));
        let anonymous = Ringctl::at(&cluster.members[0]);
        anonymous.ok("auth enable");
        anonymous.finds(&["CRITICAL Root's password is empty"]);
        let endpoints = format!("--endpoints={}", cluster.members[0].address());
        let password = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&password, "secret\n").expect("a password");
        let mut change = ringctl(&[
            "user",
            "passwd",
            "root",
            "--interactive=false",
            "--user=root:",
            &endpoints,
        ]);
        change
            .arg("--dial-timeout=60s")
            .stdin(password.reopen().expect("the file"));
        assert_succeeds(output(&mut change));
        anonymous.with("--user=root:secret").finds_nothing();
    }
}
