//! A static pod as kubeadm writes it, with its flags, certificates and probes, in a container that forbids io_uring.
//! The clients are etcdctl 3.5 and 3.7.

use std::{
    fs::File,
    net::TcpStream,
    process::{Command, Stdio},
};

use rcgen::{KeyPair, PKCS_RSA_SHA256};
use support::TestDirectory;

use support::exited::KillOnDrop;
use support::{
    certificates::{CertificateAndKey, CertificateAuthority, unwrap_pkcs8},
    confined::{IoUringSeccompMode, confine},
    http::{HttpResponse, request},
    ports::ReservedPort,
    server::{Program, bound_to_this_thread, tool},
    wait,
};

/// The name of the Kubernetes node.
const NODE: &str = "control-plane";
const ADDRESS: &str = "127.0.0.2";
/// The flags that kubeadm passes to etcd 3.5, and to later versions.
const FLAGS_3_5: [&str; 2] = [
    "--experimental-initial-corrupt-check=true",
    "--experimental-watch-progress-notify-interval=5s",
];
const FLAGS_3_6: [&str; 2] = [
    "--feature-gates=InitialCorruptCheck=true",
    "--watch-progress-notify-interval=5s",
];

/// The files that kubeadm writes on a node, and the node's reserved ports.
struct KubeadmNodeFiles {
    directory: TestDirectory,
    clients: ReservedPort,
    peers: ReservedPort,
    metrics: ReservedPort,
}

fn rsa_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_RSA_SHA256).expect("a key")
}

impl KubeadmNodeFiles {
    fn new() -> Self {
        let node = Self {
            directory: TestDirectory::create().expect("a temporary directory"),
            clients: ReservedPort::reserve(),
            peers: ReservedPort::reserve(),
            metrics: ReservedPort::reserve(),
        };
        let authority = CertificateAuthority::with_key("etcd-ca", rsa_key());
        std::fs::write(node.path("ca.crt"), authority.pem()).expect("a file is written");
        let sans = [NODE, "localhost", ADDRESS, "127.0.0.1", "::1"];
        node.write("server", &authority.certify_key(NODE, &sans, rsa_key()));
        node.write("peer", &authority.certify_key(NODE, &sans, rsa_key()));
        let client = "kube-apiserver-etcd-client";
        node.write("client", &authority.certify_key(client, &[], rsa_key()));
        node
    }

    fn write(&self, name: &str, identity: &CertificateAndKey) {
        let key = pem::encode(&pem::Pem::new("RSA PRIVATE KEY", unwrap_pkcs8(&identity.key)));
        std::fs::write(self.path(&format!("{name}.crt")), identity.certificate.pem()).expect("a file is written");
        std::fs::write(self.path(&format!("{name}.key")), key).expect("a file is written");
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// The pod's command, in the manifest's order.
    fn command(&self, versioned: &[&str]) -> Command {
        let (clients, peers, metrics) = (self.clients.number(), self.peers.number(), self.metrics.number());
        let mut command = bound_to_this_thread(Program::subject().path());
        command
            .arg(format!("--advertise-client-urls=https://{ADDRESS}:{clients}"))
            .arg(format!("--cert-file={}", self.path("server.crt")))
            .arg("--client-cert-auth=true")
            .arg(format!("--data-dir={}", self.path("data")))
            .args(versioned)
            .arg(format!("--initial-advertise-peer-urls=https://{ADDRESS}:{peers}"))
            .arg(format!("--initial-cluster={NODE}=https://{ADDRESS}:{peers}"))
            .arg(format!("--key-file={}", self.path("server.key")))
            .arg(format!(
                "--listen-client-urls=https://127.0.0.1:{clients},https://{ADDRESS}:{clients}"
            ))
            .arg(format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"))
            .arg(format!("--listen-peer-urls=https://{ADDRESS}:{peers}"))
            .arg(format!("--name={NODE}"))
            .arg(format!("--peer-cert-file={}", self.path("peer.crt")))
            .arg("--peer-client-cert-auth=true")
            .arg(format!("--peer-key-file={}", self.path("peer.key")))
            .arg(format!("--peer-trusted-ca-file={}", self.path("ca.crt")))
            .arg("--snapshot-count=10000")
            .arg(format!("--trusted-ca-file={}", self.path("ca.crt")));
        command
    }

    /// Starts the pod and waits until its startup probe would succeed.
    fn start(&self, versioned: &[&str]) -> KillOnDrop {
        let log = File::create(self.path("log")).expect("a log");
        let mut command = self.command(versioned);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let mut pod = KillOnDrop(command.spawn().expect("the pod starts"));
        let metrics = ("127.0.0.1", self.metrics.number());
        let log = || std::fs::read_to_string(self.path("log")).unwrap_or_default();
        wait::until("the pod is ready", || {
            assert_eq!(pod.0.try_wait().expect("wait for a child"), None, "{}", log());
            let is_ready = TcpStream::connect(metrics).is_ok() && self.probe("/readyz").status == 200;
            is_ready.then_some(()).ok_or_else(log)
        });
        pod
    }

    /// A GET on the metrics port, which the kubelet and Prometheus use.
    fn probe(&self, path: &str) -> HttpResponse {
        request(&format!("127.0.0.1:{}", self.metrics.number()), "GET", path)
    }

    /// Runs an etcdctl with the client's certificate, or without one.
    fn etcdctl(
        &self,
        program: &str,
        address: &str,
        with_certificate: bool,
        arguments: &[&str],
    ) -> Result<String, String> {
        let mut command = Command::new(tool(program));
        command
            .env_clear()
            .arg(format!("--endpoints=https://{address}:{}", self.clients.number()))
            .arg(format!("--cacert={}", self.path("ca.crt")))
            .args(arguments);
        if with_certificate {
            command
                .arg(format!("--cert={}", self.path("client.crt")))
                .arg(format!("--key={}", self.path("client.key")));
        }
        let output = command.output().expect("etcdctl runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(text(&output.stderr))
        }
    }
}

#[test]
fn kubeadm_static_pod_serves() {
    confine(IoUringSeccompMode::Fails(libc::EPERM), || {
        let node = KubeadmNodeFiles::new();
        // etcd 3.7 itself rejects the flags for 3.5.
        let before = if Program::subject() == Program::Ringd {
            FLAGS_3_5
        } else {
            FLAGS_3_6
        };
        let pod = node.start(&before);
        let put = node.etcdctl("etcd-3.5.1/etcdctl", "127.0.0.1", true, &["put", "greeting", "hello"]);
        assert_eq!(put.as_deref(), Ok("OK\n"));
        drop(pod);

        // kubeadm has upgraded the node.
        let _pod = node.start(&FLAGS_3_6);
        for program in ["etcd-3.5.1/etcdctl", "reference/etcdctl"] {
            let found = node.etcdctl(program, ADDRESS, true, &["get", "greeting", "--print-value-only"]);
            assert_eq!(found.as_deref(), Ok("hello\n"), "{program}");
        }
        let refused = node.etcdctl(
            "reference/etcdctl",
            ADDRESS,
            false,
            &["get", "greeting", "--command-timeout=1s"],
        );
        assert!(
            refused.is_err(),
            "a client without a certificate is served: {refused:?}"
        );
        for path in [
            "/livez",
            "/readyz",
            "/health",
            "/health?exclude=NOSPACE&serializable=true",
        ] {
            assert_eq!(node.probe(path).status, 200, "{path}");
        }
        let metrics = node.probe("/metrics").body;
        assert!(metrics.contains("\netcd_server_has_leader 1\n"), "{metrics}");
    });
}
