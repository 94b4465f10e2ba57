//! A blocking HTTP request on its own connection, for querying other members at startup.

use super::connection::Connection;
use ringd_config::values::NetAddress;
use ringd_rpc::http::http1::client::{ResponseEvent, ResponseHead, ResponseParser};
use ringd_runtime::tls::TlsContext;
use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

/// Fetches `path` from the server at `address` within `timeout`. Fails unless the status is 200 and the body has at
/// most `body_max` bytes. Uses no proxy and follows no redirect. With `security` the connection uses TLS.
pub fn get(
    address: &NetAddress,
    security: Option<&TlsContext>,
    path: &str,
    timeout: Duration,
    body_max: u64,
) -> io::Result<(ResponseHead, Vec<u8>)> {
    match exchange(address, security, path, "", None, timeout, body_max)? {
        (head, _) if head.status != 200 => Err(io::Error::other(format!("unexpected HTTP status {}", head.status))),
        response => Ok(response),
    }
}

/// Like [`get`], but returns a response with any status. `fields` are header lines, and `json` makes it a POST.
pub fn exchange(
    address: &NetAddress,
    security: Option<&TlsContext>,
    path: &str,
    fields: &str,
    json: Option<&str>,
    timeout: Duration,
    body_max: u64,
) -> io::Result<(ResponseHead, Vec<u8>)> {
    let mut connection = Connection::dial(address, (security, &[]), timeout, Instant::now() + timeout)?;
    let host = address.authority();
    let head = format!("{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{fields}");
    let request = match json {
        Some(json) => format!("POST {head}Content-Length: {}\r\n\r\n{json}", json.len()),
        None => format!("GET {head}\r\n"),
    };
    connection.write_all(request.as_bytes())?;
    let mut responses = ResponseParser::new(body_max);
    let (mut head, mut body) = (None, Vec::new());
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
    use std::net::TcpListener;
    use std::os::unix::net::UnixListener;

    /// Runs `get` against a server that sends `response`. Except for HTTP/1.0, the server waits for the client to
    /// close.
    fn get_from_stub<S: Read + Write>(
        accept: impl Fn() -> S + Sync,
        address: &NetAddress,
        response: &'static [u8],
    ) -> io::Result<(ResponseHead, Vec<u8>)> {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut stream = accept();
                let _ = stream.read(&mut [0; 256]).unwrap();
                stream.write_all(response).unwrap();
                if !response.starts_with(b"HTTP/1.0") {
                    let _ = stream.read(&mut [0; 1]);
                }
            });
            get(address, None, "/members", Duration::from_secs(60), 8)
        })
    }

    #[test]
    fn get_returns_a_complete_body_or_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let (local, tcp) = (
            UnixListener::bind(&path).unwrap(),
            TcpListener::bind("127.0.0.1:0").unwrap(),
        );
        let port = tcp.local_addr().unwrap().port();
        let host = "127.0.0.1".to_string();
        let addresses = [NetAddress::Unix(path), NetAddress::Tcp { host, port }];
        let response = |response: &'static [u8]| {
            let via_unix = get_from_stub(|| local.accept().unwrap().0, &addresses[0], response);
            let via_tcp = get_from_stub(|| tcp.accept().unwrap().0, &addresses[1], response);
            let outcome = |response: &io::Result<(ResponseHead, Vec<u8>)>| response.as_ref().ok().cloned();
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
            assert!(get(address, None, "/members", Duration::from_millis(100), 8).is_err());
        }
    }
}
