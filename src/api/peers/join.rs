//! The peer endpoint of `--initial-cluster-state=auto`: this member's presence, and requests to join.

use crate::assembly::{AssemblyStatus, JoinRequest, NEEDS_PASSWORD, PATH};
use crate::auth::join_proof::RootHash;
use crate::core::{CoreEnv, CoreHandle, query, read_index, run_password_job};
use crate::http::response::{Response, respond};
use crate::limits::assembly::JOIN_REQUEST_BYTES_MAX;
use ringd_config::urls::strict_url;
use ringd_grpc_server::{HttpExchangeId, Net};
use ringd_log_core::assembly::presence::{Applicant, Presence};
use ringd_log_core::mailbox::rpc;
use ringd_peers::limits::transport::URLS_MAX;
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;
use ringd_rpc::http::http1;
use ringd_state_machine::auth::ROOT;
use ringd_state_machine::state_table::Operation;

const NO_CERTIFICATE: &str = "clients need a certificate, so a join needs one too; give all members https peer URLs, \
    --peer-client-cert-auth and --peer-trusted-ca-file";
const NO_PASSWORD: &str = "authentication is enabled, so a join needs a peer certificate (--peer-client-cert-auth) or \
    root's current password in --initial-root-password-file";

/// Handles the request if it is for this endpoint, and this member has it. Returns whether it did.
pub(crate) fn try_handle(
    env: &CoreEnv,
    net: &mut Net,
    exchange: HttpExchangeId,
    request: &http1::Request,
    body: &[u8],
) -> bool {
    let assembly = env.settings.peers.assembly.as_ref().filter(|_| request.path() == PATH);
    let Some((assembly, core)) = assembly.cloned().zip(env.handle()) else {
        return false;
    };
    let listener = net.peer(exchange.connection).map(|peer| peer.listener);
    let is_tls = listener.and_then(|listener| env.settings.http.listener_tls.get(listener)) == Some(&true);
    let parsed = parse(request, body);
    serve::spawn(async move {
        let response = match parsed {
            Ok(join) => handle(&core, &assembly, join, is_tls).await,
            Err(refusal) => Err(refusal),
        };
        let (Ok(response) | Err(response)) = response;
        core.with_net(|net| respond(net, exchange, &None, &response));
    });
    true
}

fn parse(request: &http1::Request, body: &[u8]) -> Result<Option<JoinRequest>, Response> {
    if request.method == "GET" {
        return Ok(None);
    }
    if request.method != "POST" {
        return Err(Response::error(405, "Method Not Allowed").with("Allow", "GET, POST"));
    }
    if body.len() > JOIN_REQUEST_BYTES_MAX {
        return Err(Response::error(413, "request body too large"));
    }
    let invalid = |problem: String| Response::error(400, &format!("invalid request to join: {problem}"));
    let join: JoinRequest = serde_json::from_slice(body).map_err(|error| invalid(error.to_string()))?;
    let Applicant { id, seat, .. } = &join.applicant;
    if *id == 0 || seat.name.is_empty() || !(1..=URLS_MAX).contains(&seat.peer_urls.len()) {
        return Err(invalid(format!("it needs an ID, a name and 1 to {URLS_MAX} peer URLs")));
    }
    for url in &seat.peer_urls {
        strict_url(url).map_err(|error| invalid(error.to_string()))?;
    }
    Ok(Some(join))
}

async fn handle(
    core: &CoreHandle,
    assembly: &AssemblyStatus,
    join: Option<JoinRequest>,
    is_tls: bool,
) -> Result<Response, Response> {
    let mut applicant = None;
    if let Some(join) = join {
        if !(is_tls && assembly.verifies_peers) {
            authorize_without_certificate(core, assembly, &join).await?;
        }
        applicant = Some(Box::new(join.applicant));
    }
    let report = query(core, rpc::Assembly { applicant }).await.map_err(unavailable)?;
    Ok(Response::new(
        200,
        "application/json",
        assembly.known_peers().respond(Presence::Member(report)),
    ))
}

/// A member gets all data, so a join needs what `member add` needs (safety rule 65).
async fn authorize_without_certificate(
    core: &CoreHandle,
    assembly: &AssemblyStatus,
    join: &JoinRequest,
) -> Result<(), Response> {
    // A new cluster enables authentication before it serves.
    if !core.settings(|settings| settings.member.raft_status.states().allows(Operation::Administer)) {
        return Err(Response::error(503, "this member has not caught up yet"));
    }
    read_index(core).await.map_err(unavailable)?;
    let permissions = core.with_reads(|reads| reads.index.pin().view().permissions.clone());
    let permissions = match permissions {
        Some(permissions) => permissions,
        None if assembly.verifies_clients => return Err(Response::error(403, NO_CERTIFICATE)),
        None => return Ok(()),
    };
    let stored = (permissions.user(ROOT).account()).and_then(|account| account.password.clone());
    let Some(hash) = stored.as_deref().and_then(RootHash::parse) else {
        return Err(Response::error(403, &format!("root has no password; {NO_PASSWORD}")));
    };
    let is_root = match (&join.root_password_proof, join.root_password.clone()) {
        (Some(proof), _) => hash.accepts(proof, &join.applicant),
        (None, Some(password)) => {
            let passwords = core.authenticator(|authenticator| authenticator.passwords());
            let lane = passwords.lane(stored.as_deref());
            let verify = move || passwords.verify(&password, stored.as_deref());
            let timeout = serve::sleep(core.settings(|settings| settings.requests.timeout));
            let verified = run_password_job(core, lane, timeout, verify).await;
            verified.map_err(unavailable)?
        }
        (None, None) => {
            let challenge = serde_json::json!(hash.challenge());
            return Err(Response::error(NEEDS_PASSWORD, &format!("{NO_PASSWORD}\n{challenge}")));
        }
    };
    if is_root {
        return Ok(());
    }
    tracing::warn!("refused a request to join: it has a wrong root password");
    Err(Response::error(403, &format!("the password is wrong; {NO_PASSWORD}")))
}

fn unavailable(status: Status) -> Response {
    Response::error(503, &status.message)
}
