//! The page's HTTP server.
//!
//! Other users of the machine can reach the port, and any web site can make the browser do so. The token in the path
//! keeps both out; a cookie would also be sent to the other ports of localhost. The checks of `Host` and `Origin` stop
//! a site that has its name resolve to 127.0.0.1, or that has learned the address.

use super::changes::{self, Against, Baseline};
use super::keys::{self, LiveChanges};
use super::limits::CONNECTIONS_MAX;
use super::overview::Overview;
use super::query::Query;
use super::{space, versions};
use futures_util::stream::{self, LocalBoxStream, StreamExt};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderValue, ORIGIN};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use ringctl_online::failure::{Failure, FailureKind, Result, exit};
use ringctl_output::html::STYLE;
use ringctl_source::{Keyspace, RevertCommand};
use ringd_client::Bytes;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::io;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

/// The random bytes of the token that admits a browser to the page.
const TOKEN_BYTES: usize = 16;
/// A connection that sends no request for this long is closed.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

type Response = hyper::Response<StreamBody<LocalBoxStream<'static, Result<Frame<Bytes>, Infallible>>>>;

const JSON: &str = "application/json";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const ASSETS: [(&str, &str, &str); 12] = [
    ("", "text/html; charset=utf-8", include_str!("assets/index.html")),
    ("page.css", CSS, STYLE),
    ("ui.css", CSS, include_str!("assets/ui.css")),
    ("app.js", SCRIPT, include_str!("assets/app.js")),
    ("changes.js", SCRIPT, include_str!("assets/changes.js")),
    ("common.js", SCRIPT, include_str!("assets/common.js")),
    ("diff.js", SCRIPT, include_str!("assets/diff.js")),
    ("key.js", SCRIPT, include_str!("assets/key.js")),
    ("overview.js", SCRIPT, include_str!("assets/overview.js")),
    ("prefix.js", SCRIPT, include_str!("assets/prefix.js")),
    ("space.js", SCRIPT, include_str!("assets/space.js")),
    ("tree.js", SCRIPT, include_str!("assets/tree.js")),
];
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; connect-src 'self'; style-src 'self'; style-src-attr 'unsafe-inline'; \
         img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
];
/// The pause after a failed accept, as for a lack of descriptors.
const ACCEPT_DELAY: Duration = Duration::from_millis(100);

pub(crate) struct Site {
    pub token: String,
    keyspace: Keyspace,
    against: Option<Against>,
    overview: Overview,
    command: RevertCommand,
}

impl Site {
    pub(super) fn new(
        keyspace: Keyspace,
        against: Option<Against>,
        overview: Overview,
        command: RevertCommand,
    ) -> Result<Self> {
        let mut random = [0; TOKEN_BYTES];
        aws_lc_rs::rand::fill(&mut random).map_err(|_| Failure::error("failed to make a random token"))?;
        Ok(Site {
            token: random.iter().map(|byte| format!("{byte:02x}")).collect(),
            keyspace,
            against,
            overview,
            command,
        })
    }

    /// Runs for ever.
    pub(super) async fn serve(&self, listener: TcpListener) {
        let accepted = stream::poll_fn(|context| listener.poll_accept(context).map(Some));
        let serve = |accepted: io::Result<_>| async move {
            match accepted {
                Ok((socket, _)) => self.serve_connection(socket).await,
                Err(_) => tokio::time::sleep(ACCEPT_DELAY).await,
            }
        };
        accepted.for_each_concurrent(CONNECTIONS_MAX, serve).await;
    }

    async fn serve_connection(&self, socket: TcpStream) {
        let _ = socket.set_nodelay(true);
        let service = service_fn(|request| async move { Ok::<_, Infallible>(self.respond(&request).await) });
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
        // A browser closes the connection whenever it leaves a view.
        let _ = server.serve_connection(TokioIo::new(socket), service).await;
    }

    async fn respond(&self, request: &Request<Incoming>) -> Response {
        let mut response = match self.admit(request) {
            Ok(path) => {
                let query = Query(request.uri().query().unwrap_or_default());
                match self.route(path, query).await {
                    Ok(response) => response,
                    Err(failure) => self.refuse(&failure).await,
                }
            }
            Err((status, reason)) => whole(status, "text/plain", reason.into()),
        };
        for (name, value) in HEADERS {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }

    async fn refuse(&self, failure: &Failure) -> Response {
        let (mut status, mut body) = explain(failure);
        // The failures of a cluster probe already name their causes.
        if failure.kind == FailureKind::Unreachable && failure.code != exit::BAD_CONNECTION {
            match self.overview.obstacles().await {
                Ok(causes) => body["causes"] = causes.into(),
                Err(cause) => (status, body) = explain(&cause),
            }
        }
        whole(status, JSON, body.to_string().into())
    }

    /// Asks for the cluster's ID each time, because the endpoints may come to lead to another cluster.
    async fn command(&self) -> Result<RevertCommand> {
        let mut command = self.command.clone();
        if let Keyspace::Cluster { client, .. } = &self.keyspace {
            command.target = command.target.identify(client).await?;
        }
        Ok(command)
    }

    /// The source or, with `against`, the file of that flag, and the command that restores keys from it.
    async fn origin(&self, query: Query<'_>) -> Result<(&Keyspace, RevertCommand)> {
        let command = self.command().await?;
        Ok(match self.against(query)? {
            Some(against) => (
                &against.keyspace,
                RevertCommand::from_file(command.target, &against.path),
            ),
            None => (&self.keyspace, command),
        })
    }

    fn against(&self, query: Query) -> Result<Option<&Against>> {
        let missing = || Failure::bad_arguments("ringctl ui was started without --against");
        (query.has("against").then(|| self.against.as_ref().ok_or_else(missing))).transpose()
    }

    fn baseline(&self, query: Query) -> Result<Baseline<'_>> {
        Baseline::new(&self.keyspace, self.against(query)?, query)
    }

    /// Returns the path behind the token.
    fn admit<'r>(&self, request: &'r Request<Incoming>) -> Result<&'r str, (StatusCode, &'static str)> {
        let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
        let host = host.unwrap_or_default();
        // The port may be another one, behind `ssh -L`.
        let with_port = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
        let name = with_port.map_or(host, |(name, _)| name).to_ascii_lowercase();
        if !["127.0.0.1", "localhost", "[::1]"].contains(&name.as_str()) {
            return Err((StatusCode::FORBIDDEN, "The Host must be 127.0.0.1 or localhost.\n"));
        }
        let own = format!("http://{host}");
        if request.headers().get_all(ORIGIN).iter().any(|origin| *origin != own) {
            return Err((StatusCode::FORBIDDEN, "Requests from another Origin are refused.\n"));
        }
        let path = request.uri().path().trim_start_matches('/');
        let (token, path) = path.split_once('/').unwrap_or_default();
        if aws_lc_rs::constant_time::verify_slices_are_equal(token.as_bytes(), self.token.as_bytes()).is_err() {
            let reason = "The token is missing or wrong. Open the whole address that `ringctl ui` printed.\n";
            return Err((StatusCode::FORBIDDEN, reason));
        }
        if request.method() != Method::GET {
            return Err((StatusCode::METHOD_NOT_ALLOWED, "The page is read-only.\n"));
        }
        Ok(path)
    }

    async fn route(&self, path: &str, query: Query<'_>) -> Result<Response> {
        if let Some((_, kind, text)) = ASSETS.iter().find(|(name, ..)| *name == path) {
            return Ok(whole(StatusCode::OK, kind, Bytes::from_static(text.as_bytes())));
        }
        let body = match path {
            "api/source" => {
                let mut source = self.overview.source();
                source["against"] = self.against.as_ref().map(Against::describe).into();
                source
            }
            "api/overview" => {
                let part = query.text("part").unwrap_or_default();
                self.overview.part(&part, query.has("asked")).await?
            }
            "api/list" if query.has("since") || query.has("against") => {
                keys::list(&self.keyspace, Some(&self.baseline(query)?), query).await?
            }
            "api/list" => keys::list(&self.keyspace, None, query).await?,
            "api/search" => keys::search(&self.keyspace, query).await?,
            "api/space" => space::measure(&self.keyspace, query).await?,
            "api/value" => {
                let (keyspace, command) = self.origin(query).await?;
                versions::value(keyspace, &command, query).await?
            }
            "api/history" => {
                let (keyspace, command) = self.origin(query).await?;
                versions::history(keyspace, &command, query).await?
            }
            "api/baselines" => changes::baselines(&self.keyspace, query).await?,
            "api/changes" => {
                let (_, command) = self.origin(query).await?;
                changes::list(&self.keyspace, &self.baseline(query)?, &command, query).await?
            }
            "api/change" => {
                let (_, command) = self.origin(query).await?;
                changes::of_key(&self.keyspace, &self.baseline(query)?, &command, query).await?
            }
            "api/live" => return Ok(lines(LiveChanges::open(&self.keyspace, query).await?)),
            _ => {
                return Ok(whole(
                    StatusCode::NOT_FOUND,
                    "text/plain",
                    "There is no such page.\n".into(),
                ));
            }
        };
        Ok(whole(StatusCode::OK, JSON, body.to_string().into()))
    }
}

/// Sorts a failure into the states that the page explains.
fn explain(failure: &Failure) -> (StatusCode, Value) {
    let (status, kind) = match failure.kind {
        FailureKind::Denied => (StatusCode::FORBIDDEN, "denied"),
        FailureKind::Unreachable => (StatusCode::SERVICE_UNAVAILABLE, "unreachable"),
        FailureKind::Tls => (StatusCode::SERVICE_UNAVAILABLE, "tls"),
        FailureKind::Other if failure.code == exit::BAD_ARGUMENTS => (StatusCode::BAD_REQUEST, "failed"),
        FailureKind::Other => (StatusCode::INTERNAL_SERVER_ERROR, "failed"),
    };
    (status, json!({"error": kind, "message": failure.message}))
}

fn streamed(kind: &'static str, parts: LocalBoxStream<'static, Bytes>) -> Response {
    let mut response = Response::new(StreamBody::new(parts.map(|part| Ok(Frame::data(part))).boxed_local()));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

fn whole(status: StatusCode, kind: &'static str, body: Bytes) -> Response {
    let length = body.len();
    let mut response = streamed(kind, stream::iter([body]).boxed_local());
    response.headers_mut().insert(CONTENT_LENGTH, length.into());
    *response.status_mut() = status;
    response
}

/// One line of JSON for each batch of changes. A failure is the last line.
fn lines(changes: LiveChanges) -> Response {
    let lines = stream::unfold(Some(changes), |changes| async move {
        let mut changes = changes?;
        let (line, rest) = match changes.next().await {
            Ok(batch) => (batch, Some(changes)),
            Err(failure) => (explain(&failure).1, None),
        };
        Some((format!("{line}\n").into(), rest))
    });
    streamed("application/x-ndjson", lines.boxed_local())
}
