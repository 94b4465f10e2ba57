//! A TLS session on a connected socket, with its buffered plaintext and ciphertext.

use super::sockets::{receive_from, send_to};
use crate::limits::{CIPHERTEXT_BYTES_MAX, RECORD_BYTES_MAX};
use bytes::Bytes;
use ringd_tls::handshake_error;
use ringd_tls::{ConnectedClientGuard, RevokedSerialNumbers, serial_numbers};
use rustls::Connection;
use rustls::pki_types::CertificateDer;
use std::cell::{OnceCell, RefCell};
use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};
use std::os::fd::OwnedFd;

thread_local! {
    /// This thread's receive buffer for ciphertext.
    static CIPHERTEXT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The state of a connection after its TLS handshake.
pub(super) struct TlsSession {
    connection: Connection,
    /// Ciphertext received with the end of the handshake. `None` once it, and any plaintext buffered by the handshake,
    /// has been read.
    early: Option<Bytes>,
    /// How many bytes at the start of the caller's next write were already encrypted by an earlier, partial write.
    encrypted: usize,
    /// The peer has closed its side.
    is_eof: bool,
    /// The serial numbers of the peer's chain, kept because every open connection is checked against the CRL often.
    serials: OnceCell<Vec<Vec<u8>>>,
    pub client: Option<ConnectedClientGuard>,
}

/// A non-blocking writer for a socket.
struct SocketWriter<'a>(&'a OwnedFd);

impl Write for SocketWriter<'_> {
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

impl TlsSession {
    /// Wraps a connection, with the bytes that were received after its handshake.
    pub(super) fn new(mut connection: Connection, early: Bytes) -> TlsSession {
        connection.set_buffer_limit(Some(CIPHERTEXT_BYTES_MAX));
        TlsSession {
            connection,
            early: Some(early),
            encrypted: 0,
            is_eof: false,
            serials: OnceCell::new(),
            client: None,
        }
    }

    /// The peer's certificate chain.
    pub(super) fn certificates(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }

    /// Whether a certificate of the peer's chain is revoked.
    pub(super) fn is_revoked(&self, revocations: &RevokedSerialNumbers) -> bool {
        revocations.contains_any(self.serials.get_or_init(|| serial_numbers(self.certificates())))
    }

    /// Whether a read may return what polling the socket would not report: data that came with the handshake, or a
    /// close_notify that came with the last data.
    pub(super) fn has_buffered(&self) -> bool {
        self.early.is_some() || self.is_eof
    }

    /// Receives and decrypts into `buffer`, which must be larger than a TLS record. Returns the plaintext length, 0 at
    /// end of stream, or `WouldBlock`.
    pub(super) fn read(&mut self, socket: &OwnedFd, buffer: &mut [u8]) -> io::Result<usize> {
        let capacity = buffer.len() - RECORD_BYTES_MAX;
        let mut length = 0;
        CIPHERTEXT.with_borrow_mut(|ciphertext| {
            ciphertext.resize(capacity.max(ciphertext.len()), 0);
            self.receive(socket, &mut ciphertext[..capacity], |session| {
                let read = session.read_plaintext(&mut buffer[length..]);
                length += read;
                read
            })
        })
    }

    /// Like [`Self::read`], but receives into `ciphertext` and passes each record's plaintext on without a copy.
    pub(super) fn read_records(
        &mut self,
        socket: &OwnedFd,
        ciphertext: &mut [u8],
        mut consume: impl FnMut(&[u8]),
    ) -> io::Result<usize> {
        self.receive(socket, ciphertext, |session| {
            let mut reader = session.connection.reader();
            let mut length = 0;
            while let Ok(record) = reader.fill_buf() {
                let read = record.len();
                if read == 0 {
                    session.is_eof = true;
                    break;
                }
                consume(record);
                reader.consume(read);
                length += read;
            }
            length
        })
    }

    /// `drain` takes the buffered plaintext, and returns its length.
    fn receive(
        &mut self,
        socket: &OwnedFd,
        ciphertext: &mut [u8],
        drain: impl FnMut(&mut TlsSession) -> usize,
    ) -> io::Result<usize> {
        if self.is_eof {
            return Ok(0);
        }
        if let Some(mut early) = self.early.take() {
            let part = early.split_to(early.len().min(ciphertext.len()));
            self.early = (!early.is_empty()).then_some(early);
            return self.decrypt(&part, drain);
        }
        match receive_from(socket, ciphertext)? {
            0 => Ok(0),
            received => {
                let decrypted = self.decrypt(&ciphertext[..received], drain);
                // An alert or key update that cannot be sent now goes out with the next write.
                let _ = self.flush(socket);
                decrypted
            }
        }
    }

    fn decrypt(&mut self, mut ciphertext: &[u8], mut drain: impl FnMut(&mut TlsSession) -> usize) -> io::Result<usize> {
        let mut length = drain(self);
        while !ciphertext.is_empty() {
            // After close_notify, rustls consumes nothing. TLS requires that whatever follows it is ignored.
            if self.connection.read_tls(&mut ciphertext)? == 0 {
                self.is_eof = true;
                break;
            }
            let processed = self.connection.process_new_packets();
            // In TLS 1.3, a client learns only after its handshake that its certificate was rejected.
            processed.map_err(|error| handshake_error(&error))?;
            length += drain(self);
        }
        match length {
            0 if !self.is_eof => Err(ErrorKind::WouldBlock.into()),
            length => Ok(length),
        }
    }

    /// Moves the buffered plaintext into `buffer`, which must be large enough.
    fn read_plaintext(&mut self, buffer: &mut [u8]) -> usize {
        let mut length = 0;
        loop {
            match self.connection.reader().read(&mut buffer[length..]) {
                Ok(0) => {
                    self.is_eof = true;
                    return length;
                }
                Ok(read) => length += read,
                Err(_) => return length,
            }
        }
    }

    /// Encrypts and sends as much of `parts` as the socket accepts. The caller must pass the remainder to the next
    /// call, because part of it may already be encrypted.
    pub(super) fn write(&mut self, socket: &OwnedFd, mut parts: &mut [IoSlice<'_>]) -> io::Result<usize> {
        let mut written = 0;
        let length = parts.iter().map(|part| part.len()).sum::<usize>();
        loop {
            match self.flush(socket) {
                Err(error) if error.kind() == ErrorKind::WouldBlock && written > 0 => return Ok(written),
                flushed => flushed?,
            }
            let sent = std::mem::take(&mut self.encrypted);
            written += sent;
            if written >= length {
                return Ok(written);
            }
            IoSlice::advance_slices(&mut parts, sent);
            self.encrypted = self.connection.writer().write_vectored(parts)?;
            // rustls takes nothing once its keys are used up.
            if self.encrypted == 0 && !self.connection.wants_write() {
                return Err(ErrorKind::WriteZero.into());
            }
        }
    }

    fn flush(&mut self, socket: &OwnedFd) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut SocketWriter(socket))?;
        }
        Ok(())
    }

    /// Sends `close_notify`, on a best-effort basis.
    pub(super) fn close(&mut self, socket: &OwnedFd) {
        self.connection.send_close_notify();
        let _ = self.flush(socket);
    }
}
