//! Credentials reach only the cluster that they are for, and stay within TLS if that is configured.

use super::*;
use ringd_client::{Client, TlsOptions};
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::cluster::Cluster;
use support::ports::ReservedPort;
use support::server::Program;

/// Runs a command in a shell that has the variables of `server`, with its certificate and root's password.
fn in_shell_of(server: &Server, files: &TlsFiles, line: &str) -> CommandOutput {
    let mut command = ringctl(&Vec::from_iter(line.split(' ')));
    command.env("ETCDCTL_ENDPOINTS", format!("https://{}", server.address()));
    for (name, file) in [("CACERT", "ca.crt"), ("CERT", "server.crt"), ("KEY", "server.key")] {
        command.env(format!("ETCDCTL_{name}"), files.path(file));
    }
    command.envs([("ETCDCTL_COMMAND_TIMEOUT", "60s"), ("ETCDCTL_DIAL_TIMEOUT", "60s")]);
    output(command.env("ETCDCTL_USER", "root:secret"))
}

fn logins(server: &Server) -> f64 {
    let metrics = server.metrics();
    let is_login = |line: &&str| line.starts_with("grpc_server_started_total") && line.contains("\"Authenticate\"");
    let counts = metrics
        .lines()
        .filter(is_login)
        .map(|line| line.rsplit(' ').next().unwrap());
    counts.map(|count| count.parse::<f64>().unwrap()).sum()
}

fn tls_files() -> TlsFiles {
    let authority = CertificateAuthority::new("authority");
    TlsFiles::of(&authority, &authority.certify("server"))
}

#[test]
fn other_cluster_gets_neither_the_password_nor_the_certificate() {
    let files = tls_files();
    let [production, secure] = [(); 2].map(|()| Server::subject(&as_args(&files.for_clients())));
    let plain = Server::subject(&[]);
    let run = |line: String| in_shell_of(&production, &files, &line);
    let url = format!("http://{}", plain.address());
    assert_succeeds(run(format!("diff cluster {url}")));
    assert_succeeds(run(format!("diff {url} {url}")));
    assert_eq!(logins(&plain), 0.0);
    for line in [format!("get key --endpoints={url}"), format!("switchover --to={url}")] {
        assert_fails(run(line), &["has no TLS"]);
    }
    assert_eq!(logins(&plain), 0.0);
    for other in ["https://", "member:https://"] {
        let refused = run(format!("diff cluster {other}{}", secure.address()));
        assert_fails(refused, &["requires a TLS client certificate", "--b-cert"]);
    }
    assert_eq!(logins(&secure), 0.0);
    assert_succeeds(run(format!("diff cluster {url} --b-user=own:password")));
    assert_eq!(logins(&plain), 1.0);
}

#[test]
fn members_of_the_cluster_get_its_credentials_in_a_diff() {
    let cluster = Cluster::start_with(&[Program::Ringd; 3], &["--bcrypt-cost=4"]);
    for line in ["user add root:secret", "auth enable"] {
        control(&cluster.members[0], line);
    }
    let [a, b] = [1, 2].map(|member| cluster.members[member].address());
    let line = format!("diff member:{a} member:http://{b} --user=root:secret");
    assert_succeeds(online(&cluster.members[0], &line));
}

#[test]
fn advertised_url_without_tls_gets_no_password() {
    let (files, port) = (tls_files(), ReservedPort::reserve());
    let plain = format!("http://127.0.0.1:{}", port.number());
    let mut cluster = Cluster::unstarted(&[Program::Ringd], &as_args(&files.for_clients()));
    let secure = format!("https://{}", cluster.members[0].address());
    let flags = ["listen", "advertise"].map(|kind| format!("--{kind}-client-urls={plain},{secure}"));
    cluster.members[0].set_overrides(&flags);
    cluster.bootstrap();
    let checked = assert_succeeds(in_shell_of(&cluster.members[0], &files, "endpoint status --cluster")).out;
    assert!(checked.contains(&secure) && !checked.contains(&plain), "{checked}");

    let tls = TlsOptions::new().ca_file(files.path("ca.crt"));
    let tls = tls.identity_files(files.path("server.crt"), files.path("server.key"));
    support::block_on(async {
        let builder = Client::builder([&secure]).tls(tls).user("root", "secret");
        let client = builder.connect_lazy().unwrap().with_timeout(None);
        client.sync_endpoints().await.unwrap();
        assert_eq!(client.endpoints(), [secure]);
        assert!(client.with_endpoint(&plain).is_err());
    });
}
