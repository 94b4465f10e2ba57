//! Turns the global flags into connected clients.

use super::cli::GlobalFlags;
use super::failure::{Failure, Result, exit};
use super::{go, terminal};
use clap::ArgAction;
use ringd_client::{Client, ClientBuilder, Error, TlsOptions};
use ringd_config::input;
use ringd_runtime::reactor::lookup::{self, dns::Resolver};
use std::collections::btree_map::{BTreeMap, Entry};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{fs, io};

/// gRPC for Go raises shorter keepalive intervals to this.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// gRPC for Go allows this much for one connection attempt. `--dial-timeout` limits only the login.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Stands for `--dial-timeout=0`.
const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The TLS flags for connecting to one cluster. An empty path means that the flag is unset.
#[derive(Clone, Default)]
pub struct TlsFlags {
    pub cert: String,
    pub key: String,
    pub cacert: String,
    pub server_name: String,
    pub is_required: bool,
    pub skips_verification: bool,
}

#[derive(clap::Args)]
pub struct DestinationTlsFlags {
    /// Like --cert, for the destination cluster
    #[arg(long, default_value = "")]
    dest_cert: String,
    /// Like --key, for the destination cluster
    #[arg(long, default_value = "")]
    dest_key: String,
    /// Like --cacert, for the destination cluster
    #[arg(long, default_value = "")]
    dest_cacert: String,
    /// Like --insecure-transport, for the destination cluster
    #[arg(long, default_value = "true", action = ArgAction::Set)]
    dest_insecure_transport: bool,
}

impl DestinationTlsFlags {
    pub fn flags(&self) -> TlsFlags {
        TlsFlags {
            cert: self.dest_cert.clone(),
            key: self.dest_key.clone(),
            cacert: self.dest_cacert.clone(),
            is_required: !self.dest_insecure_transport,
            ..TlsFlags::default()
        }
    }
}

#[derive(Clone)]
pub enum Credentials {
    Anonymous,
    Password { user: String, password: String },
    Token(String),
}

/// Everything needed to connect to members of one cluster.
#[derive(Clone)]
pub struct Connector {
    pub globals: GlobalFlags,
    pub endpoints: Vec<String>,
    pub tls: TlsFlags,
    pub credentials: Credentials,
}

impl Connector {
    /// A connector for one member.
    pub fn to(&self, endpoint: &str) -> Connector {
        Connector {
            endpoints: vec![endpoint.to_string()],
            ..self.clone()
        }
    }

    /// Creates a client, and logs in if there is a password. Otherwise the first call waits for the connection.
    pub async fn connect(&self) -> Result<Client> {
        let builder = self.builder()?;
        let client = match &self.credentials {
            Credentials::Anonymous => builder.connect_lazy(),
            Credentials::Token(token) => builder.token(token).connect_lazy(),
            Credentials::Password { user, password } => {
                let timeout = Some(self.globals.dial_timeout).filter(|timeout| !timeout.is_zero());
                let builder = builder.dial_timeout(timeout.unwrap_or(UNLIMITED)).timeout(timeout);
                builder.user(user, password).connect().await
            }
        };
        let client = client.map_err(|error| match error {
            Error::Config(message) => Failure::bad_arguments(message),
            error => Failure::from(error).with_code(exit::BAD_CONNECTION),
        })?;
        Ok(client.with_timeout(self.globals.command_timeout))
    }

    /// Creates a client that connects and logs in when it is first used, for a service that may start before the
    /// cluster.
    pub fn connect_lazily(&self) -> Result<Client> {
        let builder = match &self.credentials {
            Credentials::Anonymous => self.builder()?,
            Credentials::Token(token) => self.builder()?.token(token),
            Credentials::Password { user, password } => self.builder()?.user(user, password),
        };
        Ok(builder.connect_lazy()?)
    }

    fn builder(&self) -> Result<ClientBuilder> {
        let globals = &self.globals;
        let mut builder = Client::builder(self.endpoints.clone())
            .dial_timeout(CONNECT_TIMEOUT)
            .resolver(|host, port| Box::pin(lookup::addresses(host.to_string(), port)));
        if let Some(tls) = self.tls.load()? {
            builder = builder.tls(tls);
        }
        let (send, receive) = (globals.max_request_bytes, globals.max_recv_bytes);
        if receive > 0 && send > receive {
            let message =
                format!("gRPC message recv limit ({receive} bytes) must be greater than send limit ({send} bytes)");
            return Err(Failure::new(exit::BAD_CONNECTION, message));
        }
        if self.endpoints.is_empty() {
            let message = "etcdclient: no available endpoints";
            return Err(Failure::new(exit::BAD_CONNECTION, message));
        }
        if send > 0 {
            builder = builder.max_send_bytes(send as usize);
        }
        if receive > 0 {
            builder = builder.max_receive_bytes(receive as usize);
        }
        let timeout = Some(globals.keepalive_timeout).filter(|timeout| !timeout.is_zero());
        Ok(match globals.keepalive_time {
            Duration::ZERO => builder.no_keep_alive(),
            interval => builder.keep_alive(interval.max(KEEPALIVE_INTERVAL_MIN), timeout.unwrap_or(CONNECT_TIMEOUT)),
        })
    }
}

impl Credentials {
    /// Interprets `--user NAME[:PASSWORD]` and `--password`, and prompts if neither has the password.
    pub fn from_flags(user: &str, password: &str, prompt: &str) -> Result<Credentials> {
        let (user, password) = match user.split_once(':') {
            _ if user.is_empty() || !password.is_empty() => (user, password.to_string()),
            Some((user, password)) => (user, password.to_string()),
            None => (user, terminal::ask_password(prompt)?),
        };
        if user.is_empty() {
            return Ok(Credentials::Anonymous);
        }
        if password.is_empty() {
            stderr_line!(
                "Warning: the password of {} is empty; continuing without a login",
                go::quote(user)
            );
            return Ok(Credentials::Anonymous);
        }
        crate::password::warn_of_blanks(&password, "the flag or variable for the login");
        let user = user.to_string();
        Ok(Credentials::Password { user, password })
    }
}

impl TlsFlags {
    pub fn of(globals: &GlobalFlags) -> Result<TlsFlags> {
        let path = |name: &str, value: &Option<String>| match value.as_deref() {
            Some("") => Err(Failure::bad_arguments(format!(
                "empty string is passed to --{name} option"
            ))),
            path => Ok(path.unwrap_or_default().to_string()),
        };
        Ok(TlsFlags {
            cert: path("cert", &globals.cert)?,
            key: path("key", &globals.key)?,
            cacert: path("cacert", &globals.cacert)?,
            server_name: match globals.insecure_discovery {
                true => String::new(),
                false => globals.discovery_srv.clone(),
            },
            is_required: !globals.insecure_transport,
            skips_verification: globals.insecure_skip_tls_verify,
        })
    }

    /// Reads the certificate and key files. Returns `None` if no flag asks for TLS.
    pub fn load(&self) -> Result<Option<TlsOptions>> {
        let TlsFlags { cert, key, cacert, .. } = self;
        let is_unset = [cert, key, cacert, &self.server_name]
            .iter()
            .all(|text| text.is_empty());
        if is_unset && !self.is_required && !self.skips_verification {
            return Ok(None);
        }
        let mut options = TlsOptions::new()
            .read_files_with(read_pem)
            .insecure_skip_verify(self.skips_verification);
        if cert.is_empty() != key.is_empty() {
            let message = format!("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]");
            return Err(Failure::bad_arguments(message));
        }
        if !cert.is_empty() {
            for (name, content) in [("certificate", read_file(cert)?), ("key", read_file(key)?)] {
                if input::Pem::parse(&content).blocks.is_empty() {
                    let message = format!("tls: failed to find any PEM data in {name} input");
                    return Err(Failure::bad_arguments(message));
                }
            }
            options = options.identity_files(cert, key);
        }
        if !cacert.is_empty() {
            // An unreadable file gets etcdctl's error.
            read_file(cacert)?;
            options = options.ca_file(cacert);
        }
        if !self.server_name.is_empty() {
            options = options.server_name(self.server_name.clone());
        }
        Ok(Some(options))
    }
}

pub fn read_file(path: &str) -> Result<Vec<u8>> {
    read_repeatably(Path::new(path))
        .map_err(|error| Failure::bad_arguments(format!("open {path}: {}", go::os_error(&error))))
}

fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    input::pem(&read_repeatably(path)?)
        .map(String::into_bytes)
        .map_err(io::Error::other)
}

/// Reads a file, and remembers the content of a pipe such as `<(…)`, which can be read only once. A command may
/// connect several times, and several flags may name the same pipe.
fn read_repeatably(path: &Path) -> io::Result<Vec<u8>> {
    /// The contents by device and inode.
    static PIPES: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());
    let metadata = fs::metadata(path)?;
    if metadata.is_file() {
        return fs::read(path);
    }
    let mut pipes = PIPES.lock().unwrap_or_else(PoisonError::into_inner);
    let content = match pipes.entry((metadata.dev(), metadata.ino())) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(unread) => unread.insert(fs::read(path)?),
    };
    Ok(content.clone())
}

/// The endpoints from DNS if there are any, otherwise those of `--endpoints`.
pub fn endpoints(globals: &GlobalFlags) -> Result<Vec<String>> {
    let discovered = match globals.discovery_srv.is_empty() {
        true => Vec::new(),
        false => discover(globals)?,
    };
    Ok(match discovered.is_empty() {
        true => globals.listed_endpoints(),
        false => discovered,
    })
}

fn discover(globals: &GlobalFlags) -> Result<Vec<String>> {
    let suffix = match globals.discovery_srv_name.as_str() {
        "" => String::new(),
        name => format!("-{name}"),
    };
    let resolver = Resolver::of_system();
    let lookup = |scheme: &str, service: &str| -> Result<Vec<String>, String> {
        let records = resolver.srv_records(&format!("_{service}{suffix}._tcp.{}", globals.discovery_srv))?;
        let urls = records
            .iter()
            .map(|srv| format!("{scheme}://{}.:{}", srv.host, srv.port));
        Ok(urls.collect())
    };
    let (mut endpoints, plain) = match (lookup("https", "etcd-client-ssl"), lookup("http", "etcd-client")) {
        (Err(secure), Err(plain)) => return Err(Failure::error(format!("dns lookup errors: {secure} and {plain}"))),
        (secure, plain) => (secure.unwrap_or_default(), plain.unwrap_or_default()),
    };
    for endpoint in plain {
        match globals.insecure_discovery {
            true => endpoints.push(endpoint),
            false => stderr_line!("ignoring discovered insecure endpoint {}", go::quote(&endpoint)),
        }
    }
    Ok(endpoints)
}
