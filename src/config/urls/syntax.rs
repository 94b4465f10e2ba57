//! The grammar of Go's `url.Parse` and `net.SplitHostPort`, and the text that `URL.String` prints.
//!
//! The `url` crate follows the WHATWG standard, which refuses zones, drops default ports and adds a path.

use super::error::{HostError, UrlError};
use std::ffi::OsString;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// Besides letters, digits and `-_.~`, the characters that each part of a URL is printed with unescaped.
const IN_HOST: &[u8] = b"!$&'()*+,;=:[]<>\"";
const IN_USER: &[u8] = b"$&+,;=";
const IN_PATH: &[u8] = b"$&+,/:;=@";
const IN_FRAGMENT: &[u8] = b"$&+,/:;=?@!()*";
/// A URL's path or fragment is printed unchanged if these are its only special characters.
const KEPT: &[u8] = b"!$&'()*+,;=:@[]%/?";
/// The special characters that may appear in a URL's user name and password.
const GIVEN_IN_USER: &[u8] = b":!$&'()*+,;=%@";

/// The parts of a URL that ringd uses.
pub(super) struct ParsedUrl {
    /// The URL as Go prints it.
    pub canonical: String,
    /// The URL's host and port, unescaped.
    pub host: Vec<u8>,
    /// The URL's path, unescaped.
    pub path: Vec<u8>,
    /// The text after the scheme, if it does not begin with a slash, as in `unix:name` (Go's `URL.Opaque`).
    opaque: String,
}

impl ParsedUrl {
    /// Parses a URL that has a scheme.
    pub(super) fn new(text: &str) -> Result<ParsedUrl, UrlError> {
        let (text, fragment) = text.split_once('#').unwrap_or((text, ""));
        if text.contains(|letter: char| letter.is_ascii_control()) {
            return Err(UrlError::ControlCharacter);
        }
        let (scheme, rest) = text.split_once(':').ok_or(UrlError::NoColon)?;
        let scheme = scheme.to_ascii_lowercase();
        let (mut rest, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
        let mut canonical = format!("{scheme}:");
        let mut host = Vec::new();
        let mut opaque = "";
        if let Some(after) = rest.strip_prefix("//") {
            let authority;
            (authority, rest) = after.split_at(after.find('/').unwrap_or(after.len()));
            let (user, given_host) = match authority.rsplit_once('@') {
                Some((user, host)) => (canonical_user(user)?, host),
                None => (String::new(), authority),
            };
            host = read_host(&scheme, given_host)?;
            if !after.is_empty() {
                canonical += &format!("//{user}{}", escape(&host, IN_HOST));
            }
        } else if !rest.starts_with('/') {
            opaque = std::mem::take(&mut rest);
        }
        canonical += &format!("{opaque}{}{query}", respell(rest, IN_PATH)?);
        if !fragment.is_empty() {
            canonical += &format!("#{}", respell(fragment, IN_FRAGMENT)?);
        }
        Ok(ParsedUrl {
            canonical,
            host,
            path: unescape(rest, |_| true)?,
            opaque: opaque.to_string(),
        })
    }

    /// The socket that a `unix` URL names: host and path together, as in etcd. etcd's clients read `unix:name` as a
    /// relative path.
    pub(super) fn socket_path(&self) -> PathBuf {
        OsString::from_vec([self.opaque.as_bytes(), &self.host, &self.path].concat()).into()
    }
}

fn canonical_user(user: &str) -> Result<String, UrlError> {
    if !user.bytes().all(|byte| is_plain(byte, GIVEN_IN_USER)) {
        return Err(UrlError::InvalidUser);
    }
    let parts = user.splitn(2, ':');
    let parts = parts.map(|part| unescape(part, |_| true).map(|part| escape(&part, IN_USER)));
    Ok(parts.collect::<Result<Vec<_>, _>>()?.join(":") + "@")
}

fn read_host(scheme: &str, text: &str) -> Result<Vec<u8>, UrlError> {
    let is_invalid = |byte: u8| byte.is_ascii() && byte != b'%' && !is_plain(byte, IN_HOST);
    if text.bytes().any(is_invalid) {
        return Err(UrlError::InvalidHost);
    }
    let end = match text.rfind('[') {
        Some(0) => Some(text.rfind(']').ok_or(UrlError::InvalidIpv6)? + 1),
        Some(_) => return Err(UrlError::InvalidIpv6),
        None if scheme.starts_with("http") => text.find(':'),
        None => text.rfind(':'),
    };
    let (name, port) = text.split_at(end.unwrap_or(text.len()));
    let is_number = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit());
    if !port.is_empty() && !port.strip_prefix(':').is_some_and(is_number) {
        return Err(UrlError::InvalidUrlPort);
    }
    let is_bracketed = name.starts_with('[');
    let (name, zone) = name.split_at(name.find("%25").filter(|_| is_bracketed).unwrap_or(name.len()));
    let mut host = unescape(name, |byte| !byte.is_ascii() || byte == b'%')?;
    host.extend(unescape(zone, |byte| b"% ".contains(&byte) || is_plain(byte, IN_HOST))?);
    if is_bracketed {
        let inner = String::from_utf8_lossy(&host[1..host.len() - 1]);
        ip_and_zone(&inner)
            .filter(|(ip, _)| ip.is_ipv6())
            .ok_or(UrlError::InvalidIpv6)?;
    }
    host.extend(port.bytes());
    Ok(host)
}

fn is_plain(byte: u8, special: &[u8]) -> bool {
    byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) || special.contains(&byte)
}

fn escape(bytes: &[u8], special: &[u8]) -> String {
    let escaped = bytes.iter().map(|byte| match is_plain(*byte, special) {
        true => char::from(*byte).to_string(),
        false => format!("%{byte:02X}"),
    });
    escaped.collect()
}

/// Decodes `%XX`, for the bytes that `may_be_escaped` in this part of a URL.
fn unescape(text: &str, may_be_escaped: impl Fn(u8) -> bool) -> Result<Vec<u8>, UrlError> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut given = text.bytes();
    while let Some(byte) = given.next() {
        if byte != b'%' {
            bytes.push(byte);
            continue;
        }
        let mut digit = || char::from(given.next()?).to_digit(16);
        let byte = digit().zip(digit()).map(|(high, low)| (high * 16 + low) as u8);
        let byte = byte.filter(|byte| may_be_escaped(*byte));
        bytes.push(byte.ok_or(UrlError::InvalidEscape)?);
    }
    Ok(bytes)
}

/// A URL's path or fragment as Go prints it.
fn respell(text: &str, special: &[u8]) -> Result<String, UrlError> {
    let bytes = unescape(text, |_| true)?;
    Ok(match text.bytes().all(|byte| is_plain(byte, KEPT)) {
        true => text.to_string(),
        false => escape(&bytes, special),
    })
}

/// Reads an IP address. Only IPv6 addresses have zones.
pub(super) fn ip_and_zone(host: &str) -> Option<(IpAddr, Option<&str>)> {
    match host.split_once('%') {
        None => Some((host.parse().ok()?, None)),
        Some((_, "")) => None,
        Some((ip, zone)) => Some((ip.parse::<Ipv6Addr>().ok()?.into(), Some(zone))),
    }
}

/// The socket address of an IP literal, with or without a zone. Returns `None` for a host name, without a lookup.
pub fn literal_address(host: &str, port: u16) -> Option<Result<SocketAddr, HostError>> {
    Some(match ip_and_zone(host)? {
        (IpAddr::V6(ip), Some(zone)) if ip.is_unicast_link_local() => {
            // The C library turns the name of an interface into its index.
            let found = (host, port).to_socket_addrs().ok().and_then(|mut found| found.next());
            found.ok_or_else(|| HostError::NoInterface {
                host: host.to_string(),
                zone: zone.to_string(),
            })
        }
        // The kernel ignores the IPv6 zone of an address that is not link-local.
        (ip, _) => Ok(SocketAddr::new(ip.to_canonical(), port)),
    })
}

/// Splits `host:port` or `[host]:port`. Either part may be empty.
pub(super) fn split_host_port(address: &str) -> Option<(&str, &str)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = match host.strip_prefix('[') {
        Some(host) => host.strip_suffix(']')?,
        None if host.contains(':') => return None,
        None => host,
    };
    (!host.contains(['[', ']']) && !port.contains(['[', ']'])).then_some((host, port))
}
