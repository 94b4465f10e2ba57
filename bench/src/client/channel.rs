//! A TCP connection, with TLS if `RINGD_BENCH_TLS` is set. The server's certificate is not verified.
//! `RINGD_BENCH_CERT` and `RINGD_BENCH_KEY` name the PEM files of a client certificate, for mutual TLS.

use ringd_config::security::{FilePathWithFlag, KeyPair, TlsProtocolSettings, TlsSettings, TlsVersion};
use ringd_reactor::limits::RECORD_BYTES_MAX;
use ringd_tls::TlsContext;
use rustls::ClientConnection;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, OnceLock};

pub struct Channel {
    socket: TcpStream,
    session: Option<Box<TlsSession>>,
}

struct TlsSession {
    connection: ClientConnection,
    received: Vec<u8>,
    /// The number of plaintext bytes that TLS has already encrypted, and that the caller will pass again at the start
    /// of its next write.
    sealed: usize,
}

fn client_certificate() -> Option<KeyPair> {
    let file = |variable| {
        Some(FilePathWithFlag {
            flag: variable,
            path: std::env::var_os(variable)?.into(),
        })
    };
    Some(KeyPair {
        certificate: file("RINGD_BENCH_CERT")?,
        key: file("RINGD_BENCH_KEY")?,
    })
}

fn security() -> io::Result<&'static Arc<TlsContext>> {
    static SECURITY: OnceLock<Result<Arc<TlsContext>, String>> = OnceLock::new();
    let open = || {
        let settings = TlsSettings {
            insecure_skip_verify: true,
            client_key_pair: client_certificate(),
            ..TlsSettings::plain(TlsProtocolSettings {
                min_version: TlsVersion::V1_3,
                max_version: TlsVersion::V1_3,
                ciphers: Vec::new(),
            })
        };
        TlsContext::open(&settings).map_err(|error| error.to_string())
    };
    SECURITY
        .get_or_init(open)
        .as_ref()
        .map_err(|error| io::Error::other(error.clone()))
}

impl Channel {
    /// Opens a blocking TCP connection to `address`.
    pub fn connect(address: SocketAddr) -> io::Result<Channel> {
        let mut socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        if std::env::var_os("RINGD_BENCH_TLS").is_none() {
            return Ok(Channel { socket, session: None });
        }
        let mut connection = security()?
            .connect(&address.ip().to_string(), &["h2"])
            .map_err(io::Error::other)?;
        while connection.is_handshaking() {
            connection.complete_io(&mut socket)?;
        }
        let session = TlsSession {
            connection,
            received: vec![0; 64 << 10],
            sealed: 0,
        };
        let session = Some(Box::new(session));
        Ok(Channel { socket, session })
    }

    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }
}

impl Read for Channel {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(session) = &mut self.session else {
            return self.socket.read(buffer);
        };
        loop {
            let mut length = session.take(buffer)?;
            if length > 0 {
                return Ok(length);
            }
            let capacity = buffer
                .len()
                .saturating_sub(RECORD_BYTES_MAX)
                .clamp(1, session.received.len());
            let received = self.socket.read(&mut session.received[..capacity])?;
            if received == 0 {
                return Ok(0);
            }
            let bytes = std::mem::take(&mut session.received);
            let mut rest = &bytes[..received];
            while !rest.is_empty() {
                session.connection.read_tls(&mut rest)?;
                session.connection.process_new_packets().map_err(io::Error::other)?;
                length += session.take(&mut buffer[length..])?;
            }
            session.received = bytes;
            if length > 0 {
                return Ok(length);
            }
        }
    }
}

impl TlsSession {
    fn take(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut length = 0;
        while length < buffer.len() {
            match self.connection.reader().read(&mut buffer[length..]) {
                Ok(0) => break,
                Ok(read) => length += read,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(length)
    }
}

impl Write for Channel {
    /// After `WouldBlock`, the caller must retry with the same leading bytes.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(session) = &mut self.session else {
            return self.socket.write(bytes);
        };
        if session.sealed == 0 {
            session.sealed = session.connection.writer().write(bytes)?;
        }
        while session.connection.wants_write() {
            session.connection.write_tls(&mut self.socket)?;
        }
        Ok(std::mem::take(&mut session.sealed))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}
