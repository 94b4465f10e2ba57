//! Handles connections that arrive before this member serves.
//!
//! Before they bootstrap, the members of a new cluster query each other to see whether the cluster exists. None of them
//! can respond yet, so all would wait for the timeout. A member without data has nothing to report, and therefore
//! closes such connections immediately.

use crate::limits::STARTUP_PEERS_POLL_INTERVAL;
use ringd_runtime::limits::ACCEPT_BACKLOG;
use ringd_runtime::reactor::ListenSocket;
use ringd_runtime::reactor::accept::ConnectionPlacement;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{io, thread};

pub type Listeners = Vec<(ListenSocket, ConnectionPlacement)>;

/// A thread that accepts connections while the member has no cores.
pub struct EarlyConnections {
    stop: mpsc::Sender<()>,
    thread: thread::JoinHandle<Listeners>,
}

impl EarlyConnections {
    /// Starts closing incoming peer connections if `is_new`. A member with data leaves them queued, since it will have
    /// a useful response.
    pub fn refuse_if(is_new: bool, listeners: Listeners) -> io::Result<EarlyConnections> {
        let is_peer = move |placement: &ConnectionPlacement| is_new && *placement == ConnectionPlacement::FirstCore;
        EarlyConnections::start(listeners, STARTUP_PEERS_POLL_INTERVAL, is_peer, |_, socket| {
            drop(socket)
        })
    }

    /// Starts passing the connections of the `selected` listeners to `serve`, each with its listener's index.
    pub fn start(
        listeners: Listeners,
        interval: Duration,
        selected: impl Fn(&ConnectionPlacement) -> bool,
        serve: impl Fn(usize, OwnedFd) + Send + 'static,
    ) -> io::Result<EarlyConnections> {
        let (stop, stopped) = mpsc::channel();
        let polled = Vec::from_iter((0..listeners.len()).filter(|index| selected(&listeners[*index].1)));
        let poll = move || {
            while !polled.is_empty() && stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                for index in &polled {
                    let accepted = (0..ACCEPT_BACKLOG).map_while(|_| listeners[*index].0.accept().ok());
                    accepted.for_each(|socket| serve(*index, socket));
                }
            }
            listeners
        };
        let thread = thread::Builder::new().name("early-peers".to_string()).spawn(poll)?;
        Ok(EarlyConnections { stop, thread })
    }

    /// Stops accepting connections and returns the listeners.
    pub fn stop(self) -> Listeners {
        drop(self.stop);
        self.thread.join().expect("the thread does not panic")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_runtime::reactor::socket::{ListenAddress, ListenOptions};
    use std::io::Read;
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
        let ((clients, client_address), (peers, peer_address)) = (listener(), listener());
        let listeners = vec![
            (clients, ConnectionPlacement::AnyCore),
            (peers, ConnectionPlacement::FirstCore),
        ];
        let early = EarlyConnections::refuse_if(true, listeners).unwrap();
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
        let early = EarlyConnections::refuse_if(false, listeners).unwrap();
        assert_eq!(
            read(peer_address, short),
            std::io::ErrorKind::WouldBlock,
            "a member with data does not refuse peers"
        );
        drop(early);
    }
}
