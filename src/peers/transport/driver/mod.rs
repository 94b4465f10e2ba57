//! The I/O side of the transport: connections to and from peers, all on one thread.
//!
//! All tasks run on the thread that created the [`Transport`]. Each peer has two streams that it dialed and two that
//! this member dialed, pipeline requests while streams are missing, and a prober. Established streams, and the
//! pipeline's valid messages, go to the [`PeerMessageSink`]. Messages that cannot be sent are dropped, and the peer is
//! reported to raft as unreachable. Waits for a peer time out after `limits::transport::CONNECTION_IO_TIMEOUT`, except
//! during snapshots.

mod client;
mod clock;
mod connections;
pub(crate) mod dial;
mod former;
mod meetings;
pub(crate) mod peer;
mod picker;
mod pipeline;
mod probe;
mod read;
pub(crate) mod serve;
pub(crate) mod served;
mod wait;
mod write;

pub use client::{PeerClient, PeerRequest, PeerRequestError, PeerResponse};
pub use served::SnapshotBody;

use self::connections::ConnectionRegistry;
use self::peer::Peer;
use self::served::IncomingConnection;
use super::counters::TransportMetrics;
use super::identity::{LocalMemberIdentity, SourceMember};
use super::outbox::{PeerChannelKind, split_append};
use super::streams::LentStream;
use super::warnings::PeerWarnings;
use crate::limits::transport::{LEARNED_MAX, PIPELINE_MESSAGE_BYTES_MAX, URLS_MAX};
use crate::startup::gate::StartupGate;
use raft::eraftpb::{Message, MessageType};
use ringd_config::values::NetAddress;
use ringd_log_core::lineage::Meeting;
use ringd_reactor::serve::{self as core, SocketStream};
use ringd_rpc::http::http1::{Connection, Request};
use ringd_state_machine::state::features::{FeatureSet, StoredFeature};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Display;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A boxed future that is not `Send`, so it stays on the transport's thread.
pub type LocalFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Receives incoming raft messages and delivery reports. The methods run on the transport's thread and must not block.
/// They may call back into the transport.
pub trait PeerMessageSink {
    /// Delivers a message that passed [`validate::stateless`](super::validate::stateless). Returns false if it was
    /// dropped.
    fn step(&self, message: Message) -> bool;
    /// Passes an established stream to [`PeerStreams`](super::streams::PeerStreams), after all earlier reports.
    fn drive(&self, stream: LentStream);
    /// Messages to a peer were lost (raft's `report_unreachable`).
    fn unreachable(&self, id: u64);
    /// A peer became active (reachable) or inactive.
    fn connected(&self, _id: u64, _is_connected: bool) {}
    /// A peer has advertised the cluster features that it supports.
    fn supports(&self, _id: u64, _features: FeatureSet) {}
    /// A process has shown its standing. Returns false if the report was dropped.
    fn met(&self, _meeting: Meeting) -> bool {
        true
    }
    /// A peer has closed all its streams, and its port refuses connections.
    fn gone(&self, _id: u64) {}
    /// A snapshot transfer succeeded or failed (raft's `report_snapshot`).
    fn snapshot_sent(&self, id: u64, ok: bool);
    /// A sender that is not yet a known member was added as a remote with these URLs, so that it can be sent responses.
    fn learned(&self, _id: u64, _urls: Vec<String>) {}
    /// A peer reports that this member was removed from the cluster.
    fn removed(&self, by: u64);
    /// Receives a snapshot: its message and the database that follows. The sender gets its response when the future
    /// completes. On success the future returns the number of bytes, once they are durable and raft has the message.
    fn receive_snapshot(
        &self,
        message: Message,
        body: SnapshotBody,
    ) -> LocalFuture<'static, Result<u64, Box<dyn Error>>>;
}

/// Serves the requests for a group of paths that extend etcd's protocol.
pub(crate) trait RequestHandler {
    /// Handles a request whose head has been read. Returns the connection if it can be reused.
    fn handle<'a>(
        &'a self,
        inner: &'a Rc<TransportState>,
        served: IncomingConnection,
        request: &'a Request,
    ) -> LocalFuture<'a, Option<IncomingConnection>>;
}

/// State shared by the transport's tasks.
pub(crate) struct TransportState {
    pub local: LocalMemberIdentity,
    pub sink: Rc<dyn PeerMessageSink>,
    pub counters: Arc<TransportMetrics>,
    /// The handler of `/raft/native`. Without one, this member sends and takes only bbolt snapshots.
    pub native_routes: OnceCell<Rc<dyn RequestHandler>>,
    members: RefCell<BTreeMap<u64, Rc<Peer>>>,
    /// Senders that are not yet known as members but can be sent messages (etcd's "remotes").
    remotes: RefCell<BTreeMap<u64, Rc<Peer>>>,
    removed: RefCell<BTreeSet<u64>>,
    /// The features without which peers are refused their streams.
    required_features: Cell<[Option<StoredFeature>; StoredFeature::ALL.len()]>,
    /// Holds incoming requests until the members are known.
    startup: StartupGate,
    /// Incoming connections.
    served: Rc<ConnectionRegistry>,
    /// Connections to the sources of native snapshots, which this member may not know as members yet, and to
    /// its former peer URLs.
    pub fetches: Rc<ConnectionRegistry>,
    /// Memory held by request bodies that are still being received.
    body_bytes: Cell<usize>,
    warnings: PeerWarnings,
    /// Peers that have reported this member's removal.
    removed_by: RefCell<BTreeSet<u64>>,
    /// The peer URLs that this member has had before its last move.
    former_urls: RefCell<Vec<String>>,
}

impl TransportState {
    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.borrow().contains(&id)
    }

    pub(crate) fn member(&self, id: u64) -> Option<Rc<Peer>> {
        self.members.borrow().get(&id).cloned()
    }

    /// Handles a peer's report that this member was removed, once per peer.
    pub(crate) fn report_removed(&self, by: u64) {
        if self.removed_by.borrow_mut().insert(by) {
            tracing::error!(
                "peer-id" = format!("{by:x}"),
                "the member has been permanently removed from the cluster"
            );
            self.sink.removed(by);
        }
    }

    /// Adds an unknown sender as a remote: a peer that is not yet a known member but can be sent messages.
    fn add_remote(self: &Rc<Self>, id: u64, urls: &str) {
        let is_known = id == 0
            || id == self.local.member_id
            || self.is_removed(id)
            || self.served.is_closed()
            || self.members.borrow().contains_key(&id)
            || self.remotes.borrow().contains_key(&id);
        let urls: Vec<String> = urls
            .split(',')
            .filter(|url| !url.is_empty())
            .map(str::to_string)
            .collect();
        let is_valid =
            !urls.is_empty() && urls.len() <= URLS_MAX && urls.iter().all(|url| NetAddress::for_dial(url).is_ok());
        if is_known || !is_valid {
            return;
        }
        self.evict_remote_if_full();
        let id_text = format!("{id:x}");
        tracing::info!(
            "remote-peer-id" = id_text,
            "remote-peer-urls" = urls.join(","),
            "added new remote peer"
        );
        let peer = Peer::new(self, id, urls.clone());
        self.remotes.borrow_mut().insert(id, peer);
        self.sink.learned(id, urls);
    }

    /// Evicts a remote (non-member peer) if the limit on remotes is reached, preferring an inactive one.
    fn evict_remote_if_full(&self) {
        let mut learned = self.remotes.borrow_mut();
        if learned.len() < LEARNED_MAX {
            return;
        }
        let inactive = learned.iter().find(|(_, peer)| peer.active_since().is_none());
        let oldest = inactive.or_else(|| learned.iter().next()).map(|(id, _)| *id);
        if let Some(peer) = oldest.and_then(|id| learned.remove(&id)) {
            peer.stop();
        }
    }

    pub(crate) fn warn(&self, about: &str, what: &str, reason: &dyn Display) {
        self.warnings.warn(about, what, reason);
    }
}

/// A member's connections to and from its peers. Clones share the same state.
#[derive(Clone)]
pub struct Transport {
    pub(crate) inner: Rc<TransportState>,
}

impl Transport {
    /// Creates a transport without peers on the calling thread. `counters` may be read from any thread.
    pub fn new(
        local: LocalMemberIdentity,
        sink: Rc<dyn PeerMessageSink>,
        counters: Arc<TransportMetrics>,
    ) -> Transport {
        let transport = Transport {
            inner: Rc::new(TransportState {
                local,
                sink,
                counters,
                native_routes: OnceCell::new(),
                members: RefCell::default(),
                remotes: RefCell::default(),
                removed: RefCell::default(),
                startup: StartupGate::default(),
                served: Rc::default(),
                fetches: Rc::default(),
                body_bytes: Cell::new(0),
                required_features: Cell::default(),
                warnings: PeerWarnings::default(),
                removed_by: RefCell::default(),
                former_urls: RefCell::default(),
            }),
        };
        let security = transport.inner.local.security.clone();
        if let Some(security) = security.filter(|security| security.can_revoke()) {
            let end = |inner: Rc<TransportState>, revocations: &_| {
                inner.served.close_revoked(revocations);
                inner.fetches.close_revoked(revocations);
                for peer in inner.members.borrow().values().chain(inner.remotes.borrow().values()) {
                    peer.connections.close_revoked(revocations);
                }
            };
            core::spawn(core::watch_revocations(Rc::downgrade(&transport.inner), security, end));
        }
        transport
    }

    /// Sends messages through the pipeline, dropping those for unknown members. A `MsgSnap` needs its database
    /// (`snapshots::send`), so one passed here is reported as failed.
    pub fn send(&self, messages: Vec<Message>) {
        for message in messages {
            let Some(peer) = self.find(message.to) else {
                continue;
            };
            if message.msg_type() == MessageType::MsgSnapshot {
                self.inner.sink.snapshot_sent(peer.id, false);
                continue;
            }
            split_append(message, |part| {
                peer.queue(part);
                pipeline::wake(&peer);
            });
        }
    }

    /// Adds the URLs that this member knows for `source`. The URLs in a leader's offer come from its flags, and may be
    /// outdated.
    pub(crate) fn with_known_urls(&self, source: &SourceMember) -> SourceMember {
        let known = self
            .inner
            .member(source.id)
            .map(|peer| peer.urls.borrow().urls().to_vec());
        let mut urls = known.unwrap_or_default();
        urls.retain(|url| !source.urls.contains(url));
        urls.extend_from_slice(&source.urls);
        SourceMember { id: source.id, urls }
    }

    /// The other members, and the senders that are not known as members yet.
    pub(crate) fn peers(&self) -> Vec<SourceMember> {
        let members = self.inner.members.borrow();
        let remotes = self.inner.remotes.borrow();
        let source = |peer: &Rc<Peer>| SourceMember {
            id: peer.id,
            urls: peer.urls.borrow().urls().to_vec(),
        };
        members.values().chain(remotes.values()).map(source).collect()
    }

    /// The member or remote with this ID.
    pub(crate) fn find(&self, id: u64) -> Option<Rc<Peer>> {
        let learned = || self.inner.remotes.borrow().get(&id).cloned();
        self.inner.member(id).or_else(learned)
    }

    /// Sets the features that a peer must support. A peer without one is refused its streams, and told why.
    pub(crate) fn require_features(&self, is_required: impl Fn(StoredFeature) -> bool) {
        let required = StoredFeature::ALL.map(|feature| is_required(feature).then_some(feature));
        self.inner.required_features.set(required);
    }

    /// Sets the members (which may include this one) with their peer URLs, and the removed IDs. Closes the connections
    /// of former members and dials new ones. No request is served before the first call.
    pub fn set_members(&self, members: Vec<(u64, Vec<String>)>, removed: Vec<u64>) {
        let inner = &self.inner;
        *inner.removed.borrow_mut() = removed.into_iter().collect();
        let own = inner.local.member_id;
        let wanted: BTreeMap<_, _> = members.into_iter().filter(|(id, _)| *id != own).collect();
        let leaving: Vec<_> = {
            let known = inner.members.borrow();
            known.keys().filter(|id| !wanted.contains_key(id)).copied().collect()
        };
        for id in leaving {
            if let Some(peer) = inner.members.borrow_mut().remove(&id) {
                tracing::info!("removed-remote-peer-id" = format!("{id:x}"), "removed remote peer");
                peer.stop();
            }
        }
        for (id, urls) in wanted {
            // A non-member peer (remote) is sent one HTTP request per message; as a member it gets streams.
            if let Some(peer) = inner.remotes.borrow_mut().remove(&id) {
                peer.stop();
            }
            let known = inner.member(id);
            match known {
                Some(peer) => peer.update(urls),
                None if inner.served.is_closed() => {}
                None => {
                    let id_text = format!("{id:x}");
                    tracing::info!(
                        "remote-peer-id" = id_text,
                        "remote-peer-urls" = urls.join(","),
                        "added remote peer"
                    );
                    let peer = Peer::new(inner, id, urls);
                    inner.members.borrow_mut().insert(id, peer.clone());
                    core::spawn(read::run(peer.clone(), PeerChannelKind::Append));
                    core::spawn(read::run(peer.clone(), PeerChannelKind::Message));
                    core::spawn(probe::run(peer));
                }
            }
        }
        let stale = inner.removed.borrow().clone();
        inner.remotes.borrow_mut().retain(|id, peer| {
            let stays = !stale.contains(id);
            if !stays {
                peer.stop();
            }
            stays
        });
        inner.startup.open();
    }

    /// Closes the connections with a peer, which both then dial again.
    pub(crate) fn disconnect(&self, id: u64) {
        if let Some(peer) = self.find(id) {
            peer.connections.disconnect();
        }
    }

    /// Whether a request's path is one that the transport serves.
    pub fn serves(path: &str) -> bool {
        serve::is_raft_path(path)
    }

    /// Serves one request, whose head has been read. `take_back` gets the connection unless it is closed, because a
    /// proxy may reuse it for any path.
    pub fn serve(
        &self,
        stream: SocketStream,
        connection: Connection,
        request: Request,
        take_back: impl FnOnce(SocketStream, Connection) + 'static,
    ) {
        let inner = self.inner.clone();
        core::spawn(async move {
            let served = IncomingConnection::new(stream, connection);
            if let Some(served) = serve::one_request(&inner, served, Some(request)).await {
                take_back(served.stream, served.connection);
            }
        });
    }

    /// Serves a new connection. Paths outside `/raft` get a 404.
    pub fn accept(&self, stream: SocketStream) {
        let inner = self.inner.clone();
        let mut served = IncomingConnection::new(
            stream,
            Connection::new(PIPELINE_MESSAGE_BYTES_MAX as u64, Duration::ZERO),
        );
        core::spawn(async move {
            while let Some(open) = serve::one_request(&inner, served, None).await {
                served = open;
            }
        });
    }

    /// Since when a member has been continuously active (reachable); `None` if it is inactive.
    pub(crate) fn active_since(&self, id: u64) -> Option<Instant> {
        self.inner.member(id)?.active_since()
    }

    /// How many other members are active (reachable).
    pub fn active_peers(&self) -> usize {
        let members = self.inner.members.borrow();
        members.values().filter(|peer| peer.active_since().is_some()).count()
    }

    /// The number of open incoming connections.
    pub fn served_connections(&self) -> usize {
        self.inner.served.count()
    }

    /// Closes all connections permanently. Tasks that are dialing exit when the dial completes.
    pub fn stop(&self) {
        let peers = std::mem::take(&mut *self.inner.members.borrow_mut());
        let learned = std::mem::take(&mut *self.inner.remotes.borrow_mut());
        peers.values().chain(learned.values()).for_each(|peer| peer.stop());
        self.inner.served.close();
        self.inner.fetches.close();
    }
}
