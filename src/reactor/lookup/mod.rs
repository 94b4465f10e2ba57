//! Name resolution. Lookups run concurrently on threads of their own, and every wait for one has a timeout.

pub mod dns;
mod pool;

use crate::limits::client::{DIAL_ADDRESSES_MAX, RESOLVE_TIMEOUT};
use pool::DnsLookupPool;
use ringd_config::urls::hosts_file::{self, HostsFile};
use ringd_config::urls::{NetAddress, Resolve, literal_addresses};
use socket2::SockAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CStr;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// The interval between two attempts to resolve the names in `--initial-cluster`. Same as etcd.
const RESOLVE_PAUSE: Duration = Duration::from_secs(1);

/// DNS lookups of the host names in peer URLs and command-line flags.
static DIAL_NAMES: DnsLookupPool<String, Vec<SocketAddr>> = DnsLookupPool::new(|host| forward(host));
/// Lookups of the host names in certificates. They have a pool of their own, so that incoming connections cannot starve
/// dials.
static CERTIFICATE_NAMES: DnsLookupPool<String, Vec<SocketAddr>> = DnsLookupPool::new(|host| forward(host));
static REVERSE: DnsLookupPool<IpAddr, Vec<String>> = DnsLookupPool::new(|address| reverse(*address));

/// Limits a static glibc to /etc/hosts and DNS, the sources that etcd uses. It would load the other modules of
/// nsswitch.conf from the host, whose glibc may be another version. Call this before the first thread starts.
pub fn use_builtin_sources() {
    #[cfg(target_env = "gnu")]
    if cfg!(target_feature = "crt-static") {
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const libc::c_char, sources: *const libc::c_char) -> libc::c_int;
        }
        let hosts = if hosts_file::precedes_dns() {
            c"files dns"
        } else {
            c"dns files"
        };
        for (database, sources) in [(c"hosts", hosts), (c"passwd", c"files")] {
            // SAFETY: both strings are terminated and static.
            unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
        }
    }
}

/// Starts the DNS lookup of a host at once. The resulting addresses are in dialing order, and never empty.
pub fn addresses(host: String, port: u16) -> impl Future<Output = io::Result<Vec<SocketAddr>>> {
    let literal = literal_addresses(&host, port).ok_or_else(|| DIAL_NAMES.start(host));
    async move {
        let mut found = match literal {
            Ok(literal) => literal.map_err(io::Error::other)?,
            Err(lookup) => lookup.await?,
        };
        found.iter_mut().for_each(|address| address.set_port(port));
        Ok(alternating(found))
    }
}

/// The socket addresses to dial for `target`. Never empty.
pub async fn socket_addresses(target: &NetAddress) -> io::Result<Vec<SockAddr>> {
    match target {
        NetAddress::Unix(path) => Ok(vec![SockAddr::unix(path)?]),
        NetAddress::Tcp { host, port } => Ok(addresses(host.clone(), *port)
            .await?
            .into_iter()
            .map(SockAddr::from)
            .collect()),
    }
}

/// Whether a name in a certificate resolves to `address`.
pub(super) async fn resolves_to(name: &str, address: IpAddr) -> io::Result<bool> {
    let found = CERTIFICATE_NAMES.start(name.to_string()).await?;
    Ok(found.iter().any(|found| found.ip().to_canonical() == address))
}

/// Reverse lookup: all host names of an IP address.
pub(super) async fn names(address: IpAddr) -> io::Result<Vec<String>> {
    REVERSE.start(address).await
}

/// The error of a lookup whose timeout has passed.
pub(super) fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "name lookup timed out")
}

/// Blocks the calling thread on a lookup, until `deadline` at the latest.
pub fn wait<T>(lookup: impl Future<Output = io::Result<T>>, deadline: Instant) -> io::Result<T> {
    struct ThreadWaker(Thread);
    impl Wake for ThreadWaker {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let mut lookup = pin!(lookup);
    let waker = Waker::from(Arc::new(ThreadWaker(thread::current())));
    loop {
        if let Poll::Ready(result) = lookup.as_mut().poll(&mut Context::from_waker(&waker)) {
            return result;
        }
        thread::park_timeout(deadline.checked_duration_since(Instant::now()).ok_or_else(timed_out)?);
    }
}

/// Repeats `attempt` while it fails and some name that it needed has no address yet, for up to [`RESOLVE_TIMEOUT`].
/// The name of a new pod appears some seconds after the pod has started. Blocks.
pub fn retry_unresolved<T, E>(mut attempt: impl FnMut(Resolve<'_>) -> Result<T, E>) -> Result<T, E> {
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    let mut known: BTreeMap<(String, u16), Vec<SocketAddr>> = BTreeMap::new();
    loop {
        let mut missing = BTreeSet::new();
        let outcome = attempt(&mut |host, port| {
            let key = (host.to_string(), port);
            known.get(&key).cloned().unwrap_or_else(|| {
                missing.insert(key);
                Vec::new()
            })
        });
        if outcome.is_ok() || missing.is_empty() || Instant::now() >= deadline {
            return outcome;
        }
        let next_round = Instant::now() + RESOLVE_PAUSE;
        let known_before = known.len();
        let lookups: Vec<_> = missing
            .iter()
            .map(|(host, port)| addresses(host.clone(), *port))
            .collect();
        for (key, lookup) in missing.into_iter().zip(lookups) {
            match wait(lookup, next_round) {
                Ok(found) => drop(known.insert(key, found)),
                Err(error) => tracing::warn!(host = key.0, %error, "failed to resolve URL Host"),
            }
        }
        if known.len() == known_before {
            thread::sleep(next_round.saturating_duration_since(Instant::now()));
        }
    }
}

/// Alternates between the address families (RFC 8305), so that one broken family delays a dial by one attempt only.
fn alternating(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first_is_v6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let mut counts = [0, 0];
    let rank = |address: SocketAddr| {
        let family = usize::from(address.is_ipv6() != first_is_v6);
        counts[family] += 1;
        ((counts[family], family), address)
    };
    let ranked: BTreeMap<_, _> = addresses.into_iter().map(rank).collect();
    ranked.into_values().take(DIAL_ADDRESSES_MAX).collect()
}

/// Forward lookup. Blocks until the name servers respond or time out.
fn forward(host: &str) -> io::Result<Vec<SocketAddr>> {
    let listed = HostsFile::of_system().addresses(host);
    if !listed.is_empty() && hosts_file::precedes_dns() {
        return Ok(listed);
    }
    let found = addresses_by_libc(host).or_else(|error| {
        // The C library ends its search at a domain that is refused or gets no response. Go's resolver tries the rest.
        let names = dns::Resolver::of_system().search_list(host);
        names.iter().find_map(|name| addresses_by_libc(name).ok()).ok_or(error)
    });
    match found {
        Err(_) if !listed.is_empty() => Ok(listed),
        found => found.map_err(|error| io::Error::other(format!("lookup {host}: {error}"))),
    }
}

fn addresses_by_libc(host: &str) -> io::Result<Vec<SocketAddr>> {
    let found = Vec::from_iter((host, 0).to_socket_addrs()?);
    if found.is_empty() {
        return Err(io::Error::other("no such host"));
    }
    Ok(found)
}

/// Reverse lookup. Blocks until the name servers respond or time out. The C library returns only one name, so it is the
/// last resort, for the other sources in nsswitch.conf.
fn reverse(address: IpAddr) -> io::Result<Vec<String>> {
    let listed = HostsFile::of_system().names(address);
    if !listed.is_empty() && hosts_file::precedes_dns() {
        return Ok(listed);
    }
    match dns::Resolver::of_system().names_of(address) {
        Ok(found) => Ok(found),
        Err(_) if !listed.is_empty() => Ok(listed),
        Err(problem) => Ok(vec![name_by_libc(address).ok_or_else(|| io::Error::other(problem))?]),
    }
}

fn name_by_libc(address: IpAddr) -> Option<String> {
    let address = SockAddr::from(SocketAddr::new(address, 0));
    let mut name: [libc::c_char; libc::NI_MAXHOST as usize] = [0; libc::NI_MAXHOST as usize];
    // SAFETY: address and buffer are given with their lengths and outlive the call; no service is asked for.
    let failed = unsafe {
        libc::getnameinfo(
            address.as_ptr().cast(),
            address.len(),
            name.as_mut_ptr(),
            name.len() as libc::socklen_t,
            std::ptr::null_mut(),
            0,
            libc::NI_NAMEREQD,
        )
    };
    // SAFETY: the call has succeeded, so the buffer holds a terminated string.
    (failed == 0).then(|| unsafe { CStr::from_ptr(name.as_ptr()) }.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_families_alternate_from_the_first_one() {
        let parsed = |texts: [&str; 5]| texts.map(|text| text.parse().unwrap()).to_vec();
        let found = parsed(["[::3]:1", "[::2]:1", "[::1]:1", "127.0.0.2:1", "127.0.0.1:1"]);
        let expected = parsed(["[::3]:1", "127.0.0.2:1", "[::2]:1", "127.0.0.1:1", "[::1]:1"]);
        assert_eq!(alternating(found), expected);
    }
}
