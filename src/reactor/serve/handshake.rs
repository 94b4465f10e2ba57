//! Handshakes of TLS on connected sockets, and the end of those whose certificates were revoked.
//! What handshakes compute takes as long as many requests, so it happens aside.

use super::peer_address;
use super::session::Session;
use super::stream::Stream;
use super::waits::{run_blocking, run_handshake};
use crate::limits::tls::CRL_CHECK_INTERVAL;
use crate::tls::{Acceptor, Revocations, Security, handshake_error, is_partial_hello, mask_invalid_sni};
use bytes::{Buf, Bytes};
use rustls::{CertificateError, Connection};
use std::io::{self, ErrorKind};
use std::rc::{Rc, Weak};
use std::sync::Arc;

/// What a part of a handshake comes to: what is to be sent, what of the input is left, and whether all went well.
struct Part {
    output: Vec<u8>,
    left: Bytes,
    result: Result<(), rustls::Error>,
}

/// Secures a connection that was accepted.
pub async fn accept_tls(stream: Stream, acceptor: &Arc<Acceptor>) -> io::Result<Stream> {
    // Nothing is done for who says nothing.
    let (hello, is_masked) = receive_hello(&stream).await?;
    let accept = acceptor.clone();
    let connection = run_handshake(move || accept.accept(is_masked)).await;
    let connection = connection.map_err(io::Error::other)?;
    let stream = greet(stream, connection.into(), hello, is_masked).await?;
    if let Some(address) = stream.peer_address().filter(|_| acceptor.checks_address)
        && let Some(shown) = stream.certificates().first().cloned()
    {
        peer_address::verify(&shown, address.ip()).await?;
    }
    // The handshake has used the CRL of its beginning, and the check of open connections may be over by now.
    if acceptor.security.can_revoke() {
        let (security, chain) = (acceptor.security.clone(), stream.certificates());
        if run_handshake(move || security.revocations().have(&chain)).await {
            return Err(handshake_error(&CertificateError::Revoked.into()));
        }
    }
    Ok(stream)
}

/// Receives the first record of a flight, and masks an invalid SNI in it. Returns whether there was one.
async fn receive_hello(stream: &Stream) -> io::Result<(Bytes, bool)> {
    let mut input = Vec::new();
    // The length of a record bounds this.
    while input.is_empty() || is_partial_hello(&input) {
        input.extend_from_slice(&receive_some(stream).await?);
    }
    let is_masked = mask_invalid_sni(&mut input);
    Ok((input.into(), is_masked))
}

async fn receive_some(stream: &Stream) -> io::Result<Bytes> {
    match stream.receive().await? {
        input if input.is_empty() => Err(ErrorKind::UnexpectedEof.into()),
        input => Ok(input),
    }
}

/// Secures a connection to `host`.
pub async fn connect_tls(stream: Stream, host: &str, security: &Arc<Security>) -> io::Result<Stream> {
    let (security, host) = (security.clone(), host.to_string());
    let connection = run_handshake(move || security.connect(&host, &[])).await;
    greet(
        stream,
        connection.map_err(io::Error::other)?.into(),
        Bytes::new(),
        false,
    )
    .await
}

/// Has `end` look at the owner's connections whenever there are other revocations than before, for as long as there is
/// the owner.
pub async fn watch_revocations<T>(owner: Weak<T>, security: Arc<Security>, end: impl Fn(Rc<T>, &Revocations)) {
    let mut known = Arc::default();
    loop {
        super::sleep(CRL_CHECK_INTERVAL).await;
        let asked = security.clone();
        let revocations = run_blocking(move || asked.revocations()).await;
        let Some(owner) = owner.upgrade() else { return };
        if !Arc::ptr_eq(&known, &revocations) {
            end(owner, &revocations);
            known = revocations;
        }
    }
}

async fn greet(
    stream: Stream,
    mut connection: Connection,
    mut input: Bytes,
    mut is_masked: bool,
) -> io::Result<Stream> {
    loop {
        let (back, part) = run_handshake(move || {
            let part = advance(&mut connection, input);
            (connection, part)
        })
        .await;
        connection = back;
        // Also when it has failed: the other side is told why.
        let written = stream.write_all(&part.output).await;
        part.result.map_err(|error| handshake_error(&error))?;
        written?;
        if !connection.is_handshaking() {
            return Ok(stream.secured(Session::new(connection, part.left)));
        }
        input = match std::mem::take(&mut is_masked) {
            // After a HelloRetryRequest the second flight is a ClientHello again.
            true => receive_hello(&stream).await?.0,
            false => receive_some(&stream).await?,
        };
    }
}

/// Goes on with what came. What is behind the handshake stays encrypted.
fn advance(connection: &mut Connection, mut left: Bytes) -> Part {
    let mut result = Ok(());
    while result.is_ok() && connection.is_handshaking() && !left.is_empty() {
        let mut input = &left[..];
        let taken = connection.read_tls(&mut input);
        let used = left.len() - input.len();
        left.advance(used);
        result = match taken {
            Ok(_) => connection.process_new_packets().map(drop),
            Err(error) => Err(rustls::Error::General(error.to_string())),
        };
    }
    let mut output = Vec::new();
    while connection.wants_write() && connection.write_tls(&mut output).is_ok() {}
    Part { output, left, result }
}
