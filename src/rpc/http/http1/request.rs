//! Parses the head (request line and headers) of an HTTP/1.1 request, and determines the length of its body.

use super::body::Body;
use crate::http::HeaderList;
use crate::limits::HTTP1_HEADERS;

/// The request line and header fields of an HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub method: String,
    /// The request target as sent: a path with its query, or an absolute URI.
    pub target: String,
    /// Fields in the order of arrival, names in lower case.
    pub fields: Vec<(String, Vec<u8>)>,
    /// The minor HTTP version: 0 or 1.
    pub minor_version: u8,
    pub(super) keep_alive: bool,
    pub(super) expects_continue: bool,
}

impl Request {
    /// Converts an HTTP/2 request to the equivalent HTTP/1.1 request.
    pub fn of_http2(list: &HeaderList) -> Request {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let host = list
            .authority()
            .map(|authority| ("host".to_string(), authority.to_vec()));
        let fields = list.iter().map(|(name, value)| (text(name), value.to_vec()));
        Request {
            method: text(list.method()),
            target: text(list.path()),
            fields: host.into_iter().chain(fields).collect(),
            minor_version: 1,
            keep_alive: true,
            expects_continue: false,
        }
    }

    /// The path of the request target, without its query.
    pub fn path(&self) -> &str {
        let target = self.origin_form();
        target.split_once('?').map_or(target, |(path, _)| path)
    }

    /// The query of the request target, without its question mark.
    pub fn query(&self) -> &str {
        self.origin_form().split_once('?').map_or("", |(_, query)| query)
    }

    /// The requested host, with its port if any. The host of an absolute URI takes precedence over the `Host` field.
    pub fn host(&self) -> &[u8] {
        let Some(rest) = self.after_scheme() else {
            return self.get("host").unwrap_or_default();
        };
        let authority = &rest[..rest.find(['/', '?']).unwrap_or(rest.len())];
        let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
        host.as_bytes()
    }

    /// The request target without any scheme and authority.
    fn origin_form(&self) -> &str {
        let Some(rest) = self.after_scheme() else {
            return &self.target;
        };
        rest.find(['/', '?']).map_or("/", |start| &rest[start..])
    }

    /// The part of an absolute URI after `://`.
    fn after_scheme(&self) -> Option<&str> {
        let (scheme, rest) = self.target.split_once("://")?;
        (!scheme.contains(['/', '?'])).then_some(rest)
    }

    /// The first field called `name` (lower case).
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.all(name).next()
    }

    fn all<'a, 'n>(&'a self, name: &'n str) -> impl Iterator<Item = &'a [u8]> + use<'a, 'n> {
        self.fields
            .iter()
            .filter(move |(found, _)| found == name)
            .map(|(_, value)| &value[..])
    }

    /// Whether a comma-separated field contains this token.
    fn has_token(&self, name: &str, token: &str) -> bool {
        let mut tokens = self.all(name).flat_map(|value| value.split(|byte| *byte == b','));
        tokens.any(|found| found.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
    }
}

/// The HTTP status and reason with which a request line or its headers are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RequestHeadError {
    pub status: u16,
    pub reason: &'static str,
}

impl RequestHeadError {
    fn bad(reason: &'static str) -> Self {
        Self { status: 400, reason }
    }
}

/// Parses a request line and its headers, up to and including the empty line.
pub(super) fn parse_head(head: &[u8]) -> Result<(Request, Body), RequestHeadError> {
    let mut fields = [httparse::EMPTY_HEADER; HTTP1_HEADERS];
    let mut parsed = httparse::Request::new(&mut fields);
    match parsed.parse(head) {
        Ok(httparse::Status::Complete(_)) => {}
        Ok(httparse::Status::Partial) => return Err(RequestHeadError::bad("malformed request")),
        Err(httparse::Error::TooManyHeaders) => {
            return Err(RequestHeadError {
                status: 431,
                reason: "too many header fields",
            });
        }
        Err(httparse::Error::Version) => {
            return Err(RequestHeadError {
                status: 505,
                reason: "unsupported HTTP version",
            });
        }
        Err(_) => return Err(RequestHeadError::bad("malformed request")),
    }
    let (Some(method), Some(target), Some(minor_version)) = (parsed.method, parsed.path, parsed.version) else {
        return Err(RequestHeadError::bad("malformed request line"));
    };
    let fields = parsed
        .headers
        .iter()
        .map(|field| (field.name.to_ascii_lowercase(), field.value.to_vec()));
    let mut request = Request {
        method: method.to_string(),
        target: target.to_string(),
        fields: fields.collect(),
        minor_version,
        keep_alive: false,
        expects_continue: false,
    };
    request.keep_alive = if minor_version == 0 {
        request.has_token("connection", "keep-alive")
    } else {
        !request.has_token("connection", "close")
    };
    request.expects_continue = minor_version > 0 && request.has_token("expect", "100-continue");
    let hosts = request.all("host").count();
    if hosts > 1 || (hosts == 0 && minor_version > 0) {
        return Err(RequestHeadError::bad("exactly one Host header is required"));
    }
    let body = body_length(&request)?;
    Ok((request, body))
}

/// Determines the length of a request's body (RFC 9112 §6.3). Rejects every request whose length is ambiguous, to
/// prevent request smuggling.
fn body_length(request: &Request) -> Result<Body, RequestHeadError> {
    let mut lengths = request.all("content-length");
    let length = lengths.next();
    if lengths.any(|other| Some(other) != length) {
        return Err(RequestHeadError::bad("conflicting Content-Length headers"));
    }
    let mut encodings = request.all("transfer-encoding");
    if let Some(encoding) = encodings.next() {
        if length.is_some() || request.minor_version == 0 {
            return Err(RequestHeadError::bad(
                "Transfer-Encoding together with Content-Length or HTTP/1.0",
            ));
        }
        if encodings.next().is_some() || !encoding.trim_ascii().eq_ignore_ascii_case(b"chunked") {
            return Err(RequestHeadError {
                status: 501,
                reason: "unsupported transfer encoding",
            });
        }
        return Ok(Body::chunked());
    }
    let Some(length) = length else {
        return Ok(Body::sized(0));
    };
    let number = std::str::from_utf8(length)
        .ok()
        .filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    let number = number.and_then(|text| text.parse().ok());
    number
        .map(Body::sized)
        .ok_or(RequestHeadError::bad("malformed Content-Length"))
}
