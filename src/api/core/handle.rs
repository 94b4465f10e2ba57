//! The accessors through which a task borrows parts of its serve core.
//!
//! Each accessor lends its parts only while a closure runs, so no task holds one while it waits. A closure must not
//! call another accessor: the serve core is borrowed, and that would panic.

use super::access::authn::Authenticator;
use super::{ApiCore, ApiSettings, CallParts, CoreEnv, CoreHandle, HasherParts, PeerLink, ReadPath, Watches};
use crate::core::leases::Leases;
use ringd_grpc_server::{
    Connections, InProcessGrpcCall, InProcessGrpcClient, InProcessGrpcStream, Net, OriginatingClientRequest,
};
use ringd_log_core::mailbox::messages::Request;
use ringd_peers::transport::PeerClient;
use ringd_proto::etcdserverpb::ResponseHeader;
use ringd_rpc::grpc::Status;

/// A client whose gRPC calls go to this serve core's dispatch, without a socket.
pub(crate) type InProcessClient = InProcessGrpcClient<ApiCore>;
/// A call of an [`InProcessClient`] whose messages stay encoded.
pub(crate) type InProcessCall = InProcessGrpcCall<ApiCore>;
/// A streaming call of an [`InProcessClient`] whose responses are decoded as `A`.
pub(crate) type InProcessStream<A> = InProcessGrpcStream<ApiCore, A>;

impl CoreHandle {
    /// The handle to the serve core that owns `connections`.
    pub fn new(connections: &Connections<ApiCore>) -> CoreHandle {
        CoreHandle {
            connections: connections.clone(),
        }
    }

    /// Lends the client connections.
    pub(crate) fn with_net<T>(&self, act: impl FnOnce(&mut Net) -> T) -> T {
        self.connections.with(|_, net| act(net))
    }

    pub(crate) fn with_env<T>(&self, read: impl FnOnce(&CoreEnv) -> T) -> T {
        self.connections.with(|core, _| read(&core.env))
    }

    pub(crate) fn with_reads<T>(&self, act: impl FnOnce(&mut ReadPath) -> T) -> T {
        self.connections.with(|core, _| act(&mut core.reads))
    }

    /// Lends what it takes to describe the member and its store, and to respond to a plain HTTP request.
    pub(crate) fn with_store<T>(&self, act: impl FnOnce(&CoreEnv, &ReadPath, &mut Net) -> T) -> T {
        self.connections.with(|core, net| act(&core.env, &core.reads, net))
    }

    pub(crate) fn with_peers<T>(&self, read: impl FnOnce(&PeerLink) -> T) -> T {
        self.connections.with(|core, _| read(&core.peers))
    }

    /// Lends what it takes to continue or complete a gRPC call.
    pub(crate) fn with_calls<T>(&self, act: impl FnOnce(&mut CallParts<'_>, &mut Net) -> T) -> T {
        self.connections.with(|core, net| act(&mut core.call_parts(), net))
    }

    pub(crate) fn with_watches<T>(&self, act: impl FnOnce(&mut CallParts<'_>, &mut Watches) -> T) -> T {
        self.connections.with(|core, _| {
            let (mut parts, watches) = core.watch_parts();
            act(&mut parts, watches)
        })
    }

    pub(crate) fn with_leases<T>(&self, act: impl FnOnce(&mut CallParts<'_>, &mut Leases, &mut Net) -> T) -> T {
        self.connections.with(|core, net| {
            let (mut parts, leases) = core.lease_parts();
            act(&mut parts, leases, net)
        })
    }

    pub(crate) fn with_hasher<T>(&self, act: impl FnOnce(&mut HasherParts<'_>) -> T) -> T {
        self.connections.with(|core, _| act(&mut core.hasher_parts()))
    }

    pub(crate) fn settings<T>(&self, read: impl FnOnce(&ApiSettings) -> T) -> T {
        self.with_env(|env| read(&env.settings))
    }

    pub(crate) fn authenticator<T>(&self, read: impl FnOnce(&Authenticator) -> T) -> T {
        self.connections.with(|core, _| read(&core.authenticator))
    }

    /// Fails unless the token of a plain HTTP request has the role root in the newest view.
    pub(crate) fn require_root(&self, token: Option<&[u8]>) -> Result<(), Status> {
        self.connections
            .with(|core, _| core.authenticator.require_root(core.reads.index.pin().view(), token))
    }

    /// Whether the serve core is shutting down.
    pub(crate) fn is_stopping(&self) -> bool {
        self.with_env(CoreEnv::is_stopping)
    }

    /// Whether clients' balancers should send calls to this member.
    pub(crate) fn is_serving(&self) -> bool {
        self.connections.with(|core, _| core.is_serving())
    }

    /// A response header for the newest view.
    pub(crate) fn header(&self) -> ResponseHeader {
        self.with_store(|env, reads, _| env.header(reads))
    }

    /// Switches to the newest store, if a raft snapshot has replaced the one that the serve core reads.
    pub(crate) fn follow_store(&self) {
        self.connections.with(|core, _| core.follow_store());
    }

    /// Sends the log core a request that has no reply.
    pub(crate) fn post(&self, request: Request) {
        self.connections.with(|core, _| core.log.post(request));
    }

    /// An ID for a proposal, which is unique in the cluster.
    pub(crate) fn next_request_id(&self) -> u64 {
        self.connections.with(|core, _| core.log.next_request_id())
    }

    /// The client for HTTP requests to other members.
    pub(crate) fn peer_client(&self) -> PeerClient {
        self.with_peers(|peers| peers.client.clone())
    }

    /// A client that makes gRPC calls on behalf of the request `origin`, with this metadata.
    pub(crate) fn in_process_client(
        &self,
        origin: OriginatingClientRequest,
        metadata: Vec<(String, Vec<u8>)>,
    ) -> InProcessClient {
        InProcessGrpcClient::new(self.connections.clone(), origin, metadata)
    }
}
