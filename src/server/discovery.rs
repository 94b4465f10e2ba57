//! With whom a new cluster begins where the command line does not say it: by SRV records of the DNS
//! (`--discovery-srv`), or by a running etcd where the founders write themselves down (`--discovery-endpoints`, etcd's
//! v3 discovery).

use crate::client::unary::{CallError, Patience, call};
use crate::config::Config;
use crate::config::cluster::{InitialCluster, Registry, ServiceRecords};
use crate::config::urls::{self, Url};
use crate::limits::client::{DISCOVERY_BACKOFF_DOUBLINGS, DISCOVERY_POLL_INTERVAL, RESOLVE_TIMEOUT};
use crate::proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use crate::proto::mvccpb::KeyValue;
use crate::reactor::lookup;
use crate::reactor::lookup::dns::{Place, Resolver};
use crate::tls::Security;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The founders, as the DNS names them.
///
/// Who resolves to one of this member's own peer URLs is this member; the others have no names there and get numbers.
pub fn by_services(config: &Config, records: &ServiceRecords, resolver: &Resolver) -> Result<InitialCluster, String> {
    let suffix = match records.name.as_str() {
        "" => String::new(),
        name => format!("-{name}"),
    };
    let mut found = Vec::new();
    let mut problems = Vec::new();
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let name = format!("_{service}{suffix}._tcp.{}", records.domain);
        match resolver.places(&name) {
            Ok(places) => found.extend(founders(config, scheme, &places)?),
            Err(problem) => problems.push(format!(
                "error querying DNS SRV records for _{service}{suffix} {problem}"
            )),
        }
    }
    if found.is_empty() {
        return Err(problems.join("; "));
    }
    for founder in &found {
        tracing::info!(node = founder, "got bootstrap from DNS for etcd-server");
    }
    let cluster = InitialCluster::parse(&found.join(","), config.initial_cluster.exists);
    let cluster = cluster.map_err(|error| error.to_string())?;
    if !cluster.members.contains_key(&config.name) {
        return Err(format!(
            "cannot find local etcd member {:?} in SRV records",
            config.name
        ));
    }
    Ok(cluster)
}

fn founders(config: &Config, scheme: &str, places: &[Place]) -> Result<Vec<String>, String> {
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    // Targets are absolute names: the search domains do not apply.
    let start = |Place { host, port, .. }: &Place| match urls::literal_address(host, *port) {
        Some(_) => lookup::addresses(host.clone(), *port),
        None => lookup::addresses(format!("{host}."), *port),
    };
    let lookups: Vec<_> = places.iter().map(start).collect();
    let own = config.advertise_peer_urls.iter();
    let own = own.filter_map(|url| match urls::NetAddress::for_dial(url) {
        Ok(urls::NetAddress::Tcp { host, port }) => lookup::wait(lookup::addresses(host, port), deadline).ok(),
        _ => None,
    });
    let own: Vec<SocketAddr> = own.flatten().collect();
    let mut numbers = 0..;
    let mut found = Vec::new();
    for (Place { host, port, .. }, lookup) in places.iter().zip(lookups) {
        let Ok(resolved) = lookup::wait(lookup, deadline) else {
            tracing::warn!(host, port, "a member that the DNS names has no address");
            continue;
        };
        let is_own = resolved.iter().any(|address| own.contains(address));
        let name = match is_own {
            true => config.name.clone(),
            false => numbers.next().unwrap_or(0u32).to_string(),
        };
        let is_told = |url: &String| url.split("://").next() == Some(scheme);
        if is_own && !config.advertise_peer_urls.iter().any(is_told) {
            return Err(format!(
                "bootstrap at {scheme}://{host}:{port} from DNS has scheme mismatch with expected peer {}",
                config.advertise_peer_urls.join(",")
            ));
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

/// Where founders of one cluster write themselves down.
struct Register<'a> {
    registry: &'a Registry,
    security: Arc<Security>,
    /// Which of the endpoints answered last.
    endpoint: usize,
    /// What the registry gave for the password.
    login: Option<String>,
}

/// The founders, as they have written themselves down; waits until all of them have. `id` is this member's.
pub fn by_registry(config: &Config, registry: &Registry, id: u64) -> Result<InitialCluster, String> {
    let mut register = Register {
        registry,
        security: Security::open(&registry.tls).map_err(|error| error.to_string())?,
        endpoint: 0,
        login: None,
    };
    let own = format!("{}/{id:x}", register.members());
    register.founders(&own)?;
    let urls = config.advertise_peer_urls.iter();
    let said: Vec<String> = urls.map(|url| format!("{}={url}", config.name)).collect();
    let put = PutRequest {
        key: own.clone().into(),
        value: said.join(",").into(),
        ..Default::default()
    };
    register.ask::<PutResponse>("/etcdserverpb.KV/Put", &put);
    tracing::info!("member-key" = own, "register member itself successfully");
    loop {
        if let Some(founders) = register.founders(&own)? {
            let cluster = InitialCluster::parse(&founders.join(","), false);
            let cluster = cluster.map_err(|_| "discovery: invalid peer URL".to_string())?;
            return cluster.with_urls_once().map_err(|error| error.to_string());
        }
        std::thread::sleep(DISCOVERY_POLL_INTERVAL);
    }
}

impl Register<'_> {
    fn prefix(&self) -> String {
        format!("/_etcd/registry/{}", self.registry.token)
    }

    fn members(&self) -> String {
        format!("{}/members", self.prefix())
    }

    /// Asks until somebody answers, with longer and longer pauses.
    fn ask<R: prost::Message + Default>(&mut self, path: &str, request: &impl prost::Message) -> R {
        let patience = Patience {
            dial: self.registry.dial_timeout,
            request: self.registry.request_timeout,
        };
        for attempt in 1u32.. {
            let endpoints = &self.registry.endpoints;
            for _ in 0..endpoints.len() {
                let endpoint = &endpoints[self.endpoint % endpoints.len()];
                match self.ask_at(endpoint, path, request, patience) {
                    Ok(answer) => return answer,
                    Err(error) => self.complain(&error),
                }
                // Whatever was wrong, a token is soon had.
                self.login = None;
                self.endpoint += 1;
            }
            let pause = Duration::from_secs(2 << (attempt - 1).min(DISCOVERY_BACKOFF_DOUBLINGS));
            tracing::warn!(?pause, "retry connecting to discovery service");
            std::thread::sleep(pause);
        }
        unreachable!("it goes on until it is answered")
    }

    /// Asks one endpoint, as the user that the flags name.
    fn ask_at<R: prost::Message + Default>(
        &mut self,
        endpoint: &Url,
        path: &str,
        request: &impl prost::Message,
        patience: Patience,
    ) -> Result<R, CallError> {
        let (place, security) = (&endpoint.place, endpoint.uses_tls().then_some(&*self.security));
        if let (None, Some((name, password))) = (&self.login, &self.registry.user) {
            let (name, password) = (name.clone(), password.clone());
            let request = AuthenticateRequest { name, password };
            let answer = call(
                place,
                security,
                None,
                "/etcdserverpb.Auth/Authenticate",
                &request,
                patience,
            );
            let answer: AuthenticateResponse = answer?;
            self.login = Some(answer.token);
        }
        call(place, security, self.login.as_deref(), path, request, patience)
    }

    fn complain(&self, error: &CallError) {
        tracing::warn!(
            "discovery-token" = self.registry.token,
            "the discovery service did not answer: {error}"
        );
    }

    /// How many founders there are to be.
    fn size(&mut self) -> Result<usize, String> {
        let request = RangeRequest {
            key: format!("{}/_config/size", self.prefix()).into(),
            ..Default::default()
        };
        let found: RangeResponse = self.ask("/etcdserverpb.KV/Range", &request);
        let size = found.kvs.first().ok_or("discovery: size key not found")?;
        let size = std::str::from_utf8(&size.value).ok().and_then(|size| size.parse().ok());
        size.filter(|size| *size > 0)
            .ok_or_else(|| "discovery: size key is bad".to_string())
    }

    /// All founders, those first who were; `None` while some have still to come. An error if this one is not among them
    /// and there is no room for it.
    fn founders(&mut self, own: &str) -> Result<Option<Vec<String>>, String> {
        let size = self.size()?;
        let prefix = self.members();
        let request = RangeRequest {
            key: format!("{prefix}/").into(),
            range_end: format!("{prefix}0").into(),
            ..Default::default()
        };
        let found: RangeResponse = self.ask("/etcdserverpb.KV/Range", &request);
        let founders = first(found.kvs, size);
        let is_among = founders.iter().any(|(key, _)| key == own);
        if !is_among && founders.len() == size {
            return Err("discovery: cluster is full".to_string());
        }
        let whole = founders.len() == size;
        Ok(whole.then(|| founders.into_iter().map(|(_, said)| said).collect()))
    }
}

/// Of those who wrote themselves down, the first `size`: key, and what they said.
fn first(mut rows: Vec<KeyValue>, size: usize) -> Vec<(String, String)> {
    rows.sort_by_key(|row| row.create_revision);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_string();
    let said = rows.iter().map(|row| (text(&row.key), text(&row.value)));
    // It is of the form name=URL, or nobody's.
    said.filter(|(_, said)| said.contains('=')).take(size).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse;
    use crate::reactor::lookup::dns::tests::serve;

    fn config(arguments: &[&str]) -> Config {
        match parse::read(arguments.iter().map(|argument| argument.to_string()), []) {
            Ok(parse::Request::Start(raw)) => Config::from_raw(raw).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn founders_are_found_by_their_addresses() {
        let places = vec![(0, 2, 2381, "localhost"), (0, 1, 2382, "localhost")];
        let known = vec![
            ("_etcd-server._tcp.example", places.clone()),
            ("_etcd-server-x._tcp.example", places),
        ];
        let resolver = Resolver::with(vec![serve(known)]);
        let with = |name, url: &str| {
            let url = format!("--initial-advertise-peer-urls={url}");
            let config = config(&["--name=one", "--discovery-srv=example", &url]);
            let records = ServiceRecords {
                domain: "example".into(),
                name,
            };
            by_services(&config, &records, &resolver)
        };
        for name in ["", "x"] {
            let found = with(name.to_string(), "http://127.0.0.1:2382").unwrap();
            let urls = |port| vec![format!("http://localhost:{port}")];
            let expected = [("0".to_string(), urls(2381)), ("one".to_string(), urls(2382))];
            assert_eq!(found.members.into_iter().collect::<Vec<_>>(), expected);
        }
        let error = with(String::new(), "http://127.0.0.1:2383").unwrap_err();
        assert_eq!(error, "cannot find local etcd member \"one\" in SRV records");
        let error = with("other".to_string(), "http://127.0.0.1:2382").unwrap_err();
        assert!(
            error.contains("error querying DNS SRV records for _etcd-server-other"),
            "{error}"
        );
    }

    #[test]
    fn the_first_to_register_are_the_founders() {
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
        let found: Vec<_> = first(rows, 2).into_iter().map(|(_, said)| said).collect();
        assert_eq!(found, ["a=u1", "b=u2"]);
    }
}
