//! Outgoing streams: the unending response to a peer's stream request, which the log core writes.

use super::peer::Peer;
use super::served::IncomingConnection;
use crate::transport::outbox::PeerChannelKind;
use crate::transport::streams::{Direction, StreamExtensions, StreamWriter};
use std::rc::Rc;

/// Lends a stream whose response has started, until it breaks or is replaced.
pub(super) async fn run(
    peer: Rc<Peer>,
    channel: PeerChannelKind,
    accepts: StreamExtensions,
    served: IncomingConnection,
) {
    let socket = served.stream.detach().await.into_polled();
    let Some(_registration) = peer.connections.register_lent(socket.handle()) else {
        return;
    };
    let slot = &peer.stream_number[channel as usize];
    let number = slot.get() + 1;
    slot.set(number);
    peer.has_stream[channel as usize].set(true);
    peer.activate();
    // A peer can reconnect at any rate, so only its first stream is logged without the log rate limit.
    if number == 1 || peer.inner.warnings.may_warn() {
        tracing::info!(
            "stream-writer-type" = channel.name(),
            "local-member-id" = format!("{:x}", peer.inner.local.member_id),
            "remote-peer-id" = format!("{:x}", peer.id),
            "established TCP streaming connection with remote peer"
        );
    }
    let writer = StreamWriter::new(socket, served.connection.is_chunked(), channel, accepts, peer.id);
    let end = peer.lend(Direction::Outgoing(Box::new(writer))).await;
    if slot.get() != number {
        return;
    }
    peer.has_stream[channel as usize].set(false);
    peer.report_if_gone();
    if let Err(error) = end {
        peer.deactivate(channel.name(), "write", &error);
    }
}
