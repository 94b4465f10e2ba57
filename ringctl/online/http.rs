//! Plain HTTP requests to a member, such as for `/metrics`.

use super::tls_flags::TlsFlags;
use http_body_util::{BodyExt, Limited};
use hyper::header::{DATE, HOST};
use hyper::{Request, client::conn::http1};
use hyper_util::rt::TokioIo;
use ringd_reactor::lookup;
use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

const RESPONSE_BYTES_MAX: usize = 64 << 20;

pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}

/// Where an endpoint or a URL leads.
#[derive(Clone, PartialEq)]
pub struct Origin {
    host: String,
    port: u16,
    unix_path: Option<String>,
    pub uses_tls: bool,
}

pub struct HttpResponse {
    status: u16,
    pub(crate) date: Option<String>,
    pub body: String,
}

impl Origin {
    /// Reads an endpoint as the client does: without a scheme that decides it, TLS depends on the flags.
    pub fn of(url: &str, tls: &impl AsRef<TlsFlags>) -> Origin {
        let (scheme, rest) = match url.split_once(':') {
            Some((scheme, rest)) if rest.starts_with("//") => (scheme.to_ascii_lowercase(), &rest[2..]),
            Some((scheme @ ("unix" | "unixs"), rest)) => (scheme.to_string(), rest),
            _ => (String::new(), url),
        };
        let (uses_tls, default_port) = match scheme.as_str() {
            "http" => (false, 80),
            "https" | "unixs" => (true, 443),
            _ => (!matches!(tls.as_ref().load(), Ok(None)), 2379),
        };
        let is_unix = scheme.starts_with("unix");
        let authority = if is_unix {
            rest.rsplit('/').next()
        } else {
            rest.split('/').next()
        };
        let authority = authority.unwrap_or(rest);
        let with_port = authority
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) = with_port.unwrap_or((authority, default_port));
        Origin {
            host: host.trim_matches(['[', ']']).to_string(),
            port,
            unix_path: is_unix.then(|| rest.to_string()),
            uses_tls,
        }
    }

    /// The same address, with or without TLS.
    pub fn with_tls(&self, uses_tls: bool) -> Origin {
        Origin {
            uses_tls,
            ..self.clone()
        }
    }

    /// Whether only its own machine can connect to this address.
    pub fn is_local(&self) -> bool {
        let is_loopback = self
            .host
            .parse::<IpAddr>()
            .is_ok_and(|ip| ip.to_canonical().is_loopback());
        is_loopback || self.unix_path.is_some() || self.host.eq_ignore_ascii_case("localhost")
    }

    fn dialed_host(&self) -> &str {
        if self.host.is_empty() { "localhost" } else { &self.host }
    }

    /// Connects without TLS.
    async fn dial(&self) -> io::Result<Box<dyn Socket>> {
        if let Some(path) = &self.unix_path {
            return Ok(Box::new(UnixStream::connect(path).await?));
        }
        let addresses = lookup::addresses(self.dialed_host().to_string(), self.port).await?;
        let socket = ringd_client::connect_tcp(&addresses).await?;
        socket.set_nodelay(true)?;
        Ok(Box::new(socket))
    }

    /// Connects with TLS. An empty `server_name` stands for the host.
    pub async fn handshake(&self, mut config: ClientConfig, server_name: &str) -> io::Result<Box<dyn Socket>> {
        // With `h2` as well, servers would choose that. With only `http/1.1`, a port for gRPC alone would refuse.
        config.alpn_protocols.clear();
        let name = if server_name.is_empty() {
            self.dialed_host()
        } else {
            server_name
        };
        let name = ServerName::try_from(name.to_string()).map_err(io::Error::other)?;
        let socket = self.dial().await?;
        Ok(Box::new(
            TlsConnector::from(Arc::new(config)).connect(name, socket).await?,
        ))
    }

    /// Connects with the TLS flags, if the URL uses TLS.
    pub async fn connect(&self, tls: &impl AsRef<TlsFlags>) -> io::Result<Box<dyn Socket>> {
        if !self.uses_tls {
            return self.dial().await;
        }
        let options = tls
            .as_ref()
            .load()
            .map_err(|failure| io::Error::other(failure.message))?;
        let config = options.unwrap_or_default().rustls_config().map_err(io::Error::other)?;
        self.handshake(config, &tls.as_ref().server_name).await
    }

    pub async fn get(&self, tls: &impl AsRef<TlsFlags>, path: &str) -> io::Result<HttpResponse> {
        self.get_on(self.connect(tls).await?, path).await
    }

    /// Fails unless the status is 200.
    pub(crate) async fn get_on(&self, socket: Box<dyn Socket>, path: &str) -> io::Result<HttpResponse> {
        let response = self.exchange(socket, path).await?;
        match response.status {
            200 => Ok(response),
            status => Err(io::Error::other(format!("GET {path}: status {status}"))),
        }
    }

    /// Returns the response, whatever its status.
    pub async fn exchange(&self, socket: Box<dyn Socket>, path: &str) -> io::Result<HttpResponse> {
        self.request(socket, path).await.map_err(|error| {
            // hyper's own message hides the socket's, such as a TLS alert.
            let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
            match causes.find_map(|cause| cause.downcast_ref::<io::Error>()) {
                Some(cause) if cause.kind() != io::ErrorKind::UnexpectedEof => io::Error::other(cause.to_string()),
                _ => io::Error::other(format!("GET {path}: no HTTP response")),
            }
        })
    }

    async fn request(&self, socket: Box<dyn Socket>, path: &str) -> Result<HttpResponse, Box<dyn Error + Send + Sync>> {
        let authority = match self.dialed_host() {
            host if host.contains(':') => format!("[{host}]:{}", self.port),
            host => format!("{host}:{}", self.port),
        };
        let request = Request::get(path).header(HOST, authority).body(String::new())?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await?;
        // The task ends when the response has been read or dropped.
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes();
        Ok(HttpResponse {
            status: head.status.as_u16(),
            date: head.headers.get(DATE).and_then(|date| Some(date.to_str().ok()?.into())),
            body: String::from_utf8_lossy(&body).into_owned(),
        })
    }
}
