//! Starts from what etcd's users have: its sample file, a manifest of kubeadm's, variables of its containers, a unit of
//! systemd's. ringd says by systemd's message when it serves.

use crate::support::ending::Ended;
use crate::support::server::ports::Port;
use crate::support::server::{Program, bound_to_this_thread};
use rcgen::{KeyPair, PKCS_RSA_SHA256};
use std::ffi::{OsStr, OsString};
use std::io::{Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::net::{SocketAddr, UnixDatagram, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// How long a start or an end may take.
const PATIENCE: Duration = Duration::from_secs(60);

/// A directory to start in, and the socket of its service manager.
struct Place {
    directory: TempDir,
    manager: UnixDatagram,
}

/// A ringd that serves. It ends with this.
struct Running<'a> {
    place: &'a Place,
    child: Child,
}

impl Place {
    fn new() -> Place {
        let directory = tempfile::tempdir().expect("a directory");
        let manager = UnixDatagram::bind(directory.path().join("notify")).expect("a socket");
        manager
            .set_read_timeout(Some(Duration::from_millis(100)))
            .expect("a time-out");
        Place { directory, manager }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// ringd in this directory, with nothing in its environment but what it needs here.
    fn command(&self) -> Command {
        let mut command = bound_to_this_thread(Program::Ringd.path());
        command
            .current_dir(self.directory.path())
            .env_clear()
            .env("NOTIFY_SOCKET", self.path("notify"))
            .env("ETCD_CORES", "1")
            .env("ETCD_MEMORY_BUDGET", "64MiB");
        command
    }

    fn spawn(&self, mut command: Command) -> Running<'_> {
        let log = std::fs::File::create(self.path("log")).expect("a file");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let child = command.spawn().expect("ringd starts");
        Running { place: self, child }
    }

    /// Starts it, and waits until it says that it serves.
    fn start(&self, command: Command) -> Running<'_> {
        let mut running = self.spawn(command);
        assert_eq!(running.told(&self.manager), "READY=1");
        running
    }
}

impl Running<'_> {
    /// What the service manager is told next.
    fn told(&mut self, manager: &UnixDatagram) -> String {
        let until = Instant::now() + PATIENCE;
        let mut buffer = [0; 64];
        while Instant::now() < until {
            if let Ok(length) = manager.recv(&mut buffer) {
                return String::from_utf8_lossy(&buffer[..length]).into_owned();
            }
            let ended = self.child.try_wait().expect("a child");
            assert!(ended.is_none(), "it ended with {ended:?}: {}", self.log());
        }
        panic!("it says nothing: {}", self.log());
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.place.path("log")).unwrap_or_default()
    }

    /// Ends it as systemd does.
    fn stop(mut self) {
        let id = self.child.id().to_string();
        let told = Command::new("kill").args(["-TERM", &id]).status();
        assert!(told.expect("kill").success());
        assert_eq!(self.told(&self.place.manager), "STOPPING=1");
        assert!(self.child.wait().expect("a child").success(), "{}", self.log());
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// What an HTTP server answers to a GET.
fn get(mut stream: impl Read + Write, path: &str) -> String {
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("a request");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    answer
}

fn is_healthy(port: &Port) -> bool {
    let stream = std::net::TcpStream::connect(("127.0.0.1", port.number())).expect("it listens");
    get(stream, "/health").contains(r#"{"health":"true""#)
}

/// The keys of etcd's `etcd.conf.yml.sample`, with its values but for the addresses.
#[test]
fn etcds_sample_file() {
    let (place, client, peer) = (Place::new(), Port::reserve(), Port::reserve());
    let (client_url, peer_url) = (local_url(&client), local_url(&peer));
    let text = format!(
        "# Human-readable name for this member.\nname: 'default'\ndata-dir:\nwal-dir:\nsnapshot-count: 10000\n\
         heartbeat-interval: 100\nelection-timeout: 1000\nquota-backend-bytes: 0\nlisten-peer-urls: {peer_url}\n\
         listen-client-urls: {client_url}\nmax-snapshots: 5\nmax-wals: 5\ncors:\n\
         initial-advertise-peer-urls: {peer_url}\nadvertise-client-urls: {client_url}\ndiscovery:\n\
         discovery-fallback: 'proxy'\ndiscovery-proxy:\ndiscovery-srv:\ninitial-cluster:\n\
         initial-cluster-token: 'etcd-cluster'\ninitial-cluster-state: 'new'\nstrict-reconfig-check: false\n\
         enable-pprof: true\nproxy: 'off'\nproxy-failure-wait: 5000\nclient-transport-security:\n  cert-file:\n\
         \x20 client-cert-auth: false\n  auto-tls: false\npeer-transport-security:\n  cert-file:\n\
         \x20 client-cert-auth: false\nself-signed-cert-validity: 1\nlog-level: debug\nlogger: zap\n\
         log-outputs: [stderr]\nforce-new-cluster: false\nauto-compaction-mode: periodic\n\
         auto-compaction-retention: \"1\"\ncipher-suites: [\n  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,\n\
         \x20 TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384\n]\ntls-min-version: 'TLS1.2'\ntls-max-version: 'TLS1.3'\n"
    );
    std::fs::write(place.path("etcd.yml"), text).expect("a file");
    let mut command = place.command();
    command.args(["--config-file=etcd.yml", "--data-dir=elsewhere"]);
    let running = place.start(command);
    assert!(is_healthy(&client));
    assert!(place.path("default.etcd/member").is_dir());
    let log = running.log();
    assert!(
        log.contains("ignoring these flags and environment variables: --data-dir, ETCD_CORES"),
        "{log}"
    );
    assert!(log.contains("proxy (line "), "{log}");
    running.stop();
}

fn local_url(port: &Port) -> String {
    format!("http://127.0.0.1:{}", port.number())
}

/// The command of `/etc/kubernetes/manifests/etcd.yaml`, without its certificates.
#[test]
fn kubeadms_manifest() {
    let (place, client, peer, metrics) = (Place::new(), Port::reserve(), Port::reserve(), Port::reserve());
    let (client_url, peer_url) = (local_url(&client), local_url(&peer));
    let mut command = place.command();
    command.args([
        format!("--advertise-client-urls={client_url}"),
        format!("--data-dir={}", place.path("etcd").display()),
        "--experimental-initial-corrupt-check=true".to_string(),
        "--feature-gates=InitialCorruptCheck=true".to_string(),
        "--experimental-watch-progress-notify-interval=5s".to_string(),
        format!("--initial-advertise-peer-urls={peer_url}"),
        format!("--initial-cluster=control-plane={peer_url}"),
        format!("--listen-client-urls={client_url},{client_url}"),
        format!("--listen-metrics-urls={}", local_url(&metrics)),
        format!("--listen-peer-urls={peer_url}"),
        "--name=control-plane".to_string(),
        "--snapshot-count=10000".to_string(),
    ]);
    let running = place.start(command);
    assert!(is_healthy(&client) && is_healthy(&metrics));
    running.stop();
}

/// What bitnami's image and chart set, and what Kubernetes and a person's shell add to it.
#[test]
fn bitnamis_variables() {
    let (place, client, peer) = (Place::new(), Port::reserve(), Port::reserve());
    let (client_url, peer_url) = (local_url(&client), local_url(&peer));
    let (key, key_file) = (KeyPair::generate_for(&PKCS_RSA_SHA256), place.path("jwt-token.pem"));
    std::fs::write(&key_file, key.expect("a key").serialize_pem()).expect("the key's file");
    let tokens = format!("jwt,priv-key={},sign-method=RS256,ttl=10m", key_file.display());
    let mut command = place.command();
    command.envs([
        ("ALLOW_NONE_AUTHENTICATION", "yes"),
        ("ETCD_NAME", "etcd-0"),
        ("ETCD_DATA_DIR", "data"),
        ("ETCD_LOG_LEVEL", "Info"),
        ("ETCD_AUTH_TOKEN", &tokens),
        ("ETCD_ADVERTISE_CLIENT_URLS", &client_url),
        ("ETCD_LISTEN_CLIENT_URLS", &client_url),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", &peer_url),
        ("ETCD_LISTEN_PEER_URLS", &peer_url),
        ("ETCD_INITIAL_CLUSTER_TOKEN", "etcd-cluster-k8s"),
        ("ETCD_INITIAL_CLUSTER_STATE", "new"),
        ("ETCD_INITIAL_CLUSTER", &format!("etcd-0={peer_url},")),
        ("ETCD_QUOTA_BACKEND_BYTES", "8_589_934_592"),
        ("ETCD_SERVICE_PORT", "2379"),
        ("ETCD_ROOT_PASSWORD", "secret"),
    ]);
    command.env("NACHNAME", OsString::from_vec(b"M\xfcller".to_vec()));
    let running = place.start(command);
    assert!(is_healthy(&client));
    let log = running.log();
    assert!(
        log.contains("unrecognized environment variables: ETCD_ROOT_PASSWORD, ETCD_SERVICE_PORT"),
        "{log}"
    );
    assert!(!log.contains("secret"), "{log}");
    running.stop();
}

#[test]
fn what_is_not_utf_8_is_named() {
    let place = Place::new();
    let mut command = place.command();
    command.env("ETCD_NAME", OsString::from_vec(b"M\xfcller".to_vec()));
    Ended::of(command).expect(2, &[r#"ETCD_NAME: "M\xFCller" is not UTF-8"#]);
    let mut command = place.command();
    command.arg(OsString::from_vec(b"--initial-cluster=M\xfcller".to_vec()));
    Ended::of(command).expect(2, &["--initial-cluster: ", "is not UTF-8"]);
}

/// Clients and peers over sockets in the file system, a directory for the log with a name of one part, and a service
/// manager with an abstract name.
#[test]
fn sockets_and_relative_names() {
    let place = Place::new();
    let name = format!("ringd-test-{}", place.directory.path().display());
    let address = SocketAddr::from_abstract_name(&name).expect("an address");
    let manager = UnixDatagram::bind_addr(&address).expect("a socket");
    manager
        .set_read_timeout(Some(Duration::from_millis(100)))
        .expect("a time-out");
    let client_url = format!("unix://{}", place.path("client.sock").display());
    let start = || {
        let mut command = place.command();
        command.env("NOTIFY_SOCKET", format!("@{name}")).args([
            "--wal-dir=ww",
            "--listen-peer-urls=unix://peer.sock",
            "--initial-advertise-peer-urls=unix://peer.sock",
            "--initial-cluster=default=unix://peer.sock",
            &format!("--listen-client-urls={client_url}"),
            &format!("--advertise-client-urls={client_url}"),
            "--enable-log-rotation",
            "--log-outputs=logs/ringd.log",
        ]);
        let mut running = place.spawn(command);
        assert_eq!(running.told(&manager), "READY=1");
        running
    };
    let answer = |socket: &str, path| get(UnixStream::connect(place.path(socket)).expect("it listens"), path);
    let running = start();
    assert!(answer("client.sock", "/health").contains(r#""health":"true""#));
    assert!(answer("peer.sock", "/members").contains(r#""peerURLs":["unix://peer.sock"]"#));
    assert!(has_segments(&place.path("ww")));
    // Killed, it leaves its sockets behind.
    drop(running);
    assert!(place.path("client.sock").exists());
    let running = start();
    assert!(answer("client.sock", "/health").contains(r#""health":"true""#));
    let log = std::fs::read_to_string(place.path("logs/ringd.log")).expect("a log");
    assert_eq!(log.matches("ready to serve client requests").count(), 2, "{log}");
    drop(running);
}

fn has_segments(directory: &Path) -> bool {
    let entries = std::fs::read_dir(directory).expect("a directory");
    let mut names = entries.map(|entry| entry.expect("an entry").path());
    names.any(|name| name.extension() == Some(OsStr::new("wal")))
}

/// Two founders that reach each other by sockets: what one is given the other has.
#[test]
fn members_speak_over_sockets() {
    let (place, other) = (Place::new(), Place::new());
    let members = ["a", "b"].map(|name| format!("{name}=unix://{}", place.path(&format!("{name}.peer")).display()));
    let command = |place_of: &Place, number: usize| {
        let (name, peer_url) = members[number].split_once('=').expect("a name");
        let client_url = format!("unix://{}", place.path(&format!("{name}.client")).display());
        let mut command = place_of.command();
        command.args([
            format!("--name={name}"),
            format!("--initial-cluster={}", members.join(",")),
            format!("--listen-peer-urls={peer_url}"),
            format!("--initial-advertise-peer-urls={peer_url}"),
            format!("--listen-client-urls={client_url}"),
            format!("--advertise-client-urls={client_url}"),
        ]);
        command
    };
    let mut first = place.spawn(command(&place, 0));
    let mut second = other.spawn(command(&other, 1));
    assert_eq!(first.told(&place.manager), "READY=1");
    assert_eq!(second.told(&other.manager), "READY=1");
    // A read that both have to agree to.
    for name in ["a.client", "b.client"] {
        let health = get(UnixStream::connect(place.path(name)).expect("it listens"), "/health");
        assert!(health.contains(r#""health":"true""#), "{name}: {health}");
    }
}
