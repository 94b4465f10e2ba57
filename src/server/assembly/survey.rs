//! The requests of `--initial-cluster-state=auto` to other members. Each resolves its peer's name again.

use super::shared::Assembly;
use crate::api::assembly::{JoinRequest, NEEDS_PASSWORD, PATH, PresenceResponse};
use crate::limits::client::JOIN_TIMEOUT;
use crate::limits::{MEMBER_LIST_BYTES_MAX, MEMBER_LIST_TIMEOUT};
use crate::server::blocking::get::exchange;
use ringd_config::urls::{NetAddress, uses_tls};
use ringd_engine::assembly::plan::Survey;
use ringd_engine::assembly::presence::{Applicant, Presence, Seat};
use std::thread;

/// The other listed members' responses.
pub struct PeerResponses(Vec<(Seat, Result<Presence, String>)>);

impl PeerResponses {
    /// Asks all of them at once.
    pub fn fetch(assembly: &Assembly) -> PeerResponses {
        let seats = Vec::from_iter(assembly.flags.seats().filter(|seat| *seat != assembly.status.seat));
        let responses: Vec<Result<Presence, String>> = thread::scope(|scope| {
            let mut threads = Vec::new();
            for seat in &seats {
                threads.push(thread::Builder::new().spawn_scoped(scope, move || presence(assembly, seat)));
            }
            let responses = threads.into_iter().map(|thread| match thread {
                Ok(thread) => thread.join().expect("a panic aborts the process"),
                Err(error) => Err(format!("failed to spawn a thread: {error}")),
            });
            responses.collect()
        });
        PeerResponses(seats.into_iter().zip(responses).collect())
    }

    pub fn with_own(mut self, assembly: &Assembly, own: Presence) -> Survey {
        self.0.push((assembly.status.seat.clone(), Ok(own)));
        self.0.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
        Survey(self.0)
    }
}

fn presence(assembly: &Assembly, seat: &Seat) -> Result<Presence, String> {
    let body = match send(assembly, &seat.peer_urls, None)? {
        (200, body) => body,
        (404, _) => return Err("it does not run with --initial-cluster-state=auto".to_string()),
        (_, body) => return Err(text(&body)),
    };
    let response: PresenceResponse =
        serde_json::from_slice(&body).map_err(|error| format!("invalid response: {error}"))?;
    if response.seat.name != seat.name || !seat.shares_url(&response.seat.peer_urls) {
        let Seat { name, peer_urls } = response.seat;
        return Err(format!("{name}={} responds at its address", peer_urls.join(",")));
    }
    if response.cluster_token != assembly.status.cluster_token {
        return Err("it has another --initial-cluster-token".to_string());
    }
    Ok(response.presence)
}

/// Asks the leader to add this candidate. Root's password is sent only if the leader needs it.
pub fn apply(assembly: &Assembly, leader_urls: &[String], applicant: Applicant) -> Result<(), String> {
    let mut request = JoinRequest {
        applicant,
        root_password: None,
    };
    let mut response = send(assembly, leader_urls, Some(&request))?;
    if let (NEEDS_PASSWORD, Some(password)) = (response.0, &assembly.config.initial_contents.root_password) {
        request.root_password = Some(password.0.clone());
        response = send(assembly, leader_urls, Some(&request))?;
    }
    match response {
        (200, _) => Ok(()),
        (404, _) => Err("it does not run with --initial-cluster-state=auto".to_string()),
        (_, body) => Err(text(&body)),
    }
}

/// Returns the status and the body from the first of a member's URLs that responds.
fn send(assembly: &Assembly, urls: &[String], join: Option<&JoinRequest>) -> Result<(u16, Vec<u8>), String> {
    // Serializing strings and numbers cannot fail.
    let body = join.map(|join| serde_json::to_string(join).unwrap_or_default());
    let timeout = join.map_or(MEMBER_LIST_TIMEOUT.max(assembly.config.election_timeout), |_| {
        JOIN_TIMEOUT
    });
    let mut problems = Vec::new();
    for url in urls {
        let address = NetAddress::for_dial(url)?;
        let security = uses_tls(url).then_some(&*assembly.security.peers);
        match exchange(
            &address,
            security,
            PATH,
            body.as_deref(),
            timeout,
            MEMBER_LIST_BYTES_MAX,
        ) {
            Ok((head, body)) => return Ok((head.status, body)),
            Err(error) => problems.push(format!("{url}: {error}")),
        }
    }
    Err(problems.join("; "))
}

/// The first line of an error's body.
fn text(body: &[u8]) -> String {
    String::from_utf8_lossy(body)
        .lines()
        .next()
        .unwrap_or_default()
        .to_string()
}
