//! One GET over a connection of its own, blocking: for what a start asks other members before anything runs.

use super::connection::Connection;
use crate::config::values::NetAddress;
use crate::http::http1::client::{ResponseEvent, ResponseHead, Responses};
use crate::tls::Security;
use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

/// What the server at `place` has at `path`: a head that says 200, and a body of up to `body_max` bytes, within
/// `patience`. It is sent to nowhere else, by no proxy and no redirection. With `security` TLS is spoken.
pub fn get(
    place: &NetAddress,
    security: Option<&Security>,
    path: &str,
    patience: Duration,
    body_max: u64,
) -> io::Result<(ResponseHead, Vec<u8>)> {
    let mut connection = Connection::dial(place, (security, &[]), patience, Instant::now() + patience)?;
    let host = place.authority();
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    connection.write_all(request.as_bytes())?;
    let mut responses = Responses::new(body_max);
    let (mut head, mut body) = (None, Vec::new());
    loop {
        match responses.next_event().map_err(io::Error::other)? {
            Some(ResponseEvent::Head(found)) if found.status != 200 => {
                return Err(io::Error::other(format!("it answers with status {}", found.status)));
            }
            Some(ResponseEvent::Head(found)) => head = Some(found),
            Some(ResponseEvent::Body(part)) => body.extend_from_slice(&part),
            Some(ResponseEvent::End) => {
                let head = head.ok_or_else(|| io::Error::other("a body without a head"))?;
                return Ok((head, body));
            }
            None => {
                let mut buffer = [0; 4096];
                let length = connection.read(&mut buffer)?;
                // None at all are the end, which some answers have for theirs.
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

    /// What comes of an answer. Who gives it listens until the other side is done with it.
    fn answered<S: Read + Write>(
        accept: impl Fn() -> S + Sync,
        place: &NetAddress,
        answer: &'static [u8],
        patience: Duration,
    ) -> io::Result<(ResponseHead, Vec<u8>)> {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut stream = accept();
                let _ = stream.read(&mut [0; 256]).unwrap();
                // Who asked may have lost patience.
                let _ = stream.write_all(answer);
                if !answer.starts_with(b"HTTP/1.0") {
                    let _ = stream.read(&mut [0; 1]);
                }
            });
            get(place, None, "/members", patience, 8)
        })
    }

    #[test]
    fn a_body_comes_whole_or_not_at_all() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let (local, tcp) = (
            UnixListener::bind(&path).unwrap(),
            TcpListener::bind("127.0.0.1:0").unwrap(),
        );
        let port = tcp.local_addr().unwrap().port();
        let host = "127.0.0.1".to_string();
        let places = [NetAddress::Unix(path), NetAddress::Tcp { host, port }];
        let long = Duration::from_secs(60);
        let short = Duration::from_millis(500);
        let answer = |answer: &'static [u8], patience| {
            let of_local = answered(|| local.accept().unwrap().0, &places[0], answer, patience);
            let of_tcp = answered(|| tcp.accept().unwrap().0, &places[1], answer, patience);
            let told = |answer: &io::Result<(ResponseHead, Vec<u8>)>| answer.as_ref().ok().cloned();
            assert_eq!(told(&of_local), told(&of_tcp));
            of_local
        };
        let (head, body) = answer(b"HTTP/1.1 200 OK\r\nX-Id: 7\r\nContent-Length: 2\r\n\r\n[]", long).unwrap();
        assert_eq!((head.get("x-id"), &body[..]), (Some("7"), &b"[]"[..]));
        let (_, body) = answer(b"HTTP/1.0 200 OK\r\n\r\n[]", long).unwrap();
        assert_eq!(&body[..], b"[]", "it ends with its connection");
        for (wrong, patience) in [
            (&b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"[..], long),
            (b"HTTP/1.1 307 Away\r\nLocation: /\r\nContent-Length: 0\r\n\r\n", long),
            (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n123456789", long),
            (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[", short),
            (b"", short),
        ] {
            assert!(answer(wrong, patience).is_err());
        }
    }
}
