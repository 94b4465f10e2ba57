//! A connected socket on a serve core, with TLS on it or without: one task reads, one writes.

use super::race::first_ok;
use super::session::Session;
use super::sockets::{peek_from, receive_from, send_to};
use super::timeout;
use super::waits::ready;
use crate::config::values::NetAddress;
use crate::limits::{self, tls::RECORD_BYTES_MAX};
use crate::reactor::lookup;
use crate::reactor::socket::{stagger, start_connect};
use bytes::{Bytes, BytesMut};
use rustls::pki_types::CertificateDer;
use socket2::{SockAddr, SockRef};
use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;

thread_local! {
    /// What the core's sockets receive into: received bytes are split off, so that a connection that is silent holds no
    /// buffer. All of its length is initialised.
    static RECEIVE: RefCell<BytesMut> = RefCell::new(BytesMut::new());
}

/// A connected stream socket (TCP or Unix). Clones are the same socket; it is closed when the last one is dropped.
#[derive(Clone)]
pub struct Stream {
    socket: Rc<OwnedFd>,
    session: Option<Rc<RefCell<Session>>>,
}

impl Stream {
    /// Takes over a connected socket. TCP_NODELAY is set if it is a TCP socket.
    pub fn from_socket(socket: OwnedFd) -> Stream {
        // Fails on a Unix socket, which has no delay to turn off.
        let _ = SockRef::from(&socket).set_tcp_nodelay(true);
        Stream {
            socket: Rc::new(socket),
            session: None,
        }
    }

    /// The same connection after a handshake.
    pub(super) fn secured(self, session: Session) -> Stream {
        Stream {
            session: Some(Rc::new(RefCell::new(session))),
            ..self
        }
    }

    /// The certificates that the other side has shown, its own first.
    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        let session = self
            .session
            .as_ref()
            .map(|session| session.borrow().certificates().to_vec());
        session.unwrap_or_default()
    }

    /// Connects to the first address of `place` that accepts, waiting at most `bound` once the addresses are known. An
    /// address that stays silent does not hold up the next one.
    pub async fn connect(place: &NetAddress, bound: Duration) -> io::Result<Stream> {
        let addresses = timeout(limits::client::LOOKUP_TIMEOUT, lookup::socket_addresses(place)).await;
        let addresses = addresses.ok_or_else(lookup::timed_out)??;
        let attempts = addresses.iter().map(Stream::connect_to);
        let connected = first_ok(attempts, stagger(bound, addresses.len()), addresses.len());
        let connected = timeout(bound, connected).await.ok_or(io::ErrorKind::TimedOut)?;
        connected.map_err(|errors| errors.into_iter().next().unwrap_or(io::ErrorKind::NotFound.into()))
    }

    async fn connect_to(address: &SockAddr) -> io::Result<Stream> {
        let stream = Stream::from_socket(start_connect(address)?.into());
        ready(&stream.socket, libc::POLLOUT).await?;
        match SockRef::from(&*stream.socket).take_error()? {
            Some(error) => Err(error),
            None => Ok(stream),
        }
    }

    /// The peer's address; `None` for a Unix socket or a connection that is gone.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        SockRef::from(&*self.socket).peer_addr().ok()?.as_socket()
    }

    /// Where the peer reached this process; `None` as for `peer_address`.
    pub fn local_address(&self) -> Option<SocketAddr> {
        SockRef::from(&*self.socket).local_addr().ok()?.as_socket()
    }

    /// Waits for bytes and returns what is there, at most `limits::RECEIVE_BYTES`; empty when the peer has ended its
    /// side.
    pub async fn receive(&self) -> io::Result<Bytes> {
        loop {
            let has_early = self
                .session
                .as_ref()
                .is_some_and(|session| session.borrow().has_early());
            if !has_early {
                ready(&self.socket, libc::POLLIN).await?;
            }
            match RECEIVE.with_borrow_mut(|buffer| self.take_received(buffer)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                other => return other,
            }
        }
    }

    /// Waits for the next byte on the socket and leaves it there; `None` when the peer has ended its side.
    pub async fn peek(&self) -> io::Result<Option<u8>> {
        loop {
            ready(&self.socket, libc::POLLIN).await?;
            match peek_from(&self.socket) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                other => return other,
            }
        }
    }

    fn take_received(&self, buffer: &mut BytesMut) -> io::Result<Bytes> {
        let beyond = self.session.as_ref().map_or(0, |_| RECORD_BYTES_MAX);
        if buffer.len() < limits::RECEIVE_BYTES_MIN + beyond {
            buffer.clear();
            buffer.reserve(limits::RECEIVE_BYTES);
            buffer.resize(limits::RECEIVE_BYTES, 0);
        }
        let length = match &self.session {
            None => receive_from(&self.socket, buffer)?,
            Some(session) => session.borrow_mut().read(&self.socket, buffer)?,
        };
        Ok(buffer.split_to(length).freeze())
    }

    /// Sends as much of `bytes` as the socket takes at once. `WouldBlock` when it takes nothing. What it did not take
    /// is to be sent next.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.session {
            None => send_to(&self.socket, &[IoSlice::new(bytes)]),
            Some(session) => session.borrow_mut().write(&self.socket, bytes),
        }
    }

    /// Waits until the socket takes some of `bytes` and says how many.
    pub async fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            match self.try_write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready(&self.socket, libc::POLLOUT).await?,
                other => return other,
            }
        }
    }

    /// Sends all of `bytes`.
    pub async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = self.write(bytes).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            bytes = &bytes[written..];
        }
        Ok(())
    }

    /// Whether both are the same socket.
    pub fn is_same(&self, other: &Stream) -> bool {
        Rc::ptr_eq(&self.socket, &other.socket)
    }

    /// Ends one side or both: pending reads see the end of the stream.
    pub fn shutdown(&self, side: Shutdown) {
        if let Some(session) = self.session.as_ref().filter(|_| side != Shutdown::Read) {
            session.borrow_mut().close(&self.socket);
        }
        let how = match side {
            Shutdown::Read => libc::SHUT_RD,
            Shutdown::Write => libc::SHUT_WR,
            Shutdown::Both => libc::SHUT_RDWR,
        };
        // SAFETY: no pointers are involved. A socket that is not connected any more needs no shutdown.
        let _ = unsafe { libc::shutdown(self.socket.as_raw_fd(), how) };
    }
}
