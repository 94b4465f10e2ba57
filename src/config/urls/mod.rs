//! URLs and `host:port` addresses, read as Go's `net/url` and `net` read them.
//!
//! Member IDs are hashes of URLs as Go prints them, and etcd members panic at a peer URL that Go refuses. So both the
//! grammar and the canonical text have to be Go's.

mod error;
pub mod hosts_file;
mod syntax;
#[cfg(test)]
mod tests;

pub use error::{HostError, InvalidUrl, UrlError};
pub use syntax::literal_address;

use hosts_file::HostsFile;
use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use syntax::{ParsedUrl, ip_and_zone, split_host_port};

/// A URL that this server listens on or advertises.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// The URL in canonical form, as Go prints it.
    pub text: String,
    /// The address to bind. A URL with an empty port gets port 0.
    pub address: NetAddress,
}

/// The address that a URL names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NetAddress {
    /// A TCP host and port.
    Tcp {
        /// A name, an IP address without brackets and possibly with `%zone`, or empty for this machine.
        host: String,
        /// The TCP port.
        port: u16,
    },
    /// A Unix socket path.
    Unix(PathBuf),
}

impl NetAddress {
    /// The address to dial for a URL. The URL may come from a peer, and its host goes into request headers, so it is
    /// validated. The error does not repeat the URL.
    pub fn for_dial(text: &str) -> Result<NetAddress, UrlError> {
        let text = text.trim();
        let bare = text.strip_suffix('/').filter(|_| !has_unix_scheme(text));
        let text = bare.unwrap_or(text);
        let address = read(text, default_port(text)).map(|url| url.address);
        match address.or_else(|problem| legacy_address(text).ok_or(problem))? {
            NetAddress::Unix(path) if path.as_os_str().is_empty() => Err(UrlError::NoSocket),
            address => Ok(address),
        }
    }

    /// Reads an address as Go's `net.Dial` does: `host:port`, where the port may be the name of a service.
    pub fn from_address(address: &str) -> Result<NetAddress, UrlError> {
        let (host, port) = split_host_port(address).ok_or(UrlError::NotHostAndPort)?;
        if host.contains(|letter: char| letter.is_control() || " /@".contains(letter)) {
            return Err(UrlError::InvalidHost);
        }
        let by_name = || service_port(&std::fs::read_to_string("/etc/services").unwrap_or_default(), port);
        let port = port.parse().ok().or_else(by_name).ok_or(UrlError::InvalidPort)?;
        let host = host.to_string();
        Ok(NetAddress::Tcp { host, port })
    }

    /// Reads a gRPC target: `host:port`, `dns:///host:port`, `passthrough:///host:port` or a URL.
    pub(crate) fn from_grpc_target(target: &str) -> Result<NetAddress, UrlError> {
        let mut resolvers = ["dns:///", "passthrough:///", "dns:"].into_iter();
        let address = resolvers.find_map(|resolver| target.strip_prefix(resolver));
        let address = address.unwrap_or(target).replacen("%25", "%", 1);
        if has_unix_scheme(target) || address.contains("://") {
            return NetAddress::for_dial(target);
        }
        if ip_and_zone(&address).is_some() {
            return Ok(NetAddress::Tcp {
                host: address,
                port: GRPC_DEFAULT_PORT,
            });
        }
        match split_host_port(&address) {
            None if !address.is_empty() => NetAddress::from_address(&format!("{address}:{GRPC_DEFAULT_PORT}")),
            _ => NetAddress::from_address(&address),
        }
    }

    /// The host that a server certificate has to name.
    pub fn host(&self) -> &str {
        match self {
            NetAddress::Tcp { host, .. } if host.contains(':') => host.split('%').next().unwrap_or(host),
            NetAddress::Tcp { host, .. } if !host.is_empty() => host,
            _ => "localhost",
        }
    }

    /// The value of a request's Host header, without the IPv6 zone, which is only meaningful locally.
    pub fn authority(&self) -> String {
        match self {
            NetAddress::Tcp { port, .. } => join_host_port(self.host(), *port),
            NetAddress::Unix(_) => "localhost".to_string(),
        }
    }
}

impl fmt::Display for NetAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NetAddress::Tcp { host, port } => formatter.write_str(&join_host_port(host, *port)),
            NetAddress::Unix(path) => write!(formatter, "{}", path.display()),
        }
    }
}

/// The port of a gRPC target that has none.
const GRPC_DEFAULT_PORT: u16 = 443;

fn join_host_port(host: &str, port: u16) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

/// Finds a TCP service in the text of services(5).
fn service_port(services: &str, name: &str) -> Option<u16> {
    // Go knows these services without /etc/services, which small container images lack.
    let mut lines = services.lines().chain(["http 80/tcp", "https 443/tcp"]);
    lines.find_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let first = words.next()?;
        let port = words.next()?.strip_suffix("/tcp")?;
        let is_named = words.chain([first]).any(|word| word.eq_ignore_ascii_case(name));
        port.parse().ok().filter(|_| is_named)
    })
}

fn has_scheme(url: &str, schemes: [&str; 2]) -> bool {
    let scheme = url.trim_start().split_once(':').map_or("", |(scheme, _)| scheme);
    schemes.iter().any(|known| scheme.eq_ignore_ascii_case(known))
}

/// Whether a URL names a Unix socket.
pub(crate) fn has_unix_scheme(url: &str) -> bool {
    has_scheme(url, ["unix", "unixs"])
}

/// Whether a URL uses TLS.
pub fn uses_tls(url: &str) -> bool {
    has_scheme(url, ["https", "unixs"])
}

fn default_port(url: &str) -> u16 {
    if uses_tls(url) { 443 } else { 80 }
}

/// Reads a URL by the rules of etcd's `types.NewURLs`. `empty_port` stands for the port of `http://host:`.
fn read(text: &str, empty_port: u16) -> Result<Url, UrlError> {
    if !has_unix_scheme(text) && !has_scheme(text, ["http", "https"]) {
        return Err(if text.contains("://") {
            UrlError::UnknownScheme
        } else {
            UrlError::NoScheme
        });
    }
    let parsed = ParsedUrl::new(text)?;
    let address = if has_unix_scheme(text) {
        NetAddress::Unix(parsed.socket_path())
    } else {
        let host = String::from_utf8_lossy(&parsed.host);
        let (host, port) = split_host_port(&host).ok_or(UrlError::UrlNotHostAndPort)?;
        if !parsed.path.is_empty() {
            return Err(UrlError::HasPath);
        }
        let port = match port {
            "" => empty_port,
            digits => digits.parse().map_err(|_| UrlError::InvalidUrlPort)?,
        };
        let host = host.to_string();
        NetAddress::Tcp { host, port }
    };
    let text = parsed.canonical;
    Ok(Url { text, address })
}

/// Parses URL forms that Go refuses but earlier versions of ringd accepted, and that flags and data directories may
/// therefore hold: an unescaped IPv6 zone, missing or needless brackets, any character in the name of a socket.
fn legacy_address(text: &str) -> Option<NetAddress> {
    let rest = text.split_once("://")?.1;
    if has_unix_scheme(text) {
        return (!rest.contains(['%', '?', '#'])).then(|| NetAddress::Unix(rest.into()));
    }
    let (host, port) = rest.rsplit_once(':')?;
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host = bracketed.unwrap_or(host);
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || ".-_:%".contains(letter);
    let is_host = ip_and_zone(host).is_some() || bracketed.is_some() && !host.contains([':', '%']);
    let is_clean = host.chars().all(is_plain) && host.matches('%').count() <= 1;
    let is_usable = has_scheme(text, ["http", "https"]) && is_host && is_clean;
    let host = host.to_string();
    let port = port.parse().ok()?;
    is_usable.then_some(NetAddress::Tcp { host, port })
}

/// Parses a URL that etcd members can parse too. Used for membership changes.
pub fn strict_url(text: &str) -> Result<Url, InvalidUrl> {
    let text = text.trim();
    read(text, 0).map_err(|problem| InvalidUrl {
        problem,
        url: text.to_string(),
    })
}

/// Reads the URL of a flag: `http://host:port` or `unix://path`, or `https` or `unixs` for TLS.
pub fn url(text: &str) -> Result<Url, InvalidUrl> {
    strict_url(text).or_else(|problem| {
        let legacy = legacy_address(text.trim()).zip(text.trim().split_once(':'));
        let (address, (scheme, rest)) = legacy.ok_or(problem)?;
        let text = format!("{}:{rest}", scheme.to_ascii_lowercase());
        Ok(Url { text, address })
    })
}

impl Url {
    /// Whether the URL uses TLS.
    pub fn uses_tls(&self) -> bool {
        uses_tls(&self.text)
    }

    /// Whether the URL's address can be bound: as in etcd, `localhost` is the only host name that can.
    pub(crate) fn is_bindable(&self) -> bool {
        match &self.address {
            NetAddress::Unix(path) => !path.as_os_str().is_empty(),
            NetAddress::Tcp { host, .. } => matches!(host.as_str(), "" | "localhost") || ip_and_zone(host).is_some(),
        }
    }
}

/// The socket address to bind for a host; IPv4 is preferred.
pub fn bind_address(host: &str, port: u16) -> Result<SocketAddr, HostError> {
    if let Some(address) = literal_address(host, port) {
        return address;
    }
    if host.is_empty() {
        return Ok((Ipv4Addr::UNSPECIFIED, port).into());
    }
    if host != "localhost" {
        return Err(HostError::NotBindable {
            host: host.to_string(),
            port,
        });
    }
    let listed = HostsFile::of_system().addresses(host);
    if let Some(address) = listed.into_iter().find(SocketAddr::is_ipv4) {
        return Ok(SocketAddr::new(address.ip(), port));
    }
    // An empty root has no resolver, and the default URLs must work there too.
    let found = (host, port).to_socket_addrs().into_iter().flatten();
    let first = found.min_by_key(SocketAddr::is_ipv6);
    Ok(first.unwrap_or((Ipv4Addr::LOCALHOST, port).into()))
}

/// The addresses to dial for a host that is an IP address or empty; `None` for a DNS name.
pub fn literal_addresses(host: &str, port: u16) -> Option<Result<Vec<SocketAddr>, HostError>> {
    // An empty host and `::` both mean this machine, by whichever address family it listens on.
    if host.is_empty() || host.parse() == Ok(Ipv6Addr::UNSPECIFIED) {
        let loopback = [(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()];
        return Some(Ok(loopback.into()));
    }
    Some(literal_address(host, port)?.map(|address| vec![address]))
}

/// Resolves a host name and port. Returns no addresses if the name is unknown.
pub type Resolve<'a> = &'a mut dyn FnMut(&str, u16) -> Vec<SocketAddr>;

/// Whether two URL lists refer to the same member. `resolve` is called only if comparing the text is inconclusive.
pub fn are_same_member(some: &[String], others: &[String], resolve: Resolve<'_>) -> bool {
    let mut is_among = |url: &String, urls: &[String]| {
        urls.iter().any(|other| is_same(url, other, &mut |_, _| Vec::new()))
            || urls.iter().any(|other| is_same(url, other, resolve))
    };
    some.len() == others.len()
        && some.iter().all(|url| is_among(url, others))
        && others.iter().all(|url| is_among(url, some))
}

fn is_same(one: &str, other: &str, resolve: Resolve<'_>) -> bool {
    let mut addresses = |host: &str, port| match literal_addresses(host, port) {
        Some(literal) => literal.unwrap_or_default(),
        None => resolve(host, port),
    };
    match (NetAddress::for_dial(one), NetAddress::for_dial(other)) {
        (
            Ok(NetAddress::Tcp { host, port }),
            Ok(NetAddress::Tcp {
                host: name,
                port: number,
            }),
        ) if port == number => {
            host.eq_ignore_ascii_case(&name) || {
                let these = addresses(&host, port);
                let those = addresses(&name, port);
                these.iter().any(|address| those.contains(address))
            }
        }
        (Ok(one), Ok(other)) => one == other,
        _ => one == other,
    }
}
