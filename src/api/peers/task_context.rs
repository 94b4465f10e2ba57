//! The context of tasks that query other members, such as the version monitor and the corruption checks.

use crate::api::core::{ApiCore, query, read_index};
use crate::peers::transport::{PeerClient, PeerRequest, PeerResponse};
use ringd_engine::log_core::mailbox::messages::{Request, Status as MemberStatus};
use ringd_engine::log_core::mailbox::raft_status::SharedRaftStatus;
use ringd_engine::log_core::mailbox::rpc;
use ringd_runtime::net::Connections;
use std::sync::Arc;
use std::time::Duration;

/// A background task's access to the log core and to other members.
#[derive(Clone)]
pub(in crate::api) struct PeerTaskContext {
    pub connections: Connections<ApiCore>,
    /// This member's id.
    pub member_id: u64,
    /// The timeout of a request to another member.
    pub timeout: Duration,
    client: PeerClient,
    raft_status: Arc<SharedRaftStatus>,
}

impl PeerTaskContext {
    /// Creates a peer task context with the normal request timeout.
    pub fn new(connections: &Connections<ApiCore>) -> PeerTaskContext {
        connections.with(|core, _| PeerTaskContext {
            connections: connections.clone(),
            member_id: core.settings.identity.member_id,
            timeout: core.settings.request_timeout,
            client: core.peers.client.clone(),
            raft_status: core.settings.raft_status.clone(),
        })
    }

    /// Creates a peer task context with a custom request timeout.
    pub fn with_timeout(connections: &Connections<ApiCore>, timeout: Duration) -> PeerTaskContext {
        PeerTaskContext {
            timeout,
            ..PeerTaskContext::new(connections)
        }
    }

    /// Whether the task's thread is shutting down.
    pub fn is_stopping(&self) -> bool {
        self.connections.with(|core, _| core.is_stopping())
    }

    /// Whether this member believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        self.raft_status.leader() == self.member_id
    }

    /// Queries the log core for this member's status.
    pub async fn status(&self) -> Option<Box<MemberStatus>> {
        query(&self.connections, rpc::Status {}).await.ok()
    }

    /// Runs a ReadIndex round and returns whether it succeeded.
    pub async fn read_index_succeeds(&self) -> bool {
        read_index(&self.connections).await.is_ok()
    }

    /// Sends the log core a request that has no reply.
    pub fn post(&self, request: Request) {
        self.connections.with(|core, _| core.log.post(request));
    }

    /// Sends an HTTP request to another member.
    pub async fn send(&self, request: &PeerRequest<'_>) -> Result<PeerResponse, String> {
        self.client.send(request, self.timeout).await
    }
}
