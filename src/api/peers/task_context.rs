//! What a member does on its own with other members' answers: how such a task reaches the log core and the others.

use crate::api::core::{ApiCore, query, read_index};
use crate::log_core::mailbox::messages::{Request, Status as MemberStatus};
use crate::log_core::mailbox::raft_status::SharedRaftStatus;
use crate::log_core::mailbox::rpc;
use crate::net::Connections;
use crate::peers::transport::{PeerClient, PeerRequest, PeerResponse};
use std::sync::Arc;
use std::time::Duration;

/// One such task's hold on its core.
#[derive(Clone)]
pub(in crate::api) struct PeerTaskContext {
    pub connections: Connections<ApiCore>,
    /// This member.
    pub member_id: u64,
    /// How long a member may take to answer.
    pub timeout: Duration,
    asker: PeerClient,
    standing: Arc<SharedRaftStatus>,
}

impl PeerTaskContext {
    /// On this core.
    pub fn new(connections: &Connections<ApiCore>) -> PeerTaskContext {
        connections.with(|core, _| PeerTaskContext {
            connections: connections.clone(),
            member_id: core.settings.identity.member_id,
            timeout: core.settings.request_timeout,
            asker: core.asker.clone(),
            standing: core.settings.standing.clone(),
        })
    }

    /// As `new`, for one that has less time.
    pub fn with_timeout(connections: &Connections<ApiCore>, timeout: Duration) -> PeerTaskContext {
        PeerTaskContext {
            timeout,
            ..PeerTaskContext::new(connections)
        }
    }

    /// Whether the core shuts down.
    pub fn is_stopping(&self) -> bool {
        self.connections.with(|core, _| core.is_stopping())
    }

    /// Whether this member leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.standing.leader() == self.member_id
    }

    /// The member's state.
    pub async fn status(&self) -> Option<Box<MemberStatus>> {
        query(&self.connections, rpc::Status {}).await.ok()
    }

    /// Whether what is published now contains everything that was committed before.
    pub async fn read_index_succeeds(&self) -> bool {
        read_index(&self.connections).await.is_ok()
    }

    /// Tells the log core something that is not answered.
    pub fn post(&self, request: Request) {
        self.connections.with(|core, _| core.post(request));
    }

    /// Asks another member.
    pub async fn ask(&self, question: &PeerRequest<'_>) -> Result<PeerResponse, String> {
        self.asker.send(question, self.timeout).await
    }
}
