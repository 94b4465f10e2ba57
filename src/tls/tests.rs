//! Reload, revocation and session resumption. Verification results for all kinds of certificates are compared with
//! etcd's in `tests/blackbox/etcd/certificates.rs`.

use super::*;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, SerialNumber,
};
use ringd_config::{Config, parse};
use rustls::{ClientConnection, ServerConnection};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// A CA that writes the certificates it signs into a directory.
struct TestCa<'a> {
    directory: &'a Path,
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl<'a> TestCa<'a> {
    fn new(directory: &'a Path, name: &str) -> TestCa<'a> {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().unwrap();
        let pem = parameters.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(parameters, key);
        TestCa { directory, issuer, pem }
    }

    /// Writes a certificate for 127.0.0.1 and its key.
    fn sign(&self, name: &str, serial: u64) {
        self.sign_until(name, serial, SystemTime::now() + Duration::from_secs(3600));
    }

    fn sign_until(&self, name: &str, serial: u64, not_after: SystemTime) {
        let mut parameters = CertificateParams::new(["127.0.0.1".to_string()]).unwrap();
        parameters.not_after = not_after.into();
        parameters.serial_number = Some(SerialNumber::from(serial));
        let key = KeyPair::generate().unwrap();
        let certificate = parameters.signed_by(&key, &self.issuer).unwrap();
        self.write(&format!("{name}.crt"), &certificate.pem());
        self.write(&format!("{name}.key"), &key.serialize_pem());
    }

    fn revoke(&self, serial: u64) {
        self.write("crl", &self.revocation_list(serial).pem().unwrap());
    }

    fn revocation_list(&self, serial: u64) -> rcgen::CertificateRevocationList {
        let now = SystemTime::now();
        let revoked = RevokedCertParams {
            serial_number: SerialNumber::from(serial),
            revocation_time: now.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + Duration::from_secs(3600)).into(),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.directory.join(name), text).unwrap();
    }
}

fn open(directory: &Path, own: &str, more: &[&str]) -> Arc<TlsContext> {
    let path = |name: &str| directory.join(name).display().to_string();
    let mut flags = vec![
        "--listen-client-urls=https://127.0.0.1:1".to_string(),
        "--advertise-client-urls=https://127.0.0.1:1".to_string(),
        format!("--cert-file={}", path(&format!("{own}.crt"))),
        format!("--key-file={}", path(&format!("{own}.key"))),
        format!("--trusted-ca-file={}", path("ca")),
    ];
    flags.extend(more.iter().map(|flag| format!("--{flag}={}", path("crl"))));
    match parse::read(flags, []) {
        Ok(parse::CommandLineAction::Start(raw)) => {
            TlsContext::open(&Config::from_raw(raw).unwrap().tls.clients).unwrap()
        }
        other => panic!("{other:?}"),
    }
}

/// Transfers the pending TLS records from one side to the other.
fn pass(from: &mut rustls::Connection, to: &mut rustls::Connection) -> Result<(), rustls::Error> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).unwrap();
    }
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).unwrap();
        to.process_new_packets()?;
    }
    Ok(())
}

/// Runs a handshake. Returns whether it resumed an earlier session.
fn handshake(client: ClientConnection, server: ServerConnection) -> Result<bool, rustls::Error> {
    let mut client = client.into();
    let mut server = server.into();
    for _ in 0..4 {
        pass(&mut client, &mut server)?;
        pass(&mut server, &mut client)?;
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok(server.handshake_kind() == Some(rustls::HandshakeKind::Resumed))
}

fn connect(client: &TlsContext, server: &Arc<TlsContext>) -> Result<bool, rustls::Error> {
    let acceptor = Acceptor {
        security: server.clone(),
        protocols: &["h2"],
        checks_address: false,
        endpoint: "client endpoint",
    };
    handshake(
        client.connect("127.0.0.1", &["h2"]).unwrap(),
        acceptor.accept(false).unwrap(),
    )
}

#[test]
fn changed_files_are_reloaded_once_valid() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let first = TestCa::new(path, "first");
    let second = TestCa::new(path, "second");
    first.write("ca", &first.pem);
    first.sign("server", 1);
    first.sign("client", 2);
    let server = open(path, "server", &[]);
    let client = open(path, "client", &[]);
    assert_eq!(connect(&client, &server), Ok(false));
    assert_eq!(connect(&client, &server), Ok(true));
    // While the CA file is invalid, the previous CA stays in use.
    first.write("ca", "garbage");
    assert_eq!(connect(&client, &server), Ok(true));
    first.write("ca", &second.pem);
    assert!(connect(&client, &server).is_err());
    second.sign("client", 3);
    second.sign("server", 4);
    assert_eq!(connect(&client, &server), Ok(false));
    // A new certificate is not used until its private key has been written too.
    let certificate = fs::read_to_string(path.join("server.crt")).unwrap();
    let key = fs::read_to_string(path.join("server.key")).unwrap();
    second.sign("server", 5);
    let exchanged = fs::read_to_string(path.join("server.key")).unwrap();
    second.write("server.key", &key);
    assert_eq!(connect(&client, &server), Ok(true));
    second.write("server.key", &exchanged);
    assert_eq!(connect(&client, &server), Ok(false));
    assert_ne!(certificate, fs::read_to_string(path.join("server.crt")).unwrap());
}

#[test]
fn revoked_client_is_rejected_and_cannot_resume() {
    let directory = tempfile::tempdir().unwrap();
    let ca = TestCa::new(directory.path(), "authority");
    ca.write("ca", &ca.pem);
    ca.sign("server", 1);
    ca.sign("client", 0x80);
    ca.sign("other", 3);
    ca.revoke(9);
    let server = open(directory.path(), "server", &["client-crl-file"]);
    let [client, other] = ["client", "other"].map(|name| open(directory.path(), name, &[]));
    assert_eq!(
        [connect(&client, &server), connect(&client, &server)],
        [Ok(false), Ok(true)]
    );
    ca.revoke(0x80);
    for _ in 0..2 {
        let refused = connect(&client, &server).unwrap_err();
        assert_eq!(refused, rustls::CertificateError::Revoked.into());
    }
    assert_eq!(connect(&other, &server), Ok(false));
}

#[test]
fn concatenated_revocation_lists_all_apply_or_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let ca = TestCa::new(directory.path(), "authority");
    let [one, two] = [1, 2].map(|serial| ca.revocation_list(serial));
    let [pem_one, pem_two] = [&one, &two].map(|list| list.pem().unwrap());
    let load = |parts: [&[u8]; 2]| {
        let path = directory.path().join("crl");
        fs::write(&path, parts.concat()).unwrap();
        let mut file =
            crate::files::LoadedTlsFile::new(&ringd_config::security::FilePathWithFlag { flag: "crl", path });
        file.refresh().unwrap();
        let loaded = crate::material::revocations(&[file]);
        loaded.map(|revoked| revoked.serials.len()).ok()
    };
    assert_eq!(load([one.der(), two.der()]), Some(2));
    assert_eq!(load([&one.der()[..], b"\r\n"]), Some(1));
    assert_eq!(load([&one.der()[..], &two.der()[..50]]), None);
    assert_eq!(load([&one.der()[..], pem_two.as_bytes()]), None);
    assert_eq!(load([pem_one.as_bytes(), two.der()]), None);
    assert_eq!(load([pem_one.trim_end().as_bytes(), two.der()]), None);
}

/// The server's side of this case is tested in `tests/blackbox/member/tls_handshakes.rs`.
#[test]
fn client_does_not_resume_after_the_servers_certificate_has_expired() {
    const SECOND: Duration = Duration::from_secs(1);
    let directory = tempfile::tempdir().unwrap();
    let ca = TestCa::new(directory.path(), "authority");
    ca.write("ca", &ca.pem);
    ca.sign("client", 1);
    // The setup must end before the certificate's last second, so a busy machine gets a longer lifetime.
    let set_up = |lifetime_s: u32| {
        let expiry = SystemTime::now() + SECOND * lifetime_s;
        ca.sign_until("server", 2, expiry);
        let [client, server] = ["client", "server"].map(|name| open(directory.path(), name, &[]));
        let resumed = [connect(&client, &server), connect(&client, &server)];
        (SystemTime::now() + SECOND < expiry).then_some((client, server, resumed, expiry))
    };
    let (client, server, resumed, expiry) = [3, 10, 30].into_iter().find_map(set_up).unwrap();
    assert_eq!(resumed, [Ok(false), Ok(true)]);
    while SystemTime::now() < expiry + SECOND {
        std::thread::sleep(SECOND / 10);
    }
    let refused = handshake_error(&connect(&client, &server).unwrap_err());
    assert!(refused.to_string().contains("has expired at"), "{refused}");
}
