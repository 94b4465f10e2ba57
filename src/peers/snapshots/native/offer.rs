//! The leader's side of a native snapshot: offers it, and follows the receiver's progress.
//!
//! The leader repeats an unanswered offer for `RESUME_TIME`. Meanwhile raft keeps the snapshot in flight, and the
//! leader keeps the entries after it (`log_core::checkpoint::retention`), which a resumed transfer still needs. Raft
//! learns of a failure sooner if the receiver reports one, as after `SOURCE_PATIENCE` without progress.

use super::messages::{
    NATIVE_SNAPSHOTS, NativeMessage, OFFER_PATH, Offer, OfferResponse, PROBE_PATH, TransferProgress,
};
use crate::limits::snapshots::{OFFER_WAIT, PROGRESS_LOG_INTERVAL, RESUME_TIME, RETRY_PAUSE};
use crate::limits::transport::{CONNECTION_IO_TIMEOUT, RAFT_RESPONSE_BYTES_MAX, URLS_MAX};
use crate::transport::driver::dial::{DialError, OutgoingConnection};
use crate::transport::driver::peer::Peer;
use crate::transport::identity::{PAGE_NOT_FOUND, SourceMember, field, truncated};
use crate::transport::warnings::truncated_reason;
use raft::eraftpb::Message;
use ringd_log_core::peer_protocol::codec::encode_message;
use ringd_reactor::serve;
use std::io;
use std::time::Instant;

/// How an offer has ended, other than by an error.
pub(in crate::snapshots) enum OfferOutcome {
    /// The peer has the snapshot, for which it received this many bytes.
    Received(u64),
    /// The peer needs a bbolt snapshot, for this reason.
    Declined(String),
    /// Raft has sent a newer snapshot to the peer.
    Superseded,
}

async fn connect(peer: &Peer, url: &str) -> Result<OutgoingConnection, DialError> {
    OutgoingConnection::connect(url, &peer.inner.local, &peer.connections, RAFT_RESPONSE_BYTES_MAX).await
}

/// Whether the peer takes native snapshots. etcd and older releases do not know the path.
pub(in crate::snapshots) async fn is_accepted(peer: &Peer, url: &str) -> Result<bool, DialError> {
    let mut exchange = connect(peer, url).await?;
    (exchange.send_head(&format!("GET {PROBE_PATH}"), &peer.inner.local, &[])).await?;
    let head = exchange.head(CONNECTION_IO_TIMEOUT).await?;
    let accepted = head.get(&field::ACCEPTS.to_ascii_lowercase()).unwrap_or_default();
    // A repair discards files if the peer has no native snapshots, so a proxy's error must not count as that response.
    match (head.status, exchange.text().await?) {
        (200, _) if !accepted.is_empty() => Ok(accepted.split(',').any(|name| name.trim() == NATIVE_SNAPSHOTS)),
        (404, text) if text == PAGE_NOT_FOUND => Ok(false),
        (status, text) => Err(DialError::Status {
            status,
            text: truncated(&text),
        }),
    }
}

/// Repeats the offer until it has an outcome.
pub(in crate::snapshots) async fn run(peer: &Peer, url: &str, message: Message) -> Result<OfferOutcome, DialError> {
    let number = peer.snapshot_number.get();
    let counters = &peer.counters().snapshots_sent;
    let source = SourceMember {
        id: peer.inner.local.member_id,
        urls: peer.inner.local.peer_urls.iter().take(URLS_MAX).cloned().collect(),
    };
    let offer = Offer { sources: [source] };
    let mut exchange = None;
    let mut responded_at = Instant::now();
    let mut logged_at = Instant::now();
    let outcome = loop {
        let response = post(peer, url, &mut exchange, &message, &offer).await;
        if peer.snapshot_number.get() != number {
            return Ok(OfferOutcome::Superseded);
        }
        match response {
            Ok(OfferResponse::Running(progress)) => {
                progress.publish(counters);
                if logged_at.elapsed() >= PROGRESS_LOG_INTERVAL {
                    logged_at = Instant::now();
                    progress.log(peer.id);
                }
                // A receiver delays each response. The pause prevents a busy loop with a peer that responds at once.
                serve::sleep(RETRY_PAUSE.saturating_sub(responded_at.elapsed())).await;
                responded_at = Instant::now();
            }
            Ok(OfferResponse::Received { bytes }) => break Ok(OfferOutcome::Received(bytes)),
            Ok(OfferResponse::Declined(reason)) => break Ok(OfferOutcome::Declined(reason)),
            Ok(OfferResponse::Failed(reason)) => break Err(DialError::Snapshot(truncated_reason(&reason))),
            Err(DialError::Io(_) | DialError::Response(_)) if responded_at.elapsed() < RESUME_TIME => {
                serve::sleep(RETRY_PAUSE).await;
            }
            Err(error) => break Err(error),
        }
    };
    TransferProgress::default().publish(counters);
    outcome
}

/// Sends the offer once, on the connection in `idle` if there is one, and leaves it there for the next time.
async fn post(
    peer: &Peer,
    url: &str,
    idle: &mut Option<OutgoingConnection>,
    message: &Message,
    offer: &Offer,
) -> Result<OfferResponse, DialError> {
    let mut exchange = match idle.take() {
        Some(exchange) => exchange,
        None => connect(peer, url).await?,
    };
    let mut message = message.clone();
    let mut body = Vec::new();
    message.mut_snapshot().data = offer.encode().into_bytes().into();
    encode_message(&message, &mut body).map_err(io::Error::other)?;
    let fields = [("Content-Length", body.len().to_string())];
    (exchange.send_head(&format!("POST {OFFER_PATH}"), &peer.inner.local, &fields)).await?;
    exchange.send(&body).await?;
    let head = exchange.head(OFFER_WAIT + CONNECTION_IO_TIMEOUT).await?;
    if head.status != 200 {
        return Err(exchange.refusal(&head).await);
    }
    let response = OfferResponse::decode(exchange.text().await?.as_bytes());
    *idle = head.keeps_alive.then_some(exchange);
    response.map_err(|error| DialError::Snapshot(error.to_string()))
}
