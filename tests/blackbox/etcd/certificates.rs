//! Certificate verification: ringd accepts and rejects the same generated chains as etcd.
//!
//! The Go helper `tests/blackbox/certificates` generates the chains, presents them to a server as a client, and reports
//! whether Go (and thus an etcd member) accepts them from a server. `RINGD_CHAINS=n` generates n chains of each random
//! family.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Arc, OnceLock},
};

use ringd_config::{Config, parse};
use ringd_tls::TlsContext;
use rustls::{
    ClientConnection, Connection, ServerConfig, ServerConnection,
    crypto::aws_lc_rs::{default_provider, sign::any_supported_type},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
};
use support::TestDirectory;

use support::{
    go,
    server::{Program, Server},
};

/// Cases in which ringd's result differs from etcd's: the prefix of the case name, and the reason.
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
    ("name-address-4-as-6 with TLS", STRICTER_GO),
    ("name-address-4-as-6 with 127.0.0.1", STRICTER_GO),
    ("name-address-4-as-6 with ::ffff:127.0.0.1", STRICTER_GO),
    ("random-constraints-1 with TLS", STRICTER_GO),
    ("random-constraints-1 with 127.0.0.1", STRICTER_GO),
    ("random-constraints-16 with TLS", STRICTER_GO),
    ("random-constraints-16 with 127.0.0.1", STRICTER_GO),
    ("syntax-1-16-excluded with TLS", STRICTER_GO),
    ("syntax-1-16-excluded with 127.0.0.1", STRICTER_GO),
];
/// An IPv4-mapped address in a certificate, or a mailbox with two `@`.
const STRICTER_GO: &str = "only the reference's Go 1.27 refuses it, and etcd 3.7 is released with Go 1.26";

/// Maps each case name, with its TLS version or host, to whether the certificate chain was accepted, and the reason.
type Outcomes = BTreeMap<String, (bool, String)>;

/// The Go helper, and the directory of certificates that it generated.
fn generated_certificates() -> &'static (PathBuf, TestDirectory) {
    static SET: OnceLock<(PathBuf, TestDirectory)> = OnceLock::new();
    SET.get_or_init(|| {
        let program = go::build("certificates");
        let directory = TestDirectory::create().expect("a temporary directory");
        let generated = Command::new(&program).arg("generate").arg(directory.path()).status();
        assert!(generated.expect("the program was just built").success());
        (program, directory)
    })
}

/// Runs a command of the Go helper and parses the outcomes that it prints.
fn go_outcomes(command: &str, url: Option<String>) -> Outcomes {
    let (program, directory) = generated_certificates();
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
        let outcome: serde_json::Value = serde_json::from_str(line).expect("JSON");
        let text = |name: &str| outcome[name].as_str().unwrap_or_default().to_string();
        let accepted = outcome["accepted"].as_bool().expect("an `accepted` field");
        (
            format!("{} with {}", text("name"), text("with")),
            (accepted, text("why")),
        )
    };
    lines.lines().map(read).collect()
}

/// Asserts that the outcomes are equal except for `EXCEPTIONS`, and that every exception still differs.
fn compare(etcd: &Outcomes, ringd: &Outcomes) {
    assert_eq!(etcd.len(), ringd.len());
    let is_exception = |case: &String| EXCEPTIONS.iter().any(|(name, _)| case.starts_with(name));
    let mut mismatches = Vec::new();
    for (case, (accepted, reason)) in etcd {
        let (by_ringd, ringd_reason) = &ringd[case];
        if (accepted == by_ringd) == is_exception(case) {
            mismatches.push(format!(
                "{case}: etcd {accepted} {reason:?}, ringd {by_ringd} {ringd_reason:?}"
            ));
        }
    }
    assert!(
        mismatches.is_empty(),
        "{} of {}:\n{}",
        mismatches.len(),
        etcd.len(),
        mismatches.join("\n")
    );
}

/// Runs the clients of a helper command against etcd and ringd, and returns the outcomes in that order.
fn client_outcomes(command: &str, scheme: &str) -> [Outcomes; 2] {
    let (_, directory) = generated_certificates();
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
        go_outcomes(command, Some(format!("{scheme}{}", server.address())))
    })
}

#[test]
fn invalid_sni_host_name_is_accepted_as_in_etcd() {
    let [etcd, ringd] = client_outcomes("greet", "");
    assert!(
        !etcd.is_empty() && etcd.values().all(|(accepted, _)| *accepted),
        "{etcd:?}"
    );
    compare(&etcd, &ringd);
    // Resumed and retried TLS handshakes are the only ones that hash more than one whole ClientHello.
    assert_eq!(ringd["localhost:2379 with TLS 1.3"].1, "resumed true, retried false");
    assert_eq!(
        ringd["localhost:2379 with HelloRetryRequest"].1,
        "resumed true, retried true"
    );
}

#[test]
fn client_certificate_verification_matches_etcd() {
    let [etcd, ringd] = client_outcomes("try", "https://");
    for (case, accepted) in [("chain-of-1-whole", true), ("chain-of-a-stranger", false)] {
        assert_eq!(etcd[&format!("{case} with TLS 1.3")].0, accepted, "{case}");
    }
    compare(&etcd, &ringd);
}

/// The TLS configuration that a ringd member uses to connect to its peers.
fn security(directory: &Path) -> Arc<TlsContext> {
    let file = |flag: &str, name: &str| format!("--peer-{flag}={}", directory.join(name).display());
    let flags = [
        "--listen-peer-urls=https://127.0.0.1:1".to_string(),
        "--initial-advertise-peer-urls=https://127.0.0.1:1".to_string(),
        "--initial-cluster=default=https://127.0.0.1:1".to_string(),
        file("cert-file", "server.pem"),
        file("key-file", "server.pem"),
        file("trusted-ca-file", "trusted.pem"),
    ];
    let Ok(parse::CommandLineAction::Start(raw)) = parse::read(flags, []) else {
        panic!("these flags start a member");
    };
    TlsContext::open(&Config::from_raw(raw).expect("settings").tls.peers).expect("files")
}

/// A server connection that presents the case's chain. Fails if rustls does not support the key.
fn server(case: &Path) -> Result<ServerConnection, String> {
    let text = std::fs::read(case).expect("a case");
    let chain: Result<Vec<CertificateDer<'_>>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let key = PrivateKeyDer::from_pem_slice(&text).expect("a key");
    let key = any_supported_type(&key).map_err(|error| error.to_string())?;
    let certified_key = CertifiedKey::new(chain.expect("certificates"), key);
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions of TLS")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key)));
    ServerConnection::new(Arc::new(config)).map_err(|error| error.to_string())
}

/// Runs a TLS handshake in memory and returns the first error.
fn handshake(client: ClientConnection, server: ServerConnection) -> Result<(), String> {
    let mut sides: [Connection; 2] = [client.into(), server.into()];
    while sides[0].is_handshaking() {
        for from in 0..2 {
            let mut sent = Vec::new();
            while sides[from].wants_write() {
                sides[from].write_tls(&mut sent).expect("a write to memory");
            }
            let mut sent = &sent[..];
            while !sent.is_empty() {
                sides[1 - from].read_tls(&mut sent).expect("a read from memory");
                sides[1 - from]
                    .process_new_packets()
                    .map_err(|error| error.to_string())?;
            }
        }
    }
    Ok(())
}

#[test]
fn server_certificate_verification_matches_etcd() {
    let etcd = go_outcomes("judge", None);
    let (_, directory) = generated_certificates();
    let security = security(directory.path());
    let verify = |case: &String| {
        let (name, host) = case.split_once(" with ").expect("a host");
        let client = security.connect(host, &[]).map_err(|error| error.to_string())?;
        handshake(client, server(&directory.path().join(format!("cases/{name}.pem")))?)
    };
    let ringd = etcd.keys().map(|case| {
        let outcome = verify(case);
        (case.clone(), (outcome.is_ok(), outcome.err().unwrap_or_default()))
    });
    compare(&etcd, &ringd.collect());
}
