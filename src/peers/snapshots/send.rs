//! Sends a snapshot: as an offer if the peer takes native snapshots, and otherwise as one request that has the
//! `MsgSnap`, followed by the bbolt database as it is read.

use super::SnapshotSource;
use super::native::offer::{self, OfferOutcome};
use crate::limits::transport::{RAFT_RESPONSE_BYTES_MAX, SNAPSHOT_IO_TIMEOUT};
use crate::transport::Transport;
use crate::transport::driver::dial::{DialError, OutgoingConnection};
use crate::transport::driver::peer::Peer;
use crate::transport::warnings::truncated_reason;
use raft::eraftpb::{Message, MessageType};
use ringd_log_core::peer_protocol::codec::encode_message;
use ringd_log_core::peer_protocol::wire;
use ringd_reactor::serve;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Minimum delay before a failed snapshot is retried.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(1);
/// Timeout for the response after a snapshot was sent completely. The peer must make it durable first.
const SNAPSHOT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);

/// Starts to send a `MsgSnap` and its database to a peer. The transport's sink gets the result. A peer that takes
/// native snapshots is offered one instead, and `source` is dropped.
pub fn start(transport: &Transport, message: Message, source: Box<dyn SnapshotSource>) {
    let kind = message.msg_type();
    assert_eq!(kind, MessageType::MsgSnapshot, "{}", wire::name(kind));
    match transport.find(message.to) {
        Some(peer) => serve::spawn(run(peer, message, source)),
        None => transport.inner.sink.snapshot_sent(message.to, false),
    }
}

/// Sends the snapshot and reports the result to raft.
async fn run(peer: Rc<Peer>, message: Message, source: Box<dyn SnapshotSource>) {
    let counters = &peer.counters().snapshots_sent;
    let index = message.get_snapshot().get_metadata().index;
    let remote = format!("{:x}", peer.id);
    tracing::info!(
        "remote-peer-id" = remote,
        "snapshot-index" = index,
        "sending database snapshot"
    );
    let in_flight = counters.begin();
    let started = Instant::now();
    let url = peer.urls.borrow().pick();
    peer.snapshot_number.set(peer.snapshot_number.get() + 1);
    let sent = match &url {
        Ok(url) => transfer(&peer, url, message, source).await,
        Err(error) => Err(io::Error::new(error.kind(), error.to_string()).into()),
    };
    drop(in_flight);
    match sent {
        Ok(OfferOutcome::Superseded) => {}
        Ok(OfferOutcome::Declined(reason)) => {
            tracing::warn!(
                "remote-peer-id" = remote,
                reason = truncated_reason(&reason),
                "peer declined a native snapshot; sending it a bbolt snapshot"
            );
            peer.needs_bbolt.set(true);
            peer.inner.sink.snapshot_sent(peer.id, false);
        }
        Ok(OfferOutcome::Received(bytes)) => {
            peer.activate();
            counters.succeeded.add(1);
            counters.times.observe(started.elapsed(), 1);
            tracing::info!(
                "remote-peer-id" = remote,
                "snapshot-index" = index,
                bytes,
                "sent database snapshot"
            );
            peer.inner.sink.snapshot_sent(peer.id, true);
        }
        Err(error) => {
            if let Ok(url) = url {
                peer.urls.borrow_mut().failed(&url);
            }
            counters.failed.add(1);
            peer.counters().sent_failures.add_shared(1);
            let text = error.to_string();
            tracing::warn!(
                "remote-peer-id" = remote,
                "snapshot-index" = index,
                error = text,
                "failed to send database snapshot"
            );
            if matches!(error, DialError::Removed) {
                peer.inner.report_removed(peer.id);
            }
            peer.dial_failed("sendMsgSnap", "post", &error);
            peer.unreachable();
            // Back off, because raft sends another snapshot as soon as it learns of the failure.
            serve::sleep(SNAPSHOT_RETRY).await;
            peer.inner.sink.snapshot_sent(peer.id, false);
        }
    }
}

async fn transfer(
    peer: &Peer,
    url: &str,
    message: Message,
    mut source: Box<dyn SnapshotSource>,
) -> Result<OfferOutcome, DialError> {
    let may_offer = !peer.needs_bbolt.take() && peer.inner.native_routes.get().is_some();
    // A proxy that passes only etcd's paths rejects the probe, and the peer then gets bbolt.
    let falls_back = |error: DialError| if error.is_rejection() { Ok(false) } else { Err(error) };
    if may_offer && offer::is_accepted(peer, url).await.or_else(falls_back)? {
        // Unpin the checkpoint: the receiver's request pins the newest one.
        drop(source);
        return offer::run(peer, url, message).await;
    }
    let bytes = post(peer, url, &message, &mut *source).await?;
    peer.counters().sent_bytes.add_shared(bytes);
    Ok(OfferOutcome::Received(bytes))
}

/// Posts the snapshot to `url`. Returns the number of bytes sent.
async fn post(peer: &Peer, url: &str, message: &Message, source: &mut dyn SnapshotSource) -> Result<u64, DialError> {
    // Produce the snapshot's first part before connecting: that takes a long time, and the receiver would time out.
    let mut next = source.next_part().await?;
    let mut exchange =
        OutgoingConnection::connect(url, &peer.inner.local, &peer.connections, RAFT_RESPONSE_BYTES_MAX).await?;
    exchange.set_write_timeout(SNAPSHOT_IO_TIMEOUT);
    let fields = [
        ("Content-Type", "application/octet-stream".to_string()),
        ("Transfer-Encoding", "chunked".to_string()),
    ];
    exchange
        .send_head("POST /raft/snapshot", &peer.inner.local, &fields)
        .await?;
    let mut envelope = Vec::new();
    encode_message(message, &mut envelope).map_err(io::Error::other)?;
    chunk(&mut exchange, &envelope).await?;
    let mut bytes = envelope.len() as u64;
    while let Some(part) = next {
        chunk(&mut exchange, &part).await?;
        bytes += part.len() as u64;
        next = source.next_part().await?;
    }
    exchange.send(b"0\r\n\r\n").await?;
    let head = exchange.head(SNAPSHOT_RESPONSE_TIMEOUT).await?;
    match head.status {
        204 => Ok(bytes),
        _ => Err(exchange.refusal(&head).await),
    }
}

/// Sends one HTTP chunk. Empty parts are skipped, because an empty chunk terminates the body.
async fn chunk(exchange: &mut OutgoingConnection, part: &[u8]) -> Result<(), DialError> {
    if part.is_empty() {
        return Ok(());
    }
    exchange.send(format!("{:x}\r\n", part.len()).as_bytes()).await?;
    exchange.send(part).await?;
    exchange.send(b"\r\n").await
}
