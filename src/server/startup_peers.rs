//! Peers that come before this member serves.
//!
//! Members of a new cluster ask each other, before they found it, whether it exists. None of them could answer before
//! all have given up waiting. So a member without data closes such connections at once: it knows of nothing.

use crate::limits::{ACCEPT_BACKLOG, STARTUP_PEERS_POLL_INTERVAL};
use crate::reactor::ListenSocket;
use crate::reactor::accept::Placement;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::{io, thread};

type Listeners = Vec<(ListenSocket, Placement)>;

/// Closes what comes to the peers' listeners.
pub struct EarlyPeers {
    end: mpsc::Sender<()>,
    thread: thread::JoinHandle<Listeners>,
}

impl EarlyPeers {
    /// Begins with that, if `is_new`: one that has data will have answers, which are worth the wait.
    pub fn refuse_if(is_new: bool, listeners: Listeners) -> io::Result<EarlyPeers> {
        let (end, ended) = mpsc::channel();
        let refuse = move || {
            while is_new && ended.recv_timeout(STARTUP_PEERS_POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                for (listener, _) in listeners.iter().filter(|(_, goes)| *goes == Placement::FirstCore) {
                    (0..ACCEPT_BACKLOG)
                        .take_while(|_| listener.accept().is_ok())
                        .for_each(drop);
                }
            }
            listeners
        };
        let thread = thread::Builder::new().name("early-peers".to_string()).spawn(refuse)?;
        Ok(EarlyPeers { end, thread })
    }

    /// Ends it; the listeners are somebody else's to accept from.
    pub fn end(self) -> Listeners {
        drop(self.end);
        self.thread.join().expect("refusing does not panic")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reactor::socket::{ListenAddress, ListenOptions};
    use std::io::Read;
    use std::net::{SocketAddr, TcpStream};
    use std::time::Duration;

    fn listener() -> (ListenSocket, SocketAddr) {
        let any = ListenAddress::from_host("127.0.0.1", 0).unwrap();
        let socket = ListenSocket::bind(&any, ListenOptions::default()).unwrap();
        let ListenAddress::Tcp(address) = socket.local_address() else {
            unreachable!("it was bound so")
        };
        (socket, address)
    }

    /// What a connection to `address` comes to: the time-out if nobody looks at it.
    fn read(address: SocketAddr) -> std::io::ErrorKind {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
        let read = stream.read_exact(&mut [0]);
        read.expect_err("nobody writes").kind()
    }

    #[test]
    fn peers_of_a_member_without_data_do_not_wait() {
        let ((clients, client_address), (peers, peer_address)) = (listener(), listener());
        let listeners = vec![(clients, Placement::LeastLoaded), (peers, Placement::FirstCore)];
        let early = EarlyPeers::refuse_if(true, listeners).unwrap();
        assert_ne!(read(peer_address), std::io::ErrorKind::WouldBlock);
        assert_eq!(
            read(client_address),
            std::io::ErrorKind::WouldBlock,
            "clients are served later"
        );
        let listeners = early.end();
        assert_eq!(
            read(peer_address),
            std::io::ErrorKind::WouldBlock,
            "so are peers from now on"
        );
        let early = EarlyPeers::refuse_if(false, listeners).unwrap();
        assert_eq!(
            read(peer_address),
            std::io::ErrorKind::WouldBlock,
            "who has data answers"
        );
        drop(early);
    }
}
