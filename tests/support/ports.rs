//! Loopback ports that are reserved for one test.
//!
//! A port that the kernel assigned and that was closed again may be reassigned, to another test or to an outgoing
//! connection, before a server listens on it or while one restarts. So ports are chosen outside the ephemeral range.
//! Each is reserved across processes by binding an abstract Unix socket, whose name is private to the network
//! namespace.

use std::{
    fs, io,
    net::TcpListener,
    ops::RangeInclusive,
    os::{linux::net::SocketAddrExt, unix::net},
    process,
    sync::atomic::{AtomicU32, Ordering},
};

/// Candidate ports, except for those in the ephemeral range. SeaweedFS and Azurite have fixed ports below these, which
/// they bind after a test's members have started.
const CANDIDATES: RangeInclusive<u16> = 20_000..=65_000;
/// Linux's default ephemeral range, used if the actual one cannot be read.
const DEFAULT_EPHEMERAL: RangeInclusive<u16> = 32_768..=60_999;
/// Test processes begin their search for a free port this many ports apart, so that they rarely collide.
const STRIDE: u32 = 64;

/// A port that stays reserved until it is dropped.
pub struct ReservedPort {
    number: u16,
    _reservation: net::UnixListener,
}

impl ReservedPort {
    /// Reserves a port that has no listener and that no other test has reserved.
    pub fn reserve() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let ephemeral = ephemeral();
        let candidates: Vec<u16> = CANDIDATES.filter(|number| !ephemeral.contains(number)).collect();
        assert!(
            !candidates.is_empty(),
            "the ephemeral range covers all candidate ports: {ephemeral:?}"
        );
        for _ in 0..candidates.len() {
            let index = process::id() * STRIDE + NEXT.fetch_add(1, Ordering::Relaxed);
            if let Some(port) = Self::try_reserve(candidates[index as usize % candidates.len()]) {
                return port;
            }
        }
        panic!("none of {} ports is free", candidates.len());
    }

    fn try_reserve(number: u16) -> Option<Self> {
        let name = net::SocketAddr::from_abstract_name(format!("ringd-test-port-{number}")).expect("a short name");
        let reservation = match net::UnixListener::bind_addr(&name) {
            Ok(reservation) => reservation,
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return None,
            Err(error) => panic!("port {number} can't be reserved: {error}"),
        };
        // An unrelated process may be listening there.
        TcpListener::bind(("127.0.0.1", number)).ok()?;
        Some(Self {
            number,
            _reservation: reservation,
        })
    }

    /// The port number.
    pub fn number(&self) -> u16 {
        self.number
    }
}

/// The kernel's ephemeral port range.
fn ephemeral() -> RangeInclusive<u16> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut numbers = text.split_whitespace().filter_map(|number| number.parse().ok());
    match (numbers.next(), numbers.next()) {
        (Some(low), Some(high)) => low..=high,
        _ => DEFAULT_EPHEMERAL,
    }
}
