//! Plain HTTP requests to a member, such as for `/metrics`.

use super::connect::Connector;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

const RESPONSE_BYTES_MAX: u64 = 64 << 20;
const RESPONSE_HEADERS_MAX: usize = 64;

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
    pub date: Option<String>,
    pub body: String,
}

impl Origin {
    /// Reads an endpoint as the client does: without a scheme that decides it, TLS depends on the connector's flags.
    pub fn of(url: &str, connector: &Connector) -> Origin {
        let (scheme, rest) = match url.split_once(':') {
            Some((scheme, rest)) if rest.starts_with("//") => (scheme.to_ascii_lowercase(), &rest[2..]),
            Some((scheme @ ("unix" | "unixs"), rest)) => (scheme.to_string(), rest),
            _ => (String::new(), url),
        };
        let (uses_tls, default_port) = match scheme.as_str() {
            "http" => (false, 80),
            "https" | "unixs" => (true, 443),
            _ => (!matches!(connector.tls.load(), Ok(None)), 2379),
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
        let socket = TcpStream::connect((self.dialed_host(), self.port)).await?;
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

    /// Connects with the connector's TLS flags.
    pub async fn connect(&self, connector: &Connector) -> io::Result<Box<dyn Socket>> {
        if !self.uses_tls {
            return self.dial().await;
        }
        let options = connector
            .tls
            .load()
            .map_err(|failure| io::Error::other(failure.message))?;
        let config = options.unwrap_or_default().rustls_config().map_err(io::Error::other)?;
        self.handshake(config, &connector.tls.server_name).await
    }

    pub async fn get(&self, connector: &Connector, path: &str) -> io::Result<HttpResponse> {
        self.get_on(self.connect(connector).await?, path).await
    }

    /// Fails unless the status is 200.
    pub async fn get_on(&self, socket: Box<dyn Socket>, path: &str) -> io::Result<HttpResponse> {
        let response = self.exchange(socket, path).await?;
        match response.status {
            200 => Ok(response),
            status => Err(io::Error::other(format!("GET {path}: status {status}"))),
        }
    }

    /// Sends an HTTP/1.0 request, whose response is not chunked.
    pub async fn exchange(&self, mut socket: Box<dyn Socket>, path: &str) -> io::Result<HttpResponse> {
        let host = self.dialed_host();
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host.to_string()
        };
        let request = format!("GET {path} HTTP/1.0\r\nHost: {host}:{}\r\n\r\n", self.port);
        socket.write_all(request.as_bytes()).await?;
        socket.flush().await?;
        let mut socket = socket.take(RESPONSE_BYTES_MAX);
        let mut bytes = Vec::new();
        loop {
            let is_closed = match socket.read_buf(&mut bytes).await {
                // Not every server ends TLS with a close_notify.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => true,
                length => length? == 0,
            };
            match HttpResponse::parse(&bytes, is_closed) {
                Some(response) => return Ok(response),
                None if is_closed => return Err(io::Error::other(format!("GET {path}: no HTTP response"))),
                None => {}
            }
        }
    }
}

impl HttpResponse {
    /// The response, if it is complete. etcd's peer port often closes the connection only seconds after that.
    fn parse(bytes: &[u8], is_closed: bool) -> Option<HttpResponse> {
        let mut headers = [httparse::EMPTY_HEADER; RESPONSE_HEADERS_MAX];
        let mut head = httparse::Response::new(&mut headers);
        let Ok(httparse::Status::Complete(start)) = head.parse(bytes) else {
            return None;
        };
        let field = |name: &str| {
            let header = head
                .headers
                .iter()
                .find(|header| header.name.eq_ignore_ascii_case(name));
            header.map(|header| String::from_utf8_lossy(header.value).into_owned())
        };
        let body = match field("content-length") {
            Some(length) => bytes[start..].get(..length.parse::<usize>().ok()?)?,
            None if is_closed => &bytes[start..],
            None => return None,
        };
        Some(HttpResponse {
            status: head.code?,
            date: field("date"),
            body: String::from_utf8_lossy(body).into_owned(),
        })
    }
}
