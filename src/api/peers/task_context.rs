//! The context of tasks that query other members, such as the version monitor and the corruption checks.

use crate::core::{CoreHandle, query, read_index};
use ringd_log_core::mailbox::messages::{Request, Status as MemberStatus};
use ringd_log_core::mailbox::profile::Profile;
use ringd_log_core::mailbox::raft_status::SharedRaftStatus;
use ringd_log_core::mailbox::rpc;
use ringd_peers::transport::{PeerClient, PeerRequest, PeerRequestError, PeerResponse};
use ringd_state_machine::state::members::Member;
use ringd_state_machine::state::version::MinorVersion;
use std::sync::Arc;
use std::time::Duration;

/// The response header that holds a member's profile as JSON.
pub(super) const PROFILE_HEADER: &str = "x-ringd-profile";

/// A peer's `/version` response, reduced to the fields that are used.
#[derive(serde::Deserialize)]
pub(crate) struct VersionResponse {
    pub etcdserver: String,
    /// The member's real version, if its data was imported from an older etcd and it reports that etcd's version in
    /// `etcdserver` (see `version_hold`).
    pub supported: Option<String>,
    #[serde(skip)]
    pub profile: Profile,
}

impl VersionResponse {
    /// `None` for the response of a proxy, or of another member that now has the URL of member `id`.
    fn of(id: u64, response: &PeerResponse) -> Option<VersionResponse> {
        let mut parsed: VersionResponse = serde_json::from_slice(&response.body).ok()?;
        MinorVersion::parse(&parsed.etcdserver)?;
        match response.fields.iter().find(|(name, _)| name == PROFILE_HEADER) {
            Some((_, json)) => parsed.profile = serde_json::from_slice(json).ok()?,
            None => (parsed.profile.id, parsed.profile.is_etcd) = (id, true),
        }
        (response.status == 200 && parsed.profile.id == id).then_some(parsed)
    }

    pub(super) fn real(&self) -> &str {
        self.supported.as_ref().unwrap_or(&self.etcdserver)
    }
}

/// A background task's access to the log core and to other members.
#[derive(Clone)]
pub(crate) struct PeerTaskContext {
    pub core: CoreHandle,
    /// This member's id.
    pub member_id: u64,
    /// The timeout of a request to another member.
    pub timeout: Duration,
    client: PeerClient,
    raft_status: Arc<SharedRaftStatus>,
}

impl PeerTaskContext {
    /// Creates a peer task context with the normal request timeout.
    pub(crate) fn new(core: &CoreHandle) -> PeerTaskContext {
        let client = core.peer_client();
        core.settings(|settings| PeerTaskContext {
            core: core.clone(),
            member_id: settings.member.identity.member_id,
            timeout: settings.requests.timeout,
            client,
            raft_status: settings.member.raft_status.clone(),
        })
    }

    /// Creates a peer task context with a custom request timeout.
    pub(crate) fn with_timeout(core: &CoreHandle, timeout: Duration) -> PeerTaskContext {
        PeerTaskContext {
            timeout,
            ..PeerTaskContext::new(core)
        }
    }

    /// Whether the task's thread is shutting down.
    pub(crate) fn is_stopping(&self) -> bool {
        self.core.is_stopping()
    }

    /// Whether this member believes that it is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.raft_status.leader() == self.member_id
    }

    /// Queries the log core for this member's status.
    pub(crate) async fn status(&self) -> Option<Box<MemberStatus>> {
        query(&self.core, rpc::Status {}).await.ok()
    }

    /// Runs a ReadIndex round and returns whether it succeeded.
    pub(crate) async fn read_index_succeeds(&self) -> bool {
        read_index(&self.core).await.is_ok()
    }

    /// Sends the log core a request that has no reply.
    pub(crate) fn post(&self, request: Request) {
        self.core.post(request);
    }

    /// Asks `member` for its version and profile. With `announces` it then polls its own peers' profiles.
    pub(crate) async fn probe(&self, member: &Member, announces: bool) -> Option<VersionResponse> {
        let line = format!("GET /version?ringd={}", if announces { "announce" } else { "profile" });
        for url in &member.peer_urls {
            let request = PeerRequest {
                url,
                line: &line,
                content_type: "application/json",
                body: &[],
                token: None,
            };
            let response = self.send(&request).await;
            let response =
                response.inspect_err(|error| tracing::debug!(url, %error, "failed to probe a peer URL; skipping it"));
            if let Some(valid) = response
                .ok()
                .and_then(|response| VersionResponse::of(member.id, &response))
            {
                return Some(valid);
            }
        }
        None
    }

    /// Sends an HTTP request to another member.
    pub(crate) async fn send(&self, request: &PeerRequest<'_>) -> Result<PeerResponse, PeerRequestError> {
        self.client.send(request, self.timeout).await
    }
}
