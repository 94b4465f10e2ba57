//! A serve core's access to the other members.

use super::call::slots::{InFlightPermit, InFlightSemaphore};
use crate::limits::diagnostics::RESTART_CHECKS_MAX;
use crate::limits::repair::KEY_VERSION_REQUESTS_MAX;
use crate::limits::{API_FORWARDS, PEER_HASHES_MAX};
use ringd_peers::transport::identity::LocalMemberIdentity;
use ringd_peers::transport::{PeerClient, Transport};
use ringd_reactor::serve::SocketStream;
use ringd_rpc::http::http1;

/// The HTTP client for peers, the limits on peer requests in flight, and the raft transport.
pub(crate) struct PeerLink {
    pub client: PeerClient,
    /// The raft transport; set only on the thread that serves peer connections.
    transport: Option<Transport>,
    /// Promotions being forwarded to the leader.
    forwards: InFlightSemaphore,
    /// HashKV requests from other members that are in progress.
    hashes: InFlightSemaphore,
    key_versions: InFlightSemaphore,
    restart_checks: InFlightSemaphore,
}

impl PeerLink {
    pub(super) fn new(local: LocalMemberIdentity) -> PeerLink {
        PeerLink {
            client: PeerClient::new(local),
            transport: None,
            forwards: InFlightSemaphore::default(),
            hashes: InFlightSemaphore::default(),
            key_versions: InFlightSemaphore::default(),
            restart_checks: InFlightSemaphore::default(),
        }
    }

    pub(super) fn set_transport(&mut self, transport: Transport) {
        self.transport = Some(transport);
    }

    /// Whether the raft transport runs on this thread and serves the request's path.
    pub(super) fn transport_serves(&self, request: &http1::Request) -> bool {
        self.transport.is_some() && Transport::serves(request.path())
    }

    /// Passes a peer's HTTP connection to the raft transport for one request, and then to `take_back`.
    pub(super) fn hand_over(
        &self,
        stream: SocketStream,
        connection: http1::Connection,
        request: http1::Request,
        take_back: impl FnOnce(SocketStream, http1::Connection) + 'static,
    ) {
        if let Some(transport) = &self.transport {
            transport.serve(stream, connection, request, take_back);
        }
    }

    /// A permit to forward a promotion to the leader; `None` if too many are in flight.
    pub(crate) fn forward_slot(&self) -> Option<InFlightPermit> {
        self.forwards.take(API_FORWARDS)
    }

    /// A permit to read a key's versions for a peer; `None` if too many are in flight.
    pub(crate) fn key_version_slot(&self) -> Option<InFlightPermit> {
        self.key_versions.take(KEY_VERSION_REQUESTS_MAX)
    }

    /// A permit to dial all peers for `/debug/restart`; `None` if too many are in flight.
    pub(crate) fn restart_check_slot(&self) -> Option<InFlightPermit> {
        self.restart_checks.take(RESTART_CHECKS_MAX)
    }

    /// A permit to compute a HashKV for a peer; `None` if too many are in flight.
    pub(crate) fn hash_slot(&self) -> Option<InFlightPermit> {
        self.hashes.take(PEER_HASHES_MAX)
    }
}
