//! Connects to whichever address of a host responds first (Happy Eyeballs, RFC 8305).

use crate::limits::DIAL_STAGGER;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::io;
use std::net::SocketAddr;
use tokio::net::TcpStream;

/// Dials the addresses in order, alternating between their families. The next attempt starts when one fails or is slow,
/// so an address that drops packets only delays the connection. If all fail, the first error is returned.
pub async fn connect_tcp(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut untried = addresses.to_vec();
    let mut attempts = FuturesUnordered::new();
    let mut last_was_ipv6 = None;
    let mut first_error = None;
    loop {
        if !untried.is_empty() {
            let of_other_family = untried.iter().position(|next| Some(next.is_ipv6()) != last_was_ipv6);
            let address = untried.remove(of_other_family.unwrap_or(0));
            last_was_ipv6 = Some(address.is_ipv6());
            attempts.push(TcpStream::connect(address));
        }
        match tokio::time::timeout(DIAL_STAGGER, attempts.next()).await {
            Ok(Some(Ok(socket))) => return Ok(socket),
            Ok(Some(Err(error))) => first_error = first_error.or(Some(error)),
            Ok(None) => return Err(first_error.unwrap_or_else(|| io::Error::other("the host has no address"))),
            Err(_) => {}
        }
    }
}
