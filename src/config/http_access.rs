//! `--cors` and `--host-whitelist`: which web pages may send requests, and by which host names.
//!
//! A browser lets any page send a request to any address, and names the page in `Origin`. By DNS rebinding, a page can
//! also give its own host name to the member's address. So an origin that equals the request's host is the member's
//! own only if no stranger can control that name.

use super::raw::RawConfig;
use super::values::{self, NetAddress};
use super::{ConfigError, input, urls};
use std::net::IpAddr;
use std::sync::Arc;

/// The wildcard in `--cors` and `--host-whitelist`.
const ALL: &str = "*";

/// Access control for HTTP requests from browsers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrowserAccessPolicy {
    /// `--cors`: the foreign origins that may send requests and read the responses.
    origins: Vec<Arc<str>>,
    /// `--host-whitelist`: the hosts allowed in requests without TLS.
    hosts: Vec<String>,
    /// The hosts in the advertised URLs.
    advertised_hosts: Vec<String>,
}

impl BrowserAccessPolicy {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<BrowserAccessPolicy, ConfigError> {
        let mut origins = Vec::new();
        for origin in input::list(raw.get("cors")) {
            origins.extend(spellings(&origin)?);
        }
        let mut hosts = input::comma_list(raw.get("host-whitelist"));
        if hosts.is_empty() {
            hosts.push(ALL.to_string());
        }
        // Invalid URLs are reported elsewhere.
        let advertised = ["advertise-client-urls", "initial-advertise-peer-urls"].map(|flag| urls(raw, flag));
        let advertised_hosts = advertised.into_iter().flatten().flatten();
        let advertised_hosts = advertised_hosts.filter_map(|url| match url.address {
            NetAddress::Tcp { host, .. } => Some(host),
            NetAddress::Unix(_) => None,
        });
        Ok(BrowserAccessPolicy {
            origins,
            hosts,
            advertised_hosts: advertised_hosts.collect(),
        })
    }

    /// The `Access-Control-Allow-Origin` value for a request from `origin`, if `--cors` allows it.
    pub fn allowed_origin(&self, origin: Option<&[u8]>) -> Option<Arc<str>> {
        let matches = |allowed: &&Arc<str>| &***allowed == ALL || Some(allowed.as_bytes()) == origin;
        self.origins.iter().find(matches).cloned()
    }

    /// Whether a request without TLS may name this host.
    pub fn is_host_allowed(&self, host: &[u8]) -> bool {
        self.hosts.iter().any(|known| known == ALL || known.as_bytes() == host)
    }

    /// Whether a host is safe from DNS rebinding: an IP address, `localhost`, or a name in the member's settings.
    pub fn is_own_host(&self, host: &[u8]) -> bool {
        let Ok(host) = str::from_utf8(host) else { return false };
        let mut names = self.hosts.iter().chain(&self.advertised_hosts);
        host.parse::<IpAddr>().is_ok() || host == "localhost" || names.any(|name| name.eq_ignore_ascii_case(host))
    }
}

/// Both spellings of a CORS origin: with the scheme's default port, and without it, as browsers send it.
fn spellings(origin: &str) -> Result<Vec<Arc<str>>, ConfigError> {
    if origin == ALL {
        return Ok(vec![ALL.into()]);
    }
    let origin = origin.trim_end_matches('/').to_ascii_lowercase();
    let default_port = if values::uses_tls(&origin) { ":443" } else { ":80" };
    let url = values::url(&origin).or_else(|problem| values::url(&format!("{origin}{default_port}")).or(Err(problem)));
    let url = url.map_err(|problem| ConfigError::new(format!("--cors: {problem}")))?;
    let spellings = [Some(url.text.as_str()), url.text.strip_suffix(default_port)];
    Ok(spellings.into_iter().flatten().map(Arc::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{CommandLineAction, read};

    fn access(flags: &[&str]) -> Result<BrowserAccessPolicy, String> {
        match read(flags, []) {
            Ok(CommandLineAction::Start(raw)) => BrowserAccessPolicy::from_raw(&raw).map_err(|error| error.to_string()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn cors_allows_only_listed_origins_and_the_whitelist_all_hosts_by_default() {
        for (all, origin) in [
            (&[][..], None),
            (&["--cors=", "--host-whitelist="], None),
            (&["--cors=*", "--host-whitelist=a,*"], Some("*")),
        ] {
            let access = access(all).unwrap();
            assert_eq!(access.allowed_origin(None).as_deref(), origin, "{all:?}");
            assert!(access.is_host_allowed(b"") && access.is_host_allowed(b"b"), "{all:?}");
        }
        let some = access(&["--cors=http://a:1,HTTPS://b:2", "--host-whitelist=a, b"]).unwrap();
        let readers = |origin: &str| some.allowed_origin(Some(origin.as_bytes()));
        assert_eq!(readers("http://a:1").as_deref(), Some("http://a:1"));
        assert_eq!(readers("https://b:2").as_deref(), Some("https://b:2"));
        for other in ["", "*", "http://a", "http://a:12", "null"] {
            assert_eq!(readers(other), None, "{other}");
        }
        assert_eq!(some.allowed_origin(None), None);
        let usual = access(&["--cors=https://a:443,http://B/"]).unwrap();
        for origin in ["https://a", "https://a:443", "http://b", "http://b:80"] {
            assert_eq!(usual.allowed_origin(Some(origin.as_bytes())).as_deref(), Some(origin));
        }
        assert_eq!(usual.allowed_origin(Some(b"http://a")), None);
        assert!(some.is_host_allowed(b"a") && some.is_host_allowed(b"b"));
        assert!(!some.is_host_allowed(b"") && !some.is_host_allowed(b"A") && !some.is_host_allowed(b"a.b"));
        assert!(access(&["--cors=a"]).unwrap_err().starts_with("--cors: "));
    }
}
