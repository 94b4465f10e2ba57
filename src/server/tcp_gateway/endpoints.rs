//! Finds the gateway's endpoints, and chooses one for each connection.

use super::flags::GatewayConfig;
use crate::limits::tcp_gateway::DIAL_TIMEOUT;
use ringd_config::security::{FilePathWithFlag, TlsProtocolSettings, TlsSettings, TlsVersion};
use ringd_config::values::NetAddress;
use ringd_reactor::blocking::Connection;
use ringd_reactor::lookup::dns::{Resolver, SrvRecord};
use ringd_tls::TlsContext;
use std::fmt::Display;
use std::io::{self, Write};
use std::time::Instant;

/// The last fault of an endpoint, from the least to the most certain.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// It accepted a connection, but left the client without a response, as a member does that cannot serve.
    Silent,
    Unreachable,
}

struct Endpoint {
    address: NetAddress,
    priority: u16,
    weight: u16,
    fault: Option<Fault>,
}

pub(super) struct Endpoints {
    all: Vec<Endpoint>,
    turn: usize,
}

impl Endpoints {
    /// The endpoints in DNS or, if none of those can be trusted, the listed ones.
    pub(super) fn find(config: &GatewayConfig, resolver: &Resolver) -> io::Result<Endpoints> {
        let mut all = if config.domain.is_empty() {
            Vec::new()
        } else {
            discover(config, resolver)?
        };
        if all.is_empty() {
            let listed = config.endpoints.iter().cloned();
            all.extend(listed.map(|address| Endpoint {
                address,
                priority: 0,
                weight: 0,
                fault: None,
            }));
        }
        Ok(Endpoints { all, turn: 0 })
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &NetAddress> {
        self.all.iter().map(|endpoint| &endpoint.address)
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(&NetAddress) -> bool) {
        self.all.retain(|endpoint| keeps(&endpoint.address));
    }

    /// The endpoints that have a fault.
    pub(super) fn inactive(&self) -> Vec<NetAddress> {
        let inactive = self.all.iter().filter(|endpoint| endpoint.fault.is_some());
        inactive.map(|endpoint| endpoint.address.clone()).collect()
    }

    /// The next endpoint that a connection has not `tried`. Endpoints that have a fault come last, and a lower
    /// priority number comes first. Endpoints of equal rank are drawn by weight, or take turns if they have no weight.
    pub(super) fn choose(&mut self, tried: &[NetAddress]) -> Option<NetAddress> {
        let rank = |endpoint: &Endpoint| (endpoint.fault, endpoint.priority);
        let mut best: Vec<_> = self
            .all
            .iter()
            .filter(|endpoint| !tried.contains(&endpoint.address))
            .collect();
        let lowest = best.iter().map(|endpoint| rank(endpoint)).min()?;
        best.retain(|endpoint| rank(endpoint) == lowest);
        self.turn = self.turn.wrapping_add(1);
        let mut chosen = best[self.turn % best.len()];
        let mut total = 0;
        for endpoint in best.into_iter().filter(|endpoint| endpoint.weight > 0) {
            total += u64::from(endpoint.weight);
            if rand::random_range(0..total) < u64::from(endpoint.weight) {
                chosen = endpoint;
            }
        }
        Some(chosen.address.clone())
    }

    /// Records that an endpoint works, or its fault and the cause. Logs a change.
    pub(super) fn report(&mut self, address: &NetAddress, result: Result<(), (Fault, &dyn Display)>) {
        for endpoint in self.all.iter_mut().filter(|endpoint| endpoint.address == *address) {
            match (endpoint.fault, result) {
                (None, Err((_, error))) => tracing::warn!(address = text(address), %error, "deactivated endpoint"),
                (Some(_), Ok(())) => tracing::info!(address = text(address), "activated"),
                _ => {}
            }
            endpoint.fault = result.err().map(|(fault, _)| fault);
        }
    }
}

/// An address as it is written on the command line.
pub(super) fn text(address: &NetAddress) -> String {
    match address {
        NetAddress::Tcp { host, port } if host.contains(':') => format!("[{host}]:{port}"),
        NetAddress::Tcp { host, port } => format!("{host}:{port}"),
        NetAddress::Unix(path) => format!("unix://{}", path.display()),
    }
}

fn discover(config: &GatewayConfig, resolver: &Resolver) -> io::Result<Vec<Endpoint>> {
    let GatewayConfig {
        domain, service_suffix, ..
    } = config;
    let dash = if service_suffix.is_empty() { "" } else { "-" };
    let query = |service| resolver.srv_records(&format!("_{service}{dash}{service_suffix}._tcp.{domain}"));
    let records = match ["etcd-client-ssl", "etcd-client"].map(query) {
        [Err(secure), Err(plain)] => return Err(io::Error::other(format!("--discovery-srv: {secure}; {plain}"))),
        found => found.into_iter().flatten().flatten(),
    };
    let mut found = Vec::new();
    for SrvRecord {
        host,
        port,
        priority,
        weight,
    } in records
    {
        // Targets are absolute names: the search domains do not apply.
        let host = if ringd_config::urls::literal_address(&host, port).is_some() {
            host
        } else {
            host + "."
        };
        let address = NetAddress::Tcp { host, port };
        found.push(Endpoint {
            address,
            priority,
            weight,
            fault: None,
        });
    }
    if !config.is_discovery_insecure {
        let security = TlsContext::open(&tls_settings(config)).map_err(io::Error::other)?;
        found.retain(|Endpoint { address, .. }| {
            let dialed = Connection::dial(address, Some(&security), DIAL_TIMEOUT, Instant::now() + DIAL_TIMEOUT);
            // The flush completes the handshake.
            let verified = dialed.and_then(|mut connection| connection.flush());
            if let Err(error) = &verified {
                tracing::warn!(address = text(address), %error, "failed to verify a discovered endpoint; skipping it");
            }
            verified.is_ok()
        });
    }
    Ok(found)
}

fn tls_settings(config: &GatewayConfig) -> TlsSettings {
    let flag = "trusted-ca-file";
    TlsSettings {
        trusted_ca: config.trusted_ca.clone().map(|path| FilePathWithFlag { flag, path }),
        server_name: Some(config.domain.clone()),
        ..TlsSettings::plain(TlsProtocolSettings {
            min_version: TlsVersion::V1_2,
            max_version: TlsVersion::V1_3,
            ciphers: Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_reactor::lookup::dns::fixtures::serve;

    /// The endpoints in the order in which a connection would try them.
    fn order(resolver: &Resolver, flags: &str) -> Vec<String> {
        let config = GatewayConfig::parse(format!("start {flags}").split(' ').map(Into::into));
        let mut endpoints = Endpoints::find(&config.unwrap().unwrap(), resolver).unwrap();
        let mut tried = Vec::new();
        while let Some(next) = endpoints.choose(&tried) {
            tried.push(next);
        }
        tried.iter().map(text).collect()
    }

    #[test]
    fn discovered_endpoints_are_tried_by_priority_and_weight() {
        let resolver = Resolver::with(vec![serve(vec![
            ("_etcd-client-ssl-x._tcp.example", vec![(2, 9, 3, "c"), (1, 0, 2, "b")]),
            ("_etcd-client-x._tcp.example", vec![(1, 1, 1, "a")]),
        ])]);
        let flags = "--discovery-srv=example --discovery-srv-name=x --insecure-discovery";
        assert_eq!(order(&resolver, flags), ["a.:1", "b.:2", "c.:3"]);
    }

    #[test]
    fn discovered_endpoint_without_a_certificate_is_not_used() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let record = (0, 0, listener.local_addr().unwrap().port(), "127.0.0.1");
        std::thread::spawn(move || drop(listener.accept()));
        let resolver = Resolver::with(vec![serve(vec![("_etcd-client-ssl._tcp.example", vec![record])])]);
        assert_eq!(
            order(&resolver, "--discovery-srv=example --endpoints=listed:1"),
            ["listed:1"]
        );
    }
}
