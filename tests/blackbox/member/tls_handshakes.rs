//! TLS handshakes at a member: session resumption, common names, ports that serve plaintext too, and the log of
//! rejected connections.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, IsCa, Issuer, KeyPair};
use ringd_proto::etcdserverpb as pb;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, RootCertStore, StreamOwned, SupportedProtocolVersion};

use support::{
    block_on,
    certificates::{CertificateAuthority, TlsFiles, as_args},
    etcd,
    grpc::Channel,
    http,
    server::{Program, Server},
    users, wait,
};

const OK: &str = "HTTP/1.1 200 OK";
const HOUR: Duration = Duration::from_secs(3600);

/// A root, an intermediate CA and a client's certificate.
struct CertificateChain {
    certificates: Vec<rcgen::Certificate>,
    key: KeyPair,
}

impl CertificateChain {
    fn new(common_name: DnValue, not_after: [SystemTime; 3]) -> CertificateChain {
        let names = ["root CA".into(), "intermediate CA".into(), common_name];
        let (mut certificates, mut issuer) = (Vec::new(), None);
        let keys = [(); 3].map(|()| KeyPair::generate().expect("a key"));
        for ((name, not_after), key) in names.into_iter().zip(not_after).zip(&keys) {
            let mut params = CertificateParams::default();
            params.distinguished_name = DistinguishedName::new();
            params.distinguished_name.push(DnType::CommonName, name);
            params.not_after = not_after.into();
            if certificates.len() < 2 {
                params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            }
            let certificate = match &issuer {
                None => params.self_signed(key),
                Some(issuer) => params.signed_by(key, issuer),
            };
            certificates.push(certificate.expect("a certificate"));
            issuer = Some(Issuer::new(params, key));
        }
        let [_, _, key] = keys;
        CertificateChain { certificates, key }
    }

    /// A client that presents the chain, and has a session cache of its own.
    fn client(&self, servers: &CertificateAuthority, version: &'static SupportedProtocolVersion) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        let root = pem::parse(servers.pem()).expect("PEM").into_contents();
        roots.add(root.into()).expect("a CA");
        let chain = self.certificates[1..].iter().rev().map(|link| link.der().clone());
        let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_protocol_versions(&[version])
            .expect("a version")
            .with_root_certificates(roots)
            .with_client_auth_cert(
                chain.collect(),
                PrivatePkcs8KeyDer::from(self.key.serialize_der()).into(),
            );
        Arc::new(config.expect("a certificate and its key"))
    }
}

/// A connection on which the client has not sent anything yet.
struct HandshakeAttempt(StreamOwned<ClientConnection, TcpStream>);

impl HandshakeAttempt {
    fn new(address: &str, client: &Arc<ClientConfig>) -> HandshakeAttempt {
        let socket = TcpStream::connect(address).expect("a connection");
        socket
            .set_read_timeout(Some(Duration::from_secs(60)))
            .expect("an option");
        let connection = ClientConnection::new(client.clone(), ServerName::try_from("localhost").expect("a name"));
        HandshakeAttempt(StreamOwned::new(connection.expect("a TLS client"), socket))
    }

    /// Sends the first half of the ClientHello as a record of its own, and returns the second as another.
    fn begin_hello(&mut self) -> Vec<u8> {
        let mut hello = Vec::new();
        self.0.conn.write_tls(&mut hello).expect("a ClientHello");
        let record = |part: &[u8]| [&hello[..3], &(part.len() as u16).to_be_bytes(), part].concat();
        let (first, second) = hello[5..].split_at(20);
        self.0.sock.write_all(&record(first)).expect("the record is sent");
        record(second)
    }

    /// Finishes the handshake, and returns its kind (full or resumed) if a request is then served.
    fn finish(mut self, rest_of_hello: &[u8]) -> io::Result<HandshakeKind> {
        self.0.sock.write_all(rest_of_hello)?;
        self.0.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
        let mut line = String::new();
        BufReader::new(&mut self.0).read_line(&mut line)?;
        let kind = self.0.conn.handshake_kind().filter(|_| line.starts_with(OK));
        kind.ok_or_else(|| io::Error::other(line))
    }
}

fn served(address: &str, client: &Arc<ClientConfig>) -> io::Result<HandshakeKind> {
    HandshakeAttempt::new(address, client).finish(&[])
}

#[test]
fn session_is_not_resumed_after_any_certificate_of_its_chain_has_expired() {
    let authority = CertificateAuthority::new("servers");
    let members = [0, 1, 2].map(|position| {
        let files = TlsFiles::of(&authority, &authority.certify("member"));
        let server = Server::start(
            Program::Ringd,
            &as_args(&[files.for_clients(), files.for_peers()].concat()),
        );
        (position, files, server)
    });
    let expiry = SystemTime::now() + Duration::from_secs(4);
    let mut sessions = Vec::new();
    for (position, files, server) in &members {
        let mut not_after = [expiry + HOUR; 3];
        not_after[*position] = expiry;
        let chain = CertificateChain::new("client".into(), not_after);
        files.write("ca.crt", chain.certificates[0].pem());
        for address in [server.address(), server.peer_address()] {
            for version in [&TLS12, &TLS13] {
                let client = chain.client(&authority, version);
                let kinds = [(); 2].map(|()| served(&address, &client).ok());
                // On a loaded machine the certificate may have expired already.
                let is_late = SystemTime::now() + Duration::from_secs(1) >= expiry;
                assert!(is_late || kinds[1] == Some(HandshakeKind::Resumed), "{kinds:?}");
                let mut delayed = HandshakeAttempt::new(&address, &client);
                let rest = delayed.begin_hello();
                let case = format!("certificate {position}, {address}, {version:?}");
                sessions.push((case, address.clone(), client, delayed, rest));
            }
        }
    }
    sleep(
        (expiry + Duration::from_secs(1))
            .duration_since(SystemTime::now())
            .unwrap_or_default(),
    );
    for (case, address, client, delayed, rest) in sessions {
        assert_eq!(served(&address, &client).ok(), None, "{case}");
        assert_eq!(delayed.finish(&rest).ok(), None, "{case}, begun before the expiry");
    }
}

#[test]
fn certificate_that_is_revoked_during_its_handshake_is_rejected() {
    let authority = CertificateAuthority::new("authority");
    let (files, revoked) = (
        TlsFiles::of(&authority, &authority.certify("member")),
        authority.certify("client"),
    );
    files.write("crl", authority.revoke([]).der());
    let mut flags = [files.for_clients(), files.for_peers()].concat();
    flags.extend(["client", "peer"].map(|side| format!("--{side}-crl-file={}", files.path("crl").display())));
    let server = Server::start(Program::Ringd, &as_args(&flags));
    let attempts = [server.address(), server.peer_address()].map(|address| {
        let client = authority.client(Some(&revoked));
        let mut attempt = HandshakeAttempt::new(&address, &client);
        let rest = attempt.begin_hello();
        served(&address, &client).expect("it is not revoked yet");
        (attempt, rest)
    });
    files.write("crl", authority.revoke([&revoked]).der());
    // The handshakes must outlast the server's check of its open connections against the new CRL.
    sleep(Duration::from_secs(2));
    for address in [server.address(), server.peer_address()] {
        wait::until("the CRL is reloaded", || {
            served(&address, &authority.client(Some(&revoked))).is_err()
        });
    }
    for (attempt, rest) in attempts {
        assert_eq!(attempt.finish(&rest).ok(), None);
    }
}

#[test]
fn common_name_in_any_string_type_is_a_user() {
    let authority = CertificateAuthority::new("servers");
    let chains = [
        DnValue::Utf8String("root".into()),
        DnValue::PrintableString("root".try_into().expect("a string")),
        DnValue::Ia5String("root".try_into().expect("a string")),
        DnValue::TeletexString("root".try_into().expect("a string")),
        DnValue::BmpString("root".try_into().expect("a string")),
        DnValue::BmpString("root\0".try_into().expect("a string")),
    ];
    let chains = chains.map(|name| (CertificateChain::new(name.clone(), [SystemTime::now() + HOUR; 3]), name));
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    files.write(
        "ca.crt",
        chains.each_ref().map(|(chain, _)| chain.certificates[0].pem()).concat(),
    );
    let server = Server::subject(&[&as_args(&files.for_clients())[..], &["--bcrypt-cost=4"]].concat());
    block_on(async {
        for (number, (chain, name)) in chains.iter().enumerate() {
            let client = chain.client(&authority, &TLS13);
            let channel = Channel::connect_with_tls(&server.address(), &client)
                .await
                .expect("a connection");
            if number == 0 {
                users::enable(&channel).await;
            }
            let put = channel.call::<pb::PutResponse>(etcd::PUT, &etcd::put("a", "1")).await;
            assert!(put.is_ok(), "{name:?}: {put:?}");
        }
    });
}

#[test]
fn one_port_serves_http_and_https() {
    let authority = CertificateAuthority::new("authority");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    let mut server = Server::prepare(Program::subject(), &[]);
    let address = server.address();
    let urls = format!("--listen-client-urls=http://{address},https://{address}");
    server.set_arguments(
        &[
            &as_args(&files.for_clients())[..],
            &[&urls, "--host-whitelist=localhost"],
        ]
        .concat(),
    );
    server.restart();
    let client = authority.client(Some(&authority.certify("client")));
    block_on(async {
        for channel in [
            Channel::connect(&address).await,
            Channel::connect_with_tls(&address, &client).await,
        ] {
            let put = channel
                .expect("a connection")
                .call::<pb::PutResponse>(etcd::PUT, &etcd::put("a", "1"))
                .await;
            put.expect("a put");
        }
    });
    let request = b"GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    assert_eq!(http::send_raw(&address, "GET", request).status, 200);
    // On one port, plaintext connections are subject to the host whitelist, and TLS ones need a client certificate.
    assert_eq!(http::request(&address, "GET", "/version").status, 421);
    assert_eq!(
        http::status_with_tls(&address, &client, "/version").expect("a response"),
        OK
    );
    assert!(served(&address, &authority.client(None)).is_err());
}

#[test]
fn rejections_are_logged_once_with_their_reason_and_closed_connections_not_at_all() {
    let authority = CertificateAuthority::new("authority");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    let flags = [
        files.for_clients(),
        files.for_peers(),
        vec!["--peer-cert-allowed-cn=member".into()],
    ]
    .concat();
    let server = Server::start(Program::Ringd, &as_args(&flags));
    let (clients, peers) = (server.address(), server.peer_address());
    let intruder = authority.client(Some(&authority.certify("intruder")));
    let untrusted = authority.client(Some(&CertificateAuthority::new("untrusted").certify("member")));
    let began = Instant::now();
    for _ in 0..10 {
        drop(TcpStream::connect(&clients).expect("a connection"));
        HandshakeAttempt::new(&clients, &intruder).begin_hello();
        assert!(served(&peers, &intruder).is_err() && served(&clients, &untrusted).is_err());
    }
    let reasons = [
        "is not among the allowed ones",
        "certificate signed by unknown authority",
    ];
    wait::until("both reasons are logged", || {
        reasons.iter().all(|reason| server.log().contains(reason))
    });
    let log = server.log();
    let lines: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("rejected connection"))
        .collect();
    let windows = 1 + began.elapsed().as_secs() as usize / 10;
    assert!(
        lines.len() <= reasons.len() * windows && log.contains("intruder"),
        "{lines:#?}"
    );
}

#[test]
fn client_that_offers_only_p521_is_served() {
    let authority = CertificateAuthority::new("clients");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    let server = Server::start(Program::Ringd, &as_args(&files.for_clients()));
    let mut openssl = std::process::Command::new("openssl");
    openssl.args(["s_client", "-groups", "P-521", "-connect", &server.address()]);
    let output = String::from_utf8_lossy(&openssl.output().expect("openssl runs").stdout).into_owned();
    // The certificate is encrypted with the exchanged key.
    assert!(
        output.contains("TLSv1.3") && output.contains("BEGIN CERTIFICATE"),
        "{output}"
    );
}
