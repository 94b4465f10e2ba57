//! Whether a certificate is of a host, by Go's rules.

use super::certificate::Certificate;
use rustls::pki_types::CertificateDer;
use std::io;
use std::net::IpAddr;

/// Who knows the names and addresses of hosts. Asking may take long.
pub trait HostNames {
    /// The names of an address.
    fn names(&self, address: IpAddr) -> io::Result<Vec<String>>;
    /// The addresses of a name.
    fn addresses(&self, name: &str) -> io::Result<Vec<IpAddr>>;
}

/// Whether a certificate names a host, which may be an address.
pub(super) fn is_named(certificate: &Certificate, host: &str) -> bool {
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

/// Whether a name fits a certificate's, whose first label may be a `*`. What is no name of a host fits itself alone.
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

/// Whether who connects from `address` may show this certificate: one that names addresses or hosts must name its own,
/// by whatever name others know it.
pub fn is_of_host(shown: &CertificateDer<'_>, address: IpAddr, known: &dyn HostNames) -> Result<(), String> {
    let certificate = Certificate::parse(shown).map_err(|error| error.to_string())?;
    let names = &certificate.names;
    let address = address.to_canonical();
    if names.hosts.is_empty() && names.addresses.is_empty() || names.addresses.contains(&address) {
        return Ok(());
    }
    let (wildcards, hosts): (Vec<&String>, Vec<&String>) = names.hosts.iter().partition(|host| host.starts_with("*."));
    let mut problem = String::new();
    if !names.hosts.is_empty() {
        match known.names(address) {
            Ok(found) => {
                let is_one = |name: &String| {
                    let name = name.strip_suffix('.').unwrap_or(name);
                    hosts.iter().any(|host| *host == name) || wildcards.iter().any(|host| name.ends_with(&host[1..]))
                };
                if found.iter().any(is_one) {
                    return Ok(());
                }
            }
            Err(error) => problem = format!(" ({error})"),
        }
        for host in &hosts {
            match known.addresses(host) {
                Ok(found) if found.contains(&address) => return Ok(()),
                Ok(_) => {}
                Err(error) => problem = format!(" ({error})"),
            }
        }
    }
    Err(format!(
        "its certificate is of {:?} and {:?}, and none of these is {address}{problem}",
        names.hosts, names.addresses
    ))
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
