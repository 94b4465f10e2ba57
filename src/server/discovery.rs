//! Discovers the initial members of a new cluster: from DNS SRV records (`--discovery-srv`), or through a running etcd
//! at which they register (`--discovery-endpoints`, etcd's v3 discovery).

use crate::limits::client::DISCOVERY_RESPONSE_BYTES_MAX;
use ringd_client::proto::{KeyValue, PutRequest, RangeRequest};
use ringd_client::{Client, Request, TlsOptions};
use ringd_config::cluster::{DiscoveryService, InitialCluster, SrvDiscovery};
use ringd_config::urls::{self, NetAddress, Url};
use ringd_config::{Config, ConfigError, MemberConfig};
use ringd_reactor::limits::client::RESOLVE_TIMEOUT;
use ringd_reactor::lookup;
use ringd_reactor::lookup::dns::{Resolver, SrvRecord};
use ringd_tls::{TlsContext, TlsError};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// The backoff between attempts to reach a discovery service starts at 2 s and doubles this many times. Same as etcd.
const DISCOVERY_BACKOFF_DOUBLINGS: u32 = 7;
/// How often discovery polls for members that have not registered yet.
const DISCOVERY_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Why the initial cluster was not discovered. Most texts are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// No service has a usable record. The list has the failure of each query that failed.
    #[error("{}", .0.join("; "))]
    NoRecords(Vec<String>),
    #[error("cannot find local etcd member {0:?} in SRV records")]
    NotListed(String),
    #[error("bootstrap at {url} from DNS has scheme mismatch with expected peer {advertised}")]
    SchemeMismatch { url: String, advertised: String },
    #[error(transparent)]
    InvalidCluster(#[from] ConfigError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("discovery: {0}")]
    Client(ringd_client::Error),
    #[error("discovery: failed to start the client: {0}")]
    Runtime(std::io::Error),
    #[error("discovery: invalid peer URL")]
    InvalidUrl,
    #[error("discovery: size key not found")]
    NoSize,
    #[error("discovery: size key is bad")]
    InvalidSize,
    #[error("discovery: cluster is full")]
    Full,
}

/// Builds the initial cluster from DNS SRV records.
///
/// The target that resolves to one of the advertised peer URLs is this member. The others are named by number.
pub(super) fn from_srv(
    config: &Config,
    records: &SrvDiscovery,
    resolver: &Resolver,
) -> Result<InitialCluster, DiscoveryError> {
    let suffix = match records.name.as_str() {
        "" => String::new(),
        name => format!("-{name}"),
    };
    let mut found = Vec::new();
    let mut problems = Vec::new();
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let name = format!("_{service}{suffix}._tcp.{}", records.domain);
        match resolver.srv_records(&name) {
            Ok(targets) => found.extend(srv_members(&config.member, scheme, &targets)?),
            Err(problem) => problems.push(format!(
                "error querying DNS SRV records for _{service}{suffix} {problem}"
            )),
        }
    }
    if found.is_empty() {
        return Err(DiscoveryError::NoRecords(problems));
    }
    for member in &found {
        tracing::info!(node = member, "got bootstrap from DNS for etcd-server");
    }
    let cluster = InitialCluster::parse(&found.join(","), config.bootstrap.initial_cluster.exists);
    let cluster = cluster?;
    if !cluster.members.contains_key(&config.member.name) {
        return Err(DiscoveryError::NotListed(config.member.name.clone()));
    }
    Ok(cluster)
}

fn srv_members(local: &MemberConfig, scheme: &str, targets: &[SrvRecord]) -> Result<Vec<String>, DiscoveryError> {
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    // Targets are absolute names: the search domains do not apply.
    let start = |SrvRecord { host, port, .. }: &SrvRecord| match urls::literal_address(host, *port) {
        Some(_) => lookup::addresses(host.clone(), *port),
        None => lookup::addresses(format!("{host}."), *port),
    };
    let lookups: Vec<_> = targets.iter().map(start).collect();
    let own = local.advertise_peer_urls.iter();
    let own = own.filter_map(|url| match NetAddress::for_dial(url) {
        Ok(NetAddress::Tcp { host, port }) => lookup::wait(lookup::addresses(host, port), deadline).ok(),
        _ => None,
    });
    let own: Vec<SocketAddr> = own.flatten().collect();
    let mut numbers = 0..;
    let mut found = Vec::new();
    for (SrvRecord { host, port, .. }, lookup) in targets.iter().zip(lookups) {
        let Ok(resolved) = lookup::wait(lookup, deadline) else {
            tracing::warn!(host, port, "failed to resolve SRV target; skipping it");
            continue;
        };
        let is_own = resolved.iter().any(|address| own.contains(address));
        let name = if is_own {
            local.name.clone()
        } else {
            numbers.next().unwrap_or(0u32).to_string()
        };
        let has_scheme = |url: &String| url.split("://").next() == Some(scheme);
        if is_own && !local.advertise_peer_urls.iter().any(has_scheme) {
            return Err(DiscoveryError::SchemeMismatch {
                url: format!("{scheme}://{host}:{port}"),
                advertised: local.advertise_peer_urls.join(","),
            });
        }
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host.clone()
        };
        found.push(format!("{name}={scheme}://{host}:{port}"));
    }
    Ok(found)
}

/// A client of the v3 discovery service.
struct DiscoveryClient<'a> {
    registry: &'a DiscoveryService,
    security: Arc<TlsContext>,
    /// The client of the last request, unless that failed.
    client: Option<Client>,
    /// Runs on the calling thread, and only during a request.
    runtime: Runtime,
}

/// Registers this member under `id`, and waits until all initial members have registered.
pub(super) fn from_registry(
    local: &MemberConfig,
    registry: &DiscoveryService,
    id: u64,
) -> Result<InitialCluster, DiscoveryError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let mut client = DiscoveryClient {
        registry,
        security: TlsContext::open(&registry.tls)?,
        client: None,
        runtime: runtime.map_err(DiscoveryError::Runtime)?,
    };
    let own = format!("{}/{id:x}", client.members());
    client.initial_members(&own)?;
    let urls = local.advertise_peer_urls.iter();
    let entries: Vec<String> = urls.map(|url| format!("{}={url}", local.name)).collect();
    client.request(PutRequest::new(&own, entries.join(",")))?;
    tracing::info!("member-key" = own, "register member itself successfully");
    loop {
        if let Some(initial_members) = client.initial_members(&own)? {
            let cluster = InitialCluster::parse(&initial_members.join(","), false);
            let cluster = cluster.map_err(|_| DiscoveryError::InvalidUrl)?;
            return Ok(cluster.with_unique_urls()?);
        }
        std::thread::sleep(DISCOVERY_POLL_INTERVAL);
    }
}

impl DiscoveryClient<'_> {
    fn prefix(&self) -> String {
        format!("/_etcd/registry/{}", self.registry.token)
    }

    fn members(&self) -> String {
        format!("{}/members", self.prefix())
    }

    /// Sends a request until it succeeds, with exponential backoff. Only an invalid configuration is an error.
    fn request<R: Request + Clone>(&mut self, request: R) -> Result<R::Response, DiscoveryError> {
        let mut doublings = 0;
        loop {
            match self.attempt(request.clone()) {
                Ok(response) => return Ok(response),
                Err(error @ ringd_client::Error::Config(_)) => return Err(DiscoveryError::Client(error)),
                Err(error) => tracing::warn!(
                    "discovery-token" = self.registry.token,
                    "discovery request failed: {error}"
                ),
            }
            let pause = Duration::from_secs(2 << doublings);
            tracing::warn!(?pause, "retry connecting to discovery service");
            std::thread::sleep(pause);
            doublings = DISCOVERY_BACKOFF_DOUBLINGS.min(doublings + 1);
        }
    }

    /// A failure discards the client, so that the next attempt has the current certificate files.
    fn attempt<R: Request>(&mut self, request: R) -> ringd_client::Result<R::Response> {
        let client = self.client.take().map_or_else(|| self.connect(), Ok)?;
        let response = self.runtime.block_on(client.call(request))?;
        self.client = Some(client);
        Ok(response)
    }

    fn connect(&self) -> ringd_client::Result<Client> {
        let registry = self.registry;
        let mut builder = Client::builder(registry.endpoints.iter().map(client_endpoint))
            .resolver(|host, port| Box::pin(lookup::addresses(host.to_string(), port)))
            .dial_timeout(registry.dial_timeout)
            .timeout(registry.request_timeout)
            .max_receive_bytes(DISCOVERY_RESPONSE_BYTES_MAX);
        if registry.endpoints.iter().any(Url::uses_tls) {
            // The server's own configuration judges certificates as etcd does, and follows `--tls-min-version`.
            let config = self.security.client_config();
            let config = config.map_err(|error| ringd_client::Error::Config(error.to_string()))?;
            builder = builder.tls(TlsOptions::from_rustls(config));
        }
        if let Some((name, password)) = &registry.user {
            builder = builder.user(name, password);
        }
        self.runtime.block_on(builder.connect())
    }

    /// The expected size of the initial cluster.
    fn size(&mut self) -> Result<usize, DiscoveryError> {
        let found = self.request(RangeRequest::key(format!("{}/_config/size", self.prefix())))?;
        let size = found.kvs.first().ok_or(DiscoveryError::NoSize)?;
        let size = std::str::from_utf8(&size.value).ok().and_then(|size| size.parse().ok());
        size.filter(|size| *size > 0).ok_or(DiscoveryError::InvalidSize)
    }

    /// The initial members in registration order, or `None` while some are missing. Fails if the cluster is full
    /// without this member.
    fn initial_members(&mut self, own: &str) -> Result<Option<Vec<String>>, DiscoveryError> {
        let size = self.size()?;
        let found = self.request(RangeRequest::prefix(format!("{}/", self.members())))?;
        let initial_members = first_registrations(found.kvs, size);
        let is_among = initial_members.iter().any(|(key, _)| key == own);
        if !is_among && initial_members.len() == size {
            return Err(DiscoveryError::Full);
        }
        let is_complete = initial_members.len() == size;
        Ok(is_complete.then(|| initial_members.into_iter().map(|(_, value)| value).collect()))
    }
}

/// An endpoint as the client reads it, which knows neither the names of ports nor escapes.
fn client_endpoint(url: &Url) -> String {
    let scheme = match (&url.address, url.uses_tls()) {
        (NetAddress::Tcp { .. }, false) => "http",
        (NetAddress::Tcp { .. }, true) => "https",
        (NetAddress::Unix(_), false) => "unix",
        (NetAddress::Unix(_), true) => "unixs",
    };
    format!("{scheme}://{}", url.address)
}

/// The key and value of the first `size` member registrations at the discovery service.
fn first_registrations(mut rows: Vec<KeyValue>, size: usize) -> Vec<(String, String)> {
    rows.sort_by_key(|row| row.create_revision);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_string();
    let entries = rows.iter().map(|row| (text(&row.key), text(&row.value)));
    // Values that are not of the form name=URL are ignored.
    entries.filter(|(_, value)| value.contains('=')).take(size).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_config::cluster::Discovery;
    use ringd_config::parse;
    use ringd_reactor::lookup::dns::fixtures::serve;

    fn config(arguments: &[&str]) -> Config {
        match parse::read(arguments.iter().map(|argument| argument.to_string()), []) {
            Ok(parse::CommandLineAction::Start(raw)) => Config::from_raw(raw).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn srv_discovery_identifies_the_local_member_by_address() {
        let targets = vec![(0, 2, 2381, "localhost"), (0, 1, 2382, "localhost")];
        let known = vec![
            ("_etcd-server._tcp.example", targets.clone()),
            ("_etcd-server-x._tcp.example", targets),
        ];
        let resolver = Resolver::with(vec![serve(known)]);
        let with = |name, url: &str| {
            let url = format!("--initial-advertise-peer-urls={url}");
            let config = config(&["--name=one", "--discovery-srv=example", &url]);
            let records = SrvDiscovery {
                domain: "example".into(),
                name,
            };
            from_srv(&config, &records, &resolver)
        };
        for name in ["", "x"] {
            let found = with(name.to_string(), "http://127.0.0.1:2382").unwrap();
            let urls = |port| vec![format!("http://localhost:{port}")];
            let expected = [("0".to_string(), urls(2381)), ("one".to_string(), urls(2382))];
            assert_eq!(found.members.into_iter().collect::<Vec<_>>(), expected);
        }
        let error = with(String::new(), "http://127.0.0.1:2383").unwrap_err().to_string();
        assert_eq!(error, "cannot find local etcd member \"one\" in SRV records");
        let error = with("other".to_string(), "http://127.0.0.1:2382")
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("error querying DNS SRV records for _etcd-server-other"),
            "{error}"
        );
    }

    #[test]
    fn client_gets_each_form_of_endpoint_with_its_scheme() {
        for (endpoint, is_insecure, expected) in [
            ("a:http", true, "http://a:80"),
            ("[::1]:1", false, "https://[::1]:1"),
            ("http://a:1/path", false, "http://a:1"),
            ("unix:///run/a%20b", true, "unix:///run/a b"),
            ("unix:a:1", false, "unixs://a:1"),
        ] {
            let endpoints = format!("--discovery-endpoints={endpoint}");
            let transport = format!("--discovery-insecure-transport={is_insecure}");
            let config = config(&["--discovery-token=x", &endpoints, &transport]);
            let Some(Discovery::DiscoveryService(registry)) = config.bootstrap.discovery else {
                panic!("{endpoint}");
            };
            assert_eq!(client_endpoint(&registry.endpoints[0]), expected);
        }
    }

    #[test]
    fn first_registrations_form_the_initial_cluster() {
        let row = |key: &str, value: &str, create_revision| KeyValue {
            key: key.to_string().into(),
            value: value.to_string().into(),
            create_revision,
            ..Default::default()
        };
        let rows = vec![
            row("c", "c=u3", 9),
            row("a", "a=u1 ", 4),
            row("x", "nobody", 1),
            row("b", "b=u2", 5),
        ];
        let found: Vec<_> = first_registrations(rows, 2)
            .into_iter()
            .map(|(_, value)| value)
            .collect();
        assert_eq!(found, ["a=u1", "b=u2"]);
    }
}
