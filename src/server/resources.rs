//! What a process claims for itself before anything starts: its sockets, its directories.

use super::ServerError;
use crate::api::http::response::ListenerRole;
use crate::config::Config;
use crate::config::values::{NetAddress, bind_address};
use crate::net::Speaks;
use crate::reactor::ListenSocket;
use crate::reactor::accept::Placement;
use crate::reactor::socket::{ListenAddress, ListenOptions};
use std::fs::File;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

/// A socket to listen on.
struct Endpoint<'a> {
    flag: &'static str,
    place: &'a NetAddress,
    kind: Kind,
    /// URLs name it both with TLS and without.
    is_mixed: bool,
}

/// The sockets that the URLs name. As in etcd, client URLs with the same address share one.
fn endpoints(config: &Config) -> Vec<Endpoint<'_>> {
    let client = match config.listen_client_http_urls.is_empty() {
        true => Speaks::Both,
        false => Speaks::Grpc,
    };
    let lists = [
        (
            "listen-client-urls",
            &config.listen_client_urls,
            client,
            ListenerRole::Client,
        ),
        (
            "listen-client-http-urls",
            &config.listen_client_http_urls,
            Speaks::Http1,
            ListenerRole::Client,
        ),
        (
            "listen-metrics-urls",
            &config.listen_metrics_urls,
            Speaks::Http1,
            ListenerRole::Metrics,
        ),
        (
            "listen-peer-urls",
            &config.listen_peer_urls,
            Speaks::Http1,
            ListenerRole::Peer,
        ),
    ];
    let mut endpoints: Vec<Endpoint<'_>> = Vec::new();
    for (flag, urls, speaks, offer) in lists {
        for url in urls {
            let (place, uses_tls) = (&url.place, url.uses_tls());
            let same = endpoints
                .iter_mut()
                .find(|other| other.flag == flag && other.place == place);
            match same.filter(|_| offer == ListenerRole::Client) {
                Some(same) => {
                    same.is_mixed |= same.kind.uses_tls != uses_tls;
                    same.kind.uses_tls |= uses_tls;
                }
                None => {
                    let kind = Kind {
                        speaks,
                        offer,
                        uses_tls,
                        plaintext: None,
                    };
                    endpoints.push(Endpoint {
                        flag,
                        place,
                        kind,
                        is_mixed: false,
                    });
                }
            }
        }
    }
    endpoints
}

/// Binds every address that is listened on.
pub fn listen(config: &Config) -> Result<Vec<(ListenSocket, Placement)>, ServerError> {
    let options = ListenOptions {
        reuse_port: config.reuse_port,
    };
    let mut sockets = Vec::new();
    for Endpoint { flag, place, kind, .. } in endpoints(config) {
        let goes = match kind.offer {
            ListenerRole::Peer => Placement::FirstCore,
            ListenerRole::Client | ListenerRole::Metrics => Placement::LeastLoaded,
        };
        let address = match place {
            NetAddress::Unix(path) => ListenAddress::Unix(path.clone()),
            NetAddress::Tcp { host, port } => bind_address(host, *port)
                .map(ListenAddress::Tcp)
                .map_err(|problem| ServerError::Listen { flag, problem })?,
        };
        let socket = ListenSocket::bind(&address, options);
        let socket = socket.map_err(|source| ServerError::Bind { flag, source })?;
        sockets.push((socket, goes));
    }
    Ok(sockets)
}

/// What goes for a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    /// What is spoken.
    pub speaks: Speaks,
    /// What is offered.
    pub offer: ListenerRole,
    /// Whether its URL asks for TLS.
    pub uses_tls: bool,
    /// The listener of its connections that do not begin with TLS, if those are served too.
    pub plaintext: Option<usize>,
}

/// The listeners, in the order in which `listen` binds them. After these comes a second one for each socket that serves
/// both with TLS and without, so that a connection's listener always tells whether it is encrypted.
pub fn listener_kinds(config: &Config) -> Vec<Kind> {
    let endpoints = endpoints(config);
    let mut kinds: Vec<Kind> = endpoints.iter().map(|endpoint| endpoint.kind).collect();
    for (number, endpoint) in endpoints.iter().enumerate().filter(|(_, endpoint)| endpoint.is_mixed) {
        kinds[number].plaintext = Some(kinds.len());
        kinds.push(Kind {
            uses_tls: false,
            ..endpoint.kind
        });
    }
    kinds
}

/// Takes the data directory, and that of the log if it lies elsewhere, for this process alone until the files are
/// closed. Nothing is written: the directory may turn out to be etcd's.
pub fn lock(config: &Config) -> Result<Vec<File>, ServerError> {
    let mut locks = vec![lock_one("data-dir", &config.data_directory)?];
    if !config.wal_directory.starts_with(&config.data_directory) {
        locks.push(lock_one("wal-dir", &config.wal_directory)?);
    }
    Ok(locks)
}

fn lock_one(flag: &'static str, directory: &Path) -> Result<File, ServerError> {
    let wrong = |problem: String| ServerError::Directory {
        flag,
        path: directory.to_path_buf(),
        problem,
    };
    let mut builder = std::fs::DirBuilder::new();
    let made = builder.recursive(true).mode(0o700).create(directory);
    if is_read_only(directory, &made) {
        return Err(wrong(format!(
            "it is on a read-only file system; under systemd with ProtectSystem=strict, create it and add \
             ReadWritePaths={} to the unit (`systemctl edit ringd`)",
            directory.display()
        )));
    }
    made.map_err(|error| wrong(format!("it can't be made: {error}; name one that ringd may write to")))?;
    let file = File::open(directory).map_err(|error| wrong(format!("it can't be opened: {error}")))?;
    warn_of_others(directory, &file);
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => Err(wrong(
            "it is locked: another ringd is running on it; stop that one, or name another directory".to_string(),
        )),
        Err(std::fs::TryLockError::Error(error)) => Err(wrong(format!(
            "it can't be locked: {error}; it must lie on a local file system"
        ))),
    }
}

/// An existing directory is probed with an unnamed file, which leaves no trace.
fn is_read_only(directory: &Path, made: &io::Result<()>) -> bool {
    let says_so = |error: &io::Error| error.kind() == io::ErrorKind::ReadOnlyFilesystem;
    let mut unnamed = File::options();
    unnamed.write(true).custom_flags(libc::O_TMPFILE);
    made.as_ref().is_err_and(says_so) || unnamed.open(directory).as_ref().is_err_and(says_so)
}

/// A directory that was there already may be open to others on this machine.
fn warn_of_others(path: &Path, directory: &File) {
    let mode = directory.metadata().map_or(0, |found| found.mode() & 0o777);
    if mode & 0o077 != 0 {
        tracing::warn!(
            path = %path.display(),
            mode = format!("{mode:o}"),
            "others on this machine may enter the directory; `chmod 700` keeps them out"
        );
    }
}
