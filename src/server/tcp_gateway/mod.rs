//! `ringd gateway start`: etcd's TCP proxy, which gives the clients on one host a fixed address for a cluster.
//!
//! It copies bytes without reading them, so TLS passes through. One host has few connections, and each gets a blocking
//! thread for each direction.
//!
//! An endpoint that cannot be dialed, or that sends a client nothing, is *inactive*: it gets connections only if no
//! other takes them. A thread dials the inactive endpoints after each `--retry-delay`, so no client waits for that.

mod endpoints;
mod flags;

pub use flags::{GatewayConfig, HELP};

use crate::limits::tcp_gateway::{CONNECTIONS_MAX, DIAL_TIMEOUT, RETRY_DELAY_MIN};
use crate::systemd;
use endpoints::{Endpoints, Fault, text};
use ringd_config::values::NetAddress;
use ringd_reactor::lookup;
use ringd_reactor::lookup::dns::Resolver;
use ringd_reactor::signals::TerminationSignals;
use ringd_reactor::socket::{ListenAddress, ListenOptions, ListenSocket, connect_any};
use ringd_reactor::start::raise_descriptor_limit;
use socket2::{SockAddr, Socket, TcpKeepalive};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

/// The stack size of each thread that forwards a connection.
const STACK_BYTES: usize = 256 << 10;
/// The pause before the next accept, while connections, threads or descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Forwards connections until SIGTERM or SIGINT.
pub fn run(config: &GatewayConfig) -> io::Result<()> {
    let signals = TerminationSignals::block()?;
    raise_descriptor_limit();
    let mut endpoints = Endpoints::find(config, &Resolver::of_system())?;
    let own = listen_address(&config.listen).map_err(|error| io::Error::other(format!("--listen-addr: {error}")))?;
    endpoints.retain(|endpoint| {
        let is_own = leads_to(endpoint, own);
        if is_own {
            tracing::warn!(address = text(endpoint), "endpoint is the gateway itself; skipping it");
        }
        !is_own
    });
    if endpoints.addresses().next().is_none() {
        return Err(io::Error::other(format!(
            "every endpoint is the gateway's own address {own}"
        )));
    }
    let listener = ListenSocket::bind(&ListenAddress::Tcp(own), ListenOptions::default()).map_err(io::Error::other)?;
    listener.set_blocking()?;
    tracing::info!(
        address = %listener.local_address(),
        endpoints = Vec::from_iter(endpoints.addresses().map(text)).join(","),
        "ready to proxy client requests"
    );
    let endpoints = Arc::new(Mutex::new(endpoints));
    let retried = endpoints.clone();
    let delay = config.retry_delay.max(RETRY_DELAY_MIN);
    thread::Builder::new().spawn(move || retry_inactive(&retried, delay))?;
    thread::Builder::new().spawn(move || accept(&listener, &endpoints))?;
    systemd::notify(systemd::READY);
    let signal = signals.wait();
    tracing::info!(signal, "received signal; shutting down");
    Ok(())
}

fn resolve(address: &NetAddress) -> io::Result<Vec<SockAddr>> {
    lookup::wait(lookup::socket_addresses(address), Instant::now() + DIAL_TIMEOUT)
}

fn listen_address(address: &NetAddress) -> io::Result<SocketAddr> {
    if let NetAddress::Tcp { host, port } = address
        && let Some(ListenAddress::Tcp(literal)) = ListenAddress::from_host(host, *port)
    {
        return Ok(literal);
    }
    let first = resolve(address)?
        .iter()
        .filter_map(SockAddr::as_socket)
        .min_by_key(SocketAddr::is_ipv6);
    first.ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
}

/// Whether a connection to `endpoint` would come back to the gateway.
fn leads_to(endpoint: &NetAddress, own: SocketAddr) -> bool {
    let addresses = resolve(endpoint).unwrap_or_default();
    addresses.iter().filter_map(SockAddr::as_socket).any(|address| {
        address == own || (address.port() == own.port() && own.ip().is_unspecified() && is_local(address))
    })
}

/// Whether this host reaches `address` from that same address. Binding it would prove nothing, since every address can
/// be bound under `ip_nonlocal_bind`. Connecting a UDP socket only looks up the route.
fn is_local(address: SocketAddr) -> bool {
    let any = match address {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    let source = UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(address).and(socket.local_addr()));
    source.is_ok_and(|source| source.ip() == address.ip() || source.ip().is_loopback() && address.ip().is_loopback())
}

fn lock(endpoints: &Mutex<Endpoints>) -> MutexGuard<'_, Endpoints> {
    endpoints.lock().unwrap_or_else(PoisonError::into_inner)
}

fn retry_inactive(endpoints: &Mutex<Endpoints>, delay: Duration) {
    loop {
        thread::sleep(delay);
        let inactive = lock(endpoints).inactive();
        for address in inactive {
            if dial(endpoints, &address).is_some() {
                lock(endpoints).report(&address, Ok(()));
            }
        }
    }
}

fn accept(listener: &ListenSocket, endpoints: &Arc<Mutex<Endpoints>>) {
    loop {
        // Each connection holds one clone, and so does the thread that retries.
        while Arc::strong_count(endpoints) > CONNECTIONS_MAX + 1 {
            thread::sleep(ACCEPT_PAUSE);
        }
        let started = listener.accept().and_then(|client| {
            let endpoints = endpoints.clone();
            thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
                if let Some((address, member)) = dial_any(&endpoints)
                    && let Err(error) = forward(&Socket::from(client), &member, &endpoints, &address)
                {
                    tracing::warn!(%error, "failed to forward a connection; closing it");
                }
            })
        });
        if let Err(error) = started {
            tracing::warn!(%error, "failed to accept a connection; retrying");
            thread::sleep(ACCEPT_PAUSE);
        }
    }
}

/// Connects to an endpoint, or records its fault.
fn dial(endpoints: &Mutex<Endpoints>, address: &NetAddress) -> Option<Socket> {
    let dialed = resolve(address).and_then(|addresses| connect_any(&addresses, Instant::now() + DIAL_TIMEOUT));
    let report = |error: &io::Error| lock(endpoints).report(address, Err((Fault::Unreachable, error)));
    dialed.inspect_err(report).ok()
}

/// Connects to the first endpoint that accepts.
fn dial_any(endpoints: &Mutex<Endpoints>) -> Option<(NetAddress, Socket)> {
    let mut tried = Vec::new();
    loop {
        let address = lock(endpoints).choose(&tried)?;
        match dial(endpoints, &address) {
            Some(socket) => return Some((address, socket)),
            None => tried.push(address),
        }
    }
}

/// Copies in both directions, and records whether the endpoint responds. As in etcd, the end of either closes both.
fn forward(client: &Socket, member: &Socket, endpoints: &Mutex<Endpoints>, address: &NetAddress) -> io::Result<()> {
    // These options fail on a Unix socket, which does not need them.
    for socket in [client, member] {
        let _ = socket.set_tcp_nodelay(true);
    }
    let _ = member.set_tcp_keepalive(&TcpKeepalive::new().with_time(DIAL_TIMEOUT).with_interval(DIAL_TIMEOUT));
    let mut has_request = false;
    let mut has_response = false;
    thread::scope(|scope| {
        thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, || {
            has_response = has_input(member);
            if has_response {
                lock(endpoints).report(address, Ok(()));
            }
            copy(member, client);
        })?;
        has_request = has_input(client);
        copy(client, member);
        io::Result::Ok(())
    })?;
    if has_request && !has_response {
        lock(endpoints).report(address, Err((Fault::Silent, &"a connection ended without a response")));
    }
    Ok(())
}

/// Waits for the first byte. Returns false if the connection ends before that.
fn has_input(socket: &Socket) -> bool {
    socket.peek(&mut [MaybeUninit::uninit()]).is_ok_and(|length| length > 0)
}

fn copy(mut from: &Socket, mut to: &Socket) {
    // A reset ends a connection like any other close.
    let _ = io::copy(&mut from, &mut to);
    let _ = to.shutdown(Shutdown::Both);
    let _ = from.shutdown(Shutdown::Both);
}
