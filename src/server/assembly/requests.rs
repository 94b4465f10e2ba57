//! The requests of `--initial-cluster-state=auto` to other members: probes, and requests to join.
//!
//! They use the startup client even while the member serves. That client resolves a peer's name again for each request,
//! and takes none of a serve core's connections, which the addresses that an unknown peer gives could tie up.

use super::shared::Assembly;
use crate::limits::MEMBER_LIST_TIMEOUT;
use crate::limits::PRESENCE_BYTES_MAX;
use crate::limits::client::JOIN_TIMEOUT;
use ringd_api::assembly::{JoinRequest, NEEDS_PASSWORD, PATH};
use ringd_api::auth::join_proof::Challenge;
use ringd_log_core::assembly::presence::{Applicant, Presence, Seat};
use ringd_peers::limits::transport::URLS_MAX;
use ringd_peers::startup::client::{StartupRequest, StartupRequestError};
use ringd_peers::transport::identity::field::{FROM, PEER_URLS};
use std::{io, thread};

/// Why a peer has not responded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("failed to spawn a thread: {0}")]
    Spawn(io::Error),
    #[error(transparent)]
    InvalidUrl(StartupRequestError),
    /// Each of the peer's URLs, with its failure.
    #[error("{}", Vec::from_iter(.0.iter().map(|(url, error)| format!("{url}: {error}"))).join("; "))]
    Unreachable(Vec<(String, StartupRequestError)>),
}

/// Why the leader has not accepted a request to join. In the texts, "it" is the leader.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error(transparent)]
    Send(#[from] SendError),
    #[error("it asks for root's password; add its cluster's members to --initial-cluster")]
    UnlistedLeader,
    #[error("it asks for root's password itself, and not for a proof; move the leadership to an upgraded member")]
    NoChallenge,
    #[error("it does not run with --initial-cluster-state=auto")]
    StaticLeader,
    /// The first line of the leader's response.
    #[error("{0}")]
    Refused(String),
}

/// Waits until the next round is due, probes its targets concurrently, and records their responses.
pub(super) fn round(assembly: &Assembly, own: &Presence) {
    let status = &assembly.status;
    let pause = status.known_peers().pause();
    thread::sleep(pause);
    let targets = status.known_peers().targets(own, status.now());
    let from = own.report().map_or(0, |own| own.id);
    let record =
        &|seat: &Seat, response: Result<_, SendError>| status.known_peers().record(seat, response, status.now());
    thread::scope(|scope| {
        for seat in &targets {
            let ask = move || record(seat, send(assembly, from, &seat.peer_urls, None));
            if let Err(error) = thread::Builder::new().spawn_scoped(scope, ask) {
                record(seat, Err(SendError::Spawn(error)));
            }
        }
    });
}

/// Asks the leader to add this joining member. A proof of root's password lets its receiver test guesses. So it is
/// sent only if the leader asks for it, and a member in `--initial-cluster` names that leader (`is_listed`).
pub(super) fn apply(
    assembly: &Assembly,
    leader_urls: &[String],
    applicant: Applicant,
    is_listed: bool,
) -> Result<(), JoinError> {
    let mut request = JoinRequest {
        applicant,
        root_password_proof: None,
        root_password: None,
    };
    let mut response = send(assembly, 0, leader_urls, Some(&request))?;
    if let (NEEDS_PASSWORD, Some(password)) = (response.0, &assembly.config.bootstrap.initial_contents.root_password) {
        if !is_listed {
            return Err(JoinError::UnlistedLeader);
        }
        let line = response.1.split(|byte| *byte == b'\n').nth(1).unwrap_or_default();
        let challenge = serde_json::from_slice::<Challenge>(line).ok();
        let proof = challenge.and_then(|challenge| challenge.prove(&password.0, &request.applicant));
        request.root_password_proof = Some(proof.ok_or(JoinError::NoChallenge)?);
        response = send(assembly, 0, leader_urls, Some(&request))?;
    }
    match response {
        (200, _) => Ok(()),
        (404, _) => Err(JoinError::StaticLeader),
        (_, body) => Err(JoinError::Refused(
            String::from_utf8_lossy(&body).lines().take(1).collect(),
        )),
    }
}

/// Returns the status and the body from the first of a member's URLs that responds.
fn send(
    assembly: &Assembly,
    from: u64,
    urls: &[String],
    join: Option<&JoinRequest>,
) -> Result<(u16, Vec<u8>), SendError> {
    // Serializing strings and numbers cannot fail.
    let body = join.map(|join| serde_json::to_string(join).unwrap_or_default());
    let usual = MEMBER_LIST_TIMEOUT.max(assembly.config.raft.election_timeout);
    // However many URLs an unknown peer gives, a round takes at most two timeouts.
    let timeout = join.map_or(2 * usual / urls.len().clamp(2, URLS_MAX) as u32, |_| JOIN_TIMEOUT);
    let own_urls = assembly.seat.peer_urls.join(",");
    let request = StartupRequest {
        path: PATH,
        fields: &[(FROM, &format!("{from:x}")), (PEER_URLS, &own_urls)],
        json: body.as_deref(),
        timeout,
        body_max: PRESENCE_BYTES_MAX,
    };
    let mut failures = Vec::new();
    for url in urls.iter().take(URLS_MAX) {
        match assembly.client.send(url, &request) {
            Ok((head, body)) => return Ok((head.status, body)),
            Err(error @ StartupRequestError::InvalidUrl(_)) => return Err(SendError::InvalidUrl(error)),
            Err(error) => failures.push((url.clone(), error)),
        }
    }
    Err(SendError::Unreachable(failures))
}
