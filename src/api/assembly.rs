//! The peer protocol of `--initial-cluster-state=auto`, and the state that the serve cores share for it.

use ringd_config::urls::NetAddress;
use ringd_log_core::assembly::known_peers::KnownPeers;
use ringd_log_core::assembly::presence::Applicant;
use ringd_peers::limits::transport::URLS_MAX;
use ringd_peers::transport::identity::{field, parse_id};
use ringd_rpc::http::http1::Request;
use serde::{Deserialize, Serialize};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How often a waiting member repeats an unchanged reason in the log.
const OBSTACLE_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// A GET returns the member's presence, and a POST takes a [`JoinRequest`].
pub const PATH: &str = "/ringd/assembly";
/// The HTTP status with which a leader asks for a proof of root's password. The body's second line is the challenge.
pub const NEEDS_PASSWORD: u16 = 401;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinRequest {
    pub applicant: Applicant,
    pub root_password_proof: Option<String>,
    /// What ringd 0.5.0 sends instead of the proof. It is accepted so that a rollback can replace a member.
    #[serde(skip_serializing)]
    pub root_password: Option<String>,
}

/// The settings and the condition of a member with `--initial-cluster-state=auto`.
#[derive(Debug)]
pub struct AssemblyStatus {
    /// No client's request takes this lock, and nothing blocks under it.
    pub known_peers: Mutex<KnownPeers>,
    pub began: Instant,
    /// Whether the peer listeners with TLS accept only trusted certificates.
    pub verifies_peers: bool,
    /// Whether a client listener with TLS accepts only trusted certificates.
    pub verifies_clients: bool,
    /// Why the member is not ready, and when that was logged. Only probes read it.
    pub obstacle: Mutex<Option<(String, Instant)>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl AssemblyStatus {
    pub fn known_peers(&self) -> MutexGuard<'_, KnownPeers> {
        lock(&self.known_peers)
    }

    /// The time on the clock of [`KnownPeers`].
    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Adds the sender to the known peers if it asks for a raft stream or for this member's presence.
    pub fn note_call(&self, request: &Request) {
        if request.path() != PATH && !request.path().starts_with("/raft/stream/") {
            return;
        }
        let header = |name: &str| str::from_utf8(request.get(&name.to_ascii_lowercase())?).ok();
        let urls = header(field::PEER_URLS).unwrap_or_default().split(',').take(URLS_MAX);
        let urls = Vec::from_iter(urls.filter(|url| NetAddress::for_dial(url).is_ok()).map(str::to_string));
        let from = header(field::FROM).and_then(parse_id).unwrap_or(0);
        self.known_peers().note_call(from, &urls, self.now());
    }

    pub fn obstacle(&self) -> Option<String> {
        lock(&self.obstacle).clone().map(|(reason, _)| reason)
    }

    pub fn clear_obstacle(&self) {
        *lock(&self.obstacle) = None;
    }

    /// Shows why the member waits in `/readyz`, and logs the reason unless it was logged recently.
    pub fn report(&self, reason: String) {
        let is_logged = |(last, at): &(String, Instant)| *last == reason && at.elapsed() < OBSTACLE_LOG_INTERVAL;
        if !lock(&self.obstacle).as_ref().is_some_and(is_logged) {
            tracing::warn!(reason, "this member is waiting for its cluster");
            *lock(&self.obstacle) = Some((reason, Instant::now()));
        }
    }
}
