//! Forwards the promotion of a learner to the leader's peer URLs, as etcd does, retrying until the request timeout.

use crate::core::{CoreHandle, PeerLink, query};
use crate::error;
use crate::http::response::Response;
use ringd_log_core::mailbox::messages::{LeaderAddress, MemberChangeError, RequestDropReason};
use ringd_log_core::mailbox::rpc;
use ringd_peers::limits::transport::LEADER_RETRY_DELAY;
use ringd_peers::transport::{PeerRequest, PeerResponse};
use ringd_reactor::serve::{self, Either};
use ringd_rpc::grpc::Status;
use ringd_state_machine::state::members::Member;
use std::time::Instant;

// Only text tells the leader's refusals apart, as in etcd. `refusal` and `result_of` share the parts that decide.
const NOT_FOUND: &str = "ID not found";
const READ_ONLY_REPLICA: &str = "read-only replica";
const OUT_OF_SPACE: &str = "out of space";
const IN_SYNC: &str = "in sync with leader";
const ONLY_A_LEARNER: &str = "can only promote a learner";

/// The member list after a learner promotion, or the reason for its rejection.
type PromotionResult = Result<Vec<Member>, MemberChangeError>;

/// Forwards the promotion of learner `id`, or proposes `change` if this member has become the leader. The leader checks
/// the client's token itself.
pub(crate) async fn forward_promotion(
    core: &CoreHandle,
    change: &rpc::ChangeMembers,
    id: u64,
    token: Option<&str>,
) -> Result<PromotionResult, Status> {
    let slot = core.with_peers(PeerLink::forward_slot);
    let timeout = core.settings(|settings| settings.requests.timeout);
    let _slot = slot.ok_or_else(|| error::dropped(RequestDropReason::TooManyRequests))?;
    let deadline = Instant::now() + timeout;
    while !core.with_env(|env| env.has_given_up()) {
        let leader = query(core, rpc::Leader {}).await?;
        let result = match &leader {
            None => None,
            Some(leader) if leader.is_self => query(core, change.clone()).await.ok(),
            Some(leader) => {
                let attempt = Box::pin(send(core, leader, id, token, deadline));
                match serve::either(attempt, leader_changed(core, leader.id)).await {
                    Either::Left(result) => result,
                    Either::Right(()) => None,
                }
            }
        };
        match result.filter(|result| *result != Err(MemberChangeError::NotLeader)) {
            Some(result) => return Ok(result),
            None if Instant::now() < deadline => serve::sleep(LEADER_RETRY_DELAY).await,
            None => return Err(leader.map_or_else(error::no_leader, |_| error::timed_out())),
        }
    }
    Err(error::stopped())
}

/// Waits until a member other than `previous` leads, since a frozen one never responds, or until a shutdown gives up.
async fn leader_changed(core: &CoreHandle, previous: u64) {
    while core.with_env(|env| [0, previous].contains(&env.leader()) && !env.has_given_up()) {
        serve::sleep(LEADER_RETRY_DELAY).await;
    }
}

/// Tries each of the leader's URLs once.
async fn send(
    core: &CoreHandle,
    leader: &LeaderAddress,
    id: u64,
    token: Option<&str>,
    deadline: Instant,
) -> Option<PromotionResult> {
    let client = core.peer_client();
    for url in &leader.peer_urls {
        let request = PeerRequest {
            url,
            line: &format!("POST /members/promote/{id}"),
            content_type: "application/protobuf",
            body: &[],
            token,
        };
        let timeout = deadline.saturating_duration_since(Instant::now());
        match client.send(&request, timeout).await {
            Ok(response) => match result_of(&response) {
                Some(result) => return Some(result),
                None => tracing::debug!(url, response.status, "the leader rejected a promotion; retrying"),
            },
            Err(error) => tracing::debug!(%error, "failed to forward a promotion; retrying"),
        }
    }
    None
}

/// The leader's response to a promotion that it refuses; `None` for an error that has no response of its own.
pub(super) fn refusal(error: MemberChangeError) -> Option<Response> {
    let (status, text) = match error {
        MemberChangeError::NotFound => (404, format!("membership: {NOT_FOUND}")),
        MemberChangeError::NotLearner => (412, format!("membership: {ONLY_A_LEARNER} member")),
        // An etcd follower retries until it times out, unless the response text contains an error that etcd knows.
        MemberChangeError::ReadOnlyReplica => (
            412,
            format!("membership: {ONLY_A_LEARNER} member that is not a {READ_ONLY_REPLICA}"),
        ),
        MemberChangeError::LearnerOutOfSpace => (
            412,
            format!("etcdserver: {ONLY_A_LEARNER} member which is {IN_SYNC} and not {OUT_OF_SPACE}"),
        ),
        MemberChangeError::LearnerNotReady => (412, format!("etcdserver: {ONLY_A_LEARNER} member which is {IN_SYNC}")),
        _ => return None,
    };
    Some(Response::error(status, &text))
}

/// The result in the leader's response; `None` if the promotion is to be retried. The text of one refusal may
/// contain that of a later one, so the order of the arms matters.
fn result_of(response: &PeerResponse) -> Option<PromotionResult> {
    let text = String::from_utf8_lossy(&response.body);
    match response.status {
        200 => Some(Ok(serde_json::from_slice(&response.body).ok()?)),
        404 if text.contains(NOT_FOUND) => Some(Err(MemberChangeError::NotFound)),
        412 if text.contains(READ_ONLY_REPLICA) => Some(Err(MemberChangeError::ReadOnlyReplica)),
        412 if text.contains(OUT_OF_SPACE) => Some(Err(MemberChangeError::LearnerOutOfSpace)),
        412 if text.contains(IN_SYNC) => Some(Err(MemberChangeError::LearnerNotReady)),
        412 if text.contains(ONLY_A_LEARNER) => Some(Err(MemberChangeError::NotLearner)),
        _ => None,
    }
}
