//! The startup listener: a thread that owns the listening sockets while the member has no cores.

use crate::limits::STARTUP_CONNECTIONS_MAX;
use ringd_reactor::ListenSocket;
use ringd_reactor::accept::ConnectionPlacement;
use ringd_reactor::blocking::DeadlineSocket;
use ringd_reactor::limits::ACCEPT_BACKLOG;
use ringd_rpc::http::http1::{Connection, Event, Request};
use ringd_tls::{Acceptor, HANDSHAKE_RECORD};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// The time that the startup listener gives one connection for its handshake, its request and its response.
const STARTUP_CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the startup listener polls for new connections while it responds to them, which may last indefinitely.
const STARTUP_RESPONSE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often a member without data polls for peer connections that arrive before it serves.
const STARTUP_PEERS_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The bound sockets. Those for peers have the placement `FirstCore`.
pub type Listeners = Vec<(ListenSocket, ConnectionPlacement)>;

/// What happens to a connection that arrives before the cores run.
pub enum StartupPolicy {
    /// Every connection stays in the listen queue. This suits a member with data, which will have a useful response.
    Hold,
    /// Connections of peers go to the responder that has the index of their socket, and those of clients stay in the
    /// queue. This suits a member that has never run. It learns whether a cluster calls it, and its fellow founders,
    /// which ask whether the cluster exists, need not wait for a timeout.
    HearPeers(Vec<Arc<Responder>>),
    /// Each connection gets at most one HTTP/1 response, from the responder that has the index of its socket. This
    /// suits a member that may wait indefinitely, and must tell its peers and its supervisor why.
    Respond(Vec<Arc<Responder>>),
}

impl StartupPolicy {
    fn accepts(&self, placement: &ConnectionPlacement) -> bool {
        match self {
            StartupPolicy::Hold => false,
            StartupPolicy::HearPeers(_) => *placement == ConnectionPlacement::FirstCore,
            StartupPolicy::Respond(_) => true,
        }
    }

    fn poll_interval(&self) -> Duration {
        match self {
            StartupPolicy::Hold | StartupPolicy::HearPeers(_) => STARTUP_PEERS_POLL_INTERVAL,
            StartupPolicy::Respond(_) => STARTUP_RESPONSE_POLL_INTERVAL,
        }
    }

    /// Responds to an accepted connection on a new thread, or closes it.
    fn handle(&self, listener: usize, socket: OwnedFd) {
        // The policy holds one reference to a responder, and each open connection holds another.
        if let StartupPolicy::Respond(responders) | StartupPolicy::HearPeers(responders) = self
            && Arc::strong_count(&responders[listener]) <= STARTUP_CONNECTIONS_MAX
        {
            let responder = responders[listener].clone();
            // Any failure closes the connection, and its client retries.
            let _ = thread::Builder::new().spawn(move || responder.serve(socket));
        }
    }
}

/// The thread that applies a [`StartupPolicy`].
pub struct StartupListener {
    stop: mpsc::Sender<()>,
    thread: thread::JoinHandle<Listeners>,
}

impl StartupListener {
    pub fn start(listeners: Listeners, policy: StartupPolicy) -> io::Result<StartupListener> {
        let (stop, stopped) = mpsc::channel();
        let polled = Vec::from_iter((0..listeners.len()).filter(|index| policy.accepts(&listeners[*index].1)));
        let poll = move || {
            while !polled.is_empty() && stopped.recv_timeout(policy.poll_interval()) == Err(RecvTimeoutError::Timeout) {
                for index in &polled {
                    let accepted = (0..ACCEPT_BACKLOG).map_while(|_| listeners[*index].0.accept().ok());
                    accepted.for_each(|socket| policy.handle(*index, socket));
                }
            }
            listeners
        };
        let thread = thread::Builder::new().name("early-peers".to_string()).spawn(poll)?;
        Ok(StartupListener { stop, thread })
    }

    /// Stops accepting connections and returns the listeners.
    pub fn stop(self) -> Listeners {
        drop(self.stop);
        self.thread.join().expect("the thread does not panic")
    }
}

/// Returns the status and the plain text for a request, or `None` to close the connection without a response.
pub(crate) type Respond = Box<dyn Fn(&Request) -> Option<(u16, String)> + Send + Sync>;

/// Serves the connections of one socket.
pub struct Responder {
    /// `None` if the socket does not use TLS.
    pub tls: Option<Acceptor>,
    /// Whether a socket with TLS also serves connections that begin without a handshake.
    pub allows_plaintext: bool,
    pub respond: Respond,
}

impl Responder {
    fn serve(&self, socket: OwnedFd) -> io::Result<()> {
        let mut socket = DeadlineSocket::accepted(socket, Instant::now() + STARTUP_CONNECTION_TIMEOUT);
        let mut first = [0];
        socket.read_exact(&mut first)?;
        let is_plaintext = self.allows_plaintext && first != [HANDSHAKE_RECORD];
        let Some(acceptor) = self.tls.as_ref().filter(|_| !is_plaintext) else {
            return self.exchange(&mut socket, &first);
        };
        let acceptor = Acceptor {
            protocols: &["http/1.1"],
            ..acceptor.clone()
        };
        let mut session = acceptor.accept(false).map_err(io::Error::other)?;
        session.read_tls(&mut &first[..])?;
        let mut stream = rustls::StreamOwned::new(session, socket);
        self.exchange(&mut stream, &[])?;
        stream.conn.send_close_notify();
        stream.flush()
    }

    /// Reads one request, of which `received` has been read already, and writes the response.
    fn exchange(&self, stream: &mut (impl Read + Write), received: &[u8]) -> io::Result<()> {
        let mut connection = Connection::new(0, Duration::ZERO);
        if !received.is_empty() {
            connection.receive(received, Duration::ZERO);
        }
        let request = loop {
            let mut buffer = [0; 4096];
            let length = stream.read(&mut buffer)?;
            connection.receive(&buffer[..length], Duration::ZERO);
            match connection.next_event() {
                Some(Event::Request(request)) => break request,
                _ if length == 0 || connection.is_closed() => return Ok(()),
                _ => {}
            }
        };
        let Some((status, body)) = (self.respond)(&request) else {
            return Ok(());
        };
        connection.shutdown();
        let fields = [("Content-Type", "text/plain; charset=utf-8")];
        (connection.respond(status, &fields, body.as_bytes())).map_err(io::Error::other)?;
        stream.write_all(&connection.take_output(Vec::new(), Duration::ZERO))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_reactor::socket::{ListenAddress, ListenOptions};
    use std::net::{SocketAddr, TcpStream};

    fn listener() -> (ListenSocket, SocketAddr) {
        let any = ListenAddress::from_host("127.0.0.1", 0).unwrap();
        let socket = ListenSocket::bind(&any, ListenOptions::default()).unwrap();
        let ListenAddress::Tcp(address) = socket.local_address() else {
            unreachable!("bound to a TCP address")
        };
        (socket, address)
    }

    /// How a read from `address` fails: with a timeout if the connection is never accepted.
    fn read(address: SocketAddr, timeout: Duration) -> std::io::ErrorKind {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(timeout)).unwrap();
        let read = stream.read_exact(&mut [0]);
        read.expect_err("nothing is written").kind()
    }

    #[test]
    fn member_without_data_closes_peer_connections_at_startup() {
        let (clients, client_address) = listener();
        let (peers, peer_address) = listener();
        let listeners = vec![
            (clients, ConnectionPlacement::AnyCore),
            (peers, ConnectionPlacement::FirstCore),
        ];
        let silent = Arc::new(Responder {
            tls: None,
            allows_plaintext: false,
            respond: Box::new(|_| None),
        });
        let early = StartupListener::start(listeners, StartupPolicy::HearPeers(vec![silent; 2])).unwrap();
        assert_ne!(
            read(peer_address, Duration::from_secs(60)),
            std::io::ErrorKind::WouldBlock
        );
        let short = Duration::from_millis(500);
        assert_eq!(
            read(client_address, short),
            std::io::ErrorKind::WouldBlock,
            "clients are served later"
        );
        let listeners = early.stop();
        assert_eq!(
            read(peer_address, short),
            std::io::ErrorKind::WouldBlock,
            "peers are no longer refused"
        );
        let early = StartupListener::start(listeners, StartupPolicy::Hold).unwrap();
        assert_eq!(
            read(peer_address, short),
            std::io::ErrorKind::WouldBlock,
            "a member with data does not refuse peers"
        );
        drop(early);
    }
}
