//! Forwards requests that only the leader can serve to its peer URLs, as etcd does, retrying until the request timeout.

use crate::api::core::call::slots::InFlightPermit;
use crate::api::core::{ApiCore, query};
use crate::api::error;
use crate::limits::transport::{LEADER_POLL_INTERVAL, LEADER_RETRY_DELAY};
use crate::peers::transport::{PeerClient, PeerRequest, PeerResponse};
use prost::Message;
use ringd_engine::log_core::mailbox::messages::{LeaderAddress, MemberChangeError, RequestDropReason};
use ringd_engine::log_core::mailbox::raft_status::SharedRaftStatus;
use ringd_engine::log_core::mailbox::rpc;
use ringd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest};
use ringd_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use ringd_rpc::grpc::Status;
use ringd_runtime::net::Connections;
use ringd_runtime::reactor::serve::{self, Either};
use ringd_state_machine::state::lease::TimeToLive;
use ringd_state_machine::state::members::Member;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The query of a forwarded renewal, before the auth revision that authorized it. etcd ignores it.
pub(super) const AUTH_REVISION_PARAMETER: &str = "auth-revision=";
/// The HTTP status with which a leader refuses a renewal that was authorized at another auth revision.
pub(super) const AUTH_REVISION_DIFFERS: u16 = 409;

/// The member list after a learner promotion, or the reason for its rejection.
type PromotionResult = Result<Vec<Member>, MemberChangeError>;

/// A request that is being forwarded to the leader.
pub(in crate::api) struct ForwardedRequest {
    connections: Connections<ApiCore>,
    client: PeerClient,
    raft_status: Arc<SharedRaftStatus>,
    deadline: Instant,
    /// The client's auth token, for requests that the leader authorizes itself.
    token: Option<String>,
    _slot: InFlightPermit,
}

impl ForwardedRequest {
    /// Starts forwarding a request to the leader. Fails if this thread is shutting down or has too many forwarded
    /// requests in flight.
    pub fn of_core(core: &ApiCore, connections: &Connections<ApiCore>) -> Result<ForwardedRequest, Status> {
        if core.has_given_up() {
            return Err(error::stopped());
        }
        let slot = core.peers.forward_slot();
        Ok(ForwardedRequest {
            connections: connections.clone(),
            client: core.peers.client.clone(),
            raft_status: core.settings.raft_status.clone(),
            deadline: Instant::now() + core.settings.request_timeout,
            token: None,
            _slot: slot.ok_or_else(|| error::dropped(RequestDropReason::TooManyRequests))?,
        })
    }

    /// Starts forwarding a request to the leader from an async task; see `of_core`.
    pub fn begin(connections: &Connections<ApiCore>) -> Result<ForwardedRequest, Status> {
        connections.with(|core, _| ForwardedRequest::of_core(core, connections))
    }

    fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    fn has_given_up(&self) -> bool {
        self.connections.with(|core, _| core.has_given_up())
    }

    /// Waits until a member other than `previous` leads, or a shutdown gives up the request.
    async fn leader_changed(&self, previous: u64) {
        loop {
            serve::sleep(LEADER_POLL_INTERVAL).await;
            if ![0, previous].contains(&self.raft_status.leader()) || self.has_given_up() {
                return;
            }
        }
    }

    /// Sends the request to the leader, retrying until `read` accepts a response. If this member has become the leader,
    /// calls `locally` instead. An attempt ends when the leader changes, since a frozen one never responds.
    async fn send_to_leader<T>(
        &self,
        line: &str,
        body: &[u8],
        read: impl Fn(PeerResponse) -> Option<T>,
        locally: impl AsyncFn() -> Option<T>,
    ) -> Result<T, Status> {
        let mut delay = LEADER_POLL_INTERVAL;
        loop {
            let leader_id = self.raft_status.leader();
            let leader = query(&self.connections, rpc::Leader {}).await?;
            let response = match &leader {
                None => None,
                Some(leader) if leader.is_self => locally().await,
                Some(leader) => {
                    let attempt = self.send(leader, line, body, &read);
                    match serve::either(attempt, self.leader_changed(leader.id)).await {
                        Either::Left(response) => response,
                        Either::Right(()) => None,
                    }
                }
            };
            match response {
                Some(response) => return Ok(response),
                None if self.has_given_up() => return Err(error::stopped()),
                None if !self.remaining().is_zero() => {}
                None => return Err(leader.map_or_else(error::no_leader, |_| error::timed_out())),
            }
            // A new leader refuses requests for one round trip, until it has committed an entry.
            delay = match serve::timeout(delay, self.leader_changed(leader_id)).await {
                Some(()) => LEADER_POLL_INTERVAL,
                None => LEADER_RETRY_DELAY.min(2 * delay),
            };
        }
    }

    /// Tries each of the leader's URLs once.
    async fn send<T>(
        &self,
        leader: &LeaderAddress,
        line: &str,
        body: &[u8],
        read: &impl Fn(PeerResponse) -> Option<T>,
    ) -> Option<T> {
        for url in &leader.peer_urls {
            let request = PeerRequest {
                url,
                line,
                content_type: "application/protobuf",
                body,
                token: self.token.as_deref(),
            };
            match self.client.send(&request, self.remaining()).await {
                Ok(response) => {
                    let status = response.status;
                    if let Some(response) = read(response) {
                        return Some(response);
                    }
                    tracing::debug!(url, status, line, "the leader rejected a forwarded request; retrying");
                }
                Err(problem) => tracing::debug!(line, "failed to forward a request to the leader: {problem}"),
            }
        }
        None
    }

    /// Renews a lease and returns its TTL, or 0 if it does not exist. `None` if a ringd leader has another auth
    /// revision than the one that authorized the renewal.
    pub async fn renew(&self, id: i64, auth_revision: u64) -> Result<Option<i64>, Status> {
        let body = LeaseKeepAliveRequest { id }.encode_to_vec();
        let read = |response: PeerResponse| match response.status {
            404 => Some(Some(0)),
            AUTH_REVISION_DIFFERS if !self.remaining().is_zero() => Some(None),
            200 => LeaseKeepAliveResponse::decode(&response.body[..])
                .ok()
                .filter(|response| response.id == id)
                .map(|response| Some(response.ttl)),
            _ => None,
        };
        let locally = async || {
            if self.connections.with(|core, _| core.reads.auth_revision()) != auth_revision {
                return Some(None);
            }
            let renewed = query(&self.connections, rpc::Renew { id }).await;
            renewed.ok().and_then(|(ttl_s, _)| ttl_s).map(Some)
        };
        let line = format!("POST /leases?{AUTH_REVISION_PARAMETER}{auth_revision}");
        self.send_to_leader(&line, &body, read, locally).await
    }

    /// The remaining TTL of a lease; `None` if it does not exist.
    pub async fn time_to_live(&self, id: i64, keys: bool) -> Result<Option<TimeToLive>, Status> {
        let request = LeaseInternalRequest {
            lease_time_to_live_request: Some(LeaseTimeToLiveRequest { id, keys }),
        };
        let read = |response: PeerResponse| match response.status {
            404 => Some(None),
            200 => {
                let response = LeaseInternalResponse::decode(&response.body[..]).ok()?;
                let lease = response.lease_time_to_live_response.filter(|lease| lease.id == id)?;
                Some(Some(TimeToLive {
                    granted_ttl_s: lease.granted_ttl,
                    remaining_s: Some(lease.ttl),
                    keys: lease.keys.into_iter().map(|key| key.to_vec().into()).collect(),
                }))
            }
            _ => None,
        };
        let locally = async || {
            let response = query(&self.connections, rpc::TimeToLive { id, keys }).await;
            response.ok().and_then(Result::ok)
        };
        self.send_to_leader("POST /leases/internal", &request.encode_to_vec(), read, locally)
            .await
    }

    /// Forwards the promotion of a learner. The leader checks the client's token itself.
    pub async fn promote(
        mut self,
        change: &rpc::ChangeMembers,
        id: u64,
        token: Option<String>,
    ) -> Result<PromotionResult, Status> {
        self.token = token;
        let read = |response: PeerResponse| {
            let text = String::from_utf8_lossy(&response.body);
            match response.status {
                200 => Some(Ok(serde_json::from_slice(&response.body).ok()?)),
                404 => Some(Err(MemberChangeError::NotFound)),
                412 if text.contains("read-only replica") => Some(Err(MemberChangeError::ReadOnlyReplica)),
                412 if text.contains("out of space") => Some(Err(MemberChangeError::LearnerOutOfSpace)),
                412 if text.contains("in sync with leader") => Some(Err(MemberChangeError::LearnerNotReady)),
                412 if text.contains("can only promote a learner") => Some(Err(MemberChangeError::NotLearner)),
                _ => None,
            }
        };
        let locally = async || {
            let result = query(&self.connections, change.clone()).await.ok()?;
            Some(result).filter(|result| *result != Err(MemberChangeError::NotLeader))
        };
        self.send_to_leader(&format!("POST /members/promote/{id}"), &[], read, locally)
            .await
    }
}
