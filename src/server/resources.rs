//! The resources that the process acquires before anything starts: listening sockets and directory locks.

use super::ServerError;
use ringd_api::http::response::ListenerRole;
use ringd_config::values::{NetAddress, bind_address};
use ringd_config::{DirectoryConfig, ListenerConfig};
use ringd_grpc_server::AcceptedProtocols;
use ringd_reactor::ListenSocket;
use ringd_reactor::accept::ConnectionPlacement;
use ringd_reactor::socket::{BindError, ListenAddress, ListenOptions};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::fs::{File, TryLockError};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, Instant};

/// How long startup waits for an address or a directory lock that is in use. A killed process holds both until the
/// kernel has completed its disk I/O and torn down its rings.
const STARTUP_RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often startup tries again to take an address or a directory lock that is in use.
const STARTUP_RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A socket to listen on.
struct ListenSocketSpec<'a> {
    flag: &'static str,
    address: &'a NetAddress,
    kind: ListenerKind,
    /// The address is listed both with and without TLS.
    is_mixed: bool,
}

/// The sockets for the listen URLs. As in etcd, client URLs with the same address share one socket.
fn socket_specs(listeners: &ListenerConfig) -> Vec<ListenSocketSpec<'_>> {
    let client = match listeners.client_http_urls.is_empty() {
        true => AcceptedProtocols::Both,
        false => AcceptedProtocols::Grpc,
    };
    let lists = [
        (
            "listen-client-urls",
            &listeners.client_urls,
            client,
            ListenerRole::Client,
        ),
        (
            "listen-client-http-urls",
            &listeners.client_http_urls,
            AcceptedProtocols::Http1,
            ListenerRole::Client,
        ),
        (
            "listen-metrics-urls",
            &listeners.metrics_urls,
            AcceptedProtocols::Http1,
            ListenerRole::Metrics,
        ),
        (
            "listen-peer-urls",
            &listeners.peer_urls,
            AcceptedProtocols::Http1,
            ListenerRole::Peer,
        ),
    ];
    let mut specs: Vec<ListenSocketSpec<'_>> = Vec::new();
    for (flag, urls, speaks, offer) in lists {
        for url in urls {
            let address = &url.address;
            let uses_tls = url.uses_tls();
            let same = specs
                .iter_mut()
                .find(|other| other.flag == flag && other.address == address);
            match same.filter(|_| offer == ListenerRole::Client) {
                Some(same) => {
                    same.is_mixed |= same.kind.uses_tls != uses_tls;
                    same.kind.uses_tls |= uses_tls;
                }
                None => {
                    let kind = ListenerKind {
                        speaks,
                        offer,
                        uses_tls,
                        plaintext: None,
                    };
                    specs.push(ListenSocketSpec {
                        flag,
                        address,
                        kind,
                        is_mixed: false,
                    });
                }
            }
        }
    }
    specs
}

fn resolve(flag: &'static str, address: &NetAddress) -> Result<ListenAddress, ServerError> {
    match address {
        NetAddress::Unix(path) => Ok(ListenAddress::Unix(path.clone())),
        NetAddress::Tcp { host, port } => {
            bind_address(host, *port)
                .map(ListenAddress::Tcp)
                .map_err(|error| ServerError::Listen {
                    flag,
                    problem: error.to_string(),
                })
        }
    }
}

/// Checks that the listen addresses resolve and do not overlap, without binding them.
pub(super) fn check_listen_addresses(listeners: &ListenerConfig) -> Result<(), ServerError> {
    let mut earlier: Vec<(&str, SocketAddr)> = Vec::new();
    for ListenSocketSpec { flag, address, .. } in socket_specs(listeners) {
        let ListenAddress::Tcp(address) = resolve(flag, address)? else {
            continue;
        };
        let overlaps = |other: &SocketAddr| {
            let has_wildcard = other.ip().is_unspecified() || address.ip().is_unspecified();
            *other == address || has_wildcard && other.port() == address.port() && other.is_ipv4() == address.is_ipv4()
        };
        if let Some((other, _)) = earlier.iter().find(|(_, other)| overlaps(other)) {
            let problem = format!("{address} is also used by --{other}");
            return Err(ServerError::Listen { flag, problem });
        }
        if address.port() != 0 && !listeners.reuse_port {
            earlier.push((flag, address));
        }
    }
    Ok(())
}

/// Warns of listen addresses that this host does not have. That is no error, since the member may run on another host.
pub(super) fn warn_of_foreign_addresses(listeners: &ListenerConfig) {
    for ListenSocketSpec { flag, address, .. } in socket_specs(listeners) {
        if let Ok(ListenAddress::Tcp(mut address)) = resolve(flag, address) {
            address.set_port(0);
            if let Err(error) = UdpSocket::bind(address) {
                tracing::warn!("--{flag}: this host cannot listen on {}: {error}", address.ip());
            }
        }
    }
}

/// Binds all listen addresses.
pub(super) fn listen(listeners: &ListenerConfig) -> Result<Vec<(ListenSocket, ConnectionPlacement)>, ServerError> {
    let options = ListenOptions {
        reuse_port: listeners.reuse_port,
    };
    let mut sockets = Vec::new();
    for ListenSocketSpec {
        flag, address, kind, ..
    } in socket_specs(listeners)
    {
        let placement = match kind.offer {
            ListenerRole::Peer => ConnectionPlacement::FirstCore,
            ListenerRole::Client | ListenerRole::Metrics => ConnectionPlacement::AnyCore,
        };
        let address = resolve(flag, address)?;
        let is_in_use = |error: &BindError| matches!(error, BindError::InUse(_));
        let socket = retry_while_in_use(flag, || ListenSocket::bind(&address, options), is_in_use);
        let socket = socket.map_err(|source| ServerError::Bind { flag, source })?;
        sockets.push((socket, placement));
    }
    Ok(sockets)
}

/// A listener's services, protocols and use of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ListenerKind {
    /// The protocols that the listener serves.
    pub speaks: AcceptedProtocols,
    /// The services that the listener exposes.
    pub offer: ListenerRole,
    /// Whether the listener uses TLS.
    pub uses_tls: bool,
    /// On a socket with both TLS and plaintext: the index of the listener for connections that do not start with a TLS
    /// handshake.
    pub plaintext: Option<usize>,
}

/// The listeners, in the order in which `listen` binds them, followed by a second listener for each socket that serves
/// both TLS and plaintext. A connection's listener thus always determines whether it is encrypted.
pub(super) fn listener_kinds(listeners: &ListenerConfig) -> Vec<ListenerKind> {
    let specs = socket_specs(listeners);
    let mut kinds: Vec<ListenerKind> = specs.iter().map(|spec| spec.kind).collect();
    for (number, spec) in specs.iter().enumerate().filter(|(_, spec)| spec.is_mixed) {
        kinds[number].plaintext = Some(kinds.len());
        kinds.push(ListenerKind {
            uses_tls: false,
            ..spec.kind
        });
    }
    kinds
}

/// Locks the data directory, and the WAL directory if it is elsewhere, until the returned files are closed. Writes
/// nothing, because the directory may turn out to be etcd's.
pub(super) fn lock(directories: &DirectoryConfig) -> Result<Vec<File>, ServerError> {
    locked_directories(directories)
        .map(|(flag, directory)| lock_one(flag, directory))
        .collect()
}

/// Like [`lock`], but only for the directories that can be opened. Creates none.
pub(super) fn lock_existing(directories: &DirectoryConfig) -> Result<Vec<File>, ServerError> {
    let open = |(flag, directory): (_, &Path)| {
        let file = rustix::fs::open(directory, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        Some(acquire(flag, directory, file.ok()?.into()))
    };
    locked_directories(directories).filter_map(open).collect()
}

fn locked_directories(directories: &DirectoryConfig) -> impl Iterator<Item = (&'static str, &Path)> {
    let is_separate = !directories.wal.starts_with(&directories.data);
    let wal = is_separate.then_some(("wal-dir", &*directories.wal));
    [("data-dir", &*directories.data)].into_iter().chain(wal)
}

fn unusable(flag: &'static str, directory: &Path, problem: String) -> ServerError {
    let path = directory.to_path_buf();
    ServerError::Directory { flag, path, problem }
}

fn lock_one(flag: &'static str, directory: &Path) -> Result<File, ServerError> {
    let failed = |problem| unusable(flag, directory, problem);
    let mut builder = std::fs::DirBuilder::new();
    let created = builder.recursive(true).mode(0o700).create(directory);
    if is_read_only(directory, &created) {
        return Err(failed(format!(
            "directory is on a read-only file system; under systemd with ProtectSystem=strict, create it and add \
             ReadWritePaths={} to the unit (`systemctl edit ringd`)",
            directory.display()
        )));
    }
    created.map_err(|error| failed(format!("failed to create directory: {error}; use a writable path")))?;
    let file = File::open(directory).map_err(|error| failed(format!("failed to open directory: {error}")))?;
    warn_if_accessible(directory, &file);
    acquire(flag, directory, file)
}

fn acquire(flag: &'static str, directory: &Path, file: File) -> Result<File, ServerError> {
    let failed = |problem| unusable(flag, directory, problem);
    let is_in_use = |error: &TryLockError| matches!(error, TryLockError::WouldBlock);
    match retry_while_in_use(flag, || file.try_lock(), is_in_use) {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(failed(
            "directory is locked by another ringd process; stop that process or use another directory".to_string(),
        )),
        Err(TryLockError::Error(error)) => Err(failed(format!(
            "failed to lock directory: {error}; it must be on a local file system"
        ))),
    }
}

/// Retries `acquire` for a short time, so that a restart right after `kill -9` does not fail on what the killed process
/// still holds.
fn retry_while_in_use<T, E>(
    flag: &str,
    acquire: impl Fn() -> Result<T, E>,
    is_in_use: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let deadline = Instant::now() + STARTUP_RELEASE_TIMEOUT;
    let mut result = acquire();
    if result.as_ref().is_err_and(&is_in_use) {
        tracing::warn!(flag, "address or directory is in use; waiting for its release");
    }
    while result.as_ref().is_err_and(&is_in_use) && Instant::now() < deadline {
        std::thread::sleep(STARTUP_RELEASE_POLL_INTERVAL);
        result = acquire();
    }
    result
}

/// Whether the directory is read-only. An existing directory is probed with an unnamed file, which leaves no trace.
fn is_read_only(directory: &Path, created: &io::Result<()>) -> bool {
    let is_erofs = |error: &io::Error| error.kind() == io::ErrorKind::ReadOnlyFilesystem;
    let unnamed = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    created.as_ref().is_err_and(is_erofs)
        || matches!(rustix::fs::open(directory, unnamed, Mode::empty()), Err(Errno::ROFS))
}

/// Warns if an existing directory is accessible to other users.
fn warn_if_accessible(path: &Path, directory: &File) {
    let mode = directory.metadata().map_or(0, |found| found.mode() & 0o777);
    if mode & 0o077 != 0 {
        tracing::warn!(
            path = %path.display(),
            mode = format!("{mode:o}"),
            "directory is accessible to other users; restrict it with `chmod 700`"
        );
    }
}
