//! Startup with the configurations that etcd's users have: its sample file, a kubeadm manifest, container environment
//! variables, a systemd unit. The tests wait for ringd's sd_notify readiness message.

use rcgen::{KeyPair, PKCS_RSA_SHA256};
use std::ffi::{OsStr, OsString};
use std::io::{Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::net::{SocketAddr, UnixDatagram, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use support::TestDirectory;
use support::exited::ProcessOutput;
use support::ports::ReservedPort;
use support::server::{Program, bound_to_this_thread};
use support::wait;

/// Time limit for startup or shutdown.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A working directory, and the notification socket of a fake service manager.
struct ServiceTestEnv {
    directory: TestDirectory,
    manager: UnixDatagram,
}

/// A running ringd. Dropping it kills the process.
struct RunningServer<'a> {
    sandbox: &'a ServiceTestEnv,
    child: Child,
}

impl ServiceTestEnv {
    fn new() -> ServiceTestEnv {
        let directory = TestDirectory::create().expect("a directory");
        let manager = UnixDatagram::bind(directory.path().join("notify")).expect("a socket");
        manager
            .set_read_timeout(Some(Duration::from_millis(100)))
            .expect("a timeout");
        ServiceTestEnv { directory, manager }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// A command for ringd in this directory, with a minimal environment.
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

    fn spawn(&self, mut command: Command) -> RunningServer<'_> {
        let log = std::fs::File::create(self.path("log")).expect("a file");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let child = command.spawn().expect("ringd starts");
        RunningServer { sandbox: self, child }
    }

    /// Starts ringd and waits for its readiness notification.
    fn start(&self, command: Command) -> RunningServer<'_> {
        let mut running = self.spawn(command);
        assert_eq!(running.next_notification(&self.manager), "READY=1");
        running
    }
}

impl RunningServer<'_> {
    /// The next notification to the service manager.
    fn next_notification(&mut self, manager: &UnixDatagram) -> String {
        let until = Instant::now() + TIMEOUT;
        let mut buffer = [0; 64];
        while Instant::now() < until {
            if let Ok(length) = manager.recv(&mut buffer) {
                return String::from_utf8_lossy(&buffer[..length]).into_owned();
            }
            let ended = self.child.try_wait().expect("a child");
            assert!(ended.is_none(), "ringd exited with {ended:?}: {}", self.log());
        }
        panic!("no notification: {}", self.log());
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.sandbox.path("log")).unwrap_or_default()
    }

    /// Stops ringd as systemd does.
    fn stop(mut self) {
        let id = self.child.id().to_string();
        let status = Command::new("kill").args(["-TERM", &id]).status();
        assert!(status.expect("kill").success());
        assert_eq!(self.next_notification(&self.sandbox.manager), "STOPPING=1");
        assert!(self.child.wait().expect("a child").success(), "{}", self.log());
    }
}

impl Drop for RunningServer<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The raw response to a GET.
fn get(mut stream: impl Read + Write, path: &str) -> String {
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("a request");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

fn is_healthy(port: &ReservedPort) -> bool {
    let stream = std::net::TcpStream::connect(("127.0.0.1", port.number())).expect("it listens");
    get(stream, "/health").contains(r#"{"health":"true""#)
}

/// The keys and values of etcd's `etcd.conf.yml.sample`, except for the addresses.
#[test]
fn starts_with_the_sample_config_of_etcd() {
    let (sandbox, client, peer) = (ServiceTestEnv::new(), ReservedPort::reserve(), ReservedPort::reserve());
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
    std::fs::write(sandbox.path("etcd.yml"), text).expect("a file");
    let mut command = sandbox.command();
    command.args(["--config-file=etcd.yml", "--data-dir=elsewhere"]);
    let running = sandbox.start(command);
    assert!(is_healthy(&client));
    assert!(sandbox.path("default.etcd/member").is_dir());
    let log = running.log();
    assert!(
        log.contains("ignoring these flags and environment variables: --data-dir, ETCD_CORES"),
        "{log}"
    );
    assert!(log.contains("proxy (line "), "{log}");
    running.stop();
}

fn local_url(port: &ReservedPort) -> String {
    format!("http://127.0.0.1:{}", port.number())
}

/// The command of `/etc/kubernetes/manifests/etcd.yaml`, without its certificates.
#[test]
fn starts_with_the_flags_of_kubeadm() {
    let (sandbox, client, peer, metrics) = (
        ServiceTestEnv::new(),
        ReservedPort::reserve(),
        ReservedPort::reserve(),
        ReservedPort::reserve(),
    );
    let (client_url, peer_url) = (local_url(&client), local_url(&peer));
    let mut command = sandbox.command();
    command.args([
        format!("--advertise-client-urls={client_url}"),
        format!("--data-dir={}", sandbox.path("etcd").display()),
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
    let running = sandbox.start(command);
    assert!(is_healthy(&client) && is_healthy(&metrics));
    running.stop();
}

/// The variables of Bitnami's image and chart, plus some that Kubernetes and a user's shell add.
#[test]
fn starts_with_the_variables_of_bitnami() {
    let (sandbox, client, peer) = (ServiceTestEnv::new(), ReservedPort::reserve(), ReservedPort::reserve());
    let (client_url, peer_url) = (local_url(&client), local_url(&peer));
    let (key, key_file) = (KeyPair::generate_for(&PKCS_RSA_SHA256), sandbox.path("jwt-token.pem"));
    std::fs::write(&key_file, key.expect("a key").serialize_pem()).expect("the key's file");
    let tokens = format!("jwt,priv-key={},sign-method=RS256,ttl=10m", key_file.display());
    let mut command = sandbox.command();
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
    let running = sandbox.start(command);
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
fn setting_with_invalid_utf_8_is_named() {
    let sandbox = ServiceTestEnv::new();
    let mut command = sandbox.command();
    command.env("ETCD_NAME", OsString::from_vec(b"M\xfcller".to_vec()));
    ProcessOutput::of(command).expect(2, &[r#"ETCD_NAME: "M\xFCller" is not UTF-8"#]);
    let mut command = sandbox.command();
    command.arg(OsString::from_vec(b"--initial-cluster=M\xfcller".to_vec()));
    ProcessOutput::of(command).expect(2, &["--initial-cluster: ", "is not UTF-8"]);
}

/// Unix sockets for clients and peers, a single-component relative WAL directory, and an abstract notification socket.
#[test]
fn starts_with_unix_sockets_and_relative_paths() {
    let sandbox = ServiceTestEnv::new();
    let name = format!("ringd-test-{}", sandbox.directory.path().display());
    let address = SocketAddr::from_abstract_name(&name).expect("an address");
    let manager = UnixDatagram::bind_addr(&address).expect("a socket");
    manager
        .set_read_timeout(Some(Duration::from_millis(100)))
        .expect("a timeout");
    let client_url = format!("unix://{}", sandbox.path("client.sock").display());
    let start = || {
        let mut command = sandbox.command();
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
        let mut running = sandbox.spawn(command);
        assert_eq!(running.next_notification(&manager), "READY=1");
        running
    };
    let response = |socket: &str, path| get(UnixStream::connect(sandbox.path(socket)).expect("it listens"), path);
    // Another thread writes the log, so a line may come after the notification.
    let await_startups = |count: usize| {
        wait::until("the log has each startup", || {
            let log = std::fs::read_to_string(sandbox.path("logs/ringd.log")).expect("a log");
            log.matches("ready to serve client requests").count() == count
        })
    };
    let running = start();
    await_startups(1);
    assert!(response("client.sock", "/health").contains(r#""health":"true""#));
    assert!(response("peer.sock", "/members").contains(r#""peerURLs":["unix://peer.sock"]"#));
    assert!(has_segments(&sandbox.path("ww")));
    // A killed process leaves its socket files behind.
    drop(running);
    assert!(sandbox.path("client.sock").exists());
    let running = start();
    assert!(response("client.sock", "/health").contains(r#""health":"true""#));
    await_startups(2);
    drop(running);
}

fn has_segments(directory: &Path) -> bool {
    let entries = std::fs::read_dir(directory).expect("a directory");
    let mut names = entries.map(|entry| entry.expect("an entry").path());
    names.any(|name| name.extension() == Some(OsStr::new("wal")))
}

/// Two initial members that reach each other over Unix sockets.
#[test]
fn peers_connect_over_unix_sockets() {
    let (sandbox, other) = (ServiceTestEnv::new(), ServiceTestEnv::new());
    let members = ["a", "b"].map(|name| format!("{name}=unix://{}", sandbox.path(&format!("{name}.peer")).display()));
    let command = |own_sandbox: &ServiceTestEnv, number: usize| {
        let (name, peer_url) = members[number].split_once('=').expect("a name");
        let client_url = format!("unix://{}", sandbox.path(&format!("{name}.client")).display());
        let mut command = own_sandbox.command();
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
    let mut first = sandbox.spawn(command(&sandbox, 0));
    let mut second = other.spawn(command(&other, 1));
    assert_eq!(first.next_notification(&sandbox.manager), "READY=1");
    assert_eq!(second.next_notification(&other.manager), "READY=1");
    // The health check is a linearizable read, which needs both members.
    for name in ["a.client", "b.client"] {
        let health = get(UnixStream::connect(sandbox.path(name)).expect("it listens"), "/health");
        assert!(health.contains(r#""health":"true""#), "{name}: {health}");
    }
}
