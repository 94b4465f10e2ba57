//! HTTP handlers for `/raft` and the paths below it, with etcd's status codes and response bodies.

mod snapshot;

pub(crate) use snapshot::read_snapshot_message;

use super::clock;
use super::connections::ConnectionGuard;
use super::served::{IncomingConnection, ShortHttpResponse};
use super::{TransportState, write};
use crate::limits::transport::{BODIES_MESSAGES_MAX, SERVED_CONNECTIONS_MAX};
use crate::transport::identity::{
    DELTAS_PIPELINE_PATH, LINEAGE_MISMATCH, NATIVE_PATH, PAGE_NOT_FOUND, PROGRESS_HINTS, PeerCompatibilityError, field,
    parse_id, truncated,
};
use crate::transport::outbox::PeerChannelKind;
use crate::transport::streams::StreamExtensions;
use raft::eraftpb::Message;
use ringd_log_core::lineage::{Contact, Standing};
use ringd_log_core::peer_protocol::{validate, wire};
use ringd_rpc::http::http1::Request;
use ringd_state_machine::state::features::{ClusterFeature, FeatureSet, StoredFeature};
use std::cell::Cell;
use std::rc::Rc;
use std::time::{SystemTime, UNIX_EPOCH};

const STREAM_PATH: &str = "/raft/stream/";

/// Whether a path belongs to the raft transport.
pub(super) fn is_raft_path(path: &str) -> bool {
    path == "/raft" || path.starts_with("/raft/")
}

/// Serves `request`, or else reads the next one. Returns the connection if it can be reused.
pub(super) async fn one_request(
    inner: &Rc<TransportState>,
    mut served: IncomingConnection,
    request: Option<Request>,
) -> Option<IncomingConnection> {
    // At the limit, close the oldest incoming connection. It is unlikely to be a member's: members need few
    // connections, and their raft streams are tracked per peer instead.
    if inner.served.evict_oldest(SERVED_CONNECTIONS_MAX) {
        inner.warn(
            "all peers",
            "closed the oldest peer connection",
            &"too many open connections",
        );
    }
    let registration = inner.served.register(&served.stream)?;
    if !inner.startup.wait().await {
        return None;
    }
    let request = match request {
        Some(request) => request,
        None => served.request().await.ok()??,
    };
    route(inner, served, &request, &registration).await
}

/// Handles a request. Returns the connection if it can be reused.
async fn route(
    inner: &Rc<TransportState>,
    served: IncomingConnection,
    request: &Request,
    registration: &ConnectionGuard,
) -> Option<IncomingConnection> {
    match request.path() {
        "/raft" => pipeline(inner, served, request).await,
        DELTAS_PIPELINE_PATH if inner.local.features.contains(ClusterFeature::Deltas) => {
            pipeline(inner, served, request).await
        }
        "/raft/probing" => probing(served).await,
        "/raft/snapshot" => snapshot::receive(inner, served, request).await,
        path if path.starts_with(STREAM_PATH) => stream(inner, served, request, registration).await,
        path => match inner.native_routes.get().filter(|_| path.starts_with(NATIVE_PATH)) {
            Some(routes) => routes.handle(inner, served, request).await,
            None => finish(served, ShortHttpResponse::error(404, PAGE_NOT_FOUND)).await,
        },
    }
}

pub(crate) async fn finish(mut served: IncomingConnection, response: ShortHttpResponse) -> Option<IncomingConnection> {
    served.respond(response).await.ok()?;
    (!served.connection.is_closed()).then_some(served)
}

async fn probing(served: IncomingConnection) -> Option<IncomingConnection> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let response = ShortHttpResponse {
        body: format!("{{\"OK\":true,\"Now\":\"{}\"}}\n", clock::format(now)),
        ..ShortHttpResponse::empty(200).with("Content-Type", "text/plain; charset=utf-8")
    };
    finish(served, response).await
}

pub(crate) fn not_allowed(allowed: &str) -> ShortHttpResponse {
    ShortHttpResponse::error(405, "Method Not Allowed").with("Allow", allowed)
}

/// A request header's value.
pub(crate) fn header<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    let value = request.get(&name.to_ascii_lowercase())?;
    std::str::from_utf8(value).ok().map(str::trim)
}

/// The sender ID that a request claims, for log lines.
pub(crate) fn sender(request: &Request) -> String {
    header(request, field::FROM).map_or_else(|| "unknown".to_string(), truncated)
}

/// The checks shared by pipeline and snapshot requests: method, version, cluster ID and lineage. Adds an unknown
/// sender as a remote.
pub(crate) fn admit(inner: &Rc<TransportState>, request: &Request) -> Result<(), ShortHttpResponse> {
    if request.method != "POST" {
        return Err(not_allowed("POST"));
    }
    check_compatible(inner, request)?;
    if let Some(id) = header(request, field::FROM).and_then(parse_id) {
        inner.add_remote(id, header(request, field::PEER_URLS).unwrap_or_default());
    }
    Ok(())
}

pub(crate) fn check_compatible(inner: &TransportState, request: &Request) -> Result<(), ShortHttpResponse> {
    inner
        .local
        .check_compatible(|name| header(request, name))
        .map_err(|incompatible| {
            let event = match incompatible {
                PeerCompatibilityError::Version { .. } => "failed version compatibility check",
                PeerCompatibilityError::Cluster { .. } => "request cluster ID mismatch",
            };
            inner.warn(&sender(request), event, &incompatible);
            // A member that calls its former address does not take this one for a peer.
            if let Some((_, to, standing)) = stream_caller(request).filter(|(from, to, _)| from != to) {
                inner.report(to, Contact::OtherCluster, standing);
            }
            ShortHttpResponse::error(412, incompatible.text())
        })?;
    let id = header(request, field::FROM).and_then(parse_id).unwrap_or(0);
    let standing = standing_of(request);
    // Any other lineage may have removed a member that has the same ID as the caller.
    let is_removed = inner.is_removed(id) && inner.local.standing.get().is_recovered_from(&standing);
    match inner.check_lineage(id, standing) {
        Err(_) if is_removed && request.path().starts_with(STREAM_PATH) => Ok(()),
        Err(mismatch) => {
            inner.warn(&sender(request), "request lineage mismatch", &mismatch);
            Err(ShortHttpResponse::error(412, LINEAGE_MISMATCH))
        }
        Ok(()) => Ok(()),
    }
}

fn standing_of(request: &Request) -> Standing {
    Standing::decode(header(request, field::LINEAGE))
}

/// The sender, the addressee and the sender's standing, if this is a request for a raft stream.
pub fn stream_caller(request: &Request) -> Option<(u64, u64, Standing)> {
    let id = |name| header(request, name).and_then(parse_id);
    let caller = (id(field::FROM)?, id(field::RAFT_TO)?, standing_of(request));
    request.path().starts_with(STREAM_PATH).then_some(caller)
}

fn with_cluster_id(inner: &TransportState, response: ShortHttpResponse) -> ShortHttpResponse {
    response.with(field::CLUSTER_ID, format!("{:x}", inner.local.cluster_id))
}

/// Accounts for the memory of one request body until dropped.
struct BodyMemoryReservation<'a> {
    all: &'a Cell<usize>,
    all_max: usize,
    own: usize,
}

impl BodyMemoryReservation<'_> {
    fn new(inner: &TransportState) -> BodyMemoryReservation<'_> {
        BodyMemoryReservation {
            all: &inner.body_bytes,
            all_max: inner.local.pipeline_bytes_max().saturating_mul(BODIES_MESSAGES_MAX),
            own: 0,
        }
    }

    /// Reserves `bytes` more, and returns whether all peer request bodies together are still within their memory limit.
    fn reserve(&mut self, bytes: usize) -> bool {
        self.own += bytes;
        self.all.set(self.all.get() + bytes);
        self.all.get() <= self.all_max
    }
}

impl Drop for BodyMemoryReservation<'_> {
    fn drop(&mut self) {
        self.all.set(self.all.get() - self.own);
    }
}

async fn pipeline(
    inner: &Rc<TransportState>,
    mut served: IncomingConnection,
    request: &Request,
) -> Option<IncomingConnection> {
    if let Err(response) = admit(inner, request) {
        let response = if response.status == 405 {
            response
        } else {
            with_cluster_id(inner, response)
        };
        return finish(served, response).await;
    }
    served.connection.set_max_body(inner.local.pipeline_bytes_max() as u64);
    let mut bytes = BodyMemoryReservation::new(inner);
    let mut body = Vec::new();
    loop {
        match served.body().await {
            Ok(Some(part)) if bytes.reserve(part.len()) => body.extend_from_slice(&part),
            Ok(Some(_)) => {
                inner.warn(
                    &sender(request),
                    "failed to read Raft message",
                    &"memory limit for incoming raft messages exceeded",
                );
                let response = ShortHttpResponse::error(503, "memory limit for incoming raft messages exceeded");
                served.respond(with_cluster_id(inner, response)).await.ok()?;
                return None;
            }
            Ok(None) => break,
            Err(error) => {
                inner.warn(&sender(request), "failed to read Raft message", &error);
                let response = ShortHttpResponse::error(400, "error reading raft message");
                served.respond(with_cluster_id(inner, response)).await.ok()?;
                return None;
            }
        }
    }
    let length = body.len();
    let message = match wire::decode(body.into()) {
        Ok(message) => message,
        Err(error) => {
            inner.warn(&sender(request), "failed to unmarshal Raft message", &error);
            let response = ShortHttpResponse::error(400, "error unmarshalling raft message");
            return finish(served, with_cluster_id(inner, response)).await;
        }
    };
    inner.counters.of(message.from).received_bytes.add_shared(length as u64);
    let response = process(inner, request, message);
    let failed = response.status == 500;
    let served = finish(served, with_cluster_id(inner, response)).await?;
    (!failed).then_some(served)
}

/// Validates a message and passes it to raft.
fn process(inner: &TransportState, request: &Request, message: Message) -> ShortHttpResponse {
    let refuse = |response: ShortHttpResponse, reason: &dyn std::fmt::Display| {
        inner.warn(&sender(request), "failed to process Raft message", reason);
        response
    };
    if let Err(refusal) = validate_message(inner, request, &message) {
        return refusal;
    }
    if !inner.sink.step(message) {
        return refuse(
            ShortHttpResponse::error(500, "error processing raft message"),
            &"receiving buffer is full",
        );
    }
    ShortHttpResponse::empty(204)
}

pub(crate) fn validate_message(
    inner: &TransportState,
    request: &Request,
    message: &Message,
) -> Result<(), ShortHttpResponse> {
    let from = header(request, field::FROM).and_then(parse_id);
    let checked = if inner.is_removed(message.from) {
        Err(validate::InvalidMessage::Removed(message.from))
    } else {
        validate::stateless(message, inner.local.member_id, from)
    };
    let refusal = match checked {
        Ok(()) if inner.report_admitted(message.from, standing_of(request)) => return Ok(()),
        Ok(()) => "receiving buffer is full".to_string(),
        Err(invalid) => invalid.to_string(),
    };
    inner.counters.of(message.from).received_failures.add_shared(1);
    inner.warn(&sender(request), "failed to process Raft message", &refusal);
    // Like etcd, return 500 for every rejected raft message, although etcd's code intends 403 for some.
    Err(ShortHttpResponse::error(500, "error processing raft message"))
}

async fn stream(
    inner: &Rc<TransportState>,
    mut served: IncomingConnection,
    request: &Request,
    registration: &ConnectionGuard,
) -> Option<IncomingConnection> {
    if request.method != "GET" {
        return finish(served, not_allowed("GET")).await;
    }
    let version = inner.local.version;
    let cluster = format!("{:x}", inner.local.cluster_id);
    let standing = inner.local.standing.get().encode();
    let (channel, peer) = match admit_stream(inner, request) {
        Ok(admitted) => admitted,
        Err(response) => {
            let mut response = response.with(field::VERSION, version);
            response.fields.extend(standing.map(|json| (field::LINEAGE, json)));
            if header(request, field::ACCEPTS).is_some() {
                // A member that is joining opens no stream before it has entries, so only this response advertises its
                // features.
                response = response.with(field::ACCEPTS, Vec::from(inner.local.features).join(", "));
            }
            let response = with_cluster_id(inner, response);
            return finish(served, response).await;
        }
    };
    // Requests for a raft stream have no request body; any further input is treated as the end of the stream.
    let mut fields = vec![(field::VERSION, version), (field::CLUSTER_ID, cluster.as_str())];
    fields.extend(standing.as_deref().map(|json| (field::LINEAGE, json)));
    served.begin(&fields).await.ok()?;
    // The connection moves from the registry of incoming connections to that of its peer.
    registration.unregister();
    let features = FeatureSet::from_names(accepted(request));
    if channel == PeerChannelKind::Message {
        inner.sink.supports(peer.id, features);
    }
    let accepts = StreamExtensions {
        progress_hints: accepted(request).any(|name| name == PROGRESS_HINTS),
        deltas: features.contains(ClusterFeature::Deltas),
    };
    write::run(peer, channel, accepts, served).await;
    None
}

/// The extensions of the protocol that a peer advertises.
fn accepted(request: &Request) -> impl Iterator<Item = &str> {
    let names = header(request, field::ACCEPTS).unwrap_or_default();
    names.split(',').map(str::trim)
}

fn admit_stream(
    inner: &Rc<TransportState>,
    request: &Request,
) -> Result<(PeerChannelKind, Rc<super::peer::Peer>), ShortHttpResponse> {
    check_compatible(inner, request)?;
    let (kind, from) = request.path().rsplit_once('/').unwrap_or_default();
    let channel = match kind {
        "/raft/stream/msgapp" => PeerChannelKind::Append,
        "/raft/stream/message" => PeerChannelKind::Message,
        _ => return Err(ShortHttpResponse::error(404, "invalid path")),
    };
    let refuse = |status, text: &str, event: &str| {
        inner.warn(&truncated(from), event, &text);
        Err(ShortHttpResponse::error(status, text))
    };
    let Some(id) = parse_id(from) else {
        return refuse(404, "invalid from", "failed to parse path into ID");
    };
    if inner.is_removed(id) {
        return refuse(
            410,
            "removed member",
            "rejected stream from remote peer because it was removed",
        );
    }
    let to = header(request, field::RAFT_TO).unwrap_or_default();
    let is_addressed = to == format!("{:x}", inner.local.member_id);
    if is_addressed && id == inner.local.member_id {
        // The caller is this member at another address, and has only come for its standing.
        return Err(ShortHttpResponse::error(404, "error sender not found"));
    }
    if is_addressed && !inner.report_admitted(id, standing_of(request)) {
        return refuse(503, "receiving buffer is full", "rejected stream from remote peer");
    }
    let Some(peer) = inner.member(id) else {
        inner.add_remote(id, header(request, field::PEER_URLS).unwrap_or_default());
        return refuse(404, "error sender not found", "failed to find remote peer in cluster");
    };
    if !is_addressed {
        log_id_mismatch(inner, id, &truncated(to));
        return Err(ShortHttpResponse::error(412, "to field mismatch"));
    }
    let features = FeatureSet::from_names(accepted(request));
    let mut required = inner.required_features.get().into_iter().flatten();
    if let Some(lacking) = required.find(|feature| !features.contains((*feature).into())) {
        inner.sink.supports(id, features);
        let (text, message) = match lacking {
            StoredFeature::Quotas => (
                "this cluster has quotas; run a ringd that enforces them, or delete them",
                "rejected stream from remote peer because it cannot enforce quotas",
            ),
            StoredFeature::Standby => (
                "this cluster is a standby or fenced; run a ringd that knows that, or open it",
                "rejected stream from remote peer because it does not know standby clusters",
            ),
        };
        return refuse(412, text, message);
    }
    Ok((channel, peer))
}

/// Logs a stream request that is addressed to another member. Scripts match on etcd's message and fields.
fn log_id_mismatch(inner: &TransportState, from: u64, to: &str) {
    let from = format!("{from:x}");
    let local = format!("{:x}", inner.local.member_id);
    if inner.warnings.admit(&from, format!("stream request for {to}")) {
        tracing::warn!(
            "local-member-id" = local,
            "remote-peer-id-stream-handler" = local,
            "remote-peer-id-header" = to,
            "remote-peer-id-from" = from,
            "cluster-id" = format!("{:x}", inner.local.cluster_id),
            "ignored streaming request; ID mismatch"
        );
    }
}
