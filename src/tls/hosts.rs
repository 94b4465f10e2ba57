//! Hostname verification, by Go's rules.

use super::certificate::{Certificate, MalformedCertificate};
use rustls::pki_types::CertificateDer;
use std::net::IpAddr;

/// Whether a certificate is valid for a host name or IP address.
pub(super) fn is_valid_for_host(certificate: &Certificate, host: &str) -> bool {
    let bare = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host);
    match bare.parse::<IpAddr>() {
        Ok(address) => {
            let mut addresses = certificate.names.addresses.iter();
            addresses.any(|named| named.to_canonical() == address.to_canonical())
        }
        Err(_) => certificate.names.hosts.iter().any(|pattern| matches(pattern, host)),
    }
}

/// Whether `host` matches a pattern whose first label may be `*`. An invalid host name matches only itself.
fn matches(pattern: &str, host: &str) -> bool {
    let plain = host.strip_suffix('.').unwrap_or(host);
    if !is_name(plain) || !is_name(pattern.strip_prefix("*.").unwrap_or(pattern)) {
        return !plain.is_empty() && pattern.eq_ignore_ascii_case(host);
    }
    match pattern.strip_prefix('*') {
        Some(end) => plain
            .split_once('.')
            .is_some_and(|(first, _)| plain[first.len()..].eq_ignore_ascii_case(end)),
        None => pattern.eq_ignore_ascii_case(plain),
    }
}

fn is_name(text: &str) -> bool {
    let is_label = |label: &str| {
        let mut letters = label.bytes();
        !label.is_empty()
            && !label.starts_with('-')
            && letters.all(|letter| letter.is_ascii_alphanumeric() || b"-_".contains(&letter))
    };
    text.split('.').all(is_label)
}

/// Why a client certificate is not accepted from the address of its connection.
#[derive(Debug, thiserror::Error)]
pub enum ClientAddressError {
    #[error(transparent)]
    Malformed(#[from] MalformedCertificate),
    #[error("client certificate is valid for DNS names {hosts:?} and IP addresses {addresses:?}, not for {address}")]
    Mismatch {
        hosts: Vec<String>,
        addresses: Vec<IpAddr>,
        address: IpAddr,
    },
}

/// The names of a client certificate that does not list the address it comes from. As in etcd, the certificate is
/// accepted only if a lookup ties one of them to that address.
pub struct CertificateHostsToResolve {
    hosts: Vec<String>,
    addresses: Vec<IpAddr>,
}

impl CertificateHostsToResolve {
    /// Collects the certificate's names to look up. Returns `None` if the certificate lists `address`, or neither hosts
    /// nor addresses. Fails if no lookup can help.
    pub fn of(
        leaf: &CertificateDer<'_>,
        address: IpAddr,
    ) -> Result<Option<CertificateHostsToResolve>, ClientAddressError> {
        let certificate = Certificate::parse(leaf)?;
        let hosts = certificate.names.hosts.clone();
        let addresses = certificate.names.addresses.clone();
        if hosts.is_empty() && addresses.is_empty() || addresses.iter().any(|named| named.to_canonical() == address) {
            return Ok(None);
        }
        let unverified = CertificateHostsToResolve { hosts, addresses };
        if unverified.hosts.is_empty() {
            return Err(unverified.mismatch(address));
        }
        Ok(Some(unverified))
    }

    /// The certificate's host names that can be looked up in DNS: all but wildcards.
    pub fn exact_names(&self) -> impl Iterator<Item = &str> {
        self.hosts
            .iter()
            .map(String::as_str)
            .filter(|host| !host.starts_with("*."))
    }

    /// Whether a certificate name matches a DNS PTR name. Here etcd lets a wildcard stand for any number of labels.
    pub fn cover(&self, name: &str) -> bool {
        let name = name.strip_suffix('.').unwrap_or(name);
        self.hosts.iter().any(|host| match host.starts_with("*.") {
            true => name.ends_with(&host[1..]),
            false => host == name,
        })
    }

    /// The error for a client at `address`, to which none of the certificate's names is tied.
    pub fn mismatch(&self, address: IpAddr) -> ClientAddressError {
        ClientAddressError::Mismatch {
            hosts: self.hosts.clone(),
            addresses: self.addresses.clone(),
            address,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_compared_label_for_label() {
        for (pattern, host, expected) in [
            ("a.example", "a.example", true),
            ("A.Example", "a.eXample.", true),
            ("*.example", "a.example", true),
            ("*.example", "a.b.example", false),
            ("*.example", "example", false),
            ("a.*", "a.example", false),
            ("a*.example", "ab.example", false),
            ("", "", false),
            ("a.example.", "a.example", false),
            ("a.example.", "a.example.", true),
            ("*", "a", false),
            ("a b", "A b", true),
        ] {
            assert_eq!(matches(pattern, host), expected, "{pattern} {host}");
        }
    }
}
