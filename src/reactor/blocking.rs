//! Blocking connections with a deadline, for threads without a reactor: those of startup and the gateway. A serve core
//! or the log core must not use them.

use crate::lookup;
use crate::socket::connect_any;
use ringd_config::values::NetAddress;
use ringd_tls::TlsContext;
use rustls::{ClientConnection, StreamOwned};
use socket2::{SockAddr, Socket};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// A plaintext or TLS connection. Reads and writes fail after its deadline.
pub enum Connection {
    /// A plaintext connection.
    Plain(DeadlineSocket),
    /// A TLS connection.
    Tls(Box<StreamOwned<ClientConnection, DeadlineSocket>>),
}

/// A socket with a deadline.
pub struct DeadlineSocket {
    socket: Socket,
    deadline: Instant,
}

impl Connection {
    /// Connects to the first reachable address of `address`, waiting at most `dial_timeout`. `deadline` applies to the
    /// name lookup and to all later I/O. With `security` the connection uses TLS.
    pub fn dial(
        address: &NetAddress,
        security: Option<&TlsContext>,
        dial_timeout: Duration,
        deadline: Instant,
    ) -> io::Result<Connection> {
        let addresses = lookup::wait(lookup::socket_addresses(address), deadline)?;
        let stream = DeadlineSocket::connect(&addresses, dial_timeout, deadline)?;
        let Some(security) = security else {
            return Ok(Connection::Plain(stream));
        };
        let session = security.connect(address.host(), &[]).map_err(io::Error::other)?;
        Ok(Connection::Tls(Box::new(StreamOwned::new(session, stream))))
    }
}

impl Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Connection::Plain(stream) => stream.read(buffer),
            Connection::Tls(tls) => tls.read(buffer),
        }
    }
}

impl Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Connection::Plain(stream) => stream.write(bytes),
            Connection::Tls(tls) => tls.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Connection::Plain(stream) => stream.flush(),
            Connection::Tls(tls) => tls.flush(),
        }
    }
}

impl DeadlineSocket {
    pub fn accepted(socket: OwnedFd, deadline: Instant) -> DeadlineSocket {
        let socket = Socket::from(socket);
        DeadlineSocket { socket, deadline }
    }

    /// Connects to the first reachable address.
    fn connect(addresses: &[SockAddr], dial_timeout: Duration, deadline: Instant) -> io::Result<DeadlineSocket> {
        let socket = connect_any(addresses, Instant::now() + dial_timeout.min(remaining(deadline)?))?;
        // A request must not wait for the ACK of a small frame before it. This fails on a Unix socket, harmlessly.
        let _ = socket.set_tcp_nodelay(true);
        Ok(DeadlineSocket { socket, deadline })
    }
}

fn remaining(deadline: Instant) -> io::Result<Duration> {
    let remaining = deadline.saturating_duration_since(Instant::now());
    if remaining.is_zero() {
        Err(timeout_error())
    } else {
        Ok(remaining)
    }
}

fn timeout_error() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "i/o timeout")
}

/// Maps `EAGAIN`, which the kernel returns when a socket timeout expires, to a timeout error.
fn map_timeout<T>(result: io::Result<T>) -> io::Result<T> {
    result.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => timeout_error(),
        _ => error,
    })
}

impl Read for DeadlineSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.set_read_timeout(Some(remaining(self.deadline)?))?;
        map_timeout(self.socket.read(buffer))
    }
}

impl Write for DeadlineSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.set_write_timeout(Some(remaining(self.deadline)?))?;
        map_timeout(self.socket.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    /// The addresses of a host are dialed in order until one accepts.
    #[test]
    fn dial_falls_back_to_a_reachable_address() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        // The local port of a connection refuses other connections, and no other process can take it.
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        let held = std::net::TcpStream::connect(other.local_addr().unwrap()).unwrap();
        let dead = held.local_addr().unwrap();
        let addresses = [dead.into(), listener.local_addr().unwrap().into()];
        let dial_timeout = Duration::from_secs(60);
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut connection = DeadlineSocket::connect(&addresses, dial_timeout, deadline).unwrap();
        connection.write_all(b"hello").unwrap();
        let mut hello = [0; 5];
        listener.accept().unwrap().0.read_exact(&mut hello).unwrap();
        assert_eq!(&hello, b"hello");
        assert!(DeadlineSocket::connect(&addresses[..1], dial_timeout, deadline).is_err());
        let port = listener.local_addr().unwrap().port();
        let host = "localhost".to_string();
        Connection::dial(&NetAddress::Tcp { host, port }, None, dial_timeout, deadline).unwrap();
    }

    #[test]
    fn silent_address_does_not_hold_up_the_next() {
        // The kernel drops SYNs for a listener whose queue is full.
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        socket2::SockRef::from(&silent).listen(0).unwrap();
        let _queued = std::net::TcpStream::connect(silent.local_addr().unwrap()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addresses = [&silent, &listener].map(|listener| listener.local_addr().unwrap().into());
        let long = Duration::from_secs(60);
        let stream = DeadlineSocket::connect(&addresses, long, Instant::now() + long).unwrap();
        assert_eq!(stream.socket.peer_addr().unwrap(), addresses[1]);
    }

    #[test]
    fn dial_read_and_write_fail_after_the_deadline() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = [listener.local_addr().unwrap().into()];
        let long = Duration::from_secs(60);
        let mut connection = DeadlineSocket::connect(&address, long, Instant::now() + long).unwrap();
        let soon = || Instant::now() + Duration::from_millis(50);
        connection.deadline = soon();
        let silent = connection.read(&mut [0]).unwrap_err();
        assert_eq!(silent.kind(), io::ErrorKind::TimedOut, "{silent}");
        connection.deadline = soon();
        let full = connection.write_all(&vec![0; 64 << 20]).unwrap_err();
        assert_eq!(full.kind(), io::ErrorKind::TimedOut, "{full}");
        let over = DeadlineSocket::connect(&address, long, Instant::now());
        assert_eq!(over.err().map(|error| error.kind()), Some(io::ErrorKind::TimedOut));
    }
}
