//! Per-peer state: the pipeline's queue, activity status and connections.

use super::TransportState;
use super::connections::ConnectionRegistry;
use super::dial::DialError;
use super::picker::UrlPicker;
use crate::transport::counters::PeerCounters;
use crate::transport::outbox::{PeerChannelKind, SendQueue};
use crate::transport::streams::{Direction, LentStream, StreamEnd};
use raft::eraftpb::Message;
use ringd_reactor::serve;
use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// How long a joining peer may take to learn about this member before its rejections are logged.
const JOINING_PEER_GRACE: Duration = Duration::from_secs(3);
/// Minimum interval between reports to raft that a peer is unreachable. More frequent reports add nothing.
const UNREACHABLE_PAUSE: Duration = Duration::from_millis(50);

/// Logged when a connection to an inactive peer fails or breaks.
const UNREACHABLE: &str = "peer is unreachable";

/// The state of one peer, shared by its tasks. They exit when the peer's connections are closed.
pub(crate) struct Peer {
    pub id: u64,
    pub inner: Rc<TransportState>,
    pub urls: RefCell<UrlPicker>,
    pub pipeline: RefCell<SendQueue>,
    /// Whether the outgoing msgapp stream and message stream are open.
    pub has_stream: [Cell<bool>; 2],
    /// The number of open streams that this member has dialed.
    pub dialed_streams: Cell<usize>,
    /// For each stream type, the sequence number of the current stream. A newer stream replaces an older one.
    pub stream_number: [Cell<u64>; 2],
    pub connections: Rc<ConnectionRegistry>,
    /// The number of running pipeline workers, which send one HTTP request per message.
    pub workers: Cell<usize>,
    /// The sequence number of the newest snapshot for the peer. The offer of an older one stops.
    pub snapshot_number: Cell<u64>,
    /// Whether the peer has declined a native snapshot, so that the next one is bbolt.
    pub needs_bbolt: Cell<bool>,
    active_since: Cell<Option<Instant>>,
    /// Whether the peer's port refused the last dial, and it has not been active since.
    is_refusing: Cell<bool>,
    /// The last failure reason that was logged.
    last_failure: RefCell<String>,
    /// When the peer first reported that it does not know this member, since it last became active.
    unknown_since: Cell<Option<Instant>>,
    unreachable_reported: Cell<Option<Instant>>,
}

impl Peer {
    pub(super) fn new(inner: &Rc<TransportState>, id: u64, urls: Vec<String>) -> Rc<Peer> {
        Rc::new(Peer {
            id,
            inner: inner.clone(),
            urls: RefCell::new(UrlPicker::new(urls)),
            pipeline: RefCell::new(SendQueue::new(PeerChannelKind::Pipeline)),
            has_stream: Default::default(),
            dialed_streams: Cell::new(0),
            stream_number: Default::default(),
            connections: Rc::default(),
            workers: Cell::new(0),
            snapshot_number: Cell::new(0),
            needs_bbolt: Cell::new(false),
            active_since: Cell::new(None),
            is_refusing: Cell::new(false),
            last_failure: RefCell::default(),
            unknown_since: Cell::new(None),
            unreachable_reported: Cell::new(None),
        })
    }

    pub(crate) fn counters(&self) -> &PeerCounters {
        self.inner.counters.of(self.id)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.connections.is_closed()
    }

    /// Queues a message for the pipeline, whose workers the caller must wake.
    pub(super) fn queue(&self, message: Message) {
        if !self.pipeline.borrow_mut().push(message) {
            self.counters().sent_failures.add_shared(1);
            self.unreachable();
        }
    }

    /// The pipeline's next message, and its encoded length.
    pub(super) fn pop(&self) -> Option<(Message, usize)> {
        self.pipeline.borrow_mut().pop()
    }

    /// Has the log core drive a stream until it ends.
    pub(super) async fn lend(&self, direction: Direction) -> StreamEnd {
        let ended = serve::await_completion(|lender| self.inner.sink.drive(LentStream { direction, lender }));
        ended.await.unwrap_or(Ok(()))
    }

    /// Reports to raft that messages to the peer were lost. Rate-limited, because repeated reports add nothing.
    pub(crate) fn unreachable(&self) {
        let now = Instant::now();
        let reported = self.unreachable_reported.get();
        if reported.is_none_or(|last| now >= last + UNREACHABLE_PAUSE) {
            self.unreachable_reported.set(Some(now));
            self.inner.sink.unreachable(self.id);
        }
    }

    /// Since when the peer has been active (reachable).
    pub(super) fn active_since(&self) -> Option<Instant> {
        self.active_since.get()
    }

    /// Records a successful exchange with the peer.
    pub(crate) fn activate(&self) {
        self.is_refusing.set(false);
        if self.active_since.get().is_none() && !self.is_stopped() {
            self.active_since.set(Some(Instant::now()));
            self.last_failure.borrow_mut().clear();
            self.unknown_since.set(None);
            self.counters().active.set(1);
            self.inner.sink.connected(self.id, true);
            tracing::info!("peer-id" = format!("{:x}", self.id), "peer became active");
        }
    }

    /// Records that a request to the peer failed or was rejected.
    pub(crate) fn dial_failed(&self, source: &str, action: &str, error: &DialError) {
        let is_refused = matches!(error, DialError::Io(error) if error.kind() == std::io::ErrorKind::ConnectionRefused);
        self.is_refusing.set(is_refused);
        self.report_if_gone();
        // A joining peer accepts messages, but rejects stream requests until it knows this member. That is no failure.
        // Only the leader sends it messages, so the other members give it some time.
        if matches!(error, DialError::Unknown) {
            let since = self.unknown_since.get().unwrap_or_else(Instant::now);
            self.unknown_since.set(Some(since));
            if self.active_since().is_some() || since.elapsed() < JOINING_PEER_GRACE {
                return;
            }
        }
        let text = if error.is_rejection() {
            "peer is reachable but rejects this member"
        } else {
            UNREACHABLE
        };
        self.mark_inactive(source, action, error, text);
    }

    /// Reports that the peer's process is gone, if it has also closed the streams that it dialed. A refused dial alone
    /// is no evidence, because the port may belong to a proxy that is restarting.
    pub(super) fn report_if_gone(&self) {
        if self.is_refusing.get() && !self.has_stream.iter().any(Cell::get) {
            self.inner.sink.gone(self.id);
        }
    }

    /// Records a failure on an established connection.
    pub(super) fn deactivate(&self, source: &str, action: &str, reason: &dyn Display) {
        self.mark_inactive(source, action, reason, UNREACHABLE);
    }

    /// Marks the peer inactive. If it already was, logs `text`, but only when the reason has changed.
    fn mark_inactive(&self, source: &str, action: &str, reason: &dyn Display, text: &str) {
        if self.is_stopped() {
            return;
        }
        let error = format!("failed to {action} {:x} on {source} ({reason})", self.id);
        let was_active = self.active_since.take().is_some();
        if was_active {
            self.inner.sink.connected(self.id, false);
            self.counters().active.set(0);
            self.counters().disconnected.add(1);
            tracing::warn!(
                "peer-id" = format!("{:x}", self.id),
                error,
                "peer became inactive (message send to peer failed)"
            );
        } else if *self.last_failure.borrow() != reason.to_string() {
            tracing::warn!("peer-id" = format!("{:x}", self.id), error, "{text}");
        }
        *self.last_failure.borrow_mut() = reason.to_string();
    }

    /// Replaces the peer's URLs.
    pub(super) fn update(&self, urls: Vec<String>) {
        if self.urls.borrow().urls() != urls {
            *self.urls.borrow_mut() = UrlPicker::new(urls);
        }
    }

    /// Closes the peer's connections, which stops its tasks.
    pub(super) fn stop(&self) {
        self.connections.close();
        if self.active_since.take().is_some() {
            self.inner.sink.connected(self.id, false);
        }
        self.counters().active.set(0);
        self.pipeline.replace(SendQueue::new(PeerChannelKind::Pipeline));
    }
}
