//! Subject alternative names, and their syntax as Go's `crypto/x509` checks it.

use super::der::{CONTEXT, DerReader, SEQUENCE};
use std::net::{IpAddr, Ipv6Addr};

pub(super) const EMAIL: u8 = CONTEXT + 1;
pub(super) const DNS: u8 = CONTEXT + 2;
pub(super) const URI: u8 = CONTEXT + 6;
pub(super) const IP: u8 = CONTEXT + 7;

/// The subject alternative names of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SubjectAltNames {
    pub hosts: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub emails: Vec<String>,
    /// The host and port of each URI; empty for a URI without a host.
    pub uri_hosts: Vec<String>,
}

impl SubjectAltNames {
    /// Parses a subject alternative name extension. Kinds other than DNS, IP, email and URI are ignored.
    pub(super) fn parse(mut value: DerReader<'_>) -> Option<SubjectAltNames> {
        let mut names = SubjectAltNames::default();
        for (tag, name) in value.read(SEQUENCE)?.all(DerReader::any)? {
            match tag {
                DNS => names.hosts.push(ascii(name)?.to_string()),
                EMAIL => names.emails.push(ascii(name)?.to_string()),
                URI => names.uri_hosts.push(uri_host(ascii(name)?)?.to_string()),
                IP => names.addresses.push(address(name)?),
                _ => {}
            }
        }
        Some(names)
    }
}

pub(super) fn ascii(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| text.is_ascii())
}

pub(super) fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Whether a domain is empty, or has only non-empty labels of visible characters.
pub(super) fn is_domain(text: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    text.is_empty() || text.split('.').all(is_label)
}

fn consists_of(text: &str, symbols: &str) -> bool {
    text.chars()
        .all(|char| char.is_ascii_alphanumeric() || symbols.contains(char))
}

/// The unquoted local part and the domain of an RFC 2821 mailbox.
pub(super) fn mailbox(text: &str) -> Option<(String, &str)> {
    let is_quoted = text.starts_with('"');
    let mut local = String::new();
    let mut chars = text[usize::from(is_quoted)..].chars();
    let domain = loop {
        let char = match (chars.next()?, is_quoted) {
            ('"', true) => break chars.as_str().strip_prefix('@')?,
            ('@', false) => break chars.as_str(),
            ('\\', true) => chars.next().filter(|char| !"\0\n\r".contains(*char))?,
            ('\\', false) => chars.next()?,
            (char, true) if !"\0\t\n\r".contains(char) => char,
            (char, false) if char.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~.".contains(char) => char,
            _ => return None,
        };
        local.push(char);
    };
    let is_valid = is_quoted || local.split('.').all(|atom| !atom.is_empty());
    (is_valid && is_domain(domain)).then_some((local, domain))
}

/// The host and port of a valid URI reference.
fn uri_host(uri: &str) -> Option<&str> {
    let (uri, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    if uri.bytes().any(|byte| byte.is_ascii_control()) || !has_valid_escapes(fragment) {
        return None;
    }
    let uri = uri.split_once('?').map_or(uri, |(before, _)| before);
    let (scheme, rest) = match uri.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) {
        None => ("", uri),
        Some((scheme, rest)) if scheme.starts_with(char::is_alphabetic) && consists_of(scheme, "+-.") => (scheme, rest),
        Some(_) => return None,
    };
    let is_opaque = !scheme.is_empty() && !rest.starts_with('/');
    if !is_opaque && !has_valid_escapes(rest) {
        return None;
    }
    let authority = rest.strip_prefix("//").and_then(|rest| rest.split('/').next());
    let authority = authority.unwrap_or_default();
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    let is_valid = match host.strip_prefix('[') {
        Some(literal) => {
            let (address, port) = literal.rsplit_once(']')?;
            let address = address.split_once("%25").map_or(address, |(address, _zone)| address);
            address.parse::<Ipv6Addr>().is_ok() && (port.is_empty() || port.strip_prefix(':').is_some_and(is_port))
        }
        None => {
            let is_http = ["http", "https"].iter().any(|http| scheme.eq_ignore_ascii_case(http));
            let split = if is_http {
                host.split_once(':')
            } else {
                host.rsplit_once(':')
            };
            split.is_none_or(|(_, port)| is_port(port)) && consists_of(host, "-_.~!$&'()*+,;=:]<>\"")
        }
    };
    (is_valid && is_domain(host) && consists_of(user, "-._:~!$&'()*+,;=%@")).then_some(host)
}

fn has_valid_escapes(text: &str) -> bool {
    let is_hex = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    text.split('%').skip(1).all(|rest| rest.get(..2).is_some_and(is_hex))
}
