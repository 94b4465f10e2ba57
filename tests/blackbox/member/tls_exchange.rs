//! Certificates, authorities and revocations exchanged under load, as Kubernetes exchanges a mounted secret: whose
//! certificate counts notices nothing, and who was revoked is out, also with a session that could be resumed.
//!
//! `RINGD_EXCHANGES` says how often; few times by default.

use std::{
    cell::Cell, fs, io, net::TcpStream, os::unix::fs::symlink, path::PathBuf, rc::Rc, sync::Arc, time::Duration,
};

use ringd::proto::etcdserverpb as pb;
use rustls::{ClientConfig, ClientConnection, HandshakeKind, pki_types::ServerName};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    task::{JoinHandle, LocalSet},
    time::{Instant, sleep, timeout},
};

use crate::support::{
    block_on,
    certificates::{Authority, Identity},
    etcd::{PUT, RANGE, WATCH, create_watch, get, put},
    grpc::{Channel, Status, Stream},
    http::status_with_tls,
    number_from_environment,
    server::{Program, Server, ports::Port},
};

/// How long the server may take to act on what has changed: it looks every other second.
const SOON: Duration = Duration::from_secs(20);
/// How long it may bear with who says nothing; etcd's ten seconds, and some for a loaded machine.
const SILENCE: Duration = Duration::from_secs(20);

/// A mounted secret: its files are links into a directory that is exchanged as a whole.
struct Secret {
    directory: TempDir,
    version: u32,
}

impl Secret {
    /// Mounts these files.
    fn mount(files: &[(&str, Vec<u8>)]) -> Self {
        let mut secret = Self {
            directory: tempfile::tempdir().expect("a temporary directory"),
            version: 0,
        };
        secret.exchange(files);
        for (name, _) in files {
            symlink(format!("..data/{name}"), secret.path(name)).expect("a link");
        }
        secret
    }

    /// Puts others in their place.
    fn exchange(&mut self, files: &[(&str, Vec<u8>)]) {
        let before = format!("..{}", self.version);
        self.version += 1;
        let next = format!("..{}", self.version);
        fs::create_dir(self.path(&next)).expect("a directory");
        for (name, content) in files {
            fs::write(self.path(&next).join(name), content).expect("a file is written");
        }
        symlink(&next, self.path("..data_tmp")).expect("a link");
        fs::rename(self.path("..data_tmp"), self.path("..data")).expect("the link is exchanged");
        // There is none before the first.
        let _ = fs::remove_dir_all(self.path(&before));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn flag(&self, flag: &str, name: &str) -> String {
        format!("--{flag}={}", self.path(name).display())
    }
}

/// Whom a server's files are of.
struct Parties {
    authority: Authority,
    /// Another authority, which is trusted at times.
    guests: Authority,
    revoked: Vec<Identity>,
}

impl Parties {
    /// The files of a server that shows `own`.
    fn files(&self, own: &Identity, trusts_guests: bool) -> Vec<(&'static str, Vec<u8>)> {
        let guests = if trusts_guests {
            self.guests.pem()
        } else {
            String::new()
        };
        vec![
            ("tls.crt", own.certificate.pem().into()),
            ("tls.key", own.key.serialize_pem().into()),
            ("ca.crt", (self.authority.pem() + &guests).into()),
            ("revoked.crl", self.authority.revoke(&self.revoked).der().to_vec()),
        ]
    }

    /// Somebody whom an authority has certified, and who trusts the server.
    fn client(&self, by: &Authority) -> (Identity, Arc<ClientConfig>) {
        let identity = by.certify("client");
        let client = self.authority.client(Some(&identity));
        (identity, client)
    }
}

fn start(secret: &Secret, more: &[String]) -> Server {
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

/// One write on a connection of its own.
async fn is_served(address: &str, client: &Arc<ClientConfig>) -> bool {
    match Channel::connect_with_tls(address, client).await {
        Ok(channel) => write(&channel, "visitor", 0).await.is_ok(),
        Err(_) => false,
    }
}

/// Shakes hands: what the server shows, and whether an earlier session goes on.
fn shake_hands(address: &str, client: &Arc<ClientConfig>) -> io::Result<(Vec<u8>, bool)> {
    let mut socket = TcpStream::connect(address)?;
    let host = ServerName::from(socket.peer_addr()?.ip());
    let mut connection = ClientConnection::new(client.clone(), host).map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket)?;
    }
    let certificates = connection.peer_certificates().unwrap_or_default();
    let shown = certificates.first().map(|first| first.to_vec()).unwrap_or_default();
    Ok((shown, connection.handshake_kind() == Some(HandshakeKind::Resumed)))
}

/// Waits until something holds that the server is to see to.
async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + SOON;
    while !holds().await {
        assert!(Instant::now() < deadline, "{what}: not within {SOON:?}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Clients whose certificates count all along, until `is_over`: one that stays, and one that always comes anew.
struct Load {
    is_over: Rc<Cell<bool>>,
    tasks: Vec<JoinHandle<u64>>,
}

impl Load {
    fn begin(address: &str, parties: &Parties) -> Self {
        let is_over = Rc::new(Cell::new(false));
        let (_, client) = parties.client(&parties.authority);
        let staying = tokio::task::spawn_local(stay(address.to_string(), client.clone(), is_over.clone()));
        let coming = tokio::task::spawn_local(come(address.to_string(), client, is_over.clone()));
        Self {
            is_over,
            tasks: vec![staying, coming],
        }
    }

    /// Ends them. Each has had answers, and no failure.
    async fn end(self) {
        self.is_over.set(true);
        for task in self.tasks {
            let served = task.await.expect("a client whose certificate counts is served");
            assert!(served > 0);
        }
    }
}

/// Puts, gets and watches on one connection.
async fn stay(address: String, client: Arc<ClientConfig>, is_over: Rc<Cell<bool>>) -> u64 {
    let channel = Channel::connect_with_tls(&address, &client)
        .await
        .expect("a connection");
    let mut watch = channel.stream(WATCH, &[]).await.expect("a stream");
    let request = pb::WatchCreateRequest {
        key: "staying".into(),
        ..Default::default()
    };
    watch.send(&create_watch(request)).expect("a watch");
    next(&mut watch).await;
    let mut number = 0;
    while !is_over.get() {
        number += 1;
        write(&channel, "staying", number).await.expect("a write");
        let seen = next(&mut watch).await;
        assert_eq!(seen.events.len(), 1, "{seen:?}");
        let found: pb::RangeResponse = channel.call(RANGE, &get("staying")).await.expect("a read");
        assert_eq!(found.kvs[0].version, number as i64);
        sleep(Duration::from_millis(2)).await;
    }
    number
}

async fn next(watch: &mut Stream) -> pb::WatchResponse {
    watch.next().await.expect("a watch that goes on").expect("an answer")
}

/// Connects, writes and goes, over and over; most of these sessions are resumed.
async fn come(address: String, client: Arc<ClientConfig>, is_over: Rc<Cell<bool>>) -> u64 {
    let mut number = 0;
    while !is_over.get() {
        number += 1;
        let channel = Channel::connect_with_tls(&address, &client)
            .await
            .expect("a connection");
        write(&channel, "coming", number).await.expect("a write");
        sleep(Duration::from_millis(5)).await;
    }
    number
}

/// Once more everything is exchanged: a new certificate is shown, guests come or go, and one more client is revoked.
async fn exchange(secret: &mut Secret, parties: &mut Parties, server: &Server, round: u64) {
    let address = server.address();
    let (identity, revoked) = parties.client(&parties.authority);
    let connection = Channel::connect_with_tls(&address, &revoked)
        .await
        .expect("a connection");
    write(&connection, "revoked", round).await.expect("a write before");
    let (_, goes_on) = shake_hands(&address, &revoked).expect("a handshake before");
    assert!(goes_on, "no session is resumed: nothing is shown of those that are");

    let (own, trusts_guests) = (parties.authority.certify("server"), round % 2 == 1);
    parties.revoked.push(identity);
    secret.exchange(&parties.files(&own, trusts_guests));

    // What is exchanged counts from the next connection on, sessions that could be resumed included.
    for _ in 0..3 {
        assert!(!is_served(&address, &revoked).await, "a revoked client is served");
    }
    let (_, guest) = parties.client(&parties.guests);
    assert_eq!(is_served(&address, &guest).await, trusts_guests);
    let (_, friend) = parties.client(&parties.authority);
    let (shown, _) = shake_hands(&address, &friend).expect("a handshake");
    assert_eq!(shown, own.certificate.der().to_vec());
    until("a revoked client's connection ends", async || {
        write(&connection, "revoked", round).await.is_err()
    })
    .await;
}

#[test]
fn exchanges_are_noticed_by_whom_they_concern_alone() {
    let mut parties = Parties {
        authority: Authority::new("authority"),
        guests: Authority::new("guests"),
        revoked: Vec::new(),
    };
    let mut secret = Secret::mount(&parties.files(&parties.authority.certify("server"), false));
    let server = start(&secret, &[]);
    block_on(LocalSet::new().run_until(async {
        let load = Load::begin(&server.address(), &parties);
        for round in 1..=number_from_environment("RINGD_EXCHANGES", 4) {
            exchange(&mut secret, &mut parties, &server, round).await;
        }
        load.end().await;
    }));
}

/// GHSA-3wh4-j44w-pg92: revocations did not count where gRPC has a port of its own.
#[test]
fn the_revoked_are_out_at_every_port() {
    let mut parties = Parties {
        authority: Authority::new("authority"),
        guests: Authority::new("guests"),
        revoked: Vec::new(),
    };
    let (identity, revoked) = parties.client(&parties.authority);
    let (_, friend) = parties.client(&parties.authority);
    parties.revoked.push(identity);
    let secret = Secret::mount(&parties.files(&parties.authority.certify("server"), false));
    let port = Port::reserve();
    let http = format!("127.0.0.1:{}", port.number());
    let server = start(&secret, &[format!("--listen-client-http-urls=https://{http}")]);
    block_on(async {
        assert!(is_served(&server.address(), &friend).await);
        assert!(!is_served(&server.address(), &revoked).await);
    });
    assert!(status_with_tls(&http, &friend, "/version").is_ok_and(|status| status.contains("200")));
    assert!(status_with_tls(&http, &revoked, "/version").is_err());
}

/// Connects, says this and then nothing, until the server ends it (GHSA-6vch-q96h-7gc3).
async fn say_nothing_more(address: String, said: &'static [u8]) {
    let mut socket = tokio::net::TcpStream::connect(address).await.expect("a connection");
    socket.write_all(said).await.expect("it is sent");
    let ended = timeout(SILENCE, socket.read(&mut [0])).await;
    assert!(ended.is_ok(), "{said:?} and silence are borne for {SILENCE:?}");
}

#[test]
fn what_cannot_be_used_leaves_what_was_there() {
    let parties = Parties {
        authority: Authority::new("authority"),
        guests: Authority::new("guests"),
        revoked: Vec::new(),
    };
    let (first, second) = (parties.authority.certify("server"), parties.authority.certify("server"));
    let good = parties.files(&first, false);
    let mut secret = Secret::mount(&good);
    let server = start(&secret, &[]);
    let (_, client) = parties.client(&parties.authority);
    let is_shown = |identity: &Identity| {
        let (shown, _) = shake_hands(&server.address(), &client).expect("a handshake");
        shown == identity.certificate.der().to_vec()
    };
    block_on(LocalSet::new().run_until(async {
        // A hello is announced by its kind, a version and a length.
        let silent = [&b""[..], b"\x16\x03\x01\x02\x00"];
        let ports = [server.address(), server.peer_address()];
        let silent = ports.iter().flat_map(|port| silent.map(|said| (port.clone(), said)));
        let silent = silent.map(|(port, said)| tokio::task::spawn_local(say_nothing_more(port, said)));
        let silent: Vec<_> = silent.collect();
        let load = Load::begin(&server.address(), &parties);

        let replaced = |name: &str, content: Vec<u8>| {
            let mut files = good.clone();
            files.iter_mut().find(|file| file.0 == name).expect("a file").1 = content;
            files
        };
        secret.exchange(&replaced("ca.crt", b"garbage".to_vec()));
        assert!(
            is_served(&server.address(), &client).await,
            "the authorities before are gone"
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

        // A certificate comes before its key.
        secret.exchange(&replaced("tls.crt", second.certificate.pem().into()));
        assert!(is_shown(&first));
        secret.exchange(&parties.files(&second, false));
        assert!(is_shown(&second));

        for silent in silent {
            silent.await.expect("a connection that says nothing ends");
        }
        load.end().await;
    }));
}
