//! What the startup listener responds while the member joins a cluster or has been removed: its presence to peers, and
//! the reason for its wait to health probes.
//!
//! Any other connection is closed without a response. So gRPC clients use their other endpoints, and peers count the
//! member that had this address as down.

use super::shared::{Assembly, STARTING};
use crate::resources::ListenerKind;
use crate::security::responders;
use ringd_api::assembly::PATH;
use ringd_api::http::response::ListenerRole;
use ringd_api::http::{access, waiting_response};
use ringd_log_core::assembly::presence::Presence;
use ringd_peers::startup::listener::StartupPolicy;
use ringd_rpc::http::http1::Request;
use std::sync::Arc;

pub(super) const REMOVED: &str = "this member was removed from the cluster; stop it, or restart it to join anew";

pub(super) fn policy(assembly: &Arc<Assembly>) -> StartupPolicy {
    let shared = assembly.clone();
    let respond = move |kind, request: &Request| response(&shared, kind, request);
    StartupPolicy::Respond(responders(&assembly.config, &assembly.security, respond))
}

fn response(assembly: &Assembly, kind: ListenerKind, request: &Request) -> Option<(u16, String)> {
    let role = kind.offer;
    if request.method != "GET" {
        return None;
    }
    let is_tls = kind.uses_tls && kind.plaintext.is_none();
    if let Some(refusal) = access::refusal(&assembly.config.api.http_access, role, is_tls, request) {
        return Some((refusal.status, refusal.body));
    }
    let status = &assembly.status;
    if role == ListenerRole::Peer {
        status.note_call(request);
    }
    Some(match (role, assembly.presence()) {
        (ListenerRole::Peer, _) if request.path() != PATH => return None,
        (ListenerRole::Peer, Some(presence)) => (200, status.known_peers().respond(presence)),
        (ListenerRole::Peer, None) => (503, STARTING.to_string()),
        (_, Some(Presence::Removed)) => waiting_response(request, REMOVED),
        (_, None) => waiting_response(request, STARTING),
        _ => waiting_response(request, status.obstacle().as_deref().unwrap_or(STARTING)),
    })
}
