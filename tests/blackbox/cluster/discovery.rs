//! Bootstrap through v3 discovery: the initial members find each other through a running server.

use ringd_client::{Client, TlsOptions};
use support::{
    block_on,
    certificates::{CertificateAuthority, TlsFiles, as_args},
    cluster::Cluster,
    server::{Program, Server},
    users, wait,
};

/// Three members bootstrap through `registry`, a ringd or etcd with authentication enabled. A fourth is too late.
fn bootstrap_through(registry: Program) {
    let registry = Server::start(registry, &["--bcrypt-cost=4"]);
    let endpoints = format!("--discovery-endpoints=http://{}", registry.address());
    let token = "--discovery-token=token-1";
    block_on(async {
        let channel = registry.channel().await;
        channel.put("/_etcd/registry/token-1/_config/size", "3").await;
        users::enable(&channel).await;
    });
    let user = "--discovery-user=root:root";
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 4], &[&endpoints, token, user]);
    for (number, member) in cluster.members.iter_mut().enumerate() {
        member.set_initial_cluster(format!("m{number}"), String::new(), false);
    }
    let mut late = cluster.members.pop().expect("a fourth");
    cluster.spawn_all();
    cluster.wait();
    let listed = cluster.etcdctl(&[0], &["member", "list"]);
    assert_eq!(
        listed.out.lines().filter(|line| line.contains("started")).count(),
        3,
        "{listed:?}"
    );
    late.spawn().expect("a process");
    let problem = late.wait_until_healthy().expect_err("the cluster is full");
    assert!(problem.contains("exit status: 1"), "{problem}");
    assert!(late.log().contains("discovery: cluster is full"), "{}", late.log());
    // Restarts no longer need the discovery service.
    drop(registry);
    cluster.members[1].stop();
    cluster.members[1].restart();
}

#[test]
fn cluster_bootstraps_through_ringd() {
    bootstrap_through(Program::Ringd);
}

#[test]
fn cluster_bootstraps_through_etcd() {
    bootstrap_through(Program::Reference);
}

/// Starts a member that looks for its cluster with these flags.
fn discovering(flags: &[&str]) -> Server {
    let mut member = Server::prepare(Program::Ringd, flags);
    member.set_initial_cluster("one", String::new(), false);
    member.spawn().expect("a process");
    member
}

#[test]
fn discovery_verifies_the_service_and_presents_its_certificate() {
    let authority = CertificateAuthority::new("discovery");
    let files = TlsFiles::of(&authority, &authority.certify("registry"));
    files.write("other.crt", CertificateAuthority::new("other").pem());
    let registry = Server::start(Program::Ringd, &as_args(&files.for_clients()));
    block_on(async {
        let tls = TlsOptions::new().ca_file(files.path("ca.crt"));
        let tls = tls.identity_files(files.path("server.crt"), files.path("server.key"));
        let client = Client::builder([registry.address()]).tls(tls).connect_lazy().unwrap();
        for token in ["trusted", "unverified", "refused"] {
            let key = format!("/_etcd/registry/{token}/_config/size");
            client.put(key, "1").await.expect("a put");
        }
    });
    let endpoints = format!("--discovery-endpoints={}", registry.address());
    let file = |flag: &str, name: &str| format!("--discovery-{flag}={}", files.path(name).display());
    let trusted = file("cacert", "ca.crt");
    let cert = file("cert", "server.crt");
    let key = file("key", "server.key");
    let start = |token: &str, flags: &[&str]| {
        let token = format!("--discovery-token={token}");
        discovering(&[&[endpoints.as_str(), &token], flags].concat())
    };
    for (token, trust) in [
        ("trusted", trusted.as_str()),
        ("unverified", "--discovery-insecure-skip-tls-verify"),
    ] {
        start(token, &[trust, &cert, &key]).wait_until_healthy().expect(token);
    }
    let untrusting = start("refused", &[&file("cacert", "other.crt"), &cert, &key]);
    wait::until("the service is refused", || {
        untrusting.log().contains("invalid peer certificate")
    });
    let anonymous = start("refused", &[&trusted]);
    wait::until("the member is refused", || {
        anonymous.log().contains("CertificateRequired")
    });
}

#[test]
fn discovery_skips_a_dead_endpoint_and_needs_the_right_password() {
    let registry = Server::start(Program::Ringd, &["--bcrypt-cost=4"]);
    registry.with_channel(async |channel| {
        channel.put("/_etcd/registry/x/_config/size", "1").await;
        users::enable(&channel).await;
    });
    let dead = Server::prepare(Program::Ringd, &[]);
    let endpoints = format!("--discovery-endpoints={},{}", dead.address(), registry.address());
    let start = |password| discovering(&[&endpoints, "--discovery-token=x", "--discovery-user=root", password]);
    let refused = start("--discovery-password=wrong");
    wait::until("the login fails", || refused.log().contains("authentication failed"));
    let mut member = start("--discovery-password=root");
    member.wait_until_healthy().expect("a cluster of one");
}

/// SIGTERM stops a member that is waiting for the discovery service.
#[test]
fn member_waiting_for_discovery_can_be_stopped() {
    let dead = Server::prepare(Program::Ringd, &[]);
    let endpoints = format!("--discovery-endpoints=http://{}", dead.address());
    let mut member = discovering(&[&endpoints, "--discovery-token=x"]);
    wait::until("discovery is retried", || {
        member.log().contains("retry connecting to discovery service")
    });
    assert!(member.is_running());
    assert!(member.stop().success());
}
