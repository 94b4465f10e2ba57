//! Listening sockets, bound as etcd binds them, and blocking dials.

use super::eventfd::poll;
use crate::limits::ACCEPT_BACKLOG;
use crate::limits::client::DIAL_STAGGER;
use rustix::event::{PollFd, PollFlags};
use socket2::{Domain, SockAddr, Socket, TcpKeepalive, Type};
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Idle time before TCP keepalive probes start. Same as etcd.
const TCP_KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// Interval between unanswered keepalive probes.
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Unanswered probes after which the connection is dropped.
const TCP_KEEPALIVE_PROBES: u32 = 9;

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ListenAddress {
    /// An address and port; a port of 0 lets the system choose.
    Tcp(SocketAddr),
    /// A path in the file system.
    Unix(PathBuf),
}

impl ListenAddress {
    /// Parses the host of a listen URL: an IP address, `localhost` (IPv4, as in etcd), or empty for all addresses.
    /// Returns `None` for anything else.
    pub fn from_host(host: &str, port: u16) -> Option<ListenAddress> {
        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'))
            .unwrap_or(host);
        let address = match bare {
            "" => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
            literal => literal.parse().ok()?,
        };
        Some(ListenAddress::Tcp(SocketAddr::new(address, port)))
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ListenAddress::Tcp(address) => write!(formatter, "{address}"),
            ListenAddress::Unix(path) => write!(formatter, "{}", path.display()),
        }
    }
}

/// `--socket-reuse-port`, `--socket-reuse-address`.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListenOptions {
    /// SO_REUSEPORT: other processes may listen on the same port.
    pub reuse_port: bool,
}

/// Why an address could not be bound.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another socket listens on the address.
    #[error("{0}: address already in use; stop the process that uses it (`ss -ltnp`, `ss -lxp`) or use another URL")]
    InUse(ListenAddress),
    /// The address is not local.
    #[error("{0}: cannot assign requested address; it must be an address of this machine")]
    NotLocal(ListenAddress),
    /// The port or path needs a privilege.
    #[error("{0}: permission denied; ports below 1024 need CAP_NET_BIND_SERVICE, a Unix socket a writable directory")]
    Denied(ListenAddress),
    /// Binding failed for another reason.
    #[error("{address}: {source}")]
    Other {
        /// The address that could not be bound.
        address: ListenAddress,
        /// The system's error.
        source: io::Error,
    },
}

/// A socket that listens, for `accept::AcceptorThread`.
#[derive(Debug)]
pub struct ListenSocket {
    socket: Socket,
    address: ListenAddress,
}

impl ListenSocket {
    /// Binds and listens. As in etcd, a wildcard address is dual-stack if the machine has IPv6.
    pub fn bind(address: &ListenAddress, options: ListenOptions) -> Result<ListenSocket, BindError> {
        let bound = match address {
            ListenAddress::Tcp(address) => bind_tcp(*address, options),
            ListenAddress::Unix(path) => bind_unix(path),
        };
        bound
            .and_then(|socket| {
                socket.listen(ACCEPT_BACKLOG)?;
                socket.set_nonblocking(true)?;
                Ok(socket)
            })
            .map(|socket| ListenSocket {
                socket,
                address: address.clone(),
            })
            .map_err(|source| bind_error(address.clone(), source))
    }

    /// The bound address, including the port that the OS chose for port 0.
    pub fn local_address(&self) -> ListenAddress {
        match self.socket.local_addr().ok().and_then(|address| address.as_socket()) {
            Some(address) => ListenAddress::Tcp(address),
            None => self.address.clone(),
        }
    }

    /// Accepts a pending connection, or fails with `WouldBlock`.
    pub fn accept(&self) -> io::Result<OwnedFd> {
        // Accepted sockets stay in blocking mode: streams pass MSG_DONTWAIT with each call.
        self.socket.accept().map(|(socket, _)| socket.into())
    }

    /// Makes [`ListenSocket::accept`] wait for a connection.
    pub fn set_blocking(&self) -> io::Result<()> {
        self.socket.set_nonblocking(false)
    }
}

impl AsFd for ListenSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for ListenSocket {
    fn drop(&mut self) {
        if let ListenAddress::Unix(path) = &self.address {
            // A socket file that stays behind is harmless: the next bind replaces it.
            let _ = std::fs::remove_file(path);
        }
    }
}

fn bind_tcp(address: SocketAddr, options: ListenOptions) -> io::Result<Socket> {
    if address.ip().is_unspecified() {
        let all = SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), address.port());
        match bind_one(all, options, Some(false)) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL)) => {}
            other => return other,
        }
    }
    bind_one(address, options, None)
}

fn bind_one(address: SocketAddr, options: ListenOptions, only_v6: Option<bool>) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if let Some(only_v6) = only_v6 {
        socket.set_only_v6(only_v6)?;
    }
    // Lets a restarted process bind while old connections linger. Does not allow two listeners on one port.
    socket.set_reuse_address(true)?;
    if options.reuse_port {
        socket.set_reuse_port(true)?;
    }
    // Accepted sockets inherit keepalive. A watch may be idle for days, and middleboxes drop idle connections.
    let keepalive = TcpKeepalive::new()
        .with_time(TCP_KEEPALIVE_IDLE)
        .with_interval(TCP_KEEPALIVE_INTERVAL)
        .with_retries(TCP_KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Binds a Unix socket, replacing a stale socket file.
fn bind_unix(path: &PathBuf) -> io::Result<Socket> {
    let address = SockAddr::unix(path)?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    match socket.bind(&address) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
            // A regular file also refuses connections, but must not be removed.
            let is_socket = std::fs::symlink_metadata(path)?.file_type().is_socket();
            match probe.connect(&address) {
                Err(refused) if is_socket && refused.kind() == io::ErrorKind::ConnectionRefused => {
                    std::fs::remove_file(path)?;
                }
                _ => return Err(error),
            }
            socket.bind(&address)?;
        }
        other => other?,
    }
    Ok(socket)
}

/// A non-blocking socket whose connection is in progress, or established.
pub(super) fn start_connect(address: &SockAddr) -> io::Result<Socket> {
    let socket = Socket::new(address.domain(), Type::STREAM.nonblocking(), None)?;
    match socket.connect(address) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => Ok(socket),
    }
}

/// The delay between two connection attempts that lets each of `count` addresses be tried within `timeout`.
pub(super) fn stagger(timeout: Duration, count: usize) -> Duration {
    DIAL_STAGGER.min(timeout / count.max(1) as u32)
}

/// Connects to the first address that accepts, and returns a blocking socket. An unresponsive address does not delay
/// the next one. Blocks until `deadline` at the latest.
pub fn connect_any(addresses: &[SockAddr], deadline: Instant) -> io::Result<Socket> {
    let delay = stagger(deadline.saturating_duration_since(Instant::now()), addresses.len());
    let mut addresses = addresses.iter();
    let mut in_flight = Vec::<Socket>::new();
    let mut next = Instant::now();
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    while addresses.len() > 0 || !in_flight.is_empty() {
        let now = Instant::now();
        if now >= deadline {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "connection timed out"));
        }
        if now >= next
            && let Some(address) = addresses.next()
        {
            match start_connect(address) {
                Ok(socket) => {
                    in_flight.push(socket);
                    next = now + delay;
                }
                Err(error) => last = error,
            }
            continue;
        }
        let until = if addresses.len() > 0 {
            next.min(deadline)
        } else {
            deadline
        };
        let Some(at) = first_writable(&in_flight, until - now) else {
            continue;
        };
        let socket = in_flight.remove(at);
        match socket.take_error()? {
            Some(error) => (last, next) = (error, now),
            None => return socket.set_nonblocking(false).map(|()| socket),
        }
    }
    Err(last)
}

/// Waits for a socket that is connected or has failed; `None` after the timeout or a signal.
fn first_writable(sockets: &[Socket], timeout: Duration) -> Option<usize> {
    let mut entries = Vec::from_iter(sockets.iter().map(|socket| PollFd::new(socket, PollFlags::OUT)));
    poll(&mut entries, Some(timeout));
    entries.iter().position(|entry| !entry.revents().is_empty())
}

fn bind_error(address: ListenAddress, source: io::Error) -> BindError {
    match source.kind() {
        io::ErrorKind::AddrInUse => BindError::InUse(address),
        io::ErrorKind::AddrNotAvailable => BindError::NotLocal(address),
        io::ErrorKind::PermissionDenied => BindError::Denied(address),
        _ => BindError::Other { address, source },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(port: u16) -> ListenAddress {
        ListenAddress::from_host("127.0.0.1", port).unwrap()
    }

    fn port_of(socket: &ListenSocket) -> u16 {
        match socket.local_address() {
            ListenAddress::Tcp(address) => address.port(),
            other => panic!("{other}"),
        }
    }

    #[test]
    fn hosts_of_listen_urls() {
        assert_eq!(ListenAddress::from_host("localhost", 1), Some(local(1)));
        assert_eq!(ListenAddress::from_host("[::1]", 5).unwrap().to_string(), "[::1]:5");
        assert_eq!(ListenAddress::from_host("", 5).unwrap().to_string(), "0.0.0.0:5");
        assert_eq!(ListenAddress::from_host("example.com", 5), None);
    }

    #[test]
    fn listeners_keep_the_default_congestion_control() {
        let algorithm = |socket: Socket| {
            let name = socket.tcp_congestion().unwrap();
            String::from_utf8_lossy(&name).trim_end_matches('\0').to_string()
        };
        let bound = |address: &str| bind_one(address.parse().unwrap(), ListenOptions::default(), None).unwrap();
        let default = algorithm(Socket::new(Domain::IPV4, Type::STREAM, None).unwrap());
        assert_eq!(algorithm(bound("127.0.0.1:0")), default);
        assert_eq!(algorithm(bound("0.0.0.0:0")), default);
    }

    #[test]
    fn port_in_use_fails_without_reuse_port() {
        let first = ListenSocket::bind(&local(0), ListenOptions::default()).unwrap();
        let address = local(port_of(&first));
        let error = ListenSocket::bind(&address, ListenOptions::default()).unwrap_err();
        assert!(matches!(error, BindError::InUse(_)), "{error}");
        assert!(error.to_string().contains(&address.to_string()));
        let shared = ListenOptions { reuse_port: true };
        let one = ListenSocket::bind(&local(0), shared).unwrap();
        let _two = ListenSocket::bind(&local(port_of(&one)), shared).unwrap();
    }

    #[test]
    fn an_address_of_another_machine_is_refused() {
        let address = ListenAddress::from_host("192.0.2.1", 0).unwrap();
        let error = ListenSocket::bind(&address, ListenOptions::default()).unwrap_err();
        assert!(matches!(error, BindError::NotLocal(_)), "{error}");
    }

    #[test]
    fn wildcard_address_is_dual_stack() {
        let socket = ListenSocket::bind(
            &ListenAddress::from_host("0.0.0.0", 0).unwrap(),
            ListenOptions::default(),
        );
        let port = port_of(&socket.unwrap());
        assert_ne!(port, 0);
        let socket = ListenSocket::bind(&ListenAddress::from_host("", 0).unwrap(), ListenOptions::default()).unwrap();
        std::net::TcpStream::connect(("127.0.0.1", port_of(&socket))).unwrap();
        if matches!(socket.local_address(), ListenAddress::Tcp(SocketAddr::V6(_))) {
            std::net::TcpStream::connect(("::1", port_of(&socket))).unwrap();
        }
    }

    #[test]
    fn accepted_connections_are_kept_alive() {
        let listener = ListenSocket::bind(&local(0), ListenOptions::default()).unwrap();
        let _client = std::net::TcpStream::connect(("127.0.0.1", port_of(&listener))).unwrap();
        let accepted = loop {
            match listener.accept() {
                Ok(socket) => break Socket::from(socket),
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
            }
        };
        assert!(accepted.keepalive().unwrap());
        assert_eq!(accepted.tcp_keepalive_time().unwrap().as_secs(), 30, "same as etcd");
        assert_eq!(accepted.tcp_keepalive_interval().unwrap(), TCP_KEEPALIVE_INTERVAL);
        assert_eq!(accepted.tcp_keepalive_retries().unwrap(), TCP_KEEPALIVE_PROBES);
    }

    #[test]
    fn a_stale_unix_socket_is_replaced_and_a_live_one_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ringd.sock");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let address = ListenAddress::Unix(path.clone());
        let socket = ListenSocket::bind(&address, ListenOptions::default()).unwrap();
        assert!(matches!(
            ListenSocket::bind(&address, ListenOptions::default()),
            Err(BindError::InUse(_))
        ));
        drop(socket);
        assert!(!path.exists());
        std::fs::write(&path, "a file").unwrap();
        assert!(matches!(
            ListenSocket::bind(&address, ListenOptions::default()),
            Err(BindError::InUse(_))
        ));
        assert_eq!(std::fs::read(&path).unwrap(), b"a file");
    }
}
