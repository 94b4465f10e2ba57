//! Opens HTTP/2 connections over TCP or Unix sockets, with or without TLS.

use super::body::RequestBody;
use super::describe_error;
use super::endpoint::{Address, Endpoint};
use super::first_read::{FirstRead, ObservedSocket};
use super::tcp::connect_tcp;
use super::tls::{TlsContext, TlsOptions, TlsTarget};
use crate::limits::{CONNECTION_WINDOW, STREAM_WINDOW, TLS_WARNING_INTERVAL};
use crate::texts::{CA_CERTIFICATE, MAY_BE_WAITING};
use crate::{Error, Result};
use http::uri::{Authority, Scheme};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::{net::lookup_host, task::JoinHandle};

/// The longest keep-alive time passed to hyper, which panics if a timer overflows.
const KEEP_ALIVE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Clone, Debug)]
pub(crate) struct DialOptions {
    pub timeout: Duration,
    /// The ping interval and timeout.
    pub keep_alive: Option<(Duration, Duration)>,
    pub tls: Option<TlsOptions>,
    pub resolver: Option<Resolver>,
}

/// The lookup of a host's addresses, for [`ClientBuilder::resolver`](crate::ClientBuilder::resolver).
pub type Lookup = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

pub(crate) type Resolver = fn(&str, u16) -> Lookup;

/// A validated endpoint with everything that is needed to dial it.
pub(super) struct DialTarget {
    pub endpoint: Endpoint,
    tls: Option<TlsTarget>,
}

/// An open connection. After its last reference is dropped it finishes its calls and then closes.
pub(super) struct Connection {
    pub sender: http2::SendRequest<RequestBody>,
    pub scheme: Scheme,
    pub authority: Authority,
    first_read: Arc<OnceLock<FirstRead>>,
}

pub(crate) struct Dialer {
    options: DialOptions,
    tls: TlsContext,
    /// Whether the client has credentials, and was built with only endpoints that use TLS. An endpoint that it learns
    /// later, as from a member list, must not expose those credentials.
    requires_tls: bool,
    /// When each cause of a TLS failure was last logged.
    warned_at: Mutex<BTreeMap<String, Instant>>,
}

impl Dialer {
    pub(crate) fn new(options: DialOptions, endpoints: &[String], has_credentials: bool) -> Self {
        let uses_tls = |text: &String| Endpoint::parse(text, options.tls.is_some()).is_ok_and(|parsed| parsed.uses_tls);
        Self {
            requires_tls: has_credentials && endpoints.iter().all(uses_tls),
            options,
            tls: TlsContext::default(),
            warned_at: Mutex::default(),
        }
    }

    pub(super) fn timeout(&self) -> Duration {
        self.options.timeout
    }

    /// Whether calls to an endpoint would carry credentials in plain text that are meant for TLS.
    pub(crate) fn would_expose(&self, text: &str) -> bool {
        self.requires_tls && Endpoint::parse(text, self.options.tls.is_some()).is_ok_and(|parsed| !parsed.uses_tls)
    }

    pub(super) fn target(&self, text: &str) -> Result<DialTarget> {
        if self.would_expose(text) {
            let problem = "it has no TLS, so the password or token is not sent there";
            return Err(Error::Config(format!("endpoint {text:?}: {problem}")));
        }
        let options = self.options.tls.as_ref();
        let endpoint = Endpoint::parse(text, options.is_some())?;
        let tls = endpoint
            .uses_tls
            .then(|| self.tls.target(options, &endpoint))
            .transpose()?;
        Ok(DialTarget { endpoint, tls })
    }

    /// Returns the connection, and a task that completes when the connection accepts no more calls.
    pub(super) async fn dial(&self, target: &DialTarget) -> io::Result<(Connection, JoinHandle<()>)> {
        match &target.endpoint.address {
            Address::Tcp { host, port } => {
                let addresses = match self.options.resolver {
                    Some(resolve) => resolve(host, *port).await?,
                    None => lookup_host((host.as_str(), *port)).await?.collect(),
                };
                let socket = connect_tcp(&addresses).await?;
                socket.set_nodelay(true)?;
                self.secure(socket, target).await
            }
            #[cfg(unix)]
            Address::Unix(path) => self.secure(tokio::net::UnixStream::connect(path).await?, target).await,
            #[cfg(not(unix))]
            Address::Unix(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Describes a failed dial. Retries do not cure a failure of TLS, so that is logged too.
    pub(super) fn explain_error(&self, target: &DialTarget, error: &io::Error) -> String {
        let problem = describe_error(error);
        let Some(cause) = target.tls.as_ref().and_then(|tls| tls.cause(error)) else {
            let is_closed = matches!(
                error.kind(),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
            );
            return if is_closed {
                explain_closure(target, &problem)
            } else {
                problem
            };
        };
        let mut warned_at = self.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if warned_at
            .get(&cause)
            .is_none_or(|time| time.elapsed() >= TLS_WARNING_INTERVAL)
        {
            warned_at.insert(cause.clone(), Instant::now());
            let endpoint = &target.endpoint.text;
            tracing::warn!(%endpoint, cause, %error, "TLS handshake failed; retrying");
        }
        format!("{cause}: {problem}")
    }

    /// Describes the failure of a connection's first call, which reported `problem`.
    pub(super) fn explain_refusal(&self, target: &DialTarget, connection: &Connection, problem: String) -> String {
        match connection.first_read.get() {
            Some(FirstRead::TlsAlert) => format!("the server expects TLS; use https:// and its {CA_CERTIFICATE}"),
            Some(FirstRead::Http1) => "the server responds with HTTP/1, so this is not its port for gRPC".to_string(),
            Some(FirstRead::Closed) => explain_closure(target, &problem),
            Some(FirstRead::Failed(error)) => self.explain_error(target, error),
            Some(FirstRead::OtherData) | None => problem,
        }
    }

    async fn secure<S>(&self, socket: S, target: &DialTarget) -> io::Result<(Connection, JoinHandle<()>)>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let authority = target.endpoint.authority.clone();
        let (scheme, socket): (_, Box<dyn Socket>) = match &target.tls {
            Some(tls) => (Scheme::HTTPS, Box::new(tls.connect(socket).await?)),
            None => (Scheme::HTTP, Box::new(socket)),
        };
        let first_read = Arc::new(OnceLock::new());
        let socket = ObservedSocket {
            socket,
            first_read: first_read.clone(),
        };
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        // Idle connections are not pinged: servers count that as abuse, and close the connection.
        if let Some((interval, timeout)) = self.options.keep_alive {
            builder.keep_alive_interval(interval.min(KEEP_ALIVE_MAX));
            builder.keep_alive_timeout(timeout.min(KEEP_ALIVE_MAX));
        }
        let (sender, driver) = builder
            .handshake(TokioIo::new(socket))
            .await
            .map_err(io::Error::other)?;
        let closed = tokio::spawn(async move {
            if let Err(error) = driver.await {
                tracing::debug!(%error, "connection failed");
            }
        });
        Ok((
            Connection {
                sender,
                scheme,
                authority,
                first_read,
            },
            closed,
        ))
    }
}

/// etcd closes a connection without an alert if only one side uses TLS, or if a CRL lists the client. So do a proxy
/// without a backend and a member that has not joined its cluster, so the cause is not certain.
fn explain_closure(target: &DialTarget, problem: &str) -> String {
    let advice = match target.tls {
        Some(_) => format!("it {MAY_BE_WAITING}, lack TLS on this port, or have revoked the client's certificate"),
        None => format!("unless the server expects TLS, it {MAY_BE_WAITING}"),
    };
    format!("closed before any response ({problem}); {advice}")
}

/// Erases the socket's type, so that the HTTP/2 stack is compiled once instead of four times.
trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}
