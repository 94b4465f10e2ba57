//! Turns the global flags into connected clients.

use super::cli::GlobalFlags;
use super::failure::{Failure, Result, exit};
use super::http::Origin;
use super::{go, log, readiness, terminal, tls_check};
use ringctl_output::stderr_line;
use ringd_client::{Client, ClientBuilder, Error};
use ringd_reactor::lookup;
use ringd_reactor::lookup::dns::Resolver;
use std::time::Duration;
use tokio::time::Instant;

pub use super::tls_flags::{DestinationTlsFlags, TlsFlags, read_pem};

/// gRPC for Go raises shorter keepalive intervals to this.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// gRPC for Go allows this much for one connection attempt. `--dial-timeout` limits only the login.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a silent endpoint may delay a command that checks TLS first.
const TLS_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a command runs before it asks whether the members are ready.
const READINESS_DELAY: Duration = Duration::from_millis(500);
/// Stands for `--dial-timeout=0`.
const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// `requires_tls` stays with a secret when that is used for other endpoints than those it was given for.
#[derive(Clone)]
pub enum Credentials {
    Anonymous,
    Password {
        user: String,
        password: String,
        requires_tls: bool,
    },
    Token {
        token: String,
        requires_tls: bool,
    },
}

/// Everything needed to connect to members of one cluster.
#[derive(Clone)]
pub struct Connector {
    pub globals: GlobalFlags,
    pub endpoints: Vec<String>,
    pub tls: TlsFlags,
    pub credentials: Credentials,
}

impl AsRef<TlsFlags> for Connector {
    fn as_ref(&self) -> &TlsFlags {
        &self.tls
    }
}

impl Connector {
    /// A connector for one member.
    pub fn to(&self, endpoint: &str) -> Connector {
        Connector {
            endpoints: vec![endpoint.to_string()],
            ..self.clone()
        }
    }

    /// Keeps the credentials from all endpoints without TLS, if the flags or the endpoints ask for TLS.
    pub fn bind_credentials_to_tls(&mut self) {
        // An endpoint without a scheme uses TLS exactly if a flag asks for it.
        let has_tls = self.uses_tls("") || self.endpoints.iter().all(|endpoint| self.uses_tls(endpoint));
        if let Credentials::Password { requires_tls, .. } | Credentials::Token { requires_tls, .. } =
            &mut self.credentials
        {
            *requires_tls |= has_tls && !self.globals.is_etcdctl;
        }
    }

    pub fn uses_tls(&self, endpoint: &str) -> bool {
        Origin::of(endpoint.trim(), self).uses_tls
    }

    /// Whether calls to an endpoint would carry credentials in plain text that are meant for TLS.
    pub(crate) fn would_expose(&self, endpoint: &str) -> bool {
        match self.credentials {
            Credentials::Anonymous => false,
            Credentials::Password { requires_tls, .. } | Credentials::Token { requires_tls, .. } => {
                requires_tls && !self.uses_tls(endpoint)
            }
        }
    }

    /// Those of one member's client URLs that may get the credentials. If none may, all remain, to be refused by name.
    pub fn usable_urls(&self, urls: &[String]) -> Vec<String> {
        let safe = Vec::from_iter(urls.iter().filter(|url| !self.would_expose(url)).cloned());
        if safe.is_empty() { urls.to_vec() } else { safe }
    }

    /// etcdctl does not log in with an empty password. ringctl does, so that such a password can be changed.
    fn login(&self) -> &Credentials {
        match &self.credentials {
            Credentials::Password { password, .. } if password.is_empty() && self.globals.is_etcdctl => {
                &Credentials::Anonymous
            }
            credentials => credentials,
        }
    }

    /// Creates a client, and logs in if there is a password. Otherwise the first call waits for the connection.
    pub async fn connect(&self) -> Result<Client> {
        self.warn_unless_ready();
        self.connect_quietly().await
    }

    /// Like [`Self::connect`], for a command whose screen a warning would garble.
    pub async fn connect_quietly(&self) -> Result<Client> {
        let builder = self.builder()?;
        self.check_tls().await?;
        let client = match self.login() {
            Credentials::Anonymous => builder.connect_lazy(),
            Credentials::Token { token, .. } => builder.token(token).connect_lazy(),
            Credentials::Password { user, password, .. } => {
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
    /// cluster. A problem with TLS is only a warning, because the certificates may still be replaced.
    pub fn connect_lazily(&self) -> Result<Client> {
        let client = self.lazy_client()?;
        self.warn_unless_ready();
        let connector = self.clone();
        tokio::spawn(async move {
            if let Err(failure) = connector.check_tls().await {
                stderr_line!("Warning: {}", failure.message);
            }
        });
        Ok(client)
    }

    /// Tells the user of one of ringctl's own commands why it waits. That is no failure, since an election may end.
    pub fn warn_unless_ready(&self) {
        if !self.globals.is_own_command {
            return;
        }
        let (endpoints, tls) = (self.endpoints.clone(), self.tls.clone());
        tokio::spawn(async move {
            tokio::time::sleep(READINESS_DELAY).await;
            if let Some(cause) = readiness::explain_all(&endpoints, &tls).await {
                stderr_line!("Warning: {cause}");
            }
        });
    }

    /// Fails if TLS keeps one of ringctl's own commands from all endpoints. etcdctl's commands time out, as in etcdctl.
    pub async fn check_tls(&self) -> Result {
        if !self.globals.is_own_command {
            return Ok(());
        }
        let timeout = self.globals.command_timeout.min(TLS_CHECK_TIMEOUT);
        let Some(problem) = tls_check::explain_all(&self.endpoints, &self.tls, Instant::now() + timeout).await else {
            return Ok(());
        };
        // These are the codes of the timeouts that would follow.
        let logs_in = matches!(self.credentials, Credentials::Password { .. });
        let code = if logs_in { exit::BAD_CONNECTION } else { exit::ERROR };
        Err(Failure::new(code, problem))
    }

    /// Logs why the endpoints have refused the connection of a failed call, if that call could not tell. ringctl's own
    /// commands have said so already.
    pub async fn explain(&self, failure: &Failure) {
        if !failure.is_unexplained || self.globals.is_own_command {
            return;
        }
        let (tls, readiness) = tokio::join!(
            tls_check::explain_all(&self.endpoints, &self.tls, Instant::now() + TLS_CHECK_TIMEOUT),
            readiness::explain_all(&self.endpoints, &self.tls),
        );
        if let Some(cause) = tls.or(readiness) {
            log::warn("failed to connect", &[("cause", &cause)]);
        }
    }

    /// Like [`Self::connect_lazily`], for a caller that checks TLS itself.
    pub fn lazy_client(&self) -> Result<Client> {
        let builder = match self.login() {
            Credentials::Anonymous => self.builder()?,
            Credentials::Token { token, .. } => self.builder()?.token(token),
            Credentials::Password { user, password, .. } => self.builder()?.user(user, password),
        };
        Ok(builder.connect_lazy()?)
    }

    /// A client with this password of `root` in place of the given credentials, or an anonymous one.
    pub fn root_client(&self, password: Option<String>) -> Result<Client> {
        let builder = match password {
            Some(password) => self.builder()?.user("root", password),
            None => self.builder()?,
        };
        Ok(builder.connect_lazy()?)
    }

    fn builder(&self) -> Result<ClientBuilder> {
        if let Some(endpoint) = self.endpoints.iter().find(|endpoint| self.would_expose(endpoint)) {
            return Err(Failure::bad_arguments(format!(
                "{} has no TLS, so it does not get a password or token that is meant for TLS; use https://, or pass \
                 credentials for it without TLS flags and variables",
                go::quote(endpoint)
            )));
        }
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
            stderr_line!("Warning: the password of {} is empty", go::quote(user));
        }
        super::password::warn_of_blanks(&password, "the flag or variable for the login");
        Ok(Credentials::Password {
            user: user.to_string(),
            password,
            requires_tls: false,
        })
    }

    pub fn token(token: &str) -> Credentials {
        Credentials::Token {
            token: token.to_string(),
            requires_tls: false,
        }
    }
}

/// The endpoints from DNS if there are any, otherwise those of `--endpoints`.
pub(super) fn endpoints(globals: &GlobalFlags) -> Result<Vec<String>> {
    let discovered = match globals.discovery_srv.is_empty() {
        true => Vec::new(),
        false => discover(globals)?,
    };
    let endpoints = if discovered.is_empty() {
        globals.listed_endpoints()
    } else {
        discovered
    };
    // A command for each endpoint would succeed without doing anything.
    if endpoints.is_empty() && !globals.is_etcdctl {
        return Err(Failure::new(
            exit::BAD_CONNECTION,
            "no available endpoints: --endpoints, --discovery-srv or the ETCDCTL_ variable of either is set, but \
             leads to none",
        ));
    }
    Ok(endpoints)
}

fn discover(globals: &GlobalFlags) -> Result<Vec<String>> {
    let suffix = match globals.discovery_srv_name.as_str() {
        "" => String::new(),
        name => format!("-{name}"),
    };
    let resolver = Resolver::of_system();
    let lookup = |scheme: &str, service: &str| -> Result<Vec<String>, String> {
        let records = resolver.srv_records(&format!("_{service}{suffix}._tcp.{}", globals.discovery_srv));
        let records = records.map_err(|error| error.to_string())?;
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
