//! A connected socket, with or without TLS, that a serve core has lent to a thread without an executor.

use super::session::TlsSession;
use super::sockets::{receive_into_capacity, send_to};
use crate::limits::RECEIVE_BYTES_MIN;
use crate::socket_waits::{Readiness, SocketWait};
use bytes::BytesMut;
use ringd_tls::{RevokedSerialNumbers, serial_numbers};
use rustix::event::PollFlags;
use socket2::SockRef;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// A socket that never blocks. Its owner passes [`PolledSocket::take_waits`] to its event loop before each sleep.
pub struct PolledSocket {
    socket: Arc<OwnedFd>,
    session: Option<TlsSession>,
    input: Readiness,
    output: Readiness,
}

/// Lets another thread close a [`PolledSocket`], whose owner then reads the end of the stream.
pub struct SocketHandle {
    socket: Arc<OwnedFd>,
    serials: Vec<Vec<u8>>,
}

impl PolledSocket {
    pub(super) fn new(socket: OwnedFd, session: Option<TlsSession>) -> PolledSocket {
        let socket = Arc::new(socket);
        PolledSocket {
            input: Readiness::new(&socket, PollFlags::IN),
            output: Readiness::new(&socket, PollFlags::OUT),
            socket,
            session,
        }
    }

    pub fn handle(&self) -> SocketHandle {
        let certificates = self.session.as_ref().map(TlsSession::certificates);
        SocketHandle {
            socket: self.socket.clone(),
            serials: serial_numbers(certificates.unwrap_or_default()),
        }
    }

    /// Whether [`Self::receive`] may return anything.
    pub fn is_readable(&self) -> bool {
        self.input.is_ready()
    }

    /// Whether [`Self::send`] may make progress.
    pub fn is_writable(&self) -> bool {
        self.output.is_ready()
    }

    /// Appends at most about `scratch.len()` bytes of plaintext to `input`. Only TLS uses `scratch`, which must be
    /// larger than a record. Returns their number, 0 at the end of the stream, or `None` if nothing has arrived.
    pub fn receive(&mut self, scratch: &mut [u8], input: &mut BytesMut) -> io::Result<Option<usize>> {
        let received = unless_blocked(match &mut self.session {
            Some(session) => session.read_records(&self.socket, scratch, |record| input.extend_from_slice(record)),
            None => {
                input.reserve(scratch.len());
                receive_into_capacity(&self.socket, input, scratch.len())
            }
        })?;
        let has_buffered = self.session.as_ref().is_some_and(TlsSession::has_buffered);
        if received.is_none_or(|length| length < RECEIVE_BYTES_MIN) && !has_buffered {
            self.input.clear();
        }
        Ok(received)
    }

    /// Sends as much of `parts` as the socket accepts, and returns how many bytes. The next call must start with the
    /// rest. There may be at most `limits::WRITE_PARTS` of them.
    pub fn send(&mut self, parts: &mut [IoSlice<'_>]) -> io::Result<usize> {
        let length = parts.iter().map(|part| part.len()).sum();
        let sent = unless_blocked(match &mut self.session {
            Some(session) => session.write(&self.socket, parts),
            None => send_to(&self.socket, parts),
        })?;
        if sent != Some(length) {
            self.output.clear();
        }
        Ok(sent.unwrap_or(0))
    }

    /// The waits that make the socket readable and writable again.
    pub fn take_waits(&mut self) -> impl Iterator<Item = SocketWait> + use<> {
        self.input.take_wait().into_iter().chain(self.output.take_wait())
    }
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        other => other.map(Some),
    }
}

impl Drop for PolledSocket {
    /// The shutdown ends the pending waits, which would keep the socket open.
    fn drop(&mut self) {
        if let Some(session) = &mut self.session {
            session.close(&self.socket);
        }
        shut_down(&self.socket);
    }
}

fn shut_down(socket: &OwnedFd) {
    // A socket that is not connected any more needs no shutdown.
    let _ = SockRef::from(socket).shutdown(Shutdown::Both);
}

impl SocketHandle {
    pub fn shutdown(&self) {
        shut_down(&self.socket);
    }

    /// Whether the peer has presented a certificate that is revoked.
    pub fn is_revoked(&self, revocations: &RevokedSerialNumbers) -> bool {
        revocations.contains_any(&self.serials)
    }

    /// The peer's address; `None` for a Unix socket or a connection that is gone.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        SockRef::from(&*self.socket).peer_addr().ok()?.as_socket()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Doorbell;
    use crate::disk::DiskOptions;
    use crate::log::LogReactor;
    use crate::start::IoDriverKind;
    use crate::test_support::has_io_uring;
    use ringd_disk::disk::Disk;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;
    use std::time::{Duration, Instant};

    const BOUND: Duration = Duration::from_secs(60);

    /// Runs `test` on each I/O driver, with a socket and its peer.
    fn on_drivers(test: impl Fn(LogReactor, PolledSocket, UnixStream)) {
        let ring = has_io_uring().then_some(IoDriverKind::IoUring);
        for driver in ring.into_iter().chain([IoDriverKind::Epoll]) {
            let reactor = LogReactor::new(driver, DiskOptions::default(), &Doorbell::new("log").unwrap()).unwrap();
            let (socket, peer) = UnixStream::pair().unwrap();
            socket.set_nonblocking(true).unwrap();
            peer.set_read_timeout(Some(BOUND)).unwrap();
            test(reactor, PolledSocket::new(socket.into(), None), peer);
        }
    }

    /// Loops until `is_ready`. Unless it `sleeps`, the loop is always busy.
    fn run_until(reactor: &mut LogReactor, sleeps: bool, is_ready: impl Fn() -> bool) {
        let began = Instant::now();
        while !is_ready() {
            if sleeps {
                reactor.wait(Some(BOUND), &is_ready);
            } else {
                reactor.poll_sockets();
            }
            reactor.disk().poll(&mut Vec::new());
            assert!(began.elapsed() < BOUND);
        }
    }

    #[test]
    fn idle_and_busy_loops_notice_input_space_and_a_shutdown() {
        for sleeps in [true, false] {
            on_drivers(|mut reactor, mut socket, mut peer| {
                let mut buffer = vec![0; 64 << 10];
                assert_eq!(socket.receive(&mut buffer, &mut BytesMut::new()).unwrap(), None);
                let mut unread = 0;
                while socket.is_writable() {
                    unread += socket.send(&mut [IoSlice::new(&buffer)]).unwrap();
                }
                socket.take_waits().for_each(|wait| reactor.watch(wait));
                reactor.wait(Some(Duration::from_millis(2)), || false);
                assert!(!socket.is_readable() && !socket.is_writable());

                peer.write_all(b"input").unwrap();
                run_until(&mut reactor, sleeps, || socket.is_readable());
                assert_eq!(socket.receive(&mut buffer, &mut BytesMut::new()).unwrap(), Some(5));
                assert!(!socket.is_writable());
                peer.read_exact(&mut vec![0; unread]).unwrap();
                run_until(&mut reactor, sleeps, || socket.is_writable());

                socket.take_waits().for_each(|wait| reactor.watch(wait));
                socket.handle().shutdown();
                run_until(&mut reactor, sleeps, || socket.is_readable());
                assert_eq!(socket.receive(&mut buffer, &mut BytesMut::new()).unwrap(), Some(0));
            });
        }
    }

    #[test]
    fn pending_wait_outlives_neither_its_loop_nor_its_connection() {
        on_drivers(|mut reactor, mut socket, mut peer| {
            let wait_for_input = |socket: &mut PolledSocket| {
                assert_eq!(
                    socket.receive(&mut vec![0; 64 << 10], &mut BytesMut::new()).unwrap(),
                    None
                );
                socket.take_waits().next().unwrap()
            };
            reactor.watch(wait_for_input(&mut socket));
            reactor.wait(Some(Duration::from_millis(2)), || false);
            drop(reactor);
            assert!(socket.is_readable());
            let _pending = wait_for_input(&mut socket);
            drop(socket);
            assert_eq!(peer.read(&mut [0]).unwrap(), 0);
        });
    }
}
