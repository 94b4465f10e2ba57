//! `--cors` and `--host-whitelist`: the allowed CORS origins and `Host` headers.

use super::raw::RawConfig;
use super::{ConfigError, input, urls};
use std::sync::Arc;

/// The wildcard in `--cors` and `--host-whitelist`. An empty list also allows everything.
const ALL: &str = "*";

/// Access control for HTTP requests from browsers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrowserAccessPolicy {
    /// `--cors`: the origins that may read responses.
    origins: Vec<Arc<str>>,
    /// `--host-whitelist`: the hosts allowed in requests without TLS.
    hosts: Vec<String>,
}

impl BrowserAccessPolicy {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<BrowserAccessPolicy, ConfigError> {
        let origins = match raw.get("cors") {
            "" | ALL => vec![ALL.into()],
            _ => {
                let named = urls(raw, "cors")?.into_iter();
                named.flat_map(|url| spellings(&url.text)).collect()
            }
        };
        let mut hosts = input::comma_list(raw.get("host-whitelist"));
        if hosts.is_empty() {
            hosts.push(ALL.to_string());
        }
        Ok(BrowserAccessPolicy { origins, hosts })
    }

    /// The `Access-Control-Allow-Origin` value for a request from `origin`, if it is allowed.
    pub fn allowed_origin(&self, origin: Option<&[u8]>) -> Option<Arc<str>> {
        let matches = |allowed: &&Arc<str>| &***allowed == ALL || Some(allowed.as_bytes()) == origin;
        self.origins.iter().find(matches).cloned()
    }

    /// Whether a request without TLS may name this host.
    pub fn is_host_allowed(&self, host: &[u8]) -> bool {
        self.hosts.iter().any(|known| known == ALL || known.as_bytes() == host)
    }
}

/// Both spellings of a CORS origin: as configured, and without the scheme's default port, as browsers send it.
fn spellings(origin: &str) -> Vec<Arc<str>> {
    let without_port = match origin.split_once("://") {
        Some(("https", _)) => origin.strip_suffix(":443"),
        Some(("http", _)) => origin.strip_suffix(":80"),
        _ => None,
    };
    [Some(origin), without_port]
        .into_iter()
        .flatten()
        .map(Arc::from)
        .collect()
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
    fn cors_and_host_lists_match_like_etcd() {
        for all in [
            &[][..],
            &["--cors=", "--host-whitelist="],
            &["--cors=*", "--host-whitelist=a,*"],
        ] {
            let access = access(all).unwrap();
            assert_eq!(access.allowed_origin(None).as_deref(), Some("*"), "{all:?}");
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
        let usual = access(&["--cors=https://a:443,http://b:80"]).unwrap();
        for origin in ["https://a", "https://a:443", "http://b", "http://b:80"] {
            assert_eq!(usual.allowed_origin(Some(origin.as_bytes())).as_deref(), Some(origin));
        }
        assert_eq!(usual.allowed_origin(Some(b"http://a")), None);
        assert!(some.is_host_allowed(b"a") && some.is_host_allowed(b"b"));
        assert!(!some.is_host_allowed(b"") && !some.is_host_allowed(b"A") && !some.is_host_allowed(b"a.b"));
        assert!(access(&["--cors=a"]).unwrap_err().starts_with("--cors: "));
    }
}
