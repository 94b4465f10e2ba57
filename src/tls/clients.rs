//! Who is locked out, or soon will be: the handshakes that were refused, and the certificates of open connections.
//!
//! A connection outlives its certificate and the CA that admitted it. So its client notices an expiry or a rotation
//! only when it reconnects, which may be months later.

use super::certificate::common_name;
use super::rejection::RefusalReason;
use crate::limits::{CONNECTED_CHAIN_BYTES_MAX, REFUSED_CLIENTS_MAX};
use rustls::pki_types::{CertificateDer, UnixTime};
use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// gRPC waits up to two minutes between its attempts, and a fifth more at random.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(150);

/// A host's attempts that were refused for one reason, without a pause of [`RETRY_INTERVAL_MAX`].
#[derive(Clone, Debug)]
pub struct RefusedClient {
    pub host: Option<IpAddr>,
    pub reason: RefusalReason,
    /// The last attempt's error.
    pub error: String,
    pub count: u64,
    pub first: Instant,
    pub last: Instant,
}

/// A certificate with which a host is connected.
#[derive(Clone, Debug)]
pub struct ConnectedClient {
    pub host: Option<IpAddr>,
    pub common_name: String,
    /// The last second since 1970 at which a new connection would be admitted, or why it would be refused now.
    pub admission: Result<i64, String>,
}

/// Keeps a certificate among the connected ones until it is dropped.
pub struct ConnectedClientGuard {
    _connections: Arc<()>,
}

type HostAndChain = (Option<IpAddr>, Arc<[CertificateDer<'static>]>);

struct Connections {
    /// Each open connection holds a reference.
    count: Arc<()>,
    /// The last verification, and the generation of the files that it used.
    verified: Option<(u64, ConnectedClient)>,
}

#[derive(Default)]
pub(super) struct Clients {
    refused: Mutex<Refusals>,
    connected: Mutex<ConnectedChains>,
}

#[derive(Default)]
struct Refusals {
    /// Indexed by [`RefusalReason`].
    counts: [u64; RefusalReason::ALL.len()],
    clients: Vec<RefusedClient>,
}

#[derive(Default)]
struct ConnectedChains {
    chains: HashMap<HostAndChain, Connections>,
    bytes: usize,
    /// The size after the last removal of chains without a connection.
    pruned_bytes: usize,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn size(chain: &[CertificateDer<'_>]) -> usize {
    chain.iter().map(|certificate| certificate.len()).sum()
}

impl ConnectedChains {
    fn prune(&mut self) {
        self.chains.retain(|_, open| Arc::strong_count(&open.count) > 1);
        self.bytes = self.chains.keys().map(|(_, chain)| size(chain)).sum();
        self.pruned_bytes = self.bytes;
    }
}

impl Clients {
    pub(super) fn refuse(&self, host: Option<IpAddr>, reason: RefusalReason, error: String, now: Instant) {
        let mut refusals = lock(&self.refused);
        refusals.counts[reason as usize] += 1;
        let clients = &mut refusals.clients;
        clients.retain(|client| now < client.last + RETRY_INTERVAL_MAX);
        let position = (clients.iter()).position(|client| (client.host, client.reason) == (host, reason));
        // The most recent client comes last, so the first is the one to forget.
        let earlier = position.map(|position| clients.remove(position));
        if clients.len() == REFUSED_CLIENTS_MAX {
            clients.remove(0);
        }
        clients.push(RefusedClient {
            host,
            reason,
            error,
            count: earlier.as_ref().map_or(1, |earlier| earlier.count + 1),
            first: earlier.map_or(now, |earlier| earlier.first),
            last: now,
        });
    }

    pub(super) fn refusal_count(&self, reason: RefusalReason) -> u64 {
        lock(&self.refused).counts[reason as usize]
    }

    pub(super) fn refused(&self) -> Vec<RefusedClient> {
        lock(&self.refused).clients.clone()
    }

    /// Returns `None` if there is no room for another chain.
    pub(super) fn connect(
        &self,
        host: Option<IpAddr>,
        chain: Vec<CertificateDer<'static>>,
    ) -> Option<ConnectedClientGuard> {
        let mut connected = lock(&self.connected);
        let bytes = size(&chain);
        let key = (host, Arc::from(chain));
        if !connected.chains.contains_key(&key) {
            if connected.bytes + bytes > CONNECTED_CHAIN_BYTES_MAX.min(2 * connected.pruned_bytes) {
                connected.prune();
            }
            if connected.bytes + bytes > CONNECTED_CHAIN_BYTES_MAX {
                return None;
            }
            connected.bytes += bytes;
        }
        let open = connected.chains.entry(key).or_insert_with(|| Connections {
            count: Arc::default(),
            verified: None,
        });
        Some(ConnectedClientGuard {
            _connections: open.count.clone(),
        })
    }

    /// The connected clients: those that would be refused first, and then by expiry. A chain is verified again only if
    /// the `generation` of the files has changed, or it has expired.
    pub(super) fn connected(
        &self,
        generation: u64,
        verify: impl Fn(&[CertificateDer<'static>]) -> io::Result<i64>,
    ) -> Vec<ConnectedClient> {
        let now = UnixTime::now().as_secs().cast_signed();
        let mut connected = lock(&self.connected);
        connected.prune();
        let known = |(key, open): (&HostAndChain, &Connections)| (key.clone(), open.verified.clone());
        let chains = Vec::from_iter(connected.chains.iter().map(known));
        // Handshakes must not wait for the verifications.
        drop(connected);
        let mut clients = Vec::new();
        for (key, verified) in chains {
            let is_current = |(own, client): &(u64, ConnectedClient)| {
                *own == generation && !client.admission.as_ref().is_ok_and(|expiry| *expiry < now)
            };
            if let Some((_, client)) = verified.filter(is_current) {
                clients.push(client);
                continue;
            }
            let (host, chain) = &key;
            let client = ConnectedClient {
                host: *host,
                common_name: chain.first().and_then(common_name).unwrap_or_default(),
                admission: verify(chain).map_err(|error| error.to_string()),
            };
            if let Some(open) = lock(&self.connected).chains.get_mut(&key) {
                open.verified = Some((generation, client.clone()));
            }
            clients.push(client);
        }
        clients.sort_by_key(|client| (client.admission.as_ref().ok().copied(), client.host));
        clients
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    fn host(number: usize) -> Option<IpAddr> {
        Some(IpAddr::from((number as u32).to_be_bytes()))
    }

    #[test]
    fn refusals_are_grouped_until_a_pause_and_the_oldest_host_is_forgotten() {
        let clients = Clients::default();
        let now = Instant::now();
        let refuse = |number, at| clients.refuse(host(number), RefusalReason::Expired, String::new(), at);
        (0..REFUSED_CLIENTS_MAX)
            .chain([0, 999])
            .for_each(|number| refuse(number, now));
        let count = |number| {
            Some(
                clients
                    .refused()
                    .iter()
                    .find(|client| client.host == host(number))?
                    .count,
            )
        };
        assert_eq!([0, 1, 2, 999].map(count), [Some(2), None, Some(1), Some(1)]);
        refuse(0, now + RETRY_INTERVAL_MAX);
        assert_eq!([0, 2].map(count), [Some(1), None]);
        let total = clients.refusal_count(RefusalReason::Expired);
        assert_eq!(total, REFUSED_CLIENTS_MAX as u64 + 3);
    }

    #[test]
    fn chains_are_bounded_shared_and_verified_once_for_each_generation() {
        let clients = Clients::default();
        let chain = |byte| vec![CertificateDer::from(vec![byte; CONNECTED_CHAIN_BYTES_MAX / 2])];
        let [first, same, second, third] = [1, 1, 2, 3].map(|byte| clients.connect(None, chain(byte)));
        assert!(first.is_some() && same.is_some() && second.is_some() && third.is_none());
        let verifications = Cell::new(0);
        let connected = |generation| {
            let verify = |_: &[CertificateDer<'static>]| {
                verifications.update(|count| count + 1);
                Ok(i64::MAX)
            };
            (clients.connected(generation, verify).len(), verifications.take())
        };
        assert_eq!([1, 1, 2].map(connected), [(2, 2), (2, 0), (2, 2)]);
        drop((first, second));
        assert_eq!(connected(2), (1, 0));
        assert!(clients.connect(None, chain(3)).is_some());
    }
}
