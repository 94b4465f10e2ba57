//! Plain HTTP responses, formatted as Go's servers write them.

use ringd_grpc_server::{HttpExchangeId, Net};
use ringd_rpc::http::date::http_date;
use ringd_rpc::http::http1::ResponseError;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// Which HTTP endpoints a listener serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerRole {
    /// All client endpoints, with CORS headers, as on etcd's client URLs.
    #[default]
    Client,
    /// Only `/metrics` and the health checks.
    Metrics,
    /// The endpoints for other members.
    Peer,
}

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    pub fields: Vec<(&'static str, Cow<'static, str>)>,
    pub body: String,
}

impl Response {
    /// A response with a body of this content type.
    pub(crate) fn new(status: u16, content_type: &'static str, body: String) -> Response {
        let fields = vec![("Content-Type", content_type.into())];
        Response { status, fields, body }
    }

    /// A response without a body or content type.
    pub(super) fn empty(status: u16) -> Response {
        Response {
            status,
            fields: Vec::new(),
            body: String::new(),
        }
    }

    /// An error as Go's `http.Error` sends it: plain text with `nosniff` and a trailing newline.
    pub(crate) fn error(status: u16, text: &str) -> Response {
        Response::plain(status, format!("{text}\n"))
    }

    /// Plain text with `X-Content-Type-Options: nosniff`.
    pub(super) fn plain(status: u16, body: String) -> Response {
        Response::new(status, TEXT, body).with("X-Content-Type-Options", "nosniff")
    }

    pub(crate) fn with(mut self, name: &'static str, value: impl Into<Cow<'static, str>>) -> Response {
        self.fields.push((name, value.into()));
        self
    }
}

/// The content type of plain text.
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";

/// The value of `Access-Control-Allow-Origin`; `None` for a response without CORS headers.
pub(crate) type AllowedOrigin = Option<Arc<str>>;

/// Sends a complete response.
pub(crate) fn respond(net: &mut Net, exchange: HttpExchangeId, allowed_origin: &AllowedOrigin, response: &Response) {
    // Sending fails only if the client has disconnected.
    let _ = with_fields(allowed_origin, response, |fields| {
        net.respond(exchange, response.status, fields, response.body.as_bytes())
    });
}

/// Starts a response whose body follows in parts.
pub(crate) fn start(
    net: &mut Net,
    exchange: HttpExchangeId,
    allowed_origin: &AllowedOrigin,
    response: &Response,
) -> Result<(), ResponseError> {
    with_fields(allowed_origin, response, |fields| {
        net.start_response(exchange, response.status, fields)
    })
}

/// Calls `act` with all header fields of the response.
fn with_fields<R>(allowed_origin: &AllowedOrigin, response: &Response, act: impl FnOnce(&[(&str, &str)]) -> R) -> R {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let date = http_date(now);
    let mut fields: Vec<(&str, &str)> = Vec::with_capacity(8);
    if let Some(origin) = allowed_origin {
        fields.extend([
            ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
            ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
            ("Access-Control-Allow-Origin", &**origin),
        ]);
    }
    fields.extend(response.fields.iter().map(|(name, value)| (*name, value.as_ref())));
    fields.push(("Date", &date));
    act(&fields)
}

/// Sends a protobuf response to another member.
pub(crate) fn respond_protobuf(net: &mut Net, exchange: HttpExchangeId, body: &[u8]) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let date = http_date(now);
    let fields = [("Content-Type", "application/protobuf"), ("Date", &date)];
    // Sending fails only if the peer has disconnected.
    let _ = net.respond(exchange, 200, &fields, body);
}
