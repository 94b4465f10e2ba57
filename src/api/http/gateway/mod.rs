//! The JSON gateway: `POST /v3/…`, compatible with etcd's grpc-gateway.
//!
//! A request becomes an in-process gRPC call, whose [response](responder) is converted to JSON as it arrives.

mod body;
mod responder;
mod routes;
mod websocket;

use super::response::{AllowedOrigin, Response, respond};
use crate::core::CoreEnv;
use crate::core::settings::RequestSettings;
use crate::error;
use crate::method::Method;
use body::{OpenBody, RequestMessages};
use responder::HttpResponseWriter;
use ringd_grpc_server::{HttpExchangeId, Net, OriginatingClientRequest};
use ringd_log_core::limits::GRPC_OVERHEAD_BYTES;
use ringd_proto::json::{self, write_string};
use ringd_proto::schema::{self, Schema};
use ringd_reactor::serve;
use ringd_rpc::grpc::{Code, Status, parse_timeout};
use ringd_rpc::http::http1::Request;
use std::time::Duration;

/// The gateway's path prefix, and its deprecated alias.
pub(super) const ROOT: &str = "/v3/";
pub(super) const OLD_ROOT: &str = "/v3beta/";

const JSON: &str = "application/json";
/// The memory of the task that converts a call's messages, apart from those.
const TASK_BYTES: usize = 2 << 10;

/// Handles a request; `path` is the part after [`ROOT`].
pub(super) fn handle(
    env: &CoreEnv,
    net: &mut Net,
    (exchange, allowed_origin): (HttpExchangeId, AllowedOrigin),
    request: &Request,
    path: &str,
    body: &[u8],
) {
    if websocket::is_upgrade(request) {
        return websocket::handle(env, net, (exchange, allowed_origin), request, path);
    }
    let parsed = parse(&env.settings.requests, request, path, body);
    let readable = net.body_readable(exchange);
    let core = env.handle().ok_or_else(error::stopped);
    // A stream's messages wait for as long as its client does not read the responses.
    let waiting_bytes = if streams_requests(path) { body.len() } else { 0 };
    let charge = net.charge(exchange.connection, TASK_BYTES + waiting_bytes);
    match parsed.and_then(|parsed| Ok((parsed, core?))) {
        Ok((parsed, core)) => serve::spawn(async move {
            let _charge = charge;
            let client = core.in_process_client(OriginatingClientRequest::Exchange(exchange), parsed.metadata);
            let mut responder =
                HttpResponseWriter::new(core, exchange, allowed_origin, parsed.method.streams_responses());
            let open = readable.map(|readable| OpenBody::new(exchange, parsed.method, parsed.request, readable));
            let messages = RequestMessages::new(parsed.messages, open);
            let result = match client.begin(parsed.method.path(), parsed.timeout) {
                Ok(call) => responder.forward(call, messages, parsed.response).await,
                Err(status) => Err(status.into()),
            };
            responder.end(result);
        }),
        Err(status) => respond(net, exchange, &allowed_origin, &error_response(&status)),
    }
}

/// A parsed gateway request.
struct GatewayRequest {
    method: Method,
    messages: Vec<Vec<u8>>,
    /// The protobuf schema of the request.
    request: &'static Schema,
    /// The protobuf schema of the response.
    response: &'static Schema,
    metadata: Vec<(String, Vec<u8>)>,
    timeout: Option<Duration>,
}

/// The gRPC method for a path.
fn method(path: &str) -> Result<Method, Status> {
    routes::find(path).ok_or_else(|| Status::new(Code::NotFound, "Not Found"))
}

/// Whether the method of a path takes more than one request message.
pub(super) fn streams_requests(path: &str) -> bool {
    routes::find(path).is_some_and(Method::streams_requests)
}

/// The request and response schemas of a method.
fn schemas(method: Method) -> Result<(&'static Schema, &'static Schema), Status> {
    let (service, name) = method.path();
    schema::call(service, name).ok_or_else(|| Status::unknown_method(name, service))
}

/// Converts a JSON body to protobuf messages.
fn messages(
    limits: &RequestSettings,
    method: Method,
    schema: &'static Schema,
    text: &[u8],
) -> Result<Vec<Vec<u8>>, Status> {
    let messages = if method.streams_requests() {
        json::all_to_protobuf(schema, text)
    } else {
        json::to_protobuf(schema, text).map(|message| vec![message])
    };
    let messages = messages.map_err(|error| invalid(error.to_string()))?;
    let max = limits.max_bytes + GRPC_OVERHEAD_BYTES;
    match messages.iter().find(|message| message.len() > max) {
        Some(long) => Err(Status::message_too_long(long.len(), max)),
        None => Ok(messages),
    }
}

fn parse(limits: &RequestSettings, request: &Request, path: &str, body: &[u8]) -> Result<GatewayRequest, Status> {
    let method = method(path)?;
    if request.method != "POST" {
        return Err(Status::new(Code::Unimplemented, "Method Not Allowed"));
    }
    let timeout = request.get("grpc-timeout").map(|text| {
        let describe = |_| format!("invalid grpc-timeout: {}", String::from_utf8_lossy(text));
        parse_timeout(text).map_err(describe)
    });
    let timeout = timeout.transpose().map_err(invalid)?;
    let (schema, response) = schemas(method)?;
    Ok(GatewayRequest {
        method,
        messages: messages(limits, method, schema, body)?,
        request: schema,
        response,
        metadata: metadata(request),
        timeout,
    })
}

fn invalid(text: String) -> Status {
    Status::new(Code::InvalidArgument, text)
}

/// The gRPC metadata for a request: its `Authorization` header and its `Grpc-Metadata-*` headers.
fn metadata(request: &Request) -> Vec<(String, Vec<u8>)> {
    let fields = request.fields.iter().filter_map(|(name, value)| {
        if name == "authorization" {
            let token = value.strip_prefix(b"Bearer ").unwrap_or(value);
            return Some((name.clone(), token.to_vec()));
        }
        let name = name.strip_prefix("grpc-metadata-")?;
        Some((name.to_string(), value.clone()))
    });
    fields.collect()
}

/// A successful HTTP response, with the header that etcd's gateway adds.
fn ok_response(body: String) -> Response {
    Response::new(200, JSON, body).with("Grpc-Metadata-Content-Type", "application/grpc")
}

/// The response to a failed call.
fn error_response(status: &Status) -> Response {
    let response = Response::new(http_status(status.code), JSON, status_json(status));
    match status.code {
        Code::Unauthenticated => response.with("WWW-Authenticate", status.message.clone()),
        _ => response,
    }
}

/// Formats a gRPC status as JSON.
fn status_json(status: &Status) -> String {
    let mut text = format!("{{\"code\":{}", status.code as u8);
    if !status.message.is_empty() {
        text.push_str(",\"message\":");
        write_string(&status.message, &mut text);
    }
    text.push('}');
    text
}

/// Google's standard mapping of gRPC codes to HTTP statuses.
fn http_status(code: Code) -> u16 {
    match code {
        Code::Ok => 200,
        Code::Canceled => 499,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::DeadlineExceeded => 504,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::PermissionDenied => 403,
        Code::Unauthenticated => 401,
        Code::ResourceExhausted => 429,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
    }
}
