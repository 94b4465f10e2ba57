//! Certificates, CAs and CRLs are rotated under load, the way Kubernetes updates a mounted secret. Clients with valid
//! certificates are unaffected, and revoked clients are rejected, even with a resumable session.
//!
//! `RINGD_EXCHANGES` sets the number of rotations, which is small by default.

use std::{
    cell::Cell, fs, io, net::TcpStream, os::unix::fs::symlink, path::PathBuf, rc::Rc, sync::Arc, time::Duration,
};

use ringd_proto::etcdserverpb as pb;
use rustls::{ClientConfig, ClientConnection, HandshakeKind, pki_types::ServerName};
use support::TestDirectory;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    task::{JoinHandle, LocalSet},
    time::{sleep, timeout},
};

use support::{
    block_on,
    certificates::{CertificateAndKey, CertificateAuthority},
    etcd::{self, PUT, get, put},
    grpc::{Channel, Status},
    http::status_with_tls,
    number_from_environment,
    ports::ReservedPort,
    server::{Program, Server},
    wait,
};

/// A mounted Kubernetes secret: its files are symlinks into a directory that is replaced atomically.
struct MountedSecret {
    directory: TestDirectory,
    version: u32,
}

impl MountedSecret {
    /// Creates a mounted secret with these files.
    fn mount(files: &[(&str, Vec<u8>)]) -> Self {
        let mut secret = Self {
            directory: TestDirectory::create().expect("a temporary directory"),
            version: 0,
        };
        secret.rotate(files);
        for (name, _) in files {
            symlink(format!("..data/{name}"), secret.path(name)).expect("a link");
        }
        secret
    }

    /// Replaces the secret's files atomically.
    fn rotate(&mut self, files: &[(&str, Vec<u8>)]) {
        let before = format!("..{}", self.version);
        self.version += 1;
        let next = format!("..{}", self.version);
        fs::create_dir(self.path(&next)).expect("a directory");
        for (name, content) in files {
            fs::write(self.path(&next).join(name), content).expect("a file is written");
        }
        symlink(&next, self.path("..data_tmp")).expect("a link");
        fs::rename(self.path("..data_tmp"), self.path("..data")).expect("the link is exchanged");
        // Ignore errors: on the first rotation there is no old directory to remove.
        let _ = fs::remove_dir_all(self.path(&before));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn flag(&self, flag: &str, name: &str) -> String {
        format!("--{flag}={}", self.path(name).display())
    }
}

/// The CAs and revoked certificates from which a server's files are made.
struct Pki {
    authority: CertificateAuthority,
    /// A second CA, which is trusted only in some rounds.
    second_ca: CertificateAuthority,
    revoked: Vec<CertificateAndKey>,
}

impl Pki {
    /// The files of a server that presents `own`.
    fn files(&self, own: &CertificateAndKey, trusts_second_ca: bool) -> Vec<(&'static str, Vec<u8>)> {
        let second_ca = if trusts_second_ca {
            self.second_ca.pem()
        } else {
            String::new()
        };
        vec![
            ("tls.crt", own.certificate.pem().into()),
            ("tls.key", own.key.serialize_pem().into()),
            ("ca.crt", (self.authority.pem() + &second_ca).into()),
            ("revoked.crl", self.authority.revoke(&self.revoked).der().to_vec()),
        ]
    }

    /// A client that has a certificate issued by `by`, and trusts the server.
    fn client(&self, by: &CertificateAuthority) -> (CertificateAndKey, Arc<ClientConfig>) {
        let identity = by.certify("client");
        let client = self.authority.client(Some(&identity));
        (identity, client)
    }
}

fn start(secret: &MountedSecret, more: &[String]) -> Server {
    let mut flags = vec![
        secret.flag("cert-file", "tls.crt"),
        secret.flag("key-file", "tls.key"),
        secret.flag("trusted-ca-file", "ca.crt"),
        secret.flag("client-crl-file", "revoked.crl"),
        "--client-cert-auth".to_string(),
        secret.flag("peer-cert-file", "tls.crt"),
        secret.flag("peer-key-file", "tls.key"),
    ];
    flags.extend_from_slice(more);
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    Server::start(Program::Ringd, &flags)
}

async fn write(channel: &Channel, key: &str, value: u64) -> Result<pb::PutResponse, Status> {
    channel.call(PUT, &put(key, value.to_string())).await
}

/// Whether a write on a new connection succeeds.
async fn is_served(address: &str, client: &Arc<ClientConfig>) -> bool {
    match Channel::connect_with_tls(address, client).await {
        Ok(channel) => write(&channel, "visitor", 0).await.is_ok(),
        Err(_) => false,
    }
}

/// Performs a handshake. Returns the server's certificate, and whether the session was resumed.
fn handshake(address: &str, client: &Arc<ClientConfig>) -> io::Result<(Vec<u8>, bool)> {
    let mut socket = TcpStream::connect(address)?;
    let host = ServerName::from(socket.peer_addr()?.ip());
    let mut connection = ClientConnection::new(client.clone(), host).map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket)?;
    }
    let certificates = connection.peer_certificates().unwrap_or_default();
    let presented = certificates.first().map(|first| first.to_vec()).unwrap_or_default();
    Ok((presented, connection.handshake_kind() == Some(HandshakeKind::Resumed)))
}

/// Clients with valid certificates that run until `is_over`: one keeps its connection, and one keeps reconnecting.
struct BackgroundClients {
    is_over: Rc<Cell<bool>>,
    tasks: Vec<JoinHandle<u64>>,
}

impl BackgroundClients {
    fn begin(address: &str, pki: &Pki) -> Self {
        let is_over = Rc::new(Cell::new(false));
        let (_, client) = pki.client(&pki.authority);
        let persistent =
            tokio::task::spawn_local(use_one_connection(address.to_string(), client.clone(), is_over.clone()));
        let reconnecting = tokio::task::spawn_local(reconnect_repeatedly(address.to_string(), client, is_over.clone()));
        Self {
            is_over,
            tasks: vec![persistent, reconnecting],
        }
    }

    /// Stops the clients, and asserts that each was served without errors.
    async fn end(self) {
        self.is_over.set(true);
        for task in self.tasks {
            let served = task.await.expect("a client with a valid certificate is served");
            assert!(served > 0);
        }
    }
}

/// Puts, gets and watches on one connection.
async fn use_one_connection(address: String, client: Arc<ClientConfig>, is_over: Rc<Cell<bool>>) -> u64 {
    let channel = Channel::connect_with_tls(&address, &client)
        .await
        .expect("a connection");
    let mut watch = channel.watch(etcd::watch("persistent")).await;
    watch.watch_response().await;
    let mut number = 0;
    while !is_over.get() {
        number += 1;
        write(&channel, "persistent", number).await.expect("a write");
        let seen = watch.watch_response().await;
        assert_eq!(seen.events.len(), 1, "{seen:?}");
        let found = channel.range(&get("persistent")).await;
        assert_eq!(found.kvs[0].version, number as i64);
        sleep(Duration::from_millis(2)).await;
    }
    number
}

/// Connects, writes and disconnects in a loop. Most of these sessions are resumed.
async fn reconnect_repeatedly(address: String, client: Arc<ClientConfig>, is_over: Rc<Cell<bool>>) -> u64 {
    let mut number = 0;
    while !is_over.get() {
        number += 1;
        let channel = Channel::connect_with_tls(&address, &client)
            .await
            .expect("a connection");
        write(&channel, "reconnecting", number).await.expect("a write");
        sleep(Duration::from_millis(5)).await;
    }
    number
}

/// One rotation: a new server certificate, the second CA added or removed, and one more client revoked.
async fn rotate(secret: &mut MountedSecret, pki: &mut Pki, server: &Server, round: u64) {
    let address = server.address();
    let (identity, revoked) = pki.client(&pki.authority);
    let connection = Channel::connect_with_tls(&address, &revoked)
        .await
        .expect("a connection");
    write(&connection, "revoked", round).await.expect("a write before");
    let (_, is_resumed) = handshake(&address, &revoked).expect("a handshake before");
    assert!(is_resumed, "the session was not resumed, so resumption is not tested");

    let (own, trusts_second_ca) = (pki.authority.certify("server"), round % 2 == 1);
    pki.revoked.push(identity);
    secret.rotate(&pki.files(&own, trusts_second_ca));

    // The new CRL applies from the next connection on, even to resumable TLS sessions.
    for _ in 0..3 {
        assert!(!is_served(&address, &revoked).await, "a revoked client is served");
    }
    let (_, second_client) = pki.client(&pki.second_ca);
    assert_eq!(is_served(&address, &second_client).await, trusts_second_ca);
    let (_, valid) = pki.client(&pki.authority);
    let (presented, _) = handshake(&address, &valid).expect("a handshake");
    assert_eq!(presented, own.certificate.der().to_vec());
    wait::until_async("a revoked client's connection is closed", async || {
        write(&connection, "revoked", round).await.is_err()
    })
    .await;
}

#[test]
fn rotation_affects_only_revoked_and_untrusted_clients() {
    let mut pki = Pki {
        authority: CertificateAuthority::new("authority"),
        second_ca: CertificateAuthority::new("second_ca"),
        revoked: Vec::new(),
    };
    let mut secret = MountedSecret::mount(&pki.files(&pki.authority.certify("server"), false));
    let server = start(&secret, &[]);
    block_on(LocalSet::new().run_until(async {
        let load = BackgroundClients::begin(&server.address(), &pki);
        for round in 1..=number_from_environment("RINGD_EXCHANGES", 4) {
            rotate(&mut secret, &mut pki, &server, round).await;
        }
        load.end().await;
    }));
}

/// GHSA-3wh4-j44w-pg92: etcd ignored the CRL when gRPC had its own port.
#[test]
fn revoked_clients_are_rejected_on_every_port() {
    let mut pki = Pki {
        authority: CertificateAuthority::new("authority"),
        second_ca: CertificateAuthority::new("second_ca"),
        revoked: Vec::new(),
    };
    let (identity, revoked) = pki.client(&pki.authority);
    let (_, valid) = pki.client(&pki.authority);
    pki.revoked.push(identity);
    let secret = MountedSecret::mount(&pki.files(&pki.authority.certify("server"), false));
    let port = ReservedPort::reserve();
    let http = format!("127.0.0.1:{}", port.number());
    let server = start(&secret, &[format!("--listen-client-http-urls=https://{http}")]);
    block_on(async {
        assert!(is_served(&server.address(), &valid).await);
        assert!(!is_served(&server.address(), &revoked).await);
    });
    assert!(status_with_tls(&http, &valid, "/version").is_ok_and(|status| status.contains("200")));
    assert!(status_with_tls(&http, &revoked, "/version").is_err());
}

/// Connects, sends these bytes and then nothing, and expects the server to close the connection (GHSA-6vch-q96h-7gc3).
async fn expect_idle_close(address: String, sent: &'static [u8]) {
    let mut socket = tokio::net::TcpStream::connect(address).await.expect("a connection");
    socket.write_all(sent).await.expect("it is sent");
    let ended = timeout(wait::LIMIT, socket.read(&mut [0])).await;
    assert!(ended.is_ok(), "the connection is still open after {sent:?}");
}

#[test]
fn failed_reload_keeps_the_previous_files() {
    let pki = Pki {
        authority: CertificateAuthority::new("authority"),
        second_ca: CertificateAuthority::new("second_ca"),
        revoked: Vec::new(),
    };
    let (first, second) = (pki.authority.certify("server"), pki.authority.certify("server"));
    let good = pki.files(&first, false);
    let mut secret = MountedSecret::mount(&good);
    let server = start(&secret, &[]);
    let (_, client) = pki.client(&pki.authority);
    let is_presented = |identity: &CertificateAndKey| {
        let (presented, _) = handshake(&server.address(), &client).expect("a handshake");
        presented == identity.certificate.der().to_vec()
    };
    block_on(LocalSet::new().run_until(async {
        // One client sends nothing, the other only the record header of a ClientHello: type, version and length.
        let silent = [&b""[..], b"\x16\x03\x01\x02\x00"];
        let ports = [server.address(), server.peer_address()];
        let silent = ports.iter().flat_map(|port| silent.map(|sent| (port.clone(), sent)));
        let silent = silent.map(|(port, sent)| tokio::task::spawn_local(expect_idle_close(port, sent)));
        let silent: Vec<_> = silent.collect();
        let load = BackgroundClients::begin(&server.address(), &pki);

        let replaced = |name: &str, content: Vec<u8>| {
            let mut files = good.clone();
            files.iter_mut().find(|file| file.0 == name).expect("a file").1 = content;
            files
        };
        secret.rotate(&replaced("ca.crt", b"garbage".to_vec()));
        assert!(
            is_served(&server.address(), &client).await,
            "the previous CAs were dropped"
        );
        let path = secret.path("ca.crt").display().to_string();
        let log = server.log();
        let line = log
            .lines()
            .find(|line| line.contains(&path))
            .expect("a line about the file");
        assert!(
            line.contains("\"error\"") && line.contains("failed to reload"),
            "{line}"
        );

        // A new certificate appears before its key.
        secret.rotate(&replaced("tls.crt", second.certificate.pem().into()));
        assert!(is_presented(&first));
        secret.rotate(&pki.files(&second, false));
        assert!(is_presented(&second));

        for silent in silent {
            silent.await.expect("a silent connection is closed");
        }
        load.end().await;
    }));
}
