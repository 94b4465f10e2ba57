//! Checks whether peers with this member's TLS settings would accept its certificates. The member makes a handshake
//! with itself, in memory.

use ringd_config::security::{AllowedNames, KeyPair, TlsSettings};
use ringd_config::values::{NetAddress, uses_tls};
use ringd_tls::{Acceptor, TlsContext, TlsError, handshake_error};
use rustls::Connection;

/// A handshake takes two round trips, or three with a HelloRetryRequest.
const ROUND_TRIPS_MAX: usize = 4;

/// Fails if a certificate lacks a usage, does not chain to the trusted CAs, is revoked, or does not name a peer URL.
pub(super) fn check(settings: &TlsSettings, urls: &[String]) -> Result<(), TlsError> {
    let for_all_names = TlsSettings {
        allowed: AllowedNames::All,
        ..settings.clone()
    };
    for url in urls.iter().filter(|url| uses_tls(url)) {
        // Two failures are only warnings. The system's CAs may differ on the host where the member runs, and the
        // member's allowed names need not include its own.
        let doubtful = match connect_to_self(&for_all_names, url) {
            Err(error) if settings.trusted_ca.is_some() => return Err(error),
            result => result.and_then(|()| connect_to_self(settings, url)),
        };
        if let Err(error) = doubtful {
            tracing::warn!("{error}");
        }
    }
    Ok(())
}

fn connect_to_self(settings: &TlsSettings, url: &str) -> Result<(), TlsError> {
    let (Some(serving), Ok(address)) = (&settings.key_pair, NetAddress::for_dial(url)) else {
        return Ok(());
    };
    let dialing = settings.client_key_pair.as_ref().unwrap_or(serving);
    let rejected = |pair: &KeyPair, occasion: &str, error: rustls::Error| TlsError {
        flag: pair.certificate.flag.to_string(),
        path: pair.certificate.path.clone(),
        problem: format!(
            "peers with these settings would reject it when {occasion}: {}",
            handshake_error(&error)
        ),
    };
    let as_server = |error| rejected(serving, &format!("they dial {url}"), error);
    let as_client = |error| rejected(dialing, "this member dials them", error);
    let acceptor = Acceptor {
        security: TlsContext::open(settings)?,
        protocols: &[],
        checks_address: false,
        endpoint: "peer endpoint",
    };
    let mut client = Connection::from(acceptor.security.connect(address.host(), &[]).map_err(as_server)?);
    let mut server = Connection::from(acceptor.accept(false).map_err(as_server)?);
    for _ in 0..ROUND_TRIPS_MAX {
        transfer(&mut client, &mut server).map_err(as_client)?;
        transfer(&mut server, &mut client).map_err(as_server)?;
    }
    Ok(())
}

/// Has `receiver` process all that `sender` has to send.
fn transfer(sender: &mut Connection, receiver: &mut Connection) -> Result<(), rustls::Error> {
    let mut records = Vec::new();
    while sender.wants_write() && sender.write_tls(&mut records).is_ok() {}
    let mut rest = &records[..];
    while !rest.is_empty() {
        let taken = receiver.read_tls(&mut rest);
        if taken.map_err(|error| rustls::Error::General(error.to_string()))? == 0 {
            break;
        }
        receiver.process_new_packets()?;
    }
    Ok(())
}
