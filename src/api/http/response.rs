//! Answers to plain HTTP requests, in the forms in which Go's servers write them.

use crate::http::date::Civil;
use crate::http::http1::ResponseError;
use crate::net::{Exchange, Net};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// What a listener offers over plain HTTP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerRole {
    /// Everything, with CORS fields, as etcd's client URLs do.
    #[default]
    Client,
    /// `/metrics` and health alone.
    Metrics,
    /// What peers ask each other.
    Peer,
}

/// An answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::api) struct Response {
    pub status: u16,
    pub fields: Vec<(&'static str, Cow<'static, str>)>,
    pub body: String,
}

impl Response {
    /// A body of this type.
    pub fn new(status: u16, content_type: &'static str, body: String) -> Response {
        let fields = vec![("Content-Type", content_type.into())];
        Response { status, fields, body }
    }

    /// No body, of no type.
    pub fn empty(status: u16) -> Response {
        Response {
            status,
            fields: Vec::new(),
            body: String::new(),
        }
    }

    /// Plain text that browsers are to take for nothing else, as Go's `http.Error` sends it, the line's end included.
    pub fn error(status: u16, text: &str) -> Response {
        Response::plain(status, format!("{text}\n"))
    }

    /// Plain text that browsers are to take for nothing else.
    pub fn plain(status: u16, body: String) -> Response {
        Response::new(status, TEXT, body).with("X-Content-Type-Options", "nosniff")
    }

    pub fn with(mut self, name: &'static str, value: impl Into<Cow<'static, str>>) -> Response {
        self.fields.push((name, value.into()));
        self
    }
}

/// The type of plain text.
pub(in crate::api) const TEXT: &str = "text/plain; charset=utf-8";

/// The origin whose web pages may read an answer, and ask further, as the answer says; `*` for all.
pub(in crate::api) type AllowedOrigin = Option<Arc<str>>;

/// Answers a plain request.
pub(in crate::api) fn respond(net: &mut Net, exchange: Exchange, allowed_origin: &AllowedOrigin, response: &Response) {
    // An exchange whose peer is gone needs no answer.
    let _ = with_fields(allowed_origin, response, |fields| {
        net.respond(exchange, response.status, fields, response.body.as_bytes())
    });
}

/// Begins an answer whose body comes in parts.
pub(in crate::api) fn start(
    net: &mut Net,
    exchange: Exchange,
    allowed_origin: &AllowedOrigin,
    response: &Response,
) -> Result<(), ResponseError> {
    with_fields(allowed_origin, response, |fields| {
        net.start_response(exchange, response.status, fields)
    })
}

/// Hands over all fields that an answer has.
fn with_fields<R>(allowed_origin: &AllowedOrigin, response: &Response, act: impl FnOnce(&[(&str, &str)]) -> R) -> R {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let date = Civil::from_unix(now.as_secs()).to_string();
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

/// Answers another member's question.
pub(in crate::api) fn respond_protobuf(net: &mut Net, exchange: Exchange, body: &[u8]) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let date = Civil::from_unix(now.as_secs()).to_string();
    let fields = [("Content-Type", "application/protobuf"), ("Date", &date)];
    // An exchange whose peer is gone needs no answer.
    let _ = net.respond(exchange, 200, &fields, body);
}
