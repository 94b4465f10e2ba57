//! Incoming streams: dials a peer and requests one of its streams, which the log core reads.

use super::dial::{DialError, OutgoingConnection};
use super::peer::Peer;
use crate::limits::transport::CONNECTION_IO_TIMEOUT;
use crate::transport::identity::{CLUSTER_ID_MISMATCH, PROGRESS_HINTS, Version, field};
use crate::transport::outbox::PeerChannelKind;
use crate::transport::streams::{Direction, StreamEnd, StreamReader};
use ringd_reactor::serve;
use ringd_state_machine::state::features::{ClusterFeature, FeatureSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Delay between attempts to dial a raft stream to a peer. Same as etcd.
const DIAL_PAUSE: Duration = Duration::from_millis(100);

/// Keeps one incoming raft message stream from the peer open until the peer is stopped.
pub(super) async fn run(peer: Rc<Peer>, channel: PeerChannelKind) {
    let mut was_foreign = false;
    while !peer.is_stopped() {
        let started = Instant::now();
        match open(&peer, channel).await {
            Ok(exchange) => {
                peer.activate();
                was_foreign = false;
                tracing::info!(
                    "stream-reader-type" = channel.name(),
                    "local-member-id" = format!("{:x}", peer.inner.local.member_id),
                    "remote-peer-id" = format!("{:x}", peer.id),
                    "established TCP streaming connection with remote peer"
                );
                let end = lend(&peer, channel, exchange).await;
                if !peer.is_stopped() {
                    tracing::warn!(
                        "stream-reader-type" = channel.name(),
                        "local-member-id" = format!("{:x}", peer.inner.local.member_id),
                        "remote-peer-id" = format!("{:x}", peer.id),
                        "lost TCP streaming connection with remote peer"
                    );
                }
                match end {
                    // The peer closed the stream, perhaps because it was dialed twice.
                    Ok(()) => {}
                    Err(error) => peer.deactivate(channel.name(), "read", &error),
                }
            }
            Err(DialError::Stopped) => return,
            Err(error) => {
                if matches!(error, DialError::Removed) {
                    peer.inner.report_removed(peer.id);
                }
                let is_foreign = matches!(&error, DialError::Refused(text) if text == CLUSTER_ID_MISMATCH);
                if is_foreign && !std::mem::replace(&mut was_foreign, true) {
                    tracing::warn!(
                        "remote-peer-id" = format!("{:x}", peer.id),
                        error = CLUSTER_ID_MISMATCH,
                        "request sent was ignored by remote peer due to cluster ID mismatch"
                    );
                }
                peer.dial_failed(channel.name(), "dial", &error);
            }
        }
        // Redial at once if the stream was long-lived, to find out quickly whether the peer is still up.
        serve::sleep(DIAL_PAUSE.saturating_sub(started.elapsed())).await;
    }
}

async fn open(peer: &Peer, channel: PeerChannelKind) -> Result<OutgoingConnection, DialError> {
    let url = peer.urls.borrow().pick()?;
    let opened = open_at(peer, channel, &url).await;
    if opened.is_err() {
        peer.urls.borrow_mut().failed(&url);
    }
    opened
}

async fn open_at(peer: &Peer, channel: PeerChannelKind, url: &str) -> Result<OutgoingConnection, DialError> {
    let mut exchange = OutgoingConnection::connect(url, &peer.inner.local, &peer.connections, u64::MAX).await?;
    let local = &peer.inner.local;
    let kind = if channel == PeerChannelKind::Append {
        "msgapp"
    } else {
        "message"
    };
    let line = format!("GET /raft/stream/{kind}/{:x}", local.member_id);
    let accepted = Vec::from_iter(local.features.names().chain([PROGRESS_HINTS]));
    let fields = [
        (field::RAFT_TO, format!("{:x}", peer.id)),
        (field::ACCEPTS, accepted.join(", ")),
    ];
    exchange.send_head(&line, local, &fields).await?;
    let head = exchange.head(CONNECTION_IO_TIMEOUT).await?;
    peer.inner.meet_responder(peer.id, &head)?;
    let header = |name: &str| head.get(&name.to_ascii_lowercase());
    if head.status == 404 && header(field::VERSION).is_some() {
        // The peer does not know this member yet, so only this response shows its features. The log core needs them
        // in two cases: it sends nothing to a peer that lacks a required feature, and a peer without deltas would
        // refuse any append with a delta entry.
        let names = header(field::ACCEPTS).unwrap_or_default().split(',').map(str::trim);
        let features = FeatureSet::from_names(names);
        let is_any_required = peer.inner.required_features.get().iter().any(Option::is_some);
        if is_any_required || !features.contains(ClusterFeature::Deltas) {
            peer.inner.sink.supports(peer.id, features);
        }
    }
    if head.status != 200 {
        return Err(exchange.refusal(&head).await);
    }
    let version = header(field::VERSION).unwrap_or("2.0.0");
    if !Version::parse(version).is_some_and(Version::has_streams) {
        return Err(DialError::NoStreams(version.to_string()));
    }
    Ok(exchange)
}

/// Lends a stream whose response has started, until it ends.
async fn lend(peer: &Peer, channel: PeerChannelKind, exchange: OutgoingConnection) -> StreamEnd {
    let (stream, response) = exchange.into_parts();
    let socket = stream.detach().await.into_polled();
    let Some(_registration) = peer.connections.register_lent(socket.handle()) else {
        return Ok(());
    };
    let reader = StreamReader::new(socket, response, channel, peer.inner.local.member_id, peer.id);
    peer.dialed_streams.update(|count| count + 1);
    let end = peer.lend(Direction::Incoming(Box::new(reader))).await;
    peer.dialed_streams.update(|count| count - 1);
    end
}
