//! The peer protocol of `--initial-cluster-state=auto`, and the state that the serve cores share for it.

use ringd_engine::assembly::presence::{Applicant, Presence, Seat};
use serde::{Deserialize, Serialize};
use std::sync::{Mutex, PoisonError};

/// A GET returns a [`PresenceResponse`], and a POST takes a [`JoinRequest`].
pub const PATH: &str = "/ringd/assembly";
/// The HTTP status with which a leader asks for root's password.
pub const NEEDS_PASSWORD: u16 = 401;

/// A member's presence. It names its sender, because an address may have passed to another process.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PresenceResponse {
    pub seat: Seat,
    pub cluster_token: String,
    pub presence: Presence,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinRequest {
    pub applicant: Applicant,
    pub root_password: Option<String>,
}

/// The settings and the condition of a member with `--initial-cluster-state=auto`.
#[derive(Debug)]
pub struct AssemblyStatus {
    pub seat: Seat,
    /// `--initial-cluster-token`.
    pub cluster_token: String,
    /// Whether the peer listeners with TLS accept only trusted certificates.
    pub verifies_peers: bool,
    /// Whether a client listener does.
    pub verifies_clients: bool,
    /// Why the member cannot serve. Only probes read it.
    pub obstacle: Mutex<Option<String>>,
}

impl AssemblyStatus {
    pub fn obstacle(&self) -> Option<String> {
        self.obstacle.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_obstacle(&self, obstacle: Option<String>) {
        *self.obstacle.lock().unwrap_or_else(PoisonError::into_inner) = obstacle;
    }

    /// The body of the response to a survey.
    pub fn encode(&self, presence: Presence) -> String {
        let response = PresenceResponse {
            seat: self.seat.clone(),
            cluster_token: self.cluster_token.clone(),
            presence,
        };
        // Serializing strings and numbers cannot fail.
        serde_json::to_string(&response).unwrap_or_default()
    }
}
