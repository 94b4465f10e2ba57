//! `/debug/restart`: whether this member could start again and reach its peers, for `ringctl doctor`.
//!
//! A running member shows neither problem. It keeps the TLS files that it has loaded, and its streams outlive the
//! certificates, addresses and firewall rules that admitted them. So it reads the files again, and dials each peer
//! anew. That connection also times the link, apart from any wait for a disk or for apply.

use super::response::{AllowedOrigin, Response, respond};
use crate::core::{CoreEnv, CoreHandle, PeerLink, query};
use crate::member_files::MemberFiles;
use ringd_grpc_server::{HttpExchangeId, Net};
use ringd_log_core::mailbox::rpc;
use ringd_peers::transport::identity::LocalMemberIdentity;
use ringd_peers::transport::{PeerClient, PeerRequest};
use ringd_reactor::serve;
use serde_json::{Map, json};
use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

/// How long `/debug/restart` waits for each peer URL, and for the inspection of the files.
const RESTART_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// The fastest of this many round trips counts, because a busy core delays some. No more begin after the time below.
const ROUND_TRIPS_MAX: usize = 16;
const ROUND_TRIPS_TIME: Duration = Duration::from_millis(200);

pub(super) fn handle(
    env: &CoreEnv,
    peers: &PeerLink,
    net: &mut Net,
    exchange: HttpExchangeId,
    allowed_origin: AllowedOrigin,
) {
    let (Some(core), Some(slot)) = (env.handle(), peers.restart_check_slot()) else {
        let response = Response::error(503, "too many checks are in flight, or the member is stopping");
        return respond(net, exchange, &allowed_origin, &response);
    };
    serve::spawn(async move {
        let response = check(&core).await;
        core.with_net(|net| respond(net, exchange, &allowed_origin, &response));
        drop(slot);
    });
}

/// `files` lists problems, and is null if the disk did not respond. `peers` has null for each peer that was reached,
/// and `round_trips` has the seconds for those.
async fn check(core: &CoreHandle) -> Response {
    let status = match query(core, rpc::Status {}).await {
        Ok(status) => status,
        Err(error) => return Response::error(503, &error.message),
    };
    let local = core.settings(|settings| settings.peers.local.clone());
    let files = core.settings(|settings| settings.diagnostics.files.clone());
    let others = Vec::from_iter(status.members.iter().filter(|member| member.id != local.member_id));
    let urls = others.iter().flat_map(|member| &member.peer_urls);
    let mut results = join_all(urls.map(|url| dial(&local, url))).await.into_iter();
    let mut peers = Map::new();
    let mut round_trips = Map::new();
    for member in others {
        let id = format!("{:x}", member.id);
        let results = Vec::from_iter(results.by_ref().take(member.peer_urls.len()));
        if let Some(fastest) = results.iter().flatten().flatten().min() {
            round_trips.insert(id.clone(), json!(fastest.as_secs_f64()));
        }
        // One URL that works is enough.
        let errors: Option<Vec<String>> = results
            .into_iter()
            .map(|result| Some(result.err()?.to_string()))
            .collect();
        peers.insert(id, json!(errors.map(|errors| errors.join("; "))));
    }
    let problems = files.inspect(RESTART_CHECK_TIMEOUT, MemberFiles::problems).await;
    let id = format!("{:x}", local.member_id);
    let body = json!({"id": id, "files": problems, "peers": peers, "round_trips": round_trips});
    Response::new(200, "application/json", format!("{body}\n"))
}

/// Why a peer could not be reached at one of its URLs.
#[derive(Debug, thiserror::Error)]
enum DialFailure {
    #[error("{0}")]
    NoResponse(String),
    #[error("{url}: unexpected HTTP status {status}")]
    Status { url: String, status: u16 },
}

/// Returns the time of a round trip, unless the peer fails after its first response.
async fn dial(local: &LocalMemberIdentity, url: &str) -> Result<Option<Duration>, DialFailure> {
    // A new client has no idle connection to reuse.
    let client = PeerClient::new(local.clone());
    get(&client, url, "GET /version").await?;
    let began = Instant::now();
    let mut times = Vec::new();
    while times.len() < ROUND_TRIPS_MAX && began.elapsed() < ROUND_TRIPS_TIME {
        let sent = Instant::now();
        if get(&client, url, "GET /raft/probing").await.is_err() {
            break;
        }
        times.push(sent.elapsed());
    }
    Ok(times.into_iter().min())
}

async fn get(client: &PeerClient, url: &str, line: &'static str) -> Result<(), DialFailure> {
    let request = PeerRequest {
        url,
        line,
        content_type: "text/plain",
        body: &[],
        token: None,
    };
    let response = client.send(&request, RESTART_CHECK_TIMEOUT).await;
    match response
        .map_err(|error| DialFailure::NoResponse(error.to_string()))?
        .status
    {
        200 => Ok(()),
        status => Err(DialFailure::Status {
            url: url.to_string(),
            status,
        }),
    }
}

/// Runs a few futures concurrently, and returns their results in order.
async fn join_all<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut running = Vec::from_iter(futures.map(|future| (Box::pin(future), None)));
    poll_fn(|context| {
        for (future, result) in running.iter_mut().filter(|(_, result)| result.is_none()) {
            if let Poll::Ready(value) = future.as_mut().poll(context) {
                *result = Some(value);
            }
        }
        if running.iter().all(|(_, result)| result.is_some()) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
    running.into_iter().filter_map(|(_, result)| result).collect()
}
