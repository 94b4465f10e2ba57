//! Peer endpoints for requests that followers forward to the leader: leases and learner promotion (etcd's
//! `lease/leasehttp` and `etcdhttp/peer.go`).

use crate::core::{CoreEnv, CoreHandle, query, read_index};
use crate::http::response::{Response, respond, respond_protobuf};
use crate::leases::leader::{AUTH_REVISION_PARAMETER, BATCH_PATH, LeaseBatchRequest, NOT_FOUND, encode_answers};
use crate::peers::endpoints;
use crate::peers::forward::{self, forward_promotion};
use crate::peers::profiles;
use prost::Message;
use ringd_grpc_server::{HttpExchangeId, Net};
use ringd_log_core::mailbox::leases::{LeaseAnswer, LeaseOperation};
use ringd_log_core::mailbox::messages::{MemberChange, MemberChangeError};
use ringd_log_core::mailbox::rpc;
use ringd_peers::limits::transport::LEASE_REQUEST_BYTES_MAX;
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, ResponseHeader,
};
use ringd_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;
use ringd_rpc::http::http1;
use ringd_state_machine::state::lease::TimeToLive;
use ringd_state_machine::state::members::Member;

/// A parsed request that a follower has forwarded to the leader.
enum LeaderRequest {
    /// `/leases` or `/leases/internal`, about one lease.
    Lease(LeaseBatchRequest),
    LeaseBatch(LeaseBatchRequest),
    /// `/members/promote/`: promote this learner.
    Promotion(u64),
}

const PROMOTION: &str = "/members/promote/";

/// etcd's error from a member that is not the leader, or cannot confirm that it is.
const NOT_PRIMARY: &str = "not a primary lessor";

/// The leader's response to a forwarded request, as text or protobuf.
enum LeaderResponse {
    Text(Response),
    Message(Vec<u8>),
}

/// Parses a request, or returns the error response for it. `None` if the path is not one of these endpoints.
fn parse(request: &http1::Request, body: &[u8]) -> Option<Result<LeaderRequest, Response>> {
    let path = request.path();
    let is_promotion = path.starts_with(PROMOTION);
    if !is_promotion && !["/leases", "/leases/internal", BATCH_PATH].contains(&path) {
        return None;
    }
    if request.method != "POST" {
        let response = if is_promotion {
            Response::error(405, "Method Not Allowed").with("Allow", "POST")
        } else {
            Response::error(405, "Method Not Allowed")
        };
        return Some(Err(response));
    }
    if is_promotion {
        let id = &path[PROMOTION.len()..];
        let is_number = id.bytes().all(|byte| byte.is_ascii_digit());
        let number = id.parse().ok().filter(|_| is_number);
        let unknown = || Response::error(404, &format!("member {id} not found in cluster"));
        return Some(number.map(LeaderRequest::Promotion).ok_or_else(unknown));
    }
    if body.len() > LEASE_REQUEST_BYTES_MAX {
        return Some(Err(Response::error(413, "request body too large")));
    }
    let single = |operation, id, auth_revision| {
        LeaderRequest::Lease(LeaseBatchRequest {
            operation,
            ids: vec![id],
            auth_revision,
        })
    };
    let parsed = match path {
        BATCH_PATH => LeaseBatchRequest::decode(body).map(LeaderRequest::LeaseBatch),
        "/leases" => decode::<LeaseKeepAliveRequest>(body.to_vec().into())
            .ok()
            .map(|decoded| {
                let auth_revision = request.query().strip_prefix(AUTH_REVISION_PARAMETER);
                let auth_revision = auth_revision.and_then(|text| text.parse().ok());
                single(LeaseOperation::Renew, decoded.id, auth_revision)
            }),
        _ => decode::<LeaseInternalRequest>(body.to_vec().into())
            .ok()
            .map(|decoded| match decoded.lease_time_to_live_request.unwrap_or_default() {
                query if query.keys => single(LeaseOperation::TimeToLiveWithKeys, query.id, None),
                query => single(LeaseOperation::TimeToLive, query.id, None),
            }),
    };
    Some(parsed.ok_or_else(|| Response::error(400, "error unmarshalling request")))
}

/// Handles the request if it is for a lease or promotion endpoint. Returns whether it was.
pub(crate) fn try_handle(
    env: &CoreEnv,
    net: &mut Net,
    exchange: HttpExchangeId,
    request: &http1::Request,
    body: &[u8],
) -> bool {
    let cluster_id = env.identity().cluster_id;
    let respond_text = move |net: &mut Net, response| respond(net, exchange, &None, &response);
    let parsed = match parse(request, body) {
        None => return false,
        Some(Ok(parsed)) => parsed,
        Some(Err(response)) => {
            let is_promotion = request.path().starts_with(PROMOTION) && response.status != 405;
            respond_text(
                net,
                if is_promotion {
                    with_cluster_id(response, cluster_id)
                } else {
                    response
                },
            );
            return true;
        }
    };
    let failure = failure_response(&parsed);
    let Some(core) = env.handle() else {
        respond_text(net, failure(cluster_id));
        return true;
    };
    let token = request.get("authorization").filter(|token| !token.is_empty());
    let token = token.map(|token| String::from_utf8_lossy(token).into_owned());
    serve::spawn(async move {
        let response = match parsed {
            LeaderRequest::Lease(batch) => answer_single(&core, batch).await,
            LeaderRequest::LeaseBatch(batch) => {
                let answers = batch.ask_log_core(&core).await;
                answers.map(|answers| LeaderResponse::Message(encode_answers(answers.unwrap_or_default())))
            }
            // Boxed, so that the tasks for leases stay small.
            LeaderRequest::Promotion(id) => Box::pin(promote(&core, cluster_id, id, token)).await,
        };
        let response = response.unwrap_or_else(|status| {
            tracing::debug!(error = &*status.message, "failed to serve a forwarded request");
            LeaderResponse::Text(failure(cluster_id))
        });
        core.with_net(|net| match response {
            LeaderResponse::Text(response) => respond_text(net, response),
            LeaderResponse::Message(bytes) => respond_protobuf(net, exchange, &bytes),
        });
    });
    true
}

/// Responds to one of etcd's requests about a lease. Its sender retries after any error but 404.
async fn answer_single(core: &CoreHandle, batch: LeaseBatchRequest) -> Result<LeaderResponse, Status> {
    let refusal = |status, text| LeaderResponse::Text(Response::error(status, text));
    let id = batch.ids[0];
    let is_renewal = batch.operation == LeaseOperation::Renew;
    let answers = batch.ask_log_core(core).await?;
    Ok(match answers.and_then(|mut answers| answers.pop()) {
        None => refusal(409, "the auth revision differs from the leader's"),
        Some(LeaseAnswer::Retry) => refusal(if is_renewal { 400 } else { 500 }, NOT_PRIMARY),
        Some(LeaseAnswer::NotFound) => refusal(404, NOT_FOUND),
        Some(LeaseAnswer::Renewed { ttl_s: ttl, .. }) => {
            let header = None;
            LeaderResponse::Message(LeaseKeepAliveResponse { header, id, ttl }.encode_to_vec())
        }
        Some(LeaseAnswer::Remaining(lease)) => {
            LeaderResponse::Message(time_to_live_response(id, lease).encode_to_vec())
        }
    })
}

async fn promote(
    core: &CoreHandle,
    cluster_id: u64,
    member: u64,
    token: Option<String>,
) -> Result<LeaderResponse, Status> {
    read_index(core).await?;
    // As in etcd, only the token identifies the user, not the peer's certificate.
    let permitted = core.require_root(token.as_deref().map(str::as_bytes));
    permitted.inspect_err(|status| {
        let error = &*status.message;
        tracing::warn!("member-id" = format!("{member:x}"), error, "failed to promote a member");
    })?;
    profiles::refresh_learner(core, member).await;
    let change = rpc::ChangeMembers {
        id: core.next_request_id(),
        change: MemberChange::Promote(member),
        reachable: None,
        based_on: None,
    };
    let mut result = query(core, change.clone()).await?;
    if result == Err(MemberChangeError::NotLeader) {
        result = forward_promotion(core, &change, member, token.as_deref()).await?;
    }
    let response = promoted(cluster_id, result);
    if response.status == 200 {
        return Ok(LeaderResponse::Text(response));
    }
    let error = response.body.trim_end();
    tracing::warn!("member-id" = format!("{member:x}"), error, "failed to promote a member");
    Ok(LeaderResponse::Text(with_cluster_id(response, cluster_id)))
}

/// Makes the response to a request that has failed, from the cluster ID.
fn failure_response(parsed: &LeaderRequest) -> fn(u64) -> Response {
    const TIMED_OUT: &str = "waiting for node to catch up its applied index has timed out";
    match parsed {
        LeaderRequest::Promotion(_) => |cluster_id| with_cluster_id(internal_error(), cluster_id),
        // etcd's lease handler reports every failure as 408. For a batch, that would mean that the route is unknown.
        LeaderRequest::Lease(_) => |_| Response::error(408, TIMED_OUT),
        LeaderRequest::LeaseBatch(_) => |_| Response::error(503, TIMED_OUT),
    }
}

fn with_cluster_id(response: Response, cluster_id: u64) -> Response {
    response.with("X-Etcd-Cluster-Id", format!("{cluster_id:x}"))
}

fn time_to_live_response(id: i64, lease: TimeToLive) -> LeaseInternalResponse {
    LeaseInternalResponse {
        lease_time_to_live_response: Some(LeaseTimeToLiveResponse {
            header: Some(ResponseHeader::default()),
            id,
            ttl: lease.remaining_s.unwrap_or(0),
            granted_ttl: lease.granted_ttl_s,
            keys: lease.keys.into_iter().map(|key| key.into_vec().into()).collect(),
        }),
    }
}

fn promoted(cluster_id: u64, result: Result<Vec<Member>, MemberChangeError>) -> Response {
    match result {
        Ok(members) => endpoints::members(cluster_id, &members),
        Err(error) => forward::refusal(error).unwrap_or_else(internal_error),
    }
}

/// etcd's response to errors that have no specific HTTP status.
fn internal_error() -> Response {
    let body = r#"{"message":"Internal Server Error"}"#;
    Response::new(500, "application/json", format!("{body}\n"))
}
