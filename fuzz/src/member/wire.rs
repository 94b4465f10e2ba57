//! A client's end of a connection, with or without TLS. The member may close it at any time, so nothing here fails.

use super::cost;
use super::server::{Port, Server};
use bytes::{Buf, BytesMut};
use rcgen::{CertifiedKey, KeyPair};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustls::{ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion};
use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// A wait this long is a hang, even on a busy machine.
const HANG: Duration = Duration::from_secs(120);
/// The client leaves after this much, since a short request can ask for the whole store many times.
const RECEIVED_BYTES_MAX: usize = 16 << 20;

pub static IDENTITY: LazyLock<CertifiedKey<KeyPair>> =
    LazyLock::new(|| rcgen::generate_simple_self_signed(["localhost".to_string()]).expect("a certificate"));

pub fn wait_for<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(began.elapsed() < HANG, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(1) + began.elapsed() / 8);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    /// The member owes a response, so silence is a hang.
    ForResponse,
    /// The member may have nothing to say.
    UntilIdle,
}

pub struct Wire {
    /// `None` once the connection is closed.
    socket: Option<UnixStream>,
    pub tls: Option<ClientConnection>,
    /// The bytes that the socket has yet to take, after encryption.
    pub outgoing: BytesMut,
    /// The bytes that have arrived, after decryption.
    pub incoming: Vec<u8>,
    received: usize,
    has_sent_close_notify: bool,
}

impl Wire {
    pub fn open(server: &Server, port: Port) -> Wire {
        let socket = UnixStream::connect(server.socket(port)).ok();
        Wire {
            socket: socket.inspect(|socket| socket.set_nonblocking(true).expect("a socket")),
            tls: None,
            outgoing: BytesMut::new(),
            incoming: Vec::new(),
            received: 0,
            has_sent_close_notify: false,
        }
    }

    /// Queues the ClientHello.
    pub fn start_tls(&mut self, version: &'static SupportedProtocolVersion, protocols: &[&str]) {
        let mut roots = RootCertStore::empty();
        roots.add(IDENTITY.cert.der().clone()).expect("a certificate");
        let mut config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_protocol_versions(&[version])
            .expect("a version")
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let name = "localhost".try_into().expect("a name");
        self.tls = Some(ClientConnection::new(Arc::new(config), name).expect("a session"));
        self.with_tls(|tls| tls.set_buffer_limit(None));
    }

    /// Acts on the TLS session, if there is one, and queues the records that result.
    pub fn with_tls(&mut self, action: impl FnOnce(&mut ClientConnection)) {
        let Some(tls) = &mut self.tls else { return };
        action(tls);
        let mut records = Vec::new();
        while tls.write_tls(&mut records).is_ok_and(|written| written > 0) {}
        self.outgoing.extend_from_slice(&records);
    }

    pub fn close_notify(&mut self) {
        self.has_sent_close_notify = true;
        self.with_tls(|tls| tls.send_close_notify());
    }

    pub fn queue(&mut self, plaintext: &[u8]) {
        match self.tls {
            Some(_) => self.with_tls(|tls| drop(tls.writer().write_all(plaintext))),
            None => self.outgoing.extend_from_slice(plaintext),
        }
    }

    /// Sends what the socket takes at once. Returns whether it took anything.
    pub fn send(&mut self) -> bool {
        let socket = self.socket.as_mut().filter(|_| !self.outgoing.is_empty());
        let sent = socket.map_or(0, |socket| socket.write(&self.outgoing).unwrap_or(0));
        self.outgoing.advance(sent);
        cost::count_traffic(sent);
        sent > 0
    }

    pub fn shut_down(&mut self, direction: Shutdown) {
        self.send();
        let _ = self.socket.as_ref().map(|socket| socket.shutdown(direction));
    }

    /// Sends and receives. Returns `false` if no byte has moved, and none will.
    pub fn advance(&mut self, wait: Wait) -> bool {
        let began = Instant::now();
        let mut was_idle = false;
        loop {
            if self.send() | self.receive() {
                return true;
            }
            let Some(socket) = self.socket.as_ref().filter(|_| !was_idle) else {
                return false;
            };
            let mut events = PollFlags::IN;
            events.set(PollFlags::OUT, !self.outgoing.is_empty());
            let mut polled = [PollFd::new(socket, events)];
            let timeout = Timespec::try_from(Duration::from_millis(1) + began.elapsed() / 2).expect("a short time");
            let ready = poll(&mut polled, Some(&timeout));
            // A socket that is shut down for writing is always writable.
            was_idle = wait == Wait::UntilIdle
                && (ready == Ok(0) || polled[0].revents() == PollFlags::OUT)
                && cost::is_member_idle();
            cost::check();
            assert!(began.elapsed() < HANG, "the member does not respond");
        }
    }

    pub fn settle(&mut self) {
        while self.advance(Wait::UntilIdle) {}
    }

    fn receive(&mut self) -> bool {
        let mut buffer = [0; 32 << 10];
        let bytes = match self.socket.as_mut().map(|socket| socket.read(&mut buffer)) {
            Some(Ok(length @ 1..)) if self.received < RECEIVED_BYTES_MAX => &buffer[..length],
            Some(Err(error)) if error.kind() == ErrorKind::WouldBlock => return false,
            _ => {
                self.socket = None;
                return false;
            }
        };
        self.received += bytes.len();
        cost::count_traffic(bytes.len());
        match self.tls {
            Some(_) => self.decrypt(bytes),
            None => self.incoming.extend_from_slice(bytes),
        }
        true
    }

    /// Passes records to the TLS session, and queues its replies.
    pub fn decrypt(&mut self, mut bytes: &[u8]) {
        // rustls asserts that it sends no alert after close_notify, and a bad record would ask for one.
        let Some(tls) = self.tls.as_mut().filter(|_| !self.has_sent_close_notify) else {
            return;
        };
        while !bytes.is_empty() && matches!(tls.read_tls(&mut bytes), Ok(1..)) && tls.process_new_packets().is_ok() {
            let _ = tls.reader().read_to_end(&mut self.incoming);
        }
        self.with_tls(|_| {});
    }
}
