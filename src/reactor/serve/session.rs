//! TLS on a connected socket: what was decrypted and not read, what was encrypted and not sent.

use super::sockets::{receive_from, send_to};
use crate::limits::tls::{CIPHERTEXT_BYTES_MAX, RECORD_BYTES_MAX};
use bytes::Bytes;
use rustls::Connection;
use rustls::pki_types::CertificateDer;
use std::cell::RefCell;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::os::fd::OwnedFd;

thread_local! {
    /// What the core's sockets receive into before it is decrypted.
    static SEALED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The session of a connection that has shaken hands.
pub(super) struct Session {
    connection: Connection,
    /// What came with the end of the handshake and is not decrypted yet. `None` once it was read, and what was
    /// decrypted.
    early: Option<Bytes>,
    /// How much of what the writer comes with next is encrypted already.
    sealed: usize,
    /// The other side sends nothing more.
    has_ended: bool,
}

/// A socket that takes what it can at once.
struct Socket<'a>(&'a OwnedFd);

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        send_to(self.0, parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Session {
    /// Of a connection, with what came behind its handshake.
    pub fn new(mut connection: Connection, early: Bytes) -> Session {
        connection.set_buffer_limit(Some(CIPHERTEXT_BYTES_MAX));
        Session {
            connection,
            early: Some(early),
            sealed: 0,
            has_ended: false,
        }
    }

    /// What the other side has shown.
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }

    /// Whether there may be something to read that no socket will tell of.
    pub fn has_early(&self) -> bool {
        self.early.is_some()
    }

    /// Decrypts what the socket has into `buffer`, which is longer than a record: how much that is, 0 when the other
    /// side has ended its own, or `WouldBlock` if there is nothing yet.
    pub fn read(&mut self, socket: &OwnedFd, buffer: &mut [u8]) -> io::Result<usize> {
        let room = buffer.len() - RECORD_BYTES_MAX;
        if let Some(mut early) = self.early.take() {
            let part = early.split_to(early.len().min(room));
            self.early = (!early.is_empty()).then_some(early);
            return self.open(&part, buffer);
        }
        SEALED.with_borrow_mut(|sealed| {
            sealed.resize(room.max(sealed.len()), 0);
            match receive_from(socket, &mut sealed[..room])? {
                0 => Ok(0),
                received => {
                    let opened = self.open(&sealed[..received], buffer);
                    // An alert, or a new key, that can't leave now goes with what is written next.
                    let _ = self.flush(socket);
                    opened
                }
            }
        })
    }

    fn open(&mut self, mut sealed: &[u8], buffer: &mut [u8]) -> io::Result<usize> {
        let mut length = self.take_opened(buffer);
        while !sealed.is_empty() {
            self.connection.read_tls(&mut sealed)?;
            let processed = self.connection.process_new_packets();
            processed.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            length += self.take_opened(&mut buffer[length..]);
        }
        match length {
            0 if !self.has_ended => Err(ErrorKind::WouldBlock.into()),
            length => Ok(length),
        }
    }

    /// Moves what is decrypted into `buffer`, which has room for it.
    fn take_opened(&mut self, buffer: &mut [u8]) -> usize {
        let mut length = 0;
        loop {
            match self.connection.reader().read(&mut buffer[length..]) {
                Ok(0) => {
                    self.has_ended = true;
                    return length;
                }
                Ok(read) => length += read,
                Err(_) => return length,
            }
        }
    }

    /// Encrypts and sends as much of `bytes` as the socket takes. What it has not taken is to come again: it may be
    /// encrypted in part already.
    pub fn write(&mut self, socket: &OwnedFd, bytes: &[u8]) -> io::Result<usize> {
        let mut taken = 0;
        loop {
            match self.flush(socket) {
                Err(error) if error.kind() == ErrorKind::WouldBlock && taken > 0 => return Ok(taken),
                flushed => flushed?,
            }
            taken += std::mem::take(&mut self.sealed);
            if taken >= bytes.len() {
                return Ok(taken);
            }
            self.sealed = self.connection.writer().write(&bytes[taken..])?;
        }
    }

    fn flush(&mut self, socket: &OwnedFd) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut Socket(socket))?;
        }
        Ok(())
    }

    /// Tells the other side that nothing more comes, if the socket takes it.
    pub fn close(&mut self, socket: &OwnedFd) {
        self.connection.send_close_notify();
        let _ = self.flush(socket);
    }
}
