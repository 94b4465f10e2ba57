//! `--initial-cluster` and what goes with it: with whom a new cluster begins, or which one this member joins.

use super::ConfigError;
use super::raw::RawConfig;
use super::security::TlsSettings;
use super::urls::{self, NetAddress, Resolve, Url};
use super::values;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// The cluster as the command line describes it. Not looked at when there is a log, which knows better: a member may be
/// started anew with another name or other URLs and the old flag.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialCluster {
    /// Peer URLs by member name, this member's among them; nobody's when there is a log.
    pub members: BTreeMap<String, Vec<String>>,
    /// Whether it exists already, and this member joins it.
    pub exists: bool,
}

/// What has to agree with the initial cluster: this member itself.
pub(super) struct Own<'a> {
    /// `--name`.
    pub name: &'a str,
    /// `--initial-advertise-peer-urls`.
    pub peer_urls: &'a [String],
    /// Whether it was a member before.
    pub has_log: bool,
}

/// Whether there is a log in a directory, that is, whether its member has begun already.
pub fn has_log(wal_directory: &Path) -> bool {
    let names = std::fs::read_dir(wal_directory).into_iter().flatten().flatten();
    let mut names = names.map(|entry| entry.file_name());
    names.any(|name| name.to_string_lossy().ends_with(".wal"))
}

/// Who tells with whom a new cluster begins, if it is not the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// The DNS.
    Services(ServiceRecords),
    /// A running etcd.
    Registry(Box<Registry>),
}

/// `--discovery-srv` and `--discovery-srv-name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceRecords {
    /// The domain that has the records.
    pub domain: String,
    /// What is added to the services' names; may be empty.
    pub name: String,
}

/// `--discovery-endpoints` and what goes with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registry {
    /// Where its members listen.
    pub endpoints: Vec<Url>,
    /// What secures the way to them, where that is wanted.
    pub tls: TlsSettings,
    /// The cluster's name there.
    pub token: String,
    /// `--discovery-user` with its password.
    pub user: Option<(String, String)>,
    /// `--discovery-dial-timeout`.
    pub dial_timeout: Duration,
    /// `--discovery-request-timeout`.
    pub request_timeout: Duration,
}

impl Discovery {
    /// What the flags say; `None` if the command line names the members.
    pub(super) fn from_raw(raw: &RawConfig, has_log: bool) -> Result<Option<Discovery>, ConfigError> {
        let wrong = |message: &str| Err(ConfigError::new(message.to_string()));
        let (domain, token) = (raw.get("discovery-srv"), raw.get("discovery-token"));
        let endpoints = values::list(raw.get("discovery-endpoints"));
        let set = [
            !raw.get("initial-cluster").is_empty(),
            !domain.is_empty(),
            !endpoints.is_empty(),
        ];
        if set.into_iter().filter(|set| *set).count() > 1 {
            return wrong(
                "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                 \"discovery-endpoints\" or \"discovery-srv\"",
            );
        }
        if token.is_empty() != endpoints.is_empty() {
            return wrong("both --discovery-token and --discovery-endpoints must be set");
        }
        if !domain.is_empty() {
            return Ok(Some(Discovery::Services(ServiceRecords {
                domain: domain.to_string(),
                name: raw.get("discovery-srv-name").to_string(),
            })));
        }
        if endpoints.is_empty() {
            return Ok(None);
        }
        if raw.get("initial-cluster-state") == "existing" && !has_log {
            return wrong("--discovery-endpoints must not be set when joining existing initial cluster");
        }
        let tls = TlsSettings::for_discovery(raw)?;
        let has_tls_flags = tls.key_pair.is_some() || tls.trusted_ca.is_some() || tls.insecure_skip_verify;
        let is_plain = super::boolean(raw, "discovery-insecure-transport")? && !has_tls_flags;
        Ok(Some(Discovery::Registry(Box::new(Registry {
            endpoints: endpoints
                .iter()
                .map(|endpoint| url(endpoint, is_plain))
                .collect::<Result<_, _>>()?,
            tls,
            token: token.to_string(),
            user: user(raw.get("discovery-user"), raw.get("discovery-password")),
            dial_timeout: super::duration(raw, "discovery-dial-timeout")?,
            request_timeout: super::duration(raw, "discovery-request-timeout")?,
        }))))
    }
}

/// A user and its password, which may be given together.
fn user(user: &str, password: &str) -> Option<(String, String)> {
    let (name, password) = match (user.split_once(':'), password) {
        (Some(both), "") => both,
        _ => (user, password),
    };
    (!name.is_empty()).then(|| (name.to_string(), password.to_string()))
}

/// Reads an endpoint as etcd's client does: it may lack a scheme, and a path is ignored. `is_plain` decides about
/// TLS where the scheme does not.
fn url(endpoint: &str, is_plain: bool) -> Result<Url, ConfigError> {
    let (text, place) = match endpoint.split_once("://") {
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
    let place = place.map_err(|problem| ConfigError::new(format!("--discovery-endpoints: {problem}: {endpoint}")))?;
    Ok(Url { text, place })
}

impl InitialCluster {
    /// What the flags say of `own`.
    pub(super) fn from_raw(
        raw: &RawConfig,
        own: &Own,
        discovery: Option<&Discovery>,
    ) -> Result<InitialCluster, ConfigError> {
        let exists = exists(raw)?;
        if own.has_log {
            return Ok(InitialCluster {
                exists,
                ..Default::default()
            });
        }
        let mut cluster = InitialCluster::parse(raw.get("initial-cluster"), exists)?;
        if cluster.members.is_empty() {
            // Who the others are is found out later, if it is at all.
            cluster.members.insert(own.name.to_string(), own.peer_urls.to_vec());
        }
        if discovery.is_none() {
            cluster.check(own.name, own.peer_urls)?;
        }
        Ok(cluster)
    }

    /// Reads `name=URL,name=URL`.
    pub fn parse(text: &str, exists: bool) -> Result<InitialCluster, ConfigError> {
        let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for pair in values::list(text) {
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

    /// Whether it names this member, as what it advertises. Who joins is known by the URLs that the cluster has of it,
    /// whatever it advertises. Looks no name up: what depends on that is left to [`Self::check_addresses`].
    pub fn check(&self, name: &str, advertised: &[String]) -> Result<(), ConfigError> {
        let Some(named) = self.members.get(name) else {
            let names: Vec<_> = self.members.keys().map(String::as_str).collect();
            return Err(ConfigError::new(format!(
                "--initial-cluster does not name this member: --name is {name:?}, it names {}",
                names.join(", ")
            )));
        };
        if !self.exists && named.len() > advertised.len() {
            return Err(ConfigError::new(format!(
                "--initial-cluster gives the name {name} to {}, and --initial-advertise-peer-urls={}; give each member \
                 a name of its own, or advertise all URLs that this one has",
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
        self.clone().with_urls_once().map(drop)
    }

    /// Whether the URLs of this member in a new cluster lead where its advertised URLs do.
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

    /// What a person may not have meant: a name that stands there twice is one member, as in etcd.
    pub(super) fn warnings(&self) -> Vec<String> {
        let several = self.members.iter().filter(|(_, urls)| urls.len() > 1);
        let warning = |(name, urls): (&String, &Vec<String>)| {
            let urls = urls.join(" and ");
            format!(
                "--initial-cluster names {name} more than once: it is one member, at {urls}; two members need two names"
            )
        };
        several.map(warning).collect()
    }

    /// The same, if no URL stands in it twice.
    pub fn with_urls_once(self) -> Result<InitialCluster, ConfigError> {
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
/// `--initial-cluster-state`: whether the cluster is there already.
pub(super) fn exists(raw: &RawConfig) -> Result<bool, ConfigError> {
    match raw.get("initial-cluster-state") {
        "new" => Ok(false),
        "existing" => Ok(true),
        other => {
            let text = format!("--initial-cluster-state: {other:?} is none of new, existing");
            Err(ConfigError::new(text))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse::{Request, read};

    #[test]
    fn discovery_endpoints_are_read_as_by_etcds_client() {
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
            let Ok(Request::Start(raw)) = read([&*endpoints, "--discovery-token=t", flag], []) else {
                panic!("{endpoint} {flag}");
            };
            let Ok(Some(Discovery::Registry(registry))) = Discovery::from_raw(&raw, false) else {
                panic!("{endpoint}");
            };
            let url = &registry.endpoints[0];
            assert_eq!((&*url.place.to_string(), url.uses_tls()), (address, uses_tls));
        }
    }
}
