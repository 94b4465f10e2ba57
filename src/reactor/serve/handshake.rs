//! TLS handshakes on connected sockets, and CRL checks of open connections.
//!
//! A handshake costs as much CPU as many requests, so its computation runs on a helper thread.

use super::peer_address;
use super::session::TlsSession;
use super::stream::SocketStream;
use super::waits::{run_blocking, run_handshake};
use bytes::{Buf, Bytes};
use ringd_tls::{Acceptor, RevokedSerialNumbers, TlsContext, handshake_error, is_partial_hello, mask_invalid_sni};
use rustls::{CertificateError, Connection};
use std::io::{self, ErrorKind};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

/// How often open connections are checked against the CRL.
const CRL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The result of one TLS handshake step: the bytes to send, the unconsumed input, and any error.
struct TlsHandshakeStepResult {
    output: Vec<u8>,
    remaining: Bytes,
    result: Result<(), rustls::Error>,
}

/// Performs the server side of a TLS handshake, after [`receive_hello`].
pub async fn accept_tls(
    stream: SocketStream,
    (hello, is_masked): (Bytes, bool),
    acceptor: &Arc<Acceptor>,
) -> io::Result<SocketStream> {
    let accept = acceptor.clone();
    let connection = run_handshake(move || accept.accept(is_masked)).await;
    let connection = connection.map_err(io::Error::other)?;
    let stream = handshake(stream, connection.into(), hello, is_masked).await?;
    let address = stream.peer_address();
    let chain = stream.certificates();
    if let Some(presented) = chain.first() {
        if let Some(address) = address.filter(|_| acceptor.checks_address) {
            peer_address::verify(presented, address.ip()).await?;
        }
        let security = acceptor.security.clone();
        stream.hold(run_handshake(move || security.add_client(address, chain)).await);
    }
    // Recheck revocation: the CRL may have been reloaded mid-handshake, which the client can drag out.
    if acceptor.security.can_revoke() {
        let security = acceptor.security.clone();
        let revocations = run_handshake(move || security.revocations()).await;
        if !revocations.is_empty() && stream.is_revoked(&revocations) {
            return Err(handshake_error(&CertificateError::Revoked.into()));
        }
    }
    Ok(stream)
}

/// Receives the TLS record with the ClientHello, and masks an invalid SNI in it. Also returns whether it masked one.
pub async fn receive_hello(stream: &SocketStream) -> io::Result<(Bytes, bool)> {
    let mut input = Vec::new();
    // The maximum length of a TLS record bounds this loop.
    while input.is_empty() || is_partial_hello(&input) {
        input.extend_from_slice(&receive_some(stream).await?);
    }
    let is_masked = mask_invalid_sni(&mut input);
    Ok((input.into(), is_masked))
}

async fn receive_some(stream: &SocketStream) -> io::Result<Bytes> {
    match stream.receive().await? {
        input if input.is_empty() => Err(ErrorKind::UnexpectedEof.into()),
        input => Ok(input),
    }
}

/// Performs the client side of a TLS handshake with `host`.
pub async fn connect_tls(stream: SocketStream, host: &str, security: &Arc<TlsContext>) -> io::Result<SocketStream> {
    let security = security.clone();
    let host = host.to_string();
    let connection = run_handshake(move || security.connect(&host, &[])).await;
    handshake(
        stream,
        connection.map_err(io::Error::other)?.into(),
        Bytes::new(),
        false,
    )
    .await
}

/// Calls `close_revoked` periodically while the CRL names any certificate. Runs until `owner` is dropped.
///
/// One call per reload would miss a connection that is in its handshake then, or on its way from one owner to another.
pub async fn watch_revocations<T>(
    owner: Weak<T>,
    security: Arc<TlsContext>,
    close_revoked: impl Fn(Rc<T>, &RevokedSerialNumbers),
) {
    loop {
        super::sleep(CRL_CHECK_INTERVAL).await;
        let shared = security.clone();
        let revocations = run_blocking(move || shared.revocations()).await;
        let Some(owner) = owner.upgrade() else { return };
        if !revocations.is_empty() {
            close_revoked(owner, &revocations);
        }
    }
}

async fn handshake(
    stream: SocketStream,
    mut connection: Connection,
    mut input: Bytes,
    mut is_masked: bool,
) -> io::Result<SocketStream> {
    loop {
        let (back, step) = run_handshake(move || {
            let step = advance(&mut connection, input);
            (connection, step)
        })
        .await;
        connection = back;
        // Write even after a handshake failure, to send the TLS alert.
        let written = stream.write_all(&step.output).await;
        step.result.map_err(|error| handshake_error(&error))?;
        written?;
        if !connection.is_handshaking() {
            return Ok(stream.with_tls(TlsSession::new(connection, step.remaining)));
        }
        input = match std::mem::take(&mut is_masked) {
            // After a HelloRetryRequest the client sends a second ClientHello.
            true => receive_hello(&stream).await?.0,
            false => receive_some(&stream).await?,
        };
    }
}

/// Feeds received bytes to the handshake. Bytes after the handshake stay encrypted.
fn advance(connection: &mut Connection, mut remaining: Bytes) -> TlsHandshakeStepResult {
    let mut result = Ok(());
    while result.is_ok() && connection.is_handshaking() && !remaining.is_empty() {
        let mut input = &remaining[..];
        let taken = connection.read_tls(&mut input);
        let used = remaining.len() - input.len();
        remaining.advance(used);
        result = match taken {
            Ok(_) => connection.process_new_packets().map(drop),
            Err(error) => Err(rustls::Error::General(error.to_string())),
        };
    }
    let mut output = Vec::new();
    while connection.wants_write() && connection.write_tls(&mut output).is_ok() {}
    TlsHandshakeStepResult {
        output,
        remaining,
        result,
    }
}
