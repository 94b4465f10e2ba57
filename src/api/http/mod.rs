//! Plain HTTP on the client, metrics and peer listeners: routing and the simple endpoints.
//!
//! Paths are matched as by Go's `ServeMux`: an unclean path is redirected to the clean one, and an unknown path gets a
//! "404 page not found". Endpoints that need the member's status respond after the log core has replied.

pub mod access;
mod debug_restart;
mod debug_vars;
mod gateway;
mod health;
pub(super) mod metrics;
pub mod response;
mod startup_probe;

use super::core::settings::MemberSettings;
use super::core::{CoreEnv, CoreHandle, PeerLink, ReadPath, query, read_index};
use super::error;
use super::member_files::{MemberFiles, VolumeUsage};
use super::peers::endpoints;
use super::peers::join;
use super::peers::leader_requests;
use super::peers::profiles::VersionQuery;
use super::repair::{hash_kv, key_versions};
use health::{CheckFailure, Failure, HealthCheck, ProbeKind};
use response::{AllowedOrigin, ListenerRole, Response, TEXT, respond};
use ringd_grpc_server::{HttpExchangeId, Net};
use ringd_log_core::mailbox::messages::{QuotaQuery, QuotaReport, Status as MemberStatus};
use ringd_log_core::mailbox::rpc;
use ringd_reactor::activity::progress::Progress;
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;
use ringd_rpc::http::http1;
use ringd_state_machine::state::version::storage_version;
use ringd_state_machine::state_table::{MemberState, Operation};
use ringd_tls::ConnectedClient;
use std::time::Duration;

/// How long a scrape waits for the sizes of the volumes or for the TLS files, before it omits what needs them.
const FILES_TIMEOUT: Duration = Duration::from_millis(250);

/// An endpoint whose response depends on the member's status.
#[derive(Clone, Debug, PartialEq, Eq)]
enum StatusEndpoint {
    /// `/metrics`, with any HTTP method.
    Metrics,
    /// `/version`.
    Version,
    /// `/version` on a peer URL. The query may ask for this member's profile.
    PeerVersion(VersionQuery),
    /// `/debug/vars`.
    Variables,
    /// `/members`.
    Members,
    /// `/downgrade/enabled`.
    Downgrade,
    /// `/health`, ignoring the alarms in `excluded`.
    Health { excluded: Vec<String>, serializable: bool },
    /// `/livez`, `/readyz` and the paths of single checks.
    Checks {
        kind: ProbeKind,
        checks: Vec<HealthCheck>,
        verbose: bool,
    },
}

impl StatusEndpoint {
    /// Whether the endpoint needs the member's status from the log core.
    fn needs_status(&self) -> bool {
        match self {
            StatusEndpoint::Checks { checks, .. } => checks.iter().any(|check| check.needs_status()),
            _ => true,
        }
    }

    /// The response of a member that waits for its cluster: it is alive, but not ready.
    fn while_waiting(&self, reason: &str) -> Response {
        match self {
            StatusEndpoint::Metrics => Response::new(200, METRICS, WAITING_METRICS.to_string()),
            StatusEndpoint::Version => not_serving(),
            StatusEndpoint::Health { serializable, .. } => {
                health::response((!serializable).then(|| reason.to_string()))
            }
            StatusEndpoint::Checks {
                kind: ProbeKind::Live, ..
            } => Response::plain(200, "ok\n".to_string()),
            _ => Response::error(503, &format!("[-]cluster failed: {reason}")),
        }
    }

    /// The response of a probe that fails because a core is stuck (safety rule 67).
    fn while_stuck(&self, env: &CoreEnv) -> Option<Response> {
        let mut threads = env.settings.metrics.activities.get()?.threads();
        let (name, _) = threads.find(|(_, activity)| activity.is(Progress::Stuck))?;
        let reason = CheckFailure::StuckThread(name.to_string());
        match self {
            StatusEndpoint::Health { .. } => {
                env.metrics.unhealthy.add(1);
                Some(health::response(Some(reason.to_string())))
            }
            StatusEndpoint::Checks { kind, checks, .. } if checks.contains(&HealthCheck::ThreadProgress) => {
                let failed = [(HealthCheck::ThreadProgress, Err(reason))];
                Some(health::checks_response(*kind, &failed, None, false))
            }
            _ => None,
        }
    }

    /// Whether the endpoint needs a ReadIndex round.
    fn is_linearizable(&self) -> bool {
        match self {
            StatusEndpoint::Health { serializable, .. } => !serializable,
            StatusEndpoint::Checks { checks, .. } => checks.contains(&HealthCheck::LinearizableRead),
            StatusEndpoint::Downgrade => true,
            StatusEndpoint::Metrics | StatusEndpoint::Version | StatusEndpoint::Variables | StatusEndpoint::Members => {
                false
            }
            StatusEndpoint::PeerVersion(_) => false,
        }
    }
}

/// The content type of Prometheus' text format, with etcd's parameters.
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// The metrics of a member that belongs to no cluster.
const WAITING_METRICS: &str = "# TYPE etcd_server_has_leader gauge\netcd_server_has_leader 0\n";

/// The number of ranges that a health check adds to the range metric, because etcd's checks run a range request.
const HEALTH_RANGES: u64 = 1;

/// The result of routing a request.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Route {
    Endpoint(StatusEndpoint),
    /// A JSON gateway call, with the path after `/v3/`.
    Call(String),
    /// `/debug/restart`.
    RestartCheck,
    /// `OPTIONS`, with any path.
    Options,
    Response(Response),
}

/// An HTTP request that waits for the member's status from the log core.
struct HttpRequestAwaitingStatus {
    exchange: HttpExchangeId,
    allowed_origin: AllowedOrigin,
    endpoint: StatusEndpoint,
    role: ListenerRole,
    /// Whether the request may be kubeadm's startup probe.
    is_startup_probe: bool,
    /// Only for `/metrics`.
    quotas: QuotaReport,
    volumes: Vec<VolumeUsage>,
    clients: Option<Vec<ConnectedClient>>,
}

/// Whether the request is a gateway call with a stream of request messages.
pub(super) fn streams_body(request: &http1::Request) -> bool {
    matches!(route(ListenerRole::Client, true, request), Route::Call(path) if gateway::streams_requests(&path))
}

/// The status and the body with which a member that belongs to no cluster responds to a probe.
pub fn waiting_response(request: &http1::Request, reason: &str) -> (u16, String) {
    let response = match route(ListenerRole::Client, false, request) {
        Route::Endpoint(endpoint) => endpoint.while_waiting(reason),
        Route::Call(_) | Route::RestartCheck | Route::Options | Route::Response(_) => Response::error(503, reason),
    };
    (response.status, response.body)
}

/// Handles a plain HTTP request.
pub(super) fn handle(
    env: &CoreEnv,
    reads: &ReadPath,
    peers: &PeerLink,
    net: &mut Net,
    exchange: HttpExchangeId,
    request: &http1::Request,
    body: &[u8],
) {
    let client = net.peer(exchange.connection);
    let (listener, address) = client.map_or((0, None), |client| (client.listener, client.address));
    let roles = &env.settings.http.listener_roles;
    let role = roles.get(listener).copied().unwrap_or_default();
    let is_tls = env.settings.http.listener_tls.get(listener) == Some(&true);
    let http_access = &env.settings.http.access;
    if let Some(refusal) = access::refusal(http_access, role, is_tls, request) {
        return respond(net, exchange, &None, &refusal);
    }
    if role == ListenerRole::Peer && try_handle_peer(env, reads, peers, net, exchange, request, body) {
        return;
    }
    let allowed_origin = match role {
        ListenerRole::Client => http_access.allowed_origin(request.get("origin")),
        ListenerRole::Metrics | ListenerRole::Peer => None,
    };
    let endpoint = match route(role, env.settings.http.has_gateway, request) {
        Route::Response(response) => return respond(net, exchange, &allowed_origin, &response),
        Route::Options | Route::Endpoint(StatusEndpoint::Version) if !is_serving(env) => {
            return respond(net, exchange, &allowed_origin, &not_serving());
        }
        Route::Options => return respond(net, exchange, &allowed_origin, &Response::empty(200)),
        Route::Call(path) => return gateway::handle(env, net, (exchange, allowed_origin), request, &path, body),
        Route::RestartCheck => return debug_restart::handle(env, peers, net, exchange, allowed_origin),
        Route::Endpoint(endpoint) => endpoint,
    };
    // The assembly's advice is wrong for a member that its lineage keeps out of service.
    if endpoint.is_linearizable()
        && role != ListenerRole::Peer
        && !env.raft_status().yields_to_lineage()
        && let Some(obstacle) = env
            .settings
            .peers
            .assembly
            .as_ref()
            .and_then(|assembly| assembly.obstacle())
    {
        return respond(net, exchange, &allowed_origin, &endpoint.while_waiting(&obstacle));
    }
    if let Some(response) = endpoint.while_stuck(env) {
        return respond(net, exchange, &allowed_origin, &response);
    }
    // A scrape that waited for a stuck log core would time out, and so hide that state.
    let is_stuck = env.raft_status().states().contains(MemberState::LogCoreStuck);
    let needs_status = endpoint.needs_status() && !(is_stuck && endpoint == StatusEndpoint::Metrics);
    let pending = HttpRequestAwaitingStatus {
        exchange,
        allowed_origin,
        is_startup_probe: endpoint.is_linearizable() && startup_probe::is_kubeadms(role, address, request),
        endpoint,
        role,
        quotas: QuotaReport::default(),
        volumes: Vec::new(),
        clients: None,
    };
    match env.handle().filter(|_| needs_status) {
        Some(core) => serve::spawn(query_and_respond(core, pending)),
        None => pending.respond(env, reads, net, Err(&error::stopped()), None),
    }
}

/// Whether gRPC clients are let in. Otherwise the member is like an etcd that is starting or down, whose client URLs
/// respond to nothing.
fn is_serving(env: &CoreEnv) -> bool {
    env.raft_status().states().allows(Operation::Connect)
}

/// The failure of `/version` and `OPTIONS`, by which balancers check a member. HAProxy's `expect string etcd` ignores
/// the status, so the body has no version, and no reason either: errors and members' names often contain that word.
fn not_serving() -> Response {
    Response::error(503, "this member does not serve clients; /readyz has the reason")
}

/// Handles a peer's request if its endpoint has a handler of its own. Returns whether it did.
fn try_handle_peer(
    env: &CoreEnv,
    reads: &ReadPath,
    peers: &PeerLink,
    net: &mut Net,
    exchange: HttpExchangeId,
    request: &http1::Request,
    body: &[u8],
) -> bool {
    match request.path() {
        hash_kv::PATH => hash_kv::handle(env, peers, net, exchange, request, body),
        ringd_peers::repair::key_versions::PATH => {
            key_versions::handle(env, reads, peers, net, exchange, request, body)
        }
        _ => {
            return leader_requests::try_handle(env, net, exchange, request, body)
                || join::try_handle(env, net, exchange, request, body);
        }
    }
    true
}

/// Queries the log core for the member's status, then responds to the HTTP request.
async fn query_and_respond(core: CoreHandle, mut pending: HttpRequestAwaitingStatus) {
    let scrape_slot;
    if matches!(pending.endpoint, StatusEndpoint::Metrics) {
        scrape_slot = core.with_env(CoreEnv::scrape_slot);
        if scrape_slot.is_none() {
            let response = Response::error(503, "too many scrapes in flight");
            return core.with_net(|net| respond(net, pending.exchange, &pending.allowed_origin, &response));
        }
        let files = core.settings(|settings| settings.diagnostics.files.clone());
        let volumes = files.clone().inspect(FILES_TIMEOUT, MemberFiles::volumes).await;
        pending.volumes = volumes.unwrap_or_default();
        let tls = core.settings(|settings| settings.metrics.client_tls.clone());
        pending.clients = files.connected_clients(FILES_TIMEOUT, tls).await;
    }
    // The probes report that the member is starting, and /health that it has no leader, without attempting ReadIndex.
    let has_leader = core.settings(|settings| settings.member.raft_status.leader() != 0);
    let is_ready = core.settings(|settings| settings.member.raft_status.states().allows(Operation::Read));
    let fails_anyway = match pending.endpoint {
        StatusEndpoint::Health { .. } => !has_leader || !is_ready,
        StatusEndpoint::Checks { .. } => !is_ready,
        _ => false,
    };
    let read_index_error = if pending.endpoint.is_linearizable() && !fails_anyway {
        read_index(&core).await.err()
    } else {
        None
    };
    // After a failed ReadIndex round, the other health checks can still run.
    let has_other_checks = matches!(
        pending.endpoint,
        StatusEndpoint::Checks { .. } | StatusEndpoint::Health { .. }
    );
    let status = match &read_index_error {
        Some(failure) if !has_other_checks => Err(failure.clone()),
        _ => query(&core, rpc::Status {}).await,
    };
    let has_quotas = |status: &MemberStatus| status.members.iter().any(|member| member.quotas.is_some());
    if matches!(pending.endpoint, StatusEndpoint::Metrics) && status.as_deref().is_ok_and(has_quotas) {
        let request = rpc::Quotas {
            query: QuotaQuery::Scrape,
        };
        match query(&core, request).await {
            Ok(quotas) => pending.quotas = quotas,
            Err(error) => tracing::debug!(%error, "failed to get the quotas for a scrape; omitting their metrics"),
        }
    }
    core.with_store(|env, reads, net| pending.respond(env, reads, net, status.as_deref(), read_index_error.as_ref()));
}

impl HttpRequestAwaitingStatus {
    /// Responds to an HTTP request, given the member's status and the error of the ReadIndex round, if it failed.
    fn respond(
        self,
        env: &CoreEnv,
        reads: &ReadPath,
        net: &mut Net,
        status: Result<&MemberStatus, &Status>,
        read_index_error: Option<&Status>,
    ) {
        let cluster_id = env.identity().cluster_id;
        let mut response = match (self.endpoint, status) {
            (StatusEndpoint::Metrics, status) => {
                let body = metrics::render(
                    &env.settings,
                    reads,
                    status.ok(),
                    &self.quotas,
                    &self.volumes,
                    self.clients.as_deref(),
                );
                // As in etcd, a scrape does not include itself in the count.
                env.metrics.scrapes.add(1);
                Response::new(200, METRICS, body)
            }
            (StatusEndpoint::Version, Ok(status)) => version(&env.settings.member, status, self.role),
            (StatusEndpoint::Version, Err(_)) => not_serving(),
            (StatusEndpoint::PeerVersion(query), Ok(status)) => query.respond(
                version(&env.settings.member, status, self.role),
                &status.membership.own,
                &env.settings.member.raft_status,
            ),
            (StatusEndpoint::Variables, status) => debug_vars::render(status.ok()),
            (StatusEndpoint::Members, Ok(status)) => endpoints::members(cluster_id, &status.members),
            (StatusEndpoint::Downgrade, status) => endpoints::downgrade(cluster_id, status),
            (StatusEndpoint::PeerVersion(_) | StatusEndpoint::Members, Err(error)) => {
                Response::error(503, &error.message)
            }
            (StatusEndpoint::Health { excluded, serializable }, status) => {
                // As in etcd, an alarm takes precedence over a failed read.
                let read_error = read_index_error.or(status.err());
                let problem = (status.ok())
                    .and_then(|status| health::problem(status, &excluded, serializable || read_error.is_some()))
                    .or_else(|| read_error.map(|error| format!("RANGE ERROR:{}", error.message)));
                let metrics = &env.metrics;
                metrics.ranges.add(HEALTH_RANGES);
                let counter = match problem {
                    Some(_) => &metrics.unhealthy,
                    None => &metrics.healthy,
                };
                counter.add(1);
                health::response(problem)
            }
            (StatusEndpoint::Checks { kind, checks, verbose }, status) => {
                let status = status.map_err(|error| error.message.as_ref());
                check(env, self.role, kind, &checks, verbose, status, read_index_error)
            }
        };
        if self.is_startup_probe {
            let is_stale = status.is_ok_and(|status| status.is_stale);
            startup_probe::excuse(
                &mut response,
                is_stale || env.raft_status().states().is_out_of_service(),
            );
        }
        respond(net, self.exchange, &self.allowed_origin, &response);
    }
}

fn check(
    env: &CoreEnv,
    role: ListenerRole,
    kind: ProbeKind,
    checks: &[HealthCheck],
    verbose: bool,
    status: Result<&MemberStatus, Failure>,
    read_index_error: Option<&Status>,
) -> Response {
    let own = env.identity().member_id;
    let results = checks.iter().map(|check| match read_index_error {
        Some(failure) if *check == HealthCheck::LinearizableRead => {
            (*check, Err(CheckFailure::Request(failure.message.to_string())))
        }
        _ => (*check, check.run(own, status)),
    });
    let mut results: Vec<_> = results.collect();
    for (check, result) in results.iter().filter(|(check, _)| kind.checks().contains(check)) {
        let metrics = &env.metrics;
        metrics.count_check(health::check_number(kind, *check), result.is_ok());
        metrics.ranges.add(if check.reads() { HEALTH_RANGES } else { 0 });
    }
    // A balancer may look only for "ok", which the line of a passed check has. etcd would not respond here at all.
    if role == ListenerRole::Client && !is_serving(env) && results.iter().any(|(_, result)| result.is_err()) {
        results.retain(|(_, result)| result.is_err());
    }
    let shortage = status.ok().and_then(|status| status.shortage.as_deref());
    health::checks_response(kind, &results, shortage, verbose)
}

fn version(member: &MemberSettings, status: &MemberStatus, role: ListenerRole) -> Response {
    let cluster = status.cluster_version.as_deref().unwrap_or("not_decided");
    let storage = storage_version(status.cluster_version.as_deref());
    let server = member.version;
    let rest = format!(r#""etcdcluster":"{cluster}","storage":"{storage}""#);
    let body = match member.held_version(status).filter(|_| role == ListenerRole::Peer) {
        Some(held) => format!(r#"{{"etcdserver":"{held}",{rest},"supported":"{server}"}}"#),
        None => format!(r#"{{"etcdserver":"{server}",{rest}}}"#),
    };
    Response::new(200, "application/json", body)
}

fn route(role: ListenerRole, has_gateway: bool, request: &http1::Request) -> Route {
    let Some(mut path) = unescape(request.path(), false) else {
        return Route::Response(Response::new(400, TEXT, "400 Bad Request".to_string()));
    };
    let has_gateway = has_gateway && role == ListenerRole::Client;
    if let Some(rest) = path.strip_prefix(gateway::OLD_ROOT).filter(|_| has_gateway) {
        path = format!("{}{rest}", gateway::ROOT);
    }
    if role == ListenerRole::Client && request.method == "OPTIONS" {
        return Route::Options;
    }
    let mut clean = clean_path(&path);
    if has_gateway && clean == gateway::ROOT.trim_end_matches('/') {
        clean = gateway::ROOT.to_string();
    }
    if clean != path {
        return Route::Response(redirect(&request.method, &clean, request.query()));
    }
    if let Some(path) = path.strip_prefix(gateway::ROOT).filter(|_| has_gateway) {
        return Route::Call(path.to_string());
    }
    let query = UrlQueryParams::parse(request.query());
    let endpoint = match path.as_str() {
        "/version" if role == ListenerRole::Client => StatusEndpoint::Version,
        "/version" if role == ListenerRole::Peer => StatusEndpoint::PeerVersion(VersionQuery::parse(request.query())),
        "/debug/vars" if role == ListenerRole::Client => StatusEndpoint::Variables,
        "/debug/restart" if role == ListenerRole::Client && request.method == "GET" => return Route::RestartCheck,
        "/members" if role == ListenerRole::Peer => StatusEndpoint::Members,
        "/downgrade/enabled" if role == ListenerRole::Peer => StatusEndpoint::Downgrade,
        _ if role == ListenerRole::Peer => return Route::Response(Response::error(404, "404 page not found")),
        "/metrics" => return Route::Endpoint(StatusEndpoint::Metrics),
        "/health" => StatusEndpoint::Health {
            excluded: query.all("exclude"),
            serializable: query.first("serializable") == Some("true"),
        },
        _ => match ProbeKind::of_path(&path) {
            Some((kind, None)) => {
                let excluded = query.all("exclude");
                let checks = kind.all_checks();
                let checks = checks.filter(|check| !excluded.iter().any(|name| name == check.name()));
                let verbose = query.has("verbose");
                StatusEndpoint::Checks {
                    kind,
                    checks: checks.collect(),
                    verbose,
                }
            }
            Some((kind, Some(check))) => StatusEndpoint::Checks {
                kind,
                checks: vec![check],
                verbose: query.has("verbose"),
            },
            None => return Route::Response(Response::error(404, "404 page not found")),
        },
    };
    if request.method != "GET" {
        return Route::Response(Response::error(405, "Method Not Allowed").with("Allow", "GET"));
    }
    Route::Endpoint(endpoint)
}

/// Go's redirect for a URL path that is not in canonical form.
fn redirect(method: &str, clean: &str, query: &str) -> Response {
    let mut location = escape_path(clean);
    if !query.is_empty() {
        location = format!("{location}?{query}");
    }
    let mut response = Response::empty(307);
    if matches!(method, "GET" | "HEAD") {
        let escaped = location.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        let escaped = escaped.replace('"', "&#34;").replace('\'', "&#39;");
        response.body = format!("<a href=\"{escaped}\">Temporary Redirect</a>.\n\n");
        response = response.with("Content-Type", "text/html; charset=utf-8");
    }
    response.with("Location", location)
}

/// Removes `.`, `..` and empty segments. The result starts with a slash, and keeps a trailing one.
fn clean_path(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    let end = if path.ends_with('/') && !parts.is_empty() {
        "/"
    } else {
        ""
    };
    format!("/{}{end}", parts.join("/"))
}

fn escape_path(path: &str) -> String {
    let mut escaped = String::with_capacity(path.len());
    for byte in path.bytes() {
        if byte.is_ascii_alphanumeric() || b"/-_.~$&+,:;=@!'()*".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}

/// Percent-decodes `text`. `None` if it is malformed.
fn unescape(text: &str, plus_is_space: bool) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, tail)) = rest.split_first() {
        rest = tail;
        bytes.push(match byte {
            b'%' => {
                let high = char::from(*rest.first()?);
                let low = char::from(*rest.get(1)?);
                rest = &rest[2..];
                (high.to_digit(16)? * 16 + low.to_digit(16)?) as u8
            }
            b'+' if plus_is_space => b' ',
            byte => byte,
        });
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// The parameters of a query string. Like Go, it skips malformed pairs.
struct UrlQueryParams(Vec<(String, String)>);

impl UrlQueryParams {
    fn parse(query: &str) -> UrlQueryParams {
        let pairs = query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';'));
        let pairs = pairs.filter_map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Some((unescape(name, true)?, unescape(value, true)?))
        });
        UrlQueryParams(pairs.collect())
    }

    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(found, _)| found == name)
    }

    fn first(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(found, _)| found == name)?;
        Some(value)
    }

    /// All non-empty values of a parameter.
    fn all(&self, name: &str) -> Vec<String> {
        let found = self
            .0
            .iter()
            .filter(|(found, value)| found == name && !value.is_empty());
        found.map(|(_, value)| value.clone()).collect()
    }
}

#[cfg(test)]
mod tests;
