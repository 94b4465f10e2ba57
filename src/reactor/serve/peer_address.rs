//! Verifies that a client certificate names the address that its connection comes from.

use super::race::first_ok;
use super::timeout;
use crate::limits::client::{CERTIFICATE_LOOKUPS_MAX, LOOKUP_TIMEOUT};
use crate::lookup;
use ringd_tls::CertificateHostsToResolve;
use rustls::pki_types::CertificateDer;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

/// Accepts a certificate that contains the client's IP address, a PTR name of that address, or a name that resolves to
/// it. The lookups run concurrently: a certificate that all members share also names members that are down.
pub(super) async fn verify(certificate: &CertificateDer<'_>, address: IpAddr) -> io::Result<()> {
    let address = address.to_canonical();
    let Some(hosts) = CertificateHostsToResolve::of(certificate, address).map_err(io::Error::other)? else {
        return Ok(());
    };
    let names = [None].into_iter().chain(hosts.exact_names().map(Some));
    let attempts = names.map(|name| confirm(&hosts, name, address));
    let outcome = first_ok(attempts, Duration::ZERO, CERTIFICATE_LOOKUPS_MAX);
    let problem = match timeout(LOOKUP_TIMEOUT, outcome).await {
        Some(Ok(())) => return Ok(()),
        Some(Err(errors)) => errors.into_iter().flatten().next(),
        None => Some(lookup::timed_out()),
    };
    let problem = problem.map(|error| format!(" ({error})")).unwrap_or_default();
    Err(io::Error::other(format!("{}{problem}", hosts.mismatch(address))))
}

/// Resolves one certificate name, or reverse-resolves the client's address if `name` is `None`. A mismatch without a
/// DNS failure carries no error.
async fn confirm(
    hosts: &CertificateHostsToResolve,
    name: Option<&str>,
    address: IpAddr,
) -> Result<(), Option<io::Error>> {
    let is_confirmed = match name {
        Some(name) => lookup::resolves_to(name, address).await?,
        None => lookup::names(address).await?.iter().any(|name| hosts.cover(name)),
    };
    if is_confirmed { Ok(()) } else { Err(None) }
}
