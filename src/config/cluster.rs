//! `--initial-cluster` and related flags: the members of a new cluster, or of the cluster to join.

use super::ConfigError;
use super::raw::RawConfig;
use super::security::TlsSettings;
use super::urls::{self, NetAddress, Resolve, Url};
use super::{input, values};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// The cluster as the flags describe it. Ignored if a WAL exists, so that a member can be restarted with another name
/// or other URLs and an outdated flag, except with `--initial-cluster-state=auto`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialCluster {
    /// Peer URLs by member name, including this member. Empty if they are ignored.
    pub members: BTreeMap<String, Vec<String>>,
    /// Whether this member joins an existing cluster.
    pub exists: bool,
}

/// The local member's settings, which must be consistent with the initial cluster.
pub(super) struct LocalMember<'a> {
    /// `--name`.
    pub name: &'a str,
    /// `--initial-advertise-peer-urls`.
    pub peer_urls: &'a [String],
    /// Whether the member has a WAL, and so has run before.
    pub has_log: bool,
}

/// The subdirectory of the WAL directory, and of `member/snap`, in which an import or export builds its files.
pub const CONVERSION_DIRECTORY: &str = "converting";

/// Whether the directory contains a WAL, which means that the member has run before.
/// An interrupted import or export counts, because it may have moved the segments out.
pub fn has_log(wal_directory: &Path) -> bool {
    let names = std::fs::read_dir(wal_directory).into_iter().flatten().flatten();
    let mut names = names.map(|entry| entry.file_name());
    names.any(|name| name.to_string_lossy().ends_with(".wal") || name == CONVERSION_DIRECTORY)
}

/// Whether the member has run before, so that the flags of a bootstrap do not apply. If `--wal-dir` misses its WAL, the
/// file that tracks the last segment still shows that, and startup names the right flag.
pub(crate) fn has_run(data_directory: &Path, wal_directory: &Path) -> bool {
    let mut files = std::fs::read_dir(data_directory.join("member/snap"))
        .into_iter()
        .flatten()
        .flatten();
    has_log(wal_directory) || files.any(|file| file.file_name().as_encoded_bytes().starts_with(b"last-wal-"))
}

/// How the initial members are discovered if the flags do not list them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// DNS SRV records.
    Srv(SrvDiscovery),
    /// etcd's v3 discovery service.
    DiscoveryService(Box<DiscoveryService>),
}

/// `--discovery-srv` and `--discovery-srv-name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SrvDiscovery {
    /// The domain that has the DNS SRV records.
    pub domain: String,
    /// The suffix of the SRV service name. May be empty.
    pub name: String,
}

/// `--discovery-endpoints` and related flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoveryService {
    /// The client URLs of the discovery service.
    pub endpoints: Vec<Url>,
    /// TLS settings for endpoints that use TLS.
    pub tls: TlsSettings,
    /// `--discovery-token`, which identifies the new cluster.
    pub token: String,
    /// `--discovery-user` with its password.
    pub user: Option<(String, String)>,
    /// `--discovery-dial-timeout`.
    pub dial_timeout: Duration,
    /// `--discovery-request-timeout`.
    pub request_timeout: Duration,
}

impl Discovery {
    /// Reads the discovery flags. Returns `None` if discovery is not used.
    pub(super) fn from_raw(raw: &RawConfig, has_log: bool) -> Result<Option<Discovery>, ConfigError> {
        let invalid = |message: &str| Err(ConfigError::new(message.to_string()));
        let domain = raw.get("discovery-srv");
        let token = raw.get("discovery-token");
        let endpoints = input::list(raw.get("discovery-endpoints"));
        let set = [
            !raw.get("initial-cluster").is_empty(),
            !domain.is_empty(),
            !endpoints.is_empty(),
        ];
        if set.into_iter().filter(|set| *set).count() > 1 {
            return invalid(
                "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                 \"discovery-endpoints\" or \"discovery-srv\"",
            );
        }
        if token.is_empty() != endpoints.is_empty() {
            return invalid("both --discovery-token and --discovery-endpoints must be set");
        }
        if !domain.is_empty() {
            return Ok(Some(Discovery::Srv(SrvDiscovery {
                domain: domain.to_string(),
                name: raw.get("discovery-srv-name").to_string(),
            })));
        }
        if endpoints.is_empty() {
            return Ok(None);
        }
        if raw.get("initial-cluster-state") == "existing" && !has_log {
            return invalid("--discovery-endpoints must not be set when joining existing initial cluster");
        }
        let tls = TlsSettings::for_discovery(raw)?;
        let has_tls_flags = tls.key_pair.is_some() || tls.trusted_ca.is_some() || tls.insecure_skip_verify;
        let is_plain = super::boolean(raw, "discovery-insecure-transport")? && !has_tls_flags;
        let endpoints = endpoints.iter().map(|endpoint| url(endpoint, is_plain));
        let endpoints = endpoints.collect::<Result<Vec<Url>, _>>()?;
        let user = user(raw.get("discovery-user"), raw.get("discovery-password"));
        if !is_plain && user.is_some() && !endpoints.iter().all(Url::uses_tls) {
            return invalid(
                "--discovery-endpoints has an http:// URL, which would send the password in plain text although the \
                 other --discovery flags ask for TLS; use https://",
            );
        }
        Ok(Some(Discovery::DiscoveryService(Box::new(DiscoveryService {
            endpoints,
            tls,
            token: token.to_string(),
            user,
            dial_timeout: super::duration(raw, "discovery-dial-timeout")?,
            request_timeout: super::duration(raw, "discovery-request-timeout")?,
        }))))
    }
}

/// A user name and password, given separately or as `user:password`.
fn user(user: &str, password: &str) -> Option<(String, String)> {
    let (name, password) = match (user.split_once(':'), password) {
        (Some(both), "") => both,
        _ => (user, password),
    };
    (!name.is_empty()).then(|| (name.to_string(), password.to_string()))
}

/// Reads a discovery endpoint as etcd's client does: it may lack a scheme, and a path is ignored. Where the scheme
/// leaves it open, the endpoint uses TLS unless `is_plain`.
fn url(endpoint: &str, is_plain: bool) -> Result<Url, ConfigError> {
    let (text, address) = match endpoint.split_once("://") {
        _ if urls::has_unix_scheme(endpoint) => {
            let scheme = if is_plain { "unix:" } else { "unixs:" };
            (endpoint.replacen("unix:", scheme, 1), NetAddress::for_dial(endpoint))
        }
        Some((scheme, rest)) => {
            let text = format!("{scheme}://{}", rest.split('/').next().unwrap_or(rest));
            (text.clone(), NetAddress::for_dial(&text))
        }
        None if is_plain => (format!("http://{endpoint}"), NetAddress::from_address(endpoint)),
        None => (format!("https://{endpoint}"), NetAddress::from_address(endpoint)),
    };
    let address =
        address.map_err(|problem| ConfigError::new(format!("--discovery-endpoints: {problem}: {endpoint}")))?;
    Ok(Url { text, address })
}

impl InitialCluster {
    /// Reads and validates the initial cluster for the member `local`.
    pub(super) fn from_raw(
        raw: &RawConfig,
        local: &LocalMember,
        discovery: Option<&Discovery>,
    ) -> Result<InitialCluster, ConfigError> {
        let exists = exists(raw)?;
        if is_auto(raw) && discovery.is_some() {
            let problem = "--initial-cluster-state=auto does not work with discovery; use --initial-cluster";
            return Err(ConfigError::new(problem.to_string()));
        }
        if local.has_log && !is_auto(raw) {
            return Ok(InitialCluster {
                exists,
                ..Default::default()
            });
        }
        let mut cluster = InitialCluster::parse(raw.get("initial-cluster"), exists)?;
        if cluster.members.is_empty() {
            // Without `--initial-cluster`, this is the only member unless discovery finds others later.
            cluster.members.insert(local.name.to_string(), local.peer_urls.to_vec());
        }
        if discovery.is_none() {
            cluster.check(local.name, local.peer_urls)?;
        }
        Ok(cluster)
    }

    /// Parses the value of `--initial-cluster`: `name=URL,name=URL`.
    pub fn parse(text: &str, exists: bool) -> Result<InitialCluster, ConfigError> {
        let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for pair in values::member_pairs(text) {
            let Some((member, url)) = pair.split_once('=') else {
                return Err(ConfigError::new(format!(
                    "--initial-cluster: {pair:?} is not of the form name=URL"
                )));
            };
            let url = values::url(url).map_err(|problem| ConfigError::new(format!("--initial-cluster: {problem}")))?;
            members.entry(member.to_string()).or_default().push(url.text);
        }
        members.values_mut().for_each(|urls| urls.sort());
        Ok(InitialCluster { members, exists })
    }

    /// Checks that the cluster lists this member with its advertised URLs. A joining member is identified by the URLs
    /// that the cluster has for it, whatever it advertises. Resolves no names: that is left to
    /// [`Self::check_addresses`].
    pub fn check(&self, name: &str, advertised: &[String]) -> Result<(), ConfigError> {
        let Some(named) = self.members.get(name) else {
            let names: Vec<_> = self.members.keys().map(String::as_str).collect();
            return Err(ConfigError::new(format!(
                "--initial-cluster does not name this member: --name is {name:?}, but it lists {}",
                names.join(", ")
            )));
        };
        if !self.exists && named.len() > advertised.len() {
            return Err(ConfigError::new(format!(
                "--initial-cluster gives the name {name} to {}, but --initial-advertise-peer-urls={}; give each member \
                a unique name, or advertise all of this member's URLs",
                named.join(" and to "),
                advertised.join(",")
            )));
        }
        let mut needs_lookup = false;
        let compared = self.check_addresses(name, advertised, &mut |_, _| {
            needs_lookup = true;
            Vec::new()
        });
        if !needs_lookup {
            compared?;
        }
        self.clone().with_unique_urls().map(drop)
    }

    /// Checks that this member's URLs in a new cluster resolve to the same addresses as its advertised URLs.
    pub fn check_addresses(&self, name: &str, advertised: &[String], resolve: Resolve<'_>) -> Result<(), ConfigError> {
        let named = self.members.get(name).map_or(&[][..], Vec::as_slice);
        if self.exists || urls::are_same_member(named, advertised, resolve) {
            return Ok(());
        }
        Err(ConfigError::new(format!(
            "--initial-cluster has {name}={} but --initial-advertise-peer-urls={}; make them equal, or have them \
             resolve to the same addresses",
            named.join(","),
            advertised.join(",")
        )))
    }

    /// Warns about names repeated in `--initial-cluster`: as in etcd, they mean one member with several URLs.
    pub(super) fn warnings(&self) -> Vec<String> {
        let several = self.members.iter().filter(|(_, urls)| urls.len() > 1);
        let warning = |(name, urls): (&String, &Vec<String>)| {
            let urls = urls.join(" and ");
            format!(
                "--initial-cluster names {name} more than once: treating {urls} as one member; names must be unique"
            )
        };
        several.map(warning).collect()
    }

    /// Fails if a peer URL occurs twice in the initial cluster.
    pub fn with_unique_urls(self) -> Result<InitialCluster, ConfigError> {
        let mut urls: Vec<&String> = self.members.values().flatten().collect();
        urls.sort();
        match urls.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => Err(ConfigError::new(format!(
                "the initial cluster has the URL {} twice; each member needs its own",
                pair[0]
            ))),
            None => Ok(self),
        }
    }

    /// The peer URLs of all members but `name`.
    pub fn others(&self, name: &str) -> impl Iterator<Item = &String> {
        let others = self.members.iter().filter(move |(member, _)| *member != name);
        others.flat_map(|(_, urls)| urls)
    }
}

/// Whether the members assemble their cluster by themselves.
pub(super) fn is_auto(raw: &RawConfig) -> bool {
    raw.get("initial-cluster-state") == "auto"
}

/// `--initial-cluster-state`: whether the cluster already exists.
pub(super) fn exists(raw: &RawConfig) -> Result<bool, ConfigError> {
    match raw.get("initial-cluster-state") {
        "new" | "auto" => Ok(false),
        "existing" => Ok(true),
        other => {
            let text = format!("--initial-cluster-state: {other:?} is not one of new, existing, auto");
            Err(ConfigError::new(text))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{CommandLineAction, read};

    #[test]
    fn discovery_sends_no_password_in_plain_text_if_tls_is_requested() {
        let discovery = |flag: &str| {
            let flags = [
                "--discovery-endpoints=http://a:1",
                "--discovery-token=t",
                "--discovery-user=u:p",
                flag,
            ];
            let Ok(CommandLineAction::Start(raw)) = read(flags, []) else {
                panic!("{flag}");
            };
            Discovery::from_raw(&raw, false)
        };
        assert!(discovery("--name=a").is_ok());
        for flag in ["--discovery-cacert=ca", "--discovery-insecure-transport=false"] {
            assert!(discovery(flag).unwrap_err().to_string().contains("plain text"));
        }
    }

    #[test]
    fn discovery_endpoints_parse_like_the_etcd_client() {
        for (endpoint, flag, address, uses_tls) in [
            ("a:1", "--name=a", "a:1", false),
            ("a:http", "--discovery-cacert=ca", "a:80", true),
            (
                "[fe80::1%lo]:1",
                "--discovery-insecure-transport=false",
                "[fe80::1%lo]:1",
                true,
            ),
            ("http://a:1/path", "--discovery-cacert=ca", "a:1", false),
            ("HTTPS://a:1/", "--name=a", "a:1", true),
            ("unix:a.sock", "--name=a", "a.sock", false),
            (
                "unix:///a.sock",
                "--discovery-insecure-skip-tls-verify",
                "/a.sock",
                true,
            ),
        ] {
            let endpoints = format!("--discovery-endpoints={endpoint}");
            let Ok(CommandLineAction::Start(raw)) = read([&*endpoints, "--discovery-token=t", flag], []) else {
                panic!("{endpoint} {flag}");
            };
            let Ok(Some(Discovery::DiscoveryService(registry))) = Discovery::from_raw(&raw, false) else {
                panic!("{endpoint}");
            };
            let url = &registry.endpoints[0];
            assert_eq!((&*url.address.to_string(), url.uses_tls()), (address, uses_tls));
        }
    }
}
