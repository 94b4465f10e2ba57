//! Connections for what a start asks others before anything runs: blocking, and over in time.

use crate::config::values::NetAddress;
use crate::reactor::lookup;
use crate::reactor::socket::connect_any;
use crate::tls::Security;
use rustls::{ClientConnection, StreamOwned};
use socket2::{SockAddr, Socket};
use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

/// A connection, with TLS on it or without. What is read and written on it fails once its time is over.
pub enum Connection {
    /// Everybody between can read it.
    Plain(Channel),
    /// Only the other side can.
    Secured(Box<StreamOwned<ClientConnection, Channel>>),
}

/// A socket with a time.
pub struct Channel {
    socket: Socket,
    until: Instant,
}

impl Connection {
    /// Connects to the first of a place's addresses that takes it, waiting at most `patience` for that. Its time is
    /// over at `until`, also that for finding the addresses. With `security` TLS is spoken, and one of `protocols` on
    /// it.
    pub fn dial(
        place: &NetAddress,
        (security, protocols): (Option<&Security>, &[&str]),
        patience: Duration,
        until: Instant,
    ) -> io::Result<Connection> {
        let addresses = lookup::wait(lookup::socket_addresses(place), until)?;
        let channel = Channel::to(&addresses, patience, until)?;
        let Some(security) = security else {
            return Ok(Connection::Plain(channel));
        };
        let session = security.connect(place.host(), protocols).map_err(io::Error::other)?;
        Ok(Connection::Secured(Box::new(StreamOwned::new(session, channel))))
    }

    /// Gives it another time.
    pub fn set_end(&mut self, until: Instant) {
        match self {
            Connection::Plain(channel) => channel.until = until,
            Connection::Secured(secured) => secured.sock.until = until,
        }
    }
}

impl Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Connection::Plain(channel) => channel.read(buffer),
            Connection::Secured(secured) => secured.read(buffer),
        }
    }
}

impl Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Connection::Plain(channel) => channel.write(bytes),
            Connection::Secured(secured) => secured.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Connection::Plain(channel) => channel.flush(),
            Connection::Secured(secured) => secured.flush(),
        }
    }
}

impl Channel {
    /// To the first of these addresses that takes it.
    pub fn to(addresses: &[SockAddr], patience: Duration, until: Instant) -> io::Result<Channel> {
        let socket = connect_any(addresses, Instant::now() + patience.min(left(until)?))?;
        Ok(Channel { socket, until })
    }
}

fn left(until: Instant) -> io::Result<Duration> {
    let left = until.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(too_late()) } else { Ok(left) }
}

fn too_late() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "no answer in time")
}

/// The system says "try again" when a socket's own time-out is over.
fn in_time<T>(result: io::Result<T>) -> io::Result<T> {
    result.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => too_late(),
        _ => error,
    })
}

impl Read for Channel {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.set_read_timeout(Some(left(self.until)?))?;
        in_time(self.socket.read(buffer))
    }
}

impl Write for Channel {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.set_write_timeout(Some(left(self.until)?))?;
        in_time(self.socket.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    /// The addresses of a name are tried one after the other.
    #[test]
    fn the_address_that_answers_is_taken() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let dead = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let addresses = [dead.into(), listener.local_addr().unwrap().into()];
        let (patience, until) = (Duration::from_secs(60), Instant::now() + Duration::from_secs(60));
        let mut connection = Channel::to(&addresses, patience, until).unwrap();
        connection.write_all(b"asked").unwrap();
        let mut asked = [0; 5];
        listener.accept().unwrap().0.read_exact(&mut asked).unwrap();
        assert_eq!(&asked, b"asked");
        assert!(Channel::to(&addresses[..1], patience, until).is_err());
        let port = listener.local_addr().unwrap().port();
        let host = "localhost".to_string();
        Connection::dial(&NetAddress::Tcp { host, port }, (None, &[]), patience, until).unwrap();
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
        let channel = Channel::to(&addresses, long, Instant::now() + long).unwrap();
        assert_eq!(channel.socket.peer_addr().unwrap(), addresses[1]);
    }

    #[test]
    fn nothing_takes_longer_than_it_may() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = [listener.local_addr().unwrap().into()];
        let long = Duration::from_secs(60);
        let mut connection = Channel::to(&address, long, Instant::now() + long).unwrap();
        let soon = || Instant::now() + Duration::from_millis(50);
        connection.until = soon();
        let silent = connection.read(&mut [0]).unwrap_err();
        assert_eq!(silent.kind(), io::ErrorKind::TimedOut, "{silent}");
        connection.until = soon();
        let full = connection.write_all(&vec![0; 64 << 20]).unwrap_err();
        assert_eq!(full.kind(), io::ErrorKind::TimedOut, "{full}");
        let over = Channel::to(&address, long, Instant::now());
        assert_eq!(over.err().map(|error| error.kind()), Some(io::ErrorKind::TimedOut));
    }
}
