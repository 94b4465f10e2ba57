//! Stream writers: send messages as the unending response to a stream request from a peer.

use super::peer::Peer;
use super::served::IncomingConnection;
use crate::limits::transport::{STREAM_HEARTBEAT, STREAM_WRITE_BYTES};
use crate::peers::transport::outbox::PeerChannelKind;
use raft::eraftpb::Message;
use ringd_engine::peer_protocol::codec::{MsgAppStreamEncoder, encode_heartbeat, encode_message};
use ringd_engine::peer_protocol::wire::EncodeError;
use ringd_proto::delta::has_delta_entry;
use ringd_runtime::reactor::serve::{self, Either, Notify};
use std::io;
use std::rc::Rc;

/// An encoder for either a message stream or a msgapp stream.
enum PeerStreamEncoder {
    Append(MsgAppStreamEncoder),
    Message,
}

impl PeerStreamEncoder {
    fn encode(&mut self, message: &Message, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        match self {
            PeerStreamEncoder::Append(encoder) => encoder.encode(message, out),
            PeerStreamEncoder::Message => encode_message(message, out),
        }
    }

    fn heartbeat(&self, out: &mut Vec<u8>) {
        match self {
            PeerStreamEncoder::Append(encoder) => encoder.heartbeat(out),
            PeerStreamEncoder::Message => encode_heartbeat(out),
        }
    }
}

/// The extensions that the reader of a stream has advertised in its request.
#[derive(Clone, Copy)]
pub(super) struct StreamExtensions {
    pub progress_hints: bool,
    pub deltas: bool,
}

/// Writes the peer's messages to a stream whose response has started, until it breaks or is replaced.
pub(super) async fn run(
    peer: Rc<Peer>,
    channel: PeerChannelKind,
    accepts: StreamExtensions,
    mut served: IncomingConnection,
) {
    let Some(_registration) = peer.connections.register(&served.stream) else {
        return;
    };
    let slot = &peer.stream_number[channel as usize];
    let number = slot.get() + 1;
    slot.set(number);
    // Some messages for the previous stream may have been lost with it, which makes the queued ones useless.
    if peer.outbox.borrow_mut().close(channel) > 0 {
        peer.unreachable();
    }
    peer.outbox.borrow_mut().open(channel);
    if channel == PeerChannelKind::Message {
        peer.progress_hints.replace(accepts.progress_hints.then(Vec::new));
    }
    let wake = peer.take_wake(channel);
    peer.activate();
    // A peer can reconnect at any rate, so only its first stream is logged without the log rate limit.
    if number == 1 || peer.inner.may_warn() {
        tracing::info!(
            "stream-writer-type" = channel.name(),
            "local-member-id" = format!("{:x}", peer.inner.local.member_id),
            "remote-peer-id" = format!("{:x}", peer.id),
            "established TCP streaming connection with remote peer"
        );
    }
    let result = write_messages(&peer, channel, accepts, number, &wake, &mut served).await;
    if slot.get() == number {
        let lost = peer.outbox.borrow_mut().close(channel);
        if lost > 0 || result.is_err() {
            peer.unreachable();
        }
        peer.counters().sent_failures.add(lost as u64);
        peer.report_if_gone();
    }
    if let Err(error) = result
        && slot.get() == number
    {
        peer.deactivate(channel.name(), "write", &error);
    }
}

/// Writes queued messages to the stream. Returns `Ok` when the peer closes the stream or a newer stream replaces it.
async fn write_messages(
    peer: &Peer,
    channel: PeerChannelKind,
    accepts: StreamExtensions,
    number: u64,
    wake: &Notify,
    served: &mut IncomingConnection,
) -> io::Result<()> {
    let mut encoder = match channel {
        PeerChannelKind::Append => PeerStreamEncoder::Append(MsgAppStreamEncoder::default()),
        _ => PeerStreamEncoder::Message,
    };
    let mut out = Vec::new();
    // Peers send nothing after the request, so a completed read means that the connection was closed. Both waits
    // outlive the messages, which would otherwise each cancel and renew them.
    let stream = served.stream.clone();
    let mut closed = std::pin::pin!(stream.receive());
    let mut heartbeat = serve::Periodic::new(STREAM_HEARTBEAT);
    while peer.stream_number[channel as usize].get() == number && !peer.is_stopped() {
        let mut sent = 0;
        while out.len() < STREAM_WRITE_BYTES
            && let Some((message, length)) = peer.pop(channel)
        {
            // The log core may not know yet that another program runs there (safety rule 46).
            if !accepts.deltas && has_delta_entry(&message) {
                peer.counters().sent_failures.add(1);
                peer.unreachable();
                continue;
            }
            match encoder.encode(&message, &mut out) {
                Ok(()) => sent += length,
                Err(error) => tracing::error!(
                    "peer-id" = format!("{:x}", peer.id),
                    "failed to encode Raft message: {error}"
                ),
            }
        }
        if channel == PeerChannelKind::Message
            && let Some(hints) = &mut *peer.progress_hints.borrow_mut()
        {
            sent += hints.len();
            out.append(hints);
        }
        if out.is_empty() {
            match serve::either(wake.notified(), serve::either(closed.as_mut(), heartbeat.tick())).await {
                Either::Left(()) => continue,
                Either::Right(Either::Left(_)) => return Ok(()),
                Either::Right(Either::Right(_)) => encoder.heartbeat(&mut out),
            }
        }
        served.send_part(&out).await?;
        peer.counters()
            .sent_bytes
            .add(if sent > 0 { sent } else { out.len() } as u64);
        out.clear();
        if out.capacity() > 2 * STREAM_WRITE_BYTES {
            out = Vec::new();
        }
    }
    Ok(())
}
