//! An async connected socket, with or without TLS. One task may read while another writes.

use super::polled::PolledSocket;
use super::race::first_ok;
use super::session::TlsSession;
use super::sockets::{peek_from, receive_into_capacity, send_to, time_since_input};
use super::waits::ready;
use super::{next_iteration, timeout, yield_now};
use crate::limits::RECORD_BYTES_MAX;
use crate::limits::client::LOOKUP_TIMEOUT;
use crate::limits::{RECEIVE_BYTES, RECEIVE_BYTES_MIN};
use crate::lookup;
use crate::socket::{stagger, start_connect};
use bytes::{Bytes, BytesMut};
use ringd_config::values::NetAddress;
use ringd_tls::{ConnectedClientGuard, RevokedSerialNumbers};
use rustix::event::PollFlags;
use rustls::pki_types::CertificateDer;
use socket2::{SockAddr, SockRef};
use std::cell::{Cell, RefCell};
use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;

thread_local! {
    /// The receive buffer that this thread's connections share. Received bytes are split off, so an idle connection
    /// holds no buffer. For TLS its length is initialized in advance; a plaintext read uses its spare capacity.
    static RECEIVE: RefCell<BytesMut> = RefCell::new(BytesMut::new());
}

/// A connected stream socket (TCP or Unix). Clones are the same socket; it is closed when the last one is dropped.
#[derive(Clone)]
pub struct SocketStream {
    socket: Rc<OwnedFd>,
    session: Option<Rc<RefCell<TlsSession>>>,
    /// Whether the last read was long, so that the socket probably has more.
    has_more: Cell<bool>,
}

/// A [`SocketStream`] that belongs to no thread.
pub struct DetachedSocket {
    socket: OwnedFd,
    session: Option<TlsSession>,
}

impl DetachedSocket {
    /// Makes it a socket for a thread without an executor.
    pub fn into_polled(self) -> PolledSocket {
        PolledSocket::new(self.socket, self.session)
    }
}

impl SocketStream {
    /// Takes the stream from this thread, once its clones are dropped and the kernel has confirmed the cancellation of
    /// their waits. The caller must have arranged for that.
    pub async fn detach(self) -> DetachedSocket {
        while Rc::strong_count(&self.socket) > 1 {
            next_iteration().await;
        }
        let unshare = |session| RefCell::into_inner(Rc::into_inner(session).expect("no clone is left"));
        DetachedSocket {
            socket: Rc::into_inner(self.socket).expect("no clone is left"),
            session: self.session.map(unshare),
        }
    }

    /// Takes over a connected socket. TCP_NODELAY is set if it is a TCP socket.
    pub fn from_socket(socket: OwnedFd) -> SocketStream {
        // Setting TCP_NODELAY fails on a Unix socket, which does not need it.
        let _ = SockRef::from(&socket).set_tcp_nodelay(true);
        SocketStream {
            socket: Rc::new(socket),
            session: None,
            has_more: Cell::default(),
        }
    }

    /// Attaches the TLS session after a handshake.
    pub(super) fn with_tls(self, session: TlsSession) -> SocketStream {
        SocketStream {
            session: Some(Rc::new(RefCell::new(session))),
            ..self
        }
    }

    /// Keeps the peer among the connected clients until the TLS session ends.
    pub(super) fn hold(&self, client: Option<ConnectedClientGuard>) {
        if let Some(session) = &self.session {
            session.borrow_mut().client = client;
        }
    }

    /// The peer's certificate chain, leaf first.
    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        let session = self
            .session
            .as_ref()
            .map(|session| session.borrow().certificates().to_vec());
        session.unwrap_or_default()
    }

    pub fn is_tls(&self) -> bool {
        self.session.is_some()
    }

    /// Whether the peer has presented a certificate that is revoked.
    pub fn is_revoked(&self, revocations: &RevokedSerialNumbers) -> bool {
        let session = self.session.as_ref();
        session.is_some_and(|session| session.borrow().is_revoked(revocations))
    }

    /// Connects to the first address of `target` that accepts, waiting at most `bound` after name resolution. An
    /// unresponsive address does not delay the next one.
    pub async fn connect(target: &NetAddress, bound: Duration) -> io::Result<SocketStream> {
        let addresses = timeout(LOOKUP_TIMEOUT, lookup::socket_addresses(target)).await;
        let addresses = addresses.ok_or_else(lookup::timed_out)??;
        let attempts = addresses.iter().map(SocketStream::connect_to);
        let connected = first_ok(attempts, stagger(bound, addresses.len()), addresses.len());
        let connected = timeout(bound, connected).await.ok_or(io::ErrorKind::TimedOut)?;
        connected.map_err(|errors| errors.into_iter().next().unwrap_or(io::ErrorKind::NotFound.into()))
    }

    async fn connect_to(address: &SockAddr) -> io::Result<SocketStream> {
        let stream = SocketStream::from_socket(start_connect(address)?.into());
        ready(&stream.socket, PollFlags::OUT).await?;
        match SockRef::from(&*stream.socket).take_error()? {
            Some(error) => Err(error),
            None => Ok(stream),
        }
    }

    /// The peer's address; `None` for a Unix socket or a connection that is gone.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        SockRef::from(&*self.socket).peer_addr().ok()?.as_socket()
    }

    /// The local address; `None` for a Unix socket or a connection that is gone.
    pub fn local_address(&self) -> Option<SocketAddr> {
        SockRef::from(&*self.socket).local_addr().ok()?.as_socket()
    }

    /// A lower bound on how long ago everything arrived that was received so far.
    pub fn input_age(&self) -> Duration {
        time_since_input(&self.socket).unwrap_or_default()
    }

    /// Waits for data and returns at most `limits::RECEIVE_BYTES`. Returns no bytes at end of stream.
    pub async fn receive(&self) -> io::Result<Bytes> {
        loop {
            let has_buffered = self
                .session
                .as_ref()
                .is_some_and(|session| session.borrow().has_buffered());
            if self.has_more.take() {
                yield_now().await;
            } else if !has_buffered {
                ready(&self.socket, PollFlags::IN).await?;
            }
            let received = RECEIVE.with_borrow_mut(|buffer| self.take_received(buffer));
            (self.has_more).set(received.as_ref().is_ok_and(|bytes| bytes.len() >= RECEIVE_BYTES_MIN));
            match received {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                other => return other,
            }
        }
    }

    /// Waits for the next byte on the socket without consuming it. Returns `None` at end of stream.
    pub async fn peek(&self) -> io::Result<Option<u8>> {
        loop {
            ready(&self.socket, PollFlags::IN).await?;
            match peek_from(&self.socket) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                other => return other,
            }
        }
    }

    fn take_received(&self, buffer: &mut BytesMut) -> io::Result<Bytes> {
        let Some(session) = &self.session else {
            buffer.clear();
            if buffer.capacity() < RECEIVE_BYTES_MIN {
                buffer.reserve(RECEIVE_BYTES);
            }
            receive_into_capacity(&self.socket, buffer, RECEIVE_BYTES)?;
            return Ok(buffer.split().freeze());
        };
        if buffer.len() < RECEIVE_BYTES_MIN + RECORD_BYTES_MAX {
            buffer.clear();
            buffer.reserve(RECEIVE_BYTES);
            buffer.resize(RECEIVE_BYTES, 0);
        }
        let length = session.borrow_mut().read(&self.socket, buffer)?;
        Ok(buffer.split_to(length).freeze())
    }

    /// Sends as much of `bytes` as the socket accepts now, or fails with `WouldBlock`. The next write must start with
    /// the unsent remainder.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.try_write_vectored(&mut [IoSlice::new(bytes)])
    }

    /// Like [`SocketStream::try_write`], for the concatenation of `parts`, which it may modify.
    pub fn try_write_vectored(&self, parts: &mut [IoSlice<'_>]) -> io::Result<usize> {
        match &self.session {
            None => send_to(&self.socket, parts),
            Some(session) => session.borrow_mut().write(&self.socket, parts),
        }
    }

    /// Waits until the socket accepts some of `bytes`, and returns how many.
    pub async fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            match self.try_write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready(&self.socket, PollFlags::OUT).await?,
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

    /// Whether `self` and `other` are the same socket.
    pub fn is_same(&self, other: &SocketStream) -> bool {
        Rc::ptr_eq(&self.socket, &other.socket)
    }

    /// Shuts down one or both directions. Pending reads see the end of the stream.
    pub fn shutdown(&self, side: Shutdown) {
        if let Some(session) = self.session.as_ref().filter(|_| side != Shutdown::Read) {
            session.borrow_mut().close(&self.socket);
        }
        // A socket that is not connected any more needs no shutdown.
        let _ = SockRef::from(&*self.socket).shutdown(side);
    }
}
