//! The blocking HTTP client for requests to peers that need neither a serve core nor a member's identity.

use crate::transport::identity::request_head;
use ringd_config::urls::{NetAddress, UrlError, uses_tls};
use ringd_reactor::blocking::Connection;
use ringd_rpc::http::http1::client::{ResponseEvent, ResponseHead, ResponseParser};
use ringd_tls::TlsContext;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Why a request has no usable response.
#[derive(Debug, thiserror::Error)]
pub enum StartupRequestError {
    /// The URL cannot be dialed.
    #[error("{0}")]
    InvalidUrl(UrlError),
    /// The connection failed or timed out, or the response is malformed or too large.
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("unexpected HTTP status {0}")]
    Status(u16),
}

pub struct StartupRequest<'a> {
    pub path: &'a str,
    /// Additional header fields.
    pub fields: &'a [(&'a str, &'a str)],
    /// The body of a POST. Without one the request is a GET.
    pub json: Option<&'a str>,
    /// The time for the whole request, including the name lookup.
    pub timeout: Duration,
    /// The largest response body that is accepted, in bytes.
    pub body_max: u64,
}

/// Sends each request on a connection of its own, and resolves the peer's name each time. It uses no proxy and follows
/// no redirect.
#[derive(Clone)]
pub struct StartupClient {
    security: Arc<TlsContext>,
}

impl StartupClient {
    /// `security` applies to the URLs whose scheme requires TLS.
    pub fn new(security: Arc<TlsContext>) -> StartupClient {
        StartupClient { security }
    }

    /// Sends a GET request for `path` to the peer at `url`. Fails unless the status is 200.
    pub fn get(
        &self,
        url: &str,
        path: &str,
        timeout: Duration,
        body_max: u64,
    ) -> Result<(ResponseHead, Vec<u8>), StartupRequestError> {
        let request = StartupRequest {
            path,
            fields: &[],
            json: None,
            timeout,
            body_max,
        };
        let (head, body) = self.send(url, &request)?;
        if head.status != 200 {
            return Err(StartupRequestError::Status(head.status));
        }
        Ok((head, body))
    }

    /// Sends a request to the peer at `url`, and returns the response whatever its status.
    pub fn send(
        &self,
        url: &str,
        request: &StartupRequest<'_>,
    ) -> Result<(ResponseHead, Vec<u8>), StartupRequestError> {
        let address = NetAddress::for_dial(url).map_err(StartupRequestError::InvalidUrl)?;
        let security = uses_tls(url).then_some(&*self.security);
        let deadline = Instant::now() + request.timeout;
        let mut connection = Connection::dial(&address, security, request.timeout, deadline)?;
        connection.write_all(request.encode(&address.authority()).as_bytes())?;
        Ok(read_response(&mut connection, request.body_max)?)
    }
}

impl StartupRequest<'_> {
    fn encode(&self, authority: &str) -> String {
        let method = if self.json.is_some() { "POST" } else { "GET" };
        let length = self.json.map(|json| json.len().to_string());
        let mut fields = vec![("Connection", "close")];
        fields.extend_from_slice(self.fields);
        fields.extend(length.as_deref().map(|length| ("Content-Length", length)));
        request_head(&format!("{method} {}", self.path), authority, fields) + self.json.unwrap_or_default()
    }
}

fn read_response(connection: &mut Connection, body_max: u64) -> io::Result<(ResponseHead, Vec<u8>)> {
    let mut responses = ResponseParser::new(body_max);
    let mut head = None;
    let mut body = Vec::new();
    loop {
        match responses.next_event().map_err(io::Error::other)? {
            Some(ResponseEvent::Head(found)) => head = Some(found),
            Some(ResponseEvent::Body(part)) => body.extend_from_slice(&part),
            Some(ResponseEvent::End) => {
                let head = head.ok_or_else(|| io::Error::other("response has a body but no headers"))?;
                return Ok((head, body));
            }
            None => {
                let mut buffer = [0; 4096];
                let length = connection.read(&mut buffer)?;
                // An empty read is EOF, which ends a response that has no declared length.
                responses.receive(&buffer[..length]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_config::security::{TlsProtocolSettings, TlsSettings, TlsVersion};
    use std::net::TcpListener;
    use std::os::unix::net::UnixListener;

    type Outcome = Result<(ResponseHead, Vec<u8>), StartupRequestError>;

    fn get(url: &str, timeout: Duration) -> Outcome {
        let settings = TlsSettings::plain(TlsProtocolSettings {
            min_version: TlsVersion::V1_2,
            max_version: TlsVersion::V1_3,
            ciphers: Vec::new(),
        });
        StartupClient::new(TlsContext::open(&settings).unwrap()).get(url, "/members", timeout, 8)
    }

    /// Runs `get` against a server that sends `response`. Except for HTTP/1.0, the server waits for the client to
    /// close.
    fn get_from_stub<S: Read + Write>(
        accept: impl Fn() -> S + Sync,
        address: &str,
        response: &'static [u8],
    ) -> Outcome {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut stream = accept();
                let _ = stream.read(&mut [0; 256]).unwrap();
                stream.write_all(response).unwrap();
                if !response.starts_with(b"HTTP/1.0") {
                    let _ = stream.read(&mut [0; 1]);
                }
            });
            get(address, Duration::from_secs(60))
        })
    }

    #[test]
    fn get_returns_a_complete_body_or_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let local = UnixListener::bind(&path).unwrap();
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = tcp.local_addr().unwrap().port();
        let addresses = [format!("unix://{}", path.display()), format!("http://127.0.0.1:{port}")];
        let response = |response: &'static [u8]| {
            let via_unix = get_from_stub(|| local.accept().unwrap().0, &addresses[0], response);
            let via_tcp = get_from_stub(|| tcp.accept().unwrap().0, &addresses[1], response);
            let outcome = |response: &Outcome| response.as_ref().ok().cloned();
            assert_eq!(outcome(&via_unix), outcome(&via_tcp));
            via_unix
        };
        let (head, body) = response(b"HTTP/1.1 200 OK\r\nX-Id: 7\r\nContent-Length: 2\r\n\r\n[]").unwrap();
        assert_eq!((head.get("x-id"), &body[..]), (Some("7"), &b"[]"[..]));
        let (_, body) = response(b"HTTP/1.0 200 OK\r\n\r\n[]").unwrap();
        assert_eq!(&body[..], b"[]", "the body ends at EOF");
        for invalid in [
            &b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"[..],
            b"HTTP/1.1 307 Away\r\nLocation: /\r\nContent-Length: 0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n123456789",
            b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\n[",
        ] {
            assert!(response(invalid).is_err());
        }
        // Nothing accepts these connections, so the requests time out.
        for address in &addresses {
            assert!(get(address, Duration::from_millis(100)).is_err());
        }
    }
}
