//! Whose certificates are taken: ringd judges a generated set of chains, good and bad ones, as etcd does.
//! `tests/blackbox/certificates` is the Go program that makes them, shows them to a server, and says what Go, and so a
//! member of etcd's, makes of a server that shows them. `RINGD_CHAINS=n` makes n chains of each random family.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Arc, OnceLock},
};

use ringd::{
    config::{Config, parse},
    tls::Security,
};
use rustls::{
    ClientConnection, Connection, ServerConfig, ServerConnection,
    crypto::aws_lc_rs::{default_provider, sign::any_supported_type},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
};
use tempfile::TempDir;

use crate::support::{
    go,
    server::{Program, Server},
};

/// What ringd judges otherwise than etcd, by the beginning of the case's name, and why.
const EXCEPTIONS: &[(&str, &str)] = &[
    ("key-rsa-1024", "too short to be safe"),
    ("signature-sha256-rsa-of-rsa-1024", "too short to be safe"),
    ("key-p-224 with TLS 1.2", "a curve that rustls lacks"),
    ("key-p-224 with 127.0.0.1", "a curve that rustls lacks"),
    ("signature-ecdsa-sha256-of-p-224", "a curve that rustls lacks"),
    ("signature-ecdsa-sha384-of-p-224", "a curve that rustls lacks"),
    ("signature-ecdsa-sha512-of-p-224", "a curve that rustls lacks"),
    ("name-dot-at-end with member.example.com.", "rustls drops the dot"),
    ("time-with-offset", "an offset of zero is read as one"),
];

/// What was made of each case, and why, by case and what it was shown with.
type Verdicts = BTreeMap<String, (bool, String)>;

/// The generated certificates.
fn set() -> &'static (PathBuf, TempDir) {
    static SET: OnceLock<(PathBuf, TempDir)> = OnceLock::new();
    SET.get_or_init(|| {
        let program = go::build("certificates");
        let directory = tempfile::tempdir().expect("a temporary directory");
        let generated = Command::new(&program).arg("generate").arg(directory.path()).status();
        assert!(generated.expect("the program was just built").success());
        (program, directory)
    })
}

/// The verdicts that the Go program prints.
fn verdicts(command: &str, url: Option<String>) -> Verdicts {
    let (program, directory) = set();
    let output = Command::new(program)
        .arg(command)
        .arg(directory.path())
        .args(url)
        .stderr(Stdio::inherit())
        .output()
        .expect("the program was just built");
    assert!(output.status.success(), "{command}: {}", output.status);
    let lines = String::from_utf8(output.stdout).expect("JSON");
    let read = |line: &str| {
        let verdict: serde_json::Value = serde_json::from_str(line).expect("JSON");
        let text = |name: &str| verdict[name].as_str().unwrap_or_default().to_string();
        let accepted = verdict["accepted"].as_bool().expect("a verdict");
        (
            format!("{} with {}", text("name"), text("with")),
            (accepted, text("why")),
        )
    };
    lines.lines().map(read).collect()
}

/// Panics unless both judge alike, but for the exceptions, each of which is still one.
fn compare(etcd: &Verdicts, ringd: &Verdicts) {
    assert_eq!(etcd.len(), ringd.len());
    let is_exception = |case: &String| EXCEPTIONS.iter().any(|(name, _)| case.starts_with(name));
    let mut wrong = Vec::new();
    for (case, (accepted, why)) in etcd {
        let (by_ringd, ringds_why) = &ringd[case];
        if (accepted == by_ringd) == is_exception(case) {
            wrong.push(format!(
                "{case}: etcd {accepted} {why:?}, ringd {by_ringd} {ringds_why:?}"
            ));
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {}:\n{}",
        wrong.len(),
        etcd.len(),
        wrong.join("\n")
    );
}

/// The verdicts of etcd and ringd on the clients of a command.
fn served(command: &str, scheme: &str) -> [Verdicts; 2] {
    let (_, directory) = set();
    let file = |flag: &str, name: &str| format!("--{flag}={}", directory.path().join(name).display());
    let flags = [
        file("cert-file", "server.pem"),
        file("key-file", "server.pem"),
        file("trusted-ca-file", "trusted.pem"),
        "--client-cert-auth".to_string(),
    ];
    let flags = flags.each_ref().map(String::as_str);
    [Program::Reference, Program::subject()].map(|program| {
        let server = Server::start(program, &flags);
        verdicts(command, Some(format!("{scheme}{}", server.address())))
    })
}

#[test]
fn server_name_that_is_no_host_name_is_served_as_by_etcd() {
    let [etcd, ringd] = served("greet", "");
    assert!(
        !etcd.is_empty() && etcd.values().all(|(accepted, _)| *accepted),
        "{etcd:?}"
    );
    compare(&etcd, &ringd);
    // These are the handshakes in which more than one whole ClientHello is hashed.
    assert_eq!(ringd["localhost:2379 with TLS 1.3"].1, "resumed true, retried false");
    assert_eq!(
        ringd["localhost:2379 with HelloRetryRequest"].1,
        "resumed true, retried true"
    );
}

#[test]
fn clients_are_judged_as_by_etcd() {
    let [etcd, ringd] = served("try", "https://");
    for (case, accepted) in [("chain-of-1-whole", true), ("chain-of-a-stranger", false)] {
        assert_eq!(etcd[&format!("{case} with TLS 1.3")].0, accepted, "{case}");
    }
    compare(&etcd, &ringd);
}

/// What secures what a member of ringd's asks others.
fn security(directory: &Path) -> Arc<Security> {
    let file = |flag: &str, name: &str| format!("--peer-{flag}={}", directory.join(name).display());
    let flags = [
        "--listen-peer-urls=https://127.0.0.1:1".to_string(),
        "--initial-advertise-peer-urls=https://127.0.0.1:1".to_string(),
        "--initial-cluster=default=https://127.0.0.1:1".to_string(),
        file("cert-file", "server.pem"),
        file("key-file", "server.pem"),
        file("trusted-ca-file", "trusted.pem"),
    ];
    let Ok(parse::Request::Start(raw)) = parse::read(flags, []) else {
        panic!("these flags start a member");
    };
    Security::open(&Config::from_raw(raw).expect("settings").peer_tls).expect("files")
}

/// A server that shows a case, if rustls can be one with such a key.
fn server(case: &Path) -> Result<ServerConnection, String> {
    let text = std::fs::read(case).expect("a case");
    let chain: Result<Vec<CertificateDer<'_>>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let key = PrivateKeyDer::from_pem_slice(&text).expect("a key");
    let key = any_supported_type(&key).map_err(|error| error.to_string())?;
    let shown = CertifiedKey::new(chain.expect("certificates"), key);
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions of TLS")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(shown)));
    ServerConnection::new(Arc::new(config)).map_err(|error| error.to_string())
}

/// Shakes hands in memory. What the client says against it, if anything.
fn shake_hands(client: ClientConnection, server: ServerConnection) -> Result<(), String> {
    let mut sides: [Connection; 2] = [client.into(), server.into()];
    while sides[0].is_handshaking() {
        for from in 0..2 {
            let mut sent = Vec::new();
            while sides[from].wants_write() {
                sides[from].write_tls(&mut sent).expect("memory takes it");
            }
            let mut sent = &sent[..];
            while !sent.is_empty() {
                sides[1 - from].read_tls(&mut sent).expect("memory gives it");
                sides[1 - from]
                    .process_new_packets()
                    .map_err(|error| error.to_string())?;
            }
        }
    }
    Ok(())
}

#[test]
fn servers_are_judged_as_by_etcd() {
    let etcd = verdicts("judge", None);
    let (_, directory) = set();
    let security = security(directory.path());
    let judge = |case: &String| {
        let (name, host) = case.split_once(" with ").expect("a host");
        let client = security.connect(host, &[]).map_err(|error| error.to_string())?;
        shake_hands(client, server(&directory.path().join(format!("cases/{name}.pem")))?)
    };
    let ringd = etcd.keys().map(|case| {
        let verdict = judge(case);
        (case.clone(), (verdict.is_ok(), verdict.err().unwrap_or_default()))
    });
    compare(&etcd, &ringd.collect());
}
